"""The scenarios of failed steps and races around a wait. `waits.py` specifies their task."""

from collections.abc import Callable

from wait_queues import WARNING, ClusterJob, ClusterQueue
from waits import Queue, row
from world import World, expect

HOUR_MS = 3_600_000
NO_BACKOFF = {"backoff": "0s", "backoff_max": "0s"}


def expect_warnings(queue: Queue, job: ClusterJob, *steps: str) -> None:
    """Checks the log of the latest attempt. Only the libraries warn."""
    warned = [line.split('"')[1] for line in job.logs().splitlines() if WARNING in line]
    expect(warned, [] if queue.world.library.name in ("shell", "http") else list(steps))


def wake_up_repeats_a_caught_step_with_a_warning(queue: Queue) -> None:
    for step, fallback, *rest in [
        ("card", "invoice", "need:go"),
        ("book", "compensate", "sleep:go", "fail:"),
        ("deploy", "alert", "need:go", "fail:"),
    ]:
        job = queue.submit(f"try:{step}", f"step:{fallback}", *rest)
        job.suspended()
        expect_warnings(queue, job, step)
        job.send("go", "yes")
        expect((job.result(attempt=2), job.steps()), ([step], [step, fallback, step]))


def eight_tries_with_sleeps_make_36_calls(queue: Queue) -> None:
    steps = [f"down-{n}" for n in range(8)]
    job = queue.submit(*[it for step in steps for it in (f"try:{step}", f"sleep:{step}.")][:-1])
    for attempt, step in enumerate(steps[:-1], 1):
        job.suspended(attempt)
        expect_warnings(queue, job, *steps[:attempt])
        job.send(f"{step}.", None)
    expect((job.result(attempt=8), len(job.steps())), ([], 36))


def early_signal_warns_too(queue: Queue) -> None:
    with queue.paused():
        job = queue.submit("try:card", "step:invoice", "need:a", "need:b")
        expect([job.send(name, name) for name in "ab"], ["pending"] * 2)
    expect(job.result(), ["a", "b"])
    expect_warnings(queue, job, "card")


def job_that_never_waits_gets_no_warning(queue: Queue) -> None:
    job = queue.submit("try:card", "step:invoice")
    expect(job.result(), [])
    expect_warnings(queue, job)


def fallback_inside_a_step_is_decided_once(queue: Queue) -> None:
    job = queue.submit("decide:card", "step:invoice", "need:go")
    job.suspended()
    expect_warnings(queue, job)
    job.send("go", "yes")
    expect((job.result(attempt=2), job.steps()), (["yes"], ["card", "invoice"]))


def worker_logs_one_warning_for_a_task(queue: ClusterQueue) -> None:
    for _ in range(2):
        queue.submit("try:card", "need:go").suspended()
    expect(queue.worker.log().count(WARNING), 1)


def fail_beside(queue: Queue, wait: str, **options: object) -> ClusterJob:
    job = queue.submit(f"ask:{wait}", **options)
    job.holds_beside(wait)
    job.release()
    return job


def step_that_fails_beside_a_wait_is_retried(queue: Queue) -> None:
    job = fail_beside(queue, "go", retries=1, **NO_BACKOFF)
    job.wait_for("the retry ends", lambda it: (it["status"], it["attempt"]) == ("pending", 3))
    expect(job.steps(), ["slow", "slow"])
    job.send("go", "yes")
    expect((job.result(attempt=3), job.steps()), (["yes"], ["slow", "slow"]))


def signal_ends_the_backoff_of_a_failed_step(queue: Queue) -> None:
    job = fail_beside(queue, "go", retries=1, backoff="1h", backoff_max="1h")
    info = job.wait_for("the backoff", lambda it: it["status"] == "pending")
    if isinstance(queue, ClusterQueue):
        assert info["held_ms"] < info["created_ms"] + 2 * HOUR_MS, info
        assert job.id in [it["id"] for it in queue.world.query("list", "--status", "waiting")]
        assert job.deadline("go") > info["created_ms"] + 24 * HOUR_MS
    job.send("go", "yes")
    expect((job.result(attempt=2), job.steps()), (["yes"], ["slow", "slow"]))


def failed_step_waits_beside_a_sleep_or_without_a_retry(queue: Queue) -> None:
    for wait, retries in [("nap", 1), ("go", 0)]:
        job = fail_beside(queue, wait, retries=retries, **NO_BACKOFF)
        job.suspended()
        expect(queue.submit().result(), [])  # A retry would have run before this job.
        expect(job.steps(), ["slow"])
        job.send(wait, "yes")
        job.result(attempt=2)


def step_that_has_won_a_race_wins_every_replay(queue: Queue) -> None:
    job = queue.submit("race:limit", "sleep:later")
    job.holds_beside("limit")
    job.release()
    for attempt, sleep in enumerate(["limit", "later"], 1):
        job.suspended(attempt)
        job.send(sleep, None)
    expect((job.result(attempt=3), job.steps()), ([], ["confirm"]))


def sleep_that_has_won_a_race_wins_every_replay(queue: Queue) -> None:
    with queue.paused():
        job = queue.submit("race:limit", "sleep:later")
        job.send("limit", None)
    job.holds_beside("later")
    job.release()
    job.suspended()
    job.send("later", None)
    expect((job.result(attempt=2), job.steps()), ([], ["refund"]))


def deploy_may_remove_and_reorder_steps(queue: Queue) -> None:
    for deployed in [
        ("need:x", "need:y"),
        ("step:c", "need:x", "step:b", "need:y", "step:a"),
    ]:
        job = queue.submit("step:a", "step:b", "need:x", "step:c", "need:y")
        job.suspended()
        job.send("x", "1")
        job.suspended(2)
        job.deploy(*deployed)
        job.send("y", "2")
        expect((job.result(attempt=3), job.steps()), (["1", "2"], ["a", "b", "c"]))


def retry_helper_around_a_wait_frees_its_slot(queue: Queue) -> None:
    job = queue.submit("insist:go", kill_after="100ms")
    job.wait_for("the job waits", lambda it: (it["status"], it["attempt"]) == ("pending", 2))
    expect(queue.submit().result(), [])
    expect(job.events(), ["start"])
    job.deploy("need:go")
    job.release()
    job.suspended()
    job.send("go", "yes")
    expect(job.result(attempt=2), ["yes"])


def error_of_a_killed_script_names_the_misuse(queue: ClusterQueue) -> None:
    job = queue.submit("sleep:nap", "sleep:nap", ms=0)
    error = job.error()
    assert error.startswith("killed by signal 9 (SIGKILL)") and "nap" in error, error
    expect(job.info()["cause"], "signal")


def cases(library: str) -> list[Callable]:
    found: list[Callable] = [wake_up_repeats_a_caught_step_with_a_warning]
    found += [eight_tries_with_sleeps_make_36_calls, deploy_may_remove_and_reorder_steps]
    if library not in ("shell", "http"):
        found += [
            early_signal_warns_too,
            job_that_never_waits_gets_no_warning,
            fallback_inside_a_step_is_decided_once,
            step_that_fails_beside_a_wait_is_retried,
            signal_ends_the_backoff_of_a_failed_step,
            failed_step_waits_beside_a_sleep_or_without_a_retry,
        ]
    if library in ("python", "python-async", "node", "rust"):
        found.append(worker_logs_one_warning_for_a_task)
    if library.startswith("node") or library.endswith("async"):
        found.append(step_that_has_won_a_race_wins_every_replay)
        found.append(sleep_that_has_won_a_race_wins_every_replay)
    if library.startswith("node"):
        found.append(retry_helper_around_a_wait_frees_its_slot)
    if library == "shell":
        found.append(error_of_a_killed_script_names_the_misuse)
    return found


def table(library: str) -> dict[str, Callable[[World], None]]:
    return {"waits/replays": row(*cases(library))}
