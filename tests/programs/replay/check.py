#!/usr/bin/env python3
"""Checks that what a job has acted on never changes, in each library, test queue and the shell.

The programs of `table.py` must end as their rows say. Generated programs, with retries and killed
workers, must have the effects of one plain run. It needs what `../run.py` needs, and
`cargo build --example replay_tasks`.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE.parent), str(HERE.parents[1] / "support")]

import plain  # noqa: E402
import run  # noqa: E402
from cluster import Failure, end_on_signals, isolate  # noqa: E402
from language import CANCELLED, CRASH, RETRIED, Program  # noqa: E402
from queues import Node, Queue, ScriptNode, State, TestQueue  # noqa: E402
from random_programs import CRASHES_MAX, Generated, generate  # noqa: E402
from table import TABLE, Action, Answer, Cancel, Retry, Row, Says  # noqa: E402

CONCURRENT = {"all", "settled", "later", "race"}

# The constructs that each runtime lacks. Threads start in no fixed order, so they run only pools.
# `TestAttempt` runs no other job, and a script cannot name the cause of a delayed retry.
LACKS = {
    "shell": {*CONCURRENT, "pool", "retry-from", "crash"},
    "python-process": CONCURRENT,
    "python-thread": CONCURRENT,
    "python-async": set(),
    "node": set(),
    "rust-async": set(),
    "rust-blocking": set(),
    "stdio": {*CONCURRENT, "pool"},
    "python-thread-test": {*CONCURRENT, "crash"},
    "python-async-test": {"crash"},
    "node-test": {"crash"},
    "rust-async-test": {"crash", "call", "send"},
}

ACTIONS_MAX = 200
SHOWN_MAX = 3


def runtime(name: str, options: argparse.Namespace) -> run.Runtime:
    """Returns a runtime of `run.py` with this folder's interpreter."""
    if name == "shell":
        return run.Runtime(name, name, [], lambda *_: [], {})
    if name == "stdio":  # It follows the rules of the Rust library.
        command = [sys.executable, HERE / "stdio_tasks.py", run.existing(options.raftq)]
        return run.Runtime(name, "rust", [], lambda *limits: [*command, *limits], {})
    base = run.runtime(name.removesuffix("-test"), options)
    if base.language == "rust":
        return base
    if base.language == "node":
        command = ["node", HERE / "tasks.mjs"]
        return base._replace(submitter=command, worker=lambda *limits: [*command, *limits])

    def worker(*limits: int) -> list[object]:
        return ["tasks:app" if it == "interpreter:app" else it for it in base.worker(*limits)]

    env = base.env | {"PYTHONPATH": f"{base.env['PYTHONPATH']}:{HERE}"}
    return base._replace(submitter=[sys.executable, HERE / "tasks.py"], worker=worker, env=env)


class Job:
    """One run of a program."""

    def __init__(self, queue: Queue, program: Program) -> None:
        self.queue, self.journal = queue, queue.folder / f"{os.urandom(8).hex()}.journal"
        self.journal.touch()
        self.id = queue.submit(program, self.journal)

    def events(self) -> list[str]:
        return self.journal.read_text().split()

    def record(self, event: str) -> None:
        with self.journal.open("a") as file:
            file.write(f"{event}\n")

    def until(self, what: str, condition: Callable[[State], object]) -> State:
        def probe() -> State | None:
            return state if condition(state := self.queue.state(self.id)) else None

        return self.queue.until(what, probe)

    def ended(self) -> State:
        return self.until("the job ends", lambda it: it.has_ended)

    def is_waiting_for(self, name: str) -> bool:
        """Returns false if the job ends first."""
        state = self.until(f"a wait for {name}", lambda it: it.has_ended or it.waiting_for == name)
        return not state.has_ended

    def retry(self, how: Retry) -> None:
        self.record(RETRIED)
        self.queue.retry(self.id, how)


def matches(expected: str, actual: str) -> bool:
    """Events in braces may have any order."""
    (pattern, _, status), (journal, _, rest) = expected.partition(":"), actual.partition(":")
    events = journal.split()
    for group, single in re.findall(r"\{(.*?)\}|(\S+)", pattern):
        wanted = (group or single).split()
        if sorted(events[: len(wanted)]) != sorted(wanted):
            return False
        del events[: len(wanted)]
    return not events and rest == status


def act(job: Job, action: Action) -> str:
    """Returns a remark if the job's error lacks a text."""
    if isinstance(action, Answer) and job.is_waiting_for(action.signal):
        job.queue.send(job.id, action.signal)
    elif isinstance(action, Cancel) and job.is_waiting_for(action.name):
        job.queue.cancel(job.id)
        job.record(CANCELLED)
    elif isinstance(action, Retry) and job.ended().status != "completed":
        job.retry(action)
    elif isinstance(action, Says) and job.queue.runtime.language in action.languages:
        return "" if action.text in (job.ended().error or "") else f" without {action.text!r}"
    return ""


def run_row(queue: Queue, row: Row) -> tuple[str, str | None]:
    """Returns the job's ending and its error."""
    job = Job(queue, row.program)
    try:
        remarks = "".join([act(job, action) for action in row.operator])
        state = job.until("the job and its children end", lambda it: it.is_idle)
    except Failure as failure:
        return f"{' '.join(job.events())}: unfinished", str(failure)
    return f"{' '.join(job.events())}: {state.status}{remarks}", state.error


class GeneratedJob(Job):
    """Its operator answers each wait, and retries the job until a retry has no effect."""

    def __init__(self, queue: Queue, generated: Generated) -> None:
        super().__init__(queue, generated.program)
        self.answers, self.status, self.error = dict(generated.answers), "", None
        self.kills, self.effects_at_retry = 0, -1

    def effects(self) -> list[str]:
        return [it for it in self.events() if it != RETRIED and not it.startswith(CRASH)]

    def hangs(self) -> bool:
        return sum(it.startswith(CRASH) for it in self.events()) > self.kills

    def needs_answer(self, state: State) -> bool:
        if state.waiting_for not in self.answers:
            return False
        event = self.answers[state.waiting_for]
        if event is None:
            return True
        # The first state may be older than the event.
        has_happened = {event, f"{event}!"} & set(self.events())
        return bool(has_happened) and self.queue.state(self.id).waiting_for == state.waiting_for

    def drive(self) -> None:
        """Returns when the job hangs, or has its last status."""
        try:
            self.operate()
        except Failure as failure:
            self.status, self.error = "unfinished", f"{failure}: {self.queue.why(self.id)}"

    def operate(self) -> None:
        for _ in range(ACTIONS_MAX):
            state = self.until(
                "the job stops", lambda it: it.has_ended or self.hangs() or self.needs_answer(it)
            )
            if self.hangs():
                return
            if not state.has_ended:
                del self.answers[state.waiting_for]
                self.queue.send(self.id, state.waiting_for)
            elif state.status == "failed" and self.effects_at_retry < len(self.effects()):
                self.effects_at_retry = len(self.effects())
                self.retry(Retry())
            else:
                self.status, self.error = state.status, state.error
                return
        raise Failure(f"no end after {ACTIONS_MAX} answers and retries")


def run_generated(queue: Queue, programs: list[Generated]) -> list[GeneratedJob]:
    """Kills the worker only when each unfinished job hangs at a crash."""

    def start(generated: Generated) -> GeneratedJob:
        job = GeneratedJob(queue, generated)
        job.drive()
        return job

    with ThreadPoolExecutor(queue.drivers) as pool:
        jobs = list(pool.map(start, programs))
        for _ in range(CRASHES_MAX):
            if victims := [it for it in jobs if not it.status]:
                for each in victims:
                    each.kills += 1
                queue.replace_worker()
                list(pool.map(GeneratedJob.drive, victims))
    return jobs


@dataclass
class Report:
    name: str
    facts: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    # The ending of each program that the table marks as wrong.
    wrong: dict[str, str] = field(default_factory=dict)

    def differs(self, options: str, expected: str, actual: str, error: str | None) -> None:
        lines = [f"--only {self.name} {options}", f"expected {expected}", f"got {actual}"]
        self.faults.append("\n    ".join([*lines, f"{error:.500}"] if error else lines))


def check_table(queue: Queue, report: Report, options: argparse.Namespace) -> None:
    language, wanted = queue.runtime.language, options.row or TABLE
    names = [it for it in wanted if not TABLE[it].program.constructs() & LACKS[report.name]]
    with ThreadPoolExecutor(queue.drivers) as pool:
        results = list(pool.map(lambda name: run_row(queue, TABLE[name]), names))
    for name, (actual, error) in zip(names, results):
        row = TABLE[name]
        wrong = row.wrong and row.wrong.ending_in(language)
        expected = wrong or row.endings.get(language, row.ending)
        if not any(matches(it, actual) for it in expected.split(" or ")):
            report.differs(f"--row {name}", expected, actual, error)
        elif wrong:
            report.wrong[name] = expected
    skipped = len(wanted) - len(names)
    report.facts.append(f"{len(names)} programs of the table, {skipped} skipped")


def check_generated(queue: Queue, report: Report, options: argparse.Namespace) -> None:
    seed, has_crashes = f"{options.seed}/{report.name}", "crash" not in LACKS[report.name]
    numbers = range(options.first, options.first + options.programs)
    programs = [generate(seed, number, has_crashes) for number in numbers]
    jobs = []
    for first in range(0, len(programs), queue.slots):
        jobs += run_generated(queue, programs[first : first + queue.slots])
    for number, (program, _), job in zip(numbers, programs, jobs):
        expected = plain.ending(program)
        if f"{' '.join(job.effects())}: {job.status}" != expected:
            repeat = f"--no-table --seed {options.seed} --first {number} --programs 1"
            actual = f"{' '.join(job.events())}: {job.status}"
            report.differs(repeat, expected, actual, job.error)
    kills, retries = sum(it.kills for it in jobs), sum(it.events().count(RETRIED) for it in jobs)
    report.facts.append(f"{len(jobs)} generated, with {kills} crashes and {retries} manual retries")


def check(name: str, options: argparse.Namespace) -> Report:
    """Prints the results of one runtime."""
    report, started = Report(name), time.monotonic()
    kind = ScriptNode if name == "shell" else TestQueue if name.endswith("-test") else Node
    with kind(run.existing(options.raftq), runtime(name, options)) as queue:
        try:
            if not options.no_table:
                check_table(queue, report, options)
            if options.programs and not options.row:
                check_generated(queue, report, options)
        except Failure as failure:
            report.faults.insert(0, f"with seed {options.seed}: {failure}\n{queue.log_tails()}")
    shown = report.faults[: None if options.verbose else SHOWN_MAX]
    summary = ", ".join([*report.facts, f"{len(report.faults)} violations"])
    summary = f"{name}: {summary}; {time.monotonic() - started:.0f} s"
    print("\n".join([*(f"{name} FAILED: {it}" for it in shown), summary]), flush=True)
    return report


def print_wrong(reports: list[Report]) -> None:
    for name, row in TABLE.items():
        runtimes = defaultdict(list)
        for report in reports:
            if name in report.wrong:
                runtimes[report.wrong[name]].append(report.name)
        if row.wrong and runtimes:
            print(f"still wrong: {name}, because {row.wrong.reason}\n    wanted {row.ending}")
        for ending, names in runtimes.items():
            print(f"    got {ending} ({', '.join(names)})")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("raftq", type=Path, help="the server's binary")
    add("--only", action="append", choices=["python", "rust", *LACKS], help="default: all")
    add("--skip", action="append", choices=LACKS, default=[], help="omit this runtime")
    add("--row", action="append", choices=TABLE, metavar="NAME", help="run only these programs")
    add("--no-table", action="store_true", help="run only generated programs")
    add("--programs", type=int, default=20, help="generated ones, per runtime (default 20)")
    add("--first", type=int, default=0, help="the number of the first generated program")
    add("--seed", type=int, default=1)
    add("--jobs", type=int, default=3, help="concurrent runtimes (default 3)")
    add("--packages", type=Path, help="has python/ and node_modules/raftq/; default: clients/")
    add("--node-package", type=Path, help="overrides --packages")
    add("--rust-interpreter", type=Path, help="default: in ../debug/examples, from the server")
    add("--verbose", action="store_true", help="print every violation")
    options = parser.parse_args()
    options.rust_interpreter = options.rust_interpreter or (
        options.raftq.parent / "../debug/examples/replay_tasks"
    )
    isolate()
    end_on_signals()
    names = [it for it in LACKS if {it, it.split("-")[0]} & set(options.only or LACKS)]
    names = [it for it in names if it not in options.skip]
    with ThreadPoolExecutor(options.jobs) as pool:
        reports = list(pool.map(lambda name: check(name, options), names))
    print_wrong(reports)
    return int(any(it.faults for it in reports))


if __name__ == "__main__":
    sys.exit(main())
