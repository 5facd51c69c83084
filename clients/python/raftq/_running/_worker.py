"""Serves an application's tasks with the protocol's `Worker`."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from sys import modules
from typing import Any

from .._cluster._checkpoints import FIRST_TIMEOUT_S, ClusterStore
from .._cluster._save_pipeline import ROUNDS_MAX, SavePipeline
from .._core import (
    FAILED_PRECONDITION,
    TURN_SECONDS,
    Client,
    Final,
    Job,
    Map,
    RaftqError,
    Report,
    RetryAfter,
    Worker,
    clock,
    log,
)
from .._core._phrases import _OTHER_APPLICATION
from .._job._context import Context
from .._job._event_loop import CANCEL_CHECK_S, EventLoop
from .._job._query_thread import close_connections
from .._meta import ORIGIN, RELAY_TASK, SHARED_QUEUE, owner_of, visible
from .._tasks._apply import check_applied
from .._tasks._registry import Registry
from ._attempt import (
    Outcome,
    conclude,
    declined,
    find_task,
    is_waiting,
    limit_delay,
    read_inputs,
    relay,
    release,
    run_attempt,
)
from ._grant import gpu_warning
from ._live_logs import LiveLogs
from ._logs import FORMAT, JobLog, capturing
from ._neighbours import Neighbours, with_label
from ._processes import ProcessPool, is_worker_stopping
from ._progress import ProgressReporter
from ._sentry import attempt_scope

# The delay before a job whose inputs could not be read is tried again.
INPUTS_DELAY_S = 1.0

# The mean delay before a job that another application's worker should run is offered again. It
# grows with the attempts, so that the job's 1,000 delays outlast hours without such a worker.
NEIGHBOUR_DELAY_MS = 500
NEIGHBOUR_ATTEMPTS_PER_DELAY = 20


class _Worker(Worker):
    def __init__(self, app: Registry, **settings: Any) -> None:
        super().__init__(app._addresses(), **settings)
        self._app, self._is_checked = app, False
        self.live_logs = LiveLogs(self)

    def _start_poller(self, leader: str | None) -> None:
        super()._start_poller(leader)
        self.live_logs.follow(leader)

    def _attend(self, client: Client) -> None:
        """Registers only after the check of the declarations, so that no job precedes it."""
        if self._is_checked:
            return super()._attend(client)
        with self._changed:
            if self._stops or self._fault or clock() < self._due:
                self._changed.wait(TURN_SECONDS)
                return
        try:
            check_applied(self._app, client, self._handlers)
            self._is_checked = True
        except RaftqError as error:
            with self._changed:
                if error.is_final():
                    self._fault = error
                else:
                    self._not_answered(error)

    def return_unstarted(self, job: Job, delay_ms: int) -> None:
        """Requeues a job without using an attempt. The cluster offers it again at once, so the
        delay passes here."""
        deadline = time.monotonic() + delay_ms / 1000
        with job._untimed():
            while time.monotonic() < deadline and not self._stops and not job.cancelled():
                time.sleep(CANCEL_CHECK_S)
        with self._changed:
            if self._running.pop(job.fence, None) or self._stopping.pop(job.fence, None):
                job._is_dropped, job._reason = True, "its worker did not start it"
                self._give_back(job)
                self._show_timeouts()

    def _run_handlers(self) -> None:
        """Django keeps a connection for each thread, and only the garbage collector would close
        that of a thread that has exited."""
        try:
            super()._run_handlers()
        finally:
            close_connections()


class TaskWorker:
    def __init__(self, app: Registry, queues: Sequence[str] | None, **settings: Any) -> None:
        known = sorted(app._queues())
        if not known:
            raise ValueError("the application has no tasks: import the modules that define them")
        if isinstance(queues, str):
            raise TypeError(f"invalid queues {queues!r}: expected a list, not a string")
        if queues is not None and not queues:
            raise ValueError("`queues` is empty: name a queue, or leave it out to serve all")
        log.disabled = False  # `dictConfig` disables the loggers that exist before it.
        self._app, self._queues = app, list(dict.fromkeys(queues or known))
        for task in app.tasks.values():
            task._signature.check_hints()
        tags = settings.pop("tags", ())
        label = app._identity.label if SHARED_QUEUE in self._queues else ""
        self._worker = _Worker(app, tags=with_label(tags, label), **settings)
        for queue in self._queues:
            self._worker.task(queue)(self._handle)
            if queue not in known:
                log.warning("no task declares the queue %s; they use %s", queue, ", ".join(known))
        self._client = self._worker._client()
        self._saves = SavePipeline(self._client, FIRST_TIMEOUT_S, ROUNDS_MAX)
        self._neighbours = Neighbours(app, tags)
        self._own_origin = f"python {app._identity.label} "
        self._loop = EventLoop()
        self._processes = ProcessPool(app, self._worker.resources)
        if warning := gpu_warning(self._worker.resources):
            log.warning("%s", warning)

    def run(self) -> None:
        logging.basicConfig(level=logging.INFO, format=FORMAT)
        app, worker, queues = self._app, self._worker, ", ".join(self._queues)
        with app._process_hooks.around(app):
            log.info("worker %s serves %s with %d slots", worker.name, queues, worker.slots)
            try:
                if any(t._in_process and t.queue in self._queues for t in app.tasks.values()):
                    self._processes.start_spare()
                with capturing():
                    worker.run()
            finally:
                self._processes.close()
                self._loop.close()
                self._client.close()
        log.info("worker %s stopped after %d attempts", worker.name, worker.finished)

    def _handle(self, job: Job) -> Report:
        job_log, live_logs = JobLog(), self._worker.live_logs
        job._log = job_log.contents
        live_logs.add(job, job_log)
        try:
            if "sentry_sdk" not in modules:
                return self._run_job(job, job_log)
            with attempt_scope():
                return self._run_job(job, job_log)
        finally:
            live_logs.end(job)

    def _run_job(self, job: Job, job_log: JobLog) -> Report:
        progress = ProgressReporter(self._client, job)
        context = self._context_of(job, progress)
        try:
            outcome, error = self._attempt(job, context, job_log)
        finally:
            progress.close(self._may_read_progress)
        if job._is_undisturbed != context._is_undisturbed:  # The task or a request has learned.
            job._is_undisturbed = context._is_undisturbed = False
        if outcome.is_unstarted and (job.at_most_once or outcome.error is None):
            self._worker.return_unstarted(job, outcome.retry_after_ms or 0)
        elif outcome.retry_after_ms is not None:
            outcome = limit_delay(context, outcome, job.at_most_once)
        if len(outcome.result) > job.keep_output:
            outcome = Outcome(
                error=f"the result has {len(outcome.result)} bytes, and this job keeps "
                f"{job.keep_output}: submit it with --keep-output 1MiB",
                final=True,
            )
        if is_waiting(context, outcome):
            job_log.write(outcome.traceback)
        elif outcome.error is not None:
            job_log.write(outcome.traceback or outcome.error + "\n")
        if outcome.error is not None or self._app._after_hooks:
            conclude(self._app, context, outcome, error)
        if error is not None:
            release(error)
            del error  # The frames of its cause lead back to this one.
        report = Report(
            stdout=outcome.result,
            stderr=job_log.contents(),
            error=outcome.error,
            final=outcome.final,
            retry_after_ms=outcome.retry_after_ms,
            hold_group=outcome.hold_group and job.group is not None,
        )
        report._counts = outcome.counts
        return report

    def _context_of(self, job: Job, progress: ProgressReporter) -> Context:
        """The constructor would store every default. Here the other private fields keep those
        of the class, so they must be immutable."""
        context = object.__new__(Context)
        context.id = job.id.hex()
        context.task = job.meta.get("task", "")
        context.queue = job.queue
        context.attempt = job.attempt
        context.retries_left = job.retries_left
        context.fence = job.fence
        context.group = job.group
        context.meta = visible(job.meta)
        context.failure = None
        context.slots = job.slots
        context.resources = job.resources
        context._is_over = job._is_over
        context._report_progress = progress.report
        context._timeout_error = job._timeout_error
        context._payload = job.payload
        context._stored_meta = job.meta
        context._can_postpone = job._can_postpone
        context._retries = job.retries
        context._at_most_once = job.at_most_once
        context._store = ClusterStore(self._client, job, self._saves)
        context._kill_after = job._kill_after
        context._is_stopping = job._is_stopping
        context._is_overdue = job._is_overdue
        context._note_steps = job._note_steps
        context._keep_outcome = job._keep_outcome
        context._is_undisturbed = job._is_undisturbed
        return context

    def _may_read_progress(self) -> bool:
        """Whether a hook of the application runs between a task and its report."""
        return any(getattr(it, "__module__", "") != "raftq.django" for it in self._app._after_hooks)

    def _attempt(
        self, job: Job, context: Context, job_log: JobLog
    ) -> tuple[Outcome, BaseException | None]:
        if context.task == RELAY_TASK:
            return relay(context, lambda: self._inputs(job)), None
        task = find_task(self._app, context)
        if isinstance(task, Outcome):
            return task, None
        if job.queue == SHARED_QUEUE and not job.meta.get(ORIGIN, "").startswith(self._own_origin):
            label, implementation = owner_of(job.meta)
            if self._neighbours.should_leave(task, label, implementation):
                error = f"{_OTHER_APPLICATION} ({label}): give each its own queue"
                factor = max(1, job.attempt // NEIGHBOUR_ATTEMPTS_PER_DELAY)
                return declined(error, NEIGHBOUR_DELAY_MS * factor), None
        previous = read_inputs(context, lambda: self._inputs(job))
        # A job that has not waited for inputs has just been started, before the stop.
        has_waited = previous != [] or context.failure is not None
        if has_waited and is_worker_stopping(job) and not job._timeout_error():
            return Outcome(is_unstarted=True), None
        if isinstance(previous, Outcome):
            return previous, None
        if not task._in_process:
            return run_attempt(task, context, previous, self._loop, job_log.write)
        return self._processes.run(task, context, previous, job_log.write, job), None

    def _inputs(self, job: Job) -> list[Map]:
        while True:
            try:
                return list(self._client.inputs(job.id, job.fence))
            except RaftqError as error:
                if error.code == FAILED_PRECONDITION:
                    raise Final(f"cannot read the results of the previous step: {error}") from None
                is_over = job.cancelled() or is_worker_stopping(job)
                if not job.at_most_once or error.is_final() or is_over:
                    raise RetryAfter(INPUTS_DELAY_S) from error
            time.sleep(INPUTS_DELAY_S)  # The job gets no other attempt.
