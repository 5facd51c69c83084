#!/usr/bin/env python3
"""Runs jobs of 25 one-second steps through three deploys, in every library and in a shell script.

Every deploy must interrupt every job, and no step of a task may run twice. A command's step gets no
wait, so each deploy may repeat one. It needs what `run.py` needs.
"""

import argparse
import os
import signal
import time
from pathlib import Path

from run import HERE, add_library_options, existing, library
from step_trial import is_drained, judge
from world import Job, World, until

INTERFACES = ["shell", "python", "node", "rust"]
STEPS = 25
DEPLOYS = 3
GRACE_SECONDS = 2
WAIT_SECONDS_MAX = 300


def submit(world: World, name: str) -> Job:
    """The job has no retry, and the default `kill_after`."""
    id = os.urandom(16).hex()
    if name != "shell":
        return world.submit("steps", {"name": id, "count": STEPS, "pause_ms": 1000}, "--id", id)
    flags = ["--id", id, "--lease", "5m", "--env", f"RAFTQ={world.binary}"]
    command = ["sh", HERE / "steps.sh", world.folder / id, STEPS, 1]
    return Job(world, world.raftq("submit", *flags, "--", *command))


def runs(job: Job) -> int:
    """Returns the number of fences under which the job has started a step."""
    return len({event.rpartition(":")[2] for event in job.events()})


def wait_for_run(jobs: list[Job], count: int) -> None:
    for job in jobs:
        until(f"run {count} of {job.id}", lambda job=job: runs(job) >= count, WAIT_SECONDS_MAX)


def run_jobs(name: str, options: argparse.Namespace) -> list[tuple[int, int]]:
    """Returns each job's numbers of interruptions and of repeated steps."""
    with World(existing(options.raftq), library(name, options)) as world:
        world.cluster()
        jobs = [submit(world, name) for _ in range(options.jobs)]
        for deploy in range(1, DEPLOYS + 1):
            worker = world.worker(grace=GRACE_SECONDS, slots=options.jobs)
            wait_for_run(jobs, deploy)
            # Not the whole group, as with systemd's KillMode=mixed.
            os.kill(worker.pid, signal.SIGTERM)
        world.worker(slots=options.jobs)
        until("the jobs finish", lambda: is_drained(world), WAIT_SECONDS_MAX)
        return [(runs(job) - 1, judge(world, job, STEPS)[1]) for job in jobs]


def trial(name: str, options: argparse.Namespace) -> bool:
    started, jobs = time.monotonic(), run_jobs(name, options)
    interruptions, repeats = zip(*jobs)
    repeated, allowed = sum(repeats), DEPLOYS if name == "shell" else 0
    has_passed = max(repeats) <= allowed and set(interruptions) == {DEPLOYS}
    print(
        f"{name}: {len(jobs)} jobs of {STEPS} steps, {DEPLOYS} deploys,",
        f"{sum(interruptions)} interruptions, {repeated} steps repeated;",
        f"{time.monotonic() - started:.0f} s{'' if has_passed else '; FAILED'}",
        flush=True,
    )
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("raftq", type=Path, help="the server's binary")
    add("--only", choices=INTERFACES, action="append", help="default: all")
    add("--jobs", type=int, default=100, help="jobs per interface (default 100)")
    add_library_options(parser)
    options = parser.parse_args()
    return int(not all([trial(name, options) for name in options.only or INTERFACES]))


if __name__ == "__main__":
    raise SystemExit(main())
