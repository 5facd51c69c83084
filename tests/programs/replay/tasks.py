"""Interprets the programs of `language.py`. As a script, it serves `queues.TestQueue`."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import json
import logging
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import raftq
from language import RETRIED, SHORT_MS, Op, Ops
from wait_interpreter import finish

KIND = os.environ["PROGRAM_TASK_KIND"]
IS_ASYNC = KIND == "async"

app = raftq.App(name="replay", queue="programs", timeout=50, defaults={"lease": "2m"})


class Declined(Exception):
    def __init__(self, code: str) -> None:
        super().__init__(f"planned {code}")
        self.code = code


class HttpError(Exception):
    def __init__(self) -> None:
        super().__init__("planned http")
        self.response = SimpleNamespace(status_code=402, body=b"http")


class Fatal(raftq.Final):
    pass


STEP_ERRORS = {
    "outage": ConnectionError,
    "declined": Declined,
    "http": HttpError,
    "slow": TimeoutError,
    "final": Fatal,
}
CLASSES = {**STEP_ERRORS, "timeout": raftq.WaitTimeout, "child": raftq.ChildFailed}


def planned(kind: str) -> Exception:
    if kind in ("declined", "expired"):
        return Declined(kind)
    return HttpError() if kind == "http" else CLASSES[kind](f"planned {kind}")


class Attempt:
    """Each method that runs ops returns whether they leave their loop. A blocking attempt uses the
    blocking methods of its job, and so never yields."""

    def __init__(self, journal: str, fails: dict[str, Any]) -> None:
        self.job, self.journal, self.fails = raftq.current(), Path(journal), fails
        self.cursors: dict[str, Any] = {}
        self.errors: list[Exception] = []

    async def use(self, target: object, method: str, *args: Any, **options: Any) -> Any:
        if IS_ASYNC:
            return await getattr(target, f"a{method}")(*args, **options)
        return getattr(target, method)(*args, **options)

    def count(self, event: str) -> int:
        return self.journal.read_text().split().count(event)

    def record(self, event: str) -> None:
        with self.journal.open("a") as file:
            file.write(f"{event}\n")

    def do(self, name: str) -> None:
        plan = self.fails.get(name, {"times": 0})
        times = plan["times"]
        if not self.count(RETRIED) if times is None else self.count(f"{name}!") < times:
            self.record(f"{name}!")
            raise planned(plan["kind"])
        self.record(name)

    async def step(self, op: Op) -> bool:
        async def work() -> bool:
            with contextlib.suppress(*STEP_ERRORS.values() if op["fallback"] else ()):
                await self.run(op["body"])
                return True
            return False

        function = work if IS_ASYNC else lambda: finish(work())
        has_succeeded = await self.use(self.job, "step", op["name"], function)
        return not has_succeeded and await self.run(op["fallback"])

    async def try_(self, op: Op, caught: Any) -> bool:
        try:
            has_left = await self.run(op["body"], caught)
        except tuple(CLASSES[it] for it in op["catch"]) as error:
            self.errors.append(error)
            return await self.run(op["handler"], error)
        else:
            return has_left or await self.run(op["otherwise"], caught)
        finally:
            await self.run(op["cleanup"], caught)

    def raise_(self, op: Op, caught: Any) -> None:
        retry = raftq.RetryAfter(SHORT_MS / 1000, counts=op["counts"])
        how = op["how"]
        if how == "rethrow":
            raise caught
        if how == "error":
            raise RuntimeError("the program has failed") from caught
        if how == "final":
            raise raftq.Final("the program has given up") from None
        if how == "retry":
            raise retry from None
        first, *others = self.errors
        raise retry from (builtins.ExceptionGroup("several", self.errors) if others else first)

    def holds(self, op: Op, caught: Any) -> bool:
        name = op["name"]
        return {
            "seen": lambda: self.count(name) + self.count(f"{name}!") > 0,
            "attempt": lambda: self.job.attempt >= op["least"],
            "cursor": lambda: self.cursors[name].value >= op["least"],
            "caught": lambda: bool(self.errors),
            "code": lambda: caught.code == name,
            "response": lambda: caught.response.body == name.encode(),
        }[op["test"]]()

    async def call(self, op: Op) -> None:
        children = [replay.prepare(str(self.journal), self.fails, it) for it in op["branches"]]
        method, target = ("call_all", children) if op["is_array"] else ("call", children[0])
        await self.use(self.job, method, op["name"], target, timeout=op["ms"] / 1000)

    async def parallel(self, op: Op) -> bool:
        branches = op["branches"]
        if not IS_ASYNC:
            with ThreadPoolExecutor(op["limit"]) as pool:
                return any(list(pool.map(lambda ops: finish(self.run(ops)), branches)))
        how = op["how"]
        if how == "all":
            await asyncio.gather(*map(self.run, branches))
        elif how == "settled":
            for result in await asyncio.gather(*map(self.run, branches), return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
        elif how == "pool":
            semaphore = asyncio.Semaphore(op["limit"])

            async def limited(ops: Ops) -> None:
                async with semaphore:
                    await self.run(ops)

            await asyncio.gather(*map(limited, branches))
        elif how == "later":
            later = asyncio.ensure_future(self.run(branches[0]))
            await self.run(branches[1])
            await later
        elif how == "race":
            tasks = [asyncio.ensure_future(self.run(it)) for it in branches]
            done, others = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for each in others:
                each.cancel()
            return any(each.result() for each in done)
        return False

    async def apply(self, op: Op, caught: Any) -> bool:
        name, seconds = op.get("name", ""), op.get("ms", 0) / 1000
        kind = op["op"]
        if kind == "do":
            self.do(name)
        elif kind == "pause":
            await asyncio.sleep(seconds) if IS_ASYNC else time.sleep(seconds)
        elif kind == "crash" and not self.count(name):
            self.record(name)
            await asyncio.Event().wait() if IS_ASYNC else threading.Event().wait()
        elif kind == "step":
            return await self.step(op)
        elif kind == "try":
            return await self.try_(op, caught)
        elif kind == "raise":
            self.raise_(op, caught)
        elif kind == "wait":
            await self.use(self.job, "wait_for", name, timeout=seconds, signal=op["signal"])
        elif kind == "sleep":
            await self.use(self.job, "sleep", name, seconds)
        elif kind == "send":
            await self.use(app.job(self.job.id), "send", name, True)
        elif kind == "call":
            await self.call(op)
        elif kind == "cursor":
            self.cursors[name] = await self.use(self.job, "cursor", name, 0)
        elif kind == "save":
            cursor = self.cursors[name]
            await self.use(cursor, "save", op["value"] or cursor.value + 1)
        elif kind == "if":
            return await self.run(op["body" if self.holds(op, caught) else "otherwise"], caught)
        elif kind == "block":
            await self.run(op["body"], caught)
        elif kind == "parallel":
            return await self.parallel(op)
        return op["op"] == "break"

    async def run(self, ops: Ops, caught: Any = None) -> bool:
        for op in ops:
            if await self.apply(op, caught):
                return True
        return False


async def interpret_async(journal: str, fails: dict[str, Any], ops: list[Any]) -> None:
    await Attempt(journal, fails).run(ops)


def interpret_blocking(journal: str, fails: dict[str, Any], ops: list[Any]) -> None:
    finish(Attempt(journal, fails).run(ops))


def declare(name: str, **options: Any) -> Any:
    interpret = interpret_async if IS_ASYNC else interpret_blocking
    return app.task(name=name, process=KIND == "process", **options)(interpret)


replay = declare("replay")
declare("replay_final_on", final_on=Declined)


class Server:
    """Responds to the requests of `queues.TestQueue`, with a new test queue for each job."""

    def __init__(self) -> None:
        self.stack = contextlib.ExitStack()

    def submit(self, task: str, argument: dict[str, Any], retries: int) -> None:
        self.stack.close()
        self.queue = self.stack.enter_context(app.testing())
        self.job = app.tasks[task].options(retries=retries, backoff=0).submit(**argument)

    def state(self) -> dict[str, Any]:
        self.queue.run(SHORT_MS / 1000, check=False)
        info = self.job.info()
        is_idle = all(it.handle.status != "pending" for it in self.queue.submitted)
        state = {"status": info.status, "error": info.error, "waiting_for": info.waiting_for}
        return {**state, "is_idle": is_idle}

    def send(self, signal: str) -> None:
        self.job.send(signal, True)

    def cancel(self) -> None:
        self.job.cancel()

    def retry(self, redo: str | None, restart: bool, workflow: bool) -> None:
        if workflow:
            self.job.retry_workflow()
        else:
            self.job.retry(**{"redo": redo} if redo else {"restart": restart})


def serve() -> None:
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    server = Server()
    for line in sys.stdin:
        arguments = json.loads(line)
        try:
            response = {"result": getattr(server, arguments.pop("method"))(**arguments)}
        except Exception as error:
            response = {"refusal": repr(error)}
        print(json.dumps(response), flush=True)
    server.stack.close()


if __name__ == "__main__":
    serve()
