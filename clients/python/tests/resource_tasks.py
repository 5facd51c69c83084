"""The application of test_resources.py."""

import os
import time
from pathlib import Path
from typing import Any

import raftq

app = raftq.App(name="resources")

NAMES = ("RAFTQ_SLOTS", "RAFTQ_RESOURCE_GPU", "RAFTQ_RESOURCE_MEM", "CUDA_VISIBLE_DEVICES")
AT_IMPORT = [os.environ.get(name) for name in NAMES]


@app.task(slots=2, need={"gpu": 1, "mem": "1.5GiB"})
def granted() -> list[Any]:
    job = raftq.current()
    return [job.slots, job.resources, job.devices("gpu")]


@app.task(process=True)
def environment() -> list[Any]:
    return [os.getpid(), AT_IMPORT]


@app.task(need={"gpu": 1}, timeout="100ms", kill_after=0)
def hold(path: str) -> None:
    while not Path(path).exists():
        time.sleep(0.01)


app.schedule("nightly", "30 2 * * *", granted.prepare())
