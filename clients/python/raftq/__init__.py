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
from ._checkpoints import Checkpoint as Checkpoint
from ._codec import register_type as register_type
from ._context import Context as Context
from ._context import current as current

if _typing.TYPE_CHECKING:  # This class replaces that of `_core`, but mypy keeps the first import.
    from ._errors import RetryAfter as RetryAfter

from ._core import *  # type: ignore[assignment]  # noqa: F403
from ._errors import AttemptEnded as AttemptEnded
from ._errors import JobCancelled as JobCancelled
from ._errors import JobFailed as JobFailed
from ._errors import ResultTimeout as ResultTimeout
from ._errors import RetryAfter as RetryAfter
from ._handles import JobHandle as JobHandle
from ._handles import JobInfo as JobInfo
from ._handles import JobList as JobList
from ._handles import Progress as Progress
from ._hooks import AttemptOutcome as AttemptOutcome
from ._hooks import Submission as Submission
from ._options import Duration as Duration
from ._options import Resources as Resources
from ._steps import Cursor as Cursor
from ._task import AsyncTask as AsyncTask
from ._task import Task as Task
from ._testing import MemoryQueue as MemoryQueue
from ._testing import SubmittedJob as SubmittedJob
from ._workflow import Parallel as Parallel
from ._workflow import Step as Step
from ._workflow import gather as gather
from ._workflow_info import StatusCounts as StatusCounts
from ._workflow_info import WorkflowFailure as WorkflowFailure
from ._workflow_info import WorkflowInfo as WorkflowInfo
from ._workflow_info import WorkflowStage as WorkflowStage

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
