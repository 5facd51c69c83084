"""Runs a generated program once, as plain code, with no queue and no replay.

Two things make a step run again on the spot: a crash before its outcome is safe, and a failure at
which the job stops. The run finds those calls by trial, and starts afresh after each.
"""

from __future__ import annotations

from language import LONG_MS, TIMEOUT, Op, Ops, Program


class Raised(Exception):
    def __init__(self, kind: str) -> None:
        self.kind = kind


class Repeat(Exception):
    """The latest call must be made again."""


class Run:
    def __init__(self, program: Program, repeated: set[int], crashes: set[str]) -> None:
        self.program, self.repeated, self.crashes = program, repeated, crashes
        self.effects: list[str] = []
        # Whether the latest call is unfinished, or has failed and the job has not gone on.
        self.is_open = False

    def do(self, name: str) -> None:
        fails = self.program.fails[name]
        while True:
            has_failed = self.effects.count(f"{name}!") < (fails.times or 0)
            self.effects.append(f"{name}!" if has_failed else name)
            if len(self.effects) not in self.repeated:
                break
        self.is_open = True
        if has_failed:
            raise Raised(fails.kind)

    def try_(self, op: Op, caught: Raised | None) -> bool:
        try:
            has_left = self.run(op["body"], caught)
        except Raised as error:
            if error.kind not in op["catch"]:
                raise
            return self.run(op["handler"], error)
        return has_left or self.run(op["otherwise"], caught)

    def try_finally(self, op: Op, caught: Raised | None) -> bool:
        """A crash runs no cleanup."""
        try:
            has_left = self.try_(op, caught)
        except Raised:
            self.run(op["cleanup"], caught)
            raise
        self.run(op["cleanup"], caught)
        return has_left

    def apply(self, op: Op, caught: Raised | None) -> bool:
        """Returns whether the op leaves its loop."""
        kind = op["op"]
        if kind in ("step", "wait", "sleep", "cursor", "save"):
            self.is_open = False
        if kind == "do":
            self.do(op["name"])
        elif kind == "step":
            self.run(op["body"], None)
            self.is_open = False
        elif kind == "crash" and op["name"] not in self.crashes:
            self.crashes.add(op["name"])
            if self.is_open:
                self.repeated.add(len(self.effects))
                raise Repeat
        elif kind == "wait" and op["ms"] < LONG_MS:
            raise Raised(TIMEOUT)
        elif kind == "raise":
            assert caught
            raise caught
        elif kind == "try":
            return self.try_finally(op, caught)
        elif kind == "if":  # Without a replay, no cursor is ahead, and no wait starts again.
            return self.run(op["otherwise"], caught)
        elif kind == "block":
            self.run(op["body"], caught)
        return kind == "break"

    def run(self, ops: Ops, caught: Raised | None) -> bool:
        return any(self.apply(op, caught) for op in ops)


def ending(program: Program) -> str:
    """Returns the effects and the status. Each trial uses up a crash or a planned failure."""
    repeated: set[int] = set()
    crashes: set[str] = set()
    while True:
        run, status = Run(program, repeated, crashes), "completed"
        try:
            run.run(program.ops, None)
        except Repeat:
            continue
        except Raised:
            if run.is_open:
                repeated.add(len(run.effects))
                continue
            status = "failed"
        return f"{' '.join(run.effects)}: {status}"
