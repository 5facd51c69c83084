"""Typed tasks for raftq, a replicated job queue.

    app = raftq.App()

    @app.task(retries=3)
    def add(a: int, b: int) -> int:
        return a + b

    add.submit(2, 3).result()

`python -m raftq worker MODULE:app` runs the tasks. The package also has every name of the single
file `raftq.py`, such as `Client` and `Worker`, which implement the protocol.
"""

import sys as _sys
import types as _types
import typing as _typing

from . import _core
from ._app import App as App
from ._cluster._checkpoints import Checkpoint as Checkpoint
from ._cluster._failures import SavedFailure as SavedFailure
from ._job._context import Context as Context
from ._job._context import current as current
from ._values._codec import register_type as register_type

if _typing.TYPE_CHECKING:  # This class replaces that of `_core`, but mypy keeps the first import.
    from ._errors import RetryAfter as RetryAfter

from ._cluster._workflow_info import StatusCounts as StatusCounts
from ._cluster._workflow_info import WorkflowFailure as WorkflowFailure
from ._cluster._workflow_info import WorkflowInfo as WorkflowInfo
from ._cluster._workflow_info import WorkflowStage as WorkflowStage
from ._core import *  # type: ignore[assignment]  # noqa: F403
from ._errors import AttemptEnded as AttemptEnded
from ._errors import ChildFailed as ChildFailed
from ._errors import JobCancelled as JobCancelled
from ._errors import JobFailed as JobFailed
from ._errors import ResultTimeout as ResultTimeout
from ._errors import RetryAfter as RetryAfter
from ._errors import Suspended as Suspended
from ._errors import WaitTimeout as WaitTimeout
from ._job._steps import Cursor as Cursor
from ._options import Duration as Duration
from ._options import Resources as Resources
from ._tasks._handles import JobHandle as JobHandle
from ._tasks._handles import JobInfo as JobInfo
from ._tasks._handles import JobList as JobList
from ._tasks._handles import Progress as Progress
from ._tasks._hooks import AttemptOutcome as AttemptOutcome
from ._tasks._hooks import Submission as Submission
from ._tasks._task import AsyncTask as AsyncTask
from ._tasks._task import Task as Task
from ._tasks._workflow import Parallel as Parallel
from ._tasks._workflow import Step as Step
from ._tasks._workflow import gather as gather
from ._testing import MemoryQueue as MemoryQueue
from ._testing import SubmittedJob as SubmittedJob

# ruff: noqa: F405
__all__ = [
    # Tasks
    "App", "AsyncTask", "AttemptEnded", "AttemptOutcome", "Checkpoint", "Context", "Cursor",
    "ChildFailed", "Duration", "JobCancelled", "JobFailed", "JobHandle", "JobInfo", "JobList",
    "MemoryQueue", "Parallel", "Progress", "Resources", "ResultTimeout", "RetryAfter",
    "SavedFailure", "StatusCounts", "Step", "Submission", "SubmittedJob", "Suspended", "Task",
    "WaitTimeout", "WorkflowFailure", "WorkflowInfo", "WorkflowStage", "current", "gather",
    "register_type",
    # The low-level client and worker, which are also in the single file raftq.py
    "Client", "Final", "Handler", "HandlersStuck", "Job", "Map", "OutcomeUnknown", "RaftqError",
    "Refused", "Rejected", "Report", "Result", "Worker", "clock", "new_job_id",
    # The values of `RaftqError.code`
    "ALREADY_EXISTS", "DEADLINE_EXCEEDED", "FAILED_PRECONDITION", "INTERNAL", "INVALID_ARGUMENT",
    "NOT_FOUND", "NOT_LEADER", "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "STALE_FENCE",
    "UNAUTHENTICATED", "UNAVAILABLE",
]  # fmt: skip

__version__: str


class _Package(_types.ModuleType):
    """Behaves like the single file for programs that read its private names or replace a name."""

    def __getattr__(self, name: str) -> _typing.Any:
        if name == "__version__":
            from importlib.metadata import PackageNotFoundError, version

            try:
                return version("raftq")
            except PackageNotFoundError:
                pass
        elif name in vars(_core) and not name.startswith("__"):
            return getattr(_core, name)
        raise AttributeError(f"module 'raftq' has no attribute {name!r}")

    def __setattr__(self, name: str, value: object) -> None:
        if name in vars(_core) and not name.startswith("__"):
            setattr(_core, name, value)
        super().__setattr__(name, value)


_sys.modules[__name__].__class__ = _Package
