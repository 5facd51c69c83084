"""The task `waits` of the scenarios, in Python. `waits.py` specifies it."""

import asyncio
import contextlib
import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path

import raftq


class Actions:
    def __init__(self, name, ms):
        self.name, self.timeout, self.job = name, f"{ms}ms", raftq.current()
        self.values, self.is_slow_running = [], threading.Event()
        self.record("start")
        logging.getLogger("tasks").warning("started")

    def record(self, event):
        with open(f"{self.name}.events", "a") as file:
            file.write(f"{event}\n")

    def has(self, suffix):
        return Path(f"{self.name}.{suffix}").exists()

    def hold(self):
        self.record("hold")
        while not self.has("release"):
            time.sleep(0.02)

    def slow(self):
        self.is_slow_running.set()
        self.hold()
        if self.has("fail"):
            raise raftq.Final("slow failed")

    def run(self, verb, label):
        job = self.job
        if verb == "step":
            job.step(label, self.record, f"run:{label}")
        elif verb == "hold":
            self.hold()
        elif verb == "fail" and not self.has("release"):
            raise RuntimeError("not released")
        elif verb == "sleep":
            job.sleep(label, self.timeout)
        elif verb in ("need", "wait", "catch"):
            self.values.append(job.wait_for(label, str, timeout=self.timeout))
        elif verb == "inside":
            job.step("outer", self.run, "need", label)
        elif verb == "both":  # Two threads might not overlap.
            asyncio.run(self.arun(verb, label))
        elif verb == "beside":
            with ThreadPoolExecutor() as pool:
                slow = pool.submit(copy_context().run, job.step, "slow", self.slow)
                slow.add_done_callback(lambda _: self.is_slow_running.set())
                self.is_slow_running.wait()
                self.run("need", label)
                slow.result()

    async def arun(self, verb, label):
        job = self.job
        if verb == "step":
            await job.astep(label, asyncio.to_thread, self.record, f"run:{label}")
        elif verb == "sleep":
            await job.asleep(label, self.timeout)
        elif verb in ("need", "wait", "catch"):
            self.values.append(await job.await_for(label, str, timeout=self.timeout))
        elif verb == "inside":
            await job.astep("outer", self.arun, "need", label)
        elif verb == "both":
            await asyncio.gather(self.arun("need", label), self.arun("need", "other"))
        elif verb == "beside":
            async with asyncio.TaskGroup() as group:  # An early exception would cancel the step.
                group.create_task(job.astep("slow", asyncio.to_thread, self.slow))
                group.create_task(self.arun("need", label))
        else:
            await asyncio.to_thread(self.run, verb, label)

    @contextlib.contextmanager
    def handling_timeout(self, verb):
        try:
            yield
        except raftq.WaitTimeout:
            if verb != "wait":
                raise
            self.values.append("timeout")


def blocking_waits(name: str, actions: list[str], ms: int) -> list[str]:
    task = Actions(name, ms)
    try:
        for verb, label in (action.split(":") for action in actions):
            with task.handling_timeout(verb):
                task.run(verb, label)
        return task.values
    except BaseException:
        if verb != "catch":
            raise
        task.hold()
        with contextlib.suppress(BaseException):
            task.run("step", "undo")
        return ["caught"]
    finally:
        task.record("finally")


async def async_waits(name: str, actions: list[str], ms: int) -> list[str]:
    task = Actions(name, ms)
    try:
        for verb, label in (action.split(":") for action in actions):
            with task.handling_timeout(verb):
                await task.arun(verb, label)
        return task.values
    except BaseException:
        if verb != "catch":
            raise
        await task.arun("hold", "")
        with contextlib.suppress(BaseException):
            await task.arun("step", "undo")
        return ["caught"]
    finally:
        task.record("finally")
