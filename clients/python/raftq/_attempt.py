"""Runs one attempt at a job. Workers, task processes and the testing mode all use this."""

from __future__ import annotations

import contextlib
import inspect
import json
import os
import traceback
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from ._codec import Mismatch, UnknownField
from ._context import Context, active
from ._core import Final, Map, RetryAfter, _redact, error_text
from ._event_loop import EventLoop
from ._logs import sink
from ._task import KEEP_OUTPUT_BYTES, BaseTask

if TYPE_CHECKING:
    from ._app import App

# The delay before a job that this worker's code cannot run is offered again.
UNKNOWN_TASK_DELAY_MS = 5000

_WAITING = ": waiting for another version"


class Outcome(NamedTuple):
    """How an attempt ended. It has completed if `error` is None."""

    result: bytes = b""
    error: str | None = None
    final: bool = False
    retry_after_ms: int | None = None
    hold_group: bool = False
    traceback: str = ""


def find_task(app: App, context: Context) -> BaseTask[..., Any] | Outcome:
    """Returns the job's task, or the outcome if there is none."""
    if not context.task:
        return Outcome(error="the job names no task: submit it with --meta task=NAME", final=True)
    return app.tasks.get(context.task) or Outcome(
        error=f"this worker does not know the task {context.task!r}{_WAITING}",
        retry_after_ms=UNKNOWN_TASK_DELAY_MS,
    )


def previous_results(kind: str, inputs: Iterable[Map]) -> list[object]:
    """Returns a list with the one argument that the previous steps supply. Raises Final."""
    results = []
    for each in inputs:
        name = f"the input job {each['id'].hex()}"
        if each["status"] != "completed":
            raise Final(f"{name} has the status {each['status']}, so it has no result")
        if each.get("cut"):
            raise Final(f"the result of {name} was truncated")
        try:
            results.append(json.loads(each.get("result") or b"null"))
        except ValueError as error:
            raise Final(f"the result of {name} is not JSON: {error}") from None
    if kind == "results":
        return [results]
    if kind != "result" or len(results) != 1:
        raise Final(f"invalid task_input {kind!r} for a job with {len(results)} inputs")
    return results


def run_attempt(
    task: BaseTask[..., Any],
    context: Context,
    payload: bytes,
    previous: list[object],
    loop: EventLoop,
    write_log: Callable[[str], None],
) -> tuple[Outcome, BaseException | None]:
    """Calls the task inside the hooks. Returns the outcome, and the exception behind a failure."""
    signature, hooks, pid = task._signature, task.app._run_hooks, os.getpid()
    tokens = active.set(context), sink.set(write_log)
    try:
        with hooks.around(context) if hooks else _NO_HOOKS:
            try:
                arguments = signature.decode_arguments(payload)
                for value in previous:
                    arguments.update(signature.decode_input(value))
                args, kwargs = signature.to_call(arguments)
            except UnknownField as error:
                raise _Outdated(f"{error}{_WAITING}") from None
            except Mismatch as error:
                raise Final(f"invalid argument of {task.name}: {error}") from error.__cause__
            value = task.function(*args, **kwargs)
            if inspect.iscoroutine(value):
                value = loop.run(value, context.cancelled)
            result = _encode_result(task, value)
        return Outcome(result), None
    except BaseException as error:
        if os.getpid() != pid:  # The task forked, and this is its child.
            raise
        return failure(error, task._final_on), error
    finally:
        active.reset(tokens[0])
        sink.reset(tokens[1])


_NO_HOOKS = contextlib.nullcontext()


class _Outdated(Exception):
    """The job has an argument that this version of the task lacks."""


def _encode_result(task: BaseTask[..., Any], value: object) -> bytes:
    try:
        result = task._signature.encode_result(value)
    except (TypeError, ValueError) as error:
        raise Final(f"cannot store the result of {task.name}: {error}") from error.__cause__
    if len(result) > KEEP_OUTPUT_BYTES:
        raise Final(
            f"the result of {task.name} has {len(result)} bytes, and the limit is "
            f"{KEEP_OUTPUT_BYTES}: store the data elsewhere and return a reference"
        )
    return result


def failure(error: BaseException, final_on: tuple[type[BaseException], ...] = ()) -> Outcome:
    """Returns the outcome of an attempt that raised `error`."""
    if isinstance(error, RetryAfter):
        reason = error.args[1] or error.__cause__ and error_text(error.__cause__)
        return Outcome(
            error=f"retry after {error.seconds:g} s" + (_redact(f": {reason}") if reason else ""),
            retry_after_ms=round(error.seconds * 1000),
            hold_group=error.hold_group,
        )
    if isinstance(error, _Outdated):
        return Outcome(error=str(error), retry_after_ms=UNKNOWN_TASK_DELAY_MS)
    return Outcome(
        error=_redact(str(error)) if type(error) is Final and str(error) else error_text(error),
        final=isinstance(error, (Final, *final_on)),
        traceback=_traceback(error),
    )


def without_retry(outcome: Outcome) -> Outcome:
    """Returns the outcome for a job with `at_most_once`, which cannot be postponed."""
    if outcome.error is None or outcome.retry_after_ms is None:
        return outcome
    error = outcome.error.removesuffix(_WAITING)
    return Outcome(error=f"{error}; not retried, because the job has at_most_once", final=True)


def _traceback(error: BaseException) -> str:
    """Formats an exception without the frames of this package that precede the task's."""
    frame, package = error.__traceback__, os.path.dirname(__file__)
    while frame and os.path.dirname(frame.tb_frame.f_code.co_filename) == package:
        frame = frame.tb_next
    return _redact("".join(traceback.format_exception(type(error), error, frame)))
