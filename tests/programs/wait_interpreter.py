"""Interprets the programs of `wait_generator.py`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import raftq


class Planned(Exception):
    pass


class Attempt:
    """A blocking attempt uses the blocking methods of its job, and so never yields."""

    def __init__(self, name: str, hangs_at: int, is_async: bool) -> None:
        self.job, self.path = raftq.current(), Path(f"{name}.events")
        self.hangs_at, self.is_async, self.hangs = hangs_at, is_async, False

    async def call(self, target: object, method: str, *args: Any, **options: Any) -> Any:
        if self.is_async:
            return await getattr(target, f"a{method}")(*args, **options)
        return getattr(target, method)(*args, **options)

    async def record(self, line: str) -> int:
        """Returns how often the job has recorded this line."""
        if not self.hangs:  # All branches hang, or the hang would decide a race.
            with self.path.open("a") as file:
                file.write(f"{line}\n")
        lines = self.path.read_text().splitlines()
        if len(lines) == self.hangs_at:
            self.hangs = True
            await asyncio.Event().wait() if self.is_async else threading.Event().wait()
        return lines.count(line)

    async def step(self, op: dict[str, Any]) -> bool:
        async def work() -> bool:
            succeeds = await self.record(f"call {op['name']}") > op["fails"]
            if not succeeds and not op.get("inside"):
                raise Planned("planned")
            return succeeds

        function = work if self.is_async else lambda: finish(work())
        succeeded = await self.call(self.job, "step", op["name"], function)
        await self.record(f"saved {op['name']}")
        return succeeded

    async def race(self, op: dict[str, Any]) -> None:
        ended: list[int] = []

        async def through(count: int, ops: list[Any]) -> None:
            await (asyncio.create_task(through(count - 1, ops)) if count else self.run(ops))

        async def branch(index: int) -> None:
            await through(op["helpers"][index], op["branches"][index])
            ended.append(index)
            if len(ended) == 1:
                await self.record(f"won {op['name']} {index}")
                await self.step({"name": f"{op['name']}-{index}", "fails": 0})

        await asyncio.gather(branch(0), branch(1))

    async def run(self, ops: list[Any]) -> list[str]:
        values = []
        for op in ops:
            kind, name = op["op"], op["name"]
            if kind == "step":
                await self.step(op)
            elif kind == "try":
                try:
                    succeeded = await self.step(op)
                except Planned:
                    values += await self.run(op["ops"])
                    if op["rethrows"]:
                        raise
                else:
                    values += [] if succeeded else await self.run(op["ops"])
            elif kind == "wait":
                values.append(await self.call(self.job, "wait_for", name, str, timeout="1d"))
                await self.record(f"got {name} {values[-1]}")
            elif kind == "sleep":
                await self.call(self.job, "sleep", name, "1d")
                await self.record(f"got {name} {name}")
            elif kind == "loop":
                cursor = await self.call(self.job, "cursor", name, 0)
                for each in op["rounds"][cursor.value :]:
                    await self.run(each)
                    await self.call(cursor, "save", cursor.value + 1)
            else:
                await self.race(op)
        return values

    async def handle(self, ops: list[Any]) -> list[str]:
        try:
            return await self.run(ops)
        finally:
            await self.record("exit")


def finish(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Runs a coroutine that never yields, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("a blocking attempt has yielded")


async def interpret_async(name: str, ops: list[Any], hangs_at: int) -> list[str]:
    return await Attempt(name, hangs_at, True).handle(ops)


def interpret_blocking(name: str, ops: list[Any], hangs_at: int) -> list[str]:
    return finish(Attempt(name, hangs_at, False).handle(ops))
