"""Sends plain messages through one set-up of an exchange and a queue, on any broker."""

from __future__ import annotations

import contextlib
import itertools
import socket
import time
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

import kombu

MESSAGES = [0, 1, 2]
DEADLINE_S = 60.0
# How long a consumer waits for messages that should not come.
LINGER_S = 0.1
SUBSCRIBE_S = 0.5

Connect = Callable[[], Any]


class Case(NamedTuple):
    type: str
    durable: bool
    auto_delete: bool
    exclusive: bool
    no_ack: bool
    delivery_mode: int
    # Otherwise another connection has declared the queue, and the consumer starts afterwards.
    consumes_first: bool
    # Otherwise the publisher knows only the exchange's name.
    declares_exchange: bool

    def on_redis(self) -> list[int]:
        """scripts/check/celery_suite/exchanges.py compares this with a real server."""
        return MESSAGES if self.consumes_first or self.type != "fanout" else []

    def is_broadcast(self) -> bool:
        return self.type == "topic" and self.delivery_mode == 1 and self.declares_exchange

    def is_lost(self) -> bool:
        """Whether raftq logs a warning, instead of delivering the messages."""
        is_durable = self.durable and not (self.auto_delete or self.exclusive)
        return self.is_broadcast() and not self.consumes_first and not is_durable

    def on_raftq(self) -> list[int]:
        return [] if self.is_lost() else self.on_redis()

    def allows(self, seen: list[int]) -> bool:
        return seen == self.on_raftq()


_FLAG = (False, True)
_VALUES: list[Any] = [("direct", "topic", "fanout"), *[_FLAG] * 4, (1, 2), _FLAG, _FLAG]
CASES = [Case(*values) for values in itertools.product(*_VALUES)]


def listen(connection: Any, queue: Any, no_ack: bool) -> list[Any]:
    """Starts a consumer. Returns the list to which it adds each body."""
    bodies = []

    def receive(body: Any, message: Any) -> None:
        bodies.append(body)
        if not no_ack:
            message.ack()

    kombu.Consumer(connection, [queue], no_ack=no_ack, callbacks=[receive]).consume()
    return bodies


def drain(connection: Any, bodies: list[Any], count: int) -> list[Any]:
    """Waits for `count` bodies, and then a moment for unexpected ones."""
    deadline = time.monotonic() + DEADLINE_S
    while len(bodies) < count and time.monotonic() < deadline:
        with contextlib.suppress(socket.timeout):
            connection.drain_events(timeout=LINGER_S)
    with contextlib.suppress(socket.timeout):
        while True:
            connection.drain_events(timeout=LINGER_S)
    return bodies


def run(case: Case, publisher: Connect, consumer: Connect, count: int) -> tuple[str, list[int]]:
    """Returns the name of the queue, and the messages that it has delivered."""
    name = uuid.uuid4().hex
    exchange = kombu.Exchange(f"exchange-{name}", case.type)
    flags = {flag: getattr(case, flag) for flag in ("durable", "auto_delete", "exclusive")}
    key = "" if case.type == "fanout" else "order.new"
    queue = kombu.Queue(name, exchange, "order.*" if case.type == "topic" else key, **flags)
    with consumer() as reading, publisher() as writing:
        if case.consumes_first:
            bodies = listen(reading, queue, case.no_ack)
            if reading.transport.driver_type == "redis":  # It subscribes to a fanout only now.
                with contextlib.suppress(socket.timeout):
                    reading.drain_events(timeout=SUBSCRIBE_S)
        else:
            with consumer() as declaring:
                queue(declaring).declare()
        options = {"declare": [exchange]} if case.declares_exchange else {}
        # kombu's Redis transport keeps the types of exchanges in the connection.
        if writing.transport.driver_type == "redis":
            options = {"declare": [exchange]}
        for body in MESSAGES:
            kombu.Producer(writing).publish(
                body, key, case.delivery_mode, exchange=exchange.name, **options
            )
        if not case.consumes_first:
            bodies = listen(reading, queue, case.no_ack)
        return name, drain(reading, bodies, count)
