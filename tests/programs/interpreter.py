"""Interprets the programs of `generator.py` in Python. As a script, it submits those on stdin."""

import asyncio
import contextlib
import contextvars
import gc
import json
import os
import signal
import sys
import threading
import time
import weakref
from concurrent import futures
from typing import Any

import raftq

KIND = os.environ["PROGRAM_TASK_KIND"]
POLL_S, CLEANUP_S = 0.01, 0.05

# How often a retry looks for the local variable of the attempt before it to disappear.
FREE_POLLS = 200

app = raftq.App(name="programs", queue="programs", timeout=50)
events = os.open("events.jsonl", os.O_WRONLY | os.O_APPEND)
owner = contextvars.ContextVar("owner", default=None)
local_variables = weakref.WeakValueDictionary()

# Otherwise the collector hides a reference cycle that keeps a failed attempt's memory.
gc.disable()


class Planned(Exception):
    pass


class Impatient(Exception):
    pass


class LocalVariable:
    pass


def now_ms():
    return time.time_ns() // 1_000_000


def record(event, job, **fields):
    origin = {"worker": os.environ.get("PROGRAM_WORKER"), "pid": os.getpid(), "ms": now_ms()}
    os.write(events, json.dumps({"event": event, "job": job, **fields, **origin}).encode() + b"\n")


class Attempt:
    """What the two interpreters below have in common."""

    def __init__(self, name):
        self.name, self.job = name, raftq.current()

    def record(self, event, **fields):
        record(event, self.name, attempt=self.job.attempt, fence=self.job.fence, **fields)

    def __enter__(self):
        self.record("start", inherited=owner.get())
        return self

    def __exit__(self, *error):
        self.record("exit")

    @contextlib.contextmanager
    def effect(self, name, called_ms, fails=0):
        self.record("begin", name=name, called_ms=called_ms)
        outcome = "aborted"
        try:
            yield f"{self.name}/{name}/{self.job.fence}"
            outcome = "failed" if self.job.attempt <= fails else "ok"
        finally:
            self.record("end", name=name, outcome=outcome)
        if outcome == "failed":
            raise Planned

    def pauses(self, op):
        """Runs an op that needs no step, and yields each time that it must sleep for."""
        if op["op"] == "context":
            owner.set(self.name)
            self.record("context")
        elif op["op"] == "fail":
            yield from self.check_freed()
            if self.job.attempt <= op["fails"]:
                self.fail()
        elif op["op"] == "hang":
            if op["cancel"] or self.job.attempt == 1:
                self.record("hang", cancel=op["cancel"])
                while not self.job.cancelled():
                    yield POLL_S
                yield CLEANUP_S
                raise Planned
        else:
            self.record("deploy")
            while not os.path.exists(f"{self.name.partition('.')[0]}.deployed"):
                yield POLL_S
            yield op.get("ms", 0) / 1000

    def fail(self):
        variable = local_variables[self.name] = LocalVariable()
        raise Planned(id(variable))

    def check_freed(self):
        for _ in range(FREE_POLLS):
            if self.name not in local_variables:
                return
            yield POLL_S
        local_variables.pop(self.name, None)
        self.record("kept")


def raise_impatient(*_):
    raise Impatient


def in_thread(function, *args):
    pool = futures.ThreadPoolExecutor(1)
    future = pool.submit(function, *args)
    pool.shutdown(wait=False)
    return future


class Blocking(Attempt):
    def step(self, op, begun=None):
        called_ms = now_ms()

        def work(has_alarm: bool) -> str:
            with self.effect(op["name"], called_ms, op["fails"]) as value:
                if begun:
                    begun.set()
                time.sleep(op["ms"] / 1000)
            if has_alarm:
                signal.signal(signal.SIGALRM, raise_impatient)
                signal.setitimer(signal.ITIMER_REAL, 0.001)
            return value

        has_alarm = op["impatient"] and KIND == "process"
        try:
            try:
                value = self.job.step(op["name"], work, has_alarm)
            finally:
                if has_alarm:
                    signal.setitimer(signal.ITIMER_REAL, 0)
        except Impatient:
            value = self.job.step(op["name"], work, False)
        self.record("saved", name=op["name"], value=value)

    def run(self, ops):
        for op in ops:
            if op["op"] == "step":
                self.step(op)
            elif op["op"] == "cursor":
                called_ms, cursor = now_ms(), self.job.cursor(op["name"], 0)
                while cursor.value < op["count"]:
                    with self.effect(f"{op['name']}/{cursor.value}", called_ms):
                        time.sleep(op["ms"] / 1000)
                    called_ms = now_ms()
                    cursor.save(cursor.value + 1)
            elif op["op"] == "parallel":
                branches = [in_thread(self.run, branch) for branch in op["branches"]]
                for branch in futures.as_completed(branches):
                    branch.result()
            elif op["op"] == "detach":
                self.detach(op["step"])
            else:
                for seconds in self.pauses(op):
                    time.sleep(seconds)

    def detach(self, op):
        begun = threading.Event()
        step = in_thread(self.step, op, begun)
        step.add_done_callback(lambda _: begun.set())
        begun.wait()
        if step.done():
            step.result()


class Async(Attempt):
    # The event loop does not keep a task alive.
    detached = set()

    async def step(self, op, begun=None):
        called_ms = now_ms()

        async def work(is_impatient: bool) -> str:
            with self.effect(op["name"], called_ms, op["fails"]) as value:
                if begun:
                    begun.set()
                await asyncio.sleep(op["ms"] / 1000)
            if is_impatient:
                asyncio.get_running_loop().call_soon(first.cancel)
            return value

        if op["impatient"]:
            first = asyncio.create_task(self.job.astep(op["name"], work, True))
            await asyncio.wait([first])
        if op["impatient"] and not first.cancelled():
            value = first.result()
        else:
            value = await self.job.astep(op["name"], work, False)
        self.record("saved", name=op["name"], value=value)

    async def run(self, ops):
        for op in ops:
            if op["op"] == "step":
                await self.step(op)
            elif op["op"] == "cursor":
                called_ms, cursor = now_ms(), await self.job.acursor(op["name"], 0)
                while cursor.value < op["count"]:
                    with self.effect(f"{op['name']}/{cursor.value}", called_ms):
                        await asyncio.sleep(op["ms"] / 1000)
                    called_ms = now_ms()
                    await cursor.asave(cursor.value + 1)
            elif op["op"] == "parallel":
                await asyncio.gather(*map(self.run, op["branches"]))
            elif op["op"] == "detach":
                await self.detach(op["step"])
            else:
                for seconds in self.pauses(op):
                    await asyncio.sleep(seconds)

    async def detach(self, op):
        begun = asyncio.Event()
        step = asyncio.create_task(self.step(op, begun))
        self.detached.add(step)
        step.add_done_callback(lambda _: (begun.set(), self.detached.discard(step)))
        await begun.wait()
        if step.done():
            step.result()


if KIND == "async":

    @app.task
    async def interpret(name: str, ops: list[Any]) -> None:
        with Async(name) as attempt:
            await attempt.run(ops)

else:

    @app.task(process=KIND == "process")
    def interpret(name: str, ops: list[Any]) -> None:
        with Blocking(name) as attempt:
            attempt.run(ops)


@app.task(queue="groups")
def grouped(name: str, padding: str) -> None:
    record("ran", name)


@app.task(queue="keys")
def keyed(name: str, padding: str) -> None:
    record("ran", name)


@app.task
def node(inputs: Any) -> str:
    job = raftq.current()
    inputs = [inputs] if isinstance(inputs, str) else inputs
    record("ran", job.meta["node"], id=job.id, inputs=inputs)
    return job.id


def prepare_job(job):
    options = {
        option: f"{job[f'{option}_ms']}ms"
        for option in ("timeout", "kill_after", "lease")
        if job[f"{option}_ms"]
    }
    options |= {"job_id": job["id"], "retries": job["retries"], "backoff": 0, "backoff_max": 0}
    return interpret.options(**options).prepare(job["name"], job["ops"])


def submit_call(call):
    task = grouped if call["group"] else keyed
    task = task.options(group=call["group"], unique=call["key"], replace=call["replace"], lease=120)
    return task.asubmit(call["name"], "x" * call["bytes"])


def prepare_flow(nodes):
    steps = []
    for each in nodes:
        task = node.options(job_id=each["id"], meta={"node": each["name"]}, lease=120)
        inputs = [steps[position] for position in each["inputs"]]
        if not inputs:
            steps.append(task.prepare([]))
        else:
            steps.append((inputs[0] if len(inputs) == 1 else raftq.gather(*inputs)).then(task))
    return steps[-1]


async def submit(program):
    if program["kind"] == "jobs":
        calls = [raftq.gather(*map(prepare_job, program["jobs"])).asubmit()]
    elif program["kind"] == "submits":
        calls = map(submit_call, program["calls"])
    else:
        calls = [prepare_flow(program["nodes"]).asubmit()]
    for error in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(error, BaseException):
            is_unknown = getattr(error, "unknown", False)
            record("rejected", str(program["number"]), error=repr(error), is_unknown=is_unknown)
    record("submitted", str(program["number"]))


async def submit_all():
    submits = []
    while line := await asyncio.to_thread(sys.stdin.readline):
        submits.append(asyncio.create_task(submit(json.loads(line))))
    await asyncio.gather(*submits)


if __name__ == "__main__":
    asyncio.run(submit_all())
