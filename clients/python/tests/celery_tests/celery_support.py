"""Starts a cluster, and Celery workers for `celery_shop`."""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import os
import sys
import threading
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))

import support  # noqa: E402
from celery_shop import make_app  # noqa: E402
from raftq import Client, Map  # noqa: E402
from support import DEADLINE_S  # noqa: E402
from support import until as until  # noqa: E402

_numbers = itertools.count(1)


def unique(prefix: str) -> str:
    return f"{prefix}-{next(_numbers)}"


def value(result: Any, **options: object) -> Any:
    return result.get(timeout=DEADLINE_S, interval=0.02, **options)


def own_lines(logs: Any) -> list[str]:
    """Omits the warnings of threads that have outlived an earlier test's cluster."""
    return [it.getMessage() for it in logs.records if it.thread == threading.get_ident()]


class Shop(support.Cluster):
    has_process_groups = True

    def __init__(self, nodes: int = 1, flags: Sequence[object] = (), **settings: object) -> None:
        super().__init__(os.environ["RAFTQ"], nodes, flags)
        self.client = self.enter_context(Client(self.addrs))
        self.url = ";".join(f"raftq://{addr}" for addr in self.addrs)
        self.files = self.folder / "files"
        self.files.mkdir()
        # A killed worker leaves its pool's temporary directory behind.
        self.env["TMPDIR"] = str(self.folder)
        self.settings: Map = {"url": self.url, "folder": str(self.files), **settings}
        self.app = self.new_app()

    def new_app(self, **settings: object) -> Any:
        app = make_app(**{**self.settings, **settings})
        self.callback(app.close)
        return app

    def spawn_celery(
        self, name: str, *words: object, settings: Map | None = None, **env: Any
    ) -> Any:
        shop = json.dumps({**self.settings, **(settings or {})})
        command = [sys.executable, "-m", "celery", "-A", "celery_shop", *words]
        return self.start(name, *command, cwd=HERE, SHOP=shop, C_FORCE_ROOT="1", **env)

    def worker(self, *extra: str, mingle: bool = False, **options: Any) -> Any:
        """Returns a worker that has registered. Its name is in `hostname`."""
        name = unique("worker")
        flags = ["-n", f"{name}@test", "-l", "INFO", "-c", "2", *extra]
        flags += [] if mingle else ["--without-mingle"]
        worker = self.spawn_celery(name, "worker", *flags, **options)
        worker.hostname = f"{name}@test"
        until(lambda: self.registered(worker), f"{name} registers")
        return worker

    def registered(self, worker: Any) -> list[Map]:
        prefix = worker.hostname.replace("@", ".")
        return [each for each in self.client.workers() if each["id"].startswith(prefix)]

    def forget(self, worker: Any) -> None:
        """Skips the wait for the leases of a dead or frozen worker."""

        def is_forgotten(name: str) -> bool:
            return self.call("worker", "forget", name).returncode == 0

        for each in self.registered(worker):
            until(functools.partial(is_forgotten, each["id"]), "the worker is lost")

    def send(self, task: str, *args: object, **options: object) -> Any:
        return self.app.tasks[task].apply_async(args, **options)

    def begin(self, task: str = "hold", **options: object) -> Any:
        """Starts a task that waits for its gate. Its name is in `gate`."""
        name = unique(task)
        result = self.send(task, name, **options)
        result.gate = name
        until(lambda: self.runs(name), f"{name} starts")
        return result

    def open(self, name: str) -> None:
        (self.files / f"open-{name}").touch()

    def all_runs(self) -> list[str]:
        with contextlib.suppress(FileNotFoundError):
            return (self.files / "runs").read_text().splitlines()
        return []

    def revoked(self) -> list[str]:
        """Returns the first argument of each task for which a worker has sent `task_revoked`."""
        path = self.files / "revoked"
        return sorted(path.read_text().splitlines()) if path.exists() else []

    def runs(self, name: str) -> int:
        return self.all_runs().count(name)

    def job(self, result: Any) -> Map:
        return self.client.get(uuid.UUID(result.id).bytes)

    def ended(self, result: Any, status: str) -> Map:
        """Returns the job, which must end with this status."""
        until(lambda: self.job(result).get("finished_ms"), f"task {result.id} ends")
        job = self.job(result)
        assert job["status"] == status, job
        return job

    def wait_for_status(self, result: Any, status: str) -> None:
        until(lambda: self.job(result)["status"] == status, f"task {result.id} is {status}")

    def wait_for_start_record(self, result: Any) -> None:
        until(lambda: self.client.checkpoints(uuid.UUID(result.id).bytes), "the start is saved")
