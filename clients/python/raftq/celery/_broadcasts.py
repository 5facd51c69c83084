"""Events, remote control and fanout exchanges, which every current subscriber receives.

A broadcast is a job that never starts, and that cancels its predecessor. Its payload is a list of
messages. Subscribers follow the queue with WATCH. An event, command or reply that exceeds a job is
compressed, and then split into parts if necessary.
"""

from __future__ import annotations

import collections
import functools
import hashlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from kombu.compression import compress
from kombu.utils import json

from .._core import (
    FAILED_PRECONDITION,
    JOB_BYTES_MAX,
    NOT_FOUND,
    PERMISSION_DENIED,
    RESOURCE_EXHAUSTED,
    SUBMIT_JOB,
    Client,
    RaftqError,
    _warn,
    submit_body,
)
from ._cluster import Cluster, in_background
from ._messages import NONCE, Envelope, check_size, encode
from ._weak import is_collected

EVENTS, BROADCASTS, REPLIES = "celery.events", "celery.broadcasts", "celery.replies"
# The cluster also keeps every job for 5 s. A subscriber that lags beyond both misses messages.
RETENTION = {EVENTS: {"count": 20}, BROADCASTS: {"count": 100}, REPLIES: {"count": 20}}

WATCH = 0x1F
WATCH_MS = 5_000
WATCH_PAUSE_S = 0.01
POLL_PAUSE_S = 0.2
# How long a subscriber polls after a node had no room for another waiting watcher.
POLLING_S = 300.0
RETRY_PAUSE_S = 1.0
NEVER_MS = 316_224_000_000  # the longest delay, ten years
BUFFERED_BYTES_MAX = 8 << 20
BATCH_PAUSE_S = 0.1
# A batch of events is dropped after an outage of this length.
EVENTS_TIMEOUT_S = 50.0
FLUSH_S = 2.0
# Quoting at most doubles a part.
PART_BYTES = JOB_BYTES_MAX // 2 - 1024
# No binding matches these properties, so no consumer receives an announcement.
UNROUTABLE = {"delivery_info": {"exchange": None, "routing_key": ""}}
INCOMPLETE_MESSAGES_MAX = 256
# Has the properties of a large reply that follows, since Celery waits for only a second.
ANNOUNCES = "announces"
NO_POSITION = "a new consumer may get earlier broadcasts, since reading the log's position failed"

Listener = Callable[[Envelope], None]


class Broadcaster:
    """Sends and receives the broadcasts of one process."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        # Set in a worker's main process, whose loop must not wait for the cluster.
        self.buffers_events = False
        self._check_retention_once = functools.cache(self._check_retention)
        self._lock = threading.RLock()  # Celery publishes from signal handlers.
        self._events: collections.deque[bytes] = collections.deque()
        self._event_bytes = 0
        self._sender: threading.Thread | None = None
        # For each queue that a thread follows, the first log index of each listener.
        self._listeners: dict[str, dict[Listener, int]] = {}

    def publish(self, queue: str, envelope: Envelope, is_housekeeping: bool = False) -> None:
        if queue == REPLIES and (token := self._cluster.settings.token):
            envelope = {**envelope, "body": _masked(envelope["body"], token)}
        messages: Iterable[bytes]
        if is_housekeeping:
            messages = _fitted(envelope, is_announced=queue == REPLIES)
        else:
            messages = [message := encode(envelope)]
            check_size(b"[%b]" % message)
        if queue != EVENTS or not self.buffers_events:
            try:
                for message in messages:
                    self._submit(queue, [message])
            except RaftqError as error:
                if not error.is_final():  # kombu repeats a command silently, and without a limit.
                    _warn(f"celery publish {queue}", f"cannot publish to queue {queue}: {error}")
                raise
            return
        messages = list(messages)
        with self._lock:
            self._events.extend(messages)
            self._event_bytes += sum(map(len, messages))
            while self._event_bytes > BUFFERED_BYTES_MAX:
                self._event_bytes -= len(self._events.popleft())
                _warn("celery events", "dropping Celery's oldest events: the buffer is full")
            self._sender = self._sender or in_background(self._send_events)

    def flush(self) -> None:
        """Waits a moment for the buffered events."""
        if sender := self._sender:
            sender.join(FLUSH_S)

    def _send_events(self) -> None:
        while batch := self._next_batch():
            try:
                self._submit(EVENTS, batch, EVENTS_TIMEOUT_S)
            except RaftqError as error:
                _warn("celery events", f"dropping Celery's events: {error}")
            time.sleep(BATCH_PAUSE_S)

    def _next_batch(self) -> list[bytes]:
        batch, size = [], 1
        with self._lock:
            while self._events and (size := size + len(self._events[0]) + 1) <= JOB_BYTES_MAX:
                batch.append(self._events.popleft())
                self._event_bytes -= len(batch[-1])
            if not batch:
                self._sender = None
        return batch

    def _submit(self, queue: str, messages: list[bytes], timeout: float | None = None) -> None:
        self._check_retention_once()
        payload = b"[%b]" % b",".join(messages)
        options = {"delay_ms": NEVER_MS, "unique": "latest", "replace": True}
        # The payload has a nonce, so only a repeated publish has the same id.
        body = submit_body(hashlib.sha256(payload).digest()[:16], queue, None, payload, options)
        self._cluster.client.call(SUBMIT_JOB, body, timeout)

    def _check_retention(self) -> None:
        client = self._cluster.client
        ruled = {queue["name"] for queue in client.queues() if queue.get("retain")}
        try:
            for queue in RETENTION.keys() - ruled:
                client.change_queue(queue, {"retain": RETENTION[queue]})
        except RaftqError as error:
            if error.code != PERMISSION_DENIED:
                raise
            _warn(
                "celery retention",
                "Celery's events and broadcasts can push finished jobs out of the cluster: run "
                "`python -m raftq.celery apply URL` once, with an admin token",
            )

    def subscribe(self, queue: str, listener: Listener) -> None:
        """Calls the listener, from another thread, with every message from now on."""
        if self._join(queue, listener):
            return
        position = _now(self._cluster.client)
        # A token that may not read the queue has to fail here, and not in the background.
        self._cluster.client.call(WATCH, {"queue": queue})
        with self._lock:
            if queue not in self._listeners:
                self._listeners[queue] = {}
                in_background(self._follow, queue, position)
            self._listeners[queue][listener] = position["index"]

    def _join(self, queue: str, listener: Listener) -> bool:
        """Adds a listener to a running thread, which may not have read the earlier messages yet."""
        if queue not in self._listeners:
            return False
        position = None
        if queue != REPLIES:  # Celery subscribes for each command, and matches replies by ticket.
            position = self._cluster.try_to(lambda cluster: _now(cluster.client), NO_POSITION)
        with self._lock:
            if queue in self._listeners:
                self._listeners[queue][listener] = position["index"] if position else 0
            return queue in self._listeners

    def unsubscribe(self, queue: str, listener: Listener) -> None:
        with self._lock:
            self._listeners.get(queue, {}).pop(listener, None)

    def _follow(self, queue: str, position: dict[str, int]) -> None:
        with self._cluster.new_client() as client:
            feed = _Feed(client, queue, position)
            while self._has_listeners(queue):
                try:
                    for envelope in feed.poll():
                        with self._lock:
                            listeners = list(self._listeners[queue].items())
                        for listener, first_index in listeners:
                            if feed.index >= first_index:
                                listener(envelope)
                    time.sleep(WATCH_PAUSE_S)
                except Exception as error:  # The thread must outlive any one failure.
                    _warn(f"celery feed {queue}", f"cannot read queue {queue}: {error}")
                    time.sleep(RETRY_PAUSE_S)

    def _has_listeners(self, queue: str) -> bool:
        with self._lock:
            # A copy, because a finalizer that unsubscribes can run at any point.
            for listener in filter(is_collected, list(self._listeners[queue])):
                self.unsubscribe(queue, listener)
            if not self._listeners[queue]:
                del self._listeners[queue]
            return queue in self._listeners


def _fits(message: bytes) -> bool:
    return len(message) + len(b"[]") <= JOB_BYTES_MAX


def _fitted(envelope: Envelope, is_announced: bool) -> Iterator[bytes]:
    """Yields messages that each fit a job."""
    if len(envelope["body"]) < JOB_BYTES_MAX and _fits(message := encode(envelope)):
        yield message
        return
    if is_announced:
        yield encode({"properties": UNROUTABLE, ANNOUNCES: envelope["properties"]})
    if "compression" not in envelope["headers"]:
        body, method = compress(envelope["body"], "zlib")
        headers = {**envelope["headers"], "compression": method}
        envelope = {**envelope, "body": body, "headers": headers}
    if _fits(message := encode(envelope)):
        yield message
        return
    text, starts = message.decode("latin-1"), range(0, len(message), PART_BYTES)
    part = {"part_of": envelope["properties"][NONCE]}
    for at in starts:
        yield encode(
            {**part, "count": len(starts), "start": at, "body": text[at : at + PART_BYTES]}
        )


def _masked(body: str | bytes, token: str) -> str | bytes:
    """Hides the token in the URLs that `inspect conf` quotes. msgpack and pickle store lengths."""
    secret, mask = f":{token}@", f":{'*' * len(token.encode())}@"
    if isinstance(body, str):
        return body.replace(secret, mask)
    return bytes(body).replace(secret.encode(), mask.encode())


def _now(client: Client) -> dict[str, int]:
    """Returns the leader's position. That of a lagging node would replay old commands."""
    return {"index": client.status()["commit_index"] + 1}


class _Feed:
    """A position in the broadcasts of one queue. After an error, `poll` continues from there."""

    def __init__(self, client: Client, queue: str, position: dict[str, int]) -> None:
        self._client, self._queue, self._position = client, queue, position
        self._commit_index = 0  # as last seen
        self._polls_until = 0.0
        self._parts: dict[str, dict[int, str]] = {}  # by message and start

    @property
    def index(self) -> int:
        """The log index of the message that `poll` has just yielded."""
        return self._position["index"]

    def poll(self) -> Iterator[Envelope]:
        before, page = self._position, self._watch()
        for event in page["events"]:
            is_new = event["change"]["what"] == "submitted"
            payload = self._payload(event["change"]["job"]) if is_new else b"[]"
            self._position = event["position"]
            for message in json.loads(payload):
                yield from self._joined(message) if "part_of" in message else [message]
        self._position = page["next"]
        is_current = self._position["index"] > self._commit_index
        if not page["events"] and (is_current or self._position == before):
            # A change in any queue ends a WATCH, and every worker follows the broadcasts.
            time.sleep(POLL_PAUSE_S if self._queue == BROADCASTS else 0)
            # This also moves to the leader, in case the node is cut off.
            self._commit_index = self._client.status()["commit_index"]

    def _joined(self, part: dict[str, Any]) -> Iterator[Envelope]:
        """Yields the whole message if this is its last missing part."""
        parts = self._parts.setdefault(part["part_of"], {})
        parts[part["start"]] = part["body"]
        if len(parts) == part["count"]:
            del self._parts[part["part_of"]]
            yield json.loads("".join(parts[at] for at in sorted(parts)).encode("latin-1"))
        elif len(self._parts) > INCOMPLETE_MESSAGES_MAX:
            del self._parts[next(iter(self._parts))]
            _warn(f"celery feed {self._queue}", f"missed part of a message in queue {self._queue}")

    def _watch(self) -> dict[str, Any]:
        body = {"queue": self._queue, "after": self._position}
        try:
            if time.monotonic() < self._polls_until:
                time.sleep(POLL_PAUSE_S)
                return self._client.call(WATCH, body)
            return self._client.call(WATCH, {**body, "wait_ms": WATCH_MS}, RETRY_PAUSE_S * 3)
        except RaftqError as error:
            if error.code == RESOURCE_EXHAUSTED:
                self._polls_until = time.monotonic() + POLLING_S
                return self._client.call(WATCH, body)
            if error.code != FAILED_PRECONDITION:
                raise
        # The node's history starts later. The leader may have more, and is asked from here on.
        self._client.status()
        try:
            return self._client.call(WATCH, body)
        except RaftqError as error:
            if error.code != FAILED_PRECONDITION:
                raise
        _warn(f"celery feed {self._queue}", f"messages in queue {self._queue} may have been missed")
        return self._client.call(WATCH, {"queue": self._queue, "oldest": True})

    def _payload(self, job: bytes) -> bytes:
        try:
            return bytes(self._client.get(job)["body"].get("payload", b"[]"))
        except RaftqError as error:
            if error.code != NOT_FOUND:
                raise
            _warn(f"celery feed {self._queue}", f"missed a purged message in queue {self._queue}")
            return b"[]"
