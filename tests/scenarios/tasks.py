"""The tasks of the scenarios, in Python. `scenarios.py` specifies them."""

import enum
import logging
import os
import time
from pathlib import Path

import raftq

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
