"""The tasks of test_waits.py."""

import asyncio
import contextlib
import contextvars
import functools
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

import raftq

app = raftq.App(defaults={"retries": 0, "backoff": "1ms", "lease": "5m"})


@dataclass
class Approval:
    is_granted: bool
    day: date


def note(word: object) -> None:
    with open(raftq.current().arguments["path"], "a") as file:
        file.write(f"{word}\n")


@app.around_run
def trace(job: raftq.Context) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        note(f"raised:{type(error).__name__}")
        raise


@app.after_run
def count(job: raftq.Context, outcome: raftq.AttemptOutcome) -> None:
    note(":".join(filter(None, [outcome.status, outcome.waiting_for, outcome.error and "error"])))


def everywhere(*functions: Any, **options: Any) -> list[Any]:
    return [
        app.task(function, name=function.__name__ + suffix, process=bool(suffix), **options)
        for function in functions
        for suffix in ("", "_in_process")
    ]


def refunds(path: Path) -> Approval:
    job = raftq.current()
    job.step("hold", note, "held")
    try:
        return job.wait_for("approval", Approval, timeout="3d")
    except Exception:
        note("undone")
        raise


async def arefunds(path: Path) -> Approval:
    job = raftq.current()
    await job.astep("hold", asyncio.to_thread, note, "held")
    return await job.await_for("approval", Approval, timeout="3d")


def mails(path: Path) -> None:
    """Continues after any exception."""
    job = raftq.current()
    sent = job.cursor("sent", 0)
    for day in range(sent.value, 2):
        with contextlib.suppress(BaseException):
            job.sleep(f"day-{day}", "1d")
        with contextlib.suppress(BaseException):
            job.step(f"day-{day}", note, f"mail-{day}")
        with contextlib.suppress(BaseException):
            sent.save(day + 1)


def converts(path: Path) -> None:
    try:
        raftq.current().sleep("nap", "1d")
    except BaseException as error:
        raise raftq.Final("converted") from error


async def cancels(path: Path) -> None:
    job = raftq.current()
    sleep = asyncio.ensure_future(job.asleep("nap", "1d"))
    while not job.waiting_for and not sleep.done():
        await asyncio.sleep(0)
    sleep.cancel()


async def nests(path: Path) -> None:
    """The running step starts another one after the sleep was called."""
    job = raftq.current()

    async def outer() -> None:
        await asyncio.sleep(0.05)
        await job.astep("inner", asyncio.to_thread, note, job.waiting_for or "inner")

    await asyncio.gather(job.asleep("nap", "1d"), job.astep("outer", outer))


def waits_for_a_thread(path: Path) -> None:
    job, is_running = raftq.current(), threading.Event()

    def work() -> None:
        is_running.set()
        time.sleep(0.05)
        note(job.waiting_for or "inner")

    with ThreadPoolExecutor(1) as pool:
        variables = contextvars.copy_context()
        pool.submit(lambda: variables.run(lambda: job.step("work", work)))
        if job.attempt == 1:
            is_running.wait()
        job.sleep("nap", "1d")


def ignores(path: Path, name: str, duration: str) -> None:
    """Tries to continue after a wait that cannot be made."""
    job = raftq.current()

    def sleep() -> None:
        with contextlib.suppress(Exception):
            job.sleep(name, duration)

    with contextlib.suppress(BaseException):
        if name == "inside":
            job.step("outer", sleep)
        sleep()
        sleep()
    with contextlib.suppress(BaseException):
        job.step("mail", note, "mail")


async def aignores(path: Path, name: str, duration: str) -> None:
    job = raftq.current()
    while True:
        with contextlib.suppress(Exception):
            sleep = functools.partial(job.asleep, name, duration)
            await (job.astep("outer", sleep) if name == "inside" else sleep())


@app.task(process=True)
def crashes(path: Path) -> None:
    try:
        raftq.current().sleep("nap", "1d")
    except raftq.Suspended:
        os._exit(70)


@app.task(retries=1)
def fails_around_a_sleep(path: Path) -> None:
    job = raftq.current()
    if job.attempt > 1:
        job.sleep("nap", "1d")
    if job.attempt < 4:
        raise ConnectionError


def converses(path: Path) -> list[int]:
    job = raftq.current()
    with contextlib.suppress(raftq.WaitTimeout):  # Unread values are listed under this name too.
        job.wait_for("message", signal="message", timeout=0)
    return [job.wait_for(f"turn-{n}", int, signal="message", timeout="1d") for n in range(3)]


async def aconverses(path: Path) -> list[int]:
    job = raftq.current()
    return [await job.await_for(f"turn-{n}", int, signal="message", timeout="1d") for n in range(3)]


async def races(path: Path, duration: str) -> None:
    """Notes the winner in each attempt that gets past the race."""
    job = raftq.current()
    job.cursor("counted", 0).save(1)
    sleep = asyncio.ensure_future(job.asleep("limit", duration))
    step = asyncio.ensure_future(job.astep("work", asyncio.sleep, 0.05))
    done, _ = await asyncio.wait([step, sleep], return_when=asyncio.FIRST_COMPLETED)
    sleep.cancel()
    note("both" if len(done) > 1 else "step" if step in done else "sleep")
    await job.asleep("later", "1d")


async def asks(path: Path, failures: int) -> None:
    job = raftq.current()

    def ask() -> None:
        note("asked")
        if job.attempt <= failures:
            raise ConnectionError("no route")

    await asyncio.gather(job.astep("ask", asyncio.to_thread, ask), job.await_for("a", timeout="3d"))


REFUNDING = everywhere(refunds, arefunds)
MAILING = everywhere(mails)
EVADING = everywhere(converts, cancels)
IGNORING = everywhere(ignores, aignores)
NESTING = everywhere(nests, waits_for_a_thread)
CONVERSING = everywhere(converses, aconverses)
RACING = everywhere(races)
ASKING = everywhere(asks, retries=2)
