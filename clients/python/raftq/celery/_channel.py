"""kombu's channel interface, on top of jobs and broadcasts."""

from __future__ import annotations

import functools
import os
import threading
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
from ._broadcasts import BROADCASTS, EVENTS, REPLIES
from ._cluster import kombu_errors
from ._consumer import JobConsumer
from ._intake import Delivery
from ._messages import REVOKED, Envelope, decoded_body, task_fields, to_message, valid_name
from ._routing import Binding

if TYPE_CHECKING:
    from ._transport import Transport

TRANSIENT = 1  # the delivery mode of Celery's events
UNDRAINED_BROADCASTS_MAX = 10_000
CLOSE_S = 5.0
NOT_DURABLE = (
    "queue {} is not durable, because exchange {} is a fanout: each running consumer gets every "
    "message, and none is stored. Use a topic exchange, or set auto_delete"
)

Callback = Callable[[Any], object]


def _feed(exchange: str, kind: str | None, is_event: bool) -> str | None:
    """Returns the queue that carries an exchange's messages, if they are broadcasts."""
    if exchange.endswith(".pidbox") and exchange.startswith("reply."):
        return REPLIES
    if exchange.endswith(".pidbox") or kind == "fanout":
        return BROADCASTS
    return EVENTS if kind == "topic" and is_event else None


class _Subscription:
    """The broadcasts of one kombu queue."""

    def __init__(self, channel: Channel, bindings: set[Binding], feeds: set[str]) -> None:
        self.callback: Callback | None = None
        self._channel, self._bindings, self._feeds = channel, frozenset(bindings), feeds
        self._inbox = channel.transport.inbox
        self._room = threading.Semaphore(UNDRAINED_BROADCASTS_MAX)
        for feed in feeds:
            channel.transport.broadcaster.subscribe(feed, self._receive)

    def close(self) -> None:
        self.callback = None
        for feed in self._feeds:
            self._channel.transport.broadcaster.unsubscribe(feed, self._receive)

    def _receive(self, envelope: Envelope) -> None:
        route = envelope["properties"]["delivery_info"]
        exchange, key = route["exchange"], route["routing_key"]
        if not any(it.exchange == exchange and it.matches(key) for it in self._bindings):
            return
        if self._room.acquire(blocking=False):
            message = to_message(envelope, self._channel, str(uuid.uuid4()))
            self._inbox.put(functools.partial(self._deliver, message), is_urgent=True)
        else:
            _warn("celery inbox", "dropping broadcasts, because their consumer is too slow")

    def _deliver(self, message: Any) -> bool:
        self._room.release()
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
            for subscription in self._subscriptions.values():
                subscription.close()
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
        if _feed(exchange, None, False) == REPLIES and queue not in self._subscriptions:
            # Celery sends a command before it starts to consume the replies.
            self._subscriptions[queue] = _Subscription(self, bindings, {REPLIES})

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
        if subscription := self._subscriptions.pop(queue, None):
            subscription.close()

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
        # kombu passes the same dictionary when it retries, so this identifies the publication.
        properties.setdefault("raftq_nonce", os.urandom(12).hex())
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
        cluster, properties = self.transport.cluster, message["properties"]
        exchange, key = exchange or "", routing_key or ""
        properties["delivery_info"] = {"exchange": exchange, "routing_key": key}
        if not exchange:
            _jobs.publish(cluster, valid_name(key), message)
            return
        is_event = properties.get("delivery_mode") == TRANSIENT and not task_fields(message)
        feed = _feed(exchange, self._router.types.get(exchange), is_event)
        bindings = set() if feed else self._router.route(cluster, exchange, key)
        if feed or any(binding.type == "fanout" for binding in bindings):
            if feed == BROADCASTS and exchange.endswith(".pidbox"):
                _jobs.revoke(cluster, decoded_body(message))
            self.transport.broadcaster.publish(feed or BROADCASTS, message)
        elif bindings:
            for queue in sorted({binding.queue for binding in bindings}):
                _jobs.publish(cluster, valid_name(queue), message)
        elif task_fields(message):  # AMQP drops a message without a route, but a task is valuable.
            raise OperationalError(
                f"no queue is bound to exchange {exchange!r} with routing key {key!r}: "
                "name the task's queue, or start a worker that consumes it"
            )

    # Consuming.

    def basic_qos(self, _size: int = 0, prefetch_count: int = 0, *_: object, **__: object) -> None:
        self.jobs.set_slots(self.slots_for(prefetch_count))

    @kombu_errors()
    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callback, consumer_tag: str, **_: object
    ) -> str:
        bindings = self._router.bindings.get(queue, set())
        feeds = {binding: _feed(binding.exchange, binding.type, no_ack) for binding in bindings}
        is_durable = queue not in self.transport.temporary_queues
        for binding, feed in feeds.items():
            if binding.is_fanout() or is_durable and not feed:
                _routing.store(self.transport.cluster, binding)
        if names := {feed for feed in feeds.values() if feed}:
            if queue not in self._subscriptions:
                self._subscriptions[queue] = _Subscription(self, bindings, names)
            self._subscriptions[queue].callback = callback
        if not feeds or None in feeds.values():
            self.jobs.is_intermittent |= no_ack and not is_durable
            self.jobs.add(valid_name(queue), functools.partial(self._deliver, callback, no_ack))
        self._consumers[consumer_tag] = queue
        return consumer_tag

    def basic_cancel(self, consumer_tag: str, **_: object) -> None:
        queue = self._consumers.pop(consumer_tag, None)
        if queue is None or self.closed or self.transport.pid != os.getpid():
            return
        if subscription := self._subscriptions.pop(queue, None):
            subscription.close()
        if self._jobs:
            self._jobs.remove(valid_name(queue))

    @kombu_errors()
    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Any:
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
            message = to_message(json.loads(delivery.payload), self, tag)
        except Exception as error:
            delivery.finish(Report(error=f"not a kombu message: {error!r}", final=True))
            return False
        message.properties[_retries.ATTEMPT] = {**attempt, "can_postpone": job._can_postpone}
        message.delivery_info["redelivered"] = delivery.is_redelivered
        if _retries.delay_ms(message.headers) > _history.SKEW_MS:
            message.headers["eta"] = None  # The cluster decides, as after `raftq run-now`.
        if REVOKED in job.meta:
            if not self.discards_revoked(job.meta["task"]):
                delivery.finish(Report(b"revoked"))
                return False
            revoked.add(message.headers["id"])
        delivery.is_delivered = True
        if no_ack:
            delivery.finish(Report())
        else:
            self.deliveries[tag] = delivery
        callback(message)
        return True
