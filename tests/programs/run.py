#!/usr/bin/env python3
"""Runs generated programs in the task libraries, and checks their effects against six rules.

Run it with a Python that has msgpack, after `cargo build --bins --example program_interpreter` and
`npm ci && npm run build` in clients/node. To try a release, unpack its
tests/released/*/packages.tar.gz, and pass the directory as --packages.
"""

import argparse
import json
import os
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import generator
from checker import RULES, check, program_of

HERE = Path(__file__).resolve().parent
CLIENTS = HERE.parents[1] / "clients"
sys.path.append(str(HERE.parent / "support"))

from cluster import Cluster, Failure, end_on_signals, isolate, request, until  # noqa: E402

# The slots of each runtime's worker. A Python process is expensive to start.
SLOTS = {
    "python-thread": 32,
    "python-async": 32,
    "python-process": 8,
    "node": 48,
    "rust-async": 48,
    "rust-blocking": 32,
}

# Races between threads, and races in Rust, are not supported.
RACING = ("node", "python-async")

# A run has hung if it records no event for this long.
SILENCE_S = 150
POLL_S = 0.05
SHOWN_PER_RULE = 2


class Runtime(NamedTuple):
    name: str
    language: str
    submitter: list
    # Returns a worker's command line, given its slots and its grace period in milliseconds.
    worker: Callable[[int, int], list]
    env: dict


def existing(path):
    if not path.exists():
        sys.exit(f"{path} does not exist: see --help for how to build it")
    return str(path.resolve())


def runtime(name, options):
    language, _, kind = name.partition("-")
    env = {"PROGRAM_TASK_KIND": kind}
    if language == "python":
        env["PYTHONPATH"] = f"{existing((options.packages or CLIENTS) / 'python')}:{HERE}"

        def worker(slots: int, grace_ms: int) -> list:
            flags = ["--slots", slots, "--grace", f"{grace_ms}ms", "--log-level", "error"]
            return [sys.executable, "-m", "raftq", "worker", "interpreter:app", *flags]

        return Runtime(name, language, [sys.executable, HERE / "interpreter.py"], worker, env)
    if language == "node":
        package = options.packages / "node_modules/raftq" if options.packages else CLIENTS / "node"
        env["PROGRAM_NODE_PACKAGE"] = existing(options.node_package or package)
        command = ["node", HERE / "interpreter.mjs"]
    else:
        default = options.raftq.parent / "../debug/examples/program_interpreter"
        command = [existing(options.rust_interpreter or default)]
    return Runtime(name, language, command, lambda *limits: [*command, *limits], env)


class Recorder(Cluster):
    """A cluster with the file to which one runtime's interpreters append their events."""

    has_process_groups = True

    def __init__(self, binary, nodes, runtime):
        super().__init__(binary, nodes, flags=["--slots", "0", "--segment", "1MiB"])
        self.runtime, self.events, self.unread = runtime, [], b""
        self.env |= runtime.env | {"RUST_LOG": "warn"}
        # Otherwise each of many processes may compile the package again.
        self.env["PYTHONDONTWRITEBYTECODE"] = ""
        self.env.setdefault("PYTHONPYCACHEPREFIX", str(self.folder))
        path = self.folder / "events.jsonl"
        self.writer = self.enter_context(path.open("ab", buffering=0))
        self.reader = self.enter_context(path.open("rb"))

    def api(self, method, path, body=None):
        return until(f"{method} {path}", lambda: request(self.addr(1), method, path, body))

    def read_events(self):
        *lines, self.unread = (self.unread + self.reader.read()).split(b"\n")
        events = [json.loads(line) for line in lines]
        self.events += events
        return events


class Run(Recorder):
    """Feeds programs to one runtime's submitter, and deploys and cancels when they ask for it."""

    def __init__(self, binary, nodes, runtime, programs):
        super().__init__(binary, nodes, runtime)
        self.programs, self.heard = programs, time.monotonic()
        self.jobs = {job["name"]: job for each in programs for job in each.get("jobs", [])}
        self.workers, self.current, self.submitted = [], None, 0

    def start_worker(self):
        self.current = f"worker-{len(self.workers) + 1}"
        command = self.runtime.worker(SLOTS[self.runtime.name], generator.GRACE_MS)
        self.workers.append(self.start(self.current, *command, PROGRAM_WORKER=self.current))

    def stop_worker(self):
        event = {"event": "stop", "worker": self.current, "ms": time.time_ns() // 1_000_000}
        # Not the whole group, as with systemd's KillMode=mixed.
        os.kill(self.workers[-1].pid, signal.SIGTERM)
        self.writer.write(json.dumps(event).encode() + b"\n")

    def serve(self):
        """Does what the programs have asked for. Returns the unfinished jobs of each queue."""
        time.sleep(POLL_S)
        for event in self.read_events():
            self.heard = time.monotonic()
            if event["event"] == "submitted":
                self.submitted += 1
            elif event["event"] == "hang" and event["cancel"]:
                self.api("POST", "jobs:cancel", {"ids": [self.jobs[event["job"]]["id"]]})
            elif event["event"] == "deploy":
                marker = self.folder / f"{program_of(event)}.deployed"
                if event["worker"] == self.current and not marker.exists():
                    self.stop_worker()
                    self.start_worker()
                marker.touch()
        if self.workers[-1].has_exited():
            raise Failure(f"{self.current} has exited by itself")
        queues = self.api("GET", "queues")["queues"]
        unfinished = Counter({each["queue"]: each["pending"] + each["running"] for each in queues})
        if time.monotonic() - self.heard > SILENCE_S:
            raise Failure(f"no event for {SILENCE_S} s, with these jobs unfinished: {unfinished}")
        return unfinished

    def submit_all(self):
        """Keeps the worker busy, but not so busy that a retry waits long."""
        submitter = self.spawn("submitter", self.runtime.submitter, {}, stdin=subprocess.PIPE)
        waiting = deque(self.programs)
        with submitter.stdin as pipe:
            while waiting:
                unfinished = self.serve()["programs"]
                unsubmitted = len(self.programs) - len(waiting) - self.submitted
                room = SLOTS[self.runtime.name] - unfinished - unsubmitted
                for _ in range(min(room, len(waiting))):
                    pipe.write(json.dumps(waiting.popleft()).encode() + b"\n")
                pipe.flush()
        while not submitter.has_exited():
            self.serve()
        if code := submitter.exit_code():
            raise Failure(f"the submitter exited with {code}")

    def state(self, job):
        info = request(self.addr(1), "GET", f"jobs/{job['id']}")
        saved = self.api("GET", f"jobs/{job['id']}/checkpoints")["checkpoints"] if info else []
        status, error = (info["status"], info.get("error")) if info else ("missing", None)
        return {"status": status, "error": error or "", "steps": {each["name"] for each in saved}}

    def judge(self):
        self.start_nodes()
        self.api("PATCH", "queues/groups", {"limit_per_group": 1, "ordered": True})
        self.api("PATCH", "queues/keys", {"paused": True})
        self.start_worker()
        self.submit_all()
        self.api("PATCH", "queues/keys", {"paused": False})
        while any(self.serve().values()):
            pass
        self.stop_worker()
        for worker in self.workers:
            worker.exit_code(SILENCE_S)
        self.read_events()
        states = {name: self.state(job) for name, job in self.jobs.items()}
        return check(self.runtime.language, self.programs, self.events, states)


def repeat_command(name, options, number):
    words = [sys.executable, sys.argv[0], options.raftq, "--only", name, "--seed", options.seed]
    if options.deploy_trial:
        words += ["--deploy-trial", options.deploy_trial]
    else:
        # With its neighbours, whose deploys and context may have affected it.
        words += ["--first", number - number % generator.DECK, "--programs", generator.DECK]
    for option in ("nodes", "packages", "node_package", "rust_interpreter"):
        if value := getattr(options, option):
            words += [f"--{option.replace('_', '-')}", value]
    return shlex.join(map(str, words))


def describe_violations(run, verdict, options):
    name, programs = run.runtime.name, {each["number"]: each for each in run.programs}
    for rule, title in RULES.items():
        violations = [each for each in verdict.violations if each.rule == rule]
        if violations:
            count = len({each.program for each in violations})
            yield f"{name} FAILED rule {rule} ({title}) in {count} programs"
        for each in violations[: None if options.verbose else SHOWN_PER_RULE]:
            yield f"  seed {options.seed}, program {each.program}: {each.text}"
            yield f"    {json.dumps(programs[each.program]):.2000}"
            yield f"    repeat: {repeat_command(name, options, each.program)}"
            for event in run.events if options.verbose else []:
                if "job" in event and program_of(event) == each.program:
                    yield f"      {json.dumps(event)}"


def try_runtime(runtime, count, options):
    """Prints the results of one runtime, and returns whether it has passed."""
    name, started = runtime.name, time.monotonic()
    seed, has_races = f"{options.seed}/{name}", name in RACING
    if options.deploy_trial:
        programs = generator.deploy_trial(seed, options.deploy_trial)
    else:
        numbers = range(options.first, options.first + count)
        programs = [generator.program(seed, each, runtime.language, has_races) for each in numbers]
    with Run(existing(options.raftq), options.nodes, runtime, programs) as run:
        try:
            verdict = run.judge()
        except (Failure, BrokenPipeError) as failure:
            print(f"{name} FAILED with seed {options.seed}: {failure}\n{run.log_tails()}")
            return False
    deploys, faults = len(run.workers) - 1, list(describe_violations(run, verdict, options))
    if options.deploy_trial:
        facts = f"{len(programs)} jobs of {generator.TRIAL_STEPS} steps, {deploys} deploys, "
        facts += f"{verdict.requeued} attempts requeued, {verdict.repeated} steps repeated"
        neglected = [3] if verdict.requeued < generator.TRIAL_DEPLOYS else []
    else:
        counts = "/".join(str(len(each)) for each in verdict.exercised.values())
        facts = f"{len(programs)} programs, {deploys} deploys, rules exercised by {counts}"
        neglected = verdict.neglected_rules(len(programs), has_races)
    faults += [f"{name} FAILED: too few programs exercised rule {rule}" for rule in neglected]
    excused = ", ".join(f"{count} {why}" for why, count in sorted(verdict.excused.items()))
    summary = f"{name}: {facts}, {len(verdict.violations)} violations"
    summary += f"; {time.monotonic() - started:.0f} s; excused: {excused or 'nothing'}"
    print("\n".join([*faults, summary]), flush=True)
    return not faults


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("raftq", type=Path, help="the server's binary")
    add("--only", action="append", choices=["python", "rust", *SLOTS], help="default: all")
    add("--programs", type=int, default=150, help="per language, at least (default 150)")
    add("--first", type=int, default=0, help="the number of the first program")
    add("--seed", type=int, default=1)
    add("--deploy-trial", type=int, metavar="JOBS", help="run long jobs through ten deploys")
    add("--nodes", type=int, default=1, help="the size of each cluster (default 1)")
    add("--jobs", type=int, default=3, help="concurrent runtimes (default 3)")
    add("--packages", type=Path, help="has python/ and node_modules/raftq/; default: clients/")
    add("--node-package", type=Path, help="overrides --packages")
    add("--rust-interpreter", type=Path, help="default: in ../debug/examples, from the server")
    add("--verbose", action="store_true", help="print every violation, with its program's events")
    options = parser.parse_args()
    isolate()
    end_on_signals()
    names = [name for name in SLOTS if name.startswith(tuple(options.only or [""]))]
    runtimes = [runtime(name, options) for name in names]
    shares = Counter(each.language for each in runtimes)

    def passes(runtime):
        decks = -(-options.programs // (shares[runtime.language] * generator.DECK))
        return try_runtime(runtime, decks * generator.DECK, options)

    # Runtimes with few slots take longest.
    runtimes.sort(key=lambda each: SLOTS[each.name])
    with ThreadPoolExecutor(options.jobs) as pool:
        return int(not all(list(pool.map(passes, runtimes))))


if __name__ == "__main__":
    sys.exit(main())
