"""The scenarios of lost attempts and retries around a wait. `waits.py` specifies their task.

A stall of the machine can expire a short lease, and so add an attempt. The cases with a kill
therefore check the number of repeats only against its lower bound, or against the limit.

A library runs no step beside an open wait, so the cases that need one use the HTTP worker.
"""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial

from replays import NO_BACKOFF
from wait_queues import ClusterJob, ClusterQueue
from waits import SHORT_MS, TOO_LATE, Queue, row
from world import World, expect, until

# The cluster's default limit on the attempts of a job whose workers die.
DEATHS_MAX = 3
LONG_BACKOFF = {"backoff": "1h", "backoff_max": "1h"}
HOUR_MS = 3_600_000


def trip_next_attempt(job: ClusterJob, *actions: str) -> None:
    job.deploy(f"trip:{job.events().count('start') + 1}", *actions)


class Fault:
    """Kills a worker, or deploys it with no grace period, while its jobs hold."""

    def __init__(self, queue: ClusterQueue, is_kill: bool) -> None:
        self.queue, self.is_kill = queue, is_kill

    def submit(self, action: str, **options: object) -> ClusterJob:
        lease = "3s" if self.is_kill else "5m"
        job = self.queue.submit(action, lease=lease, kill_after="100ms", **NO_BACKOFF | options)
        job.wait_for_event("hold")
        return job

    def strike(self) -> None:
        self.queue.worker.kill() if self.is_kill else self.queue.worker.stop()

    def start_worker(self) -> None:
        self.queue.worker = self.queue.world.worker(grace=0, slots=8)


# Each of these cases runs up to its `yield` before the fault. They share that fault.


def step_that_delays_a_wait_is_repeated(fault: Fault) -> Iterator[None]:
    job = fault.submit("beside:go", retries=5)
    yield
    job.wait_for_event("hold", 2)
    assert not job.has_waited()
    job.release()
    job.wait_until_waiting("go")
    expect(job.saved(), ["slow"])
    job.send("go", "yes")
    expect(job.result(attempt=None), ["yes"])


def step_beside_a_wait_is_repeated(fault: Fault) -> Iterator[None]:
    job = fault.submit("beside:go", retries=5)
    deadline = job.deadline("go")
    yield
    job.release()
    job.wait_until_waiting("go")
    assert job.events().count("hold") > 1, "the job waits, although its step has not finished"
    expect((job.saved(), job.deadline("go")), (["slow"], deadline))
    job.send("go", "yes")
    expect(job.result(attempt=None), ["yes"])


def repeat_needs_no_retry_or_interruption(fault: Fault) -> Iterator[None]:
    job = fault.submit("beside:go", retries=0, interruptions=0)
    yield
    job.release()
    job.wait_until_waiting("go")
    expect(job.saved(), ["slow"])


def final_error_of_a_repeat_fails_the_job(fault: Fault) -> Iterator[None]:
    job = fault.submit("beside:go", retries=5)
    yield
    (fault.queue.world.folder / f"{job.id}.fail").touch()
    job.release()
    assert "slow failed" in job.error(), job.error()


def repeat_that_fails_before_the_wait_leaves_it_open(fault: Fault) -> Iterator[None]:
    job, world = fault.submit("beside:go", retries=0), fault.queue.world
    job.deploy("fail:")
    yield
    job.wait_until_waiting("go")
    assert job.events().count("start") > 1, "the attempt was not repeated"
    assert job.id in [it["id"] for it in world.query("list", "--status", "waiting")]
    why = world.raftq("why", job.id)
    assert "lost or interrupted" in why and "step has failed" not in why, why
    job.deploy("beside:go")
    job.release()
    expect(job.send("go", "yes"), "pending")
    expect((job.result(attempt=None), job.saved()), (["yes"], ["slow"]))


def deadline_ends_the_backoff_of_a_repeat(fault: Fault) -> Iterator[None]:
    job = fault.submit("beside:go", ms=6000 if fault.is_kill else 3000, retries=5, **LONG_BACKOFF)
    deadline = job.deadline("go")
    job.deploy("trip:2", "wait:go")
    yield
    job.release()
    job.wait_for_event("start", 2)
    info = job.wait_for(
        "the deadline", lambda it: it["finished_ms"] or (it.get("held_ms") or 0) > deadline
    )
    if info["status"] == "pending":  # A stall has let the deadline pass before the repeat.
        assert info["started_ms"] >= deadline, info
        fault.queue.world.raftq("run-now", job.id)
    expect(job.result(attempt=None), ["timeout"])


def fault_after_a_plain_wait_costs_the_wake_up_no_retry(fault: Fault) -> Iterator[None]:
    job = fault.submit("catch:go", retries=1, interruptions=0)
    yield
    job.release()
    job.wait_until_waiting("go")
    trip_next_attempt(job, "need:go")
    job.send("go", "yes")
    expect(job.result(attempt=None), ["yes"])


LIBRARY_FAULT_CASES = [
    step_that_delays_a_wait_is_repeated,
    fault_after_a_plain_wait_costs_the_wake_up_no_retry,
]
HTTP_FAULT_CASES = [
    step_beside_a_wait_is_repeated,
    repeat_needs_no_retry_or_interruption,
    final_error_of_a_repeat_fails_the_job,
    repeat_that_fails_before_the_wait_leaves_it_open,
    fault_after_a_plain_wait_costs_the_wake_up_no_retry,
    deadline_ends_the_backoff_of_a_repeat,
]


def share_fault(world: World, is_kill: bool, cases: list[Callable]) -> None:
    fault = Fault(ClusterQueue(world, grace=0, slots=8), is_kill)
    runs = [case(fault) for case in cases]
    for run in runs:
        next(run)
    fault.strike()
    fault.start_worker()
    for run in runs:
        with contextlib.suppress(StopIteration):
            next(run)


def job_that_always_kills_its_worker_waits(world: World, repeat: str) -> None:
    fault = Fault(ClusterQueue(world), is_kill=True)
    job = fault.submit("beside:go")
    job.deploy(repeat)
    deadline, holds = job.deadline("go"), 0

    def kill_until_waiting() -> bool:
        nonlocal holds
        if holds < (count := job.events().count("hold")):
            holds = count
            fault.strike()
            fault.start_worker()
        return (info := job.info())["status"] == "failed" or info.get("held_ms") == deadline

    until("the repeats end", kill_until_waiting, 120)
    expect((job.info()["status"], job.info()["attempt"]), ("pending", DEATHS_MAX + 1))
    assert "run-now" in world.raftq("why", job.id)
    job.deploy("beside:go")
    job.release()
    job.send("go", "yes")
    expect((job.result(attempt=None), job.saved()), (["yes"], ["slow"]))


def fail_beside(queue: ClusterQueue, wait: str, **options: object) -> ClusterJob:
    job = queue.submit(f"ask:{wait}", **options)
    job.holds_beside(wait)
    job.release()
    return job


def step_that_fails_beside_a_wait_is_retried(queue: ClusterQueue) -> None:
    job = fail_beside(queue, "go", retries=1, **NO_BACKOFF)
    job.wait_for("the retry ends", lambda it: (it["status"], it["attempt"]) == ("pending", 3))
    expect(job.steps(), ["slow", "slow"])
    job.send("go", "yes")
    expect((job.result(attempt=3), job.steps()), (["yes"], ["slow", "slow"]))


def signal_ends_the_backoff_of_a_failed_step(queue: ClusterQueue) -> None:
    job = fail_beside(queue, "go", retries=1, **LONG_BACKOFF)
    info = job.wait_for("the backoff", lambda it: it["status"] == "pending")
    assert info["held_ms"] < info["created_ms"] + 2 * HOUR_MS, info
    assert job.id in [it["id"] for it in queue.world.query("list", "--status", "waiting")]
    assert job.deadline("go") > info["created_ms"] + 24 * HOUR_MS
    job.send("go", "yes")
    expect((job.result(attempt=2), job.steps()), (["yes"], ["slow", "slow"]))


def failed_step_waits_beside_a_sleep_or_without_a_retry(queue: ClusterQueue) -> None:
    for wait, retries in [("nap", 1), ("go", 0)]:
        job = fail_beside(queue, wait, retries=retries, **NO_BACKOFF)
        job.suspended()
        expect(queue.submit().result(), [])  # A retry would have run before this job.
        expect(job.steps(), ["slow"])
        job.send(wait, "yes")
        job.result(attempt=2)


def job_woken_after_its_retries_has_them_again(queue: ClusterQueue) -> None:
    job = queue.submit("trip:1", "ask:go", retries=1, **NO_BACKOFF)
    job.holds_beside("go")
    job.release()
    job.wait_for("the step fails", lambda it: (it["status"], it["attempt"]) == ("pending", 3))
    trip_next_attempt(job, "ask:go")
    job.send("go", "yes")
    expect((job.result(attempt=4), job.steps()), (["yes"], ["slow", "slow"]))


def job_woken_in_its_last_backoff_has_its_retries(queue: ClusterQueue, by: str) -> None:
    duration = {"ms": SHORT_MS} if by == "deadline" else {}
    job = queue.submit("ask:go", retries=1, **LONG_BACKOFF, **duration)
    job.holds_beside("go")
    trip_next_attempt(job, "wait:go")
    job.release()
    if by == "signal":
        job.wait_for("the backoff", lambda it: it["status"] == "pending")
        job.send("go", "yes")
    info = job.wait_for("the wake-up fails", lambda it: it["attempt"] == 3 or it["error"])
    assert info["status"] == "pending", info["error"]
    queue.world.raftq("run-now", job.id)
    expect(job.result(attempt=3), ["yes" if by == "signal" else "timeout"])


def woken_job_gets_its_retries_only_once(queue: Queue) -> None:
    job = queue.submit("trip:1", "need:go", retries=1, **NO_BACKOFF)
    job.wait_for("the job waits", lambda it: (it["status"], it["attempt"]) == ("pending", 3))
    job.deploy("fail:")
    job.send("go", "yes")
    job.error()
    expect(job.info()["attempt"], 4)


def failed_after_timeout(queue: ClusterQueue) -> ClusterJob:
    """Returns a job whose step has failed after a handled timeout. That step is now repaired."""
    job = queue.submit("step:first", "wait:month", "bill:second", ms=SHORT_MS)
    job.error()
    job.release()
    return job


def expect_kept_timeout(job: ClusterJob) -> None:
    expect((job.result(attempt=3), job.steps()), (["timeout"], ["first", "second", "second"]))


def retry_keeps_a_handled_timeout(queue: Queue) -> None:
    for failing in ("bill:second", "deny:second"):
        job = queue.submit("step:first", "wait:month", failing, ms=0)
        job.error()
        job.release()
        with queue.paused():
            job.retry()
            expect(job.send("month", "late"), TOO_LATE)
        expect((job.result(attempt=2), job.steps()), (["timeout"], ["first", "second", "second"]))


def redo_reopens_a_handled_timeout(queue: ClusterQueue) -> None:
    job = failed_after_timeout(queue)
    with queue.paused():
        queue.world.raftq("dead", "retry", job.id, "--redo", "month")
        expect(job.send("month", "late"), "pending")
    expect((job.result(attempt=3), job.steps()), (["late"], ["first", "second", "second"]))


def every_interface_keeps_a_handled_timeout(queue: ClusterQueue) -> None:
    world = queue.world
    for retry in [
        lambda id: world.raftq("workflow", "retry", id),
        lambda id: world.post("jobs:retry", {"ids": [id]}),
        lambda id: world.post(f"workflows/{id}:retry", {}),
        lambda id: world.raftq("dead", "retry", "--all"),
    ]:
        job = failed_after_timeout(queue)
        retry(job.id)
        expect_kept_timeout(job)


def every_interface_offers_redo(queue: ClusterQueue) -> None:
    world = queue.world
    for redo in [
        lambda id: world.raftq("workflow", "retry", id, "--redo", "month"),
        lambda id: world.post("jobs:retry", {"ids": [id], "redo": "month"}),
        lambda id: world.post(f"workflows/{id}:retry", {"redo": ["month"]}),
        lambda id: world.raftq("dead", "retry", "--all", "--redo", "mo*"),
    ]:
        job = failed_after_timeout(queue)
        for flags in (["--redo", "month", "--restart"], ["--redo", "year"], ["--keep-waits"]):
            assert world.call("dead", "retry", job.id, *flags).returncode, flags
        both = {"ids": [job.id], "redo": "month", "restart": True}
        expect(world.post("jobs:retry", both)["code"], "INVALID_ARGUMENT")
        expect(job.info()["status"], "failed")
        with queue.paused():
            redo(job.id)
            expect(job.send("month", "late"), "pending")
        expect(job.result(attempt=3), ["late"])


def fault_rows(tier: str, cases: list[Callable]) -> dict[str, Callable[[World], None]]:
    return {
        f"{tier}waits/killed": partial(share_fault, is_kill=True, cases=cases),
        f"{tier}waits/deployed": partial(share_fault, is_kill=False, cases=cases),
    }


RETRY_CASES = [woken_job_gets_its_retries_only_once, retry_keeps_a_handled_timeout]
HTTP_ROWS = fault_rows("", HTTP_FAULT_CASES) | {
    "waits/step-failed": row(
        step_that_fails_beside_a_wait_is_retried,
        signal_ends_the_backoff_of_a_failed_step,
        failed_step_waits_beside_a_sleep_or_without_a_retry,
        job_woken_after_its_retries_has_them_again,
        partial(job_woken_in_its_last_backoff_has_its_retries, by="signal"),
        partial(job_woken_in_its_last_backoff_has_its_retries, by="deadline"),
    ),
    "waits/interfaces": row(every_interface_keeps_a_handled_timeout, every_interface_offers_redo),
    "slow/waits/fatal-step": partial(job_that_always_kills_its_worker_waits, repeat="beside:go"),
    "slow/waits/fatal-start": partial(job_that_always_kills_its_worker_waits, repeat="hold:"),
}


def table(library: str) -> dict[str, Callable[[World], None]]:
    if "testing" in library:
        return {"waits/retries": row(*RETRY_CASES)}
    tier = "slow/" if library.startswith("python-") else ""
    rows = {f"{tier}waits/retries": row(*RETRY_CASES, redo_reopens_a_handled_timeout)}
    if library == "shell":  # `waits.sh` lacks the action `beside`.
        return rows
    return rows | (HTTP_ROWS if library == "http" else fault_rows(tier, LIBRARY_FAULT_CASES))
