"""Puts raftq's backend in place of Django's two built-in ones, and runs the package `tasks`.

The worker runs in this process, because the tests read the log of the tasks. The argument names a
file, which receives the failures of every test as JSON.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time
import unittest
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

DEADLINE_S = 20

import_module("django.conf").settings.configure(
    SECRET_KEY="test",
    USE_TZ=False,  # as in Django's own test settings
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "raftq.django.backend.RaftqBackend"}},
)
import_module("django").setup()
app = import_module("raftq.django").app
RaftqBackend: Any = import_module("raftq.django.backend").RaftqBackend

# The tests expect the log to show a task as enqueued before it starts.
enqueuing = threading.Lock()


def wait_for_enqueue(job: object) -> Iterator[None]:
    with enqueuing:
        pass
    yield


class Immediate(RaftqBackend):  # type: ignore[misc]
    """Waits until the worker has finished the task."""

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        with enqueuing:
            result = super().enqueue(task, args, kwargs)
        if result.enqueued_at:  # Otherwise it waits for a commit.
            deadline = time.monotonic() + DEADLINE_S
            while result.refresh() or not result.is_finished:
                assert time.monotonic() < deadline, "the task did not finish"
                time.sleep(0.01)
        return result


class Dummy(RaftqBackend):  # type: ignore[misc]
    """Enqueues with a tag that the worker lacks, and reads `results` from the cluster."""

    def __init__(self, alias: str, params: Any) -> None:
        super().__init__(alias, {**params, "OPTIONS": {"tags": ["held"]}})
        self.options = params.get("OPTIONS", {})

    @property
    def results(self) -> list[Any]:
        return [self.get_result(job_id.hex()) for job_id in _held()]

    def clear(self) -> None:
        if ids := _held():
            app.client.cancel(ids)
            app.client.purge(ids)


def _held() -> list[bytes]:
    return [job["id"] for job in app.client.list(status="pending")]


class Report(unittest.TestResult):
    def __init__(self) -> None:
        super().__init__()
        self.tests: dict[str, list[str]] = {}

    def startTest(self, test: unittest.TestCase) -> None:
        super().startTest(test)
        self.tests[test.id()] = []

    def save(self, path: Path) -> None:
        skipped = [(test, f"skipped: {why}") for test, why in self.skipped]
        for test, text in [*self.errors, *self.failures, *skipped]:
            self.tests.setdefault(getattr(test, "test_case", test).id(), []).append(text)
        path.write_text(json.dumps(self.tests))


def run_tests(suite: unittest.TestSuite, path: Path) -> None:
    try:
        report = Report()
        suite.run(report)
        report.save(path)
    finally:
        os.kill(os.getpid(), signal.SIGTERM)  # This stops the worker.


def main() -> None:
    vars(import_module("django.tasks.backends.immediate"))["ImmediateBackend"] = Immediate
    vars(import_module("django.tasks.backends.dummy"))["DummyBackend"] = Dummy
    app.around_run(wait_for_enqueue)
    suite = unittest.defaultTestLoader.discover("tasks")

    def start_tests(app: object) -> Iterator[None]:
        """Runs once the worker has read the settings, which the tests override."""
        threading.Thread(target=run_tests, args=(suite, Path(sys.argv[1]))).start()
        yield

    app.around_process(start_tests)
    app.work()


if __name__ == "__main__":
    main()
