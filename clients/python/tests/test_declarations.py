"""What `apply` sends, and the worker's check of it. tests/scenarios/declarations.py has the rules
that all languages share."""

import os
import re
import shlex
import sys
import unittest
from unittest import mock

import raftq
from raftq._core._base import _DECLARE
from support import DEADLINE_S, Cluster, require, until

APP = """
import raftq
{name} = raftq.App(name="shop")
"""

TASKS = """
@{name}.task(queue="mail", limit=2, process=True)
def send(): return "sent"

@{name}.task(queue="free", ordered=False)
def free(): return "free"
"""

WORK = """
if __name__ == "__main__":
    {name}.work()
"""

SETTINGS = "SECRET_KEY = 'x'; RAFTQ = {'name': 'shop', 'imports': ['jobs']}"


class Case(unittest.TestCase):
    def start_cluster(self, nodes=1):
        self.cluster = Cluster(os.environ["RAFTQ"], nodes)
        self.addCleanup(self.cluster.close)
        self.client = self.cluster.enter_context(raftq.Client(self.cluster.addrs))
        until(lambda: (it := self.client.status())["level"] == it["level_max"], "the level")

    def app(self):
        app = raftq.App(self.cluster.addrs, name="shop")
        self.addCleanup(app.client.close)
        return app


class Workers(Case):
    def setUp(self):
        self.start_cluster()
        self.token = self.cluster.token("worker", "mail", "free")

    def write(self, name="app", **modules):
        for module, source in modules.items():
            (self.cluster.folder / f"{module}.py").write_text(source.replace("{name}", name))

    def result(self, task, queue):
        job_id = self.client.submit(payload=b"{}", queue=queue, meta={"task": task})
        return self.app().job(job_id.hex()).result(DEADLINE_S)

    def check_advice(self, words, expected, **env):
        """The worker exits, and works after the command that it prints."""
        cluster, env["cwd"] = self.cluster, self.cluster.folder
        error = cluster.run(sys.executable, *words, code=1, RAFTQ_TOKEN=self.token, **env)
        self.assertIn("queue mail: limit 2 (the cluster has none)", error)
        self.assertEqual(re.findall("`python (.*)`", error), [f"-m raftq apply {expected}"])
        cluster.run(sys.executable, "-m", "raftq", "apply", *shlex.split(expected), **env)
        worker = cluster.start("worker", sys.executable, *words, RAFTQ_TOKEN=self.token, **env)
        self.assertEqual((self.result("send", "mail"), worker.stop()), ("sent", 0))
        self.assertNotIn("cluster's values hold", worker.log())

    def test_the_advice_repeats_the_arguments_of_the_command_line(self):
        self.write("shop", base=APP, jobs="from base import shop" + TASKS)
        arguments = ["jobs:shop", "--addrs", self.cluster.addr(1)]
        self.check_advice(["-m", "raftq", "worker", *arguments], " ".join(arguments))

    def test_the_advice_names_a_script(self):
        self.write("shop", jobs=APP + TASKS + WORK)
        self.check_advice(["jobs.py"], "jobs:shop")

    def test_the_advice_names_the_module_that_imports_all_tasks(self):
        self.write(base=APP, jobs="from base import app" + TASKS, main="from jobs import *" + WORK)
        self.check_advice(["main.py"], "main:app")

    def test_a_django_worker_checks_the_tasks_that_its_settings_import(self):
        require("django")
        self.write(settings=SETTINGS, jobs="from raftq.django import app" + TASKS)
        words = ["-m", "raftq", "worker", "raftq.django"]
        self.check_advice(words, "raftq.django", DJANGO_SETTINGS_MODULE="settings")

    def test_a_worker_checks_only_its_own_queues(self):
        self.write(jobs=APP + TASKS)
        env = {"cwd": self.cluster.folder, "RAFTQ_TOKEN": self.token}
        self.cluster.start_worker("worker", "jobs", "--queue", "free", **env)
        self.assertEqual(self.result("free", "free"), "free")

    def test_a_token_for_another_queue_ends_the_worker(self):
        self.write(jobs=APP + TASKS.replace("mail", "other"))
        command = [sys.executable, "-m", "raftq", "worker", "jobs"]
        error = self.cluster.run(*command, cwd=self.cluster.folder, code=1, RAFTQ_TOKEN=self.token)
        self.assertIn("PERMISSION_DENIED", error)


class Crons(Case):
    def setUp(self):
        self.start_cluster()

    def apply(self, spec="@daily", **options):
        """Returns the number of changes, and the stored policy."""
        app = self.app()
        app.cron(spec, name="report", **options)(lambda: None)
        return len(app.apply()), self.client.cron("report")["missed"]

    def test_a_new_cron_runs_once_after_missed_slots(self):
        self.assertEqual([self.apply(), self.apply()], [(1, "once"), (0, "once")])
        self.client.add_cron("raw", "@daily", payload=b"")
        self.assertEqual(self.client.cron("raw")["missed"], "once")

    def test_a_stored_skip_stays_until_another_policy_is_declared(self):
        self.assertEqual(self.apply(missed="skip"), (1, "skip"))
        self.assertEqual([self.apply(), self.apply("@hourly")], [(0, "skip"), (1, "skip")])
        self.assertEqual(self.apply("@hourly", missed="once"), (1, "once"))

    def test_a_stored_all_does_not_outlive_its_declaration(self):
        self.assertEqual([self.apply(missed="all"), self.apply()], [(1, "all"), (1, "once")])


class OldNodes(Case):
    def setUp(self):
        self.start_cluster(3)
        self.cluster.enter_context(mock.patch("logging.basicConfig"))
        self.shop = self.app()
        self.shop.task(lambda: None, name="send", queue="mail", limit=2)

    def as_release_0_8_0(self, nodes):
        """Lowers the levels that these nodes report. Returns the nodes that receive DECLARE."""
        read, send, asked = raftq.Connection._read_frame, raftq.Connection.request, []

        def altered(connection, deadline):
            *head, body = read(connection, deadline)
            is_altered = "level_max" in body and body["node"] in nodes
            return (*head, {**body, "level": 13, "level_max": 13} if is_altered else body)

        def noted(connection, kind, *args):
            asked.extend([connection.welcome["node"]] if kind == _DECLARE else [])
            return send(connection, kind, *args)

        patch = mock.patch.multiple(raftq.Connection, _read_frame=altered, request=noted)
        self.cluster.enter_context(patch)
        return asked

    def test_apply_installs_and_warns_and_the_worker_exits(self):
        asked = self.as_release_0_8_0({1, 2, 3})
        with self.assertLogs("raftq", "WARNING") as logs:
            self.assertEqual(self.shop.apply(), ["queue mail: limit none -> 2"])
        self.assertEqual(["installed but not recorded" in it for it in logs.output], [True])
        self.assertRaisesRegex(raftq.Rejected, "upgrade the nodes first", self.shop.work)
        self.assertEqual(asked, [])

    def test_the_worker_asks_an_upgraded_node(self):
        asked = self.as_release_0_8_0({1, 3})
        self.assertRaisesRegex(raftq.RaftqError, "never applied:\n  queue mail", self.shop.work)
        self.assertEqual(set(asked), {2})
