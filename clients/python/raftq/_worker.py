"""Serves an application's tasks with the protocol's `Worker`."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ._attempt import Outcome, failure, find_task, previous_results, run_attempt, without_retry
from ._context import Context
from ._core import (
    FAILED_PRECONDITION,
    Client,
    Final,
    Job,
    RaftqError,
    Report,
    RetryAfter,
    Worker,
    log,
)
from ._event_loop import EventLoop
from ._logs import FORMAT, JobLog, capturing
from ._processes import ProcessPool
from ._progress import ProgressReporter

if TYPE_CHECKING:
    from ._app import App

# The delay before a job whose inputs could not be read is tried again.
INPUTS_DELAY_S = 1.0


class TaskWorker:
    def __init__(self, app: App, queues: Sequence[str] | None, **settings: Any) -> None:
        known = sorted({task.queue for task in app.tasks.values()})
        if not known:
            raise ValueError("the application has no tasks: import the modules that define them")
        if isinstance(queues, str):
            raise TypeError(f"invalid queues {queues!r}: expected a list, not a string")
        for task in app.tasks.values():
            task._signature.check_hints()
        self._app, self._queues = app, list(dict.fromkeys(queues or known))
        self._worker = Worker(app._addresses(), **settings)
        for queue in self._queues:
            self._worker.task(queue)(self._handle)
            if queue not in known:
                log.warning("no task declares the queue %s; they use %s", queue, ", ".join(known))
        self._client = Client(app._addresses())
        self._loop = EventLoop()
        self._processes = ProcessPool(app._modules())

    def run(self) -> None:
        logging.basicConfig(level=logging.INFO, format=FORMAT)
        worker, queues = self._worker, ", ".join(self._queues)
        log.info("worker %s serves %s with %d slots", worker.name, queues, worker.slots)
        try:
            with capturing():
                worker.run()
        finally:
            self._processes.close()
            self._loop.close()
            self._client.close()
        log.info("worker %s stopped after %d attempts", worker.name, worker.finished)

    def _handle(self, job: Job) -> Report:
        progress, job_log = ProgressReporter(self._client, job), JobLog()
        job._log = job_log.contents
        context = Context(
            id=job.id.hex(),
            task=job.meta.get("task", ""),
            queue=job.queue,
            attempt=job.attempt,
            retries_left=job.retries_left,
            fence=job.fence,
            group=job.group,
            meta=job.meta,
            _is_cancelled=job.cancelled,
            _report_progress=progress.report,
        )
        try:
            outcome = self._attempt(job, context, job_log)
        finally:
            progress.close()
        if job.at_most_once:
            outcome = without_retry(outcome)
        if len(outcome.result) > job.keep_output:
            outcome = Outcome(
                error=f"the result has {len(outcome.result)} bytes, and this job keeps "
                f"{job.keep_output}: submit it with --keep-output 1MiB",
                final=True,
            )
        if outcome.error is not None:
            job_log.write(outcome.traceback or outcome.error + "\n")
            level = logging.WARNING if outcome.retry_after_ms is None else logging.INFO
            reason = outcome.traceback.rstrip() or outcome.error
            log.log(
                level, "%s, job %s, attempt %d: %s", context.task, context.id, job.attempt, reason
            )
        return Report(
            stdout=outcome.result,
            stderr=job_log.contents(),
            error=outcome.error,
            final=outcome.final,
            retry_after_ms=outcome.retry_after_ms,
            hold_group=outcome.hold_group and job.group is not None,
        )

    def _attempt(self, job: Job, context: Context, job_log: JobLog) -> Outcome:
        task = find_task(self._app, context)
        if isinstance(task, Outcome):
            return task
        try:
            previous = self._previous_results(job)
        except (Final, RetryAfter) as error:
            return failure(error)
        if task._in_process:
            return self._processes.run(task, context, job.payload, previous, job_log.write)
        return run_attempt(task, context, job.payload, previous, self._loop, job_log.write)[0]

    def _previous_results(self, job: Job) -> list[object]:
        if "task_input" not in job.meta:
            return []
        while True:
            try:
                inputs = self._client.inputs(job.id, job.fence)
                return previous_results(job.meta["task_input"], inputs)
            except RaftqError as error:
                if error.code == FAILED_PRECONDITION:
                    raise Final(f"cannot read the results of the previous step: {error}") from None
                if not job.at_most_once or error.is_final() or job.cancelled():
                    raise RetryAfter(INPUTS_DELAY_S) from error
            time.sleep(INPUTS_DELAY_S)  # The job gets no other attempt.
