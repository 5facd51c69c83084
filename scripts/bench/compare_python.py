"""The Python workloads of compare.py. Prints the number of jobs per second.

Usage: compare_python.py raftq|app|dramatiq|dramatiq-waitaof submit|work ADDRESSES JOBS

This program runs under the interpreter that has the libraries. They are imported on demand, because
a run may need only one of them.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from importlib import import_module

QUEUE = "jobs"
SLOTS = 8
PAYLOAD = "x" * 256

# The main thread checks rarely, because it competes with the handlers for the interpreter.
CHECK_INTERVAL_S = 0.1

# The worker has failed if it calls no handler for this long.
STALL_S = 30

# The time of each handler call. Recording it is all that a handler does.
calls: list[float] = []


def handler(_job: object) -> None:
    calls.append(time.perf_counter())


def wait_for_calls(jobs: int) -> None:
    """Returns when the handler has been called for all jobs, or when the worker stalls."""
    started = time.perf_counter()
    while len(calls) < jobs and time.perf_counter() - (calls[-1] if calls else started) < STALL_S:
        time.sleep(CHECK_INTERVAL_S)


class Raftq:
    def __init__(self, addresses: str) -> None:
        self._library = import_module("raftq")
        self._addresses = addresses.split(",")

    def submitter(self) -> Callable[[], object]:
        client, payload = self._library.Client(self._addresses), PAYLOAD.encode()
        return lambda: client.submit(payload=payload, queue=QUEUE)

    def work(self, jobs: int) -> None:
        worker = self._library.Worker(self._addresses, slots=SLOTS)
        worker.task(QUEUE)(handler)

        def stop_when_done() -> None:
            wait_for_calls(jobs)
            worker.stop()

        threading.Thread(target=stop_when_done, daemon=True).start()
        worker.run()


class RaftqApp:
    def __init__(self, addresses: str) -> None:
        def task(text: str) -> None:
            handler(text)

        self._app = import_module("raftq").App(addresses, queue=QUEUE)
        self._task = self._app.task(task)

    def submitter(self) -> Callable[[], object]:
        return lambda: self._task.submit(PAYLOAD)

    def work(self, jobs: int) -> None:
        def stop_when_done() -> None:
            wait_for_calls(jobs)
            os.kill(os.getpid(), signal.SIGTERM)

        threading.Thread(target=stop_when_done, daemon=True).start()
        self._app.work(slots=SLOTS)


class Dramatiq:
    def __init__(self, address: str) -> None:
        self._library = import_module("dramatiq")
        self._broker = import_module("dramatiq.brokers.redis").RedisBroker(url=f"redis://{address}")
        self._library.set_broker(self._broker)
        self._actor = self._library.actor(handler, queue_name=QUEUE)

    def submitter(self) -> Callable[[], object]:
        return lambda: self._actor.send(PAYLOAD)

    def work(self, jobs: int) -> None:
        # The `dramatiq` command does the same in each of its worker processes.
        self._broker.emit_after("process_boot")
        worker = self._library.Worker(self._broker, worker_threads=SLOTS)
        worker.start()
        wait_for_calls(jobs)
        worker.stop()
        # This hash holds each message until it is acknowledged.
        if left := self._broker.client.hlen(f"dramatiq:{QUEUE}.msgs"):
            sys.exit(f"{left} of {jobs} messages were not acknowledged")


class ReplicatedDramatiq(Dramatiq):
    """Each of the broker's scripts returns once the server and one replica have synced it."""

    def __init__(self, address: str) -> None:
        super().__init__(address)
        client = self._broker.client
        digest = client.script_load(self._broker.scripts["dispatch"].script)

        def dispatch(keys: list[str], args: list[object]) -> object:
            # WAITAOF covers only the writes of its own connection.
            pipeline = client.pipeline(transaction=False)
            pipeline.evalsha(digest, len(keys), *keys, *args)
            # Without WAIT, a replica acknowledges before its sync, and then only a second later.
            pipeline.execute_command("WAIT", 1, 0)
            return pipeline.execute_command("WAITAOF", 1, 1, 0).execute()[0]

        self._broker.scripts["dispatch"] = dispatch


def submit_rate(submit: Callable[[], object], jobs: int) -> float:
    # The first submit opens the connection.
    submit()
    started = time.perf_counter()
    for _ in range(jobs - 1):
        submit()
    return (jobs - 1) / (time.perf_counter() - started)


def work_rate(work: Callable[[int], None], jobs: int) -> float:
    """Counts from the first handler call to the last, so that start and stop are excluded."""
    work(jobs)
    if len(calls) != jobs:
        sys.exit(f"the handler was called {len(calls)} times for {jobs} jobs")
    return (jobs - 1) / (max(calls) - min(calls))


def main() -> None:
    name, action, addresses, jobs = sys.argv[1:]
    systems: dict[str, Callable[[str], Raftq | RaftqApp | Dramatiq]]
    systems = {"raftq": Raftq, "app": RaftqApp, "dramatiq": Dramatiq}
    systems["dramatiq-waitaof"] = ReplicatedDramatiq
    system = systems[name](addresses)
    if action == "submit":
        print(submit_rate(system.submitter(), int(jobs)))
    else:
        print(work_rate(system.work, int(jobs)))


if __name__ == "__main__":
    main()
