"""Starts a cluster, and Celery workers for `celery_shop`."""

import contextlib
import itertools
import json
import os
import sys
import uuid
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))

import support  # noqa: E402
from celery_shop import make_app  # noqa: E402
from raftq import Client  # noqa: E402
from support import DEADLINE_S  # noqa: E402
from support import until as until  # noqa: E402

_numbers = itertools.count(1)


def unique(prefix):
    return f"{prefix}-{next(_numbers)}"


def value(result, **options):
    return result.get(timeout=DEADLINE_S, interval=0.02, **options)


class Shop(support.Cluster):
    has_process_groups = True

    def __init__(self, nodes=1, **settings):
        super().__init__(os.environ["RAFTQ"], nodes)
        self.client = self.enter_context(Client(self.addrs))
        self.url = ";".join(f"raftq://{addr}" for addr in self.addrs)
        self.files = self.folder / "files"
        self.files.mkdir()
        self.settings = {"url": self.url, "folder": str(self.files), **settings}
        self.app = self.new_app()

    def new_app(self, **settings):
        app = make_app(**{**self.settings, **settings})
        self.callback(app.close)
        return app

    def spawn_celery(self, name, *words, settings=None, **env):
        shop = json.dumps({**self.settings, **(settings or {})})
        command = [sys.executable, "-m", "celery", "-A", "celery_shop", *words]
        return self.start(name, *command, cwd=HERE, SHOP=shop, C_FORCE_ROOT="1", **env)

    def worker(self, *flags, mingle=False, **options):
        """Returns a worker that has registered. Its name is in `hostname`."""
        name = unique("worker")
        flags = ["-n", f"{name}@test", "-l", "INFO", "-c", "2", *flags]
        flags += [] if mingle else ["--without-mingle"]
        worker = self.spawn_celery(name, "worker", *flags, **options)
        worker.hostname = f"{name}@test"
        until(lambda: self.registered(worker), f"{name} registers")
        return worker

    def registered(self, worker):
        prefix = worker.hostname.replace("@", ".")
        return [each for each in self.client.workers() if each["id"].startswith(prefix)]

    def forget(self, worker):
        """Skips the wait for the leases of a dead or frozen worker."""
        for each in self.registered(worker):
            forget = ("worker", "forget", each["id"])
            until(lambda words=forget: self.call(*words).returncode == 0, "the worker is lost")

    def send(self, task, *args, **options):
        return self.app.tasks[task].apply_async(args, **options)

    def begin(self, task="hold", **options):
        """Starts a task that waits for its gate. Its name is in `gate`."""
        name = unique(task)
        result = self.send(task, name, **options)
        result.gate = name
        until(lambda: self.runs(name), f"{name} starts")
        return result

    def open(self, name):
        (self.files / f"open-{name}").touch()

    def all_runs(self):
        with contextlib.suppress(FileNotFoundError):
            return (self.files / "runs").read_text().splitlines()
        return []

    def runs(self, name):
        return self.all_runs().count(name)

    def job(self, result):
        return self.client.get(uuid.UUID(result.id).bytes)

    def ended(self, result, status):
        """Returns the job, which must end with this status."""
        until(lambda: self.job(result).get("finished_ms"), f"task {result.id} ends")
        job = self.job(result)
        assert job["status"] == status, job
        return job

    def wait_for_status(self, result, status):
        until(lambda: self.job(result)["status"] == status, f"task {result.id} is {status}")

    def wait_for_start_record(self, result):
        until(lambda: self.client.checkpoints(uuid.UUID(result.id).bytes), "the start is saved")
