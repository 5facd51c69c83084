"""The jobs of the test queue, with their calls and workflows."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

from ._cluster._signals import has_outcome
from ._core import FINAL, Map
from ._core._phrases import _is_consequence
from ._memory_signals import MemorySignals
from ._options import BACKOFF_MAX_MS, BACKOFF_MS

# The cluster describes no more stages of a workflow.
STAGES_MAX = 500

CHILD_ERROR_BYTES_MAX = 256


@dataclass(eq=False)
class MemoryJob:
    request: Map
    number: int
    due_ms: int
    submitted_ms: int
    state: Map  # as `Client.get` returns it
    inputs: list[MemoryJob] = field(default_factory=list)
    dependents: list[MemoryJob] = field(default_factory=list)
    waits_for: int = 0
    failures: int = 0
    postponements: int = 0
    exception: BaseException | None = None
    checkpoints: dict[str, Map] = field(default_factory=dict)
    saved_failures: dict[tuple[str, str], Map | None] = field(default_factory=dict)
    """By name and round. A forgotten one is None, because saving it again is no progress."""
    finish_order: int = 0
    signals: MemorySignals = field(default_factory=MemorySignals)
    suspended_in: str | None = None  # the wait that ended the last attempt
    call: MemoryCall | None = None  # of a child, an array or an element
    array: MemoryJob | None = None  # of an element
    depth: int = 0  # the number of its ancestors
    calls: dict[str, MemoryCall] = field(default_factory=dict)  # since the last restart
    children: list[MemoryJob] = field(default_factory=list)  # without the elements of arrays

    @property
    def status(self) -> str:
        return str(self.state["status"])

    @property
    def is_retryable(self) -> bool:
        return self.status in FINAL[1:]

    @property
    def group(self) -> tuple[str, str | None]:
        return self.request["queue"], self.request.get("group")

    @property
    def elements(self) -> list[MemoryJob]:
        return self.inputs if self.inputs and self.inputs[0].array is self else []

    def end_array(self, now_ms: int) -> None:
        """Gives an array the status of its elements, which have all finished."""
        counts = {it: count for it in FINAL[1:] if (count := _counts(self.elements)[it])}
        text = " and ".join(f"{count} {status}" for status, count in counts.items())
        error = f"{text} of {len(self.elements)} elements" if counts else None
        self.state.update(status=next(iter(counts), "completed"), error=error, finished_ms=now_ms)

    @property
    def parent(self) -> MemoryJob | None:
        return self.call.parent if self.call and not self.array else None

    def has_ended_call(self, now_ms: int) -> bool:
        """Whether this is a child that may no longer start or be retried."""
        return self.call is not None and not self.call.is_open(now_ms)

    def innermost_cause(self) -> MemoryJob:
        """Returns the descendant whose failure has ended this job, or else this job."""
        job = next((it for it in self.elements if it.status == self.status), self)
        call = job.calls.get(job.signals.stopped_at or "")
        return call.cause if call and call.cause else job

    def shown_progress(self) -> Map | None:
        """A waiting parent shows the progress of its children."""
        call = self.calls.get((self.state.get("wait") or {}).get("name", ""))
        if call and call.count:
            finished = sum(it.status in FINAL for it in call.results)
            note = f"{finished} of {call.count} children have finished"
            return {"percent": 100 * finished // call.count, "note": note}
        if call and call.child and (progress := call.child.state.get("progress")):
            return {"percent": progress["percent"], "note": None}
        return self.state.get("progress")

    def listed_failures(self) -> list[Map]:
        return list(filter(None, self.saved_failures.values()))

    def failure_bytes(self, without: object = None) -> int:
        kept = (it for key, it in self.saved_failures.items() if it and key != without)
        return sum(len(it["value"]) + len(it["error"].encode()) for it in kept)

    def redo(self, pattern: str, dry_run: bool = False) -> bool:
        """Forgets the matching failures, timeouts and failed calls. Returns whether any matched."""
        matches = re.compile(".*".join(map(re.escape, pattern.split("*")))).fullmatch
        keys = [key for key, it in self.saved_failures.items() if it and matches(key[0])]
        if not dry_run:
            self.saved_failures.update(dict.fromkeys(keys))
        return self.signals.redo(matches, dry_run) or bool(keys)

    def use_retry(self) -> int:
        """Counts a failure, and returns its backoff in milliseconds."""
        delay_ms = self.request.get("backoff_ms", BACKOFF_MS) << min(self.failures, 64)
        self.failures += 1
        return int(min(delay_ms, self.request.get("backoff_max_ms", BACKOFF_MAX_MS)))


@dataclass(eq=False)
class MemoryCall:
    parent: MemoryJob
    name: str
    id: bytes
    count: int | None
    digests: list[bytes]
    child: MemoryJob | None = None  # or the array; None for an empty list
    results: list[MemoryJob] = field(default_factory=list)  # in the order of the digests
    has_timed_out: bool = False
    cause: MemoryJob | None = None  # of the failure that the parent has read

    @property
    def jobs(self) -> list[MemoryJob]:
        return [*self.child.elements, self.child] if self.child else []

    @property
    def unfinished(self) -> list[MemoryJob]:
        return [] if not self.child or self.child.status in FINAL else _unfinished(self.jobs)

    def is_open(self, now_ms: int) -> bool:
        is_current = self.parent.calls.get(self.name) is self and self.parent.status not in FINAL
        wait = self.parent.signals.record(self.name)
        if not is_current or not wait or has_outcome(wait):
            return False
        return bool(now_ms < wait.get("until_ms", math.inf))

    def refusal(self) -> str:
        """Says why a child of this ended call cannot be retried, and what would run it again."""
        parent, name = self.parent, self.name
        refused = f"its call has ended: it is a child of job {parent.state['id'].hex()}"
        if parent.calls.get(name) is not self or not parent.is_retryable:
            return refused
        wait = parent.signals.record(name) or {}
        is_handled = has_outcome(wait) and parent.signals.stopped_at != name
        redo = f"redo={name!r}" if is_handled else ""
        return f"{refused}; use retry_workflow({redo})"

    def ending(self) -> Map | None:
        """Returns what the parent learns from a child that has finished in time."""
        child = self.child
        if child is None:
            return {"child_status": "completed"}
        if child.status not in FINAL or self.has_timed_out and child.status != "completed":
            return None
        error = child.state["error"] or ""
        if error and (cause := child.innermost_cause()) is not child:
            head = f"{error}; " if child.elements else ""
            error = f"{head}job {cause.state['id'].hex()}: {cause.state['error']}"
        error = error.encode(errors="replace")[:CHILD_ERROR_BYTES_MAX].decode(errors="ignore")
        return {"child_status": child.status, "child_error": error}


def _unfinished(jobs: Sequence[MemoryJob]) -> list[MemoryJob]:
    return [job for job in jobs if job.status not in FINAL]


def workflow_of(origin: MemoryJob, now_ms: int) -> Map:
    """Returns a job's workflow, as `Client.workflow` does."""
    depths = _depths(_connected(origin))
    jobs = sorted(depths, key=lambda job: job.number)
    grouped: dict[tuple[int, str], list[MemoryJob]] = {}
    for job in sorted(jobs, key=depths.__getitem__):
        grouped.setdefault((depths[job], job.request["meta"]["task"]), []).append(job)
    positions = {job: at for at, members in enumerate(grouped.values()) for job in members}
    stages = [
        {
            "name": name,
            "depth": depth,
            "counts": _counts(members),
            "job": (_first_failure(members) or members[0]).state["id"],
            "after": sorted({positions[each] for job in members for each in _sources(job)}),
        }
        for (depth, name), members in grouped.items()
    ]
    first, stopped = _first_failure(jobs), [job for job in jobs if job.is_retryable]
    return {
        "counts": _counts(jobs),
        "stages": stages[:STAGES_MAX],
        "omitted_stages": len(stages[STAGES_MAX:]),
        "first_failure": first and {**first.state, "name": first.request["meta"]["task"]},
        "retryable": [job.state["id"] for job in stopped if not job.has_ended_call(now_ms)],
        "ended_children": [job.state["id"] for job in stopped if job.has_ended_call(now_ms)],
        "unfinished": [job.state["id"] for job in _unfinished(jobs)],
        "too_large": False,
    }


def _sources(job: MemoryJob) -> list[MemoryJob]:
    return [*job.inputs, *job.children]


def _readers(job: MemoryJob) -> list[MemoryJob]:
    return [*job.dependents, job.parent] if job.parent else job.dependents


def _connected(origin: MemoryJob) -> list[MemoryJob]:
    jobs, seen = [origin], {origin}
    for job in jobs:
        new = {*_sources(job), *_readers(job)} - seen
        seen |= new
        jobs += new
    return jobs


def _depths(jobs: Sequence[MemoryJob]) -> dict[MemoryJob, int]:
    """Returns the length of the longest path to each job (Kahn's algorithm)."""
    depths, waits = dict.fromkeys(jobs, 0), {job: len(_sources(job)) for job in jobs}
    ready = [job for job in jobs if not waits[job]]
    for job in ready:
        for dependent in _readers(job):
            depths[dependent] = max(depths[dependent], depths[job] + 1)
            waits[dependent] -= 1
            if not waits[dependent]:
                ready.append(dependent)
    return depths


def _counts(jobs: Sequence[MemoryJob]) -> Map:
    statuses = [job.status for job in jobs]
    return {status: statuses.count(status) for status in ("pending", "running", *FINAL)}


def _first_failure(jobs: Sequence[MemoryJob]) -> MemoryJob | None:
    def rank(job: MemoryJob) -> tuple[bool, bool, int]:
        return _is_consequence(job.state["error"]), job.status == "cancelled", job.finish_order

    return min((job for job in jobs if job.is_retryable), key=rank, default=None)
