"""The language of the programs that meet a failure. The files `tasks.*` interpret its ops.

A program's outside world is its *journal*, a file with one line for each event:

    card     an effect has happened
    card!    it was tried, and has failed
    |        the operator has retried the job
    x        the operator has cancelled the job
    ~c1      the worker has reached this crash, and hangs until it is killed

Loops are unrolled, so the interpreters need only `block` and `break`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

Op = dict[str, Any]
Ops = Sequence[Op]

RETRIED, CANCELLED, CRASH = "|", "x", "~"

# A wait that times out, and one that gets its answer.
SHORT_MS, LONG_MS = 100, 3_600_000

# What a `try` can catch. `declined` includes `expired`, which differs only in its attribute `code`.
# `http` has a response with a body, `slow` is a service's timeout, and `final` forbids a retry.
STEP_ERRORS = ("outage", "declined", "http", "slow", "final")
TIMEOUT, CHILD_FAILED = "timeout", "child"


class Fails(NamedTuple):
    """An effect fails in its first calls or, without `times`, until the operator's first retry."""

    times: int | None = None
    kind: str = "outage"


@dataclass(frozen=True)
class Program:
    ops: Ops
    fails: dict[str, Fails] = field(default_factory=dict)
    retries: int = 0
    # Whether the task lists `declined` among the errors that are never retried.
    is_declined_final: bool = False

    @property
    def task(self) -> str:
        return "replay_final_on" if self.is_declined_final else "replay"

    def argument(self, journal: str) -> dict[str, Any]:
        fails = {name: each._asdict() for name, each in self.fails.items()}
        return {"journal": journal, "fails": fails, "ops": self.ops}

    def constructs(self) -> set[str]:
        return {each.get("how", each["op"]) for each in all_ops(self.ops)}


def all_ops(ops: Ops) -> Iterator[Op]:
    for op in ops:
        yield op
        parts = [op.get(it) for it in ("body", "fallback", "handler", "otherwise", "cleanup")]
        for part in [*parts, *op.get("branches", ())]:
            yield from all_ops(part or ())


def do(name: str) -> Op:
    """An effect outside steps, unless a step's `body` has it."""
    return {"op": "do", "name": name}


def pause(ms: int) -> Op:
    return {"op": "pause", "ms": ms}


def crash(name: str) -> Op:
    """Hangs when the job first gets here."""
    return {"op": "crash", "name": CRASH + name}


def step(name: str, *body: Op, fallback: Ops | None = None) -> Op:
    """By default, a step has the effect of its name. With a `fallback`, it catches its own error,
    and returns whether the fallback must run."""
    return {"op": "step", "name": name, "body": body or [do(name)], "fallback": fallback}


def slow_step(name: str, ms: int) -> Op:
    return step(name, pause(ms), do(name))


def try_(
    *body: Op,
    catch: str | Sequence[str] = STEP_ERRORS,
    handler: Ops = (),
    otherwise: Ops = (),
    cleanup: Ops = (),
) -> Op:
    """The parts are those of Python's `try`, `except`, `else` and `finally`."""
    parts = {"body": body, "handler": handler, "otherwise": otherwise, "cleanup": cleanup}
    return {"op": "try", "catch": [catch] if isinstance(catch, str) else catch, **parts}


def _raise(how: str, counts: bool = False) -> Op:
    return {"op": "raise", "how": how, "counts": counts}


RETHROW = _raise("rethrow")
# A new ordinary error. In a handler, the caught error is its cause.
RAISE_ERROR = _raise("error")
RAISE_FINAL = _raise("final")
RETRY_AFTER = _raise("retry")


def retry_after_from_errors(counts: bool = False) -> Op:
    """Its cause is the one error that the attempt has caught, or a group of all of them."""
    return _raise("retry-from", counts)


def wait(name: str, ms: int = LONG_MS, signal: str | None = None) -> Op:
    return {"op": "wait", "name": name, "ms": ms, "signal": signal}


def expiring_wait(name: str, signal: str | None = None, until: str = RETRIED) -> Op:
    """Times out at once. If it starts after the event `until`, it leaves time for an answer."""
    return if_seen(until, [wait(name, LONG_MS, signal)], [wait(name, SHORT_MS, signal)])


def sleep(name: str) -> Op:
    return {"op": "sleep", "name": name, "ms": SHORT_MS}


def send(signal: str) -> Op:
    """Signals the job itself."""
    return {"op": "send", "name": signal}


def call(name: str, *child: Op, ms: int = LONG_MS) -> Op:
    return {"op": "call", "name": name, "branches": [child], "is_array": False, "ms": ms}


def call_all(name: str, *children: Ops) -> Op:
    return {**call(name), "branches": children, "is_array": True}


def cursor(name: str) -> Op:
    """Opens a cursor, whose first value is 0."""
    return {"op": "cursor", "name": name}


def save(name: str, value: int | None = None) -> Op:
    """Saves a cursor. By default, it adds 1."""
    return {"op": "save", "name": name, "value": value}


def _if(test: str, name: str, least: int, body: Ops, otherwise: Ops) -> Op:
    parts = {"body": body, "otherwise": otherwise}
    return {"op": "if", "test": test, "name": name, "least": least, **parts}


def if_seen(event: str, body: Ops, otherwise: Ops = ()) -> Op:
    """Tests whether the journal has this event, also as a failure."""
    return _if("seen", event, 0, body, otherwise)


def if_attempt(least: int, body: Ops, otherwise: Ops = ()) -> Op:
    return _if("attempt", "", least, body, otherwise)


def if_cursor(name: str, least: int, body: Ops, otherwise: Ops = ()) -> Op:
    return _if("cursor", name, least, body, otherwise)


def if_caught(*body: Op) -> Op:
    """Tests whether the attempt has caught any error."""
    return _if("caught", "", 0, body, ())


def if_code(code: str, body: Ops, otherwise: Ops) -> Op:
    """Tests an attribute of the caught error, which is the kind of its failure."""
    return _if("code", code, 0, body, otherwise)


def if_response(text: str, body: Ops, otherwise: Ops) -> Op:
    """Tests the body of the caught error's response, which is the kind of its failure."""
    return _if("response", text, 0, body, otherwise)


# Leaves the innermost loop, or else returns from the handler.
BREAK: Op = {"op": "break"}


def loop(*rounds: Ops) -> Op:
    return {"op": "block", "body": [op for each in rounds for op in each]}


def cursor_loop(name: str, *rounds: Ops) -> Op:
    """Runs the rounds from the value of an open cursor on, and saves it after each."""
    bodies = [[*each, save(name, n + 1)] for n, each in enumerate(rounds)]
    return loop([if_cursor(name, n + 1, [], body) for n, body in enumerate(bodies)])


def parallel(how: str, *branches: Ops, limit: int = 0) -> Op:
    """Runs branches concurrently, in one of these ways:

    all      fails at the first error. Rust joins all branches, as its manual says.
    settled  waits for all branches, and then raises the first error
    pool     is like `all`, with at most `limit` branches at a time
    later    starts the first branch, runs the second itself, and then awaits the first
    race     ends with the first branch to end, and cancels the other if the language can
    """
    return {"op": "parallel", "how": how, "branches": branches, "limit": limit}
