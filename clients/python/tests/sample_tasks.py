"""The application that the workers of test_cluster.py and failover.py run."""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Optional

import raftq

# The tests expect every progress report, even on a loaded machine.
raftq._running._progress.TIMEOUT_S = 60

app = raftq.App(token=os.environ.get("SUBMIT_TOKEN"))
trace: ContextVar[Optional[str]] = ContextVar("trace", default=None)


@app.around_submit
def inject(submission: raftq.Submission) -> Iterator[None]:
    if value := trace.get():
        submission.meta["traceparent"] = value
    yield


@app.around_run
def extract(job: raftq.Context) -> Iterator[None]:
    trace.set(job.meta.get("traceparent"))
    yield


@app.task(retries=5)
def square(number: int) -> int:
    return number * number


@app.task(retries=5)
async def negate(number: int) -> int:
    await asyncio.sleep(0)
    return -number


@app.task(retries=5)
def collect(numbers: list[int]) -> list[int]:
    return numbers


@app.task
def text(length: int) -> str:
    print("p" * 100_000)
    return "x" * length


@app.task
def delegate(number: int) -> str:
    return square.submit(number).id


@app.task(retries=3, backoff=0, final_on=KeyError)
def fail(is_final: bool) -> None:
    logging.getLogger("sample").info("%d retries left", raftq.current().retries_left)
    print("printed")
    raftq.current().progress(40, "almost")
    raise KeyError("final") if is_final else OSError("transient")


@app.task
async def traced() -> Optional[str]:
    return trace.get()


@app.task(process=True)
def in_process() -> tuple[int, Optional[str]]:
    print("printed in a process")
    raftq.current().progress(100)
    return os.getpid(), trace.get()


@app.task(process=True)
def crash() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(process=True)
def spin(pid_file: Path) -> None:
    child = subprocess.Popen(["sleep", "600"])
    pid_file.write_text(f"{os.getpid()} {child.pid}\n")
    sum(range(10**15))  # holds the interpreter lock


@app.task
async def hang() -> None:
    await asyncio.Event().wait()


@app.task
def wait_for(path: Path) -> int:
    raftq.current().progress(1)
    while not path.exists() and not raftq.current().cancelled():
        time.sleep(0.01)
    return raftq.current().attempt


def added_later(number: int) -> int:
    return number + 1


if os.environ.get("VERSION") != "old":
    app.task(added_later, retries=5)


@app.task
async def exit_in_subtask() -> None:
    async def parse_arguments() -> None:
        sys.exit(2)

    await asyncio.gather(parse_arguments())
