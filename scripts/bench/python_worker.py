#!/usr/bin/env python3
"""Measures a Python worker's work for each empty task. It needs msgpack.

`bytecodes` counts what the worker's threads execute, with one slot, so that no request is shared.
The counts are medians, and do not depend on the machine or its load. `cpu` compares the CPU time of
packages with that of the first, in paired rounds with ten slots.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import FrameType
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
RECORD = Path(__file__).with_name("python_bytecodes.txt")
VERSION = f"Python {sys.version_info.major}.{sys.version_info.minor}"
HEADER = """# Bytecodes per empty task, by thread: {}. Written by
# `python_worker.py bytecodes --record`. A commit that raises a count must say why.
"""

GROWTH_MAX = 0.05
COUNTED_JOBS = 200
TIMEOUT_S = 300
EXIT_SKIPPED = 77

# Each of these threads calls its function once for each job.
THREADS = {"_work": "handler", "reserve_body": "poller", "_report": "reporter"}


def trace_threads() -> dict[str, list[int]]:
    """Returns the counts of the threads that start from now on. Each job adds one to each list."""
    counts: dict[str, list[int]] = {name: [] for name in THREADS.values()}
    local = threading.local()

    def on_event(_frame: FrameType, event: str, _argument: object) -> Any:
        local.count += event == "opcode"
        return on_event

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        vars(local).setdefault("count", 0)
        if thread := THREADS.get(frame.f_code.co_name):
            counts[thread].append(local.count)
            local.count = 0
        frame.f_trace_opcodes = True
        return on_event

    threading.settrace(on_call)
    return counts


def work(measure: str, jobs: int) -> None:
    """Submits the jobs, runs them, and prints their cost."""
    raftq: Any = __import__("raftq")  # Each release has other types.
    app, times = raftq.App(), []

    def empty(number: int) -> None:
        return None

    def mark(is_last: bool) -> None:
        times.append(time.process_time())
        if is_last:
            os.kill(os.getpid(), signal.SIGTERM)

    marker = app.task(mark, queue="bench")
    marker.submit(False)
    app.task(empty, queue="bench").map(range(jobs)).submit()
    marker.submit(True)
    if measure == "cpu":
        app.work(slots=10)
        print(json.dumps((times[-1] - times[0]) / jobs * 1e6))
    else:
        counts = trace_threads()
        app.work(slots=1)
        print(json.dumps({name: statistics.median_low(each) for name, each in counts.items()}))


def run(binary: str, package: Path, measure: str, jobs: int) -> Any:
    sys.path.append(str(ROOT / "tests/support"))
    import cluster

    with cluster.Cluster(binary, 1) as nodes:
        nodes.start_nodes()
        nodes.cli("cluster", "limits", "--lease", "5m")  # A starved worker keeps its attempts.
        env = {**nodes.env, "PYTHONPATH": str(package.resolve())}
        command = [sys.executable, __file__, "work", measure, str(jobs)]
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_S)
    if done.returncode:
        sys.exit(f"the worker failed:\n{done.stderr}")
    return json.loads(done.stdout)


def check(counts: dict[str, int]) -> None:
    lines = RECORD.read_text().splitlines()
    if lines[0] != HEADER.format(VERSION).splitlines()[0]:
        print(f"{RECORD.name} has no counts for {VERSION}: use the version in its first line")
        sys.exit(EXIT_SKIPPED)
    recorded = dict(line.split() for line in lines if not line.startswith("#"))
    for name, count in counts.items():
        if count > int(recorded[name]) * (1 + GROWTH_MAX):
            sys.exit(
                f"the {name} thread has grown from {recorded[name]} to {count} bytecodes, which is "
                f"over {GROWTH_MAX:.0%}: remove work, or use --record and say why in the commit"
            )


def count_bytecodes(options: argparse.Namespace) -> None:
    counts = run(options.binary, options.package, "bytecodes", COUNTED_JOBS)
    table = "".join(f"{name:<9}{count:>6}\n" for name, count in counts.items())
    print(table, end="")
    if options.record:
        RECORD.write_text(HEADER.format(VERSION) + table)
    elif options.check:
        check(counts)


def compare_cpu(options: argparse.Namespace) -> None:
    times: dict[Path, list[float]] = {package: [] for package in options.packages}
    for number in range(options.rounds):
        for package in options.packages[:: -1 if number % 2 else 1]:
            times[package].append(run(options.binary, package, "cpu", options.jobs))
    for package, own in times.items():
        ratios = [it / first for it, first in zip(own, times[options.packages[0]])]
        print(
            f"{package}: {statistics.median(own):.0f} µs, {statistics.median(ratios):.2f} times "
            f"({min(ratios):.2f} to {max(ratios):.2f})"
        )


def main() -> None:
    if sys.argv[1:2] == ["work"]:
        return work(sys.argv[2], int(sys.argv[3]))
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    bytecodes, cpu = commands.add_parser("bytecodes"), commands.add_parser("cpu")
    for command, function in (bytecodes, count_bytecodes), (cpu, compare_cpu):
        command.add_argument("binary", help="the raftq of the node")
        command.set_defaults(function=function)
    bytecodes.add_argument("--package", type=Path, default=ROOT / "clients/python")
    action = bytecodes.add_mutually_exclusive_group()
    action.add_argument("--check", action="store_true", help=f"compare with {RECORD.name}")
    action.add_argument("--record", action="store_true", help=f"rewrite {RECORD.name}")
    cpu.add_argument("packages", type=Path, nargs="+", help="directories that contain raftq/")
    cpu.add_argument("--rounds", type=int, default=5)
    cpu.add_argument("--jobs", type=int, default=6000)
    options = parser.parse_args()
    options.function(options)


if __name__ == "__main__":
    main()
