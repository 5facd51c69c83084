"""The table of worker scenarios. Every row runs against the Python, Node.js and Rust libraries.

Each library implements the same tasks, in `tasks.py`, `tasks.mjs` and `worker.rs`:

    hold {name, obeys}   runs until the file NAME.release exists, and returns its pid. It appends
                         `start`, `notified` (its attempt was abandoned) and `end` to NAME.events.
                         If it obeys, it cleans up for 50 ms after the notice, and ends.
    fail {url}           fails with "cannot charge", caused by "no route to URL"
    crash {}             ends the worker's process
    quotes {count}       returns that many quotation marks
    steps {name, count, pause_ms, hold_at}
                         adds 1 to the cursor `starts`, and returns the values of the steps "0", "1"
                         and so on. Step N appends `run:N:FENCE` to NAME.events, logs "in step N",
                         pauses, and returns "N:FENCE". Step `hold_at` waits for NAME.release.
    phases {name, shape, cleanup_ms}
                         appends `EVENT@UNIX_MILLISECONDS` to NAME.events, and returns null. It runs
                         the actions of its shape, where `a(...)` is the step "a":
                             outside   hang
                             inside    a(hang)
                             commit    a(wait) commit
                             next      a(wait) commit b(commit)
                             nested    a(wait b(commit) save) save hang
                             parallel  `a(wait commit) commit` beside `wait b(commit)`
                         A step records `run:a` when its function starts. `hang` records `hang` and
                         never ends. `wait` records `wait`, and ends once NAME.release exists.
                         `commit` pauses for 300 ms, and records `commit`. `save` adds 1 to the
                         cursor `saves`, and records `save`. An abort ends any action. The task then
                         records `abort` once, `cleaning` every 100 ms for `cleanup_ms`, and
                         `cleaned`, and fails. `phases.sh` has the first three shapes.
    misuse {bytes}       runs the step "twice" twice, with a string of that length as its value
    ship {speed}         returns the speed: "standard" or, in the new version only, "express"
    added {}             exists in the new version only, and returns "added"
"""

import os
from collections.abc import Callable
from functools import partial
from signal import SIGINT, SIGTERM

from deploys import TASK_TABLE
from world import Job, Proxy, World, expect, until

RAN_ONCE = ["start", "end"]


def wait_until_stopping(world: World) -> Job:
    """Returns the delayed job that it needs to ask the leader."""
    later = world.submit("quotes", {"count": 1}, "--in", "1h")
    why = f"jobs/{later.id}/why"
    until("the leader learns of the stop", lambda: "workers_stopping" in str(world.get(why)))
    return later


def stop_lets_a_job_finish(world: World, signals: list[int]) -> None:
    world.cluster()
    worker = world.worker()
    job = world.hold()
    for number in signals:
        worker.send_signal(number)
    later = wait_until_stopping(world)
    world.raftq("run-now", later.id)
    job.release()
    expect(job.result(), worker.pid)
    expect(worker.exit_code(), 0)
    expect(job.events(), RAN_ONCE)
    expect(later.info()["status"], "pending")


def end_of_grace_allows_cleanup_and_costs_no_attempt(world: World) -> None:
    world.cluster()
    worker = world.worker(grace=1)
    job = world.hold()
    expect(worker.stop(), 0)
    expect(job.events(), ["start", "notified", "end"])
    job.release()
    successor = world.worker()
    expect(job.result(attempt=1), successor.pid)


def cancellation_reaches_the_handler(world: World) -> None:
    world.cluster()
    world.worker()
    job = world.hold()
    world.raftq("cancel", job.id)
    job.wait_for_event("end")
    expect(job.events(), ["start", "notified", "end"])
    expect(job.finished()["status"], "cancelled")
    world.round_trip()


def killed_worker_costs_an_attempt(world: World) -> None:
    world.cluster()
    worker = world.worker()
    job = world.hold(lease="3s")
    worker.kill()
    job.release()
    successor = world.worker()
    expect(job.result(attempt=None), successor.pid)
    assert job.info()["attempt"] > 1, job.info()


def frozen_worker_cannot_overwrite_a_result(world: World) -> None:
    world.cluster()
    frozen = world.worker()
    job = world.hold(lease="3s", obeys=False)
    frozen.freeze()
    successor = world.worker()
    job.wait_for_event("start", count=2)
    job.release()
    expect(job.result(attempt=None), successor.pid)
    expect(successor.stop(), 0)
    frozen.thaw()
    job.wait_for_event("end", count=2)
    world.round_trip()
    expect(job.result(attempt=None), successor.pid)


def crashing_job_spares_its_neighbour(world: World) -> None:
    world.cluster()
    worker = world.worker()
    neighbour = world.hold(lease="3s")
    culprit = world.submit("crash", {}, lease="3s")

    def restart_until_decided() -> bool:
        nonlocal worker
        if worker.has_exited():
            worker = world.worker()
        # Until its last attempt, the neighbour keeps running beside the culprit.
        if neighbour.info()["attempt"] >= 3:
            neighbour.release()
        return "failed" in (culprit.info()["status"], neighbour.info()["status"])

    until("one of the jobs fails", restart_until_decided)
    assert "lost" in culprit.error(), culprit.error()
    neighbour.release()
    world.worker()
    neighbour.result(attempt=None)


def failure_reaches_the_log_with_its_cause(world: World) -> None:
    world.cluster()
    worker = world.worker()
    job = world.submit("fail", {"url": "redis://:hunter2@cache.test"})
    assert "cannot charge" in job.error(), job.error()
    stored = job.error() + world.raftq("logs", job.id)
    assert "no route to" in stored and "hunter2" not in stored, stored
    for text in (job.id, "cannot charge", "no route to"):
        worker.wait_for_log(text)


def timeout_reaches_the_log(world: World) -> None:
    world.cluster()
    worker = world.worker()
    job = world.hold("--job-timeout", "1s")
    assert "timed out" in job.error(), job.error()
    worker.wait_for_log(job.id)


def oversized_result_fails_its_job(world: World) -> None:
    world.cluster()
    world.worker()
    job = world.submit("quotes", {"count": 1 << 19}, "--retries", "3")
    assert "result" in job.error(), job.error()
    expect(job.info()["attempt"], 1)
    world.round_trip()


def worker_without_a_cluster_warns_and_waits(world: World) -> None:
    world.reserve()
    worker = world.worker()
    until("a warning", lambda: world.addr(1) in worker.log() and "cannot" in worker.log())
    world.start_node(1)
    world.round_trip()


def result_outlasts_a_restart_of_the_cluster(world: World) -> None:
    [node] = world.cluster()
    worker = world.worker()
    job = world.hold()
    node.kill()
    job.release()
    job.wait_for_event("end")
    world.start_node(1)
    expect(job.result(), worker.pid)
    expect(job.events(), RAN_ONCE)


def job_outlasts_its_leader(world: World) -> None:
    world.cluster(3)
    worker = world.worker()
    job = world.hold()
    world.kill(int(world.raftq("cluster", "leader")))
    world.round_trip()
    job.release()
    expect(job.result(), worker.pid)
    expect(job.events(), RAN_ONCE)


def rerun_waits_for_the_abandoned_handler(world: World) -> None:
    [node] = world.cluster()
    world.worker()
    job = world.hold(lease="3s", obeys=False)
    fence = job.info()["fence"]
    node.freeze()
    job.wait_for_event("notified")
    node.thaw()
    job.wait_for("a new assignment", lambda it: it["fence"] != fence and it["status"] == "running")
    # Jobs reach a worker in order, so the worker has now received the new assignment.
    world.round_trip()
    job.release()
    job.result(attempt=None)
    expect(job.events()[:4], ["start", "notified", "end", "start"])


def job_outlasts_a_proxy_fault(world: World, fault: Callable[[Proxy], None]) -> None:
    proxy = world.proxied_node()
    worker = world.worker()
    job = world.hold()
    fault(proxy)
    job.release()
    expect(job.result(), worker.pid)
    expect(job.events(), RAN_ONCE)
    world.round_trip()


def largest_result_passes_a_proxy(world: World) -> None:
    world.proxied_node()
    world.worker()
    count = (1 << 19) - 1
    expect(world.submit("quotes", {"count": count}).result(), '"' * count)


def job_waits_for_a_new_worker(world: World, task: str, argument: object, result: str) -> None:
    world.cluster()
    old = world.worker("old")
    # Python waits for a newer worker only if the submitter has checked the argument.
    job = world.submit(task, argument, "--meta", "task_origin=python")
    returned = job.wait_for("the old worker tries", lambda it: it["attempt"] > 1 or it["error"])
    assert returned["status"] != "failed", returned["error"]
    expect(world.submit("ship", {"speed": "standard"}).result(), "standard")
    world.worker("new")
    expect(old.stop(), 0)
    expect(job.result(attempt=None), result)


def new_task_reaches_a_busy_canary(world: World) -> None:
    world.cluster()
    world.worker("new")
    busy = world.hold()
    for _ in range(3):
        world.worker("old")

    def count_workers() -> int:
        workers = (world.get("workers") or {}).get("workers", [])
        return sum("tasks" in each["queues"] for each in workers)

    until("all workers have registered", lambda: count_workers() == 4)
    expect(world.submit("added", {}).result(attempt=None), "added")
    expect(busy.events(), ["start"])


def held_steps(world: World, *flags: str, lease: str = "5m") -> Job:
    """Submits three steps, and waits until the second one has started."""
    id = os.urandom(16).hex()
    argument = {"name": id, "count": 3, "pause_ms": 0, "hold_at": 1}
    job = world.submit("steps", argument, "--id", id, *flags, lease=lease)
    until("the second step runs", lambda: any(it.startswith("run:1:") for it in job.events()))
    return job


def started_steps(job: Job) -> list[int]:
    return [int(event.split(":")[1]) for event in job.events()]


def steps_continue_within_the_grace(world: World) -> None:
    world.cluster()
    worker = world.worker()
    job = held_steps(world)
    worker.terminate()
    wait_until_stopping(world)
    job.release()
    expect(worker.exit_code(), 0)
    expect(started_steps(job), [0, 1, 2])
    job.result()


def end_of_grace_waits_only_for_a_running_step(world: World) -> None:
    world.cluster()
    worker = world.worker(grace=1)
    plain, limited, once = jobs = [
        held_steps(world, "--kill-after", "2m", *flags)
        for flags in ([], ["--interruptions", "3"], ["--at-most-once"])
    ]
    stepless = world.hold("--kill-after", "2m")
    worker.terminate()
    stepless.wait_for("the job without a step is requeued", lambda it: it["status"] == "pending")
    for job in [*jobs, stepless]:
        job.release()
    expect(worker.exit_code(), 0)
    expect([started_steps(job) for job in jobs], [[0, 1]] * 3)
    world.worker()
    for job, steps in [(plain, [0, 1, 2]), (limited, [0, 1, 1, 2])]:
        job.result()
        expect(started_steps(job), steps)
    once.error()
    saved = until("the steps", lambda: world.get(f"jobs/{once.id}/checkpoints"))["checkpoints"]
    expect([each["name"] for each in saved], ["starts", "0"])


def job_resumes_after_its_saved_steps(world: World) -> None:
    world.cluster()
    worker = world.worker()
    job = held_steps(world, lease="3s")
    worker.kill()
    job.release()
    world.worker()
    result = job.result(attempt=None)
    saved = until("the steps", lambda: world.get(f"jobs/{job.id}/checkpoints"))["checkpoints"]
    starts, first, second, _ = saved
    expect(result, [f"{step['name']}:{step['fence']}" for step in saved[1:]])
    assert first["fence"] < second["fence"] and int(starts["value"]) > 1, saved
    assert not any(f"run:0:{step['fence']}" in job.events() for step in saved[2:]), job.events()


def misused_step_fails_its_job_at_once(world: World) -> None:
    world.cluster()
    world.worker()
    # JSON adds two quotation marks to the limit of 65,536 bytes.
    for size, text in [(65_534, "twice in this attempt"), (65_535, "65537 bytes")]:
        job = world.submit("misuse", {"bytes": size}, "--retries", "3")
        assert text in job.error() and "twice" in job.error(), job.error()
        expect(job.info()["attempt"], 1)


def log_is_live_and_precedes_the_result(world: World) -> None:
    world.cluster()
    world.worker()
    job = held_steps(world)
    follower = world.follow(job)
    follower.wait_for_log("in step 1")
    job.release()
    expect(follower.exit_code(), 0)
    parts = ["in step 0", "in step 1", "in step 2", '["0:']
    expect([follower.log().count(part) for part in parts], [1] * 4)
    expect(sorted(parts, key=follower.log().index), parts)


# The slowest rows come first, so that they overlap with the others.
TABLE: dict[str, Callable[[World], None]] = {
    "deploys/canary": new_task_reaches_a_busy_canary,
    **TASK_TABLE,
    "crashes/culprit": crashing_job_spares_its_neighbour,
    "crashes/killed": killed_worker_costs_an_attempt,
    "crashes/frozen": frozen_worker_cannot_overwrite_a_result,
    "steps/resume": job_resumes_after_its_saved_steps,
    "proxies/silence": partial(job_outlasts_a_proxy_fault, fault=Proxy.silence),
    "proxies/disconnect": partial(job_outlasts_a_proxy_fault, fault=Proxy.disconnect),
    "proxies/largest-result": largest_result_passes_a_proxy,
    "outages/no-cluster": worker_without_a_cluster_warns_and_waits,
    "outages/no-overlap": rerun_waits_for_the_abandoned_handler,
    "outages/restart": result_outlasts_a_restart_of_the_cluster,
    "outages/leader-killed": job_outlasts_its_leader,
    "deploys/new-task": partial(
        job_waits_for_a_new_worker, task="added", argument={}, result="added"
    ),
    "deploys/new-value": partial(
        job_waits_for_a_new_worker, task="ship", argument={"speed": "express"}, result="express"
    ),
    "deploys/running-step": end_of_grace_waits_only_for_a_running_step,
    "deploys/within-grace": steps_continue_within_the_grace,
    "signals/sigterm": partial(stop_lets_a_job_finish, signals=[SIGTERM]),
    # A launcher such as npm forwards the Ctrl-C that the worker has already received.
    "signals/repeated-sigint": partial(stop_lets_a_job_finish, signals=[SIGINT, SIGINT]),
    "signals/end-of-grace": end_of_grace_allows_cleanup_and_costs_no_attempt,
    "steps/misuse": misused_step_fails_its_job_at_once,
    "logs/live": log_is_live_and_precedes_the_result,
    "failures/error": failure_reaches_the_log_with_its_cause,
    "failures/timeout": timeout_reaches_the_log,
    "failures/cancelled": cancellation_reaches_the_handler,
    "failures/oversized-result": oversized_result_fails_its_job,
}
