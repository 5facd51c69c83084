"""The scenarios of lost attempts and retries around a wait. `waits.py` specifies their task.

A stall of the machine can expire a short lease, and so add an attempt. The cases with a kill
therefore check the number of repeats only against its lower bound, or against the limit.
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
NOTICE = "--keep-waits"


def trip_next_attempt(job: ClusterJob, *actions: str) -> None:
    job.deploy(f"trip:{job.events().count('start') + 1}", *actions)


class Fault:
    """Kills a worker, or deploys it with no grace period, while its jobs are beside their waits."""

    def __init__(self, queue: ClusterQueue, is_kill: bool) -> None:
        self.queue, self.is_kill = queue, is_kill

    def submit(self, action: str, **options: object) -> ClusterJob:
        lease = "3s" if self.is_kill else "5m"
        job = self.queue.submit(action, lease=lease, kill_after="100ms", **NO_BACKOFF | options)
        job.holds_beside("go")
        return job

    def strike(self) -> None:
        self.queue.worker.kill() if self.is_kill else self.queue.worker.stop()

    def start_worker(self) -> None:
        self.queue.worker = self.queue.world.worker(grace=0, slots=8)


# Each of these cases runs up to its `yield` before the fault. They share that fault.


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


FAULT_CASES = [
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


def job_that_always_kills_its_worker_waits(world: World, repeats: tuple[str, ...]) -> None:
    fault = Fault(ClusterQueue(world), is_kill=True)
    job = fault.submit("beside:go")
    job.deploy(*repeats)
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


def job_woken_after_its_retries_has_them_again(queue: Queue) -> None:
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


def plain_retry_waits_again_and_says_so(queue: ClusterQueue) -> None:
    job, world = failed_after_timeout(queue), queue.world
    shown = world.raftq("show", job.id)
    with queue.paused():
        retry = world.call("dead", "retry", job.id)
        expect(job.send("month", "late"), "pending")
    expect(job.result(attempt=3), ["late"])
    for text in (shown, retry.stderr):
        assert "waits again in 'month'" in text and NOTICE in text, text
    assert retry.returncode == 0 and NOTICE not in retry.stdout, retry


def retry_that_keeps_waits_runs_the_failed_step(queue: ClusterQueue) -> None:
    job = failed_after_timeout(queue)
    with queue.paused():
        retry = queue.world.call("dead", "retry", job.id, "--keep-waits")
        assert retry.returncode == 0 and "again" not in retry.stderr, retry
        expect(job.send("month", "late"), TOO_LATE)
    expect_kept_timeout(job)


def every_interface_keeps_waits(queue: ClusterQueue) -> None:
    world = queue.world
    for retry in [
        lambda id: world.raftq("workflow", "retry", id, "--keep-waits"),
        lambda id: world.post("jobs:retry", {"ids": [id], "keep_waits": True}),
        lambda id: world.post(f"workflows/{id}:retry", {"keep_waits": True}),
        lambda id: world.raftq("dead", "retry", "--all", "--keep-waits"),
    ]:
        job = failed_after_timeout(queue)
        assert "waits again" in world.fetch(f"/jobs/{job.id}")
        assert world.call("dead", "retry", job.id, "--keep-waits", "--restart").returncode
        both = {"ids": [job.id], "keep_waits": True, "restart": True}
        expect(world.post("jobs:retry", both)["code"], "INVALID_ARGUMENT")
        expect(job.info()["status"], "failed")
        retry(job.id)
        expect_kept_timeout(job)


def notice_appears_once_and_only_for_reopened_waits(queue: ClusterQueue) -> None:
    world, saved = queue.world, queue.submit("wait:month", "step:a", "fail:", ms=0)
    saved.error()
    assert NOTICE not in world.raftq("show", saved.id)
    assert NOTICE not in world.call("dead", "retry", saved.id).stderr
    saved.error()
    restarted, in_workflow, *jobs = [failed_after_timeout(queue) for _ in range(4)]
    assert NOTICE not in world.call("dead", "retry", restarted.id, "--restart").stderr
    expect(world.call("workflow", "retry", in_workflow.id).stderr.count(NOTICE), 1)
    notice = world.call("dead", "retry", "--all").stderr
    assert notice.count(NOTICE) == 1 and "2 jobs wait again" in notice, notice
    for job in jobs:
        expect(job.result(attempt=4), ["timeout"])


WAKE_UP_CASES = [
    job_woken_after_its_retries_has_them_again,
    woken_job_gets_its_retries_only_once,
]
BACKOFF_CASES = [
    partial(job_woken_in_its_last_backoff_has_its_retries, by=by) for by in ("signal", "deadline")
]
RETRY_CASES = [plain_retry_waits_again_and_says_so, retry_that_keeps_waits_runs_the_failed_step]
INTERFACE_CASES = [every_interface_keeps_waits, notice_appears_once_and_only_for_reopened_waits]


def table(library: str) -> dict[str, Callable[[World], None]]:
    if "testing" in library:
        return {"waits/retries": row(*WAKE_UP_CASES)}
    if library == "shell":  # A script's wait ends its attempt at once, so no step runs beside it.
        return {"waits/retries": row(woken_job_gets_its_retries_only_once, *RETRY_CASES)}
    tier = "slow/" if library.startswith("python-") else ""
    # On a busy host, a process for each of the cases takes too long to start.
    cases = FAULT_CASES[:2] if library == "python-process" else FAULT_CASES
    rows = {
        f"{tier}waits/killed": partial(share_fault, is_kill=True, cases=cases),
        f"{tier}waits/deployed": partial(share_fault, is_kill=False, cases=cases),
        f"{tier}waits/retries": row(*WAKE_UP_CASES, *BACKOFF_CASES, *RETRY_CASES),
    }
    for name, action in [("step", "beside:go"), ("start", "hold:")]:
        run = partial(job_that_always_kills_its_worker_waits, repeats=(action,))
        rows[f"slow/waits/fatal-{name}"] = run
    return rows | ({"waits/keep-waits": row(*INTERFACE_CASES)} if library == "http" else {})
