#!/usr/bin/env python3
"""Measures Celery's task rate on one raftq node and on one Redis, which both sync every write.

Each round publishes empty tasks from one thread, and then lets one prefork worker run them. The
brokers take turns. It needs redis-server and .ci/celery-requirements.txt. TMPDIR chooses the disk.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from pathlib import Path

from servers import TRANSPORT, Servers

from cluster import end_on_signals, until  # isort: skip

TIMEOUT_S = 600

APP = """
import os, sys, time
from celery import Celery

app = Celery("rate_app", broker=os.environ["BROKER"])
app.conf.update(broker_transport=os.environ["TRANSPORT"] or None, task_ignore_result=True)
app.conf.task_acks_late = bool(os.environ["ACKS_LATE"])
times = os.open(os.environ["TIMES"], os.O_WRONLY | os.O_CREAT | os.O_APPEND)

@app.task(name="empty")
def empty():
    os.write(times, b"%19.6f\\n" % time.time())

if __name__ == "__main__":
    empty.delay()
    began = time.monotonic()
    for _ in range(int(sys.argv[1]) - 1):
        empty.delay()
    print((int(sys.argv[1]) - 1) / (time.monotonic() - began))
"""
LINE_BYTES = 20


def measure(servers: Servers, url: str, args: argparse.Namespace) -> tuple[float, float]:
    """Returns the tasks per second that were published, and that were run."""
    times = Path(servers.folder, "times")
    times.write_bytes(b"")
    env = {
        "BROKER": url,
        "TRANSPORT": TRANSPORT if url == servers.url else "",
        "ACKS_LATE": "1" * args.acks_late,
        "TIMES": str(times),
    }
    publish = [sys.executable, "rate_app.py", str(args.tasks)]
    published = float(servers.execute(publish, env, timeout=TIMEOUT_S, check=True).stdout)
    flags = ["-c", args.concurrency, "--without-mingle", "--without-gossip"]
    command = [sys.executable, "-m", "celery", "-A", "rate_app", "worker", *flags]
    worker = servers.spawn("worker", command, env)
    until("every task has run", lambda: times.stat().st_size >= args.tasks * LINE_BYTES, TIMEOUT_S)
    worker.stop()
    starts = list(map(float, times.read_text().split()))
    if len(starts) != args.tasks:
        raise ValueError(f"{len(starts)} runs of {args.tasks} tasks on {url}")
    return published, (len(starts) - 1) / (max(starts) - min(starts))


def summary(values: list[float], spec: str = ".0f") -> str:
    """Formats the median and the range."""
    return f"{statistics.median(values):{spec}} ({min(values):{spec}} to {max(values):{spec}})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the raftq binary")
    parser.add_argument("--tasks", type=int, default=5000, help="in each round (default: 5000)")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--concurrency", type=int, default=4, help="default: 4")
    parser.add_argument("--acks-late", action="store_true")
    args = parser.parse_args()
    end_on_signals()
    with Servers(args.program, 1) as servers:
        (servers.folder / "rate_app.py").write_text(APP)
        port = servers.start_redis("--appendonly", "yes", "--appendfsync", "always")
        urls = (servers.url, f"redis://127.0.0.1:{port}")
        rounds = [[measure(servers, url, args) for url in urls] for _ in range(args.rounds)]
    for column, title in enumerate(("published", "run")):
        raftq, redis = ([it[side][column] for it in rounds] for side in (0, 1))
        ratio = summary([ours / theirs for ours, theirs in zip(raftq, redis)], ".2f")
        print(f"{title}/s: raftq {summary(raftq)}, Redis {summary(redis)}, ratio {ratio}")


if __name__ == "__main__":
    main()
