"""Turns the steps of a workflow into jobs. A step becomes one job, however many branches use it."""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Sequence
from typing import TYPE_CHECKING, Any

from .._core import Map, new_job_id
from .._meta import RELAY_TASK
from .._values._signature import ON_FAILURE

if TYPE_CHECKING:
    from ._workflow import Step

# The protocol's limit on prerequisites. A larger fan-in uses a batch.
AFTER_MAX = 64

_SAME_ID = "invalid job_id: several jobs of the workflow have the same id"


class Graph:
    def __init__(self, app: object) -> None:
        self._app = app
        self.given_ids: set[bytes] = set()
        self.jobs: dict[bytes, Map] = {}  # Each job follows the jobs that it refers to.
        self._positions: dict[bytes, int] = {}
        self._steps: dict[bytes, Step[Any]] = {}  # the first step with each id
        self._ids: dict[tuple[int, int], bytes] = {}  # by `_identity`
        self._inputs: dict[bytes, list[bytes]] = {}
        self._handled: set[tuple[bytes, int]] = set()  # a job, and the identity of its handler

    def add(self, steps: Sequence[Step[Any]]) -> list[bytes]:
        """Adds the jobs of these steps, and returns the id of each step's own job."""
        _check_distinct(steps)
        return [self._add_last(step) for step in steps]

    def _add_last(self, last: Step[Any]) -> bytes:
        """Keeps its own stack, because a chain can be longer than the recursion limit."""
        stack = [self._add_step(last)]
        job_id: Any = None
        while stack:
            try:
                stack.append(self._add_step(stack[-1].send(job_id)))
                job_id = None
            except StopIteration as finished:
                stack.pop()
                job_id = finished.value
        return bytes(job_id)

    def _add_step(self, step: Step[Any]) -> Generator[Step[Any], bytes, bytes]:
        """Yields each step that must be added, and receives the id of its job."""
        if step._task.app is not self._app:
            raise ValueError(f"task {step._task.name} belongs to another App")
        identity = _identity(step)
        job_id: bytes = step._job.get("job_id") or self._ids.get(identity) or new_job_id()
        if first := self._steps.get(job_id):
            _check_same(first, step)
        if "job_id" in step._job:
            self.given_ids.add(job_id)
        if first is None:
            job = {**step._job, "job_id": job_id}
            if step._source:
                yield from self._add_with_inputs(step, job)
            else:
                self._put(job)
            job_id = self._ids[identity] = job["job_id"]
            self._steps[job_id] = step
        elif step._source is not first._source:
            inputs = []
            for each in _inputs_of(step):
                inputs.append((yield each))
            is_alike = type(step._source) is type(first._source)
            if not is_alike or inputs != self._inputs.get(job_id, []):
                raise ValueError(_SAME_ID)
        for handler in step._failure_handlers:
            self._add_handler(job_id, handler)
        return job_id

    def _add_with_inputs(self, step: Step[Any], job: Map) -> Generator[Step[Any], bytes, None]:
        steps = _inputs_of(step)
        _check_distinct(steps)
        if step._takes_input:
            kind = "results" if hasattr(step._source, "_steps") else "result"
            job["meta"] = {**job["meta"], "task_input": kind}
        is_batch = len(steps) > AFTER_MAX
        if is_batch and not self._add_callback(step, job, steps):
            return
        inputs: list[bytes] = []
        after: list[bytes] = []
        for each in steps:
            first_new = len(self.jobs)
            direct = yield each
            inputs.append(direct)
            if direct in after or is_batch and self._positions[direct] < first_new:
                direct = self._add_relay(direct, job, len(inputs))
            if is_batch:
                self.jobs[direct]["batch"] = job["job_id"]
            else:
                after.append(direct)
        self._inputs[job["job_id"]] = inputs
        if not is_batch:
            job["after"] = after
            self._put(job)

    def _add_relay(self, source: bytes, reader: Map, position: int) -> bytes:
        """Adds a job that passes a result on. A job can be a prerequisite of another only once, and
        can join only one batch, where the order of the submits is the order of the results."""
        relay_id = new_job_id()
        if reader["job_id"] in self.given_ids:
            self.given_ids.add(relay_id := _derived_id(reader["job_id"], b"%d" % position))
        meta = {"task": RELAY_TASK}
        if "task_input" in reader["meta"]:
            meta["task_input"] = "result"
        relay = {"job_id": relay_id, "payload": b"null", "meta": meta, "after": [source]}
        inherited = ("queue", "tags", "priority", "keep_output")
        self._put(relay | {name: reader[name] for name in inherited if name in reader})
        return relay_id

    def _add_callback(self, step: Step[Any], job: Map, members: Sequence[Step[Any]]) -> bool:
        """Adds the last job of a large fan-in. Returns False if the graph already has it."""
        ids = [member._job.get("job_id", b"") for member in members]
        if "job_id" in step._job:
            if not all(ids):
                raise ValueError(
                    f"invalid job_id: repeating a fan-in of more than {AFTER_MAX} jobs would "
                    "duplicate them; give every job a job_id, or remove it from the last step"
                )
        elif all(ids):  # The id is part of each member, so a repeated submit needs the same one.
            job["job_id"] = _derived_id(*ids, step._task.name.encode(), job["payload"])
            self.given_ids.add(job["job_id"])
            if first := self._steps.get(job["job_id"]):
                _check_same(first, step)
                return False
        job["hold"], job["after_failed"] = True, "fail"
        self._put(job)
        return True

    def _add_handler(self, job_id: bytes, handler: Map) -> None:
        if (job_id, id(handler)) in self._handled:
            return
        self._handled.add((job_id, id(handler)))
        earlier: set[bytes] = set()
        unvisited = [job_id]
        while unvisited:
            new = set(self._inputs.get(unvisited.pop(), ())) - earlier
            earlier |= new
            unvisited += new
        # Only this job decides. The others let the handler read the original error.
        others = sorted(earlier, key=self._positions.__getitem__)
        if "job_id" in handler:
            self.given_ids.add(handler["job_id"])
        arguments = handler["payload"][1:]
        payload = ON_FAILURE + (b"" if arguments == b"}" else b",") + arguments
        job = {"job_id": new_job_id(), **handler, "payload": payload, "after_failed": "run"}
        self._put({**job, "after": [*others[1 - AFTER_MAX :], job_id]})

    def _put(self, job: Map) -> None:
        if job["job_id"] in self.jobs:
            raise ValueError(_SAME_ID)
        self._positions[job["job_id"]] = len(self.jobs)
        self.jobs[job["job_id"]] = job


def _identity(step: Step[Any]) -> tuple[int, int]:
    """Identifies a prepared job in its place. `on_failure` and `then` copy the step itself."""
    return id(step._job), id(step._source)


def _check_distinct(steps: Sequence[Step[Any]]) -> None:
    """Rejects a list such as `[step] * 3`, which looks like three runs."""
    if len({id(step._job) for step in steps}) == len(steps):
        return
    seen = set()
    for step in steps:
        identity = _identity(step)
        if identity in seen and "job_id" not in step._job:
            raise ValueError(
                f"the same prepared job of {step._task.name} is listed twice, but would run once: "
                "to run it several times, call prepare for each"
            )
        seen.add(identity)


def _derived_id(*parts: bytes) -> bytes:
    return hashlib.sha256(b"".join(parts)).digest()[:16]


def _check_same(first: Step[Any], second: Step[Any]) -> None:
    if (first._job, first._takes_input) != (second._job, second._takes_input):
        raise ValueError(_SAME_ID)


def _inputs_of(step: Step[Any]) -> Sequence[Step[Any]]:
    source: Any = step._source
    steps: Sequence[Step[Any]] = getattr(source, "_steps", [source] if source else [])
    return steps
