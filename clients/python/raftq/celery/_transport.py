"""kombu's transport interface."""

from __future__ import annotations

import functools
import itertools
import os
from typing import Any

from kombu.transport import base

from .._core._base import _PING
from .._core._dial import _await_lookups
from . import _routing
from ._broadcasts import Broadcaster
from ._channel import Channel
from ._cluster import DEFAULT_PORT, Cluster, Settings, Unavailable, is_in_task, kombu_errors
from ._inbox import Inbox

CLUSTERS_MAX = 32


@functools.lru_cache(maxsize=CLUSTERS_MAX)
def _shared(settings: Settings, pid: int) -> tuple[Cluster, Broadcaster]:
    """Celery opens many connections, which share these. A forked child gets its own."""
    cluster = Cluster(settings)
    return cluster, Broadcaster(cluster)


class Transport(base.Transport):  # type: ignore[misc]
    """The transport for `broker_transport = "raftq.celery:Transport"`.

    `broker_transport_options` can set `lease` (default "30s") and `reverse_priority`.
    """

    driver_type = driver_name = "raftq"
    default_port = DEFAULT_PORT
    can_parse_url = True
    connection_errors = (*base.Transport.connection_errors, Unavailable)
    recoverable_connection_errors = connection_errors
    implements = base.Transport.implements.extend(asynchronous=True, exchange_type=_routing.TYPES)

    def __init__(self, client: Any, **options: object) -> None:
        super().__init__(client, **options)
        if client.ssl:
            raise ValueError("raftq ignores broker_use_ssl: remove it, and set RAFTQ_CA for TLS")
        # The alternates are all the URLs, whichever of them kombu has failed over to.
        urls = client.alt or [client.hostname]
        self.settings = Settings.parse(urls, client.transport_options, client.connect_timeout)
        self.pid = os.getpid()
        self.router = _routing.Router()
        self.temporary_queues: set[str] = set()
        # Declared with `durable=False` or an expiry. Unlike temporary ones, they stay bound.
        self.transient_queues: set[str] = set()
        self.channels: list[Channel] = []
        self._channel_ids = itertools.count(1)
        self._inbox: Inbox | None = None
        self._hub: Any = None

    @property
    def cluster(self) -> Cluster:
        return _shared(self.settings, os.getpid())[0]

    @property
    def broadcaster(self) -> Broadcaster:
        return _shared(self.settings, os.getpid())[1]

    @property
    def inbox(self) -> Inbox:
        if not self._inbox or self._inbox.pid != os.getpid():  # kombu's pools survive a fork.
            self._inbox = Inbox()
        return self._inbox

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        token = self.settings.token
        user = f":{token if include_password else mask}@" if token else ""
        return ";".join(f"raftq://{user}{addr}" for addr in self.settings.addrs)

    def establish_connection(self) -> Transport:
        """Checks that a node responds. The clients reconnect by themselves from then on."""
        if not is_in_task():  # A task's requests wait for the cluster instead.
            _await_lookups(self.settings.addrs)  # As with other brokers, the timeout excludes DNS.
            with kombu_errors():
                self.cluster.client.call(_PING, {})
        return self

    def close_connection(self, connection: object) -> None:
        for channel in list(self.channels):
            channel.close()
        if self.pid == os.getpid():
            self.unregister_from_event_loop(connection, self._hub)
        if self._inbox:
            self._inbox.close()
            self._inbox = None

    def create_channel(self, connection: object) -> Channel:
        self.channels.append(channel := Channel(self, next(self._channel_ids)))
        return channel

    def close_channel(self, channel: Channel) -> None:
        channel.close()

    def drain_events(self, connection: object, timeout: float | None = None, **_: object) -> None:
        self.inbox.drain(timeout)

    def register_with_event_loop(self, connection: object, loop: Any) -> None:
        self._hub = loop
        # The loop may have the only reference to this transport, so it gets a bound method.
        loop.add_reader(self.inbox.socket.fileno(), self._on_readable, self.inbox)

    def _on_readable(self, inbox: Inbox) -> None:
        """Runs one action at a time, so that the loop notices a shutdown between two tasks."""
        inbox.run_one()

    def unregister_from_event_loop(self, connection: object, loop: Any) -> None:
        if loop and self._inbox and self._inbox.socket.fileno() in loop.readers:
            loop.remove(self._inbox.socket.fileno())
        self._hub = None
