"""An attempt's checkpoints, waits and calls in the test queue."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Protocol

from ._cluster._calls import DEPTH_MAX, DIGEST_BYTES, Call, ReadCalls, bodies_of
from ._cluster._checkpoints import CHECKPOINT_BYTES_MAX, Write, check_totals
from ._cluster._failures import FAILURES_MAX, KIND, FailureWrite
from ._cluster._signals import Wait, has_outcome
from ._core import Final, Map, new_job_id
from ._errors import AttemptEnded
from ._memory_jobs import MemoryCall, MemoryJob
from ._values._codec import dumps


class Queue(Protocol):
    _lock: threading.RLock
    _now_ms: int

    def _submit_children(self, call: MemoryCall, jobs: list[Map]) -> None: ...

    def _time_out(self, call: MemoryCall) -> None: ...


class MemoryStore:
    """The checkpoints of one attempt in a test."""

    has_rejected = False  # whether a request has told the task of its cancel

    def __init__(self, job: MemoryJob, queue: Queue) -> None:
        self._job, self._queue, self._lock = job, queue, queue._lock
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
            self._check_attempt()
            check_totals(job.checkpoints, write, job.failure_bytes())
            saved = {**write._asdict(), "attempt": self._attempt, "saved_ms": self._queue._now_ms}
            if write.is_progress:
                job.checkpoints[write.name] = saved
                job.failures = job.postponements = 0
                job.signals.keep_outcome()

    def write_failure(self, write: FailureWrite) -> bool:
        job, key = self._job, (write.name, write.round)
        with self._lock:
            self._check_attempt()
            if write.operation == "save":
                self._check_room(write)
                if key not in job.saved_failures:
                    job.failures = job.postponements = 0
                saved = {"kind": KIND, "attempt": self._attempt, "saved_ms": self._queue._now_ms}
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
        with self._lock:
            self._check_attempt()
            if self._job.request.get("at_most_once"):
                raise Final(f"cannot wait for {wait.name!r}, because the job has at_most_once")
            return self._wait(wait)

    def _wait(self, wait: Wait, call: MemoryCall | None = None) -> Map:
        job, child, ending = self._job, call.id if call else None, call.ending() if call else None
        signal = job.signals.wait(wait, self._queue._now_ms, len(job.checkpoints), child, ending)
        if has_outcome(signal):
            if call:
                call.cause = call.child.innermost_cause() if call.child and ending else None
            job.failures = job.postponements = 0
        return signal

    def call(self, request: Call) -> Map:
        data, name = request.digests, request.wait.name
        digests = [data[at : at + DIGEST_BYTES] for at in range(0, len(data), DIGEST_BYTES)]
        count = len(digests) if request.is_array else None
        with self._lock:
            self._check_attempt()
            if call := self._job.calls.get(name):
                _reorder(call, digests, count)
            else:
                call = self._new_call(name, digests, count, request.jobs or [])
            signal = self._job.signals.record(name) if request.is_replay else None
            signal = dict(signal or self._wait(request.wait, call))
            if signal["state"] == "timed_out":
                self._queue._time_out(call)
            return {"wait": signal, "calls": [_item(call)] if signal["state"] == "received" else []}

    def _new_call(
        self, name: str, digests: list[bytes], count: int | None, jobs: list[Map]
    ) -> MemoryCall:
        job = self._job
        bodies_of(name, jobs)
        if name in job.checkpoints:
            raise Final(f"{name!r} was saved as a step, and is now a call: use another name")
        if job.signals.record(name):
            raise Final(f"{name!r} names both a call and a wait: use another name")
        if jobs and job.depth + 1 >= DEPTH_MAX:
            raise Final(
                f"invalid call {name!r}: calls nest at most {DEPTH_MAX} levels deep: check for "
                "endless recursion"
            )
        job.signals.check_room(name)
        call = MemoryCall(job, name, new_job_id(), count, digests)
        value = {"child": call.id.hex(), **({} if count is None else {"count": count})}
        step = Write("step", name, dumps(value), duration_ms=0)
        check_totals(job.checkpoints, step, job.failure_bytes())
        if jobs:
            self._queue._submit_children(call, jobs)
        job.calls[name] = call
        self.write(step)
        return call

    def read_calls(self, read: ReadCalls) -> list[Map]:
        """A page has one whole call."""
        with self._lock:
            self._check_attempt()
            return [_item(self._job.calls[read.name], read.start)]

    def _check_attempt(self) -> None:
        if self.is_withdrawn():
            self.has_rejected = True
            raise AttemptEnded


def _item(call: MemoryCall, start: int = 0) -> Map:
    results = [{**job.state, "result": job.state["stdout"]} for job in call.results[start:]]
    digests = b"".join(call.digests)
    return {"name": call.name, "count": call.count, "digests": digests, "results": results}


def _reorder(call: MemoryCall, digests: Sequence[bytes], count: int | None) -> None:
    """Puts the results in the order of these digests. Equal children keep their order."""
    if count != call.count:
        was, now = ("one child" if it is None else f"a list of {it}" for it in (call.count, count))
        raise _differs(f"the call {call.name!r} was made with {was}, and now has {now}")
    unmatched: dict[bytes, list[MemoryJob]] = {}
    for digest, job in reversed(list(zip(call.digests, call.results))):
        unmatched.setdefault(digest, []).append(job)
    results = []
    for index, digest in enumerate(digests):
        if not unmatched.get(digest):
            raise _differs(
                f"the child at index {index} of the call {call.name!r} was not in its first attempt"
                if len(digests) > 1
                else f"the call {call.name!r} has other arguments than in its first attempt"
            )
        results.append(unmatched[digest].pop())
    call.digests, call.results = list(digests), results


def _differs(difference: str) -> Final:
    return Final(
        f"{difference}: compute timestamps, random ids and lists in a step, so that every attempt "
        "gets the same ones"
    )
