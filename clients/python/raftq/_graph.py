"""Turns the steps of a workflow into jobs. A step with a `job_id` becomes one job, however many
branches use it."""

from __future__ import annotations

import graphlib
import hashlib
from collections.abc import Generator, Sequence
from typing import TYPE_CHECKING, Any

from ._core import Map, new_job_id

if TYPE_CHECKING:
    from ._app import App
    from ._workflow import Step

# The protocol's limit on prerequisites. A larger fan-in uses a batch.
AFTER_MAX = 64

_SAME_ID = "invalid job_id: several jobs of the workflow have the same id"


class Graph:
    def __init__(self, app: App) -> None:
        self._app = app
        self.given_ids: set[bytes] = set()
        self._jobs: dict[bytes, Map] = {}
        self._steps: dict[bytes, Step[Any]] = {}  # the first step with each given id
        self._inputs: dict[bytes, list[bytes]] = {}
        self._handled: set[tuple[bytes, int]] = set()  # a job, and the identity of its handler
        self._has_early_member = False  # whether a job was added before its batch

    def add(self, last: Step[Any]) -> bytes:
        """Adds the jobs of a step, and returns the id of its own job. It keeps its own stack,
        because a chain can be longer than the recursion limit."""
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

    def in_order(self) -> list[Map]:
        """Returns the jobs so that each follows its prerequisites and its batch's callback. A
        callback gets the results of its members in this order."""
        if not self._has_early_member:
            return list(self._jobs.values())
        sorter: graphlib.TopologicalSorter[bytes] = graphlib.TopologicalSorter()
        for job_id, job in self._jobs.items():
            sorter.add(job_id, *job.get("after", ()))
            previous = job_id
            for member in self._inputs[job_id] if job.get("hold") else ():
                sorter.add(member, previous)
                previous = member if "task_input" in job["meta"] else job_id
        try:
            return [self._jobs[job_id] for job_id in sorter.static_order()]
        except graphlib.CycleError:
            raise ValueError(
                f"invalid workflow: a fan-in of more than {AFTER_MAX} jobs must list a shared job "
                "before the jobs that follow it"
            ) from None

    def _add_step(self, step: Step[Any]) -> Generator[Step[Any], bytes, bytes]:
        """Yields each step that must be added, and receives the id of its job."""
        if step._task.app is not self._app:
            raise ValueError(f"task {step._task.name} belongs to another App")
        job_id: bytes = step._job.get("job_id") or new_job_id()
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
            job_id = job["job_id"]
            if job_id in self.given_ids:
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
        steps, inputs = _inputs_of(step), []
        if step._takes_input:
            kind = "results" if hasattr(step._source, "_steps") else "result"
            job["meta"] = {**job["meta"], "task_input": kind}
        is_batch = len(steps) > AFTER_MAX
        if is_batch and not self._add_callback(step, job, steps):
            return
        for each in steps:
            self._has_early_member |= is_batch and each._job.get("job_id") in self._jobs
            inputs.append((yield each))
        if len(set(inputs)) < len(inputs):
            raise ValueError(f"{_SAME_ID}: list a job only once in a fan-in")
        self._inputs[job["job_id"]] = inputs
        if not is_batch:
            job["after"] = inputs
            return self._put(job)
        for member in inputs:
            if self._jobs[member].setdefault("batch", job["job_id"]) != job["job_id"]:
                raise ValueError(
                    f"invalid workflow: job {member.hex()} is listed in two fan-ins of more than "
                    f"{AFTER_MAX} jobs, but can be in only one: let one fan-in feed both branches"
                )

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
            content = b"".join([*ids, step._task.name.encode(), job["payload"]])
            job["job_id"] = hashlib.sha256(content).digest()[:16]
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
        others = [each for each in self._jobs if each in earlier] if earlier else []
        if "job_id" in handler:
            self.given_ids.add(handler["job_id"])
        self._put({"job_id": new_job_id(), **handler, "after": [*others[1 - AFTER_MAX :], job_id]})

    def _put(self, job: Map) -> None:
        if self._jobs.setdefault(job["job_id"], job) is not job:
            raise ValueError(_SAME_ID)


def _check_same(first: Step[Any], second: Step[Any]) -> None:
    if (first._job, first._takes_input) != (second._job, second._takes_input):
        raise ValueError(_SAME_ID)


def _inputs_of(step: Step[Any]) -> Sequence[Step[Any]]:
    source: Any = step._source
    steps: Sequence[Step[Any]] = getattr(source, "_steps", [source] if source else [])
    return steps
