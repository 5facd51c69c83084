#!/usr/bin/env python3
"""Runs generated programs with their signals early, late and mixed. It needs what `run.py` needs.

The three runs must have the same effects and result. A race must have one winner in all attempts.
When the worker is killed at any event after a wait, only a running step may repeat.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import wait_generator
from generator import GRACE_MS
from run import HERE, RACING, SILENCE_S, SLOTS, Recorder, Runtime, existing, runtime
from wait_generator import Program

sys.path.append(str(HERE.parent / "support"))

from cluster import Failure, end_on_signals, isolate, until  # noqa: E402

# A job whose error offers this remedy has ended with a saved failure, so a retry cannot help.
REMEDY, GAVE_UP = "--redo", "failed for good"
ATTEMPTS_MAX = 100
DRIVERS = 4
# How many jobs hang in a worker when it is killed.
VICTIMS_MAX, PROCESS_VICTIMS_MAX = 200, 16
SHOWN_MAX = 3


class Job:
    """One run of a program. It has no retries, so the driver retries it."""

    def __init__(self, site: Site, program: Program, early: list[str], hangs_at: int = 0) -> None:
        self.site, self.program, self.early, self.hangs_at = site, program, early, hangs_at
        self.id, self.result = os.urandom(16).hex(), ""
        self.path = site.folder / f"{self.id}.events"

    def events(self) -> list[str]:
        return self.path.read_text().splitlines()

    def effects(self) -> list[str]:
        return [it for it in self.events() if it.startswith("call")] + [self.result]

    def send(self, name: str) -> None:
        self.site.api("POST", f"jobs/{self.id}:send", {"name": name, "value": name})

    def start(self) -> None:
        self.path.touch()
        payload = json.dumps({"name": self.id, "ops": self.program.ops, "hangs_at": self.hangs_at})
        job = {"queue": "programs", "meta": {"task": "interpret_waits"}, "payload": payload}
        options = {"in": "1h", "lease": "10m", "kill-after": "5m", "keep-output": "64KiB"}
        self.site.api("PUT", f"jobs/{self.id}", job | options)
        for name in self.early:
            self.send(name)
        self.site.api("POST", "jobs:run-now", {"ids": [self.id]})
        self.drive()

    def stopped(self) -> dict | None:
        if 0 < self.hangs_at <= len(self.events()):
            return {"status": "hanging"}
        info = self.site.api("GET", f"jobs/{self.id}")
        is_waiting = info["status"] == "pending" and info.get("waiting_for")
        return info if is_waiting or info["status"] in ("completed", "failed") else None

    def drive(self) -> None:
        """Signals and retries the job until it ends or hangs."""
        for _ in range(ATTEMPTS_MAX):
            info = until(f"program {self.program.number} stops", self.stopped, SILENCE_S)
            if info["status"] == "pending":
                self.send(info["waiting_for"]["name"])
            elif info["status"] == "failed" and REMEDY in info["error"]:
                self.result = GAVE_UP
                return
            elif info["status"] == "failed" and "planned" in info["error"]:
                self.site.api("POST", "jobs:retry", {"ids": [self.id]})
            else:
                self.result = f"{info['status']}: {info.get('error') or info.get('stdout')}"
                return
        raise Failure(f"program {self.program.number} does not end: {self.events()}")


class Site(Recorder):
    def __init__(self, binary: str, library: Runtime) -> None:
        super().__init__(binary, 1, library)
        self.slots = PROCESS_VICTIMS_MAX if library.name == "python-process" else VICTIMS_MAX
        self.start_nodes()
        self.start_worker()

    def start_worker(self) -> None:
        self.worker = self.start("worker", *self.runtime.worker(self.slots, GRACE_MS))

    def run_timings(self, programs: list[Program]) -> list[list[Job]]:
        """Returns the early, late and mixed runs of each program."""
        runs = [[Job(self, it, early) for early in (it.signals, [], it.mixture)] for it in programs]
        with ThreadPoolExecutor(DRIVERS) as pool:
            list(pool.map(Job.start, sum(runs, [])))
        return runs

    def run_through_kills(self, jobs: list[Job]) -> None:
        with ThreadPoolExecutor(DRIVERS) as pool:
            for first in range(0, len(jobs), self.slots):
                victims = jobs[first : first + self.slots]
                list(pool.map(Job.start, victims))
                self.replace_worker()
                for job in victims:
                    job.hangs_at = 0
                list(pool.map(Job.drive, victims))

    def replace_worker(self) -> None:
        names = {it["worker"] for it in self.api("GET", "jobs?status=running")["jobs"]}
        self.worker.kill()
        self.start_worker()
        for name in names:
            self.api("POST", f"workers/{name}:forget", {})


def faults_of_run(job: Job) -> Iterator[str]:
    saved, winners = set(), {}
    for kind, name, *value in (it.split() for it in job.events() if it != "exit"):
        if kind == "saved":
            saved.add(name)
        elif kind == "call" and name in saved:
            yield f"the saved step {name} ran again"
        elif kind == "got" and value != [name]:
            yield f"the wait {name} returned {value}"
        elif kind == "won" and winners.setdefault(name, value) != value:
            yield f"the race {name} had two winners"
    if not job.result.startswith(("completed", GAVE_UP) if job.program.rethrows else "completed"):
        yield f"the job is {job.result}"


def agree(runs: list[Job]) -> bool:
    return all(it.effects() == runs[0].effects() for it in runs)


def faults_of_timings(runs: list[Job]) -> Iterator[str]:
    for job in runs:
        yield from faults_of_run(job)
    if runs[0].program.kind != "race" and not agree(runs):
        yield "the effects depend on the timing"


def kill_points(late: Job) -> Iterator[tuple[int, str]]:
    """Yields the events from the end of the first wait on, with their numbers."""
    is_after_wait = False
    for number, event in enumerate(late.events(), 1):
        is_after_wait |= event.startswith("got")
        if is_after_wait:
            yield number, event


def faults_of_kill(job: Job, late: Job, event: str) -> Iterator[str]:
    yield from faults_of_run(job)
    if job.program.kind != "race" and not event.startswith("call") and not agree([job, late]):
        yield f"a kill after `{event}` changed the effects"


def try_runtime(name: str, options: argparse.Namespace) -> bool:
    """Prints the results of one runtime, and returns whether it has passed."""
    started, seed = time.monotonic(), f"{options.seed}/{name}"
    programs = [wait_generator.program(seed, n, name in RACING) for n in range(options.programs)]
    with Site(existing(options.raftq), runtime(name, options)) as site:
        runs = site.run_timings(programs)
        faults = [(text, each) for each in runs for text in set(faults_of_timings(each))]
        kills = [
            (Job(site, late.program, [], number), late, event)
            for _, late, _ in runs[: options.killed]
            for number, event in kill_points(late)
        ]
        site.run_through_kills([job for job, *_ in kills])
        faults += [(text, each[:1]) for each in kills for text in set(faults_of_kill(*each))]
        lines = []
        for text, jobs in faults[: None if options.verbose else SHOWN_MAX]:
            program = jobs[0].program
            lines += [f"{name} FAILED program {program.number}, seed {options.seed}: {text}"]
            lines += [f"    {json.dumps(program.ops):.2000}"]
            lines += [f"    early {it.early}: {', '.join(it.events())}" for it in jobs]
    races = Counter(each.kind for each in programs)["race"]
    summary = f"{name}: {len(programs)} programs with waits, "
    summary += f"{races} races, {len(kills)} kills, {len(faults)} violations"
    print("\n".join([*lines, f"{summary}; {time.monotonic() - started:.0f} s"]), flush=True)
    return not lines


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("raftq", type=Path, help="the server's binary")
    add("--only", action="append", choices=["python", "rust", *SLOTS], help="default: all")
    add("--programs", type=int, default=12, help="per runtime (default 12)")
    add("--killed", type=int, default=0, help="how many of them also run with kills (default 0)")
    add("--seed", type=int, default=1)
    add("--jobs", type=int, default=3, help="concurrent runtimes (default 3)")
    add("--packages", type=Path, help="has python/ and node_modules/raftq/; default: clients/")
    add("--node-package", type=Path, help="overrides --packages")
    add("--rust-interpreter", type=Path, help="default: in ../debug/examples, from the server")
    add("--verbose", action="store_true", help="print every violation")
    options = parser.parse_args()
    isolate()
    end_on_signals()
    names = [name for name in SLOTS if name.startswith(tuple(options.only or [""]))]
    with ThreadPoolExecutor(options.jobs) as pool:
        return int(not all(list(pool.map(lambda name: try_runtime(name, options), names))))


if __name__ == "__main__":
    sys.exit(main())
