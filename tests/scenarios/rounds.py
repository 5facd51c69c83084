"""The scenarios of repeated waits, keyed values and corrections. `waits.py` specifies the task."""

from collections.abc import Callable

from wait_queues import ClusterQueue
from waits import SHORT_MS, TOO_LATE, Queue, row
from world import World, expect

SIGNAL, EXISTS = "message", "ALREADY_EXISTS"


def key_has_one_value_even_after_completion(queue: Queue) -> None:
    for key in ({}, {"key": "k"}):
        job = queue.submit("round:0", "round:1")
        job.suspended()
        expect(job.send(SIGNAL, "a", **key), "pending")
        job.suspended(2)
        expect([job.send(SIGNAL, it, **key) for it in "ab"], ["pending", EXISTS])
        expect(job.send(SIGNAL, "c", key="other"), "pending")
        expect(job.result(attempt=3), ["a", "c"])
        expect([job.send(SIGNAL, it, **key) for it in "ab"], ["completed", EXISTS])
        expect(job.send(SIGNAL, "d", key="new"), TOO_LATE)


def early_values_are_received_once_in_order(queue: Queue) -> None:
    with queue.paused():
        job = queue.submit("round:0", "sleep:nap", "round:1", "round:2", "peek:3")
        for key, value in ["zb", "ya", "zb", "xa"]:
            expect(job.send(SIGNAL, value, key=key), "pending")
    job.suspended()
    job.send("nap", None)
    expect(job.result(attempt=2), ["b", "a", "a", "timeout"])


def round_may_have_the_name_of_its_signal(queue: Queue) -> None:
    with queue.paused():
        job = queue.submit(f"round:{SIGNAL}", "sleep:nap", "round:1")
        job.send(SIGNAL, "a")
    job.suspended()
    expect(job.send(SIGNAL, "b", key="k"), "pending")
    job.send("nap", None)
    expect(job.result(attempt=2), ["a", "b"])


def only_a_round_accepts_a_value_after_its_deadline(queue: Queue) -> None:
    for action, receipt, value in [
        ("round:0", "pending", "late"),
        (f"wait:{SIGNAL}", TOO_LATE, "timeout"),
    ]:
        job = queue.submit("hold:", action, ms=SHORT_MS)
        job.wait_for_event("hold")
        if not isinstance(queue, ClusterQueue):  # Pausing a test queue waits for its attempt.
            job.release()
        with queue.paused():
            job.release()
            job.suspended()
            queue.let_pass(2 * SHORT_MS)
            expect(job.send(SIGNAL, "late", key="k"), receipt)
        expect(job.result(attempt=2), [value])


def value_between_rounds_goes_to_the_next(queue: Queue) -> None:
    job = queue.submit("peek:0", "sleep:first", "round:1", "sleep:second", "round:2")
    for attempt, sleep in enumerate(["first", "second"], 1):
        job.suspended(attempt)
        expect(job.send(SIGNAL, sleep, key=sleep), "pending")
        job.send(sleep, None)
    expect(job.result(attempt=3), ["timeout", "first", "second"])


def plain_wait_closes_its_signal_until_the_next_round(queue: Queue) -> None:
    job = queue.submit("peek:0", f"wait:{SIGNAL}", "sleep:nap", "round:1")
    job.suspended()
    expect(job.send(SIGNAL, "a", key="1"), "pending")
    job.suspended(2)
    expect([job.send(SIGNAL, "b", key="2"), job.send(SIGNAL, "a")], [EXISTS] * 2)
    job.send("nap", None)
    job.suspended(3)
    expect(job.send(SIGNAL, "b", key="2"), "pending")
    expect(job.result(attempt=4), ["timeout", "a", "b"])


def cancelled_job_rejects_values_and_a_restart_discards_keys(queue: Queue) -> None:
    with queue.paused():
        job = queue.submit("round:0", "round:1")
        job.send(SIGNAL, "a", key="1")
    job.suspended()
    job.cancel()
    expect(job.send(SIGNAL, "b", key="2"), TOO_LATE)
    with queue.paused():
        job.retry(restart=True)
        expect([job.send(SIGNAL, key, key=key) for key in "12"], ["pending"] * 2)
    expect(job.result(attempt=None), ["1", "2"])


def deploy_that_adds_rounds_keeps_the_value(queue: Queue) -> None:
    job = queue.submit(f"wait:{SIGNAL}")
    job.suspended()
    job.deploy("round:0", "peek:1")
    job.send(SIGNAL, "a")
    expect(job.result(attempt=2), ["a", "timeout"])


def replay_with_another_signal_is_final(queue: Queue) -> None:
    job = queue.submit("peek:first", "sleep:nap", retries=3)
    job.suspended()
    job.deploy("wait:first")
    job.send("nap", None)
    assert "first" in job.error(), job.error()
    expect(job.info()["attempt"], 2)


def lists_show_the_name_that_a_sender_needs(queue: ClusterQueue) -> None:
    jobs = [queue.submit(action) for action in ("round:0", "wait:other", "sleep:nap")]
    for job in jobs:
        job.suspended()

    def listed(*flags: str) -> list[str]:
        return sorted(it["waiting_for"]["name"] for it in queue.world.query("list", *flags))

    expect(listed("--status", "waiting"), [SIGNAL, "other"])
    expect(listed("--status", "waiting", "--signal", SIGNAL), [SIGNAL])
    expect(listed("--status", "sleeping"), ["nap"])
    assert SIGNAL in queue.world.raftq("why", jobs[0].id)


def replaced_value_keeps_the_steps(queue: ClusterQueue) -> None:
    is_typed = queue.world.library.name not in ("shell", "http", "go")
    for action, key in [(f"need:{SIGNAL}", {}), ("round:0", {"key": "event-7"})]:
        job = queue.submit("step:charge", action, "fail:")
        job.suspended()
        expect(job.send(SIGNAL, "yes", replace=True, **key), TOO_LATE)
        job.send(SIGNAL, 1, **key)
        error = job.error()
        assert not is_typed or ("--replace" in error and ("--key" in error) == bool(key)), error
        job.retry()  # People try this first.
        job.error()
        expect(job.send(SIGNAL, "yes", **key), EXISTS)
        expect(job.send(SIGNAL, "yes", replace=True, key="other"), TOO_LATE)
        expect([job.send(SIGNAL, "yes", replace=True, **key) for _ in "12"], ["failed"] * 2)
        expect(job.send(SIGNAL, 1, **key), EXISTS)
        job.release()
        job.retry()
        expect((job.result(attempt=None), job.steps()), (["yes"], ["charge"]))


def value_that_the_job_has_acted_on_stays(queue: ClusterQueue) -> None:
    for action in ("step:pay", "peek:0"):
        job = queue.submit("need:a", action, "fail:")
        job.send("a", "yes")
        job.error()
        expect(job.send("a", "no", replace=True), TOO_LATE)


def cases(library: str) -> list[Callable]:
    found: list[Callable] = [
        key_has_one_value_even_after_completion,
        early_values_are_received_once_in_order,
        round_may_have_the_name_of_its_signal,
        only_a_round_accepts_a_value_after_its_deadline,
        value_between_rounds_goes_to_the_next,
        plain_wait_closes_its_signal_until_the_next_round,
        cancelled_job_rejects_values_and_a_restart_discards_keys,
        deploy_that_adds_rounds_keeps_the_value,
        replay_with_another_signal_is_final,
    ]
    if "testing" not in library:
        found += [replaced_value_keeps_the_steps, value_that_the_job_has_acted_on_stays]
        found.append(lists_show_the_name_that_a_sender_needs)
    return found


def table(library: str) -> dict[str, Callable[[World], None]]:
    return {"waits/rounds": row(*cases(library))}
