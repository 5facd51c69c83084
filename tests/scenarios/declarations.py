"""No job runs without its declared limit: the scenarios of `apply` and of a worker's check.

`declared_tasks.py` and `declared_tasks.mjs` declare what a `Release` lists, for the queue `mail`.
Their task `send` writes its start and end to a ledger, and returns the release's version. Workers
have a worker's token for that queue.
"""

import itertools
import json
import subprocess
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path

from world import Job, Process, World, expect, until

# isort: split
import releases

HERE = Path(__file__).resolve().parent

# The last release whose `apply` recorded nothing.
UNRECORDING = next(it for it in releases.ALL if it.version == "0.8.0")

RULES = {"limit": 2, "rate": "500/1s", "limit_per_group": 1, "rate_per_group": "100/1s"}
CRON = "0 6 29 2 * in UTC"

# The unfinished jobs during a deploy. One worker alone has enough slots to exceed a limit.
BACKLOG, SLOTS = 6, 4


@dataclass(frozen=True)
class Release:
    version: str = "v1"
    rules: dict[str, object] = field(default_factory=lambda: {"limit": 2})
    crons: tuple[str, ...] = ()
    name: str = "shop"


class Site:
    """A cluster, and the commands that deploy an application on it."""

    def __init__(self, world: World) -> None:
        self.world, self._names = world, (f"worker-{it}" for it in itertools.count(1))
        world.cluster()
        until("the highest level", self._has_highest_level)
        self._token = world.raftq("token", "add", "worker", "--role", "worker", "--queue", "mail")
        is_node = world.library.name == "node"
        self._target = str(HERE / "declared_tasks.mjs") if is_node else "declared_tasks:app"
        self._program = world.library.command[: world.library.command.index("worker")]
        self._env = world.library.env | {"RAFTQ_ADDRS": world.addr(1)}

    def _has_highest_level(self) -> bool:
        status = self.world.get("cluster")
        return bool(status and status["level"] == status["level_max"])

    def _start(self, name: str, release: Release, *words: object, **env: str) -> Process:
        env = self._env | {"SCENARIO_RELEASE": json.dumps(asdict(release))} | env
        return self.world.spawn(name, [*self._program, words[0], self._target, *words[1:]], env)

    def start_apply(self, release: Release, *flags: str) -> Process:
        return self._start("apply", release, "apply", *flags)

    def apply(self, release: Release, *flags: str) -> None:
        expect(self.start_apply(release, *flags).exit_code(), 0)

    def apply_without_record(self, release: Release) -> None:
        folder, program, env = self.world.folder, self._program, self._env
        archive = UNRECORDING.folder / "packages.tar.gz"
        subprocess.run(["tar", "-xzf", archive, "-C", folder], check=True)
        if self.world.library.name == "node":
            self._program = ["node", str(folder / "node_modules/raftq/dist/cli.js")]
        self._env = env | {
            "PYTHONPATH": f"{folder}/python:{HERE}",
            "SCENARIO_NODE_PACKAGE": f"{folder}/node_modules/raftq",
        }
        self.apply(release)
        self._program, self._env = program, env

    def worker(self, release: Release) -> Process:
        name = next(self._names)
        flags = ["--name", name, "--slots", SLOTS]
        return self._start(name, release, "worker", *flags, RAFTQ_TOKEN=self._token)

    def read(self, path: str) -> dict:
        return until(f"{path} can be read", lambda: self.world.get(path))

    def workers(self) -> list[str]:
        """Returns the workers that have registered, including those that have left."""
        return [it["id"] for it in self.read("workers")["workers"]]

    def state(self) -> tuple[int | None, list[str]]:
        """Returns the queue's limit and the crons."""
        return self.read("queues/mail")["limit"], [it["name"] for it in self.read("crons")["crons"]]

    def submit(self, limit: int = 0) -> Job:
        """`limit` goes into the ledger. The lease outlasts a stall of the machine."""
        job = {"queue": "mail", "payload": json.dumps({"limit": limit}), "meta": {"task": "send"}}
        return Job(self.world, self.world.post("jobs", job | {"lease": "5m"})["id"])

    def ledger(self) -> list[list[str]]:
        path = self.world.folder / "ledger.events"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [line.split() for line in lines]

    def expect_exit(self, release: Release, *unapplied: str) -> None:
        job = self.submit()
        before = self.state()
        self.check_exit(self.worker(release), job, *unapplied)
        expect(self.state(), before)

    def check_exit(self, worker: Process, job: Job, *unapplied: str) -> None:
        assert worker.exit_code() > 0, "the worker did not exit with an error"
        for text in (*unapplied, f"apply {self._target}", "--dry-run"):
            assert text in worker.log(), f"the worker did not print {text!r}"
        expect(worker.log().count("(the cluster has "), len(unapplied))
        expect((job.info()["status"], job.info()["started_ms"]), ("pending", None))
        assert worker.log_path.stem not in self.workers(), "the worker has registered"

    def expect_work(self, release: Release, *changed: str) -> None:
        """The worker runs a job, changes nothing, and warns once of what has changed."""
        job = self.submit()
        before, worker = self.state(), self.worker(release)
        expect((job.result(), worker.stop(), self.state()), (release.version, 0, before))
        warnings = [line for line in worker.log().splitlines() if "(the cluster has " in line]
        expect(len(warnings), len(changed[:1]))
        assert all(text in warnings[0] for text in changed), warnings


def never_applied(world: World) -> None:
    site, release = Site(world), Release(rules=RULES, crons=("report",))
    site.apply(release, "--dry-run")
    texts = ["limit 2", "rate 500/1s", "limit 1 per group", "rate 100/1s per group", CRON]
    site.expect_exit(release, *(f": {text} (the cluster has none)" for text in texts))
    site.apply(release)
    site.expect_work(release)


def tightened_limit(world: World) -> None:
    site = Site(world)
    site.apply(Release())
    site.expect_exit(Release("v2", {"limit": 1}), "limit 1 (the cluster has limit 2)")


def new_cron_on_a_laptop(world: World) -> None:
    site = Site(world)
    site.apply(Release())
    site.expect_exit(Release("v2", crons=("trial",)), f"cron trial: {CRON} (the cluster has none)")


def old_worker_after_removal_of_a_cron(world: World) -> None:
    site, old = Site(world), Release(crons=("report",))
    site.apply(old)
    site.apply(Release("v2"))
    expect(site.state(), (2, []))
    site.expect_work(old, f"cron report: {CRON} (the cluster has none)")


def operator_changes_a_limit(world: World) -> None:
    site = Site(world)
    site.apply(Release())
    for value, shown in [("9", "limit 9"), ("none", "none")]:
        world.raftq("queue", "limit", "mail", value)
        site.expect_work(Release(), f"limit 2 (the cluster has {shown})")


def two_applications_share_a_queue(world: World) -> None:
    site, first, second = Site(world), Release(), Release("v2", {"limit": 5}, name="crm")
    site.apply(first)
    site.apply(second)
    site.expect_work(first, "limit 2 (the cluster has limit 5)")
    site.expect_work(second)


def another_application_has_the_cron(world: World) -> None:
    site = Site(world)
    site.apply(Release(crons=("report",)))
    site.expect_exit(Release(crons=("report",), name="crm"), f"{CRON} (the cluster has none)")


def dry_run_shows_an_override(world: World) -> None:
    site = Site(world)
    site.apply(Release())
    world.raftq("queue", "limit", "mail", 9)
    site.start_apply(Release(), "--dry-run").wait_for_log("limit 9")
    expect(site.state(), (9, []))


def applied_without_a_record(world: World) -> None:
    site, release = Site(world), Release(rules=RULES | {"ordered": True}, crons=("report",))
    site.apply_without_record(release)
    site.expect_work(release)
    world.raftq("queue", "limit", "mail", 9)
    site.expect_exit(release, "limit 2 (the cluster has limit 9)")

    # An `apply` that has nothing to change still records, and keeps the cron's policy.
    world.raftq("queue", "limit", "mail", 2)
    site.apply(release)
    expect(site.read("crons/report")["missed"], "skip")
    world.raftq("queue", "limit", "mail", 9)
    site.worker(release).wait_for_log("limit 2 (the cluster has limit 9)")
    expect(site.submit().result(), "v1")


def cluster_is_down(world: World) -> None:
    site = Site(world)
    site.apply(Release())
    job = site.submit()
    world.kill()
    stopped, unapplied = workers = [site.worker(Release("v2", {"limit": 1})) for _ in range(2)]
    for worker in workers:
        worker.wait_for_log(world.addr(1))
    expect(stopped.stop(), 0)
    assert not unapplied.has_exited(), "the worker did not wait"
    world.start_node(1)
    site.check_exit(unapplied, job, "limit 1 (the cluster has limit 2)")

    world.kill()
    site.worker(Release()).wait_for_log(world.addr(1))
    world.start_node(1)
    expect(job.result(), "v1")


class Unit:
    """A worker that is restarted whenever it exits, as with systemd's `Restart=always`."""

    def __init__(self, site: Site, release: Release) -> None:
        self._site, self._release = site, release
        self.process = site.worker(release)
        self.exit_codes: list[int] = []

    def supervise(self) -> None:
        if self.process.has_exited():
            self.exit_codes.append(self.process.exit_code())
            self.process = self._site.worker(self._release)

    def is_ready(self) -> bool:
        return self.process.log_path.stem in self._site.workers()


class Rollout:
    """Replaces workers under load. Each job carries the limit that held when it was submitted."""

    def __init__(self, site: Site) -> None:
        self._site, self._limit = site, 0
        self._units: list[Unit] = []
        self._jobs: list[Job] = []

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def probe() -> object:
            for unit in self._units:
                unit.supervise()
            ended = sum(event == "end" for event, *_ in self._site.ledger())
            while self._limit and len(self._jobs) < ended + BACKLOG:
                self._jobs.append(self._site.submit(self._limit))
            return condition()

        until(what, probe)

    def apply(self, release: Release) -> None:
        limit = int(str(release.rules["limit"]))
        if limit > self._limit:  # The queued jobs would start under the higher limit.
            self.drain()
        process = self._site.start_apply(release)
        self.wait("`apply` exits", process.has_exited)
        expect(process.exit_code(), 0)
        self._limit = limit
        self.wait(f"{limit} jobs run at once", lambda: self.peaks().get(limit, 0) >= limit)

    def start(self, release: Release) -> Unit:
        self._units.append(Unit(self._site, release))
        return self._units[-1]

    def replace(self, old: Unit, new: Unit) -> None:
        """Stops the old worker after both have run jobs side by side."""
        self.wait("the new worker is ready", new.is_ready)
        seen, ledger = len(self._site.ledger()), self._site.ledger
        self.wait("both releases run jobs", lambda: len({it[1] for it in ledger()[seen:]}) == 2)
        self._units.remove(old)
        old.process.terminate()
        self.wait("the old worker exits", old.process.has_exited)
        expect(old.process.exit_code(), 0)

    def drain(self) -> None:
        self._limit = 0
        for job in self._jobs:
            expect(job.finished()["status"], "completed")
        expect(len(self._site.ledger()), 2 * len(self._jobs))

    def peaks(self) -> dict[int, int]:
        """Returns, by limit, the most jobs that were running at the start of a job."""
        running, peaks = 0, {}
        for event, _, limit in self._site.ledger():
            running += 1 if event == "start" else -1
            if event == "start":
                peaks[int(limit)] = max(running, peaks.get(int(limit), 0))
        return peaks


def rolling_deploy_and_rollback(world: World) -> None:
    site = Site(world)
    rollout, old = Rollout(site), Release("v1", {"limit": 3}, ("report",))
    new = Release("v2", {"limit": 2}, ("digest",))
    olds = [rollout.start(old)]  # As with Compose, the first worker does not wait for `apply`.
    rollout.apply(old)
    olds.append(rollout.start(old))

    # Without `apply`, the rollout stalls at its first worker, and the old release keeps working.
    news = [rollout.start(new)]
    rollout.wait("the new worker exits twice", lambda: len(news[0].exit_codes) >= 2)
    assert all(news[0].exit_codes), news[0].exit_codes
    expect(({it[1] for it in site.ledger()}, site.state()), ({"v1"}, (3, ["report"])))

    rollout.apply(new)
    rollout.replace(olds[0], news[0])
    rollout.wait("the second old worker is ready", olds[1].is_ready)
    olds[1].process.terminate()
    rollout.wait("the old worker is back", lambda: olds[1].exit_codes and olds[1].is_ready())
    expect(olds[1].exit_codes, [0])
    news.append(rollout.start(new))
    rollout.replace(olds[1], news[1])

    # A rollback's workers start before its `apply`, and the cluster's values hold until then.
    for unit in news:
        rollout.replace(unit, restored := rollout.start(old))
        expect(restored.exit_codes, [])
    expect(site.state(), (2, ["digest"]))
    rollout.apply(old)
    rollout.drain()
    expect((rollout.peaks(), site.state()), ({3: 3, 2: 2}, (3, ["report"])))


def table(library: str) -> dict[str, Callable[[World], None]]:
    if library not in ("python", "node"):
        return {}
    return {
        "declarations/rollout": rolling_deploy_and_rollback,
        "declarations/cluster-down": cluster_is_down,
        "declarations/never-applied": never_applied,
        "declarations/tightened": tightened_limit,
        "declarations/laptop": new_cron_on_a_laptop,
        "declarations/removed-cron": old_worker_after_removal_of_a_cron,
        "declarations/operator": operator_changes_a_limit,
        "declarations/two-applications": two_applications_share_a_queue,
        "declarations/foreign-cron": another_application_has_the_cron,
        "declarations/dry-run": dry_run_shows_an_override,
        "declarations/no-record": applied_without_a_record,
    }
