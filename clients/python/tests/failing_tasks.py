"""The tasks of test_failures_in_cluster.py."""

import asyncio
import contextlib
from pathlib import Path
from typing import Any

import raftq

app = raftq.App(defaults={"retries": 0, "backoff": "1ms", "lease": "5m"})


def note(path: Path, word: str, failures: int = 0) -> None:
    with path.open("a") as file:
        file.write(f"{word}\n")
    if path.read_text().split().count(word) <= failures:
        raise ConnectionError(word)


def alerts(path: Path, asks: bool) -> None:
    job = raftq.current()
    try:
        job.step("store", note, path, "store", 1)
    except ConnectionError as error:
        job.step("alert", note, path, "alert")
        if asks:
            raise raftq.RetryAfter(0) from error
        raise


async def branches(path: Path) -> None:
    job = raftq.current()

    async def pay() -> None:
        try:
            await job.astep("card", asyncio.to_thread, note, path, "card", 9)
        except ConnectionError:
            await job.astep("invoice", asyncio.to_thread, note, path, "invoice")

    await asyncio.gather(pay())
    await job.asleep("nap", "10ms")


def gives_up(path: Path) -> None:
    def release() -> None:
        note(path, "release")
        raise raftq.Final("no seat")

    with contextlib.suppress(raftq.WaitTimeout):
        raftq.current().wait_for("paid", timeout=0)
        return
    raftq.current().step("release", release)


def fills_up(path: Path) -> None:
    """Leaves no room for a failure."""
    job = raftq.current()
    for number in range(16):
        job.step(str(number), str, "x" * 65_530)
    with contextlib.suppress(ValueError):
        job.step("card", int, "declined")
    job.step("invoice", note, path, "invoice")


def everywhere(function: Any, **options: Any) -> list[Any]:
    return [
        app.task(function, name=function.__name__ + suffix, process=bool(suffix), **options)
        for suffix in ("", "_in_process")
    ]


ALERTING = everywhere(alerts, retries=1)
BRANCHING = everywhere(branches, retries=1)
GIVING_UP = everywhere(gives_up)
FILLING_UP = everywhere(fills_up, retries=1)
