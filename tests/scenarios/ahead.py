"""The scenarios of workers that fetch quick jobs ahead of their slots.

All jobs are `hold` tasks. Those of one kind share a name, and are quick once that is released.
"""

import itertools
import json
from collections.abc import Callable

from world import Job, Process, World, expect, until

SLOTS = 4
LIBRARIES = ("python", "node", "rust")


def submit(world: World, name: str, count: int, **options: object) -> Job:
    """Returns a job that has the events of all of them."""
    payload = json.dumps({"name": name, "obeys": True})
    job = {"queue": "tasks", "payload": payload, "meta": {"task": "hold"}, **options}
    results = world.post("jobs:batch", {"jobs": [job] * count})["jobs"]
    expect([result.get("code") for result in results], [None] * count)
    return Job(world, name)


def count(world: World, status: str) -> int:
    return len(world.query("list", "--status", status, "--limit", 10_000))


def quick_worker(world: World) -> Process:
    """Starts a worker, and gives it quick jobs until it has fetched some ahead."""
    world.cluster()
    Job(world, "quick").release()
    worker = world.worker(slots=SLOTS)

    def has_fetched_ahead() -> bool:
        submit(world, "quick", 200)
        until("the jobs finish", lambda: count(world, "pending") + count(world, "running") == 0)
        return ", ahead" in world.raftq("log", "list", "--limit", 200)

    until("the worker fetches ahead", has_fetched_ahead)
    return worker


def behind_quick_jobs(world: World, name: str, jobs: int, **options: object) -> Job:
    world.raftq("queue", "pause", "tasks")
    submit(world, "quick", 300)
    later = submit(world, name, jobs, **options)
    world.raftq("queue", "resume", "tasks")
    return later


def most_at_once(job: Job) -> int:
    return max(itertools.accumulate(1 if it == "start" else -1 for it in job.events()))


def slow_jobs_are_not_hoarded(world: World) -> None:
    quick_worker(world)
    slow = behind_quick_jobs(world, "slow", 200)
    slow.wait_for_event("start", SLOTS)
    until("the waiting jobs return", lambda: count(world, "pending") == 200 - SLOTS)
    expect(slow.events(), ["start"] * SLOTS)
    assert most_at_once(Job(world, "quick")) <= SLOTS
    slow.release()
    until("all jobs finish", lambda: count(world, "pending") + count(world, "running") == 0)
    expect((slow.events().count("start"), most_at_once(slow)), (200, SLOTS))


def crash_strands_only_the_slots(world: World) -> None:
    worker = quick_worker(world)
    once = behind_quick_jobs(world, "once", 200, at_most_once=True, lease="3s")
    once.wait_for_event("start", SLOTS)
    worker.kill()
    until("the attempts are lost", lambda: count(world, "failed") >= SLOTS)
    once.release()
    world.worker(slots=SLOTS)
    once.wait_for_event("start", 200)
    expect(count(world, "failed"), SLOTS)


def shutdown_repeats_no_job(world: World) -> None:
    worker = quick_worker(world)
    jobs = Job(world, "counted")
    jobs.release()
    behind_quick_jobs(world, "counted", 1000)
    jobs.wait_for_event("start", 100)
    worker.stop()
    expect(count(world, "running"), 0)
    expect(jobs.events().count("start") + count(world, "pending"), 1000)


def table(library: str) -> dict[str, Callable[[World], None]]:
    rows = (slow_jobs_are_not_hoarded, crash_strands_only_the_slots, shutdown_repeats_no_job)
    return {f"ahead/{row.__name__}": row for row in rows if library in LIBRARIES}
