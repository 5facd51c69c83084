"""A queue in memory with its own clock, for testing tasks without a cluster."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import heapq
import itertools
import math
import threading
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from ._cluster._backend import check_same_task
from ._cluster._signals import signal_name_of
from ._core import (
    ALREADY_EXISTS,
    FAILED_PRECONDITION,
    FINAL,
    KILL_AFTER_MS,
    NOT_FOUND,
    RETRY_AFTERS_MAX,
    Final,
    Map,
    Refused,
    Result,
    new_job_id,
)
from ._core._phrases import _PREREQUISITE
from ._errors import JobFailed
from ._job._context import Context
from ._job._event_loop import EventLoop
from ._memory_jobs import MemoryCall, MemoryJob, workflow_of
from ._memory_store import MemoryStore
from ._meta import RELAY_TASK, visible
from ._options import PRIORITY, Duration, milliseconds
from ._running._attempt import (
    Outcome,
    conclude,
    copy_of,
    find_task,
    is_waiting,
    limit_delay,
    read_inputs,
    relay,
    run_attempt,
)
from ._running._logs import JobLog, capturing, sink
from ._tasks._handles import JobHandle
from ._values._signature import arguments_of

if TYPE_CHECKING:
    from ._app import App

T = TypeVar("T")

# Stops tasks that submit each other without end.
ATTEMPTS_PER_RUN_MAX = 100_000

# The cluster remembers this many earlier attempts of a job.
PAST_MAX = 8

CALL_ENDED = "cancelled because its parent's call has ended"


@dataclass(frozen=True)
class SubmittedJob:
    """A job that was submitted in a test."""

    task: str
    arguments: dict[str, Any]
    """The arguments by name, as JSON values."""
    queue: str
    group: str | None
    meta: dict[str, str]
    handle: JobHandle[Any]


class MemoryQueue:
    """Runs jobs one at a time in the calling thread. `App.testing` creates it.

    It applies priorities, delays, retries, unique keys, cancellation, steps, waits, calls and
    workflows. It does not apply timeouts, leases, tags, retention or queue rules, and runs process
    tasks in this process.
    """

    def __init__(self, app: App, resources: Map | None = None) -> None:
        self._app, self._loop, self._resources = app, app._test_loop(), resources or {}
        self._variables = contextvars.copy_context()  # what a task's process would have set up
        self._start_ms = self._now_ms = int(time.time() * 1000)
        self._lock = threading.RLock()  # not held while a task runs
        self._running = threading.RLock()
        self._jobs: dict[bytes, MemoryJob] = {}
        self._keys: dict[tuple[str, str], MemoryJob] = {}
        self._held_until_ms: dict[tuple[str, str | None], int] = {}
        self._delayed: list[tuple[int, int, MemoryJob]] = []
        self._ready: list[tuple[int, int, MemoryJob]] = []
        self._fences = itertools.count(1)
        self._finishes = itertools.count(1)

    @property
    def submitted(self) -> list[SubmittedJob]:
        """All jobs, in the order of submission, except the arrays of `call_all`."""
        return [
            SubmittedJob(
                task=job.request["meta"]["task"],
                arguments=arguments_of(job.request["payload"]),
                queue=job.request["queue"],
                group=job.request.get("group"),
                meta=visible(job.request["meta"]),
                handle=self._app.job(job_id.hex()),
            )
            for job_id, job in list(self._jobs.items())
            if not job.elements
        ]

    @property
    def elapsed(self) -> float:
        """The seconds that have passed on this queue's clock."""
        return (self._now_ms - self._start_ms) / 1000

    def run(self, duration: Duration | None = None, *, check: bool = True) -> None:
        """Runs jobs until none is left, skipping delays, or until `duration` has passed.

        Without a duration, every open wait times out. `run(0)` stops at the first sleep or wait.
        With `check`, it then raises JobFailed if a job failed during this call.
        """
        self._run_checked(duration, check, self._loop)

    async def arun(self, duration: Duration | None = None, *, check: bool = True) -> None:
        """Like `run`, but async tasks run on the caller's loop, and sync tasks in a thread."""
        loop = self._app._test_loop(asyncio.get_running_loop())
        await self._app._test_thread(lambda: self._run_checked(duration, check, loop))

    def _run_checked(self, duration: Duration | None, check: bool, loop: EventLoop) -> None:
        failed = {job for job in list(self._jobs.values()) if job.status == "failed"}
        seconds = None if duration is None else milliseconds("duration", duration) / 1000
        self._run(seconds, loop, lambda: False)
        new = [j for j in list(self._jobs.values()) if j.status == "failed" and j not in failed]
        if check and new:
            job = next((job for job in new if job.exception), new[0])
            raise JobFailed(job.state["id"].hex(), job.state["error"]) from job.exception

    def _run(self, seconds: float | None, loop: EventLoop, is_done: Callable[[], bool]) -> None:
        with contextlib.ExitStack() as stack:
            if sink.get() is None:  # Otherwise a task is waiting for another job.
                stack.enter_context(self._running)
                stack.enter_context(capturing())
            end_ms = math.inf if seconds is None else self._now_ms + round(seconds * 1000)
            for _ in range(ATTEMPTS_PER_RUN_MAX):
                if is_done():
                    return
                job = self._next(end_ms)
                if job is None:
                    self._now_ms = self._now_ms if seconds is None else int(end_ms)
                    return
                contextvars.Context().run(self._attempt, job, loop)
        raise RuntimeError(f"jobs remain after {ATTEMPTS_PER_RUN_MAX} attempts: pass a duration")

    def _next(self, end_ms: float) -> MemoryJob | None:
        """Returns the next job to run, advancing the clock as far as necessary."""
        with self._lock:
            while self._ready or self._delayed and self._delayed[0][0] <= end_ms:
                if not self._ready:
                    if self._delayed[0][2].status != "pending":
                        heapq.heappop(self._delayed)
                        continue
                    self._now_ms = max(self._now_ms, self._delayed[0][0])
                while self._delayed and self._delayed[0][0] <= self._now_ms:
                    _, number, job = heapq.heappop(self._delayed)
                    priority = job.request.get("priority", PRIORITY)
                    heapq.heappush(self._ready, (-priority, number, job))
                job = heapq.heappop(self._ready)[2]
                is_first = job.state["attempt"] == 1
                if job.status != "pending":
                    continue
                if job.call and not job.call.is_open(self._now_ms):
                    self._time_out(job.call)
                elif is_first and self._now_ms - job.due_ms > job.request.get("ttl_ms", math.inf):
                    self._finish(job, "failed", "the job did not start within its ttl")
                elif self._held_until_ms.get(job.group, 0) > self._now_ms:
                    self._schedule(job, self._held_until_ms[job.group])
                else:
                    job.state.update(status="running", progress=None, started_ms=self._now_ms)
                    job.state["wait"] = None
                    return job
            return None

    def _attempt(self, job: MemoryJob, loop: EventLoop) -> None:
        request, log = job.request, JobLog()
        at_most_once = request.get("at_most_once", False)
        with self._lock:
            name, job.suspended_in = job.suspended_in, None
            if name is not None and not self._open_wait(job, name):
                job.failures = job.postponements = 0
        store = MemoryStore(job, self)
        context = Context(
            id=job.state["id"].hex(),
            task=request["meta"]["task"],
            queue=request["queue"],
            attempt=job.state["attempt"],
            retries_left=request.get("retries", 0) - job.failures,
            fence=next(self._fences),
            group=request.get("group"),
            meta=visible(request["meta"]),
            slots=request.get("slots", 1),
            resources=self._grant(request),
            _payload=request["payload"],
            _stored_meta=request["meta"],
            _can_postpone=job.postponements < RETRY_AFTERS_MAX and not at_most_once,
            _retries=request.get("retries", 0),
            _at_most_once=at_most_once,
            _store=store,
            _kill_after=request.get("kill_after_ms", KILL_AFTER_MS) / 1000,
            _is_over=store.is_withdrawn,
            _is_undisturbed=job.call is not None,
            _report_progress=lambda p, note: job.state.update(
                progress={"percent": p, "note": note}
            ),
        )
        outcome, job.exception = self._call(job, context, loop, log)
        outcome = limit_delay(context, outcome, at_most_once)
        log.write(outcome.traceback)
        context._is_undisturbed &= not store.has_rejected
        conclude(self._app, context, outcome, job.exception, in_test=True)
        with self._lock:
            if not store.is_withdrawn():
                job.state.update(stdout=outcome.result, stderr=log.contents())
                if context._waiting_for and is_waiting(context, outcome):
                    self._suspend(job, context._waiting_for)
                else:
                    self._record(job, outcome)
            elif context._is_undisturbed and outcome.error is None and job.status == "cancelled":
                job.state.update(stdout=outcome.result, stderr=log.contents())
                job.state.update(status="completed", error=None)
                if job.array and job.array.status in FINAL:
                    job.array.end_array(self._now_ms)
        if isinstance(job.exception, KeyboardInterrupt):
            raise job.exception

    def _call(
        self, job: MemoryJob, context: Context, loop: EventLoop, log: JobLog
    ) -> tuple[Outcome, BaseException | None]:
        def inputs() -> list[Map]:
            return [{**each.state, "result": each.state["stdout"]} for each in job.inputs]

        if context.task == RELAY_TASK:
            return relay(context, inputs), None
        task = find_task(self._app, context)
        assert not isinstance(task, Outcome), "only the application's own tasks can be submitted"
        previous = read_inputs(context, inputs)
        if isinstance(previous, Outcome):
            return previous, None
        if task._in_process:
            variables = copy_of(self._variables)
            return variables.run(run_attempt, task, context, previous, loop, log.write)
        return run_attempt(task, context, previous, loop, log.write)

    def _grant(self, request: Map) -> Map:
        """Returns a job's resources. Raises ValueError if the job could never start."""
        grant = {}
        for name, amount in request.get("need", {}).items():
            offer = self._resources.get(name, amount)
            if amount > (len(offer) if isinstance(offer, list) else offer):
                raise ValueError(f"the job needs {name}={amount}, but the test has only {offer}")
            grant[name] = offer[:amount] if isinstance(offer, list) else amount
        return grant

    def _record(self, job: MemoryJob, outcome: Outcome) -> None:
        request = job.request
        if outcome.error is None:
            return self._finish(job, "completed", None)
        if not outcome.final:
            job.signals.keep_outcome()
        has_retry = job.failures < request.get("retries", 0)
        if outcome.retry_after_ms is not None and (
            has_retry if outcome.counts else job.postponements < RETRY_AFTERS_MAX
        ):
            if outcome.counts:
                job.failures += 1
            else:
                job.postponements += 1
            delay_ms = outcome.retry_after_ms
            if outcome.hold_group and "group" in request:
                self._held_until_ms[job.group] = self._now_ms + delay_ms
        elif outcome.final or not has_retry:
            return self._finish(job, "failed", outcome.error)
        else:
            delay_ms = job.use_retry()
        self._requeue(job, outcome.error, self._now_ms + delay_ms)

    def _open_wait(self, job: MemoryJob, name: str) -> Map | None:
        """Returns a wait, unless its signal, its child or its deadline has ended it."""
        wait = job.signals.unanswered(name, self._now_ms)
        return None if wait and wait["child"] and job.calls[name].ending() else wait

    def _suspend(self, job: MemoryJob, name: str) -> None:
        job.suspended_in = name
        wait = job.state["wait"] = self._open_wait(job, name)
        self._requeue(job, None, wait["until_ms"] if wait else self._now_ms)

    def _requeue(self, job: MemoryJob, error: str | None, due_ms: int) -> None:
        if error is not None:
            ended = {"error": error, "started_ms": job.state["started_ms"]}
            job.state["past"] = [*job.state.get("past", ()), ended][-PAST_MAX:]
        job.state.update(status="pending", attempt=job.state["attempt"] + 1)
        self._schedule(job, due_ms)

    def _schedule(self, job: MemoryJob, due_ms: int) -> None:
        heapq.heappush(self._delayed, (due_ms, job.number, job))

    def _wake(self, job: MemoryJob) -> None:
        job.state["wait"] = None
        for heap in (self._delayed, self._ready):
            heap[:] = [entry for entry in heap if entry[2] is not job]
            heapq.heapify(heap)
        self._schedule(job, self._now_ms)

    def _finish(self, job: MemoryJob, status: str, error: str | None) -> None:
        job.state.update(status=status, error=error, finished_ms=self._now_ms, wait=None)
        finished = [job]
        while finished:
            job = finished.pop()
            job.finish_order = next(self._finishes)
            for call in job.calls.values():
                finished += self._mark_cancelled(call.unfinished, CALL_ENDED)
            if job.parent and (job.parent.state.get("wait") or {}).get("child") == job.state["id"]:
                self._wake(job.parent)
            for dependent in job.dependents:
                dependent.waits_for -= 1
                if dependent.status != "pending":
                    continue
                if job.status != "completed" and dependent.request.get("after_failed") != "run":
                    error = f"{_PREREQUISITE}{job.state['id'].hex()} {job.status}"
                    dependent.state.update(status="failed", error=error, finished_ms=self._now_ms)
                    finished.append(dependent)
                elif not dependent.waits_for and dependent is job.array:
                    dependent.end_array(self._now_ms)
                    finished.append(dependent)
                elif not dependent.waits_for:
                    self._schedule(dependent, dependent.due_ms)

    def _mark_cancelled(self, jobs: list[MemoryJob], error: str) -> list[MemoryJob]:
        """Marks all before any is finished, because none of them may fail because of another."""
        for job in jobs:
            job.state.update(status="cancelled", error=error, finished_ms=self._now_ms, wait=None)
            job.signals.keep_outcome()
        return jobs

    def _cancel(self, jobs: list[MemoryJob], error: str) -> None:
        for job in self._mark_cancelled(jobs, error):
            self._finish(job, "cancelled", error)

    def _time_out(self, call: MemoryCall) -> None:
        call.has_timed_out = True
        self._cancel(call.unfinished, CALL_ENDED)

    def _submit_children(self, call: MemoryCall, jobs: list[Map]) -> None:
        for job in jobs:
            if (task := job["meta"]["task"]) not in self._app.tasks:
                raise Final(f"invalid call {call.name!r}: task {task} belongs to another App")
        first = {**jobs[0], "job_id": call.id}
        elements = []
        if call.count is not None:
            elements = [{**job, "job_id": new_job_id(), "batch": call.id} for job in jobs]
            first = {"job_id": call.id, "queue": first["queue"], "payload": b"", "hold": True}
            first.update(meta={"task": jobs[0]["meta"]["task"]}, after_failed="run")
        try:
            self.submit([first, *elements], ())
        except ValueError as error:
            raise Final(f"invalid call {call.name!r}: {error}") from None
        child = call.child = self._jobs[call.id]
        call.results = list(child.inputs) or [child]
        call.parent.children.append(child)
        for element in child.inputs:
            element.array = child
        for each in call.jobs:
            each.call, each.depth = call, call.parent.depth + 1

    def _close(self) -> None:
        self._loop.close()

    # The remaining methods implement `Backend`.

    def submit(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]:
        for request in jobs:
            self._grant(request)
        with self._lock:
            keys = [(job["queue"], job["unique"]) for job in jobs if "unique" in job]
            if len(jobs) > 1 and (len(set(keys)) < len(keys) or any(map(self._holder, jobs))):
                message = "another job holds the unique key"
                raise Refused(message, FAILED_PRECONDITION, "FAILED_PRECONDITION")
            existing = [self._existing(request) for request in jobs]
            added = [self._add(request) for request, job in zip(jobs, existing) if job is None]
            for job in added:
                if not job.waits_for:
                    self._schedule(job, job.due_ms)
            return [job.state["id"] if job else new["job_id"] for new, job in zip(jobs, existing)]

    async def asubmit(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]:
        return self.submit(jobs, given_ids)

    def _existing(self, request: Map) -> MemoryJob | None:
        """Returns the job that makes this submit a duplicate."""
        if job := self._jobs.get(request["job_id"]):
            if {**job.request, "meta": None} != {**request, "meta": None}:
                raise Refused("a different job has this id", ALREADY_EXISTS, "ALREADY_EXISTS")
            check_same_task(request, job.state)
            return job
        holder = self._holder(request)
        if holder is None or not request.get("replace"):
            return holder
        if holder.status in ("running", "completed"):
            message = f"the job that holds the unique key is {holder.status}"
            raise Refused(message, FAILED_PRECONDITION, "FAILED_PRECONDITION")
        if holder.status == "pending":
            self._finish(holder, "cancelled", f"replaced by job {request['job_id'].hex()}")
        return None

    def _holder(self, request: Map) -> MemoryJob | None:
        job = self._keys.get((request["queue"], request.get("unique", "")))
        if job is None or job.state["id"] == request["job_id"]:
            return None
        if "unique_for_ms" in job.request:
            return job if self._now_ms < job.submitted_ms + job.request["unique_for_ms"] else None
        if "unique_until" in job.request:
            return job if job.status == "pending" and job.state["attempt"] == 1 else None
        return None if job.status in FINAL else job

    def _add(self, request: Map) -> MemoryJob:
        state = {"id": request["job_id"], "queue": request["queue"], "options": request}
        state.update(status="pending", attempt=1, stdout=b"", stderr=b"")
        state.update(body={"payload": request["payload"]}, created_ms=self._now_ms)
        due_ms = max(self._now_ms + request.get("delay_ms", 0), request.get("at_ms", 0))
        job = MemoryJob(request, len(self._jobs), due_ms, self._now_ms, state)
        self._jobs[request["job_id"]] = job
        if "unique" in request:
            self._keys[request["queue"], request["unique"]] = job
        edges = [(self._jobs[job_id], job) for job_id in request.get("after", ())]
        edges += [(job, self._jobs[request["batch"]])] if "batch" in request else []
        for prerequisite, dependent in edges:
            dependent.inputs.append(prerequisite)
            prerequisite.dependents.append(dependent)
            dependent.waits_for += prerequisite.status != "completed"
        return job

    def _find(self, job_id: bytes) -> MemoryJob:
        if job_id not in self._jobs:
            raise Refused(f"no job {job_id.hex()}", NOT_FOUND, "NOT_FOUND")
        return self._jobs[job_id]

    def get(self, job_id: bytes) -> Map:
        job = self._find(job_id)
        return {**job.state, "progress": job.shown_progress()}

    def failed_member(self, callback: bytes) -> bytes | None:
        failed = (job for job in self._find(callback).inputs if job.is_retryable)
        return next((job.state["id"] for job in failed), None)

    def now(self) -> float:
        return self.elapsed

    def cancel(self, ids: Sequence[bytes], missing_ok: bool = False) -> int:
        with self._lock:
            jobs = [self._find(job_id) for job_id in ids]
            named = dict.fromkeys(each for job in jobs for each in (*job.elements, job))
            self._cancel([job for job in named if job.status not in FINAL], "cancelled")
            return sum(job.status == "cancelled" for job in jobs)

    def _with_arrays(self, ids: Sequence[bytes]) -> list[MemoryJob]:
        """An array and its elements are retried together."""
        named = [self._find(job_id) for job_id in ids]
        for array in named[:]:
            named += [it for it in array.elements if it.status in ("failed", array.status)]
        named += [it.array for it in named if it.is_retryable and it.array]
        return list(dict.fromkeys(named))

    def redo(self, ids: Sequence[bytes], names: list[str]) -> None:
        with self._lock:
            retryable = [it for it in self._with_arrays(ids) if it.is_retryable]
            for name in names if retryable else ():
                if not any(job.redo(name, dry_run=True) for job in retryable):
                    message = f"no saved failure, timeout or failed call matches {name!r}"
                    raise Refused(message, FAILED_PRECONDITION, "FAILED_PRECONDITION")
            for job in retryable:
                for name in names:
                    job.redo(name)

    def retry(self, ids: Sequence[bytes], restart: bool) -> dict[bytes, Result]:
        with self._lock:
            results: dict[bytes, Result] = {}
            stack = sorted(self._with_arrays(ids), key=lambda job: job.depth)[::-1]
            while stack:  # A parent comes first, because it reopens the calls of its children.
                job = stack.pop()
                if job.state["id"] not in results:
                    results[job.state["id"]] = self._revive(job, restart)
                    for call in job.calls.values() if results[job.state["id"]] == {} else ():
                        if call.is_open(self._now_ms):
                            call.has_timed_out = False
                            stack += [each for each in call.jobs if each.is_retryable]
            jobs = [self._jobs[each] for each, result in results.items() if result == {}]
            revived = set(jobs)
            for heap in (self._delayed, self._ready):  # A cancelled job may still be there.
                heap[:] = sorted(entry for entry in heap if entry[2] not in revived)
            waiting = {each for job in jobs for each in job.dependents if each.waits_for}
            for job in revived | waiting:
                accepted = FINAL if job.request.get("after_failed") == "run" else ("completed",)
                job.waits_for = sum(each.status not in accepted for each in job.inputs)
            for job in jobs:
                if not job.waits_for:
                    self._schedule(job, job.due_ms)
            return {job_id: results[job_id] for job_id in ids}

    def _revive(self, job: MemoryJob, restart: bool) -> Result:
        if not job.is_retryable or self._holder(job.request):
            why = "another job holds its unique key" if job.is_retryable else f"it is {job.status}"
            return Refused(why, FAILED_PRECONDITION, "FAILED_PRECONDITION")
        if job.call and not job.call.is_open(self._now_ms):
            return Refused(job.call.refusal(), FAILED_PRECONDITION, "FAILED_PRECONDITION")
        job.state.update(status="pending", past=[{"error": job.state["error"]}])
        job.state.update(attempt=job.state["attempt"] + 1, error=None, finished_ms=None)
        job.failures, job.postponements, job.exception = 0, 0, None
        job.suspended_in = None
        if "unique" in job.request:
            self._keys[job.request["queue"], job.request["unique"]] = job
        if restart:
            job.checkpoints.clear()
            job.saved_failures.clear()
            job.calls.clear()
        job.signals.prepare_retry(restart)
        return {}

    def send(self, job_id: bytes, name: str, value: bytes, *, key: str | None = None) -> Map:
        with self._lock:
            job = self._find(job_id)
            is_duplicate = job.signals.send(name, key, value, job.status, self._now_ms)
            wait = job.state.get("wait")
            if wait and signal_name_of(wait) == name and not wait["child"] and not is_duplicate:
                self._wake(job)
            return {"status": job.status, "duplicate": is_duplicate}

    def checkpoints(self, job_id: bytes) -> list[Map]:
        with self._lock:
            return list(self._find(job_id).checkpoints.values())

    def failures(self, job_id: bytes) -> list[Map]:
        with self._lock:
            return self._find(job_id).listed_failures()

    def workflow(self, job_id: bytes) -> Map:
        with self._lock:
            return workflow_of(self._find(job_id), self._now_ms)

    def wait(self, ids: Sequence[bytes], timeout: float | None) -> list[Map] | None:
        return self._wait(ids, timeout, self._loop)

    async def await_jobs(self, ids: Sequence[bytes], timeout: float | None) -> list[Map] | None:
        loop = self._app._test_loop(asyncio.get_running_loop())
        return await self._app._test_thread(lambda: self._wait(ids, timeout, loop))

    def _wait(
        self, ids: Sequence[bytes], timeout: float | None, loop: EventLoop
    ) -> list[Map] | None:
        unfinished = [self._find(job_id) for job_id in reversed(ids)]

        def is_done() -> bool:
            while unfinished and unfinished[-1].status in FINAL:
                unfinished.pop()
            return not unfinished

        self._run(timeout, loop, is_done)
        return [self.get(job_id) for job_id in ids] if is_done() else None

    async def offload(self, request: Callable[[], T]) -> T:
        return request()
