"""Reports the outcome of a Celery request as the outcome of its job.

An acknowledgement carries no outcome, and usually precedes the task. So the job stays running
until the pool calls one of the request's callbacks, which this module wraps.
"""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from billiard.einfo import ExceptionInfo
from celery import exceptions, states
from celery.app.task import Context
from celery.concurrency.prefork import TaskPool as PreforkPool
from celery.worker.state import task_ready

from .._core import RaftqError, Report, _excerpt, error_text, log
from . import _history
from ._intake import Delivery

# The public methods of `celery.worker.request.Request` that `Execution` wraps.
METHODS = (
    "execute_using_pool",
    "on_accepted",
    "on_success",
    "on_failure",
    "on_timeout",
    "reject",
    "terminate",
    "cancel",
    "send_event",
)
RESULT_BYTES_MAX = 1024
SUCCEEDED = b"its process was lost after the task had succeeded"
RETRIED = b"retried as a new job with the same celery_id"
VERDICTS = {"task-succeeded": SUCCEEDED, "task-retried": RETRIED}
IMMEDIATE_REQUEUES = 5
REQUEUE_STEP_MS = 5
# With this, the 1,000 delays that a job may have last for 15 hours.
REQUEUE_DELAY_MS_MAX = 60_000


def _requeue_delay_ms(redeliveries: int) -> int:
    """Grows with the square, so that it stays a small part of the time that the task has waited."""
    excess = max(0, redeliveries + 1 - IMMEDIATE_REQUEUES)
    return min(REQUEUE_STEP_MS * excess * excess, REQUEUE_DELAY_MS_MAX)


def _worker_lost(message: str) -> Any:
    try:
        raise exceptions.WorkerLostError(message)
    except exceptions.WorkerLostError:
        return ExceptionInfo()


class Host(NamedTuple):
    """What a request needs from its worker."""

    pool: Any
    recorder: _history.StartRecorder
    # Lets the next task have the process of a skipped one.
    free_process: Callable[[], None]
    # Runs an action that stops a task.
    interrupt: Callable[[Callable[[], None]], None]


class Execution:
    """Follows one request. Each wrapper gets the method that it replaces as `original`."""

    def __init__(self, delivery: Delivery, host: Host) -> None:
        self._delivery, self._host, self._pool = delivery, host, host.pool
        # Prefork gets a task only when a process is free. The other pools queue their tasks.
        self._is_prefork = isinstance(host.pool, PreforkPool)
        self._wants_requeue = self._is_shut_down = False
        # A killed greenlet reports success, so whoever kills it reports the outcome.
        self._is_killed_greenlet = False
        # The type of the last event, which tells what Celery has made of a lost process.
        self._verdict = ""

    def wrap(self, request: Any) -> None:
        self._request = request
        for name in METHODS:
            setattr(request, name, functools.partial(getattr(self, name), getattr(request, name)))
        self._delivery.on_cancel = functools.partial(self._host.interrupt, self._stop_cancelled)
        self._delivery.check_revoked = request.revoked

    def execute_using_pool(self, original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        delivery = self._delivery
        delivery.is_in_pool = True
        if delivery.is_orphan and delivery.begin():
            self._fail_orphan()
        if self._is_prefork and not delivery.is_settled and delivery.begin():
            self._host.recorder.record_now(delivery, with_cursor=False)
        if delivery.is_settled:
            task_ready(self._request)
            self._host.free_process()
            return None
        try:
            result = original(*args, **kwargs)
        except Exception:  # No callback will follow. A revoked task has its outcome already.
            delivery.release()
            raise
        # A thread or greenlet that dies of an error outside the task calls no callback.
        if future := getattr(result, "f", None):
            future.add_done_callback(self._on_pool_done)
        elif self._pool.is_green and hasattr(result, "link"):
            result.link(self._on_pool_done)
        return result

    def on_accepted(self, original: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        """Except under prefork, this runs in the task's thread, and an exception skips the task."""
        request, delivery = self._request, self._delivery
        if not self._is_prefork and delivery.begin():
            self._host.recorder.record_now(delivery, with_cursor=not request.task.acks_late)
        if not self._is_prefork and delivery.is_settled:
            task_ready(request)
            if self._pool.is_green:
                from greenlet import GreenletExit

                raise GreenletExit
            raise exceptions.TaskRevokedError(request.id)
        original(*args, **kwargs)
        if self._is_prefork and not request.task.acks_late:
            self._host.recorder.record_soon(delivery)
        if delivery.is_cancelled:  # It had no process to terminate until now.
            self._stop_cancelled()

    def on_success(self, original: Callable[..., Any], outcome: Any, **kwargs: Any) -> Any:
        """Celery passes failures on to `on_failure`."""
        if isinstance(outcome, ExceptionInfo):  # The task raised SystemExit in a thread.
            return self._request.on_failure(outcome)
        has_failed, result, _runtime = outcome
        try:
            return original(outcome, **kwargs)
        finally:
            if has_failed:
                self._fail(result)
            elif not self._is_killed_greenlet:
                output = str(result).encode(errors="replace")[:RESULT_BYTES_MAX]
                self._delivery.finish(Report(b"" if self._request.ignore_result else output))

    def on_failure(self, original: Callable[..., Any], info: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return original(info, *args, **kwargs)
        finally:
            self._fail(info)

    def on_timeout(self, original: Callable[..., Any], soft: bool, timeout: float) -> None:
        try:
            original(soft, timeout)
        finally:
            if not soft:
                self._report(exceptions.TimeLimitExceeded(timeout), "")

    def reject(self, original: Callable[..., Any], requeue: bool = False) -> None:
        self._wants_requeue |= requeue and not self._request.acknowledged
        original(requeue)

    def terminate(self, original: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        """The outcome follows with the signal `task_revoked`."""
        self._is_killed_greenlet = self._pool.is_green
        try:
            original(*args, **kwargs)
        except BaseException:
            if self._is_killed_greenlet:  # The result backend may have failed after the kill.
                self._delivery.finish(Report(error="revoked", final=True))
            raise

    def cancel(self, original: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        """A cold shutdown terminates the task. Celery repeats it only with `acks_late`.

        A child process may have finished during a soft shutdown. Its result then arrives later.
        """
        if not self._request.task.acks_late:
            self._delivery.if_interrupted = Report(error="stopped by a cold shutdown", final=True)
        self._is_shut_down, self._is_killed_greenlet = self._is_prefork, self._pool.is_green
        try:
            original(*args, **kwargs)
        finally:
            if self._is_killed_greenlet:
                self._delivery.release()

    def send_event(self, original: Callable[..., Any], type: str, **fields: Any) -> None:
        self._verdict = type
        original(type, **fields)

    def _on_pool_done(self, *_: object) -> None:
        if not self._delivery.has_begun:
            self._delivery.release()
        elif not self._is_killed_greenlet:
            self._report(exceptions.WorkerLostError("the task ended without a result"), "")

    def _stop_cancelled(self) -> None:
        request = self._request
        if self._delivery.is_settled or not request.time_start:
            return
        try:
            request.terminate(self._pool)
        except NotImplementedError:
            log.warning("task %s was cancelled, but this pool cannot stop a task", request.id)
        except Exception:
            log.exception("cannot terminate task %s", request.id)

    def _fail_orphan(self) -> None:
        """Ends a task without `acks_late` that a lost worker had started."""
        request = self._request
        state = None
        with contextlib.suppress(Exception):  # There may be no result backend.
            if request.task.backend.persistent:
                state = request.task.backend.get_state(request.id)
        if state == states.SUCCESS:
            self._delivery.finish(Report(SUCCEEDED))
            return
        info = _worker_lost("the worker was lost while it ran this task, which has no acks_late")
        if state in states.READY_STATES:
            self._fail(info)
            return
        request.acknowledge()
        try:
            request.on_failure(info)
        except Exception:
            log.exception("cannot record the failure of task %s", request.id)

    def _fail(self, info: Any) -> None:
        error = info.exception
        # billiard wraps an exception, in order to pickle it with its traceback.
        is_wrapped = type(error).__name__ == "ExceptionWithTraceback"
        self._report(error.exc if is_wrapped else error, str(info.traceback or ""))

    def _report(self, error: BaseException, traceback: str) -> None:
        delivery = self._delivery
        if delivery.is_settled:
            return
        if isinstance(error, (SystemExit, KeyboardInterrupt, exceptions.Terminated)):
            error = exceptions.WorkerLostError(f"the task's process exited: {error!r}")
        if isinstance(error, exceptions.WorkerLostError):
            if self._is_shut_down:
                return delivery.release()
            if output := VERDICTS.get(self._verdict):
                return delivery.finish(Report(output))
        is_crash = isinstance(error, (exceptions.WorkerLostError, exceptions.TimeLimitExceeded))
        uses_attempt = is_crash or not delivery.job._can_postpone
        if self._wants_requeue and uses_attempt and not delivery.job.retries_left:
            self._store_failure(error)  # Celery expects another delivery, and has stored nothing.
        delivery.finish_later(functools.partial(self._failure_report, error, traceback, is_crash))

    def _failure_report(self, error: BaseException, traceback: str, is_crash: bool) -> Report:
        job = self._delivery.job
        is_retry = isinstance(error, exceptions.Retry)
        cause = (getattr(error, "exc", None) or error) if is_retry else error
        text = f"{error_text(cause)}; in task {self._request.name}"
        if not is_crash and (frames := re.findall(r'File "(.*)", line (\d+)', traceback)):
            text += " at {}:{}".format(*frames[-1])
        stderr = _excerpt(traceback).encode(errors="replace")
        try:
            delay_ms = _history.retry_delay_ms(self._delivery)
        except RaftqError as failure:
            # The next attempt, if any, will find a saved retry.
            return Report(b"", stderr, f"{text}; {failure}", final=not is_retry)
        if delay_ms is not None:
            return Report(b"", stderr, text, retry_after_ms=delay_ms)
        if is_retry:
            return Report(RETRIED, stderr)
        if isinstance(error, exceptions.Ignore):
            return Report(b"ignored or replaced")
        if self._wants_requeue and not is_crash and job._can_postpone:
            delay_ms = _requeue_delay_ms(self._delivery.redeliveries)
            return Report(b"", stderr, text, retry_after_ms=delay_ms)
        return Report(b"", stderr, text, final=not self._wants_requeue)

    def _store_failure(self, error: BaseException) -> None:
        request = self._request
        try:
            body = request.message.payload
            links = body if isinstance(body, dict) else body[2]  # protocol 1 or 2
            context = Context({**request.request_dict, **(links or {})})
            request.task.backend.mark_as_failure(
                request.id, error, request=context, store_result=request.store_errors
            )
            request.send_event("task-failed", exception=repr(error))
        except Exception:
            log.exception("cannot record the failure of task %s", request.id)
