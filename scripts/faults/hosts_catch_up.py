"""The trials of hosts.py in which a follower must catch up, with a small disk or a slow link."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from hosts_world import Cluster, require, submit_payloads, until

SEGMENT_MIB = 16


def purge(cluster: Cluster, jobs: Sequence[str]) -> None:
    cluster.cli("--timeout", "60s", "cancel", *jobs)
    cluster.cli("--timeout", "60s", "dead", "purge", "--cancelled", *jobs)


def wait_until_caught_up(cluster: Cluster) -> None:
    committed = cluster.status()["commit_index"]

    def has_caught_up() -> bool:
        status = cluster.status()
        has_log = all((it["match_index"] or 0) >= committed for it in status["nodes"])
        return has_log and not status["findings"]

    until("every node has caught up", 30, has_caught_up)


def wait_for_prepared_segment(cluster: Cluster, node: int) -> None:
    def is_prepared() -> bool:
        names = [it.name for it in cluster.data(node).glob("log*")]
        return len(names) > 1 and all(it.startswith("log-") for it in names)

    until("the next segment is prepared", 30, is_prepared)


def leave_reported_free(cluster: Cluster, node: int, mib: int) -> None:
    wait_for_prepared_segment(cluster, node)
    cluster.fill(node, mib)
    # The node reports its free space every second.
    time.sleep(2)


def kill_leader_and_require_writes(cluster: Cluster, seconds: float) -> None:
    cluster.kill(cluster.leader())
    began = time.monotonic()
    until("writes resume after the leader's death", 45, cluster.accepts)
    require(time.monotonic() - began <= seconds, f"writes resume within {seconds} s")


@contextmanager
def keeping_free(cluster: Cluster, node: int, mib: int) -> Iterator[None]:
    is_over, samples = threading.Event(), [cluster.free_mib(node)]

    def sample() -> None:
        while not is_over.wait(0.01):
            samples.append(cluster.free_mib(node))

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield
    finally:
        is_over.set()
        sampler.join()
        print(f"  node {node} had at least {min(samples)} MiB free", flush=True)
    require(min(samples) >= mib, f"the catch-up leaves {mib} MiB")


def pause_follower_with_backlog(cluster: Cluster, free_mib: int) -> tuple[int, list[str]]:
    """Returns the paused follower, and the jobs of the backlog."""
    cluster.start_nodes()
    follower = cluster.followers()[0]
    leave_reported_free(cluster, follower, free_mib)
    jobs = submit_payloads(cluster, "big", 110)
    until("the backlog fills the small disk", 10, lambda: cluster.finds("disk_full", follower))
    return follower, jobs


def stop_for_six_seconds(cluster: Cluster, node: int) -> None:
    cluster.kill(node)
    time.sleep(6)
    cluster.show_status()
    cluster.start_node(node)
    until("jobs are accepted after the outage", 30, cluster.accepts)


def outage_beside_paused(binary: str) -> None:
    """While another node is down, the quorum needs a follower that has no room for the log."""
    for stops_leader in (False, True):
        with Cluster(binary) as cluster:
            follower, jobs = pause_follower_with_backlog(cluster, 80)
            other = next(it for it in cluster.followers() if it != follower)
            with keeping_free(cluster, follower, SEGMENT_MIB):
                stop_for_six_seconds(cluster, cluster.leader() if stops_leader else other)
            purge(cluster, jobs)
            wait_until_caught_up(cluster)
            kill_leader_and_require_writes(cluster, 5)


def returning_follower(binary: str) -> None:
    """The leader's newest file is much larger than the queue, or soon will be."""
    for returns_before_purge in (False, True):
        # With smaller disks, the other nodes would purge some of the cancelled jobs early.
        with Cluster(binary, disk_mib=1150) as cluster:
            cluster.start_nodes()
            follower = cluster.followers()[0]
            wait_for_prepared_segment(cluster, follower)
            cluster.fill(follower, 185)
            cluster.kill(follower)
            jobs = submit_payloads(cluster, "big", 260)
            # The follower must receive little more than the queue of 55 MB.
            with keeping_free(cluster, follower, 185 - 55 - 2 * SEGMENT_MIB):
                if returns_before_purge:
                    cluster.start_node(follower)
                    until("the finding", 20, lambda: cluster.finds("disk_full"))
                    cluster.show_status()
                # One request purges up to 128 jobs. The queue must not fit before the last request.
                purge(cluster, jobs[55 + 128 :])
                purge(cluster, jobs[55 : 55 + 128])
                if not returns_before_purge:
                    cluster.start_node(follower)
                wait_until_caught_up(cluster)
            kill_leader_and_require_writes(cluster, 5)


def thawed_follower(binary: str) -> None:
    """The leader releases its log while the follower is frozen, and the queue then shrinks."""
    with Cluster(binary, disk_mib=1150) as cluster:
        cluster.start_nodes()
        leader, follower = cluster.leader(), cluster.followers()[0]
        wait_for_prepared_segment(cluster, follower)
        cluster.fill(follower, 185)
        first_segment = min(cluster.data(leader).glob("log-*"))
        cluster.nodes[follower].freeze()
        until("the follower is silent", 10, lambda: cluster.finds("unreachable", follower))
        jobs = submit_payloads(cluster, "big", 140)
        until("the leader has released its log", 60, lambda: not first_segment.exists())
        purge(cluster, jobs[55:])
        with keeping_free(cluster, follower, 185 - 55 - 2 * SEGMENT_MIB):
            cluster.nodes[follower].thaw()
            wait_until_caught_up(cluster)
        kill_leader_and_require_writes(cluster, 5)


def space_that_the_finding_names(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower = stop_follower(cluster, 40)
        submit_payloads(cluster, "big", 80)
        cluster.start_node(follower)
        total = re.compile(r"up to (\d+) MiB")
        until("the finding", 20, lambda: total.search(str(cluster.status())))
        named_mib = int(total.findall(str(cluster.status()))[0])
        (cluster.disk(follower) / "other").unlink()
        cluster.fill(follower, named_mib)
        wait_until_caught_up(cluster)


def purged_backlog(binary: str) -> None:
    """The quorum needs a follower that has missed a backlog, of which 5 MB are left."""
    for is_full in (True, False):
        with Cluster(binary) as cluster:
            if is_full:
                _, jobs = pause_follower_with_backlog(cluster, 150)
            else:
                cluster.start_nodes()
                follower = cluster.followers()[0]
                cluster.kill(follower)
                jobs = submit_payloads(cluster, "big", 60)
            cluster.limit_links(20)
            purge(cluster, jobs[5:])
            if not is_full:
                cluster.start_node(follower)
            kill_leader_and_require_writes(cluster, 5)


def spare_files_before_catch_up(binary: str) -> None:
    """The backlog fits only once the follower has deleted the log that it keeps for others."""
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        for _ in range(3):
            purge(cluster, submit_payloads(cluster, "big", 50))
        follower = cluster.followers()[0]
        cluster.fill(follower, 190)
        cluster.kill(follower)
        submit_payloads(cluster, "big", 190)
        cluster.start_node(follower)
        cluster.kill(next(it for it in cluster.followers() if it != follower))
        until("a write commits", 45, lambda: commits(cluster))


def stop_follower(cluster: Cluster, free_mib: int) -> int:
    wait_until_caught_up(cluster)
    follower = cluster.followers()[0]
    leave_reported_free(cluster, follower, free_mib)
    cluster.kill(follower)
    return follower


def commits(cluster: Cluster) -> bool:
    return cluster.call("--timeout", "2s", "queue", "pause", "big").returncode == 0


def require_commit_through(cluster: Cluster, follower: int) -> None:
    """Starts a stopped follower in place of the other one, so that the quorum needs it."""
    cluster.kill(next(it for it in cluster.followers() if it != follower))
    with keeping_free(cluster, follower, SEGMENT_MIB):
        cluster.start_node(follower)
        until("a write commits", 45, lambda: commits(cluster))


def tight_replay(binary: str) -> None:
    """No snapshot fits, and the log fits only with the segment that the follower has prepared."""
    for free_mib, stored, missing in ((28, 10, 12), (28, 10, 30), (76, 0, 82)):
        with Cluster(binary) as cluster:
            cluster.start_nodes()
            submit_payloads(cluster, "big", stored)
            follower = stop_follower(cluster, free_mib)
            submit_payloads(cluster, "big", missing)
            # A slow disk gets large batches, which waste the ends of segments.
            cluster.delay_syncs([follower], 20)
            require_commit_through(cluster, follower)


def replay_that_frees_space(binary: str) -> None:
    """The log fits only because it purges jobs, either at once or after taking most of the room."""
    for free_mib, stored, before, after in ((30, 60, 0, 55), (80, 0, 60, 70), (40, 40, 30, 45)):
        with Cluster(binary) as cluster:
            cluster.start_nodes()
            jobs = submit_payloads(cluster, "big", stored)
            follower = stop_follower(cluster, free_mib)
            purge(cluster, jobs + submit_payloads(cluster, "big", before))
            submit_payloads(cluster, "big", after)
            require_commit_through(cluster, follower)


def filled_by_older_release(binary: str, released: str) -> None:
    """0.6.0 fills a paused follower. After the upgrade, a purge alone must repair it."""
    with Cluster(released) as cluster:
        follower, jobs = pause_follower_with_backlog(cluster, 80)
        stop_for_six_seconds(cluster, next(it for it in cluster.followers() if it != follower))
        require(cluster.free_mib(follower) < SEGMENT_MIB, "the release has filled the disk")
        cluster.binary = binary
        cluster.kill()
        for node in cluster.ids:
            cluster.start_node(node)
        until("jobs are accepted after the upgrade", 30, cluster.accepts)
        purge(cluster, jobs)
        wait_until_caught_up(cluster)
        kill_leader_and_require_writes(cluster, 5)


def frozen_leader(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        leader = cluster.nodes[cluster.leader()]
        leader.freeze()
        time.sleep(1)
        leader.thaw()
        gap = re.compile(r"took no turn for \d{4,} ms")
        until("the log explains the election", 10, lambda: gap.search(leader.log()))


TRIALS: list[Callable[[str], None]] = [
    outage_beside_paused,
    returning_follower,
    thawed_follower,
    space_that_the_finding_names,
    purged_backlog,
    spare_files_before_catch_up,
    tight_replay,
    replay_that_frees_space,
    frozen_leader,
]
