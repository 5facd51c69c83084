"""The ten-step Python jobs of compare.py. Prints its figures as JSON.

Usage: compare_steps.py raftq|dbos ADDRESSES

Callers start a job and wait for its result, and the same process runs the jobs. DBOS runs a
workflow in its caller's thread, which is faster than its queues.
"""

from __future__ import annotations

import json
import os
import signal
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

STEPS = 10
CALLERS = 16

# The jobs that open the connections, that give the rate, and that give the latency.
WARM_UP_JOBS, RATE_JOBS, LATENCY_JOBS = 2 * CALLERS, 800, 50
JOBS = WARM_UP_JOBS + RATE_JOBS + LATENCY_JOBS

RESULT_TIMEOUT_S = 60

Figures = dict[str, float]

# The argument of each call of a step.
calls: list[int] = []


def increment(number: int) -> int:
    calls.append(number)
    return number + 1


def measure(run: Callable[[int], int]) -> Figures:
    def timed(number: int) -> float:
        started = time.perf_counter()
        if (result := run(number)) != number + STEPS:
            sys.exit(f"job {number} returned {result}")
        return time.perf_counter() - started

    with ThreadPoolExecutor(CALLERS) as callers:
        list(callers.map(timed, range(WARM_UP_JOBS)))
        started = time.perf_counter()
        list(callers.map(timed, range(RATE_JOBS)))
        rate = RATE_JOBS / (time.perf_counter() - started)
    latency_s = statistics.median(map(timed, range(LATENCY_JOBS)))
    if len(calls) != JOBS * STEPS:
        sys.exit(f"{len(calls)} steps ran in {JOBS} jobs")
    return {"jobs_per_s": rate, "job_ms": latency_s * 1000}


def measure_raftq(addresses: str) -> Figures:
    raftq = import_module("raftq")
    app = raftq.App(addresses, queue="jobs")

    def ten_steps(number: int) -> int:
        job = raftq.current()
        for step in range(STEPS):
            number = job.step(str(step), increment, number)
        return number

    task = app.task(ten_steps)
    with ThreadPoolExecutor(1) as thread:
        figures = thread.submit(measure, lambda n: task.submit(n).result(RESULT_TIMEOUT_S))
        figures.add_done_callback(lambda _: os.kill(os.getpid(), signal.SIGTERM))
        app.work(slots=CALLERS)
    return figures.result()


def measure_dbos(address: str) -> Figures:
    dbos = import_module("dbos").DBOS
    url = f"postgresql://postgres@{address}/postgres"
    dbos(config={"name": "compare", "system_database_url": url, "enable_otlp": False})
    step = dbos.step()(increment)

    def ten_steps(number: int) -> int:
        for _ in range(STEPS):
            number = step(number)
        return number

    workflow = dbos.workflow()(ten_steps)
    dbos.launch()
    try:
        figures = measure(workflow)
        completed = dbos.list_workflows(status="SUCCESS")
        steps = dbos.list_workflow_steps(completed[0].workflow_id)
        if (len(completed), len(steps)) != (JOBS, STEPS):
            sys.exit(f"the database lacks some of the {JOBS} workflows or their steps")
        return figures
    finally:
        dbos.destroy()


if __name__ == "__main__":
    print(json.dumps({"raftq": measure_raftq, "dbos": measure_dbos}[sys.argv[1]](sys.argv[2])))
