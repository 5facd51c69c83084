"""The trials of hosts.py in which a catch-up is interrupted, waits for space, or is misjudged."""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterable

from hosts_catch_up import SEGMENT_MIB, commits, purge, stop_follower, wait_until_caught_up
from hosts_world import MIB, Cluster, require, submit_payloads, until

# The size estimate ignores queue names, so it is too low for small jobs in this queue.
LONG_QUEUE = "q" * 64


def other_follower(cluster: Cluster, follower: int) -> int:
    return next(it for it in cluster.followers() if it != follower)


def wait_for_partial_file(cluster: Cluster, node: int, mib: int) -> None:
    def has_arrived() -> bool:
        with contextlib.suppress(FileNotFoundError):
            files = cluster.data(node).glob("snap.part-*")
            return any(it.stat().st_size >= mib * MIB for it in files)
        return False

    until(f"{mib} MiB of the snapshot have arrived", 90, has_arrived)


def wait_until_log_is_gone(cluster: Cluster, stopped: int) -> None:
    """A busy host can delay the snapshot that releases the first segment."""
    first = min(cluster.data(stopped).glob("log-*")).name
    segments = [cluster.data(node) / first for node in cluster.nodes]
    until("the log is released", 120, lambda: not any(it.exists() for it in segments))


def wait_for_snapshot_file(cluster: Cluster, mib: int) -> None:
    """Grows the log, but not the queue. The leader may otherwise send an older, smaller file."""

    def is_written() -> bool:
        purge(cluster, submit_payloads(cluster, "big", 2))
        return cluster.metric(cluster.leader(), "snapshot_bytes") >= mib * MIB

    until(f"the leader has a snapshot of {mib} MiB", 120, is_written)


def wait_for_finding(cluster: Cluster, node: int) -> None:
    until("the finding", 30, lambda: f"node {node} is too full for it" in str(cluster.status()))


def leave_free(cluster: Cluster, node: int, mib: int) -> None:
    (cluster.disk(node) / "other").unlink()
    cluster.fill(node, mib)


def submit_batch(cluster: Cluster, jobs: Iterable[object]) -> None:
    lines = "\n".join(map(json.dumps, jobs))
    cluster.cli("--timeout", "120s", "submit", "--batch", "-", input=lines)


def submit_small_jobs(cluster: Cluster, count: int) -> None:
    submit_batch(cluster, [{"queue": LONG_QUEUE, "payload": "x"}] * count)


def require_commit(cluster: Cluster) -> None:
    try:
        until("a write commits", 60, lambda: commits(cluster))
    finally:
        cluster.show_status()


def start_transfer_that_barely_fits(cluster: Cluster) -> int:
    """Returns a follower that has room for the queue only if its partial file counts."""
    cluster.start_nodes()
    follower = stop_follower(cluster, 288)
    submit_payloads(cluster, "big", 230)
    wait_until_log_is_gone(cluster, follower)
    cluster.limit_downlink(follower, 80)
    cluster.start_node(follower)
    wait_for_partial_file(cluster, follower, 105)
    return follower


def leader_dies_during_snapshot(binary: str) -> None:
    with Cluster(binary) as cluster:
        follower = start_transfer_that_barely_fits(cluster)
        cluster.kill(cluster.leader())
        cluster.limit_downlink(follower, 1000)
        require_commit(cluster)


def link_breaks_during_snapshot(binary: str) -> None:
    with Cluster(binary) as cluster:
        follower = start_transfer_that_barely_fits(cluster)
        cluster.set_link(follower, "down")
        time.sleep(20)
        cluster.kill(other_follower(cluster, follower))
        cluster.set_link(follower, "up")
        require_commit(cluster)


def repeated_outages(binary: str) -> None:
    """A follower that deleted its idle partial file would start again after each outage."""
    with Cluster(binary) as cluster:
        cluster.flags = ["--log-keep", "16MiB"]
        cluster.start_nodes()
        follower = stop_follower(cluster, 100)
        submit_payloads(cluster, "big", 68)
        wait_for_snapshot_file(cluster, 60)
        wait_until_log_is_gone(cluster, follower)
        cluster.limit_downlink(follower, 40)
        cluster.start_node(follower)
        for mib in (20, 35, 50):
            wait_for_partial_file(cluster, follower, mib)
            cluster.set_link(follower, "down")
            time.sleep(8)
            cluster.set_link(follower, "up")
        until("it has arrived", 60, lambda: cluster.metric(follower, "snapshots_received_total"))
        received = cluster.metric(follower, "snapshot_received_bytes_total")
        require(received <= cluster.metric(follower, "snapshot_bytes"), "no part was sent twice")


def space_added_later(binary: str) -> None:
    """The follower declines a snapshot, and then gets room for the log alone."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        submit_payloads(cluster, "big", 140)
        follower = stop_follower(cluster, 25)
        submit_payloads(cluster, "big", 90)
        cluster.kill(cluster.leader())
        cluster.start_node(follower)
        wait_for_finding(cluster, follower)
        time.sleep(15)
        cluster.show_status()
        leave_free(cluster, follower, 135)
        require_commit(cluster)


def estimate_too_high(binary: str) -> None:
    """Only a snapshot fits, although its estimate does not."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower = stop_follower(cluster, 22)
        purge(cluster, submit_payloads(cluster, "big", 60))
        jobs = ({"queue": "small", "payload": "x", "meta": {"n": f"{n}"}} for n in range(30_000))
        submit_batch(cluster, jobs)
        cluster.kill(other_follower(cluster, follower))
        cluster.start_node(follower)
        require_commit(cluster)


def estimate_too_low(binary: str) -> None:
    """The estimate fits, but the file does not. Each submit used to cause another file."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower, leader = stop_follower(cluster, SEGMENT_MIB + 8), cluster.leader()
        purge(cluster, submit_payloads(cluster, "big", 60))
        submit_small_jobs(cluster, 100_000)
        before = cluster.metric(leader, "snapshots_written_total")
        cluster.start_node(follower)
        wait_for_finding(cluster, follower)
        for _ in range(30):
            submit_small_jobs(cluster, 1)
            time.sleep(0.5)
        written = cluster.metric(leader, "snapshots_written_total") - before
        require(written <= 1, f"the leader writes at most one file; it wrote {written}")


def growth_after_small_jobs(binary: str) -> None:
    """A file of small jobs exceeds its estimate, which says nothing about later payloads."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower, leader = stop_follower(cluster, 85), cluster.leader()
        submit_small_jobs(cluster, 30_000)
        while not cluster.metric(leader, "snapshots_written_total"):
            purge(cluster, submit_payloads(cluster, "big", 2))
        purge(cluster, submit_payloads(cluster, "big", 30))
        submit_payloads(cluster, "big", 55)
        cluster.kill(other_follower(cluster, follower))
        cluster.start_node(follower)
        require_commit(cluster)


def short_absence(binary: str) -> None:
    """A listener resumes on a follower that has missed much more log than state."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower = cluster.followers()[0]
        cluster.cli("submit", "--queue", "big", "--payload", "x")
        wait_until_caught_up(cluster)
        position = cluster.status()["commit_index"]
        cluster.kill(follower)
        jobs = submit_payloads(cluster, "big", 20)
        purge(cluster, jobs)
        cluster.start_node(follower)
        wait_until_caught_up(cluster)
        events = cluster.http_get(follower, f"/api/v1/events?after={position}.0")
        require(all(it in events for it in jobs), "the follower has every event")


def death_during_replay(binary: str) -> None:
    """The quorum begins to need a follower whose replay would take another 40 s."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower, other = cluster.followers()
        cluster.kill(follower)
        purge(cluster, submit_payloads(cluster, "big", 110))
        cluster.limit_downlink(follower, 20)
        cluster.start_node(follower)
        time.sleep(4)
        cluster.kill(other)
        until("a write commits", 25, lambda: commits(cluster))


def finding_follows_the_queue(binary: str) -> None:
    """The amounts suit the follower's disk, and the log shows the current ones."""
    with Cluster(binary, disk_mib=600) as cluster:
        cluster.flags = ["--log-keep", "16MiB"]
        cluster.start_nodes()
        follower, leader = stop_follower(cluster, 20), cluster.nodes[cluster.leader()]
        submit_payloads(cluster, "big", 60)
        wait_until_log_is_gone(cluster, follower)
        cluster.start_node(follower)
        wait_for_finding(cluster, follower)
        amounts = re.compile(r"at least (\d+) MiB, or up to (\d+) MiB")
        until("the log has the finding", 20, lambda: amounts.search(leader.log()))
        submit_payloads(cluster, "big", 50)
        least, most = amounts.findall(str(cluster.status()))[0]
        require(int(most) < 400, f"{most} MiB are plausible for a queue of 105 MiB")
        until("the log has the new amount", 20, lambda: f"at least {least} MiB" in leader.log())
        cluster.kill(cluster.leader())
        until("the next leader commits nothing", 20, lambda: cluster.finds("commits_stalled"))
        stderr = cluster.call("cluster", "status").stderr
        require("cannot check the accounts" not in stderr, "the status needs no commit")


TRIALS: list[Callable[[str], None]] = [
    leader_dies_during_snapshot,
    link_breaks_during_snapshot,
    repeated_outages,
    space_added_later,
    estimate_too_high,
    estimate_too_low,
    growth_after_small_jobs,
    short_absence,
    death_during_replay,
    finding_follows_the_queue,
]
