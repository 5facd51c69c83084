"""The scenarios in which a deploy's grace period ends. They use the task `phases`.

A stall of the machine can only delay an event. So a time is checked against its lower bound, and
otherwise only against a time that is far later.
"""

import os
import time
from collections.abc import Callable
from pathlib import Path
from signal import SIGTERM

from world import Job, Process, World, expect, until

GRACE_S = 1
WAIT_S_MAX = 5
ENDLESS_MS = 600_000

# A worker reports an attempt up to two of its turns before the deadline.
EARLY_S = 0.25

# Half of this is far more than the longest wait for a step.
LONG_KILL_AFTER = ("--kill-after", "2m")


class Phases(Job):
    """A job of the task `phases`."""

    def __init__(self, world: World, shape: str, *flags: str, cleanup_ms: int = 0) -> None:
        super().__init__(world, id := os.urandom(16).hex())
        flags += ("--id", id)
        if world.library.name == "shell":
            script = Path(__file__).with_name("phases.sh")
            flags += ("--lease", "5m", "--env", f"RAFTQ={world.binary}")
            world.raftq("submit", *flags, "--", "bash", script, self._name, shape, cleanup_ms)
        else:
            world.submit("phases", {"name": id, "shape": shape, "cleanup_ms": cleanup_ms}, *flags)

    def events(self) -> list[str]:
        names = [event.partition("@")[0] for event in super().events()]
        return [name for name in names if name != "cleaning"]

    def times(self, name: str) -> list[float]:
        events = [event.partition("@") for event in super().events()]
        return [int(ms) / 1000 for each, _, ms in events if each == name]

    def time(self, name: str) -> float:
        self.wait_for_event(name)
        return self.times(name)[0]

    def requeue_time(self) -> float:
        self.wait_for("the job is requeued", lambda it: it["status"] == "pending")
        return time.time()

    def saved(self) -> list[str]:
        response = until("the steps", lambda: self._world.get(f"jobs/{self.id}/checkpoints"))
        return [each["name"] for each in response["checkpoints"]]


def start(world: World) -> Process:
    world.cluster()
    return world.worker(grace=GRACE_S, slots=8)


def stop(worker: Process, *jobs: Phases) -> float:
    """Signals the worker alone once all jobs are blocked. Returns the earliest end of its grace."""
    for job in jobs:
        until("the job blocks", lambda job=job: {"hang", "wait"} & set(job.events()))
    grace_end = time.time() + GRACE_S
    os.kill(worker.pid, SIGTERM)
    return grace_end


def expect_after(what: str, moment: float, earliest: float) -> None:
    assert moment >= earliest - EARLY_S, f"{what} came {earliest - moment:.2f} s too early"


def cleanup_has_all_of_kill_after(world: World) -> None:
    worker = start(world)
    outside, inside = jobs = [
        Phases(world, shape, "--kill-after", "2s", cleanup_ms=ENDLESS_MS)
        for shape in ("outside", "inside")
    ]
    grace_end = stop(worker, *jobs)
    for job, wait in [(outside, 0), (inside, 0 if world.library.name == "shell" else 1)]:
        expect_after("the abort", job.time("abort"), grace_end + wait)
        expect_after("the requeue", job.requeue_time(), grace_end + wait + 2)
    expect(worker.exit_code(), 0)


def command_step_delays_nothing(world: World) -> None:
    """The cleanup takes up the whole grace period, so SIGTERM is due at once."""
    world.cluster()
    worker = world.worker(grace=3600)
    job = Phases(world, "inside", "--kill-after", "1h", cleanup_ms=300)
    stop(worker, job)
    expect(worker.exit_code(), 0)
    expect(job.events(), ["run:a", "hang", "abort", "cleaned"])


def wait_is_bounded_and_spares_no_limited_job(world: World) -> None:
    worker = start(world)
    plain, *others = jobs = [
        Phases(world, shape, *LONG_KILL_AFTER, *flags)
        for shape, *flags in [
            ["inside"],
            ["outside"],
            ["inside", "--at-most-once"],
            ["inside", "--interruptions", "3"],
        ]
    ]
    grace_end = stop(worker, *jobs)
    expect_after("the abort", plain.time("abort"), grace_end + WAIT_S_MAX)
    assert plain.time("abort") < grace_end + 30, "the wait is not limited"
    for job in others:
        assert job.time("abort") < plain.time("abort") - 1, f"{job.id} was waited for"
    expect(worker.exit_code(), 0)


def release_after_the_grace(worker: Process, world: World, *shapes: str) -> list[Phases]:
    marker, *jobs = [Phases(world, shape, *LONG_KILL_AFTER) for shape in ("outside", *shapes)]
    stop(worker, marker, *jobs)
    marker.wait_for_event("abort")
    for job in jobs:
        job.release()
    return jobs


def attempt_continues_after_its_step(world: World) -> None:
    worker = start(world)
    shapes = ["commit", "next", "nested", "parallel"]
    last, more, nested, parallel = release_after_the_grace(worker, world, *shapes)
    expect(worker.exit_code(), 0)
    ending = ["abort", "cleaned"]

    expect(last.events(), ["run:a", "wait", "commit"])
    expect(last.result(), None)
    expect(more.events(), ["run:a", "wait", "commit", *ending])
    expect(nested.events(), ["run:a", "wait", "run:b", "commit", "save", "save", "hang", *ending])
    expect(sorted(nested.saved()), ["a", "b", "saves"])
    assert more.time("abort") < nested.time("abort"), "the next step did not end the wait"
    expect(sorted(parallel.events()[:3]), ["run:a", "wait", "wait"])
    expect(parallel.events()[3:], ["commit", "commit", *ending])

    world.worker()
    for job in (more, parallel):
        expect(job.result(), None)
        expect([it for it in job.events() if it.startswith("run:")], ["run:a", "run:b"])


# For every library, and for each of Python's kinds of task.
TASK_TABLE: dict[str, Callable[[World], None]] = {
    "deploys/bounded-wait": wait_is_bounded_and_spares_no_limited_job,
    "deploys/after-step": attempt_continues_after_its_step,
    "deploys/cleanup": cleanup_has_all_of_kill_after,
}

COMMAND_TABLE: dict[str, Callable[[World], None]] = {
    "deploys/cleanup": cleanup_has_all_of_kill_after,
    "deploys/no-wait": command_step_delays_nothing,
}
