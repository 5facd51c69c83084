"""Generates the programs of `compare.py`: steps inside what real handlers put around them.

They use the ops of `generator.py`, in which a step may have `ops` of its own, and these:

    lock         holds a lock file around its `ops`, and fails if the file exists
    transaction  has a row for each step that runs in its `ops`, and commits unless they fail
    directory    has a temporary file for each such step, and adds their names to the result
    undo         records an undo, with the type of the error, if its `ops` fail
    setting      adds a value that was set at import to the result
    gate         waits in attempt 1 until the file JOB.NAME exists. After an abort, it calls a step.
    scan         is a step that waits like a gate, but returns "partial" once an abort has set its
                 stop flag. It adds its value to the result.

A program is interrupted only while it waits at a gate, so its effects do not depend on timing.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from generator import KILL_AFTER_MS, Builder

Op = dict[str, Any]

GUARDS = ["lock", "transaction", "directory", "undo"]

# What interrupts a program, and where it is at that moment. After `signal`, the job finishes within
# the grace period. At `grace`, that period ends.
CASES = [
    ("nothing", "handler"),
    ("failure", "step"),
    ("signal", "handler"),
    ("signal", "step"),
    ("grace", "handler"),
    ("grace", "finishing step"),
    ("grace", "scan"),
    ("timeout", "scan"),
    ("timeout", "handler"),
    ("cancel", "step"),
    ("failure", "handler"),
    ("signal", "scan"),
    ("grace", "step"),
    ("timeout", "step"),
    ("cancel", "handler"),
    ("cancel", "scan"),
]

# For a step that never finishes. Half of this is the longest wait of a stopping worker.
STUCK_KILL_AFTER_MS = 10_000

GATE: Op = {"op": "gate", "name": "open"}
# The driver opens this one as soon as the grace period has ended.
LATE_GATE: Op = {"op": "gate", "name": "late"}
# A failed attempt's memory is not an effect. `checker.py` checks that it is freed.
FAIL: Op = {"op": "fail", "fails": 1, "checks_memory": False}


@dataclass(frozen=True)
class Program:
    name: str
    cause: str
    place: str
    ops: list[Op]
    task: str = "interpret"

    @property
    def kill_after_ms(self) -> int:
        is_stuck = self.cause == "grace" and self.place in ("step", "scan")
        return STUCK_KILL_AFTER_MS if is_stuck else KILL_AFTER_MS


class HandlerBuilder(Builder):
    def around(self, ops: list[Op]) -> Op:
        return {**self.step(0), "ops": ops}

    def guard(self, kind: str, ops: list[Op]) -> Op:
        return {"op": kind, "name": next(self.names), "ops": ops}

    def work(self, least: int = 0) -> list[Op]:
        choices = [
            lambda: self.step(0),
            lambda: self.step(5),
            lambda: self.cursor(2, 0),
            lambda: self.parallel([self.step(0)], [self.step(5)]),
            lambda: self.around([self.step(0)]),
            lambda: self.guard(self.rng.choice(GUARDS), [self.step(0)]),
        ]
        return [self.rng.choice(choices)() for _ in range(self.rng.randint(least, 1))]

    def interruption(self, cause: str, place: str) -> list[Op]:
        if place == "finishing step":
            return [self.around([LATE_GATE, *self.steps(2, ms=0)[1:]]), GATE]
        if place == "scan":
            return [{**GATE, "op": "scan"}]
        ops = {"nothing": [], "failure": [FAIL]}.get(cause, [GATE])
        for _ in range(self.rng.randint(1, 2) if place == "step" else 0):
            if self.rng.random() < 0.3:
                ops = [self.guard(self.rng.choice(GUARDS), ops)]
            ops = [self.around([*self.work(), *ops, *self.work()])]
        return ops


def program(seed: str, number: int) -> Program:
    """Returns the same program for the same arguments."""
    builder, (cause, place) = HandlerBuilder(seed, number, None), CASES[number % len(CASES)]
    ops = [*builder.interruption(cause, place), *builder.work(1)]
    for kind in builder.rng.sample(GUARDS, builder.rng.randint(1, len(GUARDS))):
        ops = [builder.guard(kind, [*builder.work(), *ops, *builder.work()])]
    ops.append({"op": "setting"})
    return Program(str(number), cause, place, ops)
