#!/usr/bin/env python3
"""Kills a release's three nodes under load, and starts today's binary on their directories.

It does so with all three nodes, without the old leader, and with a kill of the new leader while it
raises the level. Each time, the cluster must accept a job within 5 s at level 13 or higher, keep
its settings and every acknowledged job, and end with equal digests.

The release's binary is RAFTQ_OLD_<COMMIT>, or is built from its commit.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

from cluster import Failure, end_on_signals, until
from disk_world import Load
from releases import ALL, Release
from upgrade import Nodes, raftq_at, released_binary

FLOOR = 13
ACCEPT_S = 5
# Enough for a snapshot, and for a log after it.
JOBS_MIN = 3000

# What a leader logs when it appends the entry of a level.
LEVEL_ENTRY = re.compile(r"raising it to level \d+")

ALL_NODES, TWO_NODES, KILLED_LEADER = "all nodes", "two nodes", "a killed leader"


def start(cluster: Nodes, nodes: list[int]) -> None:
    for node in nodes:
        cluster.start_node(node, OF_THE_NODE="inherited")


def settings(cluster: Nodes) -> dict[str, object]:
    """Returns what an upgrade must not change. The first releases could not show all of it."""

    def shown(key: str, default: object, *words: str) -> object:
        if cluster.call(*words, "--help").returncode != 0:
            return default
        return json.loads(cluster.cli(*words, "--json")).get(key, default)

    echo = ["sh", "-c", "echo ${OF_THE_NODE:-clean}"]
    return {
        "auth": shown("required", False, "auth"),
        "lease": shown("lease", "3s", "cluster", "limits"),
        "environment": cluster.cli("submit", "--wait", "--", *echo),
    }


def kill_under_load(cluster: Nodes) -> tuple[int, list[str]]:
    """Kills all nodes. Returns their leader, and the acknowledged jobs."""
    load = Load(cluster, "0" * 21 + "1")  # type: ignore[no-untyped-call]
    try:
        until("the load", lambda: load.count() >= JOBS_MIN)  # type: ignore[no-untyped-call]
        leader = cluster.leader()
        cluster.kill()
    finally:
        jobs = load.stop(at_once=True)  # type: ignore[no-untyped-call]
    # A killed submitter can leave half a line.
    return leader, [job for job in jobs if len(job) == 32]


def kill_rising_leader(cluster: Nodes, log_sizes: dict[int, int]) -> tuple[int, int]:
    """Returns the killed node, and how many levels it had appended."""

    def entries(node: int) -> int:
        return len(LEVEL_ENTRY.findall(cluster.log(f"node-{node}"), log_sizes[node]))

    leader = until("a level entry", lambda: next(filter(entries, cluster.ids), None), pause=0)
    cluster.kill(leader)
    return leader, entries(leader)


def check_replicas(cluster: Nodes, jobs: list[str]) -> None:
    """Waits for equal digests, and then looks for the jobs in each node's own state."""
    cluster.settle()  # type: ignore[no-untyped-call]
    for node in cluster.ids:
        rows = cluster.query("list", "--stale", "--limit", 1_000_000, at=[cluster.addr(node)])
        if missing := set(jobs) - {row["id"] for row in rows}:
            raise Failure(f"node {node} lacks {len(missing)} jobs, such as {min(missing)}")


def upgrade(cluster: Nodes, variant: str) -> str:
    start(cluster, cluster.ids)
    until("all nodes are up", lambda: cluster.call("cluster", "status").returncode == 0)
    before = settings(cluster)
    old_leader, jobs = kill_under_load(cluster)

    cluster.binary = cluster.newer
    cluster.programs = dict.fromkeys(cluster.ids, cluster.newer)
    log_sizes = {node: len(cluster.log(f"node-{node}")) for node in cluster.ids}
    absent = [old_leader] if variant == TWO_NODES else []
    start(cluster, [node for node in cluster.ids if node not in absent])
    if variant == KILLED_LEADER:
        leader, entries = kill_rising_leader(cluster, log_sizes)
        absent, variant = [leader], f"{variant} (level entries: {entries})"
    began = time.monotonic()
    cluster.cli("--timeout", f"{ACCEPT_S}s", "submit", "--queue", "kept", "--payload", "x")
    accepted_s = time.monotonic() - began
    if (level := cluster.query("cluster", "level")[0]["level"]) < FLOOR:
        raise Failure(f"the cluster accepted a job at level {level}")
    if (after := settings(cluster)) != before:
        raise Failure(f"the settings were {before}, and are {after}")

    start(cluster, absent)
    check_replicas(cluster, jobs)
    return f"{variant}, {len(jobs)} jobs acknowledged, 0 lost, a job after {accepted_s:.1f} s"


def main() -> None:
    releases: dict[str, Release] = {it.commit: it for it in ALL}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", help="today's binary")
    parser.add_argument("commit", choices=releases, help="the release")
    args = parser.parse_args()
    end_on_signals()
    release, newer = releases[args.commit], raftq_at(args.raftq)
    older = released_binary(release.commit)
    for variant in [ALL_NODES, TWO_NODES] + [KILLED_LEADER] * (release.level < FLOOR):
        with tempfile.TemporaryDirectory(prefix="raftq-upgrade-") as folder:
            with Nodes(older, newer, Path(folder)) as cluster:
                result = upgrade(cluster, variant)
        print(f"{release.version} ({release.commit}): {result}", flush=True)


if __name__ == "__main__":
    main()
