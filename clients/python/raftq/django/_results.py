"""Builds Django's `TaskResult` from a job."""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import contextlib
import dataclasses
import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timezone
from typing import Any, NamedTuple

from django.conf import settings

from .._core import Map
from .._job._context import Context
from .._meta import DJANGO, POSITIONAL
from .._tasks._handles import JobInfo
from .._values._signature import Signature
from . import app
from ._api import api_of
from ._history import Attempt, describe_error


class Enqueued(NamedTuple):
    """What `enqueue` adds to a job's metadata. A job of release 0.3.0 has none of it."""

    backend: str | None = None
    queue_name: str | None = None
    priority: int | None = None
    run_after: str | None = None
    at: str | None = None
    location: str | None = None

    @classmethod
    def of(cls, meta: Mapping[str, str]) -> Enqueued:
        with contextlib.suppress(KeyError, ValueError, AttributeError):
            return cls(*map(json.loads(meta[DJANGO]).get, cls._fields))
        return cls()

    def encode(self) -> str:
        fields = {name: value for name, value in self._asdict().items() if value is not None}
        return json.dumps(fields, separators=(",", ":"))


def as_json(task: Any, value: object) -> Any:
    """Returns a value as it arrives through JSON, which turns the keys of a dict into strings."""
    text = json.dumps(api_of(task).base.normalize_json(value))
    return json.loads(text, object_pairs_hook=_distinct)


def path_of_non_json(task: Any, value: object) -> str:
    """Locates the part of a value that `as_json` has rejected, as in `['lines'][2]`."""
    parts = enumerate(value) if isinstance(value, (list, tuple)) else ()
    for key, part in value.items() if isinstance(value, Mapping) else parts:
        try:
            as_json(task, part)
        except (TypeError, ValueError):
            return f"[{key!r}]{path_of_non_json(task, part)}"
    return ""


def _distinct(pairs: list[tuple[str, Any]]) -> Map:
    if len(values := dict(pairs)) < len(pairs):
        raise ValueError('two keys of a dict, such as 1 and "1", are the same in JSON')
    return values


def new_result(task: Any, job_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    base = api_of(task).base
    return base.TaskResult(
        task=task,
        id=job_id,
        status=base.TaskResultStatus.READY,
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


def update(result: Any, **fields: Any) -> None:
    if "status" in fields:
        fields["status"] = api_of(result.task).base.TaskResultStatus(fields["status"])
    for name, value in fields.items():
        object.__setattr__(result, name, value)  # The class is frozen.


def stored_result(
    declared: Any, signature: Signature, job: Context | JobInfo, meta: Mapping[str, str]
) -> Any:
    """Returns the result that `enqueue` returned for a job."""
    enqueued = Enqueued.of(meta)
    changes = {
        "backend": enqueued.backend or declared.backend,
        "queue_name": enqueued.queue_name or ("default" if job.queue == app._queue else job.queue),
        "priority": declared.priority if enqueued.priority is None else enqueued.priority,
        "run_after": enqueued.run_after and datetime.fromisoformat(enqueued.run_after),
    }
    # `using` would reject a queue or a backend that the settings no longer have.
    task = object.__new__(type(declared))
    for name in (field.name for field in dataclasses.fields(declared)):
        object.__setattr__(task, name, changes.get(name, getattr(declared, name)))
    args, kwargs = _call(signature, job.arguments, int(meta.get(POSITIONAL, 0)))
    result = new_result(task, job.id, args, kwargs)
    if enqueued.at:
        update(result, enqueued_at=_local(datetime.fromisoformat(enqueued.at)))
    return result


def _call(signature: Signature, arguments: Mapping[str, Any], count: int) -> tuple[list[Any], Map]:
    """Returns `args` and `kwargs` as they were passed, of which `count` were positional."""
    args, kwargs, extras = [], dict(arguments), {}
    for name, parameter in signature.parameters.items():
        if name not in kwargs:
            continue
        if parameter.kind is parameter.VAR_POSITIONAL:
            args += kwargs.pop(name)
        elif parameter.kind is parameter.VAR_KEYWORD:
            extras = kwargs.pop(name)
        elif parameter.kind is not parameter.KEYWORD_ONLY and len(args) < count:
            args.append(kwargs.pop(name))
    return args, {**kwargs, **extras}


def add_attempts(result: Any, attempts: Sequence[Attempt]) -> None:
    starts = [attempt.started_ms for attempt in attempts if attempt.started_ms is not None]
    kind = api_of(result.task).base.TaskError
    errors = [describe_error(each.error, each.log) for each in attempts if each.error is not None]
    update(
        result,
        started_at=time_of(starts[0], result.enqueued_at) if starts else None,
        last_attempted_at=time_of(starts[-1], result.enqueued_at) if starts else None,
        worker_ids=[attempt.worker for attempt in attempts if attempt.counts],
        errors=[kind(exception_class_path=path, traceback=text) for path, text in errors],
    )


def time_of(ms: int, earliest: datetime | None = None) -> datetime:
    """Converts a time of the cluster, whose clock may be behind that of the submitter."""
    time = _local(datetime.fromtimestamp(ms / 1000, timezone.utc))
    return max(time, earliest) if earliest else time


def _local(time: datetime) -> datetime:
    """Returns a time in the form of Django's `timezone.now()`."""
    if settings.USE_TZ:
        return time.astimezone(timezone.utc)
    return time.astimezone().replace(tzinfo=None)
