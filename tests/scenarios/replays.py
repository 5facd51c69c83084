"""The scenarios of failed steps and races around a wait. `waits.py` specifies their task."""

from collections.abc import Callable

from wait_queues import ClusterQueue
from waits import Queue, row
from world import World, expect

NO_BACKOFF = {"backoff": "0s", "backoff_max": "0s"}


def wake_up_replays_a_caught_failure(queue: Queue) -> None:
    for wait, result in [("need:go", ["yes"]), ("sleep:go", [])]:
        job = queue.submit("try:card", "step:invoice", wait)
        job.suspended()
        job.send("go", "yes")
        expect((job.result(attempt=2), job.steps()), (result, ["card", "invoice"]))


def retry_replays_a_caught_failure_and_restart_discards_it(queue: Queue) -> None:
    job = queue.submit("try:card", "bill:invoice", retries=1, **NO_BACKOFF)
    job.error()
    job.release()
    job.retry()
    expect((job.result(attempt=3), job.steps()), ([], ["card", *["invoice"] * 3]))

    job = queue.submit("try:card", "bill:invoice")
    job.error()
    job.retry(restart=True)
    expect((job.result(attempt=None), job.steps()), (["card"], ["card", "invoice", "card"]))


def retry_runs_the_step_at_which_the_job_stopped(queue: Queue) -> None:
    job = queue.submit("try:card", "fail:", retries=1, **NO_BACKOFF)
    expect((job.result(attempt=2), job.steps()), (["card"], ["card", "card"]))


def redo_runs_only_the_named_step_again(queue: ClusterQueue) -> None:
    job = queue.submit("try:cash", "try:card", "bill:invoice")
    job.error()
    expect(job.failures(), [("cash", "card"), ("card", "invoice")])
    queue.world.raftq("dead", "retry", job.id, "--redo", "card")
    expect((job.result(attempt=2), job.steps()), (["card"], ["cash", "card", "invoice", "card"]))


def eight_tries_with_sleeps_make_eight_calls(queue: Queue) -> None:
    steps = [f"down-{n}" for n in range(8)]
    job = queue.submit(*[it for step in steps for it in (f"try:{step}", f"sleep:{step}.")][:-1])
    for attempt, step in enumerate(steps[:-1], 1):
        job.suspended(attempt)
        job.send(f"{step}.", None)
    expect((job.result(attempt=8), job.steps()), ([], steps))


def fallback_inside_a_step_is_decided_once(queue: Queue) -> None:
    job = queue.submit("decide:card", "step:invoice", "need:go")
    job.suspended()
    job.send("go", "yes")
    expect((job.result(attempt=2), job.steps()), (["yes"], ["card", "invoice"]))


def step_that_fails_before_its_wait_is_retried(queue: Queue) -> None:
    for wait in ("go", "nap"):
        job = queue.submit(f"ask:{wait}", retries=1, **NO_BACKOFF)
        job.release()
        job.wait_for("the retry ends", lambda it: (it["status"], it["attempt"]) == ("pending", 3))
        expect(job.steps(), ["slow", "slow"])
        job.send(wait, "yes")
        job.result(attempt=3)
        expect(job.steps(), ["slow", "slow"])


def job_does_not_wait_unasked(queue: Queue) -> None:
    job = queue.submit("ask:go", retries=0)
    job.wait_for_event("hold")
    job.release()
    assert "declined" in job.error(), job.error()
    assert not job.has_waited()
    job.retry()
    job.suspended(2)
    job.send("go", "yes")
    expect((job.result(attempt=3), job.steps()), (["yes"], ["slow", "slow"]))


def running_step_wins_a_race_in_every_replay(queue: Queue) -> None:
    with queue.paused():
        job = queue.submit("race:limit", "sleep:later")
        job.send("limit", None)
    job.wait_for_event("hold")
    job.release()
    job.suspended()
    job.send("later", None)
    expect((job.result(attempt=2), job.steps()), ([], ["confirm"]))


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


def swallowed_wait_fails_the_job_and_a_retry_resumes_it(queue: Queue) -> None:
    job = queue.submit("step:a", "swallow:go", retries=3)
    assert "rethrow" in job.error().lower(), job.error()
    expect(job.info()["attempt"], 1)
    job.deploy("step:a", "need:go")
    job.retry()
    job.wait_for("the job waits", lambda it: it["status"] == "pending")
    job.send("go", "yes")
    expect((job.result(attempt=None), job.steps()), (["yes"], ["a"]))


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
    found: list[Callable] = [
        wake_up_replays_a_caught_failure,
        retry_replays_a_caught_failure_and_restart_discards_it,
        retry_runs_the_step_at_which_the_job_stopped,
        eight_tries_with_sleeps_make_eight_calls,
        deploy_may_remove_and_reorder_steps,
    ]
    if "testing" not in library:
        found.append(redo_runs_only_the_named_step_again)
    if library not in ("shell", "http"):
        found += [
            fallback_inside_a_step_is_decided_once,
            step_that_fails_before_its_wait_is_retried,
            job_does_not_wait_unasked,
        ]
    if library.startswith("node") or library.endswith("async"):
        found.append(running_step_wins_a_race_in_every_replay)
    if library.startswith("node"):
        found.append(swallowed_wait_fails_the_job_and_a_retry_resumes_it)
        found.append(retry_helper_around_a_wait_frees_its_slot)
    if library == "shell":
        found.append(error_of_a_killed_script_names_the_misuse)
    return found


def table(library: str) -> dict[str, Callable[[World], None]]:
    return {"waits/replays": row(*cases(library))}
