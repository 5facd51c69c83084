"""The tasks of the scenarios, in Python. `scenarios.py` specifies them."""

import asyncio
import enum
import logging
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path
from typing import Any

import raftq
from call_tasks import TASKS
from wait_tasks import async_waits, blocking_waits

app = raftq.App(name="scenarios")
IS_NEW = os.environ["SCENARIO_VERSION"] == "new"
Speed = enum.Enum("Speed", {name: name for name in ["standard"] + ["express"] * IS_NEW})


def record(name: str, event: str) -> None:
    with open(f"{name}.events", "a") as file:
        file.write(f"{event}\n")


@app.task
def hold(name: str, obeys: bool) -> int:
    record(name, "start")
    is_notified = False
    while not Path(f"{name}.release").exists():
        if raftq.current().cancelled() and not is_notified:
            is_notified = True
            record(name, "notified")
            if obeys:
                time.sleep(0.05)
                break
        time.sleep(0.02)
    record(name, "end")
    return os.getpid()


@app.task
def fail(url: str) -> None:
    raise RuntimeError("cannot charge") from OSError(f"no route to {url}")


@app.task
def crash() -> None:
    os._exit(70)


@app.task
def quotes(count: int) -> str:
    return '"' * count


@app.task
def steps(name: str, count: int, pause_ms: int, hold_at: int = -1) -> list[str]:
    job = raftq.current()

    def work(number: int) -> str:
        record(name, f"run:{number}:{job.fence}")
        logging.getLogger("tasks").warning("in step %d", number)
        time.sleep(pause_ms / 1000)
        while number == hold_at and not Path(f"{name}.release").exists():
            time.sleep(0.02)
        return f"{number}:{job.fence}"

    starts = job.cursor("starts", 0)
    starts.save(starts.value + 1)
    return [job.step(str(number), work, number) for number in range(count)]


# The branches of each shape. A tuple is a step's name with its actions.
SHAPES: dict[str, list[list[Any]]] = {
    "outside": [["hang"]],
    "inside": [[("a", "hang")]],
    "commit": [[("a", "wait"), "commit"]],
    "next": [[("a", "wait"), "commit", ("b", "commit")]],
    "nested": [[("a", "wait", ("b", "commit"), "save"), "save", "hang"]],
    "parallel": [[("a", "wait", "commit"), "commit"], ["wait", ("b", "commit")]],
}


def note(name: str, event: str) -> None:
    record(name, f"{event}@{time.time_ns() // 1_000_000}")


def blocking_phases(name: str, shape: str, cleanup_ms: int) -> None:
    job = raftq.current()
    saves = job.cursor("saves", 0)

    def pause(seconds: float) -> None:
        for _ in range(round(seconds / 0.02)):
            time.sleep(0.02)
            if job.cancelled():
                raise RuntimeError("aborted")

    def run(actions: list[Any], step: str = "") -> None:
        if step:
            note(name, f"run:{step}")
        for action in actions:
            if isinstance(action, tuple):
                job.step(action[0], run, action[1:], action[0])
                continue
            if action == "commit":
                pause(0.3)
            elif action == "save":
                saves.save(saves.value + 1)
            note(name, action)
            while action == "hang" or action == "wait" and not Path(f"{name}.release").exists():
                pause(0.02)

    first, *others = SHAPES[shape]
    try:
        with ThreadPoolExecutor() as pool:
            branches = [pool.submit(copy_context().run, run, actions) for actions in others]
            run(first)
            for branch in branches:
                branch.result()
    except BaseException:
        note(name, "abort")
        for _ in range(cleanup_ms // 100):
            note(name, "cleaning")
            time.sleep(0.1)
        note(name, "cleaned")
        raise


async def async_phases(name: str, shape: str, cleanup_ms: int) -> None:
    job = raftq.current()
    saves = await job.acursor("saves", 0)

    async def run(actions: list[Any], step: str = "") -> None:
        if step:
            note(name, f"run:{step}")
        for action in actions:
            if isinstance(action, tuple):
                await job.astep(action[0], run, action[1:], action[0])
                continue
            if action == "commit":
                await asyncio.sleep(0.3)
            elif action == "save":
                await saves.asave(saves.value + 1)
            note(name, action)
            while action == "hang" or action == "wait" and not Path(f"{name}.release").exists():
                await asyncio.sleep(0.02)

    try:
        await asyncio.gather(*map(run, SHAPES[shape]))
    except BaseException:
        note(name, "abort")
        for _ in range(cleanup_ms // 100):
            note(name, "cleaning")
            await asyncio.sleep(0.1)
        note(name, "cleaned")
        raise


if os.environ["SCENARIO_LIBRARY"] == "python-async":
    app.task(name="phases")(async_phases)
    TASKS[Path.cwd()] = app.task(name="waits")(async_waits)
elif os.environ["SCENARIO_LIBRARY"] == "python-process":
    app.task(name="phases", process=True)(blocking_phases)
    TASKS[Path.cwd()] = app.task(name="waits", process=True)(blocking_waits)
else:
    app.task(name="phases")(blocking_phases)
    TASKS[Path.cwd()] = app.task(name="waits")(blocking_waits)


@app.task
def misuse(bytes: int) -> None:
    for _ in range(2):
        raftq.current().step("twice", lambda: "x" * bytes)


@app.task
def ship(speed: Speed) -> str:
    return speed.value


if IS_NEW:

    @app.task
    def added() -> str:
        return "added"
