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

from . import _core, _released_paths
from ._app import App as App
from ._cluster._checkpoints import Checkpoint as Checkpoint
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
    "Duration", "JobCancelled", "JobFailed", "JobHandle", "JobInfo", "JobList", "MemoryQueue",
    "Parallel", "Progress", "Resources", "ResultTimeout", "RetryAfter", "StatusCounts", "Step",
    "Submission", "SubmittedJob", "Task", "WorkflowFailure", "WorkflowInfo", "WorkflowStage",
    "current", "gather", "register_type",
    # The single file raftq.py
    "ADDRESS_BYTES_MAX", "ADDRS", "ADD_CRON", "ALREADY_EXISTS", "AMOUNT_MAX", "ANSWER",
    "ASK_SECONDS", "ATOMIC_JOBS_MAX", "BATCH_BYTES_MAX", "BATCH_JOBS_MAX",
    "BATCH_UPDATE_JOB_STATUS", "BEAT", "BEGIN_SECONDS", "BODY_BYTES_MAX", "BRIEF_SECONDS", "Board",
    "CANCEL_JOBS", "CHANGES", "CHANGE_CRON", "CHANGE_GROUP_RULES", "CHANGE_QUEUE", "CHECK_NEEDS",
    "CLOSE_BATCH", "COMMAND_WORDS_MAX", "CONFIRM_SECONDS", "CONNECT_SECONDS", "Client",
    "Connection", "ConnectionFailed", "DEADLINE_EXCEEDED", "DEVICES_MAX", "EAGER_SLOTS_MAX",
    "ECHO_SECONDS", "ELECTION_SECONDS", "END_OF_HEARTBEATS", "ERROR_BYTES_MAX", "EXIT_SECONDS",
    "EXIT_TRY_LATER", "FAILED_PRECONDITION", "FAILURE", "FINAL", "Final", "GET_CLUSTER_STATUS",
    "GET_JOB", "GET_WORKFLOW", "HEADER", "HEADER_BYTES", "HEARTBEAT", "HEARTBEAT_SECONDS",
    "HEDGE_SECONDS", "HELD_MAX", "HELLO", "HOPS_MAX", "HURRY_SECONDS", "Handler", "HandlersStuck",
    "Heartbeats", "IDLE_THREAD_SECONDS", "IGNORABLE", "INTERNAL", "INVALID_ARGUMENT",
    "JOB_BYTES_MAX", "JOB_FAILED", "Job", "KEPT_MAX", "KILL_AFTER_MS", "KILL_AFTER_MS_MAX",
    "LAST_TRY_SECONDS", "LATE_SECONDS", "LEASE_MS_MAX", "LEASE_MS_MIN", "LEASE_SECONDS",
    "LEAVE_SECONDS", "LIST_CRONS", "LIST_FILTERS", "LIST_GROUPS", "LIST_JOBS", "LIST_JOBS_MAX",
    "LIST_QUEUES", "LIST_WORKERS", "LIVE_OUTPUT_BYTES", "LONG_ATTEMPT_SECONDS", "MEMORY_BYTES_MIN",
    "MESSAGE_CHARS_MAX", "MISSING", "Map", "NEEDS_CHECKS_MAX", "NEEDS_SECONDS",
    "NEEDS_WAIT_SECONDS", "NEWS", "NEW_TOKEN_SECONDS", "NODES", "NODES_MAX", "NOT_FOUND",
    "NOT_LEADER", "NO_CLUSTER", "NO_LEADER", "OK", "OPTIONS", "OPTION_LEVELS", "ORDERS",
    "OUTPUT_BYTES_MAX", "OUTPUT_SECONDS", "OVERLAP_SECONDS", "OutcomeUnknown", "PAUSE_FIRST",
    "PAUSE_MAX", "PAUSE_SOON", "PERMISSION_DENIED", "POLL_SECONDS", "PREAMBLE", "PROBE_SECONDS",
    "PURGE_JOBS", "READ_CHECKPOINTS", "READ_INPUTS", "READ_OUTPUT", "REFUSED", "REGISTER_WORKER",
    "REJECT", "RELEASE_JOBS", "REPORTS_FIRST_SECONDS", "REPORTS_MAX", "REPORT_PROGRESS", "RESERVE",
    "RESERVE_JOBS_MAX", "RESERVE_MS", "RESOURCES_MAX", "RESOURCE_EXHAUSTED", "RESTART_JOBS",
    "RETRY_AFTERS_MAX", "RETRY_AFTER_MS_MAX", "RETRY_JOBS", "RULE_KEYS", "RUN_NOW", "RUN_STAGED",
    "RaftqError", "Refused", "Rejected", "Report", "Result", "SERVE_OUTPUT", "SETTLE_SECONDS",
    "SETUP", "SILENT_SECONDS", "SOON_SECONDS", "SOURCE", "STAGE_JOBS", "STALE_FENCE",
    "STDIN_BYTES_MAX", "STUCK_WARNING_SECONDS", "SUBMIT_BATCH", "SUBMIT_JOB", "TAGS_MAX",
    "TAKEOVER_SECONDS", "TIMEOUTS", "TIMEOUT_SLACK_SECONDS", "TRY_SECONDS", "TURN_SECONDS",
    "UNAUTHENTICATED", "UNAVAILABLE", "UNKNOWN", "UNREAD_BYTES_MAX", "UPDATED", "USAGE",
    "WAIT_JOBS", "WAIT_JOBS_MAX", "WAIT_ROUND_MS", "WAIT_SLICE_MS", "WARNING_SECONDS", "WELCOME",
    "WHY_JOB", "WITHDRAWN_SECONDS", "WORDS", "WORKER_PAUSE_MAX", "WORKER_QUEUES_MAX",
    "WORKER_SLOTS_MAX", "WRITE_CHECKPOINT", "Worker", "addresses", "batch_body", "beat", "beat_for",
    "check_example", "checked_options", "clock", "clock_with_suspends", "complain", "connect",
    "decode_body", "decode_frame", "encode_frame", "encryption", "error_text", "exit_code",
    "flushed", "group_of", "heartbeat_body", "hello_body", "is_here", "is_open", "is_stdout_cut",
    "is_stopped", "keep_beating", "level_of", "list_body", "log", "main", "new_job_id", "own_token",
    "parse_job_id", "parser", "parts_of", "printable", "rebuild", "register_body", "report_body",
    "reserve_body", "run", "run_results", "run_submit", "selftest", "setting", "setup_of", "spans",
    "submit_body", "timeout_body", "update_body", "wait_body", "with_streams",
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


_released_paths.install()
_sys.modules[__name__].__class__ = _Package
