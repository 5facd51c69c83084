"""Handles of submitted jobs."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, TypeVar, overload

from ._core import NOT_FOUND, Map, RaftqError, Refused, is_stdout_cut
from ._errors import JobCancelled, JobFailed, ResultTimeout
from ._options import Duration, milliseconds

if TYPE_CHECKING:
    from ._app import App

R = TypeVar("R", covariant=True)
Status = Literal["pending", "running", "completed", "failed", "cancelled"]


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


def _info(job: Map) -> JobInfo:
    options, progress = job.get("options") or {}, job.get("progress")
    meta = options.get("meta") or {}
    past = job.get("past") if job["status"] != "completed" else None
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
        meta=meta,
    )


def _seconds(timeout: Duration | None) -> float | None:
    return None if timeout is None else milliseconds("timeout", timeout) / 1000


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
        self._check_task()
        return self._result(self._app._backend().wait([self._id], _seconds(timeout)), timeout)

    async def aresult(self, timeout: Duration | None = None) -> R:
        """Like `result`, without blocking the event loop."""
        if self._task:
            await self.ainfo()
        jobs = await self._app._backend().await_jobs([self._id], _seconds(timeout))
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

    def _check_task(self) -> None:
        if self._task:
            self.info()

    def _result(self, jobs: list[Map] | None, timeout: Duration | None) -> R:
        if jobs is None:
            raise ResultTimeout(
                f"job {self.id} did not finish within {_seconds(timeout):g} s: "
                f"`raftq why {self.id}` shows the reason"
            )
        (job,) = jobs
        info = _info(job)
        if info.status != "completed":
            failure = JobCancelled if info.status == "cancelled" else JobFailed
            raise failure(self.id, info.error or "no reason was recorded", info.logs)
        if is_stdout_cut(job):
            raise RaftqError(f"the result of job {self.id} was truncated")
        try:
            value = json.loads(job["stdout"] or b"null")
        except ValueError as error:
            raise ValueError(f"the result of job {self.id} is not JSON: {error}") from None
        task = self._app.tasks.get(info.task or "")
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
        jobs = self[0]._app._backend().wait(self._ids, _seconds(timeout)) if self else []
        return self._results(jobs, timeout)

    async def aresult(self, timeout: Duration | None = None) -> list[R]:
        if not self:
            return []
        jobs = await self[0]._app._backend().await_jobs(self._ids, _seconds(timeout))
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
