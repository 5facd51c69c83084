"""A cluster and Python's test queue behind one interface, so that both run the cases of waits."""

import contextlib
import json
import logging
import os
import threading
import time
from http.client import HTTPConnection
from pathlib import Path

from world import DEADLINE_S, Job, World, expect, until

# Longer than a delay may be.
LONG_MS = 45 * 86_400_000
SCRIPT = Path(__file__).with_name("waits.sh")


class ClusterQueue:
    def __init__(self, world: World) -> None:
        self.world, self.is_shell = world, world.library.name == "shell"
        world.cluster()
        self.worker = world.worker(slots=1)  # A waiting job that kept its slot would block all.

    def submit(self, *actions: str, ms: int = LONG_MS, lease: str = "5m", **options: object):
        world, job = self.world, self.unknown_job()
        flags = ["--id", job.id]
        for name, value in ({"kill_after": "2m"} | options).items():
            flags.append(f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}"))
        if self.is_shell:
            flags += ["--queue", "tasks", "--lease", lease, "--env", f"RAFTQ={world.binary}"]
            command = ["bash", SCRIPT, world.folder / job.id, ms, *actions]
            world.raftq("submit", *flags, "--final-codes", "124", "--", *command)
        else:
            argument = {"name": job.id, "actions": actions, "ms": ms}
            world.submit("waits", argument, *flags, lease=lease)
        return job

    def unknown_job(self):
        return ClusterJob(self.world, os.urandom(16).hex())

    @contextlib.contextmanager
    def paused(self):
        self.world.raftq("queue", "pause", "tasks")
        yield
        self.world.raftq("queue", "resume", "tasks")

    def let_pass(self, ms: int) -> None:
        time.sleep(ms / 1000)


class ClusterJob(Job):
    def send(self, name: str, value: object) -> str:
        """Returns the job's status, or the name of the error."""
        connection = HTTPConnection(self._world.addr(1), timeout=DEADLINE_S)
        with contextlib.closing(connection):
            body = json.dumps({"name": name, "value": value})
            connection.request("POST", f"/api/v1/jobs/{self.id}:send", body)
            response = connection.getresponse()
            return json.load(response)["status" if response.status == 200 else "code"]

    def signals(self) -> list[dict]:
        path = f"jobs/{self.id}/checkpoints"
        return until("the signals", lambda: self._world.get(path)).get("signals", [])

    def deadline(self, name: str) -> int:
        """Waits until the job has begun this wait."""

        def find():
            return {it["name"]: it.get("until_ms") for it in self.signals()}.get(name)

        return until(f"the job begins to wait for {name}", find)

    def suspended(self, attempts: int = 1) -> None:
        """Waits until this many attempts have ended, the last one in a wait."""
        self.wait_for_event("finally", attempts)
        info = self.wait_for("the attempt ends", lambda it: it["status"] != "running")
        expect((info["status"], info["attempt"], info["error"]), ("pending", attempts + 1, None))

    def cancel(self) -> None:
        self._world.raftq("cancel", self.id)

    def retry(self, restart: bool = False) -> None:
        self._world.raftq("dead", "retry", self.id, "--cancelled", *["--restart"] * restart)

    def logs(self) -> str:
        return self._world.raftq("logs", self.id)


class MemoryQueue:
    """Runs the due jobs in a thread, so that a case can act during an attempt."""

    def __init__(self, world: World) -> None:
        import raftq
        from wait_tasks import async_waits, blocking_waits

        self.world, self.app, self.refused = world, raftq.App(name="scenarios"), raftq.Refused
        is_async = world.library.name.endswith("async")
        self._task = self.app.task(async_waits if is_async else blocking_waits)
        logging.getLogger("tasks").addHandler(logging.NullHandler())
        self.jobs = world.enter_context(self.app.testing())
        self._running, closed = threading.RLock(), threading.Event()
        world.callback(closed.set)
        threading.Thread(target=self._run, args=[closed], daemon=True).start()

    def _run(self, closed: threading.Event) -> None:
        while not closed.wait(0.02):
            with self._running:
                self.jobs.run(0, check=False)

    def submit(self, *actions: str, ms: int = LONG_MS, **options: object):
        job = self.unknown_job()
        task = self._task.options(job_id=job.id, **{"retries": 0, **options})
        job.handle = task.submit(str(self.world.folder / job.id), list(actions), ms)
        return job

    def unknown_job(self):
        return MemoryJob(self, os.urandom(16).hex())

    def paused(self):
        return self._running

    def let_pass(self, ms: int) -> None:
        with self._running:
            self.jobs._now_ms += ms  # `run` would also run the jobs of a paused queue.


class MemoryJob(ClusterJob):
    def __init__(self, queue: MemoryQueue, id: str) -> None:
        super().__init__(queue.world, id)
        self._queue, self.handle = queue, queue.app.job(id)

    def info(self):
        return vars(self.handle.info())

    def result(self, attempt: int | None = 1) -> object:
        info = self.finished()
        expect(info["attempt"], attempt or info["attempt"])
        return self.handle.result()

    def send(self, name: str, value: object) -> str:
        try:
            return self.handle.send(name, value)
        except self._queue.refused as error:
            return error.name
        except ValueError:
            return "INVALID_ARGUMENT"

    def signals(self) -> list[dict]:
        with self._queue.jobs._lock:
            return self._queue.jobs._find(bytes.fromhex(self.handle.id)).signals.listed()

    def cancel(self) -> None:
        assert self.handle.cancel()

    def retry(self, restart: bool = False) -> None:
        assert self.handle.retry(restart=restart)

    def logs(self) -> str:
        return self.handle.info().logs
