#!/usr/bin/env python3
"""Measures the throughput of groups with a limit of 1, relative to the same load without groups.

Each run starts three nodes, submits the jobs, and completes them on one worker with 128 slots.
Consecutive jobs belong to different groups. The runs alternate, and each figure is a median.
Needs the msgpack package.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from importlib import import_module
from pathlib import Path
from typing import Any

from compare_clusters import Raftq
from compare_cpu import thread_times_ns

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))
raftq = import_module("raftq")

QUEUE = "jobs"
PAYLOAD = b"x" * 256
SLOTS = 128
JOBS_PER_SUBMIT = 1000
HEARTBEAT_INTERVAL_S = 0.5
STALL_S = 30


def submit(client: Any, jobs: int, groups: int) -> None:
    if groups:
        client.change_group_rules(QUEUE, {"limit": 1})
    for first in range(0, jobs, JOBS_PER_SUBMIT):
        batch = [
            {"payload": PAYLOAD, "queue": QUEUE}
            | ({"group": f"customer-{number % groups}"} if groups else {})
            for number in range(first, min(jobs, first + JOBS_PER_SUBMIT))
        ]
        for result in client.submit_batch(batch):
            if isinstance(result, Exception):
                raise result


def complete(client: Any, jobs: int) -> None:
    """Uses the protocol directly, because a worker's threads would limit the rate."""
    client.call(raftq.REGISTER_WORKER, raftq.register_body("w", 1, SLOTS, {"payloads": [QUEUE]}))
    fence, heartbeat_at, progress_at = 0, 0.0, time.monotonic()
    while jobs > 0:
        if time.monotonic() - heartbeat_at > HEARTBEAT_INTERVAL_S:
            client.call(raftq.HEARTBEAT, raftq.heartbeat_body("w", 1, False))
            heartbeat_at = time.monotonic()
        reserved = client.call(raftq.RESERVE, raftq.reserve_body("w", 1, fence, SLOTS, 500))["jobs"]
        if reserved:
            updates = [raftq.update_body(job["id"], job["fence"], b"", None) for job in reserved]
            client.call(raftq.BATCH_UPDATE_JOB_STATUS, {"updates": updates})
            fence, progress_at = reserved[-1]["fence"], time.monotonic()
            jobs -= len(reserved)
        elif time.monotonic() - progress_at > STALL_S:
            sys.exit(f"no job started for {STALL_S} s, with {jobs} left")


def measure(binary: Path, jobs: int, groups: int) -> tuple[float, float, float]:
    """Returns the seconds to submit the jobs and to complete them, and the nodes' CPU seconds."""
    with tempfile.TemporaryDirectory(prefix="raftq-groups-") as folder:
        cluster = Raftq(Path(folder) / "cluster", {"raftq": str(binary.resolve())})
        try:
            client = raftq.Client(cluster.addrs, timeout=STALL_S)
            started = time.monotonic()
            submit(client, jobs, groups)
            submitted = time.monotonic()
            complete(client, jobs)
            completed = time.monotonic()
            cpu_ns = thread_times_ns(child.pid for _, child in cluster.children)
            cluster.verify("cycle", jobs)
            return submitted - started, completed - submitted, sum(cpu_ns.values()) / 1e9
        finally:
            cluster.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="an optimized raftq binary")
    parser.add_argument("--jobs", type=int, default=200_000)
    parser.add_argument("--groups", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--repeats", type=int, default=3)
    args = parser.parse_args()

    runs: dict[int, list[tuple[float, float, float]]] = {groups: [] for groups in [0, *args.groups]}
    for _ in range(args.repeats):
        for groups, results in runs.items():
            results.append(measure(args.binary, args.jobs, groups))
    medians = {
        groups: [statistics.median(column) for column in zip(*results, strict=True)]
        for groups, results in runs.items()
    }
    print("  groups  submitted/s  completed/s  ratio  overall/s  ratio  CPU per job, µs")
    base_submit_s, base_complete_s, _ = medians[0]
    for groups, (submit_s, complete_s, cpu_s) in medians.items():
        total_s = submit_s + complete_s
        print(
            f"{groups:8}  {args.jobs / submit_s:11,.0f}  {args.jobs / complete_s:11,.0f}"
            f"  {base_complete_s / complete_s:5.2f}  {args.jobs / total_s:9,.0f}"
            f"  {(base_submit_s + base_complete_s) / total_s:5.2f}  {cpu_s / args.jobs * 1e6:15.1f}"
        )


if __name__ == "__main__":
    main()
