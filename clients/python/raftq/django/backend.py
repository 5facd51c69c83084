"""A backend for `django.tasks` of Django 6, and for the package django-tasks before that."""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import builtins
import functools
import hashlib
import importlib
import inspect
import math
import re
import traceback
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any

import django
from django.db import transaction
from django.utils import timezone

from .._context import current
from .._core import NOT_FOUND, Final, Refused, RetryAfter, new_job_id
from .._handles import JobInfo, _info
from .._meta import POSITIONAL
from .._options import PRIORITY, binary_id
from . import app
from ._commit import on_commit

_PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"
_base = importlib.import_module(f"{_PACKAGE}.base")
_exceptions = importlib.import_module(f"{_PACKAGE}.exceptions")
_signals = importlib.import_module(f"{_PACKAGE}.signals")
_BaseBackend: Any = importlib.import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
_normalize_json = _base.normalize_json

_STATUSES = {"pending": "READY", "running": "RUNNING", "completed": "SUCCESSFUL"}

# Django's tasks as they were declared, by the name of their raftq task.
_declared: dict[str, Any] = {}


class RaftqBackend(_BaseBackend):  # type: ignore[misc]
    """`OPTIONS` has options for every job, such as `retries`, and `on_commit`."""

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._job_options = dict(self.options)
        self._on_commit = self._job_options.pop("on_commit", True)
        app._backend_queues |= {app._queue if q == "default" else q for q in self.queues}

    def validate_task(self, task: Any) -> None:
        """Django calls this where a task is declared, so it also registers the task."""
        super().validate_task(task)
        name = _name_of(task)
        if name not in _declared:
            app.task(
                _wrap(task),
                name=name,
                positional=True,
                hints=False,  # Django's tasks take plain JSON.
                injected=["context"] if task.takes_context else [],
                **_queue_of(task),
            )
            _declared[name] = task

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        result = _result(task, new_job_id().hex(), "READY", args, kwargs)
        at = task.run_after and task.run_after.astimezone()
        options = {**self._job_options, **_queue_of(task), "at": at}
        is_deferred = self._on_commit and transaction.get_connection().in_atomic_block
        if is_deferred:
            options["job_id"] = result.id
        if task.priority:
            options["priority"] = _priority(task.priority)
        step = app.tasks[_name_of(task)].options(**options).prepare(*result.args, **result.kwargs)

        def submit() -> None:
            _update(result, id=step.submit().id, enqueued_at=timezone.now())
            _signals.task_enqueued.send(type(self), task_result=result)

        if is_deferred:
            on_commit(submit, [step])
        else:
            submit()
        return result

    def get_result(self, result_id: str) -> Any:
        try:
            job = app._backend().get(binary_id("result_id", result_id))
        except (ValueError, Refused) as error:
            if getattr(error, "code", NOT_FOUND) != NOT_FOUND:
                raise
            raise _exceptions.TaskResultDoesNotExist(result_id) from None
        info = _info(job)
        if info.task not in _declared:
            app._load()
        if info.task not in _declared:
            raise _exceptions.TaskResultDoesNotExist(result_id)
        signature = app.tasks[info.task]._signature
        args, kwargs = signature.to_call(
            dict(info.arguments), int(job["options"]["meta"].get(POSITIONAL, 0))
        )
        status = _STATUSES.get(info.status, "FAILED")
        result = _result(_declared[info.task], info.id, status, args, kwargs)
        attempts = info.attempt - (info.status == "pending") if info.started_at or info.error else 0
        _update(
            result,
            backend=self.alias,
            enqueued_at=_local(info.submitted_at),
            started_at=_local(info.started_at),
            last_attempted_at=_local(info.started_at),
            finished_at=_local(info.finished_at),
            worker_ids=[job.get("worker") or ""] * attempts,
            errors=_errors(info),
        )
        if info.status == "completed":
            _update(result, _return_value=app.job(info.id)._result([job], None))
        return result


def _name_of(task: Any) -> str:
    """Returns the function's path, shortened with a hash if it is not a valid name."""
    path: str = task.module_path
    if re.fullmatch(r"[A-Za-z0-9._]{1,64}", path):
        return path
    tail = re.sub(r"[^A-Za-z0-9._]", "_", path)[-55:]
    return f"{tail}-{hashlib.sha256(path.encode()).hexdigest()[:8]}"


def _queue_of(task: Any) -> dict[str, Any]:
    return {} if task.queue_name == "default" else {"queue": task.queue_name}


def _priority(priority: int) -> int:
    """Maps -100 to 100 onto 0 to 9, so that every other value differs from the default."""
    if priority > 0:
        return PRIORITY + math.ceil(priority / 25)
    return PRIORITY - math.ceil(-priority / 20)


def _local(time: datetime | None) -> datetime | None:
    return time if time is None or django.conf.settings.USE_TZ else timezone.make_naive(time)


def _errors(info: JobInfo) -> list[Any]:
    """Returns the last failure. One without an exception, such as a timeout, is a JobFailed."""
    if info.error is None or info.status == "completed":
        return []
    path = info.error.partition(":")[0]
    if isinstance(getattr(builtins, path, None), type):
        path = f"builtins.{path}"
    if not re.fullmatch(r"\w+(\.\w+)+", path):
        path = "raftq.JobFailed"
    return [_base.TaskError(exception_class_path=path, traceback=info.logs or info.error)]


def _result(
    task: Any, job_id: str, status: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Any:
    return _base.TaskResult(
        task=task,
        id=job_id,
        status=_base.TaskResultStatus(status),
        enqueued_at=None,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def _update(result: Any, **fields: Any) -> None:
    for name, value in fields.items():
        object.__setattr__(result, name, value)  # The class is frozen.


def _wrap(task: Any) -> Callable[..., Any]:
    """Returns the function that a worker calls. It sends Django's signals around the task."""

    def begin(args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Any, list[Any]]:
        job, now = current(), timezone.now()
        result = _result(task, job.id, "RUNNING", args, kwargs)
        _update(result, started_at=now, last_attempted_at=now, worker_ids=[""] * job.attempt)
        return result, [_base.TaskContext(task_result=result)] if task.takes_context else []

    @functools.wraps(task.func)
    def run(*args: Any, **kwargs: Any) -> Any:
        result, context = begin(args, kwargs)
        _signals.task_started.send(RaftqBackend, task_result=result)
        try:
            value = _normalize_json(task.func(*context, *args, **kwargs))
        except Exception as error:
            if _fail(result, error):
                _signals.task_finished.send(RaftqBackend, task_result=result)
            raise
        if _succeed(result, value):
            _signals.task_finished.send(RaftqBackend, task_result=result)
        return value

    @functools.wraps(task.func)
    async def arun(*args: Any, **kwargs: Any) -> Any:
        result, context = begin(args, kwargs)
        await _signals.task_started.asend(RaftqBackend, task_result=result)
        try:
            value = _normalize_json(await task.func(*context, *args, **kwargs))
        except Exception as error:
            if _fail(result, error):
                await _signals.task_finished.asend(RaftqBackend, task_result=result)
            raise
        if _succeed(result, value):
            await _signals.task_finished.asend(RaftqBackend, task_result=result)
        return value

    return arun if inspect.iscoroutinefunction(task.func) else run


def _succeed(result: Any, value: Any) -> bool:
    """Records a success and returns True, unless the attempt has timed out or was cancelled."""
    if current().cancelled():
        return False
    status = _base.TaskResultStatus.SUCCESSFUL
    _update(result, status=status, finished_at=timezone.now(), _return_value=value)
    return True


def _fail(result: Any, error: Exception) -> bool:
    """Records a failure and returns True, unless the job is retried or the attempt is over."""
    job = current()
    is_final = isinstance(error, Final) or app.tasks[job.task]._is_final(error)
    if isinstance(error, RetryAfter):
        is_retried = job._can_postpone or job.retries_left
    else:
        is_retried = job.retries_left and not is_final
    if is_retried or job.cancelled():
        return False
    cls = type(error)
    text = "".join(traceback.format_exception(cls, error, error.__traceback__))
    path = f"{cls.__module__}.{cls.__qualname__}"
    result.errors.append(_base.TaskError(exception_class_path=path, traceback=text))
    _update(result, status=_base.TaskResultStatus.FAILED, finished_at=timezone.now())
    return True
