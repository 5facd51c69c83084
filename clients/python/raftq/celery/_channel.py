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
from kombu.transport.base import StdChannel, to_rabbitmq_queue_arguments
from kombu.utils import json

from .._core import PERMISSION_DENIED, Refused, Report, _warn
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
from ._routing import Binding, BindingsDenied, Routes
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
NOT_STORED = "an auto_delete queue may miss messages, since storing its bindings failed"
NOT_REVOKED = "a revoked retry may run after its workers restart, since cancelling it failed"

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


def _is_stored(binding: Binding) -> bool:
    """Broadcasts and events are never queued, so publishers need not know their bindings."""
    exchange, kind = binding.exchange, binding.type
    return not _feed(exchange, kind) and not _is_events(exchange, kind)


class _Subscription:
    """The broadcasts of one kombu queue."""

    def __init__(self, channel: Channel, queue: str) -> None:
        self.callback: Callback | None = None
        self._channel, self._queue = channel, queue
        self._bindings: frozenset[Binding] = frozenset()
        self._feeds: set[str] = set()
        self._inbox = channel.transport.inbox
        self._room = threading.Semaphore(UNDRAINED_BROADCASTS_MAX)
        self._listener = WeakCallback(self._receive)

    def follow(self, bindings: set[Binding], feeds: set[str]) -> None:
        self._bindings = frozenset(bindings)
        for feed in feeds - self._feeds:
            self._channel.transport.broadcaster.subscribe(feed, self._listener)
            self._feeds.add(feed)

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
        if not any(it.exchange == exchange and it.matches(key) for it in self._bindings):
            return
        jobs = None  # the consumer that gets this message as a job, unless it is rejected
        if self._queue in envelope.get(QUEUED, ()):
            jobs = self._channel.optional_jobs.get(self._queue)
            if jobs is None or jobs.is_registered():
                return
        if ANNOUNCES in envelope:
            self._inbox.expected[nonce] = time.monotonic() + ANNOUNCED_S
        elif self._room.acquire(blocking=False):
            message = to_message(envelope, self._channel, str(uuid.uuid4()))
            self._inbox.put(functools.partial(self._deliver, message, nonce, jobs), is_urgent=True)
        else:
            _warn("celery inbox", "dropping broadcasts, because their consumer is too slow")

    def _deliver(self, message: Any, nonce: str, jobs: JobConsumer | None) -> bool:
        self._room.release()
        self._inbox.expected.pop(nonce, None)
        if jobs and not jobs.is_rejected():
            return False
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
        self._callbacks: dict[str, tuple[Callback, bool]] = {}  # by queue, with `no_ack`
        self._subscriptions: dict[str, _Subscription] = {}  # by queue
        self._jobs: JobConsumer | None = None
        self.optional_jobs: dict[str, JobConsumer] = {}  # by queue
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
            for queue in {*self._subscriptions, *self.optional_jobs, *self._renewals}:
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

    def prepare_queue_arguments(self, arguments: Any, expires: Any = None, **_: object) -> Any:
        return to_rabbitmq_queue_arguments(arguments, expires=expires)

    @kombu_errors()
    def queue_declare(self, queue: str = "", passive: bool = False, **options: Any) -> Any:
        queue = queue or f"amq.gen-{uuid.uuid4()}"
        # Celery declares a temporary queue for every command, and ignores the count.
        if not passive and options.get("auto_delete"):
            self.transport.temporary_queues.add(queue)
            return queue_declare_ok_t(queue, 0, 0)
        if not passive:
            self.transport.transient_queues.discard(queue)
            if not options.get("durable", True) or "x-expires" in (options.get("arguments") or ()):
                self.transport.transient_queues.add(queue)
        _, pending = _jobs.counts(self.transport.cluster, valid_name(queue))
        return queue_declare_ok_t(queue, pending, 0)

    @kombu_errors()
    def queue_bind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        binding = self._router.binding(queue, exchange, routing_key)
        if queue in self.transport.temporary_queues:
            self._store_temporary({binding})
        elif _is_stored(binding):
            self._store_lasting(binding)
        elif binding.is_fanout():
            _warn(f"celery fanout {queue}", NOT_DURABLE.format(queue, exchange))
        bindings = self._router.bindings.setdefault(queue, set())
        is_new = binding not in bindings
        bindings.add(binding)
        if _feed(exchange, None) == REPLIES:
            # Celery sends a command before it starts to consume the replies.
            self._subscribe(queue, {REPLIES})
        for channel in list(self.transport.channels):
            if is_new and queue in channel._callbacks:
                channel._listen(queue)

    def _store_lasting(self, binding: Binding) -> None:
        is_durable = binding.queue not in self.transport.transient_queues
        stores_transient = is_durable and binding.type == "topic"
        try:
            self._router.store_declared(self.transport.cluster, binding, False, stores_transient)
        except BindingsDenied:
            if not binding.is_incidental():  # The queue's consumer stores that one, or raises.
                raise

    def _store_temporary(
        self, bindings: set[Binding], has_acks: bool = False, is_renewal: bool = False
    ) -> bool:
        """Returns False if the cluster is full or unavailable, which only warns: a consumer has to
        start on a full cluster too, in order to drain it."""
        loss, try_to = NOT_RENEWED if is_renewal else NOT_STORED, self.transport.cluster.try_to

        def store(binding: Binding, cluster: Cluster) -> bool:
            stores_transient = has_acks and binding.type == "topic"
            self._router.store_declared(cluster, binding, True, stores_transient)
            return True

        results = [
            try_to(functools.partial(store, it), loss, not is_renewal)
            for it in bindings
            if _is_stored(it)
        ]
        return all(results)

    @kombu_errors()
    def queue_unbind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        self._unbind(self._router.binding(queue, exchange, routing_key))

    def _unbind(self, binding: Binding) -> None:
        if _is_stored(binding):
            self._router.unbind(self.transport.cluster, binding)
        self._router.bindings.get(binding.queue, set()).discard(binding)

    @kombu_errors()
    def queue_purge(self, queue: str, **_: object) -> int:
        return _jobs.purge(self.transport.cluster, valid_name(queue))

    @kombu_errors()
    def queue_delete(self, queue: str, if_empty: bool = False, **_: object) -> int:
        if if_empty and _jobs.counts(self.transport.cluster, valid_name(queue))[1]:
            return 0
        for binding in list(self._router.bindings.get(queue, ())):
            self._unbind(binding)
        self.after_reply_message_received(queue)
        return _jobs.purge(self.transport.cluster, valid_name(queue))

    def after_reply_message_received(self, queue: str) -> None:
        self._router.bindings.pop(queue, None)
        self.transport.temporary_queues.discard(queue)
        self.transport.transient_queues.discard(queue)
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
        is_transient = properties.get("delivery_mode") == TRANSIENT
        if is_event and is_transient:
            return broadcast(EVENTS, message, True)
        if kind == "topic" and is_transient and not is_task:
            routes = self._router.route_transient(cluster, exchange, key)
            if queued := self._publish_copies(message, routes):
                # Its size has been checked, and the list must not count against the limit.
                return broadcast(EVENTS, {**message, QUEUED: queued}, True)
            # Consumers with `no_ack` rely on this broadcast, which needs no token for their queue.
            return broadcast(EVENTS, message, False)
        bindings, declared = self._router.route(cluster, exchange, key, is_task)
        if any(binding.type == "fanout" for binding in bindings):
            broadcast(BROADCASTS, message, False)
        elif routes := {**declared, **dict.fromkeys(bindings, True)}:
            if not any(routes.values()):  # The message has no other place to go.
                routes = dict.fromkeys(routes, True)
            implied = self._router.binding(key, exchange, key)
            if not is_task and implied.is_implied() and implied not in routes:
                if _jobs.has_workers(cluster, valid_name(key)):
                    routes[implied] = True
            self._publish_copies(message, routes)
        elif is_event:
            broadcast(EVENTS, message, True)
        elif is_task:  # AMQP drops a message without a route, but a task is valuable.
            raise OperationalError(
                f"no queue is bound to exchange {exchange!r} with routing key {key!r}: "
                "name the task's queue, or start a worker that consumes it"
            )

    def _publish_copies(self, message: Envelope, routes: Routes) -> list[str]:
        """Returns the queues that got it. Another program's temporary queue must not stop a
        publisher whose token lacks it, so that rejection only warns."""
        required = {binding.queue for binding, is_required in routes.items() if is_required}
        queued = []
        for queue in sorted({binding.queue for binding in routes}):
            try:
                _jobs.publish(self.transport.cluster, valid_name(queue), message)
                queued.append(queue)
            except Refused as error:
                if queue in required or error.code != PERMISSION_DENIED:
                    raise
                _warn("celery copies", f"auto_delete queue {queue} misses messages: {error}")
        return queued

    # Consuming.

    def basic_qos(self, _size: int = 0, prefetch_count: int = 0, *_: object, **__: object) -> None:
        self.jobs.set_slots(self.slots_for(prefetch_count))

    @kombu_errors()
    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callback, consumer_tag: str, **_: object
    ) -> str:
        self._callbacks[queue] = callback, no_ack
        try:
            self._listen(queue, is_new_consumer=True)
        except BaseException:
            self._stop_listening(queue)
            raise
        self._consumers[consumer_tag] = queue
        return consumer_tag

    def _listen(self, queue: str, is_new_consumer: bool = False) -> None:
        """Starts whatever the queue's consumer needs for its current bindings."""
        (callback, no_ack), name = self._callbacks[queue], valid_name(queue)
        bindings = self._router.bindings.get(queue, set())
        feeds = {it: _feed(it.exchange, it.type) for it in bindings}
        if no_ack:
            feeds.update({it: EVENTS for it in bindings if it.type == "topic" and not feeds[it]})
        events = {it for it in bindings if _is_events(it.exchange, it.type)}
        is_durable = queue not in self.transport.temporary_queues
        for binding, feed in feeds.items():
            if binding.is_fanout() or is_durable and not feed:
                self._router.store_consumed(self.transport.cluster, binding)
        names = {feed for feed in feeds.values() if feed} | ({EVENTS} if events else set())
        if names:
            self._subscribe(queue, names).callback = callback
        jobs = None
        has_jobs = self._jobs is not None and self._jobs.has_queue(name)
        if queue in self.optional_jobs:
            jobs = self.optional_jobs[queue]
        elif has_jobs or not feeds or None in feeds.values():
            jobs = self.jobs
        elif any(feeds[it] == EVENTS for it in bindings - events):
            jobs = JobConsumer(self.transport.cluster, self.transport.inbox)
            self.optional_jobs[queue], jobs.is_optional = jobs, True
        if jobs and not is_durable:
            is_stored = self._store_temporary(bindings, not no_ack)
            if queue not in self._renewals:
                self._renewals[queue] = Renewal(self._renew, queue, not no_ack)
            if bindings:  # A reply queue never needs the thread.
                self._renewals[queue].start(is_stored)
        if jobs and (is_new_consumer or not jobs.has_queue(name)):
            jobs.is_intermittent |= no_ack and not is_durable
            jobs.add(name, functools.partial(self._deliver, callback, no_ack))

    def _subscribe(self, queue: str, feeds: set[str]) -> _Subscription:
        if queue not in self._subscriptions:
            self._subscriptions[queue] = _Subscription(self, queue)
        self._subscriptions[queue].follow(self._router.bindings[queue], feeds)
        return self._subscriptions[queue]

    def _renew(self, queue: str, has_acks: bool) -> bool:
        bindings = set(self._router.bindings.get(queue, ()))
        return self._store_temporary(bindings, has_acks, is_renewal=True)

    def basic_cancel(self, consumer_tag: str, **_: object) -> None:
        queue = self._consumers.pop(consumer_tag, None)
        if queue is None or self.closed or self.transport.pid != os.getpid():
            return
        self._stop_listening(queue)
        if self._jobs:
            self._jobs.remove(valid_name(queue))

    def _stop_listening(self, queue: str) -> None:
        self._callbacks.pop(queue, None)
        if subscription := self._subscriptions.pop(queue, None):
            subscription.close()
        if renewal := self._renewals.pop(queue, None):
            renewal.stop()
        if jobs := self.optional_jobs.pop(queue, None):
            jobs.close(CLOSE_S)

    @kombu_errors()
    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Any:
        if queue in self.transport.temporary_queues:  # This renews them.
            self._store_temporary(self._router.bindings.get(queue, set()))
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
