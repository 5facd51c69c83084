#!/usr/bin/env python3
"""Runs jobs through two leader kills and a worker deploy, and checks every result.

Usage: failover.py RAFTQ_BINARY [JOBS]. It needs msgpack.
"""

from __future__ import annotations

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from support import DEADLINE_S, Cluster

PACKAGE = str(Path(__file__).resolve().parents[1])
SUBMITTERS = 16

# One submit in this many is a fan-in that is large enough to need a batch.
FAN_IN_EVERY, FAN_IN_SIZE = 1000, 100


def kill_leader(cluster: Cluster) -> None:
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.cli("--timeout", f"{DEADLINE_S}s", "queue", "list")  # waits for a new leader
    cluster.start_node(leader)


def run(cluster: Cluster, count: int) -> None:
    token = cluster.token("worker", "tasks")
    old = cluster.start_worker("old", "sample_tasks:app", VERSION="old", RAFTQ_TOKEN=token)
    os.environ.update(cluster.env, SUBMIT_TOKEN=cluster.token("submitter", "tasks"))
    import sample_tasks as tasks

    def deploy() -> None:
        cluster.start_worker("new", "sample_tasks:app", RAFTQ_TOKEN=token)
        if old.stop(DEADLINE_S) != 0:
            sys.exit(f"the old worker failed:\n{cluster.log('old')}")

    def submit(n: int) -> tuple[Any, object, int]:
        """Returns a job, its expected result, and the number of jobs that were created."""
        if n % FAN_IN_EVERY == 0:
            numbers = range(n, n + FAN_IN_SIZE)
            job = tasks.negate.map(numbers).then(tasks.collect).submit()
            return job, [-each for each in numbers], FAN_IN_SIZE + 1
        if n % 50 == 1:
            return tasks.square.prepare(n).then(tasks.negate).submit(), -n * n, 2
        if n % 50 == 2:  # The old worker does not know this task.
            return tasks.app.tasks["added_later"].submit(n), n + 1, 1
        return (tasks.square.submit(n), n * n, 1) if n % 2 else (tasks.negate.submit(n), -n, 1)

    with ThreadPoolExecutor(SUBMITTERS) as pool:
        submits = []
        faults = [("leader kill", kill_leader), ("deploy", lambda _: deploy())]
        for quarter, (name, fault) in enumerate([*faults, faults[0], ("", None)]):
            numbers = range(quarter * count // 4, (quarter + 1) * count // 4)
            submits += [pool.submit(submit, n) for n in numbers]
            if fault:
                submits[numbers[len(numbers) // 2]].result()
                done = sum(each.done() for each in submits)
                print(f"{name} after {done} submits", flush=True)
                fault(cluster)
        jobs = [each.result() for each in submits]

    for job, expected, _ in jobs:
        if (actual := job.result(5 * DEADLINE_S)) != expected:
            sys.exit(f"job {job.id} returned {actual!r} instead of {expected!r}")
    created, (queue,) = sum(size for _, _, size in jobs), tasks.app.client.queues()
    if queue["completed"] != created or any(queue[s] for s in ("pending", "running", "failed")):
        sys.exit(f"expected exactly {created} jobs, all completed: {queue}")
    print(f"all {len(jobs)} results are right, and exactly {created} jobs completed")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    sys.path.insert(0, PACKAGE)
    os.environ["PYTHONPATH"] = PACKAGE
    started = time.monotonic()
    with Cluster(os.path.abspath(sys.argv[1]), nodes=3) as cluster:
        run(cluster, int(sys.argv[2]) if sys.argv[2:] else 10_000)
    print(f"passed in {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
