"""Describes the calls of the task `waits`, for every language. `children.py` specifies them."""

from __future__ import annotations

import json
import os
import threading
from pathlib import Path
from typing import Any

from wait_queues import LONG_MS, SCRIPT, ClusterJob
from waits import Queue
from world import World, expect, request, until

DEFAULTS = {"queue": "tasks", "retries": 0, "lease": 300_000, "keep_output": 1 << 20}
DURATIONS = ("ttl", "lease", "kill_after")
SNAPSHOT_FLAGS = ["--snapshot-at", "1MiB", "--log-keep", "1MiB"]
# For the cases with thousands of jobs.
PATIENCE_S = 600


class Child:
    """A job of the task `waits` that a parent may call. Durations are in milliseconds."""

    def __init__(self, queue: Queue, /, *actions: str, ms: int = LONG_MS, **options: Any) -> None:
        self._queue, self.options = queue, DEFAULTS | options
        self.name = queue.world.folder / os.urandom(8).hex()
        self.argument = {"name": str(self.name), "actions": actions, "ms": ms}

    def calls(self, **calls: Call) -> Child:
        describe_calls(self._queue.world, self.name, calls)
        return self

    def ids(self) -> list[str]:
        """Returns the job's id once for each attempt that has started."""
        path = self.name.with_suffix(".ids")
        return path.read_text().split() if path.exists() else []

    def events(self) -> list[str]:
        path = self.name.with_suffix(".events")
        return path.read_text().split() if path.exists() else []

    def release(self) -> None:
        self.name.with_suffix(".release").touch()

    def job(self) -> ClusterJob:
        """Waits until the child has started, and returns its latest job."""
        job = self._queue.unknown_job(until("the child starts", self.ids)[-1])
        job.use_files(self.name)
        return job


# One child, or a list for `call_all`.
Call = Child | list[Child]


def command_line(world: World, path: Path, call: Call) -> list[object]:
    """Returns the arguments of `raftq call`. A list has the options of its first child."""
    children = call if isinstance(call, list) else [call]
    options = children[0].options if children else DEFAULTS
    words: list[object] = ["--env", f"RAFTQ={world.binary}", "--final-codes", "8,124"]
    for name, value in options.items():
        words += [f"--{name.replace('_', '-')}", f"{value}{'ms' * (name in DURATIONS)}"]
    argument: dict[str, Any] = children[0].argument if children else {"ms": 0, "actions": []}
    if any(it.argument["actions"] != argument["actions"] for it in children):
        argument = argument | {"actions": []}  # The words must not depend on the list's order.
    if isinstance(call, list):
        for child in call:
            actions = " ".join(child.argument["actions"])
            # A child that is starting must not read a truncated file.
            child.name.with_suffix(".new").write_text(f"{actions}\n")
            child.name.with_suffix(".new").replace(child.name.with_suffix(".actions"))
        path.with_suffix(".lines").write_text("".join(f"{it.name}\n" for it in call))
        words += ["--each-line", path.with_suffix(".lines")]
    name = "{line}" if isinstance(call, list) else call.name
    return [*words, "--", "bash", SCRIPT, name, argument["ms"], *argument["actions"]]


def describe_calls(world: World, name: Path, calls: dict[str, Call]) -> None:
    for label, call in calls.items():
        path = Path(f"{name}.{label}.call")
        if world.library.name == "shell":
            path.write_text("".join(f"{word}\n" for word in command_line(world, path, call)))
            continue
        children = [
            {"argument": it.argument, "options": [dict([item]) for item in it.options.items()]}
            for it in (call if isinstance(call, list) else [call])
        ]
        path.write_text(json.dumps({"is_list": isinstance(call, list), "children": children}))


def submit(queue: Queue, actions: str, calls: dict[str, Call], **options: Any) -> ClusterJob:
    id = options.pop("id", None) or os.urandom(16).hex()
    describe_calls(queue.world, queue.world.folder / id, calls)
    return queue.submit(*actions.split(), id=id, **options)


def change_calls(queue: Queue, parent: ClusterJob, **calls: Call) -> None:
    """Makes the next attempt of a parent pass other arguments."""
    describe_calls(queue.world, queue.world.folder / parent.id, calls)


def called_id(parent: ClusterJob, label: str = "c") -> str:
    """Waits until a parent in a cluster has saved the id of this child or array."""
    return json.loads(until("the call's step", lambda: parent.checkpoints().get(label)))["child"]


def expect_runs(count: int, *children: Child) -> None:
    """Checks that each child was one job, with this many attempts."""
    runs = [(len(it.ids()), len(set(it.ids()))) for it in children]
    expect(runs, [(count, min(count, 1))] * len(children))


def expect_status(status: str, *jobs: ClusterJob) -> None:
    """Waits until the jobs have finished, because a cascade takes several log entries."""
    expect([it.finished()["status"] for it in jobs], [status] * len(jobs))


def expect_call_ended(child: ClusterJob) -> str:
    """Checks that the child cannot be retried, and returns the reason."""
    assert "its call has ended" in (reason := child.refusal()), reason
    return reason


def unserved(queue: Queue) -> dict[str, str]:
    """Returns the options of a child that no worker starts."""
    return {"tag" if queue.world.library.name == "shell" else "queue": "unserved"}


def chain(queue: Queue, leaf: Call, length: int) -> Call:
    """Puts this many jobs above the leaf, each of which calls the next."""
    for _ in range(length):
        leaf = Child(queue, "call:c").calls(c=leaf)
    return leaf


def log_index(world: World) -> int:
    """Writes one entry, and returns its index."""
    return world.post("jobs", {"queue": "unserved", "payload": ""})["index"]


def gauge(world: World, name: str) -> int:
    samples = dict(line.rpartition(" ")[::2] for line in world.fetch("/metrics").splitlines())
    return int(samples[name])


def write_snapshot(world: World) -> None:
    """The node needs `SNAPSHOT_FLAGS`."""
    index = log_index(world)

    def covers_index() -> bool:
        filler = world.post("jobs", {"queue": "filler", "payload": "x" * 500_000})["id"]
        world.post("jobs:cancel", {"ids": [filler]})
        world.post("jobs:purge", {"ids": [filler]})
        return gauge(world, "raftq_snapshot_index") >= index

    until("a snapshot is written", covers_index, pause=0.2)


def kill_leader(world: World) -> None:
    leader = until("a leader", lambda: (world.get("cluster") or {}).get("leader"))
    world.kill(leader)
    world.start_node(leader)


class ManualWorker:
    """Lets a case run the jobs of a queue through the HTTP API, one request at a time."""

    def __init__(self, world: World, queue: str) -> None:
        self._world, self._path = world, f"workers/{queue}"
        registered = world.post(f"{self._path}:register", {"queues": [queue], "slots": 1})
        self._own, self._after = {"incarnation": registered["incarnation"]}, 0
        closed = threading.Event()
        world.callback(closed.set)
        threading.Thread(target=self._send_heartbeats, args=[closed], daemon=True).start()

    def _send_heartbeats(self, closed: threading.Event) -> None:
        while not closed.wait(0.5):
            request(self._world.addr(1), "POST", f"{self._path}:heartbeat", self._own)

    def reserve(self) -> dict[str, Any]:
        poll = self._own | {"after": self._after, "max": 1, "wait": "1s"}
        [job] = until("a job", lambda: self._world.post(f"{self._path}:reserve", poll)["jobs"])
        self._after = job["fence"]
        return job

    def report(self, job: dict[str, Any], **outcome: str) -> None:
        report = {"id": job["id"], "fence": job["fence"], **outcome}
        assert "code" not in self._world.post(f"{self._path}:report", {"jobs": [report]})
