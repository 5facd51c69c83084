#!/usr/bin/env python3
"""Runs jobs of 25 one-second steps through three deploys, in every library and in a shell script.

Every deploy must interrupt every job, and no step may run twice. It needs what `run.py` needs.
"""

import argparse
import os
import signal
import time
from dataclasses import replace
from pathlib import Path

from run import CLIENTS, HERE, existing, library
from step_trial import is_drained, judge
from world import Job, Library, World, until

INTERFACES = ["shell", "python", "node", "rust"]
STEPS = 25
DEPLOYS = 3
GRACE_SECONDS = 2
WAIT_SECONDS_MAX = 300

# A shell step starts several processes. With 100 scripts at once on two cores, a one-second step
# takes longer than the half of `kill_after` that it is promised.
CONCURRENT_SCRIPTS = 10


def interface(name: str, options: argparse.Namespace) -> Library:
    """Returns a worker that runs all jobs at once."""
    command = [existing(options.raftq), "worker", "--commands", "--grace", "{grace}s"]
    worker = Library(name, command, {}) if name == "shell" else library(name, options)
    return replace(worker, command=[*worker.command, "--slots", str(options.jobs)])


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


def run_jobs(name: str, count: int, options: argparse.Namespace) -> list[tuple[int, int]]:
    """Returns each job's numbers of interruptions and of repeated steps."""
    with World(existing(options.raftq), interface(name, options)) as world:
        world.cluster()
        jobs = [submit(world, name) for _ in range(count)]
        for deploy in range(1, DEPLOYS + 1):
            worker = world.worker(grace=GRACE_SECONDS)
            wait_for_run(jobs, deploy)
            # Not the whole group, as with systemd's KillMode=mixed.
            os.kill(worker.pid, signal.SIGTERM)
        world.worker()
        until("the jobs finish", lambda: is_drained(world), WAIT_SECONDS_MAX)
        return [(runs(job) - 1, judge(world, job, STEPS)[1]) for job in jobs]


def trial(name: str, options: argparse.Namespace) -> bool:
    started, jobs = time.monotonic(), []
    while left := options.jobs - len(jobs):
        jobs += run_jobs(name, min(left, CONCURRENT_SCRIPTS) if name == "shell" else left, options)
    interruptions, repeated = [count for count, _ in jobs], sum(count for _, count in jobs)
    has_passed = not repeated and set(interruptions) == {DEPLOYS}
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
    add("--rust-worker", type=Path, help="default: in ../debug/examples")
    add("--node-package", type=Path, default=CLIENTS / "node")
    options = parser.parse_args()
    return int(not all([trial(name, options) for name in options.only or INTERFACES]))


if __name__ == "__main__":
    raise SystemExit(main())
