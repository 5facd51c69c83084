#!/usr/bin/env python3
"""Checks that a chain, a chord and a `link` run each task once through outages of the cluster.

Both followers freeze just before the first tasks return. The outages run at the same time, each
with three nodes. It needs redis-server and .ci/celery-requirements.txt, or --file-backend.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from servers import TRANSPORT, Servers

from cluster import end_on_signals, until  # isort: skip

TIMEOUT_S = 180
# How long a duplicate may take to appear: Celery tries to publish again after at most a second.
SETTLE_S = 10
FIRST, NEXT = ["chain", "chord-1", "chord-2", "link"], ["chain-next", "chord-body", "link-next"]

APP = """
import os, time
from celery import Celery, chord

app = Celery("outage_app", broker=os.environ["BROKER"], backend=os.environ["BACKEND"])
app.conf.update(broker_transport=os.environ["TRANSPORT"], result_chord_retry_interval=1)

@app.task(name="empty")
def empty():
    pass

@app.task(name="step")
def step(name):
    # A process that has not published yet would wait for its declaration, with no job in doubt.
    empty.delay()
    with open("runs", "a") as file:
        file.write(f"{name}\\n")
    while not os.path.exists("open"):
        time.sleep(0.01)

if __name__ == "__main__":
    (step.si("chain") | step.si("chain-next")).delay()
    chord([step.si("chord-1"), step.si("chord-2")])(step.si("chord-body"))
    step.si("link").apply_async(link=step.si("link-next"))
"""


def count_runs(servers: Servers, backend: str, outage_s: int) -> collections.Counter[str]:
    (servers.folder / "outage_app.py").write_text(APP)
    (runs := servers.folder / "runs").touch()
    env = {"BROKER": servers.url, "BACKEND": backend, "TRANSPORT": TRANSPORT}
    flags = ["-c", "5", "--without-mingle"]
    servers.spawn(
        "worker", [sys.executable, "-m", "celery", "-A", "outage_app", "worker", *flags], env
    )
    servers.execute([sys.executable, "outage_app.py"], env, timeout=TIMEOUT_S, check=True)
    until("the first tasks start", lambda: set(runs.read_text().split()) >= {*FIRST}, TIMEOUT_S)
    leader = servers.leader()
    followers = [process for node, process in servers.nodes.items() if node != leader]
    for process in followers:
        process.freeze()
    (servers.folder / "open").touch()
    time.sleep(outage_s)
    for process in followers:
        process.thaw()
    until("the next tasks run", lambda: set(runs.read_text().split()) >= {*NEXT}, TIMEOUT_S)
    time.sleep(SETTLE_S)
    return collections.Counter(runs.read_text().split())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the raftq binary")
    parser.add_argument("--seconds", type=int, nargs="+", default=[10, 70, 200])
    parser.add_argument("--file-backend", action="store_true", help="store the results in files")
    parser.add_argument("--package", help="the directory of another release's Python package")
    args = parser.parse_args()
    end_on_signals()
    with ThreadPoolExecutor(len(args.seconds)) as pool, contextlib.ExitStack() as stack:
        futures = {}
        for seconds in args.seconds:
            servers = stack.enter_context(Servers(args.program, 3))
            if args.package:
                servers.env["PYTHONPATH"] = os.path.abspath(args.package)
            backend = f"file://{servers.folder}"
            if not args.file_backend:
                backend = f"redis://127.0.0.1:{servers.start_redis()}"
            futures[seconds] = pool.submit(count_runs, servers, backend, seconds)
        counts = {seconds: future.result() for seconds, future in futures.items()}
    repeated = {at: [it for it, count in runs.items() if count > 1] for at, runs in counts.items()}
    for seconds, names in repeated.items():
        print(f"outage of {seconds} s: {len(counts[seconds])} tasks ran, repeated: {names}")
    return 1 if any(repeated.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
