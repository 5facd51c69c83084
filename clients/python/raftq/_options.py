"""Validates the options of tasks and jobs, and converts them to the protocol's names and units."""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, TypedDict, Union
from uuid import UUID

from ._core import (
    WORKER_SLOTS_MAX,
    Map,
    _checked_kill_after,
    _checked_lease,
    _checked_need,
    _milliseconds,
    parse_job_id,
)
from ._meta import POSITIONAL, UNSET

Duration = Union[float, str, timedelta]
"""Seconds, a `timedelta`, or text such as "500ms", "10m" or "1h 30m"."""

Label = Union[str, int, UUID]
"""A group or a unique key."""

Resources = Mapping[str, Union[int, str, Sequence[str]]]
"""What a worker offers by name: an amount such as 4 or "64GiB", or a list of devices."""

# The server's defaults.
PRIORITY, BACKOFF_MS, BACKOFF_MAX_MS = 5, 1000, 600_000


class SharedOptions(TypedDict, total=False):
    """The options that a task declares and that a submit can override."""

    queue: str
    priority: int
    retries: int
    backoff: Duration
    backoff_max: Duration
    timeout: Duration | None
    kill_after: Duration | None
    """The time to stop after a timeout, cancellation or shutdown; default 5 s. For at most this
    long, plus 3 s after a cancellation, the job keeps its unique key and its place in the limits. A
    process is then killed, or at once if a lease of 3 s expires."""
    lease: Duration | Literal["auto"] | None
    """How long an attempt may run without contact with the cluster. The task is cancelled about
    `kill_after` before the lease expires, but at most half a lease early."""
    at_most_once: bool
    """The job fails instead of running again, also after `RetryAfter` or on a worker that does not
    know the task or an argument. Excludes `retries`."""
    slots: int
    need: Mapping[str, int | str] | None
    """The resources to wait for. A submit's value replaces the task's. A `process=True` task gets
    `RAFTQ_SLOTS`, `RAFTQ_RESOURCE_NAME` and, if the worker declares `gpu` devices,
    `CUDA_VISIBLE_DEVICES`. They are set before your modules are imported, but not yet in the
    top-level code of a script that calls `app.work()`. A process is reused only for the same
    values, and exits before a process with other values gets one of its devices."""
    ttl: Duration | None
    tags: Sequence[str]
    group: Label | Callable[..., Label | None] | None
    unique: Label | Callable[..., Label | None] | None
    """While a job of the task holds this key, a submit returns that job. Hash a key that has more
    than 191 bytes."""
    unique_for: Duration | None
    unique_until: Literal["started", "finished"]
    meta: Mapping[str, str]
    """`task` and `task_input` are reserved, and the package adds `task_origin`, `task_unset` and
    `task_positional` where there is room. If the metadata is too large, the submit drops `baggage`
    and `tracestate` with a warning."""


class JobOptions(SharedOptions, total=False):
    """The options of `Task.options`."""

    delay: Duration | None
    at: datetime | None
    job_id: str | UUID | None
    replace: bool


class TaskOptions(SharedOptions, total=False):
    """The options of `App.task` and `App.cron`."""

    name: str
    """Identifies the task in jobs; default: the function's name. Queued jobs carry it, so keep it
    when you rename or move the function, or turn on `qualified_names`. A qualified name above 64
    characters is shortened with a hash."""
    final_on: type[BaseException] | tuple[type[BaseException], ...]
    """Exceptions that fail the job without a retry."""
    retry_on: type[BaseException] | tuple[type[BaseException], ...]
    """The only exceptions that are retried. Timeouts and crashes still are."""
    process: bool
    """Runs the task in a reused child process, which ignores SIGTERM. After a cancellation or
    timeout, its process group is killed when the task returns, or after `kill_after`.

    The timeout starts after the process has imported the application, but the import may add only
    `kill_after` plus 3 s. If the import or an `around_process` hook fails, the job shows that error
    and is offered again, up to 1,000 times without using a retry."""
    ignore_result: bool
    """Stores None instead of the result."""
    hints: bool
    """False ignores the type hints, and accepts any plain JSON."""
    injected: Sequence[str]
    """Parameters that a decorator supplies, and that a submit omits."""
    positional: bool
    """A decorator sees positional arguments as they were submitted, instead of as keywords."""
    limit: int
    """Maximum number of concurrent jobs of the whole queue. Needs `queue`, and `App.apply`."""
    rate: str
    """Maximum starts of the whole queue, such as `100/1m`. Needs `queue`, and `App.apply`."""
    limit_per_group: int
    rate_per_group: str
    ordered: bool
    """With `limit_per_group`: a job that waits for a retry keeps its turn in its group."""


def _invalid(option: str, value: object, expected: str) -> ValueError:
    return ValueError(f"invalid {option} {value!r}: expected {expected}")


def milliseconds(option: str, value: object) -> int:
    """Converts a `Duration`, rounding up."""
    return _milliseconds(option, value)


def delay_ms(option: str, value: object) -> int:
    """Like `milliseconds`, but a computed delay may be negative once its time has passed."""
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    is_past = isinstance(seconds, (int, float)) and -math.inf < seconds < 0
    return 0 if is_past else milliseconds(option, value)


def positive_or_none(option: str, value: object) -> int | None:
    return None if value is None else _integer(1, 2**63)(option, value)


def _lease(option: str, value: object) -> str:
    """Returns text, because `Client` would read a number as seconds."""
    lease = _checked_lease(option, value)
    return lease if isinstance(lease, str) else f"{lease}ms"


def _positive_ms(option: str, value: object) -> int:
    if ms := milliseconds(option, value):
        return ms
    raise _invalid(option, value, "a duration above zero, or None")


def _integer(low: int, high: int) -> Callable[[str, object], int]:
    def convert(option: str, value: object) -> int:
        if isinstance(value, int) and not isinstance(value, bool) and low <= value <= high:
            return value
        raise _invalid(option, value, f"an integer from {low} to {high}")

    return convert


def _flag(option: str, value: object) -> bool:
    if isinstance(value, bool):
        return value
    raise _invalid(option, value, "True or False")


def checked_name(option: str, value: object) -> str:
    """Checks the name of a queue, task, cron or application."""
    if isinstance(value, str) and re.fullmatch(r"[A-Za-z0-9._-]{1,64}", value):
        return value
    raise _invalid(option, value, "1 to 64 characters from A-Z a-z 0-9 . _ -")


def _tags(option: str, value: object) -> list[str]:
    if isinstance(value, Collection) and not isinstance(value, str):
        if all(isinstance(t, str) and re.fullmatch(r"[A-Za-z0-9._=:/-]{1,64}", t) for t in value):
            return list(value)
    raise _invalid(option, value, 'a list of tags, such as ["gpu"]')


def _names(option: str, value: object) -> list[str]:
    if isinstance(value, Collection) and not isinstance(value, str):
        if all(isinstance(name, str) for name in value):
            return list(value)
    raise _invalid(option, value, 'a list of parameters, such as ["session"]')


def label(option: str, value: object) -> str:
    """Converts a `Label`."""
    if isinstance(value, str) and value:
        return value
    if isinstance(value, (int, UUID)) and not isinstance(value, bool):
        return str(value)
    raise _invalid(option, value, "a non-empty string, an integer or a UUID")


def _label_or_function(option: str, value: object) -> object:
    return value if callable(value) else label(option, value)


def _unique_until(option: str, value: object) -> str | None:
    if value not in ("started", "finished"):
        raise _invalid(option, value, '"started" or "finished"')
    return "started" if value == "started" else None


def checked_meta(option: str, value: object) -> dict[str, str]:
    """Checks the types of metadata. The server checks its size."""
    if not isinstance(value, Mapping):
        raise _invalid(option, value, "a dict of strings")
    for name, text in value.items():
        if not isinstance(name, str) or not isinstance(text, str):
            raise _invalid(f"{option}[{name!r}]", text, "a string with a string as its name")
        if name.lower() in ("task", "task_input", POSITIONAL, UNSET):
            raise ValueError(f"invalid {option}: the name {name!r} is reserved")
    return dict(value)


def _instant(option: str, value: object) -> int:
    if isinstance(value, datetime) and value.utcoffset() is not None:
        return max(0, math.ceil(value.timestamp() * 1000))
    raise _invalid(option, value, "a datetime with a time zone")


def binary_id(option: str, value: object) -> bytes:
    """Converts a job id from hexadecimal text or a UUID."""
    try:
        if isinstance(value, (str, UUID)):
            return parse_job_id(str(value))
    except ValueError:
        pass
    raise _invalid(option, value, "32 hexadecimal digits or a UUID")


def _exceptions(option: str, value: object) -> tuple[type[BaseException], ...]:
    classes = value if isinstance(value, tuple) else (value,)
    if all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        return classes
    raise _invalid(option, value, "an exception class, or a tuple of them")


def _rate(option: str, value: object) -> Map:
    match = isinstance(value, str) and re.fullmatch(r"\s*([1-9][0-9]*)\s*/\s*(\S.*)", value)
    if not match:
        raise _invalid(option, value, 'a rate such as "10/s" or "100/5m"')
    period = match[2] if re.search("[0-9]", match[2]) else "1" + match[2]
    return {"count": int(match[1]), "per_ms": _positive_ms(option, period)}


_COUNT_MAX = 2**32 - 1

# For each option: its name in the protocol or in this package, and its conversion.
_CONVERSIONS: dict[str, tuple[str, Callable[[str, object], Any]]] = {
    "queue": ("queue", checked_name),
    "priority": ("priority", _integer(0, 9)),
    "retries": ("retries", _integer(0, 1000)),
    "backoff": ("backoff_ms", milliseconds),
    "backoff_max": ("backoff_max_ms", milliseconds),
    "timeout": ("timeout_ms", _positive_ms),
    "kill_after": ("kill_after_ms", _checked_kill_after),
    "lease": ("lease", _lease),
    "at_most_once": ("at_most_once", _flag),
    "slots": ("slots", _integer(1, WORKER_SLOTS_MAX)),
    "need": ("need", _checked_need),
    "ttl": ("ttl_ms", _positive_ms),
    "tags": ("tags", _tags),
    "group": ("group", _label_or_function),
    "unique": ("unique", _label_or_function),
    "unique_for": ("unique_for_ms", _positive_ms),
    "unique_until": ("unique_until", _unique_until),
    "meta": ("meta", checked_meta),
    "delay": ("delay_ms", delay_ms),
    "at": ("at_ms", _instant),
    "job_id": ("job_id", binary_id),
    "replace": ("replace", _flag),
    "name": ("name", checked_name),
    "final_on": ("final_on", _exceptions),
    "retry_on": ("retry_on", _exceptions),
    "process": ("process", _flag),
    "ignore_result": ("ignore_result", _flag),
    "hints": ("hints", _flag),
    "injected": ("injected", _names),
    "positional": ("positional", _flag),
    "limit": ("limit", _integer(1, _COUNT_MAX)),
    "rate": ("rate", _rate),
    "limit_per_group": ("limit_per_group", _integer(1, _COUNT_MAX)),
    "rate_per_group": ("rate_per_group", _rate),
    "ordered": ("ordered", _flag),
}
_OPTIONAL = {"timeout", "ttl", "group", "unique", "unique_for", "delay", "at", "job_id"}
_OPTIONAL |= {"kill_after", "lease", "need"}


def reject_removed(options: Collection[str]) -> None:
    if "warn_caught_steps" in options:
        raise TypeError(
            "the option warn_caught_steps was removed, because a retry or wake-up no longer runs a "
            "failed step again once the job has gone on: delete the option, and where the task "
            "relies on that, call the step again or `raise RetryAfter(...) from error`"
        )


def convert_options(options: Mapping[str, object], known: Iterable[str]) -> Map:
    """Returns the options under their converted names. None unsets an option."""
    converted, known = {}, list(known)
    for option, value in options.items():
        if option not in known:
            reject_removed([option])
            similar = difflib.get_close_matches(option, known, 1)
            advice = f"did you mean {similar[0]!r}?" if similar else f"expected {', '.join(known)}"
            raise TypeError(f"unknown option {option!r}: {advice}")
        name, convert = _CONVERSIONS[option]
        converted[name] = None if value is None and option in _OPTIONAL else convert(option, value)
    return converted
