"""A backend for `django.tasks` of Django 6, and for the package django-tasks."""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import copy
import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.core import checks
from django.db import transaction
from django.utils import timezone

from .._core import NOT_FOUND, Refused, new_job_id
from .._job._context import Context
from .._meta import DJANGO
from .._options import (
    PRIORITY,
    JobOptions,
    binary_id,
    checked_name,
    convert_options,
    reject_removed,
)
from .._tasks._handles import _info
from .._tasks._task import Task
from . import _registry, app
from ._api import DEFAULT, api_of, calling_api
from ._commit import on_commit
from ._history import attempts_of
from ._results import Enqueued, add_attempts, as_json, new_result, stored_result, time_of, update

if TYPE_CHECKING:
    from .._tasks._task import BaseTask

_BaseBackend: Any = DEFAULT.backend

_STATUSES = {"pending": "READY", "running": "RUNNING", "completed": "SUCCESSFUL"}

# The options that the worker applies, with the attributes of a task that they set.
_WORKER_OPTIONS = {
    "process": "_in_process",
    "retry_on": "_retry_on",
    "final_on": "_final_on",
}


class RaftqBackend(_BaseBackend):  # type: ignore[misc]
    """`OPTIONS` has options for every job, such as `retries`, and `on_commit`.

    It also accepts `process`, `retry_on` and `final_on`. Priorities from -100 to 100 become 0 to 9,
    and 0 becomes 5. Values pass through JSON, so the key `7` becomes `"7"`.

    With `"QUEUES": []`, workers serve `default`, the queues of other backends, and those of the
    tasks that they import at the start. Name any other with `--queue`. `enqueue` warns once if
    workers may not serve a task's queue, or may not import the task, as in `__main__`.

    A result cannot be refreshed before its transaction commits. Its `errors` and `started_at` cover
    the current attempt and the eight before it, and only the latest error has a traceback.
    `attempts` counts neither a deploy nor a worker that could not start the task. In the worker, an
    entry of `worker_ids` can be empty.

    `task_started` is sent for every attempt, and `task_finished` for the last. A timeout, a
    cancellation or a lost worker sends no `task_finished`, and its error is a `raftq.JobFailed`.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._api = calling_api()
        own: Any = type(self)
        if own.task_class is DEFAULT.base.Task:  # A subclass may have chosen another.
            self.task_class = self._api.base.Task
        options = dict(self.options)
        reject_removed(options)
        self._on_commit = options.pop("on_commit", True)
        self._worker_options = {it: options.pop(it) for it in _WORKER_OPTIONS if it in options}
        self._job_options = options

    def check(self, **kwargs: Any) -> list[Any]:
        """Reports the settings that `enqueue` would reject."""
        known = [*JobOptions.__annotations__, *_WORKER_OPTIONS]
        # The parameters of a function for `group` or `unique` depend on the task.
        options = {name: "x" if callable(it) else it for name, it in self._job_options.items()}
        try:
            convert_options({**self._job_options, **self._worker_options}, known)
            sample: Any = Task(app, lambda: None, "check", app._with_defaults({}))
            sample.options(**options).prepare()
            for queue in self.queues:
                checked_name("queue", queue)
        except (TypeError, ValueError) as error:
            return [checks.Error(f"TASKS[{self.alias!r}]: {error}", id="raftq.E001")]
        return []

    def validate_task(self, task: Any) -> None:
        """Django calls this where a task is declared, so it also registers the task."""
        self._api.backend.validate_task(self, task)
        _registry.register(task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        convert_options(self._worker_options, _WORKER_OPTIONS)
        run_after = task.run_after and task.run_after.isoformat()
        enqueued = Enqueued(self.alias, task.queue_name, int(task.priority), run_after)
        enqueued = enqueued._replace(location=_registry.location_of(task))
        result = new_result(task, new_job_id().hex(), *as_json(task, [args, kwargs]))
        at = task.run_after and task.run_after.astimezone()
        options = {**self._job_options, "queue": self._checked_queue(task), "at": at}
        is_deferred = self._on_commit and transaction.get_connection().in_atomic_block
        if is_deferred:
            options["job_id"] = result.id
        if task.priority:
            options["priority"] = _priority(task.priority)
        own = app._tasks[_registry.name_of(task)]
        step = own.options(**options).prepare(*result.args, **result.kwargs)

        def submit() -> None:
            now = timezone.now()
            step._job["meta"][DJANGO] = enqueued._replace(at=now.astimezone().isoformat()).encode()
            update(result, id=step.submit().id, enqueued_at=now, backend=self.alias)
            api_of(task).signals.task_enqueued.send(type(self), task_result=result)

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
            raise self._api.exceptions.TaskResultDoesNotExist(result_id) from None
        info, meta = _info(job), (job.get("options") or {}).get("meta") or {}
        enqueued, name = Enqueued.of(meta), info.task or ""
        if name not in app._tasks:
            app._load()
        declared = _registry.find(name, enqueued.location)
        if declared is None:
            raise self._api.exceptions.TaskResultDoesNotExist(result_id)
        result = stored_result(declared, app._tasks[name]._signature, info, meta)
        update(
            result,
            status=_STATUSES.get(info.status, "FAILED"),
            backend=enqueued.backend or self.alias,
            enqueued_at=result.enqueued_at or time_of(job["created_ms"]),
        )
        add_attempts(result, attempts_of(job))
        if info.finished_at:
            earliest = result.last_attempted_at or result.enqueued_at
            update(result, finished_at=time_of(job["finished_ms"], earliest))
        if info.status == "completed":
            update(result, _return_value=app.job(info.id)._result([job], None))
        return result

    def _queue(self, name: str) -> str:
        return str(self._job_options.get("queue", app._queue)) if name == "default" else name

    def _listed_queues(self) -> set[str]:
        return set(map(self._queue, self.queues or ["default"]))

    def _checked_queue(self, task: Any) -> str:
        """Returns a task's queue. Without `QUEUES`, Django accepts names that no worker knows."""
        queue = self._queue(task.queue_name)
        if queue not in self._listed_queues() and not app._serves(queue):
            _registry.warn_once(
                f"jobs in the queue {queue!r} may wait forever, because workers may not serve it "
                f"by default: list it in TASKS[{self.alias!r}]['QUEUES']"
            )
        return queue

    @staticmethod
    def _task_for(job: Context, backends: Mapping[str, Any]) -> BaseTask[..., Any] | None:
        """Returns the task of a job that Django has enqueued, with the options of its backend."""
        enqueued = Enqueued.of(job._stored_meta)
        declared = _registry.find(job.task, enqueued.location)
        if declared is None:
            return None
        task = copy.copy(app._tasks[job.task])
        if backend := backends.get(enqueued.backend or declared.backend):
            for option, value in convert_options(backend._worker_options, _WORKER_OPTIONS).items():
                setattr(task, _WORKER_OPTIONS[option], value)
        return task


def _priority(priority: int) -> int:
    """Maps -100 to 100 onto 0 to 9, so that every other value differs from the default."""
    if priority > 0:
        return PRIORITY + math.ceil(priority / 25)
    return PRIORITY - math.ceil(-priority / 20)
