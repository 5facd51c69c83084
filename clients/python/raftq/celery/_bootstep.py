"""Connects a Celery worker's requests to the deliveries of its task channel."""

from __future__ import annotations

import contextlib
import functools
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import celery
from celery import bootsteps, signals
from celery.concurrency.base import BasePool
from celery.concurrency.thread import ApplyResult
from celery.exceptions import ImproperlyConfigured
from celery.worker.consumer.mingle import Mingle
from celery.worker.request import Request

from .._core import WORKER_SLOTS_MAX, RaftqError, Report, error_text, log
from ._channel import Channel
from ._consumer import JobConsumer
from ._history import StartRecorder
from ._intake import Delivery
from ._messages import valid_name
from ._requests import METHODS, Execution, Host

OLDEST_CELERY, NEWEST_CELERY = (5, 6), (5, 7)


def install(sender: Any, **_: object) -> None:
    """Handles `worker_init`."""
    sender.app.steps["consumer"].add(RaftqStep)
    # Celery knows by name where a new worker can ask the others for the revoked ids.
    Mingle.compatible_transports.add("raftq")


def check_celery(consumer: Any) -> None:
    """Checks for what the transport uses beyond Celery's documented interfaces."""
    used = {
        Request: (*METHODS, "acknowledged", "request_dict", "revoked", "time_start"),
        Mingle: ("compatible_transports",),
        BasePool: ("is_green", "num_processes"),
        ApplyResult(Future()): ("f",),
        consumer: ("controller", "on_decode_error", "pool", "prefetch_multiplier"),
    }
    missing = [name for owner, names in used.items() for name in names if not hasattr(owner, name)]
    version = tuple(celery.VERSION[:2])
    if version < OLDEST_CELERY or missing:
        why = f", which lacks {', '.join(missing)}" if missing else ""
        raise ImproperlyConfigured(
            f"raftq does not support Celery {celery.__version__}{why}: install Celery 5.6 or 5.7"
        )
    if version > NEWEST_CELERY:
        log.warning("raftq supports Celery 5.6 and 5.7, but this is %s", celery.__version__)


def _slots(consumer: Any, _prefetch_count: int = 0) -> int:
    """Celery's own count also changes with every ETA, which would restart the intake."""
    pool, autoscaler = consumer.pool, getattr(consumer.controller, "autoscaler", None)
    # In Celery 5.6, a green pool counts only the greenlets that are running.
    size = max(pool.num_processes, pool.limit if pool.is_green else 0)
    processes = autoscaler.max_concurrency if autoscaler else size
    return int(max(processes, 1) * consumer.prefetch_multiplier or WORKER_SLOTS_MAX)


class RaftqStep(bootsteps.StartStopStep):  # type: ignore[misc]
    """A step of the consumer's blueprint, between the task consumer's creation and its start."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, consumer: Any, **options: object) -> None:
        super().__init__(consumer, **options)
        self.enabled = consumer.conninfo.transport.driver_type == "raftq"
        self._consumer = consumer
        self._channel: Channel | None = None
        self._is_started = False
        self._recorder: StartRecorder | None = None
        # Celery gets a new channel when it reconnects, but its running tasks keep their jobs.
        self._deliveries = weakref.WeakValueDictionary[str, Delivery]()
        self._job_consumers: list[JobConsumer] = []
        if not self.enabled:
            return
        check_celery(consumer)
        consumer.conninfo.transport.broadcaster.buffers_events = True
        consumer.on_decode_error = functools.partial(self._on_undecodable, consumer.on_decode_error)
        self._receivers = {
            signals.task_received: self._on_received,
            signals.task_revoked: self._on_revoked,
            signals.task_unknown: self._on_rejected,
            signals.task_rejected: self._on_rejected,
        }

    def start(self, consumer: Any) -> None:
        channel = self._channel = consumer.task_consumer.channel
        self._is_started = True
        # A worker that never starts is never shut down, and would leave this thread behind.
        self._recorder = self._recorder or StartRecorder()
        self._host = Host(consumer.pool, self._recorder, self._free_process, self._interrupt)
        channel.jobs.hostname = consumer.hostname
        channel.jobs.on_forbidden = self._cancel_queue
        channel.slots_for = functools.partial(_slots, consumer)
        channel.basic_qos()
        # Another strategy, such as that of celery-batches, may run a revoked task.
        tasks, usual = consumer.app.tasks, celery.Task.Strategy
        channel.discards_revoked = lambda name: name in tasks and tasks[name].Strategy == usual
        channel.settle = self._settle
        channel.deliveries = self._deliveries
        self._job_consumers = [it for it in self._job_consumers if it.deliveries()] + [channel.jobs]
        for signal, receiver in self._receivers.items():
            signal.connect(receiver)

    def stop(self, consumer: Any) -> None:
        """Gives back the prefetched jobs, so that they need not wait for the running tasks."""
        self._is_started = False
        if self._channel:
            self._channel.jobs.pause()
            for delivery in self._channel.jobs.deliveries():
                if not delivery.has_begun and not delivery.is_settled:
                    with contextlib.suppress(Exception):  # The result backend may be down.
                        delivery.check_revoked()
                delivery.release_unless_begun()

    def shutdown(self, consumer: Any) -> None:
        """Runs after the pool has stopped. During an outage, results wait for one lease."""
        transport = consumer.conninfo.transport
        for jobs in self._job_consumers:
            jobs.close(transport.settings.lease_ms / 1000)
        transport.broadcaster.flush()
        if self._recorder:
            self._recorder.close()
        for signal, receiver in self._receivers.items():
            signal.disconnect(receiver)

    def info(self, consumer: Any) -> dict[str, Any]:
        """Replaces the `broker` of `inspect stats`, whose URLs contain the token."""
        broker = consumer.conninfo.info()
        urls = [f"raftq://{addr}" for addr in consumer.conninfo.transport.settings.addrs]
        broker.pop("password", None)
        return {"broker": {**broker, "hostname": urls[0], "alternates": urls}}

    def _cancel_queue(self, name: str) -> None:
        """Celery has to forget the queue too, or it would consume it again when it reconnects."""
        for queue in self._consumer.task_consumer.queues:
            if valid_name(queue.name) == name:
                self._consumer.cancel_task_queue(queue.name)

    def _delivery(self, properties: dict[str, Any] | None) -> Delivery | None:
        return self._deliveries.get((properties or {}).get("delivery_tag", ""))

    def _on_loop(self, action: Callable[[], None]) -> None:
        if self._channel:
            self._channel.transport.inbox.put(action, is_urgent=True)

    def _free_process(self) -> None:
        """Celery would do this by recursion, which overflows if many tasks in a row are skipped."""
        if semaphore := self._consumer.controller.semaphore:
            self._on_loop(semaphore.release)

    def _interrupt(self, action: Callable[[], None]) -> None:
        """The loop ends when a warm shutdown starts, and a full green pool blocks it."""
        if self._is_started and not self._consumer.pool.is_green:
            self._on_loop(action)
        else:
            action()

    def _settle(self, delivery: Delivery, action: Callable[[], None]) -> None:
        """Applies an acknowledgement or rejection only to a message that has no other outcome.

        Celery sends the signal with the reason just afterwards, so the action has to wait.
        """
        if not delivery.is_in_pool:
            self._on_loop(action)

    def _on_received(self, request: Any, **_: object) -> None:
        if delivery := self._delivery(request.message.properties):
            Execution(delivery, self._host).wrap(request)

    def _on_revoked(self, request: Any, expired: bool, **_: object) -> None:
        if not (delivery := self._delivery(request.properties)):
            return

        def cancel() -> Report:
            delivery.is_cancelled = True
            with contextlib.suppress(RaftqError):
                delivery.cluster.client.cancel([delivery.job.id])
            return Report(error="revoked", final=True)  # This counts only if the cancel failed.

        if expired:
            delivery.finish(Report(error="expired before it started", final=True))
        elif delivery.is_cancelled:  # A second cancel could hit the job after a manual retry.
            delivery.finish(Report(error="cancelled", final=True))
        else:
            delivery.finish_later(cancel)

    def _on_rejected(self, message: Any, exc: Exception | None, **signal: object) -> None:
        if delivery := self._delivery(message.properties):
            why = error_text(exc) if exc else "not a task"
            error = f"NotRegistered: {signal['name']}" if "name" in signal else why
            delivery.finish(Report(error=error, final=True))

    def _on_undecodable(self, original: Callable[..., None], message: Any, exc: Exception) -> None:
        self._on_rejected(message, exc)
        original(message, exc)
