"""The tasks of test_calls.py."""

import asyncio
import contextlib
import os
import time
import uuid
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any
from unittest import mock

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
    first = job.call("first", render.prepare(path, 1), timeout="1h")
    rest = job.call_all("rest", (render.prepare(path, it) for it in numbers), timeout="1h")
    assert all(type(label.day) is date for label in (first, *rest))
    return [first, *rest]


async def aships(path: Path, numbers: list[int]) -> list[Label]:
    job = raftq.current()
    first = await job.acall("first", render.prepare(path, 1), timeout="1h")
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


@app.task
def delegates(path: Path) -> list[str]:
    return raftq.current().call("inner", falls_back.prepare(path, True), timeout="1h")


def misuse(job: raftq.Context, path: Path, case: str) -> object:
    child = render.prepare(path, 1)
    if case == "inside a step":
        return job.step("outer", lambda: job.call("a", child, timeout=60))
    if case == "used twice":
        job.sleep("a", 0)
    lists: dict[str, Any] = {
        "job_id": [render.options(job_id=job.id).prepare(path, 1)],
        "unique=None": [child, render.options(unique="key").prepare(path, 1)],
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


@app.task(queue="foreign")
def negate(number: int) -> int:
    if not number:
        raise ValueError("zero has no sign")
    return -number


@app.task
def calls_foreign(numbers: list[int]) -> list[int]:
    job = raftq.current()
    return [job.call(f"n{it}", negate.prepare(it), timeout="1h") for it in numbers]


def rotated(numbers: list[int]) -> list[int]:
    shift = raftq.current().attempt % len(numbers)
    return numbers[shift:] + numbers[:shift]


def rotates(numbers: list[int]) -> list[list[int]]:
    """The order changes while the call is open, when it ends, and when it is replayed."""
    job, items = raftq.current(), rotated(numbers)
    results = job.call_all("all", square.map(items), timeout="1h")
    job.call("one", square.prepare(1), timeout="1h")
    return sorted(map(list, zip(items, results)))


async def arotates(numbers: list[int]) -> list[list[int]]:
    job, items = raftq.current(), rotated(numbers)
    results = await job.acall_all("all", square.map(items), timeout="1h")
    await job.acall("one", square.prepare(1), timeout="1h")
    return sorted(map(list, zip(items, results)))


ROTATING = everywhere(rotates, arotates)


@app.task
def upper(word: str) -> str:
    return word.upper()


@app.task(queue="sets")
def labels(path: Path, names: list[str]) -> dict[str, str]:
    todo = list(set(names))
    note(path, "".join(todo))
    return dict(zip(todo, raftq.current().call_all("all", upper.map(todo), timeout="1h")))


@app.task(retries=3)
def changes(path: Path, first_changed_attempt: int) -> None:
    job = raftq.current()
    numbers = [1, 2, 3] if job.attempt < first_changed_attempt else [3, 4, 1]
    with contextlib.suppress(Exception):
        job.call_all("all", square.map(numbers), timeout="1h")
    job.call("one", square.prepare(1), timeout="1h")
    job.step("fallback", note, path, "fallback")


@app.task
def passes_fresh_id() -> str:
    return raftq.current().call("id", upper.prepare(uuid.uuid4().hex), timeout="1h")


def described(results: list[Any]) -> list[Any]:
    return [
        [it.job_id, it.status, it.error[:22]] if isinstance(it, raftq.ChildFailed) else it.number
        for it in results
    ]


def settles(path: Path, numbers: list[int]) -> list[Any]:
    job, children = raftq.current(), [render.prepare(path, it) for it in numbers]
    results = job.call_all("all", children, timeout="1h", return_exceptions=True)
    job.call("one", square.prepare(1), timeout="1h")
    return described(results)


async def asettles(path: Path, numbers: list[int]) -> list[Any]:
    job, children = raftq.current(), [render.prepare(path, it) for it in numbers]
    results = await job.acall_all("all", children, timeout="1h", return_exceptions=True)
    await job.acall("one", square.prepare(1), timeout="1h")
    return described(results)


SETTLING = everywhere(settles, asettles)


@app.task
def settles_late(path: Path, timeout: str) -> list[Any]:
    children = [render.options(delay="1d").prepare(path, 1)]
    job = raftq.current()
    return described(job.call_all("all", children, timeout=timeout, return_exceptions=True))


def pages(sizes: list[int]) -> list[int]:
    job = raftq.current()
    first = job.call("first", text.prepare(3), timeout="1h")
    rest = job.call_all("rest", text.map(sizes), timeout="1h")
    last = job.call("last", text.prepare(4), timeout="1h")
    job.call("one", square.prepare(1), timeout="1h")
    return [len(it) for it in (first, *rest, last)]


PAGING = everywhere(pages)


@app.task
def counts_requests(calls: int) -> list[int]:
    """Returns how many reads and calls its last attempt has made."""
    job, store = raftq.current(), raftq.current()._store
    with mock.patch.object(store, "read_calls", wraps=store.read_calls) as reads:
        with mock.patch.object(store, "call", wraps=store.call) as writes:
            for it in range(calls):
                assert job.call(f"n{it}", square.prepare(it), timeout="1h") == it * it
    return [reads.call_count, writes.call_count]


@app.task
def descends(path: Path, depth: int, number: int, delay: str = "0s") -> None:
    job = raftq.current()
    if depth:
        job.call("down", descends.prepare(path, depth - 1, number, delay), timeout="2d")
    else:
        leaves = [render.prepare(path, 5), render.options(delay=delay).prepare(path, number)]
        job.call_all("down", leaves, timeout="2d")


def is_over() -> bool:
    """Lets a task wait for its cancel without learning of it."""
    return raftq.current()._is_over()


def charge(path: Path, looks: bool) -> str:
    note(path, "started")
    while not (raftq.current().cancelled() if looks else is_over()):
        raftq.current().progress(50)
        time.sleep(0.01)
    raftq.current().progress(100)
    return "half" if looks else "card"


async def acharge(path: Path, looks: bool) -> str:
    """A coroutine that blocks cannot be interrupted."""
    if not looks:
        return charge(path, looks)
    note(path, "started")
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    return "half"


def charge_in_step(path: Path, looks: bool) -> str:
    with contextlib.suppress(raftq.AttemptEnded):
        return raftq.current().step("charge", charge, path, looks)
    return "half"


CHARGING = everywhere(charge, acharge, kill_after="1m")
app.task(charge, name="charge_elsewhere", queue="unserved")
CHARGING_IN_STEP = everywhere(charge_in_step, kill_after="1m")


@app.task
def collects(path: Path, task: str, looks: bool, timeout: str) -> str:
    try:
        child = app.tasks[task].prepare(path, looks)
        return str(raftq.current().call("card", child, timeout=timeout))
    except (raftq.WaitTimeout, raftq.ChildFailed):
        return "invoice"


@app.task
def hoards(path: Path, timeout: str) -> None:
    """A full cluster soon purges finished jobs, so this notes its results."""
    children = [length.prepare("x" * 1000)] * 125
    note(path, sum(raftq.current().call_all("all", children, timeout=timeout)))


@app.task(queue="hoarded")
def length(word: str) -> int:
    return len(word)


@app.task(queue="levels")
def needs_level(path: Path) -> int:
    job = raftq.current()
    try:
        return job.call("a", square.options(queue="levels").prepare(3), timeout="1h")
    except Exception:
        job.step("fallback", note, path, "fallback")
        return 0
