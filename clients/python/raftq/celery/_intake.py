"""A raftq worker that runs nothing itself: it hands out deliveries, which are finished later."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable
from typing import TypeVar

from .. import _core
from .._core import HEARTBEAT, Job, RaftqError, Report, clock, heartbeat_body, report_body
from .._core._frames import _unstarted_body
from .._core._phrases import _WORKER_STOPPED
from ._cluster import Cluster, in_background
from ._messages import valid_name
from ._weak import is_collected

T = TypeVar("T")

FOREVER_S = 10**9
# How long a closing worker may take to deregister.
LEAVE_S = 15.0
# Tells the cluster that a job has started only if `StartRecorder` says so.
PREFETCH_TAG = "raftq.prefetch"


class Delivery:
    """One attempt at a job. Any thread may finish it, and only the first report counts."""

    def __init__(self, intake: Intake, job: Job) -> None:
        self.job, self.cluster, self._intake = job, intake.cluster, intake
        self._lease_s = job._lease_ms / 1000
        # The message to deliver, and how many earlier attempts may have delivered it.
        self.payload, self.redeliveries = job.payload, job.attempt - 1
        self.is_redelivered = self.redeliveries > 0
        # Whether a lost worker had already acknowledged and started the task.
        self.is_orphan = False
        # Its progress: kombu has the message, Celery has called the pool, the task may be running.
        self.is_delivered = self.is_in_pool = self.has_begun = False
        self.is_cancelled = self.is_settled = False
        # Called from another thread if the job is cancelled after `begin`.
        self.on_cancel: Callable[[], object] = bool
        # Discards the task if it is revoked, which the next worker might not know.
        self.check_revoked: Callable[[], object] = bool
        # If set, `release` sends this report instead of requeuing the job.
        self.if_interrupted: Report | None = None

    def begin(self) -> bool:
        """Returns whether the task may start. If not, the job is no longer this worker's."""
        with self._intake._changed:
            silence = clock() - self._intake._last_contact()
            if self.job._is_withdrawn or silence >= self._lease_s / 2:
                self.release()
            self.has_begun = not self.is_settled
            return self.has_begun

    def finish(self, report: Report) -> None:
        self.try_finish(report)

    def try_finish(self, report: Report) -> bool:
        """Returns whether this report is the first."""
        if is_first := self._claim():
            self._send(report)
        return is_first

    def finish_later(self, decide: Callable[[], Report]) -> None:
        """Like `finish`, for a report that takes a request to work out."""
        if self._claim():
            in_background(lambda: self._send(decide()))

    def release(self) -> None:
        """Requeues the job without using up an attempt."""
        if not self._claim():
            return
        if self.if_interrupted:
            self._send(self.if_interrupted)
        elif self.has_begun:
            self._send(Report(error=_WORKER_STOPPED.text), interrupted=True)
        else:
            self._intake.report(self, _unstarted_body(self.job.id, self.job.fence))

    def release_unless_begun(self) -> None:
        with self._intake._changed:
            if not self.has_begun:
                self.release()

    def persist(self, request: Callable[[], T]) -> T:
        """Repeats a request through an outage, for as long as the worker has the attempt."""
        while True:
            try:
                return request()
            except RaftqError as error:
                if error.is_final() or self.job._is_dropped or self._intake._is_over:
                    raise
            self._intake.is_closed.wait(_core.WORKER_PAUSE_MAX)

    def _claim(self) -> bool:
        with self._intake._changed:
            was_settled, self.is_settled = self.is_settled, True
        return not was_settled

    def _send(self, report: Report, **more: bool) -> None:
        update = report_body(self.job.id, self.job.fence, report, self.job.keep_output)
        self._intake.report(self, {**update, **more})

    def _withdrawn(self, is_cancelled: bool) -> None:
        """A task whose lease has expired keeps running, as it does with Celery's other brokers."""
        self.release_unless_begun()
        with contextlib.suppress(RaftqError):
            if not self.is_settled and not is_cancelled:
                is_cancelled = self.cluster.client.get(self.job.id)["status"] == "cancelled"
        if not self.is_settled and is_cancelled:
            self.is_cancelled = True
            self.on_cancel()


class Intake(_core.Worker):
    """Receives the jobs of fixed queues. `on_delivery` is called under a lock, so it must be quick.

    `on_exit` gets the error that ended the worker, or None if it was stopped or drained. If it is a
    `WeakCallback`, the intake closes once that has been collected.
    """

    def __init__(
        self,
        cluster: Cluster,
        hostname: str | None,
        queues: list[str],
        slots: int,
        on_delivery: Callable[[Delivery], None],
        on_exit: Callable[[Intake, Exception | None], None],
    ) -> None:
        prefix = (hostname or "kombu").replace("@", ".")
        name = valid_name(f"{prefix}-{os.urandom(4).hex()}")
        tags = [PREFETCH_TAG] if hostname else []
        super().__init__(cluster.settings.addrs, slots, tags, name, grace=FOREVER_S)
        self._beats._needs_process = hostname is not None  # Only a Celery worker runs tasks.
        self.queues = frozenset(queues)
        self._handlers = dict.fromkeys(queues, lambda _job: None)
        self.cluster, self._on_delivery, self._on_exit = cluster, on_delivery, on_exit
        self._deliveries: dict[int, Delivery] = {}  # by fence, until they are reported
        self.is_closed = threading.Event()
        self._is_abandoned = False
        in_background(self._serve)

    def deliveries(self) -> list[Delivery]:
        with self._changed:
            return list(self._deliveries.values())

    def has_assignment(self) -> bool:
        """Whether it has received a job, or the cluster has one for it."""
        body = _core.reserve_body(self.name, self._incarnation, 0, 1, 0)
        return bool(self.cluster.worker_client.call(_core.RESERVE, body)["jobs"])

    def drain(self) -> None:
        """Takes no more jobs, and exits after the last report."""
        if not self._stops:
            self.stop()

    def drain_now(self) -> None:
        """Also waits until the leader knows, so that it does not refill the next free slot."""
        self.drain()
        if self._is_registered:
            body = heartbeat_body(self.name, self._incarnation, True)
            self.cluster.worker_client.call(HEARTBEAT, body, _core.TRY_SECONDS)

    def close(self, patience_s: float) -> None:
        """Gives back the unfinished jobs. Results get `patience_s` to reach the cluster."""
        self.drain()
        has_results = any(each.is_settled for each in self.deliveries()) or any(
            update["fence"] not in self._confirming for update in list(self._reports)
        )
        for delivery in self.deliveries():
            delivery.release()
        self.is_closed.wait(patience_s if has_results else 0)
        self.stop()
        self.is_closed.wait(LEAVE_S)

    def report(self, delivery: Delivery, update: _core.Map) -> None:
        """The second half of `Worker._work`."""
        job = delivery.job
        with self._changed:
            is_release = "unstarted" in update or "interrupted" in update
            # The cluster may reject these reports, which is no reason for a warning.
            if job.fence in self._running and (is_release or delivery.is_cancelled):
                self._confirming.add(job.fence)
            del self._deliveries[job.fence]
            self._finish(job, update)

    def _serve(self) -> None:
        failure = None
        try:
            self.run()
        except Exception as error:
            failure = error
        self.is_closed.set()
        self._on_exit(self, failure)

    def _turn(self) -> bool:
        if not self._is_abandoned and is_collected(self._on_exit):
            self._is_abandoned = True
            in_background(self.close, FOREVER_S)  # Acknowledgements still outlast an outage.
        return super()._turn()

    def _wake_handler_thread(self) -> None:
        while job := self._next_job():
            self._start(job)
            delivery = self._deliveries[job.fence] = Delivery(self, job)
            # Only the cluster ends the attempt. If that was down, it adopts the attempt on return.
            job._lease_ms = FOREVER_S * 1000
            self._on_delivery(delivery)

    def _interrupt(self, jobs: list[Job], reason: Callable[[Job], str]) -> None:
        super()._interrupt(jobs, reason)
        for job in jobs:
            if job._is_withdrawn:
                # A registered worker loses a job only by a cancel.
                in_background(self._deliveries[job.fence]._withdrawn, self._is_registered)

    def _check_stuck(self) -> None:
        """Celery's time limits deal with tasks that do not end."""
