#!/usr/bin/env python3
"""Runs raftq on links that drop large packets, block two followers, or are full.

Needs root, a C compiler, ip, tc, iptables and loop devices. Exit code 1 if a trial fails.
The trial `clients` (links_clients.py) also needs vde's switch and wirefilter, and every client.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import links_clients
from hosts import count
from hosts_world import Cluster, payload, require, run_trials, trial_parser, until

CLIENTS = 4


@contextmanager
def load(cluster: Cluster, size: int) -> Iterator[list[float]]:
    """Keeps submitting payloads, and yields a list that receives the time of each success."""
    words = ("submit", "--queue", "big", "--payload", payload(cluster, size))
    is_over, accepted = threading.Event(), list[float]()

    def keep_submitting() -> None:
        while not is_over.is_set():
            if cluster.call(*words).returncode == 0:
                accepted.append(time.monotonic())

    with ThreadPoolExecutor(CLIENTS) as pool, ExitStack() as stack:
        stack.callback(is_over.set)
        submitters = [pool.submit(keep_submitting) for _ in range(CLIENTS)]
        yield accepted
    for submitter in submitters:
        submitter.result()


def rate(accepted: list[float], seconds: int) -> float:
    before = len(accepted)
    time.sleep(seconds)
    return (len(accepted) - before) / seconds


def may_stop(cluster: Cluster, node: int) -> bool:
    result = cluster.call("cluster", "may-stop", node)
    for line in (result.stdout + result.stderr).splitlines():
        print(f"  | may-stop {node}: {line}", flush=True)
    return result.returncode == 0


def submit_large(cluster: Cluster, size: int = 40_000) -> None:
    """The outcome does not matter: the entry is in the leader's log."""
    cluster.call("--timeout", "1s", "submit", "--queue", "big", "--payload", payload(cluster, size))


def wrong_mtu(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        leader = cluster.leader()
        for follower in cluster.followers():
            cluster.drop(leader, follower, above_bytes=1400)
        submit_large(cluster)
        try:
            until("jobs are accepted again", 15, cluster.accepts)
        finally:
            cluster.show_status()
        require(cluster.finds("leader_resigned"), "the status says why the leader changed")
        term = cluster.status()["term"]
        time.sleep(5)
        require(cluster.leader() != leader, "the old leader has not won again")
        require(cluster.status()["term"] == term, "there is no further election")
        successors = set()
        for _ in range(6):
            cluster.cli("cluster", "transfer")
            successors.add(cluster.leader())
            time.sleep(1.5)
        require(leader not in successors, "no transfer returns to the old leader")


def wrong_mtu_everywhere(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        for sender, receiver in ((a, b) for a in cluster.ids for b in cluster.ids if a != b):
            cluster.drop(sender, receiver, above_bytes=1400)
        with load(cluster, 40_000):
            time.sleep(10)
            cluster.show_status()
            codes = set()
            for _ in range(10):
                codes.add(cluster.call("cluster", "status").returncode)
                time.sleep(1)
            require(codes <= {4, 5}, "the status always reports a problem")


def wrong_mtu_to_one_follower(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        (follower, other), leader = cluster.followers(), cluster.leader()
        cluster.drop(leader, follower, above_bytes=1400)
        submit_large(cluster, 3000)
        try:
            until("the status names the link", 10, lambda: cluster.finds("link_stalled", follower))
        finally:
            cluster.show_status()
        require(cluster.accepts() and cluster.leader() == leader, "the leader keeps serving")
        require(not may_stop(cluster, other), "may-stop says no")
        transfer = cluster.call("cluster", "transfer", "--to", follower)
        require(transfer.returncode != 0, "a transfer that cannot succeed fails")


def followers_apart(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        (one, other), leader = cluster.followers(), cluster.leader()
        require(may_stop(cluster, leader), "the leader of a healthy cluster may stop")
        cluster.drop(one, other)
        time.sleep(10)
        cluster.show_status()
        require(not may_stop(cluster, leader), "the leader may not stop")
        require(cluster.finds("link_down", one), "the status names the link")
        require(may_stop(cluster, one) and may_stop(cluster, other), "either follower may stop")


def restart_under_load(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        cluster.limit_links(20)
        follower, term = cluster.followers()[0], cluster.status()["term"]
        with load(cluster, 100_000) as accepted:
            before = rate(accepted, 10)
            cluster.kill(follower)
            time.sleep(20)
            cluster.start_node(follower)
            during = rate(accepted, 30)
            print(f"  {before:.1f} jobs a second before, and {during:.1f} while it catches up")
            try:
                until(
                    "it catches up", 180, lambda: cluster.call("cluster", "ready").returncode == 0
                )
            finally:
                cluster.show_status()
        require(during >= before / 2, "the cluster keeps half of its rate")
        require(cluster.status()["term"] == term, "there is no election")


def slow_follower(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        cluster.limit_links(40)
        with load(cluster, 100_000) as accepted:
            before = rate(accepted, 10)
            cluster.limit_downlink(cluster.followers()[0], 4)
            time.sleep(5)
            during = rate(accepted, 20)
            cluster.show_status()
        print(f"  {before:.1f} jobs a second before, and {during:.1f} with the slow follower")
        require(during >= before / 2, "the cluster keeps half of its rate")


def crawling_links(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        cluster.limit_links(2)
        term = cluster.status()["term"]
        submit_large(cluster, 1_000_000)
        until("the job is stored", 30, lambda: count(cluster, "big", "pending") == 1)
        cluster.show_status()
        require(cluster.status()["term"] == term, "an entry that takes 8 s causes no election")


def frequent_elections(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        worker = cluster.start_client("worker", "--queue", "long", "--exec", "sh")
        job = cluster.cli("submit", "--queue", "long", "--payload", "sleep 60")
        until("the job runs", 10, lambda: cluster.job(job)["status"] == "running")
        worker.kill()
        for _ in range(12):
            cluster.cli("cluster", "transfer")
            time.sleep(1.5)
        cluster.show_status()
        states = [json.loads(it)["state"] for it in cluster.cli("--json", "workers").splitlines()]
        require("lost" in states, "the killed worker is lost")
        require(cluster.job(job)["status"] != "running", "its job no longer runs")
        require(cluster.finds("frequent_elections"), "the status names the elections")


TRIALS = [
    wrong_mtu,
    wrong_mtu_everywhere,
    wrong_mtu_to_one_follower,
    followers_apart,
    restart_under_load,
    slow_follower,
    crawling_links,
    frequent_elections,
]


def main() -> int:
    parser = trial_parser(__doc__)
    links_clients.add_arguments(parser)
    args = parser.parse_args()
    trials: dict[str, Callable[[str], None]] = {trial.__name__: trial for trial in TRIALS}
    if "clients" in args.names:
        trials["clients"] = lambda binary: links_clients.run(binary, args)
    return run_trials(args, trials)


if __name__ == "__main__":
    sys.exit(main())
