"""The tasks of the scenarios, in Python. `scenarios.py` specifies them."""

import enum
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
def ship(speed: Speed) -> str:
    return speed.value


if IS_NEW:

    @app.task
    def added() -> str:
        return "added"
