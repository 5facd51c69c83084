"""The exceptions that tasks raise, and those that report a job's outcome."""

from __future__ import annotations

import builtins
from typing import Any, Literal

from . import _core
from ._options import Duration, delay_ms

GROUP: Any = getattr(builtins, "BaseExceptionGroup", ())  # Python 3.11


def leaves(error: Any) -> list[Any]:
    """Returns the exceptions in a group, such as that of an `asyncio.TaskGroup`."""
    if not isinstance(error, GROUP):
        return [error]
    return [leaf for each in error.exceptions for leaf in leaves(each)]


class RetryAfter(_core.RetryAfter):
    """Raise this in a task to run the job again after a delay, without using up a retry.

    With `counts`, it does use up a retry, and the job fails if none is left.
    With `hold_group`, the other jobs of the job's group also wait. Unlike the class of raftq.py,
    this one accepts any `Duration`.

    `raise RetryAfter(...) from error` also forgets the saved failure of a step, so that the step
    runs again. The cause can be a group of such errors.
    """

    counts = False

    def __init__(
        self,
        seconds: Duration,
        message: str = "",
        hold_group: bool = False,
        *,
        counts: bool = False,
    ) -> None:
        super().__init__(delay_ms("delay", seconds) / 1000, message, hold_group)
        self.counts = counts


class AttemptEnded(Exception):
    """A step cannot start or be saved, because its attempt was cancelled, timed out or moved to
    another worker, or because its task has returned."""

    def __str__(self) -> str:
        return "the attempt has ended, so it runs and saves no further step"


class Suspended(BaseException):
    """Unwinds a task whose job now waits, or whose attempt must fail. Catching it is futile."""

    def __str__(self) -> str:
        return "the attempt has ended at a sleep or wait"


class WaitTimeout(_core.Final):
    """A signal did not arrive, or a child did not finish, in time. Unless the task catches this,
    its job fails at once."""


class ChildFailed(_core.Final):
    """A child job failed or was cancelled. Unless the task catches this, its job fails at once.

    `error` ends with the innermost cause. If `call_all` raises this, `job_id` is the array of all
    children, and `error` also names the first that failed.
    """

    def __init__(self, job_id: str, status: Literal["failed", "cancelled"], error: str) -> None:
        super().__init__(job_id, status, error)
        self.job_id, self.status, self.error = job_id, status, error

    def __str__(self) -> str:
        ended = "was cancelled" if self.status == "cancelled" else self.status
        return f"child {self.job_id} {ended}: {self.error}"


class JobFailed(Exception):
    """A job finished without a result. `logs` has the log and traceback of its last attempt.

    If an earlier step of a workflow failed, `cause` is the failure of that step.
    """

    _status = "failed"

    def __init__(
        self, job_id: str, error: str, logs: str = "", cause: JobFailed | None = None
    ) -> None:
        because = f", because {cause}" if cause else ""
        super().__init__(f"job {job_id} {self._status}: {error}{because}")
        self.job_id, self.error, self.logs, self.cause = job_id, error, logs, cause
        if cause:
            self.__cause__ = cause
        if logs:
            self.__notes__ = [f"Log of the job:\n{logs.rstrip()}"]

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.job_id, self.error, self.logs, self.cause)


class JobCancelled(JobFailed):
    """A job was cancelled."""

    _status = "was cancelled"


class ResultTimeout(TimeoutError):
    """A job did not finish within the caller's timeout. The job is not affected."""
