"""What both plugins share, and the guide's recipes for the command line."""

import os
import re
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from engine_support import ROOT, Lab, support, until
from raftq import RaftqError, _engines, _here, new_job_id
from raftq._core._frames import setting


def sample_variables():
    """Uses every text in the command line's rules and their tests as a name, and as a value."""
    files = ("submit/here.rs", "submit/secrets.rs")
    source = "".join((ROOT / "src/cli" / name).read_text() for name in files)
    texts = sorted(set(re.findall(r'"((?:[^"\\]|\\.)*)"', source, re.DOTALL)))
    words = {word for text in texts for word in text.split() if re.fullmatch("[A-Z_0-9]+", word)}
    names = [*words, *(f"my_{word.lower()}2_X" for word in words), "NOTIFY_SOCKET", "a.b", "1A"]
    cases = (ROOT / "tests/support/secrets.txt").read_text()
    values = [*(text for text in texts if len(text) < 80), *re.findall(r"(?m)^\w+ \w+=(.*)", cases)]
    variables = {f"V{number}": value for number, value in enumerate([*values, "\udcff"])}
    return {**variables, **dict.fromkeys(names, "/x9q"), "A_TOKEN": "/dev/null", "B_TOKEN": ""}


def job(*command, **need):
    placement = {"queue": "default", "tags": [], "slots": 1, "need": need}
    return {"job_id": new_job_id(), "command": command, **placement}


class Secrets(unittest.TestCase):
    def test_shared_cases_are_sent_or_left_out(self):
        for case in (ROOT / "tests/support/secrets.txt").read_text().split("\n\n"):
            rows = re.findall(r"(?m)^(send|omit|given) (\w+)=(.*)", case)
            given = {name: value for verdict, name, value in rows if verdict == "given"}
            sent = {name: value for verdict, name, value in rows if verdict != "omit"}
            environment = {name: value for _, name, value in rows}
            with mock.patch.dict(os.environ, environment, clear=True):
                with mock.patch.object(_here, "_warn"):
                    self.assertEqual(_here.variables(given, ""), {"LANG": "", **sent})

    def test_job_with_a_foreign_home_uses_its_own_settings(self):
        job_id, own = {"RAFTQ_JOB_ID": "1" * 32}, mock.Mock(pw_dir="/svc")
        mine = self.enterContext(tempfile.TemporaryDirectory())
        for variables, home in (
            ({"HOME": "/another/host", **job_id}, "/svc"),
            ({"HOME": "/another/host"}, "/another/host"),
            ({"HOME": mine, **job_id}, mine),
        ):
            with mock.patch.dict(os.environ, variables, clear=True):
                with mock.patch("pwd.getpwuid", return_value=own):
                    self.assertEqual(setting("token"), f"{home}/.config/raftq/token")


class Commands(unittest.TestCase):
    def setUp(self):
        self.lab = self.enterContext(Lab("--resource", "mem=8GiB"))
        self.enterContext(mock.patch.dict(os.environ, RAFTQ_ADDRS=self.lab.addr(1)))
        self.commands = _engines.Commands()
        self.addCleanup(self.commands._client.close)

    def test_variables_are_those_of_the_command_line(self):
        given = {**sample_variables(), "XDG_CONFIG_HOME": str(self.lab.folder)}
        given.update(CUDA_VISIBLE_DEVICES="", ROCR_VISIBLE_DEVICES="7")
        self.lab.env = given
        stored = self.lab.client.get(bytes.fromhex(self.lab.cli("submit", "--here", "--", "true")))
        expected = dict(each.split("=", 1) for each in stored["options"]["setup"]["env_list"])
        with mock.patch.dict(os.environ, given, clear=True), self.assertLogs("raftq"):
            self.assertEqual(_here.variables({}, "").items() ^ expected.items(), set())
        # Each of the twelve words is tried in two forms.
        self.assertGreater(len(given) - len(expected), 24)

    def test_worker_that_hides_its_gpus_overrules_only_inherited_ones(self):
        lab = self.enterContext(Lab("--resource", "gpu=3,"))
        for given, expected in (({}, "unset"), ({"ROCR_VISIBLE_DEVICES": "7"}, "7")):
            with mock.patch.dict(os.environ, ROCR_VISIBLE_DEVICES="7"):
                env = _here.variables(given, "")
            script = ["sh", "-c", "echo ${ROCR_VISIBLE_DEVICES-unset}"]
            job_id = lab.client.submit(command=script, env=env)
            lab.client.wait([job_id], support.DEADLINE_S)
            self.assertEqual(lab.cli("result", job_id.hex()).strip(), expected)

    def test_purged_job_has_not_completed(self):
        purged = job("true")
        self.commands.submit([purged])
        self.lab.client.wait([purged["job_id"]], support.DEADLINE_S)
        self.lab.client.purge([purged["job_id"]])
        self.assertEqual(self.commands.states([purged["job_id"]])[purged["job_id"]][0], "NOT_FOUND")

    def test_job_that_is_too_large_keeps_its_amount(self):
        large = job("true", mem=9 << 30)
        self.commands.submit([large])
        stored = self.lab.client.get(large["job_id"])
        self.assertEqual(stored["options"]["setup"]["need"], {"mem": 9 << 30})

    def test_outage_delays_a_submit_and_ends_no_job(self):
        first, second = job("true"), job("true")
        self.commands.submit([first])
        self.lab.kill()
        self.commands._client.timeout = 0.1
        self.assertEqual(self.commands.states([first["job_id"]]), {})
        with self.assertLogs("raftq") as logs:
            self.commands.abandon()
        self.assertIn(f"raftq cancel {first['job_id'].hex()}", logs.output[-1])

        def end_outage(_seconds):
            self.lab.start_nodes()
            self.commands._client.timeout = support.DEADLINE_S

        with mock.patch.object(_engines, "time", wraps=_engines.time) as clock:
            clock.sleep.side_effect = end_outage
            self.commands.submit([second])
        self.assertEqual(len(self.lab.client.list()), 2)

    def test_cluster_that_never_responded_is_an_error(self):
        self.lab.kill()
        self.commands._client.timeout = 0.1
        self.assertRaises(RaftqError, self.commands.submit, [job("true")])


class Recipes(unittest.TestCase):
    GUIDE = (ROOT / "docs/engines.md").read_text()

    def setUp(self):
        lab = self.lab = self.enterContext(Lab("--resource", "gpu=7,", "--resource", "mem=8GiB"))
        (lab.folder / "bin").mkdir()
        (lab.folder / "bin/raftq").symlink_to(lab.binary)
        lab.env["PATH"] = f"{lab.folder / 'bin'}{os.pathsep}{lab.env['PATH']}"

    def shell(self, script):
        return self.lab.run("bash", "-ec", script, cwd=self.lab.work)

    def script(self, name, line):
        Path(self.lab.work, name).write_text(f"#!/bin/sh\n{line}\n")
        Path(self.lab.work, name).chmod(0o755)

    def test_make_runs_every_recipe_as_a_job(self):
        rules = "all: a b\n\t@cat a b\na b:\n\t@echo $@ $$RAFTQ_QUEUE >$@\nbad:\n\texit 3\n"
        (self.lab.work / "Makefile").write_text(rules)
        (line,) = re.findall("(?m)^make -j.*", self.GUIDE)
        self.assertEqual(self.shell(line), "a default\nb default\n")
        self.assertIn("Error 3", self.shell(f"! {line} bad 2>&1"))

    def test_make_recipe_can_call_its_shell(self):
        recipe = """$(SHELL) ./script 'a  "b' \\\n\t$$RAFTQ_QUEUE && [[ -n $$BASH ]]"""
        (self.lab.work / "Makefile").write_text(f"SHELL = /bin/bash\nall:\n\t@{recipe}\n")
        (self.lab.work / "script").write_text('echo "$1" "$2"')
        (line,) = re.findall(r"(?m)^make \.SHELLFLAGS.*", self.GUIDE)
        self.assertEqual(self.shell(line), 'a  "b default\n')
        self.assertEqual(len(self.lab.client.list()), 1)

    def test_make_runs_chosen_rules_as_jobs(self):
        (rules,) = re.findall("(?s)```make\n(.*?)```", self.GUIDE)
        (self.lab.work / "Makefile").write_text(f"{rules}a.csv:\n\ttouch $@\n")
        self.script("train", 'echo "$CUDA_VISIBLE_DEVICES" >"$2"')
        self.shell("make a.model")
        self.assertEqual((self.lab.work / "a.model").read_text(), "7\n")
        self.assertEqual(len(self.lab.client.list()), 1)

    def test_batch_script_gets_its_index(self):
        (recipe,) = re.findall("(?s)```sh\n(mkdir.*?)```", self.GUIDE)
        self.script("job.sh", 'echo "$SLURM_ARRAY_TASK_ID"')
        self.script("merge.sh", "cat logs/* >part && mv part merged")
        self.shell(recipe.replace("1-100", "1-3"))
        until((self.lab.work / "merged").exists, "the dependent job runs")
        self.assertEqual((self.lab.work / "merged").read_text(), "1\n2\n3\n")
