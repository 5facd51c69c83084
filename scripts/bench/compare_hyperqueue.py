"""Measures HyperQueue from its Python wheel: compare_hyperqueue.py CELL WORKERS SLOTS COUNT

It runs in the current directory, and writes its figures to a file, because HyperQueue prints too.
`wait_for_jobs` polls once a second, which would dominate every figure. The last task therefore
prints to a named pipe, and `wait_for_jobs` only confirms the outcome afterwards.
"""

from __future__ import annotations

import json
import os
import statistics
import sys
import time
from pathlib import Path
from typing import Any

FIGURES = "figures.json"
SAMPLE_PAUSE_S = 0.02


class Timer:
    def __init__(self, client: Any) -> None:
        self._client, self._submitted = client, list[Any]()
        self._path = Path("pipe").absolute()
        os.mkfifo(self._path)
        self._pipe = os.open(self._path, os.O_RDWR)

    def seconds(self, commands: list[tuple[list[str], Path | None]]) -> float:
        """Runs commands, each with the file of its stdout, and after them `echo`."""
        from hyperqueue import Job

        job = Job(default_workdir=Path.cwd())
        tasks = [job.program(words, stdout=stdout, stderr=None) for words, stdout in commands]
        job.program(["echo"], stdout=self._path, stderr=None, deps=tasks)
        started = time.perf_counter()
        self._submitted.append(self._client.submit(job))
        os.read(self._pipe, 1)
        return time.perf_counter() - started

    def confirm(self) -> None:
        if not self._client.wait_for_jobs(self._submitted):
            sys.exit("a task failed")


def measure(timer: Timer, cell: str, count: int) -> dict[str, float]:
    if cell == "run":
        samples = []
        for _ in range(count):
            time.sleep(SAMPLE_PAUSE_S)
            samples.append(timer.seconds([]) * 1000)
        return {"result_ms": statistics.median(samples)}
    if cell == "commands":
        return {"jobs_per_s": count / timer.seconds([(["true"], None)] * count)}
    out = Path("out").absolute()
    indexes = map(str, range(count))
    seconds = timer.seconds([(["sh", "-c", "echo $0", index], out / index) for index in indexes])
    return {"jobs_per_s": count / seconds}


def main() -> None:
    from hyperqueue.cluster import LocalCluster, WorkerConfig

    cell, (workers, slots, count) = sys.argv[1], map(int, sys.argv[2:])
    Path("server").mkdir()
    with LocalCluster(os.path.abspath("server")) as cluster:
        for _ in range(workers):
            cluster.start_worker(WorkerConfig(cores=slots))
        timer = Timer(cluster.client())
        # Lets the workers connect.
        timer.seconds([(["sleep", "0.5"], None)] * (workers * slots))
        figures = measure(timer, cell, count)
        timer.confirm()
    Path(FIGURES).write_text(json.dumps(figures))


if __name__ == "__main__":
    main()
