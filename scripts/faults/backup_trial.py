#!/usr/bin/env python3
"""Backup, restore and forced recovery of three real nodes under load; prints the figures.

    scripts/faults/backup_trial.py target/release/raftq

Exit code 1 if an acknowledged job is missing or changed, if the fenced store refuses a write, or if backups more than
double the p99 of submits. Needs only the standard library.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sqlite3
import statistics
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

import cluster as kit

PATIENCE_S = 120
P99_RATIO_MAX = 2.0
LARGE_JOBS, LARGE_BYTES = 200, 100_000
# The statement of tests/examples/sqlite_fence.rs.
BOOK = "INSERT INTO effects VALUES (:job, :fence) ON CONFLICT (job) DO UPDATE SET fence = :fence WHERE fence < :fence"


def require(holds: bool, otherwise: str) -> None:
    if not holds:
        sys.exit(f"FAILED: {otherwise}")


@contextmanager
def repeating(step: Callable[[], None]) -> Iterator[None]:
    """Calls `step` again and again on another thread; what it raises is raised at the end."""
    stop = threading.Event()

    def loop() -> None:
        while not stop.is_set():
            step()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(loop)
        try:
            yield
        finally:
            stop.set()
            running.result()


class Cluster(kit.Cluster):
    """Four nodes, of which `found` starts some as a cluster."""

    timeout_s, ready_s = 2 * PATIENCE_S, PATIENCE_S

    def found(self, *ids: int) -> None:
        self.peers = {node: self.addr(node) for node in ids}
        self.start_nodes(*ids)

    def seeds(self) -> list[str]:
        return list(self.peers.values())

    def run(self, words: str, stdin: str = "") -> list[Any]:
        return self.query(*words.split(), input=stdin)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        return kit.request(self.seeds()[0], method, path, body)


class Trial:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: list[tuple[str, dict[str, Any]]] = []
        self.stock: list[Any] = []
        self.store = sqlite3.connect(":memory:")
        self.store.execute("CREATE TABLE effects (job TEXT PRIMARY KEY, fence INTEGER)")

    def submit(self, job: dict[str, Any]) -> None:
        job_id = uuid.uuid4().hex
        if self.cluster.ask("PUT", f"jobs/{job_id}", job):
            self.acknowledged.append((job_id, job))

    def steady(self) -> None:
        self.submit({"queue": "payments", "payload": uuid.uuid4().hex})
        self.submit({"command": ["echo", uuid.uuid4().hex]})
        time.sleep(0.05)

    def fill(self, jobs: int) -> None:
        lines = (json.dumps({"queue": "stock", "payload": f"{n:<256}"}) for n in range(jobs))
        self.cluster.run("submit --batch -", "\n".join(lines))
        for _ in range(LARGE_JOBS):
            self.submit({"queue": "large", "payload": os.urandom(LARGE_BYTES // 2).hex()})
        self.stock = self.cluster.run(f"list --queue stock --limit {jobs}")
        require((len(self.stock), len(self.acknowledged)) == (jobs, LARGE_JOBS), "the queue was not filled")

    def measure(self, rounds: int) -> tuple[float, int]:
        """Returns by how much backups raise the p99, and how many jobs were acknowledged before the last one began."""
        saves: list[tuple[int, float, Any]] = []

        def save() -> None:
            count, began = len(self.acknowledged), time.monotonic()
            saved = self.cluster.run("backup save backup")[0]
            saves.append((count, time.monotonic() - began, saved))

        def bench(title: str) -> float:
            result = self.cluster.run("bench submit --secs 2 --repeats 1 --no-floor")[-1]
            print(f"{title}: {result['per_s']:.0f} submits/s, p99 {result['p99_ms']:.2f} ms, {result['errors']} errors")
            return float(result["p99_ms"])

        without, during = [], []
        for _ in range(rounds):
            without.append(bench("without a backup"))
            with repeating(save):
                during.append(bench("during backups  "))
        ratio = statistics.median(during) / statistics.median(without)
        count, took, saved = saves[-1]
        print(f"p99 during backups / without, medians: {ratio:.2f}")
        print(f"{len(saves)} backups; the last: {saved['jobs']} jobs, {saved['bytes'] / 1e6:.0f} MB, {took:.1f} s")
        return ratio, count

    def book(self) -> None:
        """Works off the payments under their fences, as a worker over HTTP."""
        ask = self.cluster.ask
        start = ask("POST", "workers/bank:register", {"queues": ["payments"], "slots": 64})["incarnation"]
        writes = again = refused = 0
        while jobs := ask("POST", "workers/bank:reserve", {"incarnation": start, "wait": "1s", "max": 64})["jobs"]:
            for job in jobs:
                writes += 1
                again += self.store.execute("SELECT count(*) FROM effects WHERE job = ?", [job["id"]]).fetchone()[0]
                refused += 1 - self.store.execute(BOOK, {"job": job["id"], "fence": int(job["fence"])}).rowcount
            ask("POST", "workers/bank:report", {"jobs": [{"id": job["id"], "fence": job["fence"]} for job in jobs]})
        highest = self.store.execute("SELECT max(fence) FROM effects").fetchone()[0]
        print(f"  fenced store: {writes} writes, {again} over earlier ones, {refused} refused; highest fence {highest}")
        require(writes > 0 and refused == 0, "the store must take every write")

    def revive(self, title: str, words: str, node: int, count: int) -> None:
        """Makes a new cluster, and compares the stock and the first `count` acknowledged jobs with what was sent."""
        began = time.monotonic()
        made = self.cluster.run(words)[0]
        took = time.monotonic() - began
        self.cluster.found(node)
        print(f"{title}: {made['jobs']} jobs in {took:.1f} s, serving after {time.monotonic() - began:.1f} s")
        require(self.cluster.run(f"list --queue stock --limit {len(self.stock) + 1}") == self.stock, "the stock differs")
        for job_id, sent in self.acknowledged[:count]:
            found = self.cluster.ask("GET", f"jobs/{job_id}") or {}
            require(all(found.get(key) == value for key, value in sent.items()), f"job {job_id} is missing or changed")
        print(f"  {len(self.stock) + count} acknowledged jobs compared: none is missing or changed")
        self.cluster.run("submit --wait -- true")
        self.book()
        self.cluster.kill()

    def run(self, jobs: int, rounds: int) -> None:
        cluster = self.cluster
        cluster.found(1, 2, 3)
        self.fill(jobs)
        with repeating(self.steady):
            ratio, saved = self.measure(rounds)
        self.book()
        with repeating(self.steady):
            time.sleep(2)
            status = cluster.run("cluster status")[0]
            cluster.kill()
        # A follower may lack what the other two acknowledged in their last moment. The leader has it all.
        survivor = status["leader"]
        for lost in {1, 2, 3} - {survivor}:
            shutil.rmtree(cluster.data(lost))
        self.revive("recovered from the leader's disk, the other two deleted",
                    f"recover --paused=false {cluster.data(survivor).name} --confirm {status['cluster_id']}", survivor, len(self.acknowledged))
        self.revive("restored elsewhere", f"backup restore --paused=false backup --data {cluster.data(4).name} --id 4 --advertise {cluster.addr(4)}", 4, saved)
        require(ratio <= P99_RATIO_MAX, f"backups raise the p99 {ratio:.2f} times")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--jobs", type=int, default=50_000, help="jobs that wait from the start")
    parser.add_argument("--rounds", type=int, default=3, help="measurements without and with backups")
    args = parser.parse_args()
    kit.end_on_signals()
    with Cluster(str(args.program.resolve()), 4) as cluster:
        Trial(cluster).run(args.jobs, args.rounds)
    print("ok")


if __name__ == "__main__":
    main()
