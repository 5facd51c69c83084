"""Jobs that meet another version of their application, or another application."""

import os
import sys
import types
import unittest

import raftq
from support import DEADLINE_S, Cluster, require, until

require("pydantic")

# A line that ends in `# new` or `# old` exists only in that version.
SOURCE = """
import enum
from dataclasses import dataclass, field
from typing import Literal, Optional, Union
import pydantic, raftq

app = raftq.App(ADDRS)

class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"  # new

class Refund(pydantic.BaseModel):
    order: int
    colour: Optional[Colour] = None
    cents: int = 0  # new

class Strict(Refund, extra="forbid"): ...
class Lenient(Refund, extra="ignore"): ...

class Prepared(Refund):
    @pydantic.model_validator(mode="before")
    @classmethod
    def prepare(cls, data): return data

@dataclass
class Row:
    id: int
    note: str = ""  # new

class Nested(pydantic.BaseModel):
    refunds: dict[int, list[Refund]] = {}
    row: Optional[Row] = None

for hint in Refund, Strict, Lenient, Prepared, Nested, Colour, Union[Row, str]:
    def show(value: hint): return repr(value)
    app.task(show, name=hint.__name__ if isinstance(hint, type) else "Union")

@app.task
def widened(value: int): return repr(value)  # old
def widened(value: Optional[int]): return repr(value)  # new

@app.task
def shortened(a: int, b: int): return "old"  # old
def shortened(a: int): return "new"  # new

@app.task
def moved(gone: int = 0, **kwargs): ...  # old
def moved(force: bool = False, **kwargs): return [force, kwargs]  # new

class Aliased(pydantic.BaseModel):
    dry_run: bool = pydantic.Field(False, serialization_alias="dryRun")

@app.task
def aliased(value: Aliased): return value.dry_run

@dataclass
class Square:
    side: int
    area: int = field(init=False)
    def __post_init__(self): self.area = self.side ** 2

@app.task
def measure(square: Square, refund: Refund): return square.area

app.cron("@daily", name="nightly")(lambda: None)
"""

SHOP = """
import raftq
app = raftq.App({options})

@app.task
def delete_user(): return "{name}"

app.cron("@daily", name="{name}")(lambda: None)
"""

STUBS = """
import functools, raftq
app = raftq.App(ADDRS, name="web")

@app.task
def ellipsis(): ...

@app.task
async def passes(): pass

@app.task(
    retries=1,
)
def documented(): "Runs elsewhere."

@app.task
def raises():
    "Runs elsewhere."
    raise NotImplementedError("elsewhere")

@app.task
@functools.lru_cache
def wrapped(): ...

app.task(lambda: None, name="returns")
"""

SCHEDULES = """
app.schedule("nightly", "30 2 * * *", delete_user.prepare(), tz="Europe/Berlin")
app.schedule("hourly", "@hourly", delete_user.options(queue="other").prepare())
"""


class Case(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(self.cluster.close)
        self.client = self.cluster.enter_context(raftq.Client(self.cluster.addrs))
        self.apps = {}

    def install(self, directory, source):
        """Writes `tasks.py`, and returns its globals."""
        path = self.cluster.folder / directory / "tasks.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(source.replace("ADDRS", repr(self.cluster.addrs)))
        module = types.ModuleType("tasks")
        module.__file__, names = str(path), vars(module)
        self.addCleanup(sys.modules.pop, "tasks", None)
        sys.modules["tasks"] = module
        exec(compile(path.read_text(), path, "exec"), names)
        self.cluster.callback(names["app"].client.close)
        self.apps[directory] = names["app"]
        return names

    def start(self, directory, **env):
        self.apps[directory].apply()
        return self.cluster.start_worker(
            directory, "tasks", cwd=self.cluster.folder / directory, **env
        )

    def assert_waits(self, job, reason):
        until(lambda: job.info().error or job.status == "completed", "the first attempt")
        self.assertRegex(f"{job.status}: {job.info().error}", f"^(pending|running): .*{reason}")

    def result(self, job):
        self.client.run_now([bytes.fromhex(job.id)])
        return job.result(DEADLINE_S)


class Versions(Case):
    def version(self, name):
        other = "# old" if name == "new" else "# new"
        lines = [line for line in SOURCE.splitlines() if not line.endswith(other)]
        return self.install(name, "\n".join(lines))

    def store_as_0_2_0(self, task, payload, job_id=None):
        """Stores a job as that release did, and returns its id."""
        options = {"meta": {"task": task}, "keep_output": 1 << 20}
        return self.client.submit(None, payload, "tasks", job_id, **options).hex()

    def test_a_new_value_waits_for_a_new_worker(self):
        new, _ = self.version("new"), self.version("old")
        tasks, refund = new["app"].tasks, new["Refund"](order=1, cents=5)
        values = [
            ("Refund", refund),
            ("Refund", new["Refund"](order=1, colour=new["Colour"].BLUE)),
            ("Strict", new["Strict"](order=1, cents=5)),
            ("Prepared", new["Prepared"](order=1, cents=5)),
            ("Nested", new["Nested"](refunds={1: [refund]})),
            ("Nested", new["Nested"](row=new["Row"](1, "note"))),
            ("Colour", new["Colour"].BLUE),
            ("Union", new["Row"](1, "note")),
        ]
        jobs, unmarked = {}, []
        for name, value in values:
            jobs[tasks[name].submit(value)] = repr(value)
            # Other languages and release 0.2.0 send only the payload and the task's name.
            payload = tasks[name].prepare(value)._job["payload"]
            job_id = self.client.submit(payload=payload, queue="tasks", meta={"task": name})
            job = new["app"].job(job_id.hex())
            if name in ("Prepared", "Nested") or value is refund:
                unmarked.append(job)
            else:
                jobs[job] = repr(value)
        jobs.update({tasks["widened"].submit(None): "None", tasks["shortened"].submit(1): "new"})
        understood = [tasks["Refund"].submit(new["Refund"](order=1))]
        understood.append(tasks["Lenient"].submit(new["Lenient"](order=1, cents=5)))

        old = self.start("old")
        for job, expected in jobs.items():
            with self.subTest(expected):
                self.assert_waits(job, "waiting for another version")
        for job in understood:
            self.assertIn("(order=1, colour=None)", job.result(DEADLINE_S))
        for job in unmarked:
            self.assertNotRegex(job.result(DEADLINE_S), "cents|note")
        self.assertRegex(self.cluster.log("old"), "WARNING.*ignores a field.*has no field 'cents'")
        self.assertRegex(self.cluster.log("old"), "WARNING.*has no field 'cents': waiting")
        old.stop(DEADLINE_S)
        self.start("new")
        self.assertEqual([self.result(job) for job in jobs], list(jobs.values()))

    def test_jobs_of_0_2_0_run_in_a_changed_task(self):
        new = self.version("new")
        ids = [
            self.store_as_0_2_0("moved", b'{"gone":1,"kwargs":{"force":true}}'),
            self.store_as_0_2_0("aliased", b'{"value":{"dryRun":true}}'),
        ]
        self.start("new")
        results = [new["app"].job(job_id).result(DEADLINE_S) for job_id in ids]
        self.assertEqual(results, [[True, {"gone": 1}], True])

    def test_a_submit_and_an_apply_of_0_2_0_can_be_repeated(self):
        new = self.version("new")
        payload = b'{"square":{"side":3},"refund":{"order":1,"colour":null,"cents":0}}'
        self.store_as_0_2_0("measure", payload, bytes.fromhex("2" * 32))
        options = {"source": "python.tasks", "meta": {"task": "nightly"}, "keep_output": 1 << 20}
        self.client.add_cron("nightly", "@daily", payload=b"{}", queue="tasks", **options)
        submit = "measure.options(job_id='2' * 32).submit(Square(3), Refund(order=1))"
        self.assertEqual((eval(submit, new).id, new["app"].apply()), ("2" * 32, []))

    def test_the_applications_metadata_takes_precedence(self):
        new = self.version("new")
        full = {f"name{number}": "" for number in range(14)} | {"baggage": "kept"}
        for meta in full, {"baggage": "x" * 2030}, {"task_origin": "api"}:
            job = new["measure"].options(meta=meta).submit(new["Square"](1), new["Refund"](order=1))
            self.assertEqual(job.info().meta, {**meta, "task": "measure"})


class Applications(Case):
    def shop(self, name, options="", project=None):
        if project:
            (self.cluster.folder / name).mkdir()
            text = f'[build-system]\nname = "no"\n[project]\nversion = "1"\nname = "{project}"\n'
            (self.cluster.folder / name / "pyproject.toml").write_text(text)
        return self.install(name, SHOP.format(name=name, options=f"ADDRS, {options}"))

    def crons(self):
        return [cron["name"] for cron in self.client.crons()]

    def serve(self, first, second, **env):
        for directory in (first, second):
            self.start(directory, **env)
        names = {first, second}
        until(lambda: names <= {each["id"] for each in self.client.workers()}, "both workers")

    def check_apart(self, billing, crm):
        billing["app"].apply()
        crm["app"].apply()
        self.assertEqual(self.crons(), ["billing", "crm"])
        self.check_jobs_apart(billing, crm)

    def check_jobs_apart(self, billing, crm, **env):
        self.serve("billing", "crm", **env)
        tasks = {"billing": billing["delete_user"], "crm": crm["delete_user"]}
        jobs = [(name, task.submit()) for name, task in tasks.items() for _ in range(10)]
        for name, job in jobs:
            self.assertEqual(job.result(DEADLINE_S), name)

    def test_default_applications_differ_by_their_projects(self):
        self.check_apart(self.shop("billing", project="billing"), self.shop("crm", project="crm"))

    def test_a_named_application_differs_from_an_unnamed_one(self):
        self.check_apart(self.shop("billing", "name='billing'"), self.shop("crm"))

    def test_a_project_keeps_its_jobs_and_crons_in_a_new_directory(self):
        first = self.shop("v1", project="shop")
        second = self.shop("v2", "name='tasks'", project="shop")
        first["app"].apply()
        self.shop("v3", project="shop")["app"].apply()
        self.assertEqual(self.crons(), ["v3"])
        self.start("v2")
        for names in (first, second):
            self.assertEqual(names["delete_user"].submit().result(DEADLINE_S), "v2")

    def test_unnamed_applications_differ_by_their_directories(self):
        with self.assertLogs("raftq", "WARNING"):
            self.check_apart(self.shop("billing"), self.shop("crm"))

    def test_two_jobs_at_the_wrong_workers_do_not_stay_in_step(self):
        tasks = {name: self.shop(name, f"name={name!r}")["delete_user"] for name in ("a", "b")}
        self.serve("a", "b")
        # The workers take turns, so one of the two orders gives each job to the wrong worker.
        for order in ("ab", "ba") * 2:
            jobs = [tasks[name].submit() for name in order]
            self.assertEqual("".join(job.result(DEADLINE_S) for job in jobs), order)

    def test_a_worker_token_needs_a_second_token_to_see_other_applications(self):
        tokens = {
            role: self.cluster.cli("token", "add", role, "--role", role)
            for role in ("worker", "reader")
        }
        billing, crm = self.shop("billing"), self.shop("crm")
        for name in ("billing", "crm"):
            path = self.cluster.folder / name / "tasks.py"
            options = f"token={tokens['reader']!r}"
            path.write_text(SHOP.format(name=name, options=f"{self.cluster.addrs}, {options}"))
        self.check_jobs_apart(billing, crm, RAFTQ_TOKEN=tokens["worker"])

    def test_a_deploy_that_adds_a_name_runs_the_queued_jobs(self):
        releases = [self.shop("v1"), self.shop("v2", project="v2")]
        jobs = [release["delete_user"].submit() for release in releases]
        self.shop("v3", "name='v3'")
        self.start("v3")
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["v3"] * 2)
        self.assertRegex(self.cluster.log("v3"), r"WARNING.*runs delete_user for .*project=v2")

    def test_a_named_application_keeps_its_jobs_while_it_has_no_worker(self):
        billing, crm = self.shop("billing", "name='billing'"), self.shop("crm", "name='crm'")
        twin = raftq.App(self.cluster.addrs, name="billing")
        self.addCleanup(twin.client.close)
        compiled = eval("lambda: 'without source'")
        jobs = [
            billing["delete_user"].submit(),
            twin.task(crm["delete_user"].function).submit(),
            self.submit_as_node_js("node:billing handler"),
        ]
        del twin._tasks["delete_user"]
        jobs.append(twin.task(compiled, name="delete_user").submit())
        self.start("crm", RAFTQ_TOKEN=self.cluster.token("worker", "tasks"))
        for job in jobs:
            self.assert_waits(job, r"belongs to another application \(name=billing\)")
        self.assertEqual(crm["delete_user"].submit().result(DEADLINE_S), "crm")
        self.start("billing")
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["billing"] * 4)

    def submit_as_node_js(self, owner):
        meta = {"task": "delete_user", "raftq.app": owner}
        job_id = self.client.submit(payload=b"{}", queue="tasks", meta=meta)
        return next(iter(self.apps.values())).job(job_id.hex())

    def test_a_submit_to_another_application_on_purpose_runs_there(self):
        self.shop("crm", "name='crm'")
        self.start("crm")
        elsewhere = self.shop("billing", "name='billing', queue='billing'")["delete_user"]
        jobs = [elsewhere.options(queue="tasks").submit(), self.submit_as_node_js("node:billing")]
        for source in ("def delete_user(): ...", "def delete_user(): raise NotImplementedError"):
            exec(source, names := {})
            app = raftq.App(self.cluster.addrs, name="web")
            self.addCleanup(app.client.close)
            jobs.append(app.task(names["delete_user"]).submit())
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["crm"] * 4)

    def test_stubs_and_unnamed_copies_run_elsewhere_although_the_submitter_has_a_worker(self):
        names = "ellipsis", "passes", "documented", "raises", "wrapped", "returns"
        shared = SHOP.format(name="shared", options="ADDRS")
        shared += f"for name in {names}: app.task(lambda: 'shared', name=name)"
        web = SHOP.format(name="web", options="ADDRS, name='web'")
        self.install("web", web.replace("delete_user", "own"))
        self.install("worker", shared)
        self.serve("web", "worker")
        tasks = [self.install("copy", shared)["delete_user"]]
        tasks += self.install("stubs", STUBS)["app"].tasks.values()
        for task in tasks:
            with self.subTest(task.name):
                job = task.submit()
                until(lambda job=job: self.ran_now(job), "the other application's worker")
                self.assertEqual(job.result(DEADLINE_S), "shared")
        self.assertNotIn("another release or application", self.cluster.log("worker"))

    def ran_now(self, job):
        """Skips the delay after a worker that does not know the task."""
        self.client.run_now([bytes.fromhex(job.id)])
        return job.status == "completed"

    def test_an_unnamed_application_prunes_crons_from_other_directories_on_request(self):
        self.shop("billing")["app"].apply()
        crm = self.shop("crm")["app"]
        with self.assertLogs("raftq", "WARNING"):
            crm.apply()
        self.assertEqual(self.crons(), ["billing", "crm"])
        self.install("crm", "import raftq; app = raftq.App(ADDRS)")["app"].apply()
        self.assertEqual(self.crons(), ["billing"])
        crm.apply(prune=True)
        self.assertEqual(self.crons(), ["crm"])

    def test_crons_in_other_queues_have_an_owner(self):
        self.shop("billing", "queue='billing'", project="billing")["app"].apply()
        self.shop("crm", "queue='crm'", project="crm")["app"].apply()
        self.assertEqual(self.crons(), ["billing", "crm"])

    def test_an_existing_task_can_have_schedules(self):
        source = SHOP.format(name="shop", options="ADDRS, name='shop'") + SCHEDULES
        shop = self.install("shop", source)
        app, task = shop["app"], shop["delete_user"]
        self.assertEqual((len(app.apply()), app.apply()), (3, []))
        self.assertRaisesRegex(
            ValueError, "already", app.schedule, "shop", "@daily", task.prepare()
        )
        self.start("shop")
        for name in ("nightly", "hourly"):
            job_id = self.cluster.cli("cron", "trigger", name)
            self.assertEqual(task.job(job_id).result(DEADLINE_S), "shop")
