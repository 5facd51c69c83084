#!/usr/bin/env python3
"""Runs generated handlers with the newest release's libraries and today's, and compares them.

It also compares the programs of `waits.py` that catch their errors inside steps.

It needs what `run.py` needs. Rust is compared only with --released-rust, whose argument
`build-released.sh` builds.
"""

from __future__ import annotations

import argparse
import difflib
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import handlers
import wait_generator
import waits
from generator import LEASE_MS
from handlers import GATE, LATE_GATE, Program
from run import HERE, SILENCE_S, SLOTS, Recorder, Runtime, existing, runtime

sys.path.append(str(HERE.parent / "support"))

from cluster import Failure, Process, end_on_signals, isolate, until  # noqa: E402
from releases import NEWEST  # noqa: E402

# Each runtime's percentage of its language's programs, and how many of them share two deploys.
SHARES = {
    "python-process": (16, 16),
    "python-thread": (42, 112),
    "python-async": (42, 112),
    "node": (100, 208),
    "rust-async": (50, 128),
    "rust-blocking": (50, 128),
}

SHORT_GRACE_MS, ENDLESS_GRACE_MS = 100, 3_600_000

# A program runs again with the next timeout if a slow host made it time out away from its gate.
TIMEOUTS_S = (2, 6, 18, 54)

SHOWN_MAX = 3

# What each program did, by name, as lines of text.
Traces = dict[str, list[str]]


class Side(Recorder):
    """Runs programs with one version of one library."""

    def __init__(self, binary: str, library: Runtime) -> None:
        super().__init__(binary, 1, library)
        self.round_size = SHARES[library.name][1]
        self.serial = itertools.count(1)
        # The id of each program's latest job, which is also that job's name in the events.
        self.job_ids: dict[str, str] = {}
        self.by_job: dict[str, list[dict[str, Any]]] = defaultdict(list)

    def worker(self, grace_ms: int) -> Process:
        command = self.runtime.worker(2 * self.round_size, grace_ms)
        return self.start(f"worker-{next(self.serial)}", *command)

    def submit(self, programs: list[Program], timeout_s: int = 0) -> None:
        for each in programs:
            id = self.job_ids[each.name] = os.urandom(16).hex()
            is_rust = self.runtime.language == "rust"
            job = {
                "queue": "programs",
                "meta": {"task": each.task},
                "payload": json.dumps([id, each.ops] if is_rust else {"name": id, "ops": each.ops}),
                "retries": 1,
                "backoff": "0s",
                "lease": f"{LEASE_MS}ms",
                "kill-after": f"{each.kill_after_ms}ms",
            }
            if timeout_s:
                job["job-timeout"] = f"{timeout_s}s"
            self.api("PUT", f"jobs/{id}", job)

    def events_of(self, program: Program) -> list[dict[str, Any]]:
        for event in self.read_events():
            self.by_job[event["job"]].append(event)
        return self.by_job[self.job_ids[program.name]]

    def has(self, program: Program, kind: str) -> bool:
        return any(each["event"] == kind for each in self.events_of(program))

    def info(self, program: Program) -> dict[str, Any]:
        return self.api("GET", f"jobs/{self.job_ids[program.name]}")

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        until(what, condition, SILENCE_S, pause=0.1)

    def run_to_gates(self, programs: list[Program]) -> None:
        self.submit(programs)
        self.wait("all reach their gates", lambda: all(self.has(it, "gate") for it in programs))

    def open(self, programs: list[Program], *gates: handlers.Op) -> None:
        for program, gate in itertools.product(programs, gates):
            (self.folder / f"{self.job_ids[program.name]}.{gate['name']}").touch()

    def is_drained(self) -> bool:
        return not any(it["pending"] or it["running"] for it in self.api("GET", "queues")["queues"])

    def outlast_grace(self, programs: list[Program]) -> None:
        worker = self.worker(SHORT_GRACE_MS)
        # It runs no step, so its abort shows that the grace period has ended.
        task = "interpret_in_thread" if self.runtime.language == "python" else "interpret"
        witness = Program("witness", "grace", "handler", [GATE], task)
        self.run_to_gates([*programs, witness])
        os.kill(worker.pid, signal.SIGTERM)
        self.wait("the abort", lambda: self.has(witness, "exit") or worker.has_exited())
        self.open(programs, LATE_GATE)
        worker.exit_code(SILENCE_S)
        self.open([*programs, witness], GATE, LATE_GATE)

    def time_out(self, programs: list[Program]) -> None:
        def is_on_time(program: Program) -> bool:
            info = self.info(program)
            is_late = info["status"] == "failed" and "timed out" in info["error"]
            return self.has(program, "gate") and info["attempt"] <= 2 and not is_late

        for timeout_s in TIMEOUTS_S:
            self.submit(programs, timeout_s)
            self.wait("the jobs finish", self.is_drained)
            programs = [each for each in programs if not is_on_time(each)]
        if programs:
            raise Failure(f"program {programs[0].name} does not finish in its second attempt")

    def finish_within_grace(self, programs: list[Program], worker: Process) -> None:
        self.run_to_gates(programs)
        probe = os.urandom(16).hex()
        self.api("PUT", f"jobs/{probe}", {"queue": "programs", "payload": "", "in": "1h"})

        def is_stopping() -> bool:
            return "workers_stopping" in str(self.api("GET", f"jobs/{probe}/why"))

        os.kill(worker.pid, signal.SIGTERM)
        self.wait("the worker notices the signal", lambda: is_stopping() or worker.has_exited())
        self.api("POST", "jobs:cancel", {"ids": [probe]})
        self.open(programs, GATE)
        worker.exit_code(SILENCE_S)
        if not self.is_drained():
            successor = self.worker(ENDLESS_GRACE_MS)
            self.wait("the requeued jobs finish", self.is_drained)
            successor.stop(SILENCE_S)

    def run_round(self, programs: list[Program]) -> None:
        def having(*causes: str) -> list[Program]:
            return [each for each in programs if each.cause in causes]

        self.outlast_grace(having("grace"))
        worker = self.worker(ENDLESS_GRACE_MS)
        self.wait("the requeued jobs finish", self.is_drained)
        self.submit(having("nothing", "failure"))
        self.run_to_gates(having("cancel"))
        for each in having("cancel"):
            self.api("POST", "jobs:cancel", {"ids": [self.job_ids[each.name]]})
        self.time_out(having("timeout"))
        self.finish_within_grace(having("signal"), worker)

    def trace(self, program: Program) -> list[str]:
        id, info, lines = self.job_ids[program.name], self.info(program), []
        events = self.events_of(program)
        events = [it for it in events if it["event"] not in ("gate", "saved")]
        for is_step, run in itertools.groupby(events, lambda it: it["event"] in ("begin", "end")):
            keys = ("event", "name", "outcome")
            texts = [" ".join(it[key] for key in keys if it.get(key)) for it in run]
            # Parallel steps have no order.
            lines += sorted(texts) if is_step else texts
        saved = self.api("GET", f"jobs/{id}/checkpoints")["checkpoints"]
        fences = [str(it["fence"]) for it in events if it["event"] == "start"]
        for each in sorted(saved, key=lambda it: it["name"]):
            lines.append(f"run {fences.index(str(each['fence'])) + 1} saved {each['name']}")
        lines += sorted(f"left {path.suffix}" for path in (self.folder / "held").glob(f"{id}.*"))
        return [*lines, f"{info['status']} in attempt {info['attempt']}: {info['stdout']}"]


def run_side(binary: str, library: Runtime, programs: list[Program]) -> Traces:
    traces = {}
    with Side(binary, library) as side:
        (side.folder / "held").mkdir()
        side.start_nodes()
        for first in range(0, len(programs), side.round_size):
            batch = programs[first : first + side.round_size]
            side.run_round(batch)
            traces |= {each.name: side.trace(each) for each in batch}
    return traces


def differences_with_waits(
    name: str, count: int, options: argparse.Namespace, released: argparse.Namespace
) -> Iterator[str]:
    seed = f"{options.seed}/{name}"
    generated = (wait_generator.program(seed, number, False) for number in itertools.count())
    programs = list(itertools.islice((it for it in generated if it.kind == "inside"), count))

    def traces(version: argparse.Namespace) -> list[list[str]]:
        with waits.Site(existing(version.raftq), runtime(name, version)) as site:
            runs = site.run_timings(programs)
            return [[it for job in each for it in [*job.events(), job.result]] for each in runs]

    for each, old, new in zip(programs, traces(released), traces(options)):
        if old != new:
            title = f"{name} FAILED program {each.number} with waits, seed {options.seed}"
            lines = difflib.unified_diff(old, new, NEWEST.version, "today", lineterm="")
            yield "\n    ".join([f"{title}: {json.dumps(each.ops):.2000}", *lines])


def compare(name: str, options: argparse.Namespace, released: argparse.Namespace) -> bool:
    """Prints the differences of one runtime, and returns whether there are none."""
    started, binary = time.monotonic(), existing(options.raftq)
    count = -(-options.programs * SHARES[name][0] // 100)
    programs = [handlers.program(f"{options.seed}/{name}", number) for number in range(count)]
    with ThreadPoolExecutor(1) as pool:
        old_side = existing(released.raftq), runtime(name, released)
        reference = pool.submit(run_side, *old_side, programs)
        new, old = run_side(binary, runtime(name, options), programs), reference.result()
    faults = []
    for each in programs:
        if new[each.name] != old[each.name]:
            title = f"{name} FAILED program {each.name}, seed {options.seed}"
            title += f" ({each.cause} in a {each.place}): {json.dumps(each.ops):.2000}"
            sides = old[each.name], new[each.name], NEWEST.version, "today"
            faults.append("\n    ".join([title, *difflib.unified_diff(*sides, lineterm="")]))
    faults += differences_with_waits(name, count, options, released)
    summary = f"{name}: {2 * count} programs compared with {NEWEST.version}, "
    summary += f"{len(faults)} violations"
    lines = faults[: None if options.verbose else SHOWN_MAX]
    lines.append(f"{summary}; {time.monotonic() - started:.0f} s")
    print("\n".join(lines), flush=True)
    return not faults


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("raftq", type=Path, help="the server's binary")
    add("--only", action="append", choices=["python", "rust", *SLOTS], help="default: all")
    add("--programs", type=int, default=50, help="per language, at least (default 50)")
    add("--seed", type=int, default=1)
    add("--jobs", type=int, default=4, help="concurrent runtimes (default 4)")
    add("--packages", type=Path, help="has python/ and node_modules/raftq/; default: clients/")
    add("--node-package", type=Path, help="overrides --packages")
    add("--rust-interpreter", type=Path, help="default: in ../debug/examples, from the server")
    add("--released-rust", type=Path, help="the interpreter with the library of that release")
    add("--released-server", type=Path, help="that release's server; default: today's")
    add("--verbose", action="store_true", help="print every difference")
    options = parser.parse_args()
    isolate()
    end_on_signals()
    names = [name for name in SHARES if name.startswith(tuple(options.only or [""]))]
    if not options.released_rust and any(name.startswith("rust") for name in names):
        if options.only:
            parser.error("comparing Rust needs --released-rust")
        print("rust: skipped without --released-rust")
        names = [name for name in names if not name.startswith("rust")]
    with tempfile.TemporaryDirectory(prefix="raftq-") as folder:
        archive = NEWEST.folder / "packages.tar.gz"
        subprocess.run(["tar", "-xzf", archive, "-C", folder], check=True)
        os.environ.setdefault("PYTHONPYCACHEPREFIX", f"{folder}/bytecode")
        paths = {"packages": Path(folder), "rust_interpreter": options.released_rust}
        server = options.released_server or options.raftq
        released = argparse.Namespace(raftq=server, node_package=None, **paths)
        with ThreadPoolExecutor(options.jobs) as pool:
            return int(not all(list(pool.map(lambda it: compare(it, options, released), names))))


if __name__ == "__main__":
    sys.exit(main())
