"""The Python client of `scripts/faults/links_clients.py`, which has its usage."""

import sys
import time
from pathlib import Path

import raftq
from alarm import call_repeatedly

app = raftq.App(name="links")


@app.task(queue="python")
def hold(gate: str) -> None:
    while not Path(gate).exists():
        time.sleep(0.1)


@app.task(queue="python")
def fill(size: int) -> str:
    return "x" * size


@app.task(queue="python")
def measure(text: str) -> int:
    return len(text)


def main(mode: str, argument: str) -> None:
    if mode == "hold":
        hold.submit(argument)
    elif mode == "fetch":
        assert fill.submit(int(argument)).result() == "x" * int(argument)
    elif mode == "send":
        assert measure.submit("x" * int(argument)).result() == int(argument)
    else:
        call_repeatedly(lambda: fill.submit(1))


if __name__ == "__main__":
    main(*sys.argv[1:])
