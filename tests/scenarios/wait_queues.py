"""A cluster and the test queues behind one interface, so that all run the cases of waits."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from world import DEADLINE_S, Job, World, expect, until

# Longer than a delay may be.
LONG_MS = 45 * 86_400_000
SCRIPT = Path(__file__).with_name("waits.sh")


class ClusterQueue:
    def __init__(self, world: World, grace: int = 60, slots: int = 1) -> None:
        """With one slot, a waiting job that kept its slot would block all others."""
        self.world, self.is_shell = world, world.library.name == "shell"
        if not world.nodes:
            world.cluster()
        self.worker = world.worker(grace=grace, slots=slots)

    def submit(self, *actions: str, ms: int = LONG_MS, lease: str = "5m", **options: object):
        world, job = self.world, self.unknown_job(options.pop("id", ""))
        flags = ["--id", job.id]
        for name, value in ({"kill_after": "2m"} | options).items():
            flags.append(f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}"))
        if self.is_shell:
            flags += ["--queue", "tasks", "--lease", lease, "--env", f"RAFTQ={world.binary}"]
            command = ["bash", SCRIPT, world.folder / job.id, ms, *actions]
            world.raftq("submit", *flags, "--final-codes", "8,124", "--", *command)
        else:
            argument = {"name": job.id, "actions": actions, "ms": ms}
            world.submit("waits", argument, *flags, lease=lease)
        return job

    def unknown_job(self, id: str = "") -> ClusterJob:
        return ClusterJob(self.world, id or os.urandom(16).hex())

    @contextlib.contextmanager
    def paused(self):
        self.world.raftq("queue", "pause", "tasks")
        yield
        self.world.raftq("queue", "resume", "tasks")

    def let_pass(self, ms: int) -> None:
        time.sleep(ms / 1000)


class ClusterJob(Job):
    def send(self, name: str, value: object, **options: object) -> str:
        """Returns the job's status, or the name of the error."""
        connection = HTTPConnection(self._world.addr(1), timeout=DEADLINE_S)
        with contextlib.closing(connection):
            body = json.dumps({"name": name, "value": value, **options})
            connection.request("POST", f"/api/v1/jobs/{self.id}:send", body)
            response = connection.getresponse()
            return json.load(response)["status" if response.status == 200 else "code"]

    def signals(self) -> list[dict]:
        path = f"jobs/{self.id}/checkpoints"
        return until("the signals", lambda: self._world.get(path)).get("signals", [])

    def checkpoints(self) -> dict[str, str]:
        listing = until("the steps", lambda: self._world.get(f"jobs/{self.id}/checkpoints"))
        return {it["name"]: it["value"] for it in listing["checkpoints"]}

    def saved(self) -> list[str]:
        return list(self.checkpoints())

    def failures(self) -> list[tuple[str, str]]:
        """Returns the name of each saved failure, and what has followed it."""
        listing = until("the failures", lambda: self._world.get(f"jobs/{self.id}/checkpoints"))
        return [(it["name"], it["next"]) for it in listing.get("failures", [])]

    def has_waited(self) -> bool:
        return any(it["state"] != "unread" for it in self.signals())

    def deadline(self, name: str) -> int:
        """Waits until the job has begun this wait."""

        def find():
            return {it["name"]: it.get("until_ms") for it in self.signals()}.get(name)

        return until(f"the job begins to wait for {name}", find)

    def wait_until_waiting(self, name: str) -> None:
        """Waits until nothing but this wait holds the job."""
        deadline = self.deadline(name)
        info = self.wait_for(
            "the job waits", lambda it: it["status"] == "failed" or it.get("held_ms") == deadline
        )
        assert info["status"] == "pending", info["error"]

    def holds_beside(self, name: str) -> None:
        """Waits until the handler holds, and this wait has begun."""
        self.deadline(name)
        self.wait_for_event("hold")

    def steps(self) -> list[str]:
        """Returns the label of each call of a step's function."""
        return [it.removeprefix("run:") for it in self.events() if it.startswith("run:")]

    def deploy(self, *actions: str) -> None:
        self._name.with_suffix(".actions").write_text(" ".join(actions) + "\n")

    def suspended(self, attempts: int = 1) -> None:
        """Waits until this many attempts have ended, the last one in a wait."""
        self.wait_for_event("finally", attempts)
        info = self.wait_for("the attempt ends", lambda it: it["status"] != "running")
        expect((info["status"], info["attempt"], info["error"]), ("pending", attempts + 1, None))

    def cancel(self) -> None:
        self._world.raftq("cancel", self.id)

    def retry(self, restart: bool = False) -> None:
        self._world.raftq("dead", "retry", self.id, "--cancelled", *["--restart"] * restart)

    def refusal(self) -> str:
        """Tries a retry that must be rejected, and returns the reason."""
        done = self._world.call("dead", "retry", self.id, "--cancelled")
        assert done.returncode, done
        return done.stderr

    def logs(self) -> str:
        return self._world.raftq("logs", self.id)


class MemoryQueue:
    """Runs the due jobs in a thread, so that a case can act during an attempt."""

    def __init__(self, world: World) -> None:
        import raftq
        from call_tasks import TASKS
        from wait_tasks import async_waits, blocking_waits

        self.world, self.app, self.refused = world, raftq.App(name="scenarios"), raftq.Refused
        is_async = world.library.name.endswith("async")
        self._task = self.app.task(async_waits if is_async else blocking_waits)
        TASKS[world.folder.resolve()] = self._task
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
        job = self.unknown_job(options.pop("id", ""))
        task = self._task.options(job_id=job.id, **{"retries": 0, **options})
        job.handle = task.submit(str(self.world.folder / job.id), list(actions), ms)
        return job

    def unknown_job(self, id: str = "") -> MemoryJob:
        return MemoryJob(self, id or os.urandom(16).hex())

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

    def send(self, name: str, value: object, **options: object) -> str:
        try:
            return self.handle.send(name, value, **options)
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

    def refusal(self) -> str:
        try:
            return f"the retry returned {self.handle.retry()}"
        except self._queue.refused as error:
            return str(error)

    def logs(self) -> str:
        return self.handle.info().logs


class NodeQueue:
    """Node.js's test queue, in the process of `node_queue.mjs`. It does not show deadlines."""

    def __init__(self, world: World) -> None:
        self.world, env = world, world.library.env | {"SCENARIO_VERSION": "old"}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = world.spawn("queue", world.library.command, env, **pipes)

    def call(self, *request: object) -> Any:
        self._process.stdin.write(json.dumps(request).encode() + b"\n")
        self._process.stdin.flush()
        return json.loads(self._process.stdout.readline())

    def submit(self, *actions: str, ms: int = LONG_MS, **options: object) -> NodeJob:
        job = self.unknown_job(options.pop("id", ""))
        self.call("submit", {"name": job.id, "actions": actions, "ms": ms}, options)
        return job

    def unknown_job(self, id: str = "") -> NodeJob:
        return NodeJob(self, id or os.urandom(16).hex())

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        self.call("pause")
        yield
        self.call("resume")

    def let_pass(self, ms: int) -> None:
        self.call("advance", ms)


class NodeJob(ClusterJob):
    def __init__(self, queue: NodeQueue, id: str) -> None:
        super().__init__(queue.world, id)
        self._call = queue.call

    def info(self) -> dict[str, Any]:
        info = self._call("info", self.id)
        # A cluster shows the number of a pending job's next attempt.
        info["attempt"] += info["status"] == "pending" and info["startedAt"] is not None
        return info

    def result(self, attempt: int | None = 1) -> object:
        info = self.finished()
        expect((info["error"], info["attempt"]), (None, attempt or info["attempt"]))
        return info["result"]

    def send(self, name: str, value: object, **options: object) -> str:
        return self._call("send", self.id, name, value, options)

    def has_waited(self) -> bool:
        """Knows only of the latest attempt."""
        return self._call("waitingFor", self.id) is not None

    def cancel(self) -> None:
        assert self._call("cancel", self.id)

    def retry(self, restart: bool = False) -> None:
        expect(self._call("retry", self.id, restart), "")

    def refusal(self) -> str:
        return self._call("retry", self.id, False)

    def logs(self) -> str:
        return self.info()["logs"]


def queue_of(world: World) -> ClusterQueue | MemoryQueue | NodeQueue:
    if world.library.name == "node-testing":
        return NodeQueue(world)
    return MemoryQueue(world) if "testing" in world.library.name else ClusterQueue(world)
