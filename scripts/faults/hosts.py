#!/usr/bin/env python3
"""Runs raftq on hosts with wrong clocks, small or slow disks, and slow links.

Needs root, a C compiler, ip, tc and loop devices. Exit code 1 if a trial fails.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime, timezone

import hosts_catch_up
import hosts_catch_up_rules
from hosts_catch_up import filled_by_older_release, purge, wait_until_caught_up
from hosts_world import (
    MIB,
    Cluster,
    payload,
    require,
    run_trials,
    submit_payloads,
    system,
    trial_parser,
    until,
)
from upgrade import released_binary

DAY = 86_400
YEAR = 365 * DAY

HANDLER = """#!/bin/sh
cat >/dev/null
echo "$RAFTQ_JOB_ID" >>"$(dirname "$0")/ran"
head -c 1000000 /dev/urandom
"""


def submit_at(cluster: Cluster, seconds: int) -> str:
    date = datetime.fromtimestamp(time.time() + seconds, timezone.utc)
    return cluster.cli("submit", "--at", f"{date:%Y-%m-%dT%H:%M:%SZ}", "--", "true")


def count(cluster: Cluster, queue: str, status: str) -> int:
    listed = cluster.cli("--json", "list", "--queue", queue, "--status", status, "--limit", 1000)
    return len(listed.splitlines())


def require_true_time(cluster: Cluster) -> None:
    later, began = submit_at(cluster, 3600), time.monotonic()
    cluster.cli("submit", "--in", "4s", "--wait", "--", "true")
    require(3.9 < time.monotonic() - began < 6, "--in 4s takes 4 s")
    require(cluster.job(later)["status"] == "pending", "a job for an hour from now waits")


def runs_tonight(cluster: Cluster) -> bool:
    cron = json.loads(cluster.cli("--json", "cron", "show", "nightly"))
    return 0 < int(cron["next_ms"]) / 1000 - time.time() <= DAY


def require_commands_run(cluster: Cluster) -> None:
    jobs = [cluster.cli("submit", "--", "sleep", "1") for _ in range(12)]
    require(cluster.call("--timeout", "20s", "wait", *jobs).returncode == 0, "commands run")


def clock_jump(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        cluster.cli("cron", "add", "nightly", "0 3 * * *", "--", "true")
        dated, done = submit_at(cluster, 30 * DAY), cluster.cli("submit", "--", "true")
        waiting = cluster.cli("submit", "--queue", "idle", "--ttl", "2d", "--payload", "x")
        for seconds in (4, 14):
            cluster.shift_clocks([1, 2], YEAR)
            time.sleep(seconds - 1)
            cluster.accepts()
            cluster.show_status()
            cluster.shift_clocks([1, 2], 0)
            time.sleep(3)
            require_true_time(cluster)
            require(cluster.job(waiting)["status"] == "pending", "a TTL of two days still runs")
            require(cluster.job(done)["status"] == "completed", "a completed job is retained")
            if seconds == 4:
                require(cluster.job(dated)["status"] == "pending", "a brief jump starts no job")
            require(runs_tonight(cluster), "the cron runs tonight")
        require(cluster.show_status() == 0, "the cluster is healthy")


def clock_behind(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        cluster.cli("cron", "add", "often", "*/2 * * * * *", "--", "true")
        cluster.cli("cron", "add", "hourly", "@every 1h", "--", "true")
        time.sleep(5)
        cluster.shift_clocks(cluster.ids, -3600)
        time.sleep(5)
        cluster.shift_clocks(cluster.ids, 0)
        time.sleep(15)
        cluster.show_status()
        jobs = [json.loads(line) for line in cluster.cli("--json", "list").splitlines()]
        slots = [int(job["id"][:12], 16) / 1000 for job in jobs]
        require(len(set(slots)) == len(slots), "no slot fires twice")
        require(time.time() - max(slots) < 4, "the cron keeps firing")
        require(not cluster.cli("--json", "list", "--cron", "hourly"), "no cron fires early")


def bad_boot(binary: str) -> None:
    with Cluster(binary, nodes=1) as cluster:
        cluster.start_nodes()
        done = cluster.cli("submit", "--", "true")
        cluster.cli("wait", done)
        cluster.kill()
        cluster.shift_clocks([1], 30 * DAY)
        cluster.start_nodes()
        cluster.accepts()
        time.sleep(3)
        cluster.shift_clocks([1], 0)
        time.sleep(3)
        cluster.show_status()
        require_true_time(cluster)
        require(cluster.job(done)["status"] == "completed", "a completed job is retained")


def already_ahead(binary: str) -> None:
    """A cluster of 0.2.0 is left a year ahead. Both its upgrade and its backup must recover."""
    with Cluster(released_binary("8e84b4f"), nodes=1) as cluster:
        cluster.shift_clocks([1], YEAR)
        cluster.start_nodes()
        cluster.cli("cron", "add", "nightly", "0 3 * * *", "--", "true")
        cluster.shift_clocks([1], 0)
        cluster.cli("backup", "save", cluster.folder / "backup")
        cluster.binary = binary
        for is_restored in (False, True):
            cluster.kill()
            if is_restored:
                shutil.rmtree(cluster.data(1))
                where = ("--data", cluster.data(1), "--advertise", "10.68.0.1:7101")
                backup = cluster.folder / "backup"
                cluster.cli("backup", "restore", backup, "--paused=false", *where)
            cluster.start_nodes()
            cluster.show_status()
            until("the cron runs tonight", 30, lambda: runs_tonight(cluster))
            require_true_time(cluster)


def leader_ahead(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        token = cluster.cli("token", "add", "app", "--role", "admin", "--expires", "30d")
        cluster.env["RAFTQ_TOKEN"] = token
        cluster.shift_clocks([cluster.leader()], YEAR)
        time.sleep(3)
        cluster.show_status()
        require(cluster.accepts(), "a token for 30 days stays valid")


def outputs_fill_disks(binary: str) -> None:
    with Cluster(binary, disk_mib=400) as cluster:
        cluster.start_nodes()
        rows = "\n".join(map(str, ["n", *range(400)]))
        command = ("sh", "-c", "head -c 1000000 /dev/zero; exit 1", "{n}")
        cluster.cli("submit", "--csv", "-", "--keep-output", "1MiB", "--", *command, input=rows)
        until("a disk is full", 120, lambda: cluster.exited() or cluster.finds("disk_full"))
        time.sleep(20)
        code = cluster.show_status()
        require(not cluster.exited(), "no node has exited")
        require(code == 5, "the status reports a problem")
        cluster.kill()
        doctor = cluster.call("doctor", "--data", cluster.data(1))
        print(f"  | {doctor.stdout.splitlines()[-1]}")
        cluster.start_nodes()
        cluster.cli("queue", "pause", "default")
        cluster.cli("dead", "purge", "--all")
        until("jobs are accepted after a restart and a purge", 60, cluster.accepts)
        require(not cluster.exited(), "no node has exited")


def spare_files(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        submit_payloads(cluster, "big", 450, 500_000)
        for node in cluster.ids:
            cluster.fill(node, 100)
        cluster.start_client("worker", "--queue", "big", "--slots", 1, "--exec", "true")
        until("the queue drains", 180, lambda: count(cluster, "big", "pending") == 0)
        cluster.show_status()
        until("jobs are accepted", 60, cluster.accepts)
        print(f"  {count(cluster, 'big', 'completed')} of 450 results are retained")
        require(not list(cluster.disk(1).glob("data/log.tmp-*"))[1:], "no spare file remains")


def full_follower(binary: str) -> None:
    with Cluster(binary, disk_mib=400) as cluster:
        cluster.start_nodes()
        follower, other = cluster.followers()
        cluster.fill(follower, 1)
        time.sleep(7)
        code = cluster.show_status()
        require(cluster.accepts(), "the other nodes accept jobs")
        require(code == 5 and cluster.finds("disk_full", follower), "the status names the disk")
        require(cluster.call("cluster", "may-stop", other).returncode == 5, "may-stop says no")
        submit_payloads(cluster, "big", 50)
        require_commands_run(cluster)
        full_first = [f"10.68.0.{node}:7101" for node in (follower, other)]
        listed = cluster.call("--timeout", "3s", "list", at=full_first)
        require(listed.returncode == 0, "reads avoid the full node")
        require(not cluster.exited(), "no node has exited")
        (cluster.disk(follower) / "other").unlink()
        until("the follower catches up", 30, lambda: not cluster.status()["findings"])


def small_follower(binary: str) -> None:
    purge_backlog(binary, submitted=110, kept=0)
    # The follower has no room for the entries before the purge.
    purge_backlog(binary, submitted=250, kept=5)
    # The snapshot takes many heartbeats to arrive.
    purge_backlog(binary, submitted=110, kept=5, mbits=20)


def purge_backlog(binary: str, submitted: int, kept: int, mbits: int | None = None) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower = cluster.followers()[0]
        cluster.fill(follower, 150)
        jobs = submit_payloads(cluster, "big", submitted)[kept:]
        cluster.show_status()
        require(cluster.finds("disk_full", follower), "the backlog fills the small disk")
        if mbits:
            cluster.limit_links(mbits)
        purge(cluster, jobs)
        wait_until_caught_up(cluster)


def already_filled(binary: str) -> None:
    filled_by_older_release(binary, released_binary("26f3862"))


def slow_links(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        running = [cluster.cli("submit", "--", "sleep", "600") for _ in range(3)]
        term = cluster.status()["term"]
        for mbits, jobs in ((100, 64), (20, 24)):
            cluster.limit_links(mbits)
            submit_payloads(cluster, "big", jobs)
            cluster.show_status()
            require(cluster.status()["term"] == term, f"{mbits} Mbit/s cause no election")
            require(all(cluster.job(it)["attempt"] == 1 for it in running), "no job restarts")


def slow_syncs(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        cluster.delay_syncs(cluster.ids, 350)
        for _ in range(3):
            cluster.cli("submit", "--", "true")
            leader = cluster.leader()
            cluster.kill(leader)
            until("a new leader accepts jobs", 10, cluster.accepts)
            cluster.start_nodes(leader)
        cluster.show_status()


def hung_follower(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        follower, other = cluster.followers()
        system("fsfreeze", "-f", cluster.disk(follower))
        try:
            for _ in range(6):
                cluster.cli("submit", "--queue", "idle", "--payload", "x")
                time.sleep(1)
            code = cluster.show_status()
            require(cluster.call("cluster", "may-stop", other).returncode == 5, "may-stop says no")
            require(code == 5 and cluster.finds("disk_stalled", follower), "the status says why")
            require("outstanding" in cluster.nodes[follower].log(), "the node logs it")
            require_commands_run(cluster)
        finally:
            system("fsfreeze", "-u", cluster.disk(follower))
        until("the findings end", 10, lambda: not cluster.status()["findings"])


def slow_leader(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.start_nodes()
        leader = cluster.leader()
        cluster.delay_syncs([leader], 800)
        try:
            until("it hands over", 20, lambda: cluster.accepts() and cluster.leader() != leader)
        finally:
            cluster.show_status()


def dead_follower(binary: str) -> None:
    with Cluster(binary) as cluster:
        cluster.flags = ["--log-keep", "1MiB"]
        cluster.start_nodes()
        leader = cluster.leader()
        cluster.kill(cluster.followers()[0])
        submit_payloads(cluster, "big", 20)
        time.sleep(5)
        log = cluster.nodes[leader].log
        before = len(log().splitlines())
        time.sleep(15)
        cluster.show_status()
        require(len(log().splitlines()) - before < 3, "the leader's log stays quiet")


def slow_backup(binary: str) -> None:
    with Cluster(binary, nodes=1, disk_mib=600) as cluster:
        cluster.flags = ["--log-keep", "1MiB"]
        cluster.start_nodes()
        cluster.cli("queue", "retain", "busy", "--count", 0)
        cluster.start_client("worker", "--queue", "busy", "--exec", "true")
        submit_payloads(cluster, "kept", 100)
        stream = cluster.start_client("backup", "save", "-", stdout=subprocess.PIPE).stdout
        assert stream is not None
        try:
            for _ in range(60):
                stream.read(MIB // 2)
                submit_payloads(cluster, "busy", 10)
        finally:
            cluster.show_status()
        require(cluster.accepts(), "jobs are accepted")


def show_leader_changes(cluster: Cluster) -> None:
    """Prints them at once, because they will have left the logs' tails when the soak fails."""
    topics = ("in term", "leadership", "the link to")
    for node in cluster.ids:
        lines = cluster.log(f"node-{node}").splitlines()
        for line in [it for it in lines if any(topic in it for topic in topics)][-10:]:
            print(f"  node-{node}.log: {line}", flush=True)


def false_alarms(cluster: Cluster, seconds: float) -> list[str]:
    """Waits, and returns every problem and election meanwhile that a full disk does not explain.

    Outputs do fill the soak's disks, and a leader with a full disk hands over.
    """

    def handovers() -> int:
        reason = "because this node's disk is nearly full"
        return sum(cluster.log(f"node-{it}").count(reason) for it in cluster.ids)

    alarms = list[str]()
    deadline, term, planned = time.monotonic() + seconds, cluster.status()["term"], handovers()
    while time.monotonic() < deadline:
        time.sleep(2)
        status = cluster.status()
        problems = [it for it in status["findings"] if it["severity"] == "problem"]
        found = [it["cause"] for it in problems if it["kind"] != "disk_full"]
        if status["term"] != term:
            term, before, planned = status["term"], planned, handovers()
            if planned == before:
                found.append(f"an election in term {term}")
                show_leader_changes(cluster)
        for alarm in found:
            print(f"  {datetime.now(timezone.utc):%T}: {alarm}", flush=True)
        alarms += found
    return alarms


def soak(binary: str, minutes: float) -> None:
    """All conditions together, with a clock jump and a leader kill."""
    with Cluster(binary, disk_mib=500) as cluster:
        cluster.start_nodes()
        cluster.limit_links(20)
        cluster.delay_syncs(cluster.ids, 100)
        handler, ran = cluster.folder / "handler", cluster.folder / "ran"
        handler.write_text(HANDLER)
        handler.chmod(0o755)
        cluster.start_client("worker", "--queue", "big", "--slots", 2, "--exec", handler)
        long = [cluster.cli("submit", "--", "sleep", "100000") for _ in range(6)]
        words = ("submit", "--queue", "big", "--keep-output", "1MiB", "--payload", payload(cluster))
        is_over, acknowledged = threading.Event(), set[str]()

        def keep_submitting() -> None:
            while not is_over.is_set():
                result = cluster.call(*words)
                acknowledged.update(result.stdout.split() if result.returncode == 0 else [])

        with ThreadPoolExecutor() as pool, ExitStack() as stack:
            stack.callback(is_over.set)
            submitters = [pool.submit(keep_submitting) for _ in range(2)]
            until("a job has run", 30, ran.exists)
            alarms = false_alarms(cluster, minutes * 20)
            cluster.shift_clocks([1, 2], YEAR)
            time.sleep(15)
            cluster.shift_clocks([1, 2], 0)
            alarms += false_alarms(cluster, minutes * 20)
            killed = cluster.leader()
            surviving = [it for it in long if not cluster.job(it)["worker"].endswith(str(killed))]
            cluster.kill(killed)
            time.sleep(10)
            # The node may need a snapshot, which shares the leader's link with the load.
            began = time.monotonic()
            cluster.start_node(killed)
            cluster.wait_until_ready(600)
            took = time.monotonic() - began
            print(f"  ok: the killed node is ready after {took:.0f} s, under load", flush=True)
            alarms += false_alarms(cluster, max(minutes * 20 - took, 0))
            require(not alarms, "there is no false alarm or election")
        for submitter in submitters:
            submitter.result()
        cluster.show_status()
        print(f"  {len(acknowledged)} jobs acknowledged, in term {cluster.status()['term']}")
        require(not cluster.exited(), "no node has exited")
        until("every job has run", 600, lambda: acknowledged <= set(ran.read_text().split()))
        attempts = [cluster.job(it)["attempt"] for it in surviving]
        require(set(attempts) == {1}, f"none of {len(attempts)} surviving long jobs has restarted")
        until("no problem remains", 60, lambda: cluster.call("cluster", "status").returncode == 0)
        require(cluster.accepts(), "jobs are accepted")


TRIALS: list[Callable[[str], None]] = [
    clock_jump,
    clock_behind,
    bad_boot,
    already_ahead,
    leader_ahead,
    outputs_fill_disks,
    spare_files,
    full_follower,
    small_follower,
    *hosts_catch_up.TRIALS,
    *hosts_catch_up_rules.TRIALS,
    already_filled,
    slow_links,
    slow_syncs,
    hung_follower,
    slow_leader,
    dead_follower,
    slow_backup,
]


def main() -> int:
    parser = trial_parser(__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="the length of the soak")
    parser.add_argument(
        "--node",
        nargs=2,
        action="append",
        default=[],
        metavar=("ID", "BINARY"),
        help="run another release on this node; node 1 leads first, and node 2 catches up",
    )
    args = parser.parse_args()
    Cluster.other_binaries = {int(node): os.path.abspath(binary) for node, binary in args.node}
    trials = {trial.__name__: trial for trial in TRIALS}
    trials["soak"] = lambda binary: soak(binary, args.minutes)
    return run_trials(args, trials)


if __name__ == "__main__":
    sys.exit(main())
