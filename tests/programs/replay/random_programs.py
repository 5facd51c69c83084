"""Generates sequential programs with failing steps, waits, cursors and crashes."""

from __future__ import annotations

import itertools
import random
from typing import NamedTuple

from language import (
    BREAK,
    RETHROW,
    TIMEOUT,
    Fails,
    Op,
    Ops,
    Program,
    crash,
    cursor,
    cursor_loop,
    do,
    expiring_wait,
    loop,
    sleep,
    step,
    try_,
    wait,
)

DEPTH, CRASH_CHANCE = 2, 0.15

# After two crashes a job is a suspect, and a suspect that hung would keep all others from running.
CRASHES_MAX = 2


class Generated(NamedTuple):
    program: Program
    # The signals that the operator answers, each only once the journal has the given event.
    answers: dict[str, str | None]


class Builder:
    def __init__(self, rng: random.Random, has_crashes: bool) -> None:
        self.rng, self.has_crashes = rng, has_crashes
        self.numbers = itertools.count()
        self.crashes_left = CRASHES_MAX if has_crashes else 0
        self.fails: dict[str, Fails] = {}
        self.answers: dict[str, str | None] = {}

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.numbers)}"

    def crash(self) -> Ops:
        if not self.crashes_left or self.rng.random() > CRASH_CHANCE:
            return []
        self.crashes_left -= 1
        return [crash(self.name("c"))]

    def step(self, *failures: int) -> Op:
        name = self.name("s")
        kind = self.rng.choice(["outage", "outage", "declined", "final"])
        self.fails[name] = Fails(self.rng.choice(failures or (0, 0, 1, 2)), kind)
        return step(name, *self.crash(), try_(do(name), catch=(), cleanup=self.crash()))

    def wait(self) -> Op:
        if self.rng.random() < 0.5:
            return sleep(self.name("z"))
        self.answers[name := self.name("w")] = None
        return wait(name)

    def timeout(self, depth: int) -> Op:
        """If the timeout is reopened after the handler's first step, it gets a late answer."""
        name, first = self.name("t"), self.step()
        self.answers[name] = first["name"]
        expires = expiring_wait(name, until=first["name"])
        handler = [first, *self.ops(depth, 0)]
        return try_(expires, catch=TIMEOUT, handler=handler, otherwise=[self.step()])

    def fallback(self, depth: int) -> Op:
        body = [*self.ops(depth, 0), self.step(1, 1, 2)]
        handler = [*self.crash(), *self.ops(depth, 0), *self.rng.choice([[], [], [], [RETHROW]])]
        catch = self.rng.choice([{}, {}, {}, {"catch": "declined"}])
        return try_(*body, handler=handler, otherwise=self.ops(0, 0), **catch)

    def cleanup(self, depth: int) -> Op:
        """Its body has no wait, at which `finally` would run too."""
        return try_(self.step(0, 0, 0, 1), catch=(), cleanup=[self.step(), *self.ops(depth, 0)])

    def tries(self, _depth: int) -> Op:
        """Calls one or two steps in turn until one succeeds."""
        steps = [self.step(1, 2, 3, 4) for _ in range(self.rng.randint(1, 2))]
        # No failure records a count of immediate tries, so a crash or a replay can change it.
        is_immediate = len(steps) == 1 and not self.has_crashes and self.rng.random() < 0.5
        if is_immediate:
            return loop(*3 * [[try_(*steps, otherwise=[BREAK])]])

        def round_() -> Ops:
            calls = [try_(each, otherwise=[*self.ops(0, 0), BREAK]) for each in steps]
            return [*calls, *self.ops(0, int(len(steps) == 1))]

        return loop(round_(), round_(), round_())

    def cursor(self, depth: int) -> Op:
        name = self.name("n")
        return loop([cursor(name), cursor_loop(name, self.ops(depth, 1), self.ops(depth, 1))])

    def polling(self, _depth: int) -> Op:
        """Calls one step in each round of a cursor, until it succeeds."""
        name, poll = self.name("n"), self.step(1, 2, 3, 4)

        def round_() -> Ops:
            return [try_(poll, otherwise=[*self.ops(0, 0), BREAK]), *self.ops(0, 1)]

        return loop([cursor(name), cursor_loop(name, round_(), round_(), round_())])

    def op(self, depth: int) -> Op:
        if not depth or self.rng.random() < 0.3:
            return self.rng.choice([self.step, self.step, self.wait])()
        loops = [self.tries, self.cursor, self.polling]
        shapes = [self.fallback, self.fallback, self.timeout, self.cleanup, *loops]
        return self.rng.choice(shapes)(depth - 1)

    def ops(self, depth: int, least: int) -> Ops:
        count = self.rng.randint(least, 2 if depth else 1)
        return [op for _ in range(count) for op in (self.op(depth), *self.crash())]


def generate(seed: str, number: int, has_crashes: bool) -> Generated:
    """Returns the same program for the same arguments."""
    rng = random.Random(f"{seed}/{number}")
    builder = Builder(rng, has_crashes and number % 3 > 0)
    ops = [*builder.ops(DEPTH, 2), builder.wait(), builder.step()]
    return Generated(Program(ops, builder.fails, retries=rng.choice([0, 2])), builder.answers)
