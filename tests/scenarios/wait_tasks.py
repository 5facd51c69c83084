"""The task `waits` of the scenarios, in Python. `waits.py` specifies it."""

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path

import raftq
from call_tasks import Calls


class Declined(Exception):
    pass


class Succeeded(Exception):
    """Ends the task after the step of a `try`."""


class Actions:
    def __init__(self, name, ms):
        self.name, self.timeout, self.job = name, f"{ms}ms", raftq.current()
        self.values, self.is_slow_running = [], threading.Event()
        self.calls = Calls(name, self.timeout)
        with open(f"{name}.ids", "a") as file:
            file.write(f"{self.job.id}\n")
        self.record("start")
        logging.getLogger("tasks").warning("started")

    def record(self, event):
        with open(f"{self.name}.events", "a") as file:
            file.write(f"{event}\n")

    def has(self, suffix):
        return Path(f"{self.name}.{suffix}").exists()

    def parse(self, actions: list[str]) -> list[list[str]]:
        if self.has("actions"):
            actions = Path(f"{self.name}.actions").read_text().split()
        return [action.split(":") for action in actions]

    def count(self, event: str) -> int:
        return Path(f"{self.name}.events").read_text().split().count(event)

    def charge(self, label: str) -> None:
        self.record(event := f"run:{label}")
        if self.count(event) == 1 or label.startswith("down"):
            raise Declined("declined")

    def bill(self, label: str) -> None:
        self.record(f"run:{label}")
        self.run("fail", "")

    def deny(self, label: str) -> None:
        self.record(f"run:{label}")
        if not self.has("release"):
            raise raftq.Final("not released")

    def work(self, label: str) -> None:
        self.record(f"run:{label}")
        self.hold()

    def decide(self, label: str) -> None:
        with contextlib.suppress(Declined):
            self.charge(label)

    def ask(self) -> None:
        self.slow()
        self.charge("slow")

    def hold(self):
        self.record("hold")
        while not self.has("release"):
            time.sleep(0.02)

    def slow(self):
        self.is_slow_running.set()
        self.hold()
        if self.has("fail"):
            raise raftq.Final("slow failed")

    @contextlib.contextmanager
    def beside(self, work: Callable[[], None]) -> Iterator[None]:
        with ThreadPoolExecutor() as pool:
            slow = pool.submit(copy_context().run, self.job.step, "slow", work)
            slow.add_done_callback(lambda _: self.is_slow_running.set())
            self.is_slow_running.wait()
            try:
                yield
            finally:
                slow.result()

    def run(self, verb, label):
        job = self.job
        if verb == "step":
            job.step(label, self.record, f"run:{label}")
        elif verb in ("hold", "ignore"):
            self.hold()
        elif verb == "poll":
            self.record("hold")
            while not job.cancelled():
                time.sleep(0.02)
            self.hold()
        elif verb == "fail" and not self.has("release"):
            raise RuntimeError("not released")
        elif verb in ("bill", "deny", "work"):
            job.step(label, getattr(self, verb), label)
        elif verb == "trip" and self.count("start") == int(label):
            raise RuntimeError("tripped")
        elif verb in ("say", "big"):
            self.values.append(label if verb == "say" else "x" * int(label))
        elif verb in ("call", "call-catch", "rescue"):
            with self.calls.handling_errors(verb, self.values):
                self.values += self.calls.call(label)
        elif verb == "settle":
            self.values += self.calls.settle(label)
        elif verb == "measure":
            self.values.append(str(sum(map(len, self.calls.call(label)))))
        elif verb == "call-inside":
            job.step("outer", self.run, "call", label)
        elif verb == "sleep":
            job.sleep(label, self.timeout)
        elif verb in ("need", "wait", "catch"):
            self.values.append(job.wait_for(label, str, timeout=self.timeout))
        elif verb in ("round", "peek"):
            timeout = self.timeout if verb == "round" else 0
            self.values.append(job.wait_for(label, str, signal="message", timeout=timeout))
        elif verb == "try":
            with contextlib.suppress(Declined):
                job.step(label, self.charge, label)
                raise Succeeded
        elif verb == "decide":
            job.step(label, self.decide, label)
        elif verb == "ask":
            with self.beside(self.ask):
                self.run("sleep" if label == "nap" else "need", label)
        elif verb == "inside":
            job.step("outer", self.run, "need", label)
        elif verb in ("both", "call-both"):  # Two threads might not overlap.
            asyncio.run(self.arun(verb, label))
        elif verb == "beside":
            with self.beside(self.slow):
                self.run("need", label)

    async def arun(self, verb, label):
        job = self.job
        if verb == "step":
            await job.astep(label, asyncio.to_thread, self.record, f"run:{label}")
        elif verb in ("bill", "deny", "work"):
            await job.astep(label, asyncio.to_thread, getattr(self, verb), label)
        elif verb in ("call", "call-catch", "rescue"):
            with self.calls.handling_errors(verb, self.values):
                self.values += await self.calls.acall(label)
        elif verb == "call-inside":
            await job.astep("outer", self.arun, "call", label)
        elif verb == "call-both":
            await asyncio.gather(self.arun("call", label), self.arun("call", "other"))
        elif verb == "sleep":
            await job.asleep(label, self.timeout)
        elif verb in ("need", "wait", "catch"):
            self.values.append(await job.await_for(label, str, timeout=self.timeout))
        elif verb in ("round", "peek"):
            timeout = self.timeout if verb == "round" else 0
            self.values.append(await job.await_for(label, str, signal="message", timeout=timeout))
        elif verb == "try":
            with contextlib.suppress(Declined):
                await job.astep(label, asyncio.to_thread, self.charge, label)
                raise Succeeded
        elif verb == "ask":
            wait = self.arun("sleep" if label == "nap" else "need", label)
            await asyncio.gather(job.astep("slow", asyncio.to_thread, self.ask), wait)
        elif verb == "race":
            slow = asyncio.create_task(job.astep("slow", asyncio.to_thread, self.slow))
            limit = asyncio.create_task(job.asleep(label, self.timeout))
            done, _ = await asyncio.wait([slow, limit], return_when=asyncio.FIRST_COMPLETED)
            await self.arun("step", "refund" if limit in done else "confirm")
        elif verb == "inside":
            await job.astep("outer", self.arun, "need", label)
        elif verb == "both":
            await asyncio.gather(self.arun("need", label), self.arun("need", "other"))
        elif verb == "beside":
            slow = job.astep("slow", asyncio.to_thread, self.slow)
            await asyncio.gather(slow, self.arun("need", label))
        else:
            await asyncio.to_thread(self.run, verb, label)

    @contextlib.contextmanager
    def handling_timeout(self, verb):
        try:
            yield
        except raftq.WaitTimeout:
            if verb not in ("wait", "round", "peek"):
                raise
            self.values.append("timeout")


def blocking_waits(name: str, actions: list[str], ms: int) -> list[str]:
    task = Actions(name, ms)
    try:
        for verb, label in task.parse(actions):
            with task.handling_timeout(verb):
                task.run(verb, label)
        return task.values
    except Succeeded:
        return [label]
    except BaseException:
        if not verb.endswith("catch"):
            raise
        task.hold()
        with contextlib.suppress(BaseException):
            task.run("step", "undo")
        return ["caught"]
    finally:
        task.record("finally")


async def async_waits(name: str, actions: list[str], ms: int) -> list[str]:
    # Jobs that hold would otherwise use up the default pool, which has six threads on two cores.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(16))
    task = Actions(name, ms)
    try:
        for verb, label in task.parse(actions):
            with task.handling_timeout(verb):
                await task.arun(verb, label)
        return task.values
    except Succeeded:
        return [label]
    except BaseException:
        if not verb.endswith("catch"):
            raise
        await task.arun("hold", "")
        with contextlib.suppress(BaseException):
            await task.arun("step", "undo")
        return ["caught"]
    finally:
        task.record("finally")
