"""The jobs of the test queue, with their checkpoints and workflows."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from ._cluster._checkpoints import CHECKPOINT_BYTES_MAX, Write, check_totals
from ._cluster._failures import FAILURES_MAX, KIND, FailureWrite
from ._cluster._signals import Wait, has_outcome
from ._core import FINAL, Final, Map
from ._core._phrases import _is_consequence
from ._errors import AttemptEnded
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
    parent: MemoryJob | None = None
    array: MemoryJob | None = None  # of an element
    children: dict[bytes, MemoryJob] = field(default_factory=dict)
    disowned: int = 0  # A restart has given up on the children with a lower number.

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

    def child_ending(self, child_id: bytes | None) -> Map | None:
        """Returns what a call learns from a child that has finished."""
        child = self.children.get(child_id or b"")
        if child is None or child.status not in FINAL:
            return None
        error = child.state["error"] or ""
        if error and (first := next((e for e in child.elements if e.status == child.status), None)):
            error += f"; job {first.state['id'].hex()}: {first.state['error']}"
        error = error.encode(errors="replace")[:CHILD_ERROR_BYTES_MAX].decode(errors="ignore")
        return {"child_status": child.status, "child_error": error}

    def is_abandoned(self, by_restart: bool = False) -> bool:
        """Whether an ancestor has given up on this job, or would do so by its restart."""
        child = self.array or self
        while parent := child.parent:
            name = parent.signals.resolved_call(child.state["id"])
            waits_again = name and parent.is_retryable and parent.signals.is_reopenable(name)
            if parent.status == "completed" or child.number < parent.disowned:
                return True
            if name and (by_restart or not waits_again):
                return True
            child = parent.array or parent
        return False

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


class MemoryStore:
    """The checkpoints of one attempt in a test."""

    def __init__(self, job: MemoryJob, lock: threading.RLock, now_ms: Callable[[], int]) -> None:
        self._job, self._lock, self._now_ms = job, lock, now_ms
        self._attempt, self.is_new = job.state["attempt"], not self.read()

    def is_withdrawn(self) -> bool:
        return self._job.status == "cancelled" or self._job.state["attempt"] != self._attempt

    def read(self) -> list[Map]:
        with self._lock:
            job = self._job
            return [*job.checkpoints.values(), *job.signals.listed(), *job.listed_failures()]

    def write(self, write: Write) -> None:
        job = self._job
        with self._lock:
            if self.is_withdrawn():
                raise AttemptEnded
            check_totals(job.checkpoints, write, job.failure_bytes())
            saved = {**write._asdict(), "attempt": self._attempt, "saved_ms": self._now_ms()}
            if write.is_progress:
                job.checkpoints[write.name] = saved
                job.failures = job.postponements = 0
                job.signals.keep_outcome()

    def write_failure(self, write: FailureWrite) -> bool:
        job, key = self._job, (write.name, write.round)
        with self._lock:
            if self.is_withdrawn():
                raise AttemptEnded
            if write.operation == "save":
                self._check_room(write)
                if key not in job.saved_failures:
                    job.failures = job.postponements = 0
                saved = {"kind": KIND, "attempt": self._attempt, "saved_ms": self._now_ms()}
                job.saved_failures[key] = {**write._asdict(), **saved}
            if write.operation != "forget":
                job.signals.keep_outcome()
            elif key in job.saved_failures:
                job.saved_failures[key] = None
        return True

    def _check_room(self, write: FailureWrite) -> None:
        job, key = self._job, (write.name, write.round)
        size = len(write.value or b"") + len((write.error or "").encode()) + job.failure_bytes(key)
        if key not in job.saved_failures and len(job.saved_failures) >= FAILURES_MAX:
            limit = f"{FAILURES_MAX} saved failures: catch the error inside the step"
        elif size + sum(len(it["value"]) for it in job.checkpoints.values()) > CHECKPOINT_BYTES_MAX:
            limit = f"{CHECKPOINT_BYTES_MAX} bytes of saved values: save references to the data"
        else:
            return
        raise Final(f"cannot save the failure of {write.name!r}: a job may have at most {limit}")

    def wait(self, wait: Wait) -> Map:
        job = self._job
        with self._lock:
            if self.is_withdrawn():
                raise AttemptEnded
            if job.request.get("at_most_once"):
                raise Final(f"cannot wait for {wait.name!r}, because the job has at_most_once")
            ending = job.child_ending(wait.child)
            signal = job.signals.wait(wait, self._now_ms(), len(job.checkpoints), ending)
            if has_outcome(signal):
                job.failures = job.postponements = 0
            return signal


def workflow_of(origin: MemoryJob) -> Map:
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
    first = _first_failure(jobs)
    return {
        "counts": _counts(jobs),
        "stages": stages[:STAGES_MAX],
        "omitted_stages": len(stages[STAGES_MAX:]),
        "first_failure": first and {**first.state, "name": first.request["meta"]["task"]},
        "retryable": [it.state["id"] for it in jobs if it.is_retryable and not it.is_abandoned()],
        "unfinished": [job.state["id"] for job in jobs if job.status not in FINAL],
        "too_large": False,
    }


def _sources(job: MemoryJob) -> list[MemoryJob]:
    return [*job.inputs, *job.children.values()]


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
