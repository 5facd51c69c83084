"""Takes jobs in every state from 0.8.0 to level 14, the first that saves the failures of steps.

An old worker and three new ones stay connected throughout. To choose a job's worker, the trial
makes the others quiet. `wait_upgrade.py` runs it.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import repeats
from replays import NO_BACKOFF
from upgrade_states import CASES, OLD_LIBRARY_CASES, Crossing, finish, in_a_call
from upgrades import Upgrade
from wait_queues import ClusterJob, ClusterQueue
from waits import TOO_LATE
from world import Library, Process, World, expect, until

# isort: split
from releases import ALL

[RELEASE] = [it for it in ALL if it.version == "0.8.0"]
NOTICE = "below level 14"
SLOTS = 16


@dataclass(frozen=True)
class Worker:
    name: str
    process: Process
    is_new: bool


class Deployment:
    """A cluster of the release, with its worker `old`. Further workers have the new library."""

    def __init__(self, world: World, new_binary: str, new: Library) -> None:
        self.world, self.upgrade, self.library = world, Upgrade(world, new_binary), new
        self.queue, self.workers = ClusterQueue(world, slots=SLOTS), []
        self.old = self.add_worker(self.queue.worker, is_new=False)
        self.old_library, world.library = world.library, new

    def add_worker(self, process: Process, is_new: bool) -> Worker:
        def new_names() -> set[str]:
            listed = {it["id"] for it in self.world.query("workers") if it["slots"]}
            return listed - {it.name for it in self.workers}

        [name] = until("the worker registers", new_names)
        self.workers.append(Worker(name, process, is_new))
        return self.workers[-1]

    def start_new_worker(self) -> Worker:
        return self.add_worker(self.world.worker(slots=SLOTS), is_new=True)

    def use(self, worker: Worker) -> None:
        """Gives all further attempts to this worker, and its version of `raftq` to scripts."""
        for each in self.workers:
            self.world.raftq("worker", "resume" if each is worker else "quiet", each.name)
        self.upgrade.install(worker.is_new)


class FailureTrial(Deployment):
    def stored(self, job: ClusterJob) -> dict[str, Any]:
        """Returns the job's state, with its saved steps, waits and signals."""
        listing = until("the steps", lambda: self.world.get(f"jobs/{job.id}/checkpoints"))
        info = job.info()
        return listing | {key: info.get(key) for key in ("status", "attempt", "error", "held_ms")}

    def goes_on_without_saving(self, worker: Worker) -> None:
        """The worker must not have met a caught failure before."""
        self.use(worker)
        for _ in range(2):
            job = self.queue.submit("try:down", "step:fallback", "need:go")
            job.suspended()
            expect(job.failures(), [])
            # Each `raftq step` is a process of its own, and writes to the job's log.
            notices = job.logs() if self.queue.is_shell else worker.process.log()
            expect(notices.count(NOTICE), 1)
            finish(job, "down fallback down")

        job = self.queue.submit("try:down", "bill:fallback", retries=1, **NO_BACKOFF)
        job.error()
        expect(job.steps(), ["down", "fallback"] * 2)
        job = self.queue.submit("wait:month", "deny:second", ms=0)
        error = job.error()
        assert "not released" in error or "124" in error, error

    def job_with_a_saved_failure(self, worker: Worker) -> ClusterJob:
        self.use(worker)
        job = self.queue.submit("try:down", "step:fallback", "need:go")
        job.suspended()
        expect(job.failures(), [("down", "fallback")])
        assert NOTICE not in job.logs(), job.logs()
        return job

    def old_worker_keeps_its_behaviour(self, new: Worker) -> None:
        job = self.job_with_a_saved_failure(new)
        self.use(self.old)
        finish(job, "down fallback down")

        if not self.queue.is_shell:
            repeats.step_that_fails_beside_a_wait_is_retried(self.queue)
        job = self.queue.submit("need:go", ms=0)
        job.error()
        with self.queue.paused():
            self.world.raftq("dead", "retry", job.id, "--keep-waits")
            expect(job.send("go", "yes"), TOO_LATE)
        job.error()
        job = self.queue.submit("need:go", ms=0)
        job.error()
        with self.queue.paused():
            job.retry()
            expect(job.send("go", "yes"), "pending")
        expect(job.result(attempt=2), ["yes"])

    def versions_take_turns(self, new: Worker) -> None:
        """Only the old worker repeats the failed step, which it cannot see."""
        naps = [it for n in range(4) for it in (f"step:{n}", f"sleep:nap-{n}")]
        self.use(self.old)
        job = self.queue.submit("try:down", *naps, "need:go")
        for n, worker in enumerate([new, self.old, new, new]):
            job.suspended(n + 1)
            self.use(worker)
            job.send(f"nap-{n}", None)
        finish(job, "down 0 down 1 down 2 3")

    def start_cases(self, first: Worker, last: Worker) -> dict[Iterator[ClusterJob], ClusterJob]:
        self.use(first)
        crossing = Crossing(self.queue, self.upgrade.old_binary, first.is_new, last.is_new)
        cases = CASES if first.is_new or self.queue.is_shell else CASES + OLD_LIBRARY_CASES
        cases = cases if first.is_new else [*cases, in_a_call]  # A new library needs level 14.
        runs = [case(crossing) for case in cases]
        return {run: next(run) for run in runs}

    def run(self) -> None:
        world, upgrade, new = self.world, self.upgrade, self.start_new_worker()
        pairs = [(self.old, self.old), (self.old, new), (new, new)]
        cohorts = [(last, self.start_cases(first, last)) for first, last in pairs]
        before = {job: self.stored(job) for _, runs in cohorts for job in runs.values()}

        upgrade.install(is_new=True)
        upgrade.restart(1)
        for leader in (2, 1):
            upgrade.lead(leader)
            self.goes_on_without_saving(self.start_new_worker())
        world.raftq("cluster", "level", "--hold")
        for node in (2, 3):
            upgrade.restart(node)
        expect(world.query("cluster", "level")[0]["level"], RELEASE.level)
        world.raftq("cluster", "level", "--release")
        upgrade.wait_for_highest_level()

        for worker in self.workers[1:]:
            finish(self.job_with_a_saved_failure(worker), "down fallback")
            expect(worker.process.log().count(NOTICE), 0 if self.queue.is_shell else 1)
        for job, stored in before.items():
            expect(self.stored(job), stored)
        for last, runs in cohorts:
            self.use(last)
            for run in runs:
                with contextlib.suppress(StopIteration):
                    next(run)
        self.old_worker_keeps_its_behaviour(new)
        self.versions_take_turns(new)
