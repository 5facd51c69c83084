"""Generates the programs of `waits.py`. The task `interpret_waits` runs their ops:

    step    runs a step whose first `fails` calls fail
    try     is like `step`, but runs its `ops` after a failure, and then fails if it `rethrows`.
            If it is `inside`, the step catches the error, and returns whether there was none.
    wait    waits for a signal, and adds its value to the result
    sleep   sleeps until it gets a signal
    loop    runs each of its `rounds` of ops, and saves a cursor. They add nothing to the result.
    race    runs two `branches` concurrently, each through its number of `helpers`. It then runs the
            step NAME-WINNER, and waits for the other branch.

The task appends these lines to JOB.events. It hangs after the line whose number is `hangs_at`.

    call NAME         a step's function has been called
    saved NAME        a step has returned
    got NAME VALUE    a wait or sleep has returned
    won NAME WINNER   a race has ended
    exit              the handler has ended
"""

from __future__ import annotations

import itertools
import random
from typing import Any, NamedTuple

Op = dict[str, Any]

# Where a program catches the errors of its steps, unless it has races.
KINDS = ("outside", "inside", "race")


class Program(NamedTuple):
    number: int
    kind: str
    ops: list[Op]
    # The names of all waits and sleeps, and of those whose signals are early in the mixed run.
    signals: list[str]
    mixture: list[str]
    # Whether it may go on after a failure, and then raise it.
    rethrows: bool


class Builder:
    def __init__(self, rng: random.Random, kind: str) -> None:
        self.rng, self.is_inside = rng, kind != "outside"
        self.names = (f"s{n}" for n in itertools.count())
        self.signals: list[str] = []
        self.rethrows = False

    def step(self, *fails: int) -> Op:
        return {"op": "step", "name": next(self.names), "fails": self.rng.choice(fails)}

    def wait(self) -> Op:
        self.signals.append(name := next(self.names))
        return {"op": self.rng.choice(["wait", "sleep"]), "name": name}

    def fallback(self, depth: int) -> Op:
        step, ops = self.step(0, 1, 1, 1, 2), self.ops(depth - 1, 0)
        ending = None if self.is_inside else self.rng.choice([None] * 4 + ["rethrow", "repeat"])
        ops += [step] if ending == "repeat" else []
        self.rethrows |= ending == "rethrow" and bool(ops)
        options = {"inside": self.is_inside, "rethrows": ending == "rethrow"}
        return {**step, "op": "try", "ops": ops, **options}

    def op(self, depth: int) -> Op:
        kind = self.rng.choice(["step", "wait", *(["try", "loop"] if depth else [])])
        if kind == "try":
            return self.fallback(depth)
        if kind == "loop":
            rounds = [self.ops(depth - 1, 1) for _ in range(2)]
            return {"op": "loop", "name": next(self.names), "rounds": rounds}
        return self.step(0, 0, 0, 1) if kind == "step" else self.wait()

    def ops(self, depth: int, least: int) -> list[Op]:
        return [self.op(depth) for _ in range(self.rng.randint(least, 2))]

    def race(self) -> Op:
        branches = self.rng.sample([[self.step(0)], [self.wait()]], 2)
        helpers = [self.rng.randrange(3) for _ in branches]
        return {"op": "race", "name": next(self.names), "branches": branches, "helpers": helpers}


def program(seed: str, number: int, has_races: bool) -> Program:
    """Returns the same program for the same arguments."""
    rng, kind = random.Random(f"{seed}/{number}"), KINDS[number % (2 + has_races)]
    builder = Builder(rng, kind)
    if kind == "race":  # The last step fails, so that even a run with early signals is replayed.
        ops = [*builder.ops(1, 0), builder.race(), *builder.ops(0, 0), builder.step(1)]
    else:
        ops = [*builder.ops(2, 0), builder.fallback(2), builder.wait(), *builder.ops(0, 0)]
    signals = builder.signals
    mixture = rng.sample(signals, len(signals) // 2)
    return Program(number, kind, ops, signals, mixture, builder.rethrows)
