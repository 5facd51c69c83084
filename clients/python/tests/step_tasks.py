"""The application of test_steps.py, test_workflow_actions.py and test_live_logs.py.

A task records its effects in a file, and waits for a file, so that it works in any process.
"""

import asyncio
import functools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any, Callable

import raftq
from support import until

app = raftq.App(defaults={"backoff": "1ms"})


@dataclass
class Receipt:
    day: date
    cents: tuple[int, int]


def note(path: Path, word: object) -> None:
    with path.open("a") as file:
        file.write(f"{word}\n")


def wait_for(path: Path, suffix: str) -> None:
    until(path.with_suffix(suffix).exists, f"the file {suffix}")


def everywhere(function: Any, **options: Any) -> list[Any]:
    """Declares a task that runs in the worker, and one that runs in a process."""
    name = f"{function.__name__}_in_process"
    return [app.task(function, **options), app.task(function, name=name, process=True, **options)]


@app.after_run
def note_outcome(job: raftq.Context, outcome: raftq.AttemptOutcome) -> None:
    if "path" in job.arguments:
        note(Path(job.arguments["path"]).with_suffix(".outcomes"), outcome.status)


def charge(path: Path, name: str) -> Receipt:
    note(path, name)
    return Receipt(date(2026, 1, 2), (1, 2))


async def acharge(path: Path, name: str) -> Receipt:
    return charge(path, name)


def resume(path: Path, failures: int) -> int:
    """Each attempt saves one more step and moves the cursor, and then fails."""
    job = raftq.current()
    day = job.cursor("day", date(2026, 1, 1))
    for number in range(day.value.day):
        receipt = job.step(str(number), charge, path, name=str(number))
        assert receipt == Receipt(date(2026, 1, 2), (1, 2))
    if day.value.day > failures:
        return job.attempt
    day.save(day.value.replace(day=day.value.day + 1))
    raise OSError("try again")


async def aresume(path: Path, failures: int) -> int:
    job = raftq.current()
    day = await job.acursor("day", date(2026, 1, 1))
    for number in range(day.value.day):
        receipt = await job.astep(str(number), acharge, path, name=str(number))
        assert receipt == Receipt(date(2026, 1, 2), (1, 2))
    if day.value.day > failures:
        return job.attempt
    await day.asave(day.value.replace(day=day.value.day + 1))
    raise OSError("try again")


def stall(path: Path) -> None:
    job = raftq.current()
    job.step("once", charge, path, "once")
    job.cursor("rows", 0).save(5)
    raise OSError("no progress")


def fail_in_step() -> None:
    job = raftq.current()
    job.step("fetch", int, "1")
    job.step("parse", int, "one")


def in_threads(path: Path) -> list[int]:
    job, barrier = raftq.current(), threading.Barrier(8)

    def square(number: int) -> int:
        barrier.wait(60)
        note(path, number)
        return number * number

    with ThreadPoolExecutor(8) as pool:
        squares = list(pool.map(lambda n: job.step(str(n), square, n), range(8)))
    assert job.attempt > 1
    return squares


async def in_coroutines(path: Path) -> list[int]:
    job = raftq.current()

    def square(number: int) -> int:
        note(path, number)
        return number * number

    steps = (job.astep(str(n), asyncio.to_thread, square, n) for n in range(8))
    squares = await asyncio.gather(*steps)
    assert job.attempt > 1
    return squares


def make_event() -> threading.Event:
    raise AssertionError("the step must not run")


def wrong_type() -> int:
    return "1"  # type: ignore[return-value]


def repeat_after_error(job: raftq.Context) -> object:
    try:
        job.step("a", lambda: 1 // 0)
    except ZeroDivisionError:
        return job.step("a", lambda: "second")
    return None


def change(job: raftq.Context, later: Callable[[], object]) -> object:
    if job.attempt > 1:
        return later()
    job.step("a", lambda: "text")
    raise raftq.RetryAfter(0)


def fill(job: raftq.Context, count: int, size: int) -> object:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda n: job.step(str(n), lambda: "x" * (size - 2)), range(count)))
    return job.step("last", int)


CASES: dict[str, Callable[[raftq.Context], object]] = {
    "twice": lambda job: [job.step("a", int), job.cursor("a", 0).value],
    "longest name": lambda job: job.step("é" * 64, int),
    "long name": lambda job: job.step("é" * 64 + "a", int),
    "control": lambda job: job.step("a\n", int),
    "largest value": lambda job: len(job.step("a", lambda: "x" * 65534)),
    "large value": lambda job: job.cursor("a", "").save("x" * 65535),
    "most bytes": lambda job: fill(job, 16, 65536),
    "most steps": lambda job: fill(job, 1000, 2),
    "no hint": lambda job: job.step("a", lambda: date.today()),
    "tuple": lambda job: repr(job.step("a", lambda: (1, 2))),
    "partial": lambda job: str(job.step("a", functools.partial(date, 2026, 1), 2)),
    "bad hint": lambda job: job.step("a", make_event),
    "wrong type": lambda job: job.step("a", wrong_type),
    "coroutine": lambda job: job.step("a", asyncio.sleep, 0),
    "error": repeat_after_error,
    "other kind": lambda job: change(job, lambda: job.cursor("a", 0)),
    "other type": lambda job: change(job, lambda: job.step("a", wrong_type)),
}


def run_case(name: str) -> Any:
    return CASES[name](raftq.current())


def pause(path: Path) -> int:
    """Waits inside its first step."""
    job = raftq.current()

    def first() -> int:
        note(path, "first")
        wait_for(path, ".go")
        note(path, "saving")
        return 1

    try:
        job.step("first", first)
    except raftq.AttemptEnded:
        note(path, "ended")
    job.step("second", note, path, "second")
    return job.attempt


@app.task
async def apause(path: Path) -> int:
    """Notes that the event loop runs while a save is waiting."""
    job = raftq.current()
    cursor = await job.acursor("rows", 0)
    note(path, "first")
    await asyncio.to_thread(wait_for, path, ".go")
    saves = asyncio.gather(job.astep("first", asyncio.sleep, 0), cursor.asave(1))
    await asyncio.sleep(0.1)
    note(path, "saving")
    await saves
    note(path, "second")
    return job.attempt


@app.task(tags=["other"], kill_after="1m")
def wind_down(path: Path) -> None:
    job = raftq.current()
    rows = job.cursor("rows", 0)

    def first() -> None:
        note(path, "first")
        until(job.cancelled, "the worker to stop")
        rows.save(7)

    job.step("first", first)
    job.step("second", note, path, "second")


def chat(path: Path) -> str:
    for word in ("one", "two"):
        print(word)
        wait_for(path, f".{word}")
    print("three")
    return "the result"


@app.task(process=True, retries=1)
def crash(path: Path) -> int:
    job = raftq.current()
    for number in range(3):
        job.step(str(number), note, path, number)
        if job.attempt == number + 1:
            os._exit(3)
    return job.attempt


@app.task
def check(number: int, gate: Path) -> int:
    if number == 0 and not raftq.current().step("open", gate.exists):
        raise raftq.Final("closed")
    if number == 1 and not gate.exists():
        raise raftq.Final("no such address")
    return number


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task
def double(number: int) -> int:
    return 2 * number


def deliver(path: Path, progresses: bool) -> None:
    job = raftq.current()
    note(path, job.attempt)
    job.cursor("unchanged", 0).save(0)
    if progresses and job.attempt >= 3:
        job.step("once", int)
    raise raftq.RetryAfter("1ms", "502", counts=True)


def mix_failures(path: Path) -> None:
    job = raftq.current()
    note(path, job.retries_left)
    if job.attempt in (1, 2, 3, 5):
        raise raftq.RetryAfter("1ms", counts=job.attempt > 2)
    raise OSError


MIXING = everywhere(mix_failures, retries=3)
DELIVERING = everywhere(deliver, retries=5)
RESUMING = [*everywhere(resume, retries=1), *everywhere(aresume, retries=1)]
STALLING = everywhere(stall, retries=1)
FAILING_IN_STEP = everywhere(fail_in_step)
PARALLEL = [*everywhere(in_threads, retries=1), *everywhere(in_coroutines, retries=1)]
RUNNING_CASES = everywhere(run_case, retries=3)
PAUSING = everywhere(pause)
CHATTING = everywhere(chat)
