"""The states in which jobs cross the upgrade from 0.8.0. `failure_upgrade.py` runs them.

Each case runs up to its first `yield` on a cluster of 0.8.0, and yields its job. The rest runs at
level 14. A job that is running finishes that attempt on its first worker.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

import repeats
from child_calls import Child, expect_runs, submit
from wait_queues import ClusterJob, ClusterQueue
from waits import TOO_LATE
from world import expect


@dataclass(frozen=True)
class Crossing:
    queue: ClusterQueue
    old_binary: str
    # The versions of the job's workers before and after the upgrade.
    starts_new: bool
    ends_new: bool


Case = Callable[[Crossing], Iterator[ClusterJob]]


def finish(job: ClusterJob, steps: str) -> None:
    """Sends the signal "go", and checks every call of a step in the job's life."""
    job.wait_until_waiting("go")
    job.send("go", "yes")
    expect((job.result(attempt=None), job.steps()), (["yes"], steps.split()))


def pending(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("try:down", "step:fallback", "need:go", **{"in": "1d"})
    yield job
    crossing.queue.world.raftq("run-now", job.id)
    finish(job, "down fallback" if crossing.ends_new else "down fallback down")


def running_inside_a_step(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("step:a", "work:b", "need:go")
    job.wait_for_event("hold")
    yield job
    job.release()
    finish(job, "a b")


def between_a_failure_and_its_fallback(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("step:a", "try:down", "hold:", "step:fallback", "need:go")
    job.wait_for_event("hold")
    yield job
    job.release()
    # A library still has the error when it goes on. The script's `raftq step` has long exited.
    is_saved = crossing.starts_new and not crossing.queue.is_shell
    finish(job, "a down fallback" if is_saved else "a down fallback down")


def waiting_after_a_failure(crossing: Crossing) -> Iterator[ClusterJob]:
    """The failure has no record, so the step runs once more. A new worker then saves it."""
    job = crossing.queue.submit("try:down", "step:fallback", "sleep:nap", "need:go")
    job.suspended()
    yield job
    job.send("nap", None)
    finish(job, "down fallback down" if crossing.ends_new else "down fallback down down")


def sleeping(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("step:a", "sleep:nap", "step:b", "need:go")
    job.suspended()
    job.send("go", "early")
    yield job
    job.send("nap", None)
    expect((job.result(attempt=2), job.steps()), (["early"], ["a", "b"]))


def in_a_call(crossing: Crossing) -> Iterator[ClusterJob]:
    child = Child(crossing.queue, "step:b", "need:go")
    parent = submit(crossing.queue, "step:a call:c", {"c": child})
    parent.suspended()
    child.job().suspended()
    yield parent
    finish(child.job(), "b")
    expect((parent.result(attempt=2), parent.steps()), (["yes"], ["a"]))
    expect_runs(2, child)


def running_beside_a_wait(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("step:a", "beside:go")
    job.holds_beside("go")
    yield job
    job.release()
    finish(job, "a")
    expect(job.events().count("hold"), 1)


def failed_beside_a_wait(crossing: Crossing) -> Iterator[ClusterJob]:
    job = repeats.fail_beside(crossing.queue, "go", retries=1, **repeats.LONG_BACKOFF)
    info = job.wait_for("the backoff", lambda it: it["status"] == "pending")
    assert info["held_ms"] < job.deadline("go"), "the worker has not reported `step_failed`"
    yield job
    crossing.queue.world.raftq("run-now", job.id)
    finish(job, "slow slow")


def failed_at_a_timeout(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("step:a", "need:go", ms=0)
    job.error()
    yield job
    with crossing.queue.paused():
        job.retry()
        expect(job.send("go", "yes"), "pending")
    expect((job.result(attempt=2), job.steps()), (["yes"], ["a"]))


def failed_after_a_handled_timeout(crossing: Crossing) -> Iterator[ClusterJob]:
    """0.8.0 has not recorded that the job went on, so a plain retry still reopens the timeout."""
    job = repeats.failed_after_timeout(crossing.queue)
    yield job
    with crossing.queue.paused():
        job.retry()
        expect(job.send("month", "late"), "pending")
    expect((job.result(attempt=3), job.steps()), (["late"], ["first", "second", "second"]))


def retried_with_the_old_option(crossing: Crossing) -> Iterator[ClusterJob]:
    job, world = repeats.failed_after_timeout(crossing.queue), crossing.queue.world
    yield job
    retry = world.command("dead", "retry", job.id, "--keep-waits", binary=crossing.old_binary)
    with crossing.queue.paused():
        done = world.execute(retry)
        assert done.returncode == 0, done.stderr
        expect(job.send("month", "late"), TOO_LATE)
    repeats.expect_kept_timeout(job)


def cancelled(crossing: Crossing) -> Iterator[ClusterJob]:
    job = crossing.queue.submit("step:a", "need:go")
    job.suspended()
    deadline = job.deadline("go")
    job.cancel()
    yield job
    job.retry()
    finish(job, "a")
    expect(job.deadline("go"), deadline)


CASES: list[Case] = [
    pending,
    running_inside_a_step,
    between_a_failure_and_its_fallback,
    waiting_after_a_failure,
    sleeping,
    failed_at_a_timeout,
    failed_after_a_handled_timeout,
    retried_with_the_old_option,
    cancelled,
]
# Only 0.8.0's libraries leave a job in these states.
OLD_LIBRARY_CASES: list[Case] = [running_beside_a_wait, failed_beside_a_wait]
