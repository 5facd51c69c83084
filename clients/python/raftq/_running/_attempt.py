"""Runs one attempt at a job. Workers, task processes and the testing mode all use this."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import decimal
import json
import logging
import os
import random
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterable, Sequence
from types import CoroutineType
from typing import Any, NamedTuple

from .._cluster._failures import FailureWrite
from .._core import (
    ERROR_BYTES_MAX,
    RETRY_AFTERS_MAX,
    Final,
    Map,
    RaftqError,
    RetryAfter,
    _excerpt,
    _redact,
    _shows_credentials,
    error_text,
    log,
)
from .._core._phrases import (
    _AWAITS_VERSION,
    _NOT_UNDERSTOOD,
    _RETRY_AFTER,
    _is_consequence,
    _without_awaited_version,
)
from .._errors import AttemptEnded, Suspended, leaves
from .._job._context import Context, activated, active
from .._job._event_loop import EventLoop
from .._job._query_thread import watch_transactions
from .._job._steps import failed_step_line
from .._meta import POSITIONAL, UNSET, is_checked
from .._tasks._hooks import AttemptOutcome
from .._tasks._registry import Registry
from .._tasks._task import KEEP_OUTPUT_BYTES, BaseTask
from .._values._codec import Mismatch, UnknownField, dumps
from .._values._signature import ON_FAILURE
from . import _sentry
from ._logs import sink

# The mean delay before a job that this worker's code cannot run is offered again.
UNKNOWN_TASK_DELAY_MS = 5000

_RESULT_REMEDY = "Change the value or its hint, or set ignore_result=True if nothing reads it"

_ABORTS = (asyncio.CancelledError, AttemptEnded)

# These say that a step was stopped or postponed, whatever `retry_on` lists.
_NEVER_FINAL = (*_ABORTS, RetryAfter, Suspended)


class Outcome(NamedTuple):
    """How an attempt ended. It has completed if `error` is None."""

    result: bytes = b""
    error: str | None = None
    final: bool = False
    retry_after_ms: int | None = None
    hold_group: bool = False
    traceback: str = ""
    is_skipped: bool = False
    """Whether this is a relay, or a failure handler that had nothing to do."""
    is_captured: bool = False
    """Whether the task's process has sent the failure to Sentry."""
    is_unstarted: bool = False
    """Whether the task was never called, because it had no process or its worker is stopping."""
    counts: bool = False
    """Whether the delay uses a retry."""


class TaskError(Exception):
    """Stands in for an exception that was raised in another process, or that shows credentials."""


def declined(reason: str, mean_delay_ms: int = UNKNOWN_TASK_DELAY_MS) -> Outcome:
    """Leaves a job to another worker. Workers take turns, so with a fixed delay, two jobs could
    each return to the wrong worker forever."""
    factor = random.SystemRandom().uniform(0.5, 1.5)  # A task may seed the default generator.
    return Outcome(error=reason, retry_after_ms=round(mean_delay_ms * factor))


def find_task(app: Registry, context: Context) -> BaseTask[..., Any] | Outcome:
    """Returns the job's task, or the outcome if there is none."""
    if not context.task:
        return Outcome(error="the job names no task: submit it with --meta task=NAME", final=True)
    advice = app._unknown_task_advice
    return app._find(context) or declined(
        f"{_NOT_UNDERSTOOD}know the task {context.task!r}{advice}: {_AWAITS_VERSION}"
    )


def read_inputs(context: Context, read: Callable[[], list[Map]]) -> list[object] | Outcome:
    """Returns the argument that the previous steps supply, if any, or the attempt's outcome."""
    try:
        if context._payload.startswith(ON_FAILURE):
            errors = [
                each.get("error") or each["status"]
                for each in read()
                if each["status"] in ("failed", "cancelled")
            ]
            if not errors:
                return Outcome(b"null", is_skipped=True)
            context.failure = min(errors, key=_is_consequence)
        kind = context.meta.get("task_input")
        return [] if kind is None else previous_results(kind, read())
    except (Final, RetryAfter) as error:
        return failure(error)


def relay(context: Context, read: Callable[[], list[Map]]) -> Outcome:
    """Runs the built-in task that passes a shared job's result to a fan-in."""
    previous = read_inputs(context, read)
    if isinstance(previous, Outcome):
        return previous
    return Outcome(dumps(previous[0] if previous else None), is_skipped=True)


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


def copy_of(variables: contextvars.Context) -> contextvars.Context:
    """Returns the context variables for an attempt at a process task. Programs change the context
    of `decimal` in place, so that is copied too."""
    copy = variables.copy()
    copy.run(lambda: decimal.setcontext(decimal.getcontext().copy()))
    return copy


def run_attempt(
    task: BaseTask[..., Any],
    context: Context,
    previous: list[object],
    loop: EventLoop,
    write_log: Callable[[str], None],
) -> tuple[Outcome, BaseException | None]:
    """Calls the task inside the hooks. Returns the outcome, and the exception behind a failure."""
    hooks, pid = task.app._run_hooks, os.getpid()
    context._thread, context._is_final = threading.get_ident(), task._is_final
    tokens = active.set(context), sink.set(write_log)
    try:
        if "django.db" in sys.modules:
            watch_transactions(context, in_test=task.app._memory is not None)
        with hooks.around(context) if hooks else _NO_HOOKS:
            args, kwargs = _arguments(task, context, previous)
            try:
                value = _call(task, context, loop, args, kwargs)
            except BaseException as error:
                if not context._waiting_for or os.getpid() != pid:
                    raise
                is_ctrl_c = isinstance(error, KeyboardInterrupt)  # The test queue raises it again.
                return _suspend(task, context, error), error if is_ctrl_c else None
            if context._waiting_for:
                return _suspend(task, context, None), None
            if reason := context._timeout_error():  # The hooks must not see a success.
                raise TimeoutError(reason)
            result = _encode_result(task, value)
        return Outcome(result), None
    except BaseException as error:
        if os.getpid() != pid:  # The task forked, and this is its child.
            raise
        if context._waiting_for and error_despite_wait(task, context) is None:
            log.warning("%s, job %s: a hook failed: %s", task.name, context.id, error_text(error))
            return _suspend(task, context, error), None
        if context._late_errors:
            error = decisive_error(task, context, error)
        if isinstance(error, _ABORTS) and context._is_stopping() and context._is_cancelled():
            # A traceback for every job would use up the time that the others have to clean up.
            return Outcome(error=error_text(error)), error
        outcome = task_failure(task, context, error)
        _prepare_retry(context, outcome, error)
        return outcome, error
    finally:
        context._failures = None  # Its exceptions refer to the task's frames.
        if context._late_errors or context._wait_error is not None:
            context._late_errors, context._wait_error = (), None
        active.reset(tokens[0])
        sink.reset(tokens[1])
        context._has_returned = True
        if count := context._steps_left_running:
            message = "%s, job %s: giving up on %d steps that did not finish within kill_after"
            log.warning(message, context.task, context.id, count)


def task_failure(task: BaseTask[..., Any], context: Context, raised: BaseException) -> Outcome:
    """Like `failure`, with the task's options and the job's saved failures."""
    failures = context._failures
    advice = (failures.advice, failures.cause_advice) if failures else ()
    return failure(raised, context._is_final or task._is_final, context.retries_left > 0, *advice)


def _no_advice(error: BaseException) -> str:
    return ""


def _prepare_retry(context: Context, outcome: Outcome, raised: BaseException) -> None:
    """Tells the cluster which steps the next attempt runs again, and which timeout it keeps."""
    writes = []
    if context._failures and all(isinstance(it, RetryAfter) for it in leaves(raised)):
        writes += [FailureWrite("forget", *key) for key in context._failures.causes_of(raised)]
    if outcome.final and context._went_on_to:
        writes.append(FailureWrite("go_on", context._went_on_to))
    try:
        for write in writes:
            context._store.write_failure(write)
    except AttemptEnded:
        pass  # The cluster ignores the report too.
    except (Final, RaftqError) as error:
        log.warning("%s, job %s: cannot prepare its retry: %s", context.task, context.id, error)


def _call(
    task: BaseTask[..., Any], context: Context, loop: EventLoop, args: Sequence[object], kwargs: Map
) -> object:
    """Calls the task's function, and waits for the steps that outlive it."""
    pid = os.getpid()  # A hook may have forked.
    try:
        value = task.function(*args, **kwargs)
        if isinstance(value, CoroutineType):
            return loop.run(_as_main_task(value, context), context._is_cancelled)
        return value
    except _ABORTS as error:
        if reason := context._timeout_error():
            raise TimeoutError(reason) from error
        raise
    finally:
        if os.getpid() == pid:
            context._end_steps()
            if context._wait_error and (sealing := context._sealing_error(sys.exc_info()[1])):
                if context._failures:
                    context._failures.save_unseen()
                raise sealing


def _suspend(task: BaseTask[..., Any], context: Context, raised: BaseException | None) -> Outcome:
    """Returns the outcome of a sealed attempt: a plain failure, which the cluster turns into the
    wait. The job's log keeps the task's exception."""
    if (error := error_despite_wait(task, context)) is not None:
        raise error
    outcome = Outcome(error=f"waiting for {context._waiting_for!r}")
    if raised is not None:
        if not all(isinstance(leaf, _NEVER_FINAL) for leaf in leaves(raised)):
            outcome = outcome._replace(traceback=_traceback(raised))
        release(raised)
    return outcome


def error_despite_wait(task: BaseTask[..., Any], context: Context) -> BaseException | None:
    """Returns what fails an attempt that has an open wait, such as a second wait."""
    return _first_final(task, context._late_errors)


def is_waiting(context: Context, outcome: Outcome) -> bool:
    """Also true if the task's process has died, or the attempt has timed out, since the wait."""
    return context._waiting_for is not None and not outcome.final


async def _as_main_task(coroutine: Awaitable[Any], context: Context) -> Any:
    context._main_task = asyncio.current_task()
    try:
        return await coroutine
    finally:
        context._has_returned = True  # Other coroutines run before the worker's thread wakes up.
        context._main_task = None


def decisive_error(
    task: BaseTask[..., Any], context: Context, raised: BaseException
) -> BaseException:
    """Returns the task's exception, unless only a step that outlasted the task had a final one.
    A retry would run that step again."""
    final = _first_final(task, (raised, *context._late_errors))
    return raised if final is None else final


def _first_final(task: BaseTask[..., Any], errors: Iterable[BaseException]) -> BaseException | None:
    for error in errors:
        for leaf in leaves(error):
            if isinstance(leaf, _NEVER_FINAL):
                continue
            if isinstance(leaf, Final) or task._is_final(leaf, error):
                return error
    return None


def release(error: BaseException) -> None:
    """Frees the frames of a failed task now. They often refer to their own exception, and the
    cycle collector does not count the bytes that it would free."""
    BaseException.with_traceback(error, None)


_NO_HOOKS = contextlib.nullcontext()


class _Outdated(Exception):
    """The job's arguments are those of another version of the task."""


def _arguments(
    task: BaseTask[..., Any], context: Context, previous: list[object]
) -> tuple[Sequence[object], Map]:
    signature, meta = task._signature, context._stored_meta
    # This package checks arguments at the submit, so only a change of the task can make them wrong.
    was_checked = is_checked(meta)
    try:
        arguments = signature.decode_arguments(context._payload, meta.get(UNSET), was_checked)
        signature.check_complete([*arguments, signature.input] if previous else arguments)
        was_checked = False
        for value in previous:
            arguments.update(signature.decode_input(value))
    except Mismatch as error:
        if was_checked or isinstance(error, UnknownField):
            raise _Outdated(f"{_redact(str(error))}: {_AWAITS_VERSION}") from None
        raise Final(f"invalid argument of {task.name}: {error}") from error.__cause__
    return signature.to_call(arguments, int(meta.get(POSITIONAL, 0)))


def _encode_result(task: BaseTask[..., Any], value: object, remedy: str = _RESULT_REMEDY) -> bytes:
    try:
        result = task._signature.encode_result(value)
    except (TypeError, ValueError) as error:
        text = f"cannot store the result of {task.name}: {error}. {remedy}"
        raise Final(text) from error.__cause__
    if len(result) > KEEP_OUTPUT_BYTES:
        raise Final(
            f"the result of {task.name} has {len(result)} bytes, and the limit is "
            f"{KEEP_OUTPUT_BYTES}: store the data elsewhere and return a reference"
        )
    return result


def failure(
    raised: BaseException,
    is_final: Callable[..., bool] = lambda *errors: False,
    has_retry: bool = True,
    advice: Callable[[BaseException], str] = _no_advice,
    cause_advice: Callable[[BaseException], str] = _no_advice,
) -> Outcome:
    """Returns the outcome of an attempt that raised an exception. In a group, a final error
    outranks an ordinary one, which outranks the longest delay. `advice` explains a saved failure,
    which is final, and `cause_advice` an error that one has caused."""
    members = leaves(raised)
    errors = [each for each in members if not isinstance(each, RetryAfter)]
    if not errors:
        error = max(members, key=lambda each: each.seconds)
        reason = error.args[1] or error.__cause__ and error_text(error.__cause__)
        text = f"{_RETRY_AFTER}{error.seconds:g} s" + (_excerpt(f": {reason}") if reason else "")
        counts = any(getattr(each, "counts", False) for each in members)
        if counts and not has_retry:
            text += "; the job has no retry left"
            return Outcome(error=text, final=True, traceback=_traceback(raised))
        return Outcome(
            error=text,
            retry_after_ms=round(error.seconds * 1000),
            hold_group=any(each.hold_group for each in members),
            counts=counts,
        )
    finals = [each for each in errors if isinstance(each, Final) or is_final(each, raised)]
    finals += filter(advice, errors)
    error = (finals or errors)[0]
    if isinstance(error, _Outdated):
        return declined(str(error))
    text = _excerpt(str(error)) if type(error) is Final and str(error) else error_text(error)
    if len(members) > 1:
        text = f"{error_text(raised)}; the first{' final one' if finals else ''}: {text}"
    if remedy := next(filter(None, map(advice, finals)), "") or cause_advice(error):
        room = max(0, ERROR_BYTES_MAX - len(remedy.encode()))
        text = text.encode(errors="replace")[:room].decode(errors="ignore") + remedy
    trace = failed_step_line(error) + _traceback(raised)
    return Outcome(error=text, final=bool(finals), traceback=trace)


def conclude(
    app: Registry,
    context: Context,
    outcome: Outcome,
    error: BaseException | None,
    in_test: bool = False,
) -> None:
    """Logs a failure, and calls the `after_run` hooks. A test gets exceptions instead of logs."""
    reason = context._timeout_error()
    if is_waiting(context, outcome):
        ended = AttemptOutcome("retrying", waiting_for=context.waiting_for)
    elif reason:  # `Worker` logs it, even if the task never returns.
        ended = AttemptOutcome("retrying" if context.retries_left else "failed", error=reason)
    elif context._is_cancelled() and not (context._is_undisturbed and outcome.error is None):
        ended = AttemptOutcome("interrupted", error=outcome.error)
    elif outcome.error is not None:
        is_last = _is_last(context, outcome)
        ended = AttemptOutcome("failed" if is_last else "retrying", error=outcome.error)
    elif app._after_hooks and not outcome.is_skipped:
        ended = AttemptOutcome("completed", json.loads(outcome.result))
    else:
        return
    if ended.error is not None and not reason and not in_test:
        _log_failure(context, outcome, error, ended.status == "failed")
    with activated(context):
        for hook in app._after_hooks:
            try:
                hook(context, ended)
            except Exception:
                if in_test:
                    raise
                log.exception("%s, job %s: an after_run hook failed", context.task, context.id)


def _is_postponed(context: Context, outcome: Outcome) -> bool:
    return outcome.retry_after_ms is not None and context._can_postpone


def _is_last(context: Context, outcome: Outcome) -> bool:
    """Whether a failed attempt fails its job."""
    return not _is_postponed(context, outcome) and (outcome.final or not context.retries_left)


def _tags(context: Context) -> dict[str, str]:
    return {"raftq_task": context.task, "raftq_job": context.id}


def captured(context: Context, outcome: Outcome, error: BaseException | None) -> Outcome:
    """Sends a final failure to Sentry from a task's process, which alone has its frames."""
    if error is None or not _is_last(context, outcome) or _shows_credentials(error):
        return outcome
    if context._is_cancelled():  # The worker reports a timeout.
        return outcome
    return outcome._replace(is_captured=_sentry.capture(error, _tags(context)))


def _log_failure(
    context: Context, outcome: Outcome, error: BaseException | None, is_last: bool
) -> None:
    level = logging.ERROR if is_last else logging.WARNING
    if _is_postponed(context, outcome):
        is_requested = _RETRY_AFTER.is_in(str(outcome.error))
        level, error = logging.INFO if is_requested else level, None
    elif context._is_stopping() and context._is_cancelled() and not outcome.traceback:
        error = None
    elif error is None or _shows_credentials(error):
        error = TaskError(outcome.error)
        error.__cause__ = (
            TaskError(f"\n{outcome.traceback.rstrip()}") if outcome.traceback else None
        )
    with _sentry.muted() if outcome.is_captured else contextlib.nullcontext():
        log.log(
            level,
            "%s, job %s, attempt %d: %s",
            *(context.task, context.id, context.attempt, outcome.error),
            exc_info=error,
            extra=_tags(context),
        )


def limit_delay(context: Context, outcome: Outcome, at_most_once: bool) -> Outcome:
    """Returns the outcome, with the reason if it asks for a delay that the job cannot have."""
    if outcome.error is None or outcome.retry_after_ms is None or context._can_postpone:
        return outcome
    error = _without_awaited_version(outcome.error)
    if at_most_once:
        error += "; not retried, because the job has at_most_once"
        return Outcome(error=error, final=True, is_captured=outcome.is_captured)
    # The report still asks for the delay, because only the cluster has the exact count.
    error += f"; the job has used all of its {RETRY_AFTERS_MAX} delays"
    return outcome._replace(error=error)


def _traceback(error: BaseException) -> str:
    """Formats an exception without the frames of this package that precede the task's."""
    frame, package = error.__traceback__, os.path.dirname(os.path.dirname(__file__))
    while frame and frame.tb_frame.f_code.co_filename.startswith(os.path.join(package, "_")):
        frame = frame.tb_next
    return "".join(map(_excerpt, traceback.format_exception(type(error), error, frame)))
