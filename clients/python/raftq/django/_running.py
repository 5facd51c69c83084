"""Runs one of Django's tasks in a worker, and sends Django's signals around it."""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import os
import time
import traceback
from collections.abc import Callable
from typing import Any

from asgiref.sync import sync_to_async
from django.utils import timezone

from .._cluster._backend import request_limit
from .._core import Map, RaftqError
from .._errors import Suspended
from .._job._context import current
from .._job._threads import Threads
from .._running._attempt import (
    _encode_result,
    _is_last,
    decisive_error,
    error_despite_wait,
    task_failure,
)
from . import app
from ._api import api_of
from ._history import Attempt, earlier_attempts
from ._results import add_attempts, as_json, path_of_non_json, stored_result, time_of, update

# How long a retry waits for the history of its job, which it can do without.
HISTORY_S = 1.0


def wrap(task: Any, name: str) -> Callable[..., Any]:
    """Returns the function that a worker calls."""

    @functools.wraps(task.func)
    def run(*args: Any, **kwargs: Any) -> Any:
        attempt = _Run(task, name)
        try:
            value = attempt.storable(task.func(*attempt.start(), *args, **kwargs))
        except BaseException as error:
            attempt.end_steps()
            if attempt.fail(error):
                attempt.send_finished()
            raise
        if attempt.succeed(value):
            attempt.send_finished()
        return value

    @functools.wraps(task.func)
    async def arun(*args: Any, **kwargs: Any) -> Any:
        attempt = _Run(task, name)
        try:
            context = await sync_to_async(attempt.start)()
            value = attempt.storable(await task.func(*context, *args, **kwargs))
        except BaseException as error:
            await attempt.aend_steps()
            if attempt.fail(error):
                await sync_to_async(attempt.send_finished)()
            raise
        if attempt.succeed(value):
            await sync_to_async(attempt.send_finished)()
        return value

    return arun if inspect.iscoroutinefunction(task.func) else run


class _Run:
    """The current attempt, as Django sees it."""

    def __init__(self, declared: Any, name: str) -> None:
        self._job = job = current()
        self._pid = os.getpid()
        self._api = api_of(declared)
        self._result = stored_result(declared, app._tasks[name]._signature, job, job._stored_meta)
        self._task = app._find(job) or app._tasks[name]
        backend = app._task_backends().get(self._result.backend)
        self._sender = backend and type(backend)

    def start(self) -> list[Any]:
        """Sends `task_started`, and returns the arguments that precede those of the job."""
        job, result = self._job, self._result
        stored: Map = {}
        if job.attempt > 1 or result.enqueued_at is None:
            with contextlib.suppress(RaftqError), request_limit(HISTORY_S):
                stored = app._backend().get(bytes.fromhex(job.id))
        if stored and result.enqueued_at is None:
            update(result, enqueued_at=time_of(stored["created_ms"]))
        this = Attempt(worker=stored.get("worker") or "", started_ms=int(time.time() * 1000))
        add_attempts(result, [*earlier_attempts(stored.get("past") or [], job.attempt - 1), this])
        update(result, status="RUNNING")
        self._api.signals.task_started.send(self._sender, task_result=result)
        return [self._api.base.TaskContext(task_result=result)] if result.task.takes_context else []

    def storable(self, value: object) -> Any:
        """Returns a result as JSON. It raises now what storing it would raise after the signal."""
        if self._job._is_sealed():  # The task has caught its suspension.
            raise Suspended
        remedy = "Return plain JSON, such as an id"
        try:
            value = as_json(self._result.task, value)
        except (TypeError, ValueError) as error:
            # Django's own tests expect this class, so it cannot become a Final.
            self._job._is_final = lambda *errors: True
            path = path_of_non_json(self._result.task, value)
            text = f"cannot store the result of {self._task.name}: result{path}: {error}. {remedy}"
            raise (TypeError if isinstance(error, TypeError) else ValueError)(text) from None
        _encode_result(self._task, value, remedy)
        return value

    def succeed(self, value: object) -> bool:
        """Records a success and returns True, unless the attempt has timed out or was cancelled."""
        if self._job._is_cancelled():
            return False
        update(self._result, status="SUCCESSFUL", finished_at=timezone.now(), _return_value=value)
        return True

    def end_steps(self) -> None:
        """Waits for the steps of a failed task. They can still fail the job, or restore its
        retries."""
        if os.getpid() == self._pid and not self._job._is_cancelled():
            self._job._end_steps()

    async def aend_steps(self) -> None:
        """Waits in a new thread, because the steps may need the query thread and the executor."""
        self._job._has_returned = True
        if "_steps" in vars(self._job) and not self._job._is_cancelled():
            await asyncio.wrap_future(Threads(1).submit(self.end_steps))

    def fail(self, error: BaseException) -> bool:
        """Records a failure and returns True, unless the job is retried or the attempt is over."""
        if self._job._waiting_for and error_despite_wait(self._task, self._job) is None:
            return False
        error = decisive_error(self._task, self._job, self._job._sealing_error(error) or error)
        outcome = task_failure(self._task, self._job, error)
        if self._job._is_cancelled() or not _is_last(self._job, outcome):
            return False
        kind = type(error)
        text = "".join(traceback.format_exception(kind, error, error.__traceback__))
        path = f"{kind.__module__}.{kind.__qualname__}"
        self._result.errors.append(
            self._api.base.TaskError(exception_class_path=path, traceback=text)
        )
        update(self._result, status="FAILED", finished_at=timezone.now())
        return True

    def send_finished(self) -> None:
        """Django logs a receiver's exception, which must not change the announced outcome."""
        self._api.signals.task_finished.send_robust(self._sender, task_result=self._result)
