"""The application that the workers of test_leases.py run. Each task notes its events in a file."""

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import raftq

raftq._core.OVERLAP_SECONDS = float(os.environ.get("OVERLAP_S", raftq._core.OVERLAP_SECONDS))

app = raftq.App()

CLEANUP_S = 0.2


def note(path: Path, event: str) -> None:
    print(event)
    with path.open("a") as file:
        file.write(event + "\n")


def is_released(path: Path) -> bool:
    return path.with_suffix(".release").exists()


@app.task
def in_thread(path: Path) -> None:
    note(path, "started")
    while not is_released(path):
        if raftq.current().cancelled():
            time.sleep(CLEANUP_S)
            note(path, "cleaned")
            return
        time.sleep(0.05)


@app.task
async def in_loop(path: Path) -> None:
    note(path, "started")
    try:
        while not is_released(path):
            await asyncio.sleep(0.05)
    except asyncio.CancelledError:
        await asyncio.sleep(CLEANUP_S)
        note(path, "cleaned")
        raise


@app.task(process=True)
def in_process(path: Path) -> None:
    note(path, "started")
    while not is_released(path):
        time.sleep(0.05)


@app.task
def ignore_cancellation(path: Path) -> None:
    note(path, "started")
    while not is_released(path):
        time.sleep(0.05)
    note(path, "returned")


@app.task
def in_executor(path: Path) -> None:
    note(path, "started")
    ThreadPoolExecutor(1).submit(threading.Event().wait).result()


@app.task
def healthy() -> None:
    time.sleep(1.5)


@app.task
def exit_worker() -> None:
    time.sleep(0.5)
    os._exit(1)
