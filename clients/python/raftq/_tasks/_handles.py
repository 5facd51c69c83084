"""Handles of submitted jobs."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, TypeVar, overload

from .._cluster._backend import WAIT_GRACE_S, Backend, request_limit, unanswered
from .._cluster._causes import cause_of
from .._cluster._checkpoints import Checkpoint, checkpoint_of
from .._cluster._failures import SavedFailure, failure_of
from .._cluster._signals import signal_name_of
from .._cluster._workflow_info import (
    WorkflowInfo,
    cancel_workflow,
    check_inputs,
    read_workflow,
    retry_workflow,
)
from .._core import NOT_FOUND, Map, RaftqError, Refused, is_stdout_cut
from .._core._client import _redo_names
from .._core._phrases import _failed_prerequisite, _is_consequence
from .._errors import JobCancelled, JobFailed, ResultTimeout
from .._job._waits import encode_signal
from .._meta import visible
from .._options import Duration, delay_ms
from .._values._signature import arguments_of

if TYPE_CHECKING:
    from .._app import App

R = TypeVar("R", covariant=True)
Status = Literal["pending", "running", "completed", "failed", "cancelled"]
_UNSUCCESSFUL = ("failed", "cancelled")

# How long a failed workflow is searched for the step that failed first.
CAUSE_SEARCH_S = 1.0

# The search follows this many prerequisites, and then reads the whole workflow.
CAUSE_HOPS_MAX = 8


class Progress(NamedTuple):
    percent: int
    note: str | None


@dataclass(frozen=True)
class JobInfo:
    """The state of a job at one moment."""

    id: str
    task: str | None
    queue: str
    status: Status
    attempt: int
    progress: Progress | None
    error: str | None
    """Why the job failed or, while it is unfinished, why its last attempt failed."""
    logs: str
    """The log and traceback of the last finished attempt."""
    group: str | None
    meta: Mapping[str, str]
    arguments: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The submitted arguments by name, as JSON values."""
    submitted_at: datetime | None = None
    started_at: datetime | None = None
    """The start of the last attempt."""
    finished_at: datetime | None = None
    cause: str | None = None
    """The kind of `error`, such as `timeout` or `worker_lost`. A task's exception is `error`."""
    owner: str | None = None
    """Who submitted a command, if the cluster records owners."""
    waiting_for: str | None = None
    """The name of the sleep, signal or call that a pending job waits for."""


def _time(ms: int | None) -> datetime | None:
    return None if ms is None else datetime.fromtimestamp(ms / 1000, timezone.utc)


def _info(job: Map) -> JobInfo:
    options, progress = job.get("options") or {}, job.get("progress")
    meta = options.get("meta") or {}
    wait = job.get("wait")
    past = job.get("past") if job["status"] != "completed" and not wait else None
    return JobInfo(
        id=job["id"].hex(),
        task=meta.get("task"),
        queue=job["queue"],
        status=job["status"],
        attempt=job["attempt"],
        progress=Progress(progress["percent"], progress.get("note")) if progress else None,
        error=job.get("error") or (past[-1]["error"] if past else None),
        logs=job["stderr"].decode(errors="replace"),
        group=options.get("group"),
        meta=visible(meta),
        arguments=arguments_of((job.get("body") or {}).get("payload", b"")),
        submitted_at=_time(job.get("created_ms")),
        started_at=_time(job.get("started_ms")),
        finished_at=_time(job.get("finished_ms")),
        cause=None if wait else cause_of(job),
        owner=(options.get("setup") or {}).get("owner"),
        waiting_for=signal_name_of(wait) if wait else None,
    )


def _failure(info: JobInfo, cause: JobFailed | None = None) -> JobFailed:
    kind = JobCancelled if info.status == "cancelled" else JobFailed
    return kind(info.id, info.error or "no reason was recorded", info.logs, cause)


def _first_failure(app: App, jobs: list[Map]) -> JobFailed | None:
    """Returns the error of the first job that has not completed, with the step that caused it."""
    failed = next((_info(job) for job in jobs if job["status"] != "completed"), None)
    if failed is None:
        return None
    backend, first = app._backend(), failed
    deadline = backend.now() + CAUSE_SEARCH_S
    with contextlib.suppress(RaftqError):  # The step may be purged, or in another token's queue.
        hops = 0
        while first.error and _is_consequence(first.error):
            hops += 1
            with request_limit(deadline - backend.now()):
                step = _failed_first(backend, first.id) if hops == CAUSE_HOPS_MAX else None
                step = step or _failed_prerequisite(first.error)
                step = step or backend.failed_member(bytes.fromhex(first.id))
                if step is None or (job := backend.get(step))["status"] not in _UNSUCCESSFUL:
                    break
                first = _info(job)
    return _failure(failed, None if first is failed else _failure(first))


def _failed_first(backend: Backend, job_id: str) -> bytes | None:
    with contextlib.suppress(Refused):  # The token lacks a queue.
        if failure := backend.workflow(bytes.fromhex(job_id)).get("first_failure"):
            return bytes(failure["id"])
    return None


def _check_completed(app: App, jobs: list[Map] | None) -> None:
    if failure := _first_failure(app, jobs or []):
        raise failure


async def _acheck_completed(app: App, jobs: list[Map] | None) -> None:
    """Like `_check_completed`, which blocks only if a job failed because of an earlier step."""
    if jobs and any(_is_consequence(job.get("error") or "") for job in jobs):
        await asyncio.to_thread(_check_completed, app, jobs)
    else:
        _check_completed(app, jobs)


def _seconds(timeout: Duration | None) -> float | None:
    return None if timeout is None else delay_ms("timeout", timeout) / 1000


def _left(seconds: float | None, elapsed: float) -> float | None:
    return None if seconds is None else max(0.0, seconds - elapsed)


class JobHandle(Generic[R]):
    """A submitted job. Store its `id`, and get the handle back with `task.job(id)`."""

    def __init__(
        self, app: App, job_id: bytes, decode: Callable[[Any], R] | None, task: str | None = None
    ) -> None:
        self._app, self._id, self._decode = app, job_id, decode
        self._task = task  # The job must belong to it. Set if the application supplied the id.

    def __repr__(self) -> str:
        return f"<JobHandle {self.id}>"

    @property
    def id(self) -> str:
        return self._id.hex()

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the job and returns its result. Raises JobFailed or ResultTimeout."""
        backend, seconds = self._app._backend(), _seconds(timeout)
        started = backend.now()
        if self._task:
            self._check_task_within(seconds)
        jobs = backend.wait([self._id], _left(seconds, backend.now() - started))
        _check_completed(self._app, jobs)
        return self._result(jobs, timeout)

    async def aresult(self, timeout: Duration | None = None) -> R:
        """Like `result`, without blocking the event loop."""
        backend, seconds = self._app._backend(), _seconds(timeout)
        started = backend.now()
        if self._task:
            check = backend.offload(lambda: self._check_task_within(seconds))
            try:
                await asyncio.wait_for(check, None if seconds is None else seconds + WAIT_GRACE_S)
            except asyncio.TimeoutError as error:
                raise unanswered([self._id]) from error.__cause__
        jobs = await backend.await_jobs([self._id], _left(seconds, backend.now() - started))
        await _acheck_completed(self._app, jobs)
        return self._result(jobs, timeout)

    def info(self) -> JobInfo:
        """Reads the job's current state."""
        info = _info(self._app._backend().get(self._id))
        if self._task and info.task != self._task:
            message = f"job {self.id} is not a job of task {self._task}"
            raise Refused(message, NOT_FOUND, "NOT_FOUND")
        return info

    async def ainfo(self) -> JobInfo:
        return await self._app._backend().offload(self.info)

    @property
    def status(self) -> Status:
        """Short for `info().status`."""
        return self.info().status

    @property
    def progress(self) -> Progress | None:
        """Short for `info().progress`."""
        return self.info().progress

    def cancel(self) -> bool:
        """Cancels the job. Returns False if it has already completed or failed."""
        self._check_task()
        return self._app._backend().cancel([self._id]) == 1

    async def acancel(self) -> bool:
        return await self._app._backend().offload(self.cancel)

    def retry(self, *, restart: bool = False, redo: str | Sequence[str] = ()) -> bool:
        """Runs a failed or cancelled job again. Returns False if there was nothing to retry.

        Steps, cursors and signals are kept, unless `restart` is set. Raises Refused if the job
        would wait for a failed or cancelled input: use `retry_workflow` for such a job.

        A parent's retry also retries the children of the call at which it stopped. Once that call
        has ended, a child cannot be retried alone.

        `redo` names steps whose saved failures are forgotten, and timeouts or failed calls that are
        reopened although the job went on. `*` matches any text. Raises Refused if a name matches
        nothing.
        """
        names = _redo_names(redo, restart)
        self._check_task()
        backend = self._app._backend()
        job = backend.get(self._id)
        if job["status"] not in _UNSUCCESSFUL:
            return False
        check_inputs(backend, job)
        if names:
            backend.redo([self._id], names)
        result = backend.retry([self._id], restart)[self._id]
        if isinstance(result, RaftqError) and self.status in _UNSUCCESSFUL:
            raise result
        return not isinstance(result, RaftqError)

    async def aretry(self, *, restart: bool = False, redo: str | Sequence[str] = ()) -> bool:
        return await self._app._backend().offload(lambda: self.retry(restart=restart, redo=redo))

    def send(
        self, name: str, value: object = None, *, hint: Any = None, key: str | None = None
    ) -> Status:
        """Sends a signal, which the job keeps until it calls `wait_for`. Returns the job's status:
        a failed job gets the signal only when it is retried. A workflow's handle sends only to its
        last job. A container of other than plain JSON needs a `hint`, such as `list[UUID]`.

        A signal has one value for each `key`, such as an event's id, and one without a key.
        Sending the same JSON text again with the same key, or again without one, has no effect.
        Another value raises Refused with ALREADY_EXISTS, as does any new key once a wait without
        `signal` has its value.

        The code is FAILED_PRECONDITION after the timeout of such a wait, if the job has completed
        or was cancelled, and beyond 1,000 unread values or 1 MiB of values.
        """
        data = encode_signal(name, value, hint, key)
        self._check_task()
        status: Status = self._app._backend().send(self._id, name, data, key=key)["status"]
        return status

    async def asend(
        self, name: str, value: object = None, *, hint: Any = None, key: str | None = None
    ) -> Status:
        backend = self._app._backend()
        return await backend.offload(lambda: self.send(name, value, hint=hint, key=key))

    def checkpoints(self) -> list[Checkpoint]:
        """Reads the job's saved steps and cursors, in the order of their first saves."""
        self._check_task()
        return list(map(checkpoint_of, self._app._backend().checkpoints(self._id)))

    async def acheckpoints(self) -> list[Checkpoint]:
        return await self._app._backend().offload(self.checkpoints)

    def failures(self) -> list[SavedFailure]:
        """Reads the failures of steps after which the job went on, oldest first."""
        self._check_task()
        return list(map(failure_of, self._app._backend().failures(self._id)))

    async def afailures(self) -> list[SavedFailure]:
        return await self._app._backend().offload(self.failures)

    def workflow(self) -> WorkflowInfo:
        """Reads the state of all jobs that are connected to this one, in either direction."""
        self._check_task()
        return read_workflow(self._app._backend(), self._id)

    async def aworkflow(self) -> WorkflowInfo:
        return await self._app._backend().offload(self.workflow)

    def retry_workflow(self, *, restart: bool = False, redo: str | Sequence[str] = ()) -> int:
        """Retries the workflow's failed and cancelled jobs as one operation, and returns their
        number. If one cannot be retried, this raises Refused after retrying the others. The
        children of an ended call are left to their parent, and are not counted. See `retry`, also
        for `redo`."""
        names = _redo_names(redo, restart)
        self._check_task()
        return retry_workflow(self._app._backend(), self._id, restart, names)

    async def aretry_workflow(
        self, *, restart: bool = False, redo: str | Sequence[str] = ()
    ) -> int:
        backend = self._app._backend()
        return await backend.offload(lambda: self.retry_workflow(restart=restart, redo=redo))

    def cancel_workflow(self) -> int:
        """Cancels the workflow's unfinished jobs as one operation, and returns their number."""
        self._check_task()
        return cancel_workflow(self._app._backend(), self._id)

    async def acancel_workflow(self) -> int:
        return await self._app._backend().offload(self.cancel_workflow)

    def _check_task(self) -> None:
        if self._task:
            self.info()

    def _check_task_within(self, seconds: float | None) -> None:
        if seconds is None or seconds + WAIT_GRACE_S >= self._app._timeout:
            return self._check_task()
        try:
            with request_limit(seconds + WAIT_GRACE_S):
                self._check_task()
        except RaftqError as error:
            if error.is_final():
                raise
            raise unanswered([self._id]) from error

    def _timed_out(self, seconds: float | None) -> ResultTimeout:
        return ResultTimeout(
            f"job {self.id} did not finish within {seconds:g} s: "
            f"`python -m raftq why {self.id}` shows the reason"
        )

    def _result(self, jobs: list[Map] | None, timeout: Duration | None) -> R:
        if jobs is None:
            raise self._timed_out(_seconds(timeout))
        (job,) = jobs
        if is_stdout_cut(job):
            raise RaftqError(f"the result of job {self.id} was truncated")
        try:
            value = json.loads(job["stdout"] or b"null")
        except ValueError as error:
            raise ValueError(f"the result of job {self.id} is not JSON: {error}") from None
        task = self._app.tasks.get(((job.get("options") or {}).get("meta") or {}).get("task", ""))
        decode = self._decode or (task._signature.decode_result if task else None)
        result: R = decode(value) if decode else value
        return result


class JobList(Sequence[JobHandle[R]]):
    """The handles of jobs that run in parallel."""

    def __init__(self, handles: list[JobHandle[R]]) -> None:
        self._handles = handles
        self._ids = [handle._id for handle in handles]

    def __len__(self) -> int:
        return len(self._handles)

    @overload
    def __getitem__(self, index: int) -> JobHandle[R]: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[JobHandle[R]]: ...
    def __getitem__(self, index: int | slice) -> JobHandle[R] | Sequence[JobHandle[R]]:
        return self._handles[index]

    def result(self, timeout: Duration | None = None) -> list[R]:
        """Waits for all jobs and returns their results in order, or raises the first failure."""
        if not self:
            return []
        jobs = self[0]._app._backend().wait(self._ids, _seconds(timeout))
        _check_completed(self[0]._app, jobs)
        return self._results(jobs, timeout)

    async def aresult(self, timeout: Duration | None = None) -> list[R]:
        if not self:
            return []
        jobs = await self[0]._app._backend().await_jobs(self._ids, _seconds(timeout))
        await _acheck_completed(self[0]._app, jobs)
        return self._results(jobs, timeout)

    def cancel(self) -> int:
        """Cancels the unfinished jobs, and returns the number of cancelled jobs."""
        return self[0]._app._backend().cancel(self._ids) if self else 0

    async def acancel(self) -> int:
        return await self[0]._app._backend().offload(self.cancel) if self else 0

    def _results(self, jobs: list[Map] | None, timeout: Duration | None) -> list[R]:
        if jobs is None:
            raise ResultTimeout(f"not all {len(self)} jobs finished within {_seconds(timeout):g} s")
        return [handle._result([job], timeout) for handle, job in zip(self._handles, jobs)]
