#!/usr/bin/env python3
"""Runs ten-step jobs through worker kills, freezes and leader kills, in every interface.

Every job must return the values that were saved, and no attempt may run a step that an earlier one
has saved. It needs what `run.py` needs.
"""

import argparse
import json
import os
import random
import time
from collections import Counter
from pathlib import Path

from run import HERE, add_library_options, existing, library
from world import Job, Library, World, expect, until

INTERFACES = ["shell", "http", "python", "node", "rust"]
STEPS = 10
PAUSE_MS = 100
WORKERS = 3
FAULT_SECONDS = 1.5

# Longer than the lease, so that a frozen worker wakes up with stale attempts.
FREEZE_SECONDS = 4.5

TRIAL_SECONDS_MAX = 900


def interface(name, options):
    if name == "shell":
        return Library(name, [existing(options.raftq), "worker", "--commands", "--slots", "8"], {})
    return library(name, options)


def submit(world, name, binary):
    id, flags = os.urandom(16).hex(), ["--retries", "5", "--backoff", "0s"]
    if name != "shell":
        argument = {"name": id, "count": STEPS, "pause_ms": PAUSE_MS}
        return world.submit("steps", argument, "--id", id, *flags, lease="3s")
    command = ["sh", HERE / "steps.sh", world.folder / id, STEPS, PAUSE_MS / 1000]
    flags += ["--id", id, "--lease", "3s", "--env", f"RAFTQ={binary}"]
    return Job(world, world.raftq("submit", *flags, "--", *command))


def is_drained(world):
    queues = until("the queues can be read", lambda: world.get("queues"))["queues"]
    return not any(queue["pending"] or queue["running"] for queue in queues)


def inject_faults(world, rng):
    """Runs workers and injects faults until all jobs have finished. Returns the faults' counts."""
    workers, thaw_at, counts = [world.worker() for _ in range(WORKERS)], {}, Counter()
    deadline = time.monotonic() + TRIAL_SECONDS_MAX
    while not is_drained(world):
        assert time.monotonic() < deadline, "the jobs do not finish"
        time.sleep(FAULT_SECONDS)
        for worker in [each for each, at in thaw_at.items() if at <= time.monotonic()]:
            worker.thaw()
            del thaw_at[worker]
        victim = rng.choice([each for each in workers if each not in thaw_at])
        fault = ["worker kills", "freezes", "leader kills", "pauses"][counts.total() % 4]
        counts[fault] += 1
        if fault == "worker kills":
            victim.kill()
            workers[workers.index(victim)] = world.worker()
        elif fault == "freezes":
            victim.freeze()
            thaw_at[victim] = time.monotonic() + FREEZE_SECONDS
        elif fault == "leader kills":
            leader = until("a leader", lambda: (world.get("cluster") or {}).get("leader"))
            world.kill(leader)
            world.start_node(leader)
    del counts["pauses"]
    return counts


def judge(world, job, steps=STEPS):
    """Checks a job. Returns whether it resumed, and how many unsaved steps it repeated."""
    info = job.finished()
    expect(info["status"], "completed")
    saved = until("the steps", lambda: world.get(f"jobs/{job.id}/checkpoints"))["checkpoints"]
    fences = {each["name"]: each["fence"] for each in saved if each["kind"] == "step"}
    expect(list(fences), [str(number) for number in range(steps)])
    expect(json.loads(world.raftq("result", job.id)), [f"{n}:{f}" for n, f in fences.items()])
    runs = [event.split(":")[1:] for event in job.events() if event.startswith("run:")]
    for name, fence in runs:
        assert int(fence) <= fences[name], f"job {job.id} ran the saved step {name} again"
    assert len(runs) == len(set(map(tuple, runs))), f"an attempt of job {job.id} ran a step twice"
    return len(set(fences.values())) > 1, len(runs) - steps


def trial(name, options):
    binary, started = existing(options.raftq), time.monotonic()
    with World(binary, interface(name, options)) as world:
        world.cluster(3)
        jobs = [submit(world, name, binary) for _ in range(options.jobs)]
        faults = inject_faults(world, random.Random(options.seed))
        resumed, repeated = map(sum, zip(*(judge(world, job) for job in jobs), strict=True))
    assert resumed > 0, "no fault hit a job between its steps: use more jobs"
    print(
        f"{name}: {len(jobs)} jobs are right after {time.monotonic() - started:.0f} s;",
        ", ".join(f"{count} {fault}" for fault, count in faults.items()) + ";",
        f"{resumed} jobs resumed, {repeated} unsaved steps ran again, and no saved step did",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("--only", choices=INTERFACES, action="append", help="default: all")
    parser.add_argument("--jobs", type=int, default=500, help="jobs per interface (default 500)")
    parser.add_argument("--seed", type=int, default=1)
    add_library_options(parser)
    options = parser.parse_args()
    for name in options.only or INTERFACES:
        trial(name, options)


if __name__ == "__main__":
    main()
