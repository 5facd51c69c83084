"""The exceptions that tasks raise, and those that report a job's outcome."""

from __future__ import annotations

from typing import Any

from . import _core
from ._options import Duration, milliseconds


class RetryAfter(_core.RetryAfter):
    """Raise this in a task to run the job again after a delay, without using up a retry.

    With `hold_group`, the other jobs of the job's group also wait. Unlike the class of raftq.py,
    this one accepts any `Duration`.
    """

    def __init__(self, seconds: Duration, message: str = "", hold_group: bool = False) -> None:
        super().__init__(milliseconds("delay", seconds) / 1000, message, hold_group)


class JobFailed(Exception):
    """A job finished without a result. `logs` has the log and traceback of its last attempt."""

    _status = "failed"

    def __init__(self, job_id: str, error: str, logs: str = "") -> None:
        super().__init__(f"job {job_id} {self._status}: {error}")
        self.job_id, self.error, self.logs = job_id, error, logs
        if logs:
            self.__notes__ = [f"Log of the job:\n{logs.rstrip()}"]

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.job_id, self.error, self.logs)


class JobCancelled(JobFailed):
    """A job was cancelled."""

    _status = "was cancelled"


class ResultTimeout(TimeoutError):
    """A job did not finish within the caller's timeout. The job is not affected."""
