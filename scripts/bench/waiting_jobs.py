#!/usr/bin/env python3
"""Measures what waiting jobs of many sizes cost a leader whose workers' GPUs are all busy.

The workers exist only as registrations and heartbeats. The trial measures the leader's CPU time for
submits to another queue, first without the waiting jobs and then with them. It then frees GPUs, one
at a time. Exit code 1 if there was an election, or if a submit costs over twice as much with the
jobs. Needs the msgpack package.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from importlib import import_module
from pathlib import Path
from typing import Any

from compare_cpu import thread_times_ns

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

from cluster import Cluster

raftq = import_module("raftq")

MIB = 1 << 20
JOBS_PER_SUBMIT = 200
HEARTBEAT_BATCHES_PER_S = 20
HEARTBEAT_CONNECTIONS = 10
SUBMITS, REFILLS = 1000, 100
DEADLINE_S = 60


@contextlib.contextmanager
def heartbeats(addr: str, names: list[str]) -> Iterator[None]:
    """Sends a heartbeat a second for each name in a growing list, and discards the responses."""
    stop, deadline = threading.Event(), time.monotonic() + DEADLINE_S
    links = [
        raftq.Connection(addr, deadline, raftq.NO_CLUSTER) for _ in range(HEARTBEAT_CONNECTIONS)
    ]

    def send() -> None:
        batch, due = 0, time.monotonic()
        while not stop.wait(max(0.0, due - time.monotonic())):
            batch, due = batch + 1, due + 1 / HEARTBEAT_BATCHES_PER_S
            link = links[batch % len(links)].socket
            link.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                link.recv(MIB)
            link.setblocking(True)
            part = names[batch % HEARTBEAT_BATCHES_PER_S :: HEARTBEAT_BATCHES_PER_S]
            bodies = enumerate((raftq.heartbeat_body(name, 1, False) for name in part), batch << 12)
            link.sendall(b"".join(raftq.encode_frame(raftq.HEARTBEAT, *it) for it in bodies))

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def submit_gpu_jobs(client: Any, count: int, sizes: int) -> None:
    for first in range(0, count, JOBS_PER_SUBMIT):
        numbers = range(first, min(count, first + JOBS_PER_SUBMIT))
        needs = ({"gpu": 1, "mem": (1000 + number * 7919 % sizes) * MIB} for number in numbers)
        jobs = [{"command": ["true"], "queue": "gpu", "need": need} for need in needs]
        for result in client.submit_batch(jobs):
            if isinstance(result, Exception):
                raise result


def reserve(client: Any, worker: str, after: int) -> list[Any]:
    body = raftq.reserve_body(worker, 1, after, 16, 5000)
    return list(client.call(raftq.RESERVE, body)["jobs"])


class Leader:
    """Reads the CPU time and the metrics of one node."""

    def __init__(self, cluster: Cluster) -> None:
        node = cluster.leader()
        self.addr, self._pid = cluster.addr(node), cluster.nodes[node].pid

    def metric(self, name: str) -> float:
        with contextlib.closing(HTTPConnection(self.addr, timeout=DEADLINE_S)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        return next(float(it.split()[-1]) for it in lines if it.split()[:1] == [name])

    def cpu_ms(self, work: Callable[[], object]) -> tuple[float, float]:
        """Returns the CPU time that the node uses during some work, and the seconds it takes."""
        before, began = sum(thread_times_ns([self._pid]).values()), time.monotonic()
        work()
        return (sum(thread_times_ns([self._pid]).values()) - before) / 1e6, time.monotonic() - began

    def ms_each(self, count: int, work: Callable[[int], object]) -> float:
        """Returns the median CPU time of one piece of work, without that of the heartbeats."""
        results = []
        for first in range(0, count, count // 5):
            idle_ms, idle_s = self.cpu_ms(lambda: time.sleep(1))
            numbers = range(first, first + count // 5)
            ms, seconds = self.cpu_ms(functools.partial(list, map(work, numbers)))
            results.append((ms - idle_ms / idle_s * seconds) / len(numbers))
        return statistics.median(results)


def trial(cluster: Cluster, workers: int, jobs: int, sizes: int) -> bool:
    leader, client = Leader(cluster), raftq.Client(cluster.addrs, timeout=DEADLINE_S)
    term, names = leader.metric("raftq_term"), list[str]()
    resources = {"gpu": ["0"], "mem": 65_536 * MIB}

    def submit_unrelated(_number: int) -> None:
        client.submit(command=["true"], queue="other")

    def refill(number: int) -> None:
        job = running[number]
        update = raftq.update_body(job["id"], job["fence"], b"", None)
        client.call(raftq.BATCH_UPDATE_JOB_STATUS, {"updates": [update]})

    with heartbeats(leader.addr, names):
        for name in (f"w{number}" for number in range(workers)):
            body = raftq.register_body(name, 1, 64, "commands", (), None, bytes(16), (), resources)
            client.call(raftq.REGISTER_WORKER, body)
            names.append(name)
        submit_gpu_jobs(client, workers, 1)
        running = [reserve(client, name, 0)[0] for name in names][:REFILLS]
        idle_without, _ = leader.cpu_ms(lambda: time.sleep(3))
        without = leader.ms_each(SUBMITS, submit_unrelated)
        submit_gpu_jobs(client, jobs, sizes)
        time.sleep(3)
        idle_with, _ = leader.cpu_ms(lambda: time.sleep(3))
        waiting = leader.ms_each(SUBMITS, submit_unrelated)
        refill_ms = leader.ms_each(len(running), refill)
        pending = sum(queue["pending"] for queue in cluster.query("queue", "list"))
    elections = leader.metric("raftq_term") - term
    print(f"{workers} workers, {jobs} waiting jobs of {sizes} sizes; {elections:.0f} elections")
    print(f"heartbeats alone: {idle_without / 30:.1f}% of a core, then {idle_with / 30:.1f}%")
    print(f"unrelated submit: {without:.2f} ms, then {waiting:.2f} ms")
    print(f"report that frees a GPU, and the next start: {refill_ms:.2f} ms")
    print(f"longest turn: {leader.metric('raftq_turn_cpu_micros_max') / 1000:.1f} ms of CPU time")
    if pending != jobs - len(running):
        sys.exit(f"{pending} jobs are pending, but {jobs - len(running)} should be")
    return elections == 0 and waiting <= 2 * without


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="an optimized raftq binary")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--workers", type=int, default=2000, help="at least 100")
    parser.add_argument("--jobs", type=int, default=100_000)
    parser.add_argument("--sizes", type=int, default=10_000)
    args = parser.parse_args()
    with Cluster(args.binary, args.nodes, flags=["--slots", "0"]) as cluster:
        cluster.start_nodes()
        return 0 if trial(cluster, args.workers, args.jobs, args.sizes) else 1


if __name__ == "__main__":
    sys.exit(main())
