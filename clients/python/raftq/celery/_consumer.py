"""Receives the jobs of one channel."""

from __future__ import annotations

import functools
import queue as queues
import threading
import time
from collections.abc import Callable

from celery.exceptions import WorkerShutdown

from .. import _core
from .._core import TRY_SECONDS, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX, RaftqError, Report, log
from . import _history, _jobs
from ._cluster import Cluster, in_background, rejection
from ._inbox import Inbox
from ._intake import Delivery, Intake
from ._weak import WeakCallback

# Stands in for kombu's unlimited prefetch count.
DEFAULT_SLOTS = 256
GET_POLL_S = 0.2
REGISTRATION_POLL_S = 0.01
UNDRAINED_S = 0.5
ONLY_TRANSIENT = "this consumer of queue %s gets only transient messages, and stored ones wait: %s"

Callback = Callable[[Delivery], bool]
Arrivals = queues.Queue["Delivery | Exception | None"]


class JobConsumer:
    """A raftq worker has fixed queues and slots. After a change, this starts a new one, and the
    previous one exits once its jobs have finished. Too many queues for one get several."""

    def __init__(self, cluster: Cluster, inbox: Inbox) -> None:
        self._cluster, self._inbox = cluster, inbox
        # Set if the jobs go to a Celery worker.
        self.hostname: str | None = None
        # Set for the replies of the `rpc://` backend, which drains only while a caller waits.
        self.is_intermittent = False
        # Stops consuming an added queue that the token does not permit.
        self.on_forbidden: Callable[[str], None] = self.remove
        # Set if the queue also gets broadcasts, for which its consumer needs no worker's token.
        self.is_optional = False
        self._slots = DEFAULT_SLOTS
        self._callbacks: dict[str, Callback] = {}  # by queue
        self._current: list[Intake] = []
        self._intakes: set[Intake] = set()
        self._permitted: set[str] = set()  # the queues of earlier registrations

    def add(self, queue: str, callback: Callback) -> None:
        self._callbacks[queue] = callback
        self._replace_intake()

    def remove(self, queue: str) -> None:
        if self._callbacks.pop(queue, None):
            self._replace_intake()
            for delivery in self.deliveries():
                if delivery.job.queue == queue and not delivery.is_delivered:
                    delivery.release()

    def has_queue(self, queue: str) -> bool:
        return queue in self._callbacks

    def is_registered(self) -> bool:
        return any(intake._was_registered for intake in self._current)

    def is_rejected(self) -> bool:
        """Waits a moment for the outcome of a registration that is in progress."""
        self._start_intake()
        deadline = time.monotonic() + TRY_SECONDS
        while not all(intake.is_closed.is_set() for intake in self._current):
            if self.is_registered() or time.monotonic() > deadline:
                return False
            time.sleep(REGISTRATION_POLL_S)
        return True

    def set_slots(self, count: int) -> None:
        slots = min(count or DEFAULT_SLOTS, WORKER_SLOTS_MAX)
        if slots != self._slots:
            self._slots = slots
            self._replace_intake()

    def deliveries(self) -> list[Delivery]:
        return [each for intake in list(self._intakes) for each in intake.deliveries()]

    def get(self, queue: str) -> Delivery | None:
        """Takes one job, if any is ready."""
        for previous in list(self._intakes):
            if previous not in self._current and not previous.deliveries():
                previous.is_closed.wait(TRY_SECONDS)  # It may be requeuing a job.
        if not _jobs.counts(self._cluster, queue)[0]:
            return None
        arrived: Arrivals = queues.Queue()
        on_exit = WeakCallback(self._on_get_exit, arrived)

        def on_delivery(delivery: Delivery) -> None:
            delivery._intake.drain()
            arrived.put(delivery)

        intake = Intake(self._cluster, None, [queue], 1, on_delivery, on_exit)
        self._intakes.add(intake)
        try:
            while True:
                try:
                    result = arrived.get(timeout=GET_POLL_S)
                except queues.Empty:
                    if _jobs.counts(self._cluster, queue)[0] or intake.has_assignment():
                        continue
                    result = None  # Another consumer was faster.
                if isinstance(result, Exception):
                    raise result
                if result is None:
                    intake.close(0)
                else:
                    intake.drain_now()
                return result
        except BaseException:
            intake.close(0)
            raise

    def _on_get_exit(self, arrived: Arrivals, intake: Intake, error: Exception | None) -> None:
        self._intakes.discard(intake)
        arrived.put(error)

    def pause(self) -> None:
        """Stops consuming every queue."""
        self._callbacks.clear()
        self._replace_intake()

    def close(self, patience_s: float) -> None:
        self.pause()
        for intake in list(self._intakes):
            intake.close(patience_s)

    def _replace_intake(self) -> None:
        """The new one starts at the next drain, so that several changes need only one."""
        for intake in self._current:
            intake.drain()
            self._permitted.update(intake.queues if intake._is_registered else ())
        self._current = []
        if self._callbacks:
            self._inbox.put(self._start_intake, is_urgent=True)

    def _start_intake(self) -> None:
        names = [] if self._current else list(self._callbacks)
        receive: Callable[[Delivery], None] = self._receive
        on_exit: Callable[[Intake, Exception | None], None] = self._on_exit
        if not self.hostname:  # A Celery worker's intakes outlive its channel.
            receive, on_exit = WeakCallback(receive), WeakCallback(on_exit)
        for start in range(0, len(names), WORKER_QUEUES_MAX):
            some, slots = names[start : start + WORKER_QUEUES_MAX], self._slots
            intake = Intake(self._cluster, self.hostname, some, slots, receive, on_exit)
            self._current.append(intake)
            self._intakes.add(intake)
            if self.is_intermittent and not self.hostname:
                in_background(self._suspend_when_undrained, intake)

    def _suspend_when_undrained(self, intake: Intake) -> None:
        """Otherwise a thread that no longer waits for results would withhold them for ever."""
        while not intake.is_closed.wait(UNDRAINED_S):
            probe = threading.Event()
            self._inbox.put(probe.set, is_urgent=True)
            if not probe.wait(UNDRAINED_S):
                self._inbox.put(self._replace_intake, is_urgent=True)
                intake.close(TRY_SECONDS)

    def _receive(self, delivery: Delivery) -> None:
        if delivery.job.has_checkpoints:
            in_background(self._restore, delivery)
        else:
            self._inbox.put(functools.partial(self._deliver, delivery))

    def _restore(self, delivery: Delivery) -> None:
        try:
            _history.restore(delivery)
        except Exception as error:
            log.warning("cannot read the history of job %s: %s", delivery.job.id.hex(), error)
            delivery.finish(Report(error=f"cannot read its history: {error}"))
        self._inbox.put(functools.partial(self._deliver, delivery))  # It skips a finished one.

    def _deliver(self, delivery: Delivery) -> bool:
        callback = self._callbacks.get(delivery.job.queue)
        if callback and not delivery.is_settled:
            return callback(delivery)
        delivery.release()
        return False

    def _on_exit(self, intake: Intake, error: Exception | None) -> None:
        def end_consumer() -> None:
            self._intakes.discard(intake)
            if intake not in self._current:
                return
            self._current.remove(intake)
            if self.is_optional:
                log.warning(ONLY_TRANSIENT, *intake.queues, error or "its worker was drained")
                return self.pause()
            if not isinstance(error, RaftqError):
                raise error or WorkerShutdown(0)  # after `raftq worker drain`
            added = intake.queues - self._permitted
            if not (error.code == _core.PERMISSION_DENIED and self._permitted and added):
                raise rejection(error) from error
            # One mistyped `add_consumer` must not stop every worker.
            named = added & set(str(error).split()[-1:])  # The error ends with the queue.
            for queue in sorted(named or added):
                log.error("cannot consume %s: %s", queue, error)
                self.on_forbidden(queue)

        self._inbox.put(end_consumer, is_urgent=True)
