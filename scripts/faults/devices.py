#!/usr/bin/env python3
"""Runs commands of mixed sizes on three hosts with four devices each, while faults happen.

Each command locks a file for each of its devices, so a shared device is seen outside raftq.
Needs root, a C compiler, ip, flock and loop devices. Exit code 1 if the trial fails.
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from hosts_world import Cluster, Violation, require

DEVICES = 4
FAULT_INTERVAL_S = 30
CANCEL_INTERVAL_S = 2
# A large job waits for four small ones at most, while the two other hosts continue.
OVERTAKEN_MAX = 100

COMMAND = """#!/bin/bash
cd "$(dirname "$0")" || exit
host=$(stat -Lc %i /proc/self/ns/net)
for device in ${CUDA_VISIBLE_DEVICES//,/ }; do
    exec {lock}>"lock.$host.$device"
    flock -n "$lock" || echo "job $1 shares $host.$device" >>shared
done
note() { echo "$1 $2 $RAFTQ_FENCE $EPOCHREALTIME ${CUDA_VISIBLE_DEVICES:-none}" >>events; }
trap 'sleep 0.5; note end "$1"; exit 1' TERM
note start "$1"
sleep "$2" & wait
note end "$1"
"""


@dataclass
class Attempt:
    number: int
    devices: int
    start: float
    end: float | None = None


def read_attempts(events: Path) -> list[Attempt]:
    attempts: dict[str, Attempt] = {}
    for line in events.read_text().splitlines():
        kind, number, fence, at, devices = line.split()
        if kind == "start":
            count = 0 if devices == "none" else len(devices.split(","))
            attempts[fence] = Attempt(int(number), count, float(at))
        elif fence in attempts:
            attempts[fence].end = float(at)
    return list(attempts.values())


def submit(cluster: Cluster, sizes: list[int], rng: random.Random) -> list[str]:
    command = cluster.folder / "command"
    command.write_text(COMMAND)
    command.chmod(0o755)
    lines = [
        {
            "command": [str(command), str(number), f"{rng.uniform(0.5, 2.5):.2f}"],
            "slots": max(size, 1),
            "need": {"gpu": size} if size else {},
        }
        for number, size in enumerate(sizes)
    ]
    return cluster.cli("submit", "--batch", "-", input="\n".join(map(json.dumps, lines))).split()


def listed(cluster: Cluster, status: str) -> list[str]:
    lines = cluster.cli("--json", "--timeout", "60s", "list", "--status", status, "--limit", 20)
    return [json.loads(line)["id"] for line in lines.splitlines()]


def kill_leader(cluster: Cluster, _rng: random.Random) -> None:
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.start_nodes(leader)


def partition(cluster: Cluster, rng: random.Random) -> None:
    node = rng.choice(cluster.ids)
    cluster.set_link(node, "down")
    time.sleep(4)
    cluster.set_link(node, "up")


def disturb(cluster: Cluster, rng: random.Random, seconds: float) -> set[str]:
    """Causes faults until all jobs have finished, and returns the jobs that it tried to cancel."""
    cancelled, faults = set[str](), itertools.cycle([kill_leader, partition])
    began = last_fault = time.monotonic()
    while listed(cluster, "pending") or listed(cluster, "running"):
        time.sleep(CANCEL_INTERVAL_S)
        if time.monotonic() - began > seconds:
            raise Violation(f"expected that all jobs finish within {seconds:.0f} s")
        if running := listed(cluster, "running"):
            cancelled.add(victim := rng.choice(running))
            cluster.call("cancel", victim)
        if time.monotonic() - last_fault > FAULT_INTERVAL_S:
            last_fault, fault = time.monotonic(), next(faults)
            print(f"  {last_fault - began:.0f} s: {fault.__name__}", flush=True)
            fault(cluster, rng)
    return cancelled


def utilization(attempts: list[Attempt], devices: int) -> float:
    """Covers the time in which jobs were waiting. A killed attempt counts as idle time."""
    first, last = min(it.start for it in attempts), max(it.start for it in attempts)
    used = sum(it.devices * (min(it.end, last) - it.start) for it in attempts if it.end)
    return used / (devices * (last - first))


def trial(binary: str, count: int, rng: random.Random) -> None:
    sizes = rng.choices([0, 1, 2, DEVICES], weights=[10, 70, 15, 5], k=count)
    with Cluster(binary) as cluster:
        cluster.slots, cluster.flags = 6, ["--resource", "gpu=0,1,2,3"]
        cluster.start_nodes()
        ids = submit(cluster, sizes, rng)
        cancelled = disturb(cluster, rng, seconds=count)
        attempts, shared = read_attempts(cluster.folder / "events"), cluster.folder / "shared"
        print(shared.read_text() if shared.exists() else "", end="")
        require(not shared.exists(), f"none of {len(attempts)} attempts has shared a device")
        require(all(it.devices == sizes[it.number] for it in attempts), "each had its devices")
        require(not listed(cluster, "failed"), f"no job has failed; {len(cancelled)} cancels")
        starts = {it.number: it.start for it in reversed(attempts)}
        missing = {ids[number] for number in range(count) if number not in starts}
        require(missing <= cancelled, "every job has started, unless it was cancelled")
        overtaken = [
            sum(other > number and sizes[other] > 0 and at < start for other, at in starts.items())
            for number, start in starts.items()
            if sizes[number] == DEVICES
        ]
        require(
            max(overtaken) <= OVERTAKEN_MAX,
            f"at most {max(overtaken)} later jobs overtook any of {len(overtaken)} large ones",
        )
        print(f"  utilization: {utilization(attempts, DEVICES * len(cluster.ids)):.1%}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--jobs", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    try:
        trial(str(args.binary.resolve()), args.jobs, random.Random(args.seed))
    except Violation as violation:
        print(f"  FAILED: {violation}", flush=True)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
