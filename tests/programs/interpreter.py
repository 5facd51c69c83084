"""Interprets the programs of `generator.py` and `handlers.py`. As a script, it submits stdin."""

import asyncio
import contextlib
import contextvars
import decimal
import gc
import json
import os
import shutil
import signal
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import raftq
from wait_interpreter import interpret_async, interpret_blocking

KIND = os.environ["PROGRAM_TASK_KIND"]
POLL_S, GATE_POLL_S, CLEANUP_S = 0.01, 0.05, 0.05
GUARDS = ("lock", "transaction", "directory", "undo")

# How often a retry looks for the local variable of the attempt before it to disappear.
FREE_POLLS = 200

app = raftq.App(name="programs", queue="programs", timeout=50)
events = os.open("events.jsonl", os.O_WRONLY | os.O_APPEND)
owner = contextvars.ContextVar("owner", default=None)
local_variables = weakref.WeakValueDictionary()

setting = contextvars.ContextVar("setting", default="unset")
setting.set("imported")
decimal.getcontext().rounding = decimal.ROUND_HALF_UP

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
        self.rows, self.directories, self.result = [], [], []

    def record(self, event, **fields):
        record(event, self.name, attempt=self.job.attempt, fence=self.job.fence, **fields)

    def __enter__(self):
        # A copy of a context shares this object with the original.
        changed = None if decimal.getcontext().capitals else "? (in decimal)"
        self.record("start", inherited=owner.get() or changed)
        return self

    def __exit__(self, *error):
        self.record("exit", outcome=None if error[0] else "ok")

    @contextlib.contextmanager
    def effect(self, name, fails=0):
        self.record("begin", name=name)
        outcome = "aborted"
        try:
            yield f"{self.name}/{name}/{self.job.fence}"
            outcome = "failed" if self.job.attempt <= fails else "ok"
        finally:
            self.record("end", name=name, outcome=outcome)
        if outcome == "failed":
            raise Planned
        self.rows.append(name)
        for directory in self.directories:
            (directory / name.replace("/", "-")).touch()

    @contextlib.contextmanager
    def lock(self, name: str) -> Iterator[None]:
        path = Path(f"held/{self.name}.lock-{name}")
        path.touch(exist_ok=False)
        try:
            yield
        finally:
            path.unlink()
            self.record("unlock", name=name)

    @contextlib.contextmanager
    def transaction(self, name: str) -> Iterator[None]:
        first = len(self.rows)
        try:
            yield
        except BaseException:
            self.record("rollback", name=name)
            raise
        self.record("commit", name=name, outcome=",".join(sorted(self.rows[first:])))

    @contextlib.contextmanager
    def directory(self, name: str) -> Iterator[None]:
        path = Path(f"held/{self.name}.{self.job.fence}.directory-{name}")
        path.mkdir()
        self.directories.append(path)
        try:
            yield
            self.result.append(",".join(sorted(os.listdir(path))))
        finally:
            self.directories.remove(path)
            shutil.rmtree(path)

    @contextlib.contextmanager
    def undo(self, name: str) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.record("undo", name=name, outcome=type(error).__name__)
            raise

    def closed(self, gate: dict[str, Any]) -> Iterator[float]:
        """Yields a time to sleep for, until the gate is open."""
        if self.job.attempt == 1:
            self.record("gate")
            while not os.path.exists(f"{self.name}.{gate['name']}"):
                yield GATE_POLL_S

    def scan_until(self, op: dict[str, Any], stop: threading.Event) -> str:
        return "partial" if any(map(stop.wait, self.closed(op))) else "whole"

    def pauses(self, op):
        """Runs an op that needs no step, and yields each time that it must sleep for."""
        if op["op"] == "context":
            owner.set(self.name)
            decimal.getcontext().capitals = 0
            self.record("context")
        elif op["op"] == "setting":
            self.result.append(f"{setting.get()} {round(decimal.Decimal('2.665'), 2)}")
        elif op["op"] == "gate":
            for seconds in self.closed(op):
                if isinstance(self, Blocking) and self.job.cancelled():
                    self.job.step("aborted", self.record, "step after the abort")
                yield seconds
        elif op["op"] == "fail":
            if op.get("checks_memory", True):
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
        self.record("fail")
        variable = local_variables[self.name] = LocalVariable()
        raise Planned(id(variable))

    def check_freed(self):
        for _ in range(FREE_POLLS):
            if self.name not in local_variables:
                return
            yield POLL_S
        local_variables.pop(self.name, None)
        self.record("kept")


def in_thread(function, *args):
    pool = futures.ThreadPoolExecutor(1)
    future = pool.submit(function, *args)
    pool.shutdown(wait=False)
    return future


class Blocking(Attempt):
    def step(self, op, begun=None):
        def raise_impatient(*_: object) -> None:
            # A fast host saves within the alarm's time, and a step that has returned is used up.
            if value is None:
                raise Impatient

        def work(has_alarm: bool) -> str:
            with self.effect(op["name"], op["fails"]) as value:
                if begun:
                    begun.set()
                self.run(op.get("ops", []))
                time.sleep(op["ms"] / 1000)
            if has_alarm:
                signal.signal(signal.SIGALRM, raise_impatient)
                signal.setitimer(signal.ITIMER_REAL, 0.001)
            return value

        value, has_alarm = None, op["impatient"] and KIND == "process"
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
                cursor = self.job.cursor(op["name"], 0)
                while cursor.value < op["count"]:
                    with self.effect(f"{op['name']}/{cursor.value}"):
                        time.sleep(op["ms"] / 1000)
                    cursor.save(cursor.value + 1)
            elif op["op"] == "parallel":
                branches = [in_thread(self.run, branch) for branch in op["branches"]]
                for branch in futures.as_completed(branches):
                    branch.result()
            elif op["op"] == "detach":
                self.detach(op["step"])
            elif op["op"] == "scan":
                self.result.append(self.scan(op))
            elif op["op"] in GUARDS:
                with getattr(self, op["op"])(op["name"]):
                    self.run(op["ops"])
            else:
                for seconds in self.pauses(op):
                    time.sleep(seconds)

    def scan(self, op: dict[str, Any]) -> str:
        stop = threading.Event()

        def watch() -> None:
            while not stop.wait(GATE_POLL_S):
                if self.job.cancelled():
                    stop.set()

        in_thread(watch)
        try:
            return self.job.step("scan", self.scan_until, op, stop)
        finally:
            stop.set()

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
    # The default pool is too small for all the scans that wait together.
    threads = futures.ThreadPoolExecutor(256)

    async def step(self, op, begun=None):
        async def work(is_impatient: bool) -> str:
            with self.effect(op["name"], op["fails"]) as value:
                if begun:
                    begun.set()
                await self.run(op.get("ops", []))
                if op["ms"] is not None:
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
                cursor = await self.job.acursor(op["name"], 0)
                while cursor.value < op["count"]:
                    with self.effect(f"{op['name']}/{cursor.value}"):
                        await asyncio.sleep(op["ms"] / 1000)
                    await cursor.asave(cursor.value + 1)
            elif op["op"] == "parallel":
                await asyncio.gather(*map(self.run, op["branches"]))
            elif op["op"] == "race":
                await self.race(op)
            elif op["op"] == "detach":
                await self.detach(op["step"])
            elif op["op"] == "scan":
                self.result.append(await self.scan(op))
            elif op["op"] in GUARDS:
                with getattr(self, op["op"])(op["name"]):
                    await self.run(op["ops"])
            else:
                for seconds in self.pauses(op):
                    await asyncio.sleep(seconds)

    async def race(self, op: dict[str, Any]) -> None:
        ended: list[int] = []

        async def through(count: int, ops: list[Any]) -> None:
            await (asyncio.create_task(through(count - 1, ops)) if count else self.run(ops))

        async def branch(index: int) -> None:
            await through(op["helpers"][index], op["branches"][index])
            ended.append(index)
            if len(ended) == 1:
                self.record("won", name=op["name"], winner=index)

        await asyncio.gather(*map(branch, range(len(op["branches"]))))

    async def scan(self, op: dict[str, Any]) -> str:
        asyncio.get_running_loop().set_default_executor(self.threads)
        stop = threading.Event()
        try:
            return await self.job.astep("scan", asyncio.to_thread, self.scan_until, op, stop)
        finally:
            stop.set()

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
    async def interpret(name: str, ops: list[Any]) -> list[str]:
        with Async(name) as attempt:
            await attempt.run(ops)
        return attempt.result

else:

    @app.task(process=KIND == "process")
    def interpret(name: str, ops: list[Any]) -> list[str]:
        return interpret_in_thread(name, ops)


app.task(name="interpret_waits", process=KIND == "process")(
    interpret_async if KIND == "async" else interpret_blocking
)


@app.task
def interpret_in_thread(name: str, ops: list[Any]) -> list[str]:
    with Blocking(name) as attempt:
        attempt.run(ops)
    return attempt.result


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
