"""The tasks of test_calls.py."""

import asyncio
import contextlib
import os
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

import raftq

app = raftq.App(
    token=os.environ.get("SUBMITTER_TOKEN"), defaults={"backoff": "1ms", "lease": "5m"}
)


@dataclass
class Label:
    number: int
    day: date


def note(path: Path, word: object) -> None:
    with open(path, "a") as file:
        file.write(f"{word}\n")


def everywhere(*functions: Any, **options: Any) -> list[Any]:
    return [
        app.task(function, name=function.__name__ + suffix, process=bool(suffix), **options)
        for function in functions
        for suffix in ("", "_in_process")
    ]


@app.task
def render(path: Path, number: int) -> Label:
    """Fails for a negative number, until the test has repaired it."""
    note(path, number)
    if number < 0 and not path.with_name("repaired").exists():
        raise ValueError("out of ink " + "é" * 200)
    return Label(number, date(2030, 1, 2))


@app.task
def square(number: int) -> int:
    return number * number


@app.task
def text(size: int) -> str:
    return "x" * size


def ships(path: Path, numbers: list[int]) -> list[Label]:
    job = raftq.current()
    first = job.call("first", render.prepare(path, job.attempt), timeout="1h")
    rest = job.call_all("rest", (render.prepare(path, it) for it in numbers), timeout="1h")
    assert all(type(label.day) is date for label in (first, *rest))
    return [first, *rest]


async def aships(path: Path, numbers: list[int]) -> list[Label]:
    job = raftq.current()
    first = await job.acall("first", render.prepare(path, job.attempt), timeout="1h")
    rest = await job.acall_all("rest", [render.prepare(path, it) for it in numbers], timeout="1h")
    assert all(type(label.day) is date for label in (first, *rest))
    return [first, *rest]


SHIPPING = everywhere(ships, aships)


@app.task
def squares(count: int) -> list[int]:
    return raftq.current().call_all("all", square.map(range(count)), timeout="1h")


@app.task
def nests(depth: int) -> int:
    return depth and 1 + raftq.current().call("deeper", nests.prepare(depth - 1), timeout="1h")


@app.task
def measures(size: int) -> int:
    job = raftq.current()
    result = job.call("text", text.prepare(size), timeout="1h")
    job.sleep("nap", "1d")
    return len(result)


def waits(path: Path, number: int, delay: str, timeout: str) -> int:
    child = render.options(delay=delay).prepare(path, number)
    return raftq.current().call("label", child, timeout=timeout).number


WAITING = everywhere(waits)


@app.task
def falls_back(path: Path, is_fatal: bool) -> list[str]:
    job = raftq.current()
    try:
        job.call("label", render.prepare(path, -1), timeout="1h")
    except raftq.ChildFailed as failure:
        job.step("fallback", note, path, "fallback")
        if is_fatal and not path.with_name("repaired").exists():
            raise raftq.Final("a later step failed") from None
        return [failure.job_id, failure.status, failure.error]
    return []


def misuse(job: raftq.Context, path: Path, case: str) -> object:
    child = render.prepare(path, 1)
    if case == "inside a step":
        return job.step("outer", lambda: job.call("a", child, timeout=60))
    if case == "used twice":
        job.sleep("a", 0)
    lists: dict[str, Any] = {
        "job_id": [render.options(job_id=job.id).prepare(path, 1)],
        "unique key": [child, render.options(unique="key").prepare(path, 1)],
        "without then": [child.then(child)],
        "or on_failure": [child.on_failure(child)],
        "one task.prepare": [render],
        "expected a list": child,
        "over 1000 children": [child] * 1001,
        "exceed the limit": [render.prepare(Path("x" * 800_000), 1)] * 3,
        "another App": [child, raftq.App().task(int_of).prepare()],
        "ZeroDivisionError": (render.prepare(path, 1 // it) for it in (1, 0)),
    }
    name = "" if case == "invalid name" else "a"
    timeout = "soon" if case == "invalid duration" else "1h"
    return job.call_all(name, lists.get(case, [child]), timeout=timeout)


def int_of() -> int:
    return 0


# The misuses that only a later attempt can notice.
CHANGES = "saved as a step", "a list of 0, and now has a list of 1"


def ignores(path: Path, case: str) -> None:
    job = raftq.current()
    if job.attempt == 1 and case in CHANGES:
        job.step("a", int) if "step" in case else job.call_all("a", [], timeout=60)
        raise raftq.RetryAfter(0)
    with contextlib.suppress(Exception):
        misuse(job, path, case)
    job.step("fallback", note, path, "fallback")


IGNORING = everywhere(ignores)


@app.task(retries=3)
async def races(path: Path, with_call: bool) -> None:
    job, late = raftq.current(), render.options(delay="1h").prepare(path, 1)
    first = job.acall("a", late, timeout="1d") if with_call else job.asleep("a", "1d")
    await asyncio.gather(first, job.acall("b", render.prepare(path, 2), timeout="1d"))


@app.task(queue="unserved")
def elsewhere() -> None:
    pass


@app.task
def calls_elsewhere(path: Path) -> None:
    job = raftq.current()
    try:
        job.call("away", elsewhere.prepare(), timeout="1h")
    except Exception:
        job.step("fallback", note, path, "fallback")
