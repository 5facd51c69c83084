"""The scenarios of sleeps, waits and signals. The cases of a row share a node and a worker.

`wait_tasks.py`, `tasks.mjs` and `worker.rs` implement their task. `waits.sh` and `http_worker.py`
lack its actions from `inside` on, and check no type, but the latter has `beside` and `ask`.
`children.py` specifies the actions that call child jobs.

    waits {name, actions, ms}
                records `start` in NAME.events, logs "started", runs the actions in order, and
                returns the list of the values that its waits have produced. It records `finally`
                on every way out. An action is "VERB:LABEL", and every wait lasts `ms`. The words
                of the file NAME.actions replace the actions, as a deploy would. Each attempt adds
                the job's id to NAME.ids.
        step    runs the step LABEL, which records `run:LABEL`
        hold    records `hold`, and pauses until NAME.release exists
        fail    fails with the ordinary error "not released", unless NAME.release exists
        bill    does `fail` inside the step LABEL, which records `run:LABEL`
        deny    is like `bill`, but the error is final. A script's step exits with a timeout's 124.
        work    does `hold` inside the step LABEL, which records `run:LABEL`
        trip    fails with the ordinary error "tripped", if `start` was recorded LABEL times
        say     produces LABEL
        big     produces LABEL times "x"
        sleep   sleeps under the name LABEL
        wait    waits for the signal LABEL, which must be a string. A timeout produces "timeout".
        need    is like `wait`, but a timeout is not handled, and is a final error
        catch   is like `need`, but catches everything. It then does `hold`, tries `step:undo`,
                ignores that error too, and the task returns ["caught"]. Node.js rethrows instead.
        round   is like `wait`, but LABEL names only the wait. The signal is "message".
        peek    is like `round`, with a timeout of 0
        try     is like `step`, but the step fails with "declined" at its first call, or always if
                LABEL starts with "down". The task ignores that. After a success it returns [LABEL].
        inside  does `need` inside the step "outer"
        both    does `need` for LABEL and for "other" at the same time, and awaits both
        beside  starts the step "slow", which does `hold`, and then fails with the final error
                "slow failed" if NAME.fail exists. Once that step runs, it does `need` beside it.
                A library delays that wait. The HTTP worker and 0.8.0's libraries begin it at once.
        ask     is like `beside`, but the step fails with the ordinary error "declined" at its first
                call, and so does the task. The LABEL "nap" is a sleep.
        decide  is like `try`, but catches the error inside the step, and always goes on
        race    races the step "slow" with the sleep LABEL, and then does `step:confirm` if the step
                has won, or else `step:refund`. Only Node.js and async Python have it.
        swallow is like `need`, but ignores any error. Only Node.js has it.
        insist  repeats `need` after any error, until NAME.release exists. Only Node.js has it.
"""

import time
from collections.abc import Callable

from wait_queues import ClusterQueue, MemoryQueue, NodeQueue, queue_of
from world import World, expect, until

Queue = ClusterQueue | MemoryQueue | NodeQueue
TOO_LATE = "FAILED_PRECONDITION"
SHORT_MS = 200


def signal_wakes_its_job_at_the_top(queue: Queue) -> None:
    job = queue.submit("step:a", "wait:approval", "step:b")
    job.suspended()
    until("the attempt's log is kept", lambda: "started" in job.logs())
    expect(job.send("unrelated", "no"), "pending")
    expect(queue.submit("step:a").result(), [])
    expect(job.send("approval", text := "é $(exit 1) <b>"), "pending")
    expect(job.result(attempt=2), [text])
    expect(job.events(), ["start", "run:a", "finally", "start", "run:b", "finally"])


def early_signal_is_kept_and_the_first_value_wins(queue: Queue) -> None:
    expect(queue.unknown_job().send("a", "yes"), "NOT_FOUND")
    job = queue.submit("hold:", "wait:a", "wait:b")
    job.wait_for_event("hold")
    expect([job.send("b", it) for it in "223"], ["running", "running", "ALREADY_EXISTS"])
    expect(job.send("a", "1"), "running")
    job.release()
    expect(job.result(), ["1", "2"])
    expect([job.send("b", it) for it in "23"], ["completed", "ALREADY_EXISTS"])
    expect(job.send("c", "4"), TOO_LATE)


def failed_job_keeps_a_signal_for_its_retry(queue: Queue) -> None:
    job = queue.submit("fail:", "wait:a")
    job.error()
    expect(job.send("a", "yes"), "failed")
    job.release()
    job.retry()
    expect(job.result(attempt=2), ["yes"])


def signal_ends_a_sleep_but_no_backoff(queue: Queue) -> None:
    failing = queue.submit("fail:", "sleep:nap", retries=1, backoff="1h", backoff_max="1h")
    failing.wait_for("the backoff", lambda it: it["attempt"] == 2)
    job = queue.submit("sleep:nap")
    job.suspended()
    expect([each.send("nap", None) for each in (failing, job)], ["pending"] * 2)
    expect(job.result(attempt=2), [])
    expect(failing.events(), ["start", "finally"])


def cancel_runs_no_handler_and_a_retry_keeps_the_deadline(queue: Queue) -> None:
    job = queue.submit("wait:a")
    job.suspended()
    deadline = job.deadline("a")
    job.cancel()
    expect((job.info()["status"], job.send("a", "yes")), ("cancelled", TOO_LATE))
    expect(job.events(), ["start", "finally"])
    queue.let_pass(5)
    job.retry()
    job.wait_for_event("finally", 2)
    expect(job.deadline("a"), deadline)
    job.send("a", "yes")
    expect(job.result(attempt=None), ["yes"])


def retry_keeps_outcomes_and_restart_discards_them(queue: Queue) -> None:
    for restart, result in [(False, "first"), (True, "second")]:
        job = queue.submit("wait:a", "fail:")
        job.send("a", "first")
        job.error()
        job.release()
        job.retry(restart)
        expect(job.send("a", "second") == "ALREADY_EXISTS", not restart)
        expect(job.result(attempt=None), [result])


def excess_rejects_the_signal_and_spares_the_job(queue: Queue) -> None:
    job = queue.submit("wait:a")
    job.suspended()
    expect(job.send("a", "x" * 16_385), "INVALID_ARGUMENT")
    expect([job.send(str(it), "") for it in range(1001)], ["pending"] * 1000 + [TOO_LATE])
    expect(job.send("a", "yes"), "pending")
    expect(job.result(attempt=2), ["yes"])


def timeout_is_the_only_outcome(queue: Queue) -> None:
    job = queue.submit("sleep:nap", "wait:a", "hold:", ms=SHORT_MS)
    for name in ("nap", "a"):
        job.deadline(name)
        queue.let_pass(SHORT_MS)
    job.wait_for_event("hold")
    expect(job.send("a", "late"), TOO_LATE)
    job.release()
    expect(job.result(attempt=3), ["timeout"])
    assert job.deadline("a") - job.deadline("nap") >= SHORT_MS, "the sleep ended early"


def timely_signal_wins_although_the_worker_is_late(queue: Queue) -> None:
    for ms in (500, 2000, 8000, 32_000):  # A stall can make the signal late.
        job = queue.submit("wait:a", ms=ms)
        job.deadline("a")
        with queue.paused():
            is_timely = job.send("a", "yes") != TOO_LATE
            queue.let_pass(ms)
        expect(job.result(attempt=2), ["yes" if is_timely else "timeout"])
        if is_timely:
            return
    raise AssertionError("no signal was accepted")


def unhandled_timeout_is_final_until_a_retry_reopens_it(queue: Queue) -> None:
    job = queue.submit("step:a", "need:b", ms=0, retries=3)
    job.error()
    expect(job.info()["attempt"], 1)
    with queue.paused():
        job.retry()
        expect(job.send("b", "yes"), "pending")
    expect((job.result(attempt=2), job.events().count("run:a")), (["yes"], 1))


def timeout_stays_once_a_step_has_followed(queue: Queue) -> None:
    job = queue.submit("wait:a", "step:b", "fail:", ms=0)
    job.error()
    job.release()
    with queue.paused():
        job.retry()
        expect(job.send("a", "yes"), TOO_LATE)
    expect(job.result(attempt=2), ["timeout"])


def handler_that_catches_everything_still_waits(queue: Queue) -> None:
    for is_sent_while_ending in (False, True):
        job = queue.submit("catch:a")
        job.wait_for_event("hold")
        if not is_sent_while_ending:
            job.release()
            job.suspended()
        job.send("a", "yes")
        job.release()
        expect(job.result(attempt=2), ["yes"])
        expect(job.events(), ["start", "hold", "finally", "start", "finally"])


def at_most_once_job_cannot_wait(queue: Queue) -> None:
    job = queue.submit("need:a", "step:b", at_most_once=True)
    job.error()
    is_killed = queue.world.library.name == "shell"  # A script could ignore an exit code.
    expect(job.events(), ["start"] if is_killed else ["start", "finally"])


def misuse_and_a_wrong_type_are_final(queue: Queue) -> None:
    for actions, value, ends_in_wait in [
        (["inside:approval"], None, False),
        (["both:approval"], None, False),
        (["need:approval", "need:approval"], "yes", True),
        (["need:approval"], 1, True),
    ]:
        job = queue.submit(*actions, retries=3)
        if ends_in_wait:
            job.suspended()
            job.send("approval", value)
        assert "approval" in job.error() or "other" in job.error(), job.error()
        expect(job.info()["attempt"], 1 + ends_in_wait)


def wait_begins_once_no_step_is_running(queue: Queue) -> None:
    job = queue.submit("beside:a", kill_after="100ms")
    job.wait_for_event("hold")
    time.sleep(0.3)  # beyond `kill_after`
    expect((job.events(), job.has_waited()), (["start", "hold"], False))
    job.release()
    job.suspended()
    assert job.has_waited()
    job.send("a", "yes")
    expect((job.result(attempt=2), job.events().count("hold")), (["yes"], 1))


def final_error_of_a_running_step_outranks_the_wait(queue: Queue) -> None:
    job = queue.submit("beside:a", retries=3)
    job.wait_for_event("hold")
    (queue.world.folder / f"{job.id}.fail").touch()
    job.release()
    assert "slow failed" in job.error(), job.error()
    expect((job.info()["attempt"], job.has_waited()), (1, False))


def run_now_only_repeats_the_wait(queue: ClusterQueue) -> None:
    job = queue.submit("step:a", "sleep:cool-off", "step:b")
    job.suspended()
    deadline = job.deadline("cool-off")
    queue.world.raftq("run-now", job.id)
    job.suspended(attempts=2)
    expect((job.info()["held_ms"], job.info().get("cause")), (deadline, None))
    expect(job.events(), ["start", "run:a", "finally", "start", "finally"])
    assert "cool-off" in queue.world.raftq("why", job.id)
    queue.world.raftq("send", job.id, "cool-off")
    expect(job.result(attempt=3), [])


def wait_outlasts_its_worker_and_its_node(queue: ClusterQueue) -> None:
    job = queue.submit("catch:a", lease="3s", kill_after="1s")
    deadline = job.deadline("a")
    queue.worker.kill()
    job.release()
    job.wait_for("the attempt is lost", lambda it: it["status"] == "pending")
    queue.world.kill(1)
    queue.world.start_nodes(1)
    successor = queue.world.worker()
    job.wait_until_waiting("a")
    successor.stop()
    queue.world.kill(1)
    queue.world.start_nodes(1)
    expect((job.info()["held_ms"], job.info()["error"]), (deadline, None))
    expect(job.send("a", "yes"), "pending")
    queue.world.worker()
    expect(job.result(attempt=None), ["yes"])


def row(*cases: Callable) -> Callable[[World], None]:
    def run(world: World) -> None:
        queue = queue_of(world)
        for case in cases:
            case(queue)

    return run


_EVERYWHERE = {
    "waits/signals": row(
        signal_wakes_its_job_at_the_top,
        early_signal_is_kept_and_the_first_value_wins,
        failed_job_keeps_a_signal_for_its_retry,
        signal_ends_a_sleep_but_no_backoff,
        retry_keeps_outcomes_and_restart_discards_them,
        excess_rejects_the_signal_and_spares_the_job,
        handler_that_catches_everything_still_waits,
        at_most_once_job_cannot_wait,
    ),
    "waits/deadlines": row(
        timeout_is_the_only_outcome,
        timely_signal_wins_although_the_worker_is_late,
        cancel_runs_no_handler_and_a_retry_keeps_the_deadline,
        unhandled_timeout_is_final_until_a_retry_reopens_it,
        timeout_stays_once_a_step_has_followed,
    ),
}
_IN_LIBRARIES = {
    "waits/steps": row(
        misuse_and_a_wrong_type_are_final,
        wait_begins_once_no_step_is_running,
        final_error_of_a_running_step_outranks_the_wait,
    ),
}
_IN_CLUSTERS = {
    "waits/restarts": row(run_now_only_repeats_the_wait, wait_outlasts_its_worker_and_its_node),
}

WORKER_TABLE = _IN_CLUSTERS | _EVERYWHERE
TASK_TABLE = WORKER_TABLE | _IN_LIBRARIES
TEST_QUEUE_TABLE = _EVERYWHERE | _IN_LIBRARIES
