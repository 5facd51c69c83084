#!/usr/bin/env python3
"""Measures how a deploy ends attempts that have the default `kill_after`, and prints a table.

It needs what `run.py` needs. To measure a release, unpack its tests/released/*/packages.tar.gz, and
pass `python` and `node_modules/raftq` as the packages. For `shell`, pass that release's binary.
"""

import argparse
import time
from pathlib import Path

from deploys import ENDLESS_MS, Phases, start, stop
from run import TABLES, add_library_options, existing, library
from world import World

# How long after the grace period the steps of the shapes `commit` and `next` end.
LATE_S = 1.0

COLUMNS = [
    "worker",
    "abort outside a step",
    "abort inside",
    "cleanup outside",
    "cleanup inside",
    "commit after a step",
    "repeated steps",
]


def measure(world: World) -> list[str]:
    """Times of aborts count from the end of the grace period."""
    worker = start(world)
    stuck = [Phases(world, shape, cleanup_ms=ENDLESS_MS) for shape in ("outside", "inside")]
    shapes = ["commit"] if world.library.name == "shell" else ["commit", "next"]
    late = [Phases(world, shape) for shape in shapes]
    grace_end = stop(worker, *stuck, *late)
    time.sleep(max(0, grace_end + LATE_S - time.time()))
    for job in late:
        job.release()
    # A Node.js handler can keep running after its job has gone to another worker.
    ends = [job.requeue_time() for job in stuck]
    worker.exit_code()
    aborts, cleanups = [], []
    for job, end in zip(stuck, ends):
        abort, ticks = job.times("abort"), job.times("cleaning")
        aborts.append(f"{abort[0] - grace_end:.1f} s" if abort else "never")
        cleanups.append(f"{min(ticks[-1], end) - abort[0]:.1f} s" if ticks else "none")
        world.raftq("cancel", job.id)
    commits = sum("commit" in job.events() for job in late)
    world.worker()
    for job in late:
        job.result(attempt=None)
    repeated = sum(job.events().count("run:a") - 1 for job in late)
    return [*aborts, *cleanups, f"{commits} of {len(late)}", f"{repeated} of {len(late)}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("--only", choices=TABLES, action="append", help="default: all")
    add_library_options(parser)
    options = parser.parse_args()
    print(f"| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|")
    for name in options.only or TABLES:
        with World(existing(options.raftq), library(name, options)) as world:
            print(f"| {' | '.join([name, *measure(world)])} |", flush=True)


if __name__ == "__main__":
    main()
