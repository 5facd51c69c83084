"""kombu's channel interface, on top of jobs and broadcasts."""

from __future__ import annotations

import functools
import os
import threading
import time
import uuid
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from amqp.protocol import queue_declare_ok_t
from celery.worker.state import revoked
from kombu.exceptions import ChannelError, OperationalError
from kombu.transport.base import StdChannel
from kombu.utils import json

from .._core import Report, _warn
from . import _history, _jobs, _retries, _routing
from ._broadcasts import ANNOUNCES, BROADCASTS, EVENTS, REPLIES
from ._cluster import Cluster, kombu_errors
from ._consumer import JobConsumer
from ._intake import Delivery
from ._messages import (
    NONCE,
    REVOKED,
    Envelope,
    decoded_body,
    publication,
    task_fields,
    to_message,
    valid_name,
)
from ._renewal import NOT_RENEWED, Renewal
from ._routing import Binding
from ._weak import WeakCallback

if TYPE_CHECKING:
    from ._transport import Transport

TRANSIENT = 1  # a delivery mode
# The key of a broadcast that lists the queues that got its message as a job.
QUEUED = "queued"
UNDRAINED_BROADCASTS_MAX = 10_000
CLOSE_S = 5.0
# How long a caller waits for a large reply that has been announced.
ANNOUNCED_S = 30.0
NOT_DURABLE = (
    "queue {} is not durable, because exchange {} is a fanout: each running consumer gets every "
    "message, and none is stored. Use a topic exchange, or set auto_delete"
)
NOT_STORED = "only publishers that declare a queue may use its bindings, since storing them failed"
NOT_REVOKED = "a revoked retry may run after its workers restart, since cancelling it failed"
NOT_ROUTED = "only running no_ack consumers get a transient message, since reading bindings failed"

Callback = Callable[[Any], object]


def _feed(exchange: str, kind: str | None) -> str | None:
    """Returns the queue that carries an exchange's messages, if they are all broadcasts."""
    if exchange.endswith(".pidbox") and exchange.startswith("reply."):
        return REPLIES
    if exchange.endswith(".pidbox") or kind == "fanout":
        return BROADCASTS
    return None


def _is_events(exchange: str, kind: str | None) -> bool:
    return kind == "topic" and _routing.is_event_exchange(exchange)


class _Subscription:
    """The broadcasts of one kombu queue."""

    def __init__(self, channel: Channel, bindings: set[Binding], feeds: set[str]) -> None:
        self.callback: Callback | None = None
        self._channel, self._bindings, self._feeds = channel, frozenset(bindings), feeds
        self._inbox = channel.transport.inbox
        self._room = threading.Semaphore(UNDRAINED_BROADCASTS_MAX)
        self._listener = WeakCallback(self._receive)
        for feed in feeds:
            channel.transport.broadcaster.subscribe(feed, self._listener)

    def close(self) -> None:
        self.callback = None
        if REPLIES in self._feeds:
            self._inbox.expected.clear()
        for feed in self._feeds:
            self._channel.transport.broadcaster.unsubscribe(feed, self._listener)

    def _receive(self, envelope: Envelope) -> None:
        properties = envelope.get(ANNOUNCES) or envelope["properties"]
        route, nonce = properties["delivery_info"], properties.get(NONCE, "")
        exchange, key = route["exchange"], route["routing_key"]
        queues = {it.queue for it in self._bindings if it.exchange == exchange and it.matches(key)}
        if all(it in envelope.get(QUEUED, ()) and self._channel.takes_jobs(it) for it in queues):
            return
        if ANNOUNCES in envelope:
            self._inbox.expected[nonce] = time.monotonic() + ANNOUNCED_S
        elif self._room.acquire(blocking=False):
            message = to_message(envelope, self._channel, str(uuid.uuid4()))
            self._inbox.put(functools.partial(self._deliver, message, nonce), is_urgent=True)
        else:
            _warn("celery inbox", "dropping broadcasts, because their consumer is too slow")

    def _deliver(self, message: Any, nonce: str) -> bool:
        self._room.release()
        self._inbox.expected.pop(nonce, None)
        if callback := self.callback:
            callback(message)
        return callback is not None


class Channel(StdChannel):  # type: ignore[misc]
    """A channel. Like kombu's own channels, it belongs to one thread at a time."""

    def __init__(self, transport: Transport, channel_id: int) -> None:
        self.transport, self.channel_id = transport, channel_id
        self.connection: Transport | None = transport  # None once closed, as kombu expects
        self._router = transport.router
        self._consumers: dict[str, str] = {}  # the queue of each consumer tag
        self._subscriptions: dict[str, _Subscription] = {}  # by queue
        self._jobs: JobConsumer | None = None
        self._optional_jobs: dict[str, JobConsumer] = {}  # by queue
        self._renewals: dict[str, Renewal] = {}  # by queue
        # By delivery tag. The intake keeps a delivery alive until it is reported.
        self.deliveries: weakref.WeakValueDictionary[str, Delivery] = weakref.WeakValueDictionary()
        # A Celery worker replaces these.
        self.slots_for: Callable[[int], int] = int
        self.discards_revoked: Callable[[str], bool] = lambda _task: False
        self.settle: Callable[[Delivery, Callable[[], None]], None] = lambda _, action: action()

    @property
    def closed(self) -> bool:
        return self.connection is None

    @property
    def jobs(self) -> JobConsumer:
        self._jobs = self._jobs or JobConsumer(self.transport.cluster, self.transport.inbox)
        return self._jobs

    def close(self) -> None:
        if self.closed:
            return
        self.connection = None
        self.transport.channels.remove(self)
        if self.transport.pid == os.getpid():  # A forked child leaves its parent's jobs alone.
            for queue in {*self._subscriptions, *self._optional_jobs, *self._renewals}:
                self._stop_listening(queue)
            if self._jobs and self._jobs.hostname:  # The worker's step closes them.
                self._jobs.pause()
            elif self._jobs:
                self._jobs.close(CLOSE_S)

    # Declarations. Queues need none, because a job creates its queue.

    def exchange_declare(self, exchange: str, type: str | None = None, **options: Any) -> None:
        if (type or "direct") not in _routing.TYPES:
            raise ChannelError(f"raftq has no {type} exchanges: use direct, topic or fanout")
        if not options.get("passive"):
            self._router.types[exchange] = type or "direct"

    def exchange_delete(self, exchange: str, **_: object) -> None:
        self._router.types.pop(exchange, None)

    @kombu_errors()
    def queue_declare(self, queue: str = "", passive: bool = False, **options: Any) -> Any:
        queue = queue or f"amq.gen-{uuid.uuid4()}"
        # Celery declares a temporary queue for every command, and ignores the count.
        if not passive and options.get("auto_delete"):
            self.transport.temporary_queues.add(queue)
            return queue_declare_ok_t(queue, 0, 0)
        _, pending = _jobs.counts(self.transport.cluster, valid_name(queue))
        return queue_declare_ok_t(queue, pending, 0)

    @kombu_errors()
    def queue_bind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        bindings = self._router.bindings.setdefault(queue, set())
        bindings.add(binding := self._router.binding(queue, exchange, routing_key))
        if binding.is_fanout() and queue not in self.transport.temporary_queues:
            _warn(f"celery fanout {queue}", NOT_DURABLE.format(queue, exchange))
        if _feed(exchange, None) == REPLIES and queue not in self._subscriptions:
            # Celery sends a command before it starts to consume the replies.
            self._subscriptions[queue] = _Subscription(self, bindings, {REPLIES})
        self._store_declared(queue, {binding})
        for channel in list(self.transport.channels):
            if renewal := channel._renewals.get(queue):
                renewal.start()

    def _store_declared(
        self, queue: str, bindings: set[Binding], has_acks: bool = False, is_renewal: bool = False
    ) -> bool:
        """Returns False after a failure, which only warns: a consumer has to start on a full
        cluster too, in order to drain it."""
        is_temporary = is_renewal or queue in self.transport.temporary_queues
        loss, try_to = NOT_RENEWED if is_renewal else NOT_STORED, self.transport.cluster.try_to

        def store(binding: Binding, cluster: Cluster) -> bool:
            is_acknowledged = has_acks and binding.type == "topic"
            self._router.store_declared(cluster, binding, is_temporary, is_acknowledged)
            return True

        results = [
            try_to(functools.partial(store, it), loss, not is_renewal)
            for it in bindings
            if not _feed(it.exchange, it.type) and not _is_events(it.exchange, it.type)
        ]
        return all(results)

    @kombu_errors()
    def queue_unbind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        binding = self._router.binding(queue, exchange, routing_key)
        self._router.unbind(self.transport.cluster, binding)

    @kombu_errors()
    def queue_purge(self, queue: str, **_: object) -> int:
        return _jobs.purge(self.transport.cluster, valid_name(queue))

    @kombu_errors()
    def queue_delete(self, queue: str, if_empty: bool = False, **_: object) -> int:
        if if_empty and _jobs.counts(self.transport.cluster, valid_name(queue))[1]:
            return 0
        for binding in list(self._router.bindings.get(queue, ())):
            self._router.unbind(self.transport.cluster, binding)
        self.after_reply_message_received(queue)
        return _jobs.purge(self.transport.cluster, valid_name(queue))

    def after_reply_message_received(self, queue: str) -> None:
        self._router.bindings.pop(queue, None)
        self.transport.temporary_queues.discard(queue)
        self._stop_listening(queue)

    # Publishing.

    def prepare_message(
        self,
        body: str | bytes,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> Envelope:
        properties = {} if properties is None else properties
        properties.setdefault("priority", priority or 0)
        return {
            "body": body,
            "headers": headers or {},
            "properties": properties,
            "content-type": content_type,
            "content-encoding": content_encoding,
        }

    @kombu_errors()
    def basic_publish(
        self, message: Envelope, exchange: str = "", routing_key: str = "", **_: object
    ) -> None:
        exchange, key = exchange or "", routing_key or ""
        with publication(message, exchange, key) as copy:
            self._publish(copy, exchange, key)

    def _publish(self, message: Envelope, exchange: str, key: str) -> None:
        cluster, properties = self.transport.cluster, message["properties"]
        if not exchange:
            _jobs.publish(cluster, valid_name(key), message)
            return
        kind, broadcast = self._router.types.get(exchange), self.transport.broadcaster.publish
        if feed := _feed(exchange, kind):
            is_control = exchange.endswith(".pidbox")
            is_command = feed == BROADCASTS and is_control
            ids = _jobs.revoked_ids(decoded_body(message)) if is_command else []
            unreached = _jobs.revoke(cluster, ids)
            broadcast(feed, message, is_control)
            if unreached:  # The scan must not delay the command, which may terminate a task.
                revoke = functools.partial(_jobs.revoke_spares, task_ids=unreached)
                cluster.try_to(revoke, NOT_REVOKED, is_brief=False)
            return None
        is_task = bool(task_fields(message))
        is_event = not is_task and _is_events(exchange, kind)
        if kind == "topic" and properties.get("delivery_mode") == TRANSIENT and not is_task:
            # Consumers with `no_ack` rely on this broadcast, which needs no token for their queue.
            route = functools.partial(self._router.route_transient, exchange=exchange, key=key)
            is_brief = self.transport.broadcaster.buffers_events  # Otherwise both await an outage.
            found = None if is_event else cluster.try_to(route, NOT_ROUTED, is_brief)
            queued = self._publish_copies(message, {it.queue for it in found or ()})
            if queued:  # Its size has been checked, and the list must not count against the limit.
                return broadcast(EVENTS, {**message, QUEUED: queued}, True)
            return broadcast(EVENTS, message, is_event)
        bindings, others = self._router.route(cluster, exchange, key, is_task)
        if any(binding.type == "fanout" for binding in bindings):
            broadcast(BROADCASTS, message, False)
        elif others and not bindings and not is_task:  # A rejected copy only logs a warning.
            self._publish_copies(message, {binding.queue for binding in others}, is_brief=False)
        elif queues := {binding.queue for binding in bindings or others}:
            for queue in sorted(queues):
                _jobs.publish(cluster, valid_name(queue), message)
            extra = {binding.queue for binding in others}
            implied = self._router.binding(key, exchange, key)
            if not is_task and implied.is_implied() and key not in queues:
                has_workers = functools.partial(_jobs.has_workers, queue=valid_name(key))
                if cluster.try_to(has_workers, f"queue {key} may miss messages"):
                    extra.add(key)
            self._publish_copies(message, extra - queues)
        elif is_event:
            cluster.try_to(lambda _: broadcast(EVENTS, message, True), "an event is lost", False)
        elif is_task:  # AMQP drops a message without a route, but a task is valuable.
            raise OperationalError(
                f"no queue is bound to exchange {exchange!r} with routing key {key!r}: "
                "name the task's queue, or start a worker that consumes it"
            )

    def _publish_copies(
        self, message: Envelope, queues: set[str], is_brief: bool = True
    ) -> list[str]:
        """Returns those that got it. The publisher may not know them, so a failure only warns."""

        def publish(queue: str, cluster: Cluster) -> None:
            _jobs.publish(cluster, valid_name(queue), message)
            queued.append(queue)

        queued: list[str] = []
        for queue in sorted(queues):
            loss = f"queue {queue} misses messages"
            self.transport.cluster.try_to(functools.partial(publish, queue), loss, is_brief)
        return queued

    # Consuming.

    def basic_qos(self, _size: int = 0, prefetch_count: int = 0, *_: object, **__: object) -> None:
        self.jobs.set_slots(self.slots_for(prefetch_count))

    @kombu_errors()
    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callback, consumer_tag: str, **_: object
    ) -> str:
        bindings = self._router.bindings.get(queue, set())
        feeds = {it: _feed(it.exchange, it.type) for it in bindings}
        if no_ack:
            feeds.update({it: EVENTS for it in bindings if it.type == "topic" and not feeds[it]})
        events = {it for it in bindings if _is_events(it.exchange, it.type)}
        is_durable = queue not in self.transport.temporary_queues
        for binding, feed in feeds.items():
            if binding.is_fanout() or is_durable and not feed:
                self._router.store_consumed(self.transport.cluster, binding)
        if names := {feed for feed in feeds.values() if feed} | ({EVENTS} if events else set()):
            if queue not in self._subscriptions:
                self._subscriptions[queue] = _Subscription(self, bindings, names)
            self._subscriptions[queue].callback = callback
        jobs = None
        if not feeds or None in feeds.values():
            jobs = self.jobs
        elif any(feeds[it] == EVENTS for it in bindings - events):
            jobs = JobConsumer(self.transport.cluster, self.transport.inbox)
            jobs = self._optional_jobs.setdefault(queue, jobs)
            jobs.is_optional = True
        if jobs and not is_durable and queue not in self._renewals:
            is_stored = self._store_declared(queue, bindings, not no_ack)
            self._renewals[queue] = Renewal(self._renew, queue, not no_ack)
            if bindings:  # Otherwise `queue_bind` starts it. A reply queue never needs the thread.
                self._renewals[queue].start(is_stored)
        if jobs:
            jobs.is_intermittent |= no_ack and not is_durable
            jobs.add(valid_name(queue), functools.partial(self._deliver, callback, no_ack))
        self._consumers[consumer_tag] = queue
        return consumer_tag

    def takes_jobs(self, queue: str) -> bool:
        jobs = self._optional_jobs.get(queue)
        return jobs is None or jobs.has_queues()

    def _renew(self, queue: str, has_acks: bool) -> bool:
        bindings = set(self._router.bindings.get(queue, ()))
        return self._store_declared(queue, bindings, has_acks, is_renewal=True)

    def basic_cancel(self, consumer_tag: str, **_: object) -> None:
        queue = self._consumers.pop(consumer_tag, None)
        if queue is None or self.closed or self.transport.pid != os.getpid():
            return
        self._stop_listening(queue)
        if self._jobs:
            self._jobs.remove(valid_name(queue))

    def _stop_listening(self, queue: str) -> None:
        if subscription := self._subscriptions.pop(queue, None):
            subscription.close()
        if renewal := self._renewals.pop(queue, None):
            renewal.stop()
        if jobs := self._optional_jobs.pop(queue, None):
            jobs.close(CLOSE_S)

    @kombu_errors()
    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Any:
        if queue in self.transport.temporary_queues:  # This renews them.
            self._store_declared(queue, self._router.bindings.get(queue, set()))
        messages: list[Any] = []
        while not messages and (delivery := self.jobs.get(valid_name(queue))):
            self._deliver(messages.append, no_ack, delivery)
        return messages[0] if messages else None

    def message_to_python(self, message: Any) -> Any:
        return message

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if multiple:
            raise ChannelError("raftq acknowledges one message at a time")
        if delivery := self.deliveries.get(delivery_tag):
            self.settle(delivery, functools.partial(delivery.finish, Report()))

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if delivery := self.deliveries.get(delivery_tag):
            fail = functools.partial(delivery.finish, Report(error="rejected", final=True))
            self.settle(delivery, delivery.release if requeue else fail)

    def basic_recover(self, requeue: bool = False) -> None:
        for delivery in list(self.deliveries.values()):
            delivery.release_unless_begun()

    def _deliver(self, callback: Callback, no_ack: bool, delivery: Delivery) -> bool:
        job, tag = delivery.job, str(delivery.job.fence)
        attempt = {"job": job.id.hex(), "fence": job.fence, "queue": job.queue}
        try:
            envelope = json.loads(delivery.payload)
            message = to_message(envelope, self, tag)
        except Exception as error:
            delivery.finish(Report(error=f"not a kombu message: {error!r}", final=True))
            return False
        message.properties[_retries.ATTEMPT] = {**attempt, "can_postpone": job._can_postpone}
        message.delivery_info["redelivered"] = delivery.is_redelivered
        if _retries.stored_delay_ms(envelope) > _history.SKEW_MS:
            message.headers["eta"] = None  # The cluster decides, as after `raftq run-now`.
        if REVOKED in job.meta:
            if not self.discards_revoked(job.meta["task"]):
                delivery.finish(Report(b"revoked"))
                return False
            revoked.add(message.headers["id"])
        delivery.is_delivered = True
        if not no_ack:
            self.deliveries[tag] = delivery
        elif not delivery.try_finish(Report()):  # Another thread has just requeued it.
            return False
        callback(message)
        return True
