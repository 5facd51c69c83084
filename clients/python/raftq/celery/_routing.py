"""Exchanges and bindings.

A publisher routes by the bindings that it has declared itself, and by those that others have
stored in the cluster. The default exchange, which most applications use, needs neither.
"""

from __future__ import annotations

import functools
import json
import math
import re
import time
from typing import NamedTuple

from celery._state import _get_active_apps
from kombu.exceptions import OperationalError

from .._core import NOT_FOUND, PERMISSION_DENIED, RaftqError, Refused
from ._cluster import Cluster
from ._messages import hashed_id

TYPES = frozenset({"direct", "topic", "fanout"})
# Stored bindings are jobs of this queue that never start. Those of one exchange and kind form a
# batch, so that listing them does not scan other jobs.
QUEUE = "celery.bindings"
# Consumers of durable queues store the first kind. Only that kind displaces an implied binding,
# and only the second can expire.
KINDS = CONSUMED, DECLARED = "exchange", "declared"
# The consumer of a temporary binding, as a key of its metadata. A listener has `no_ack`, and gets
# the transient messages of a topic exchange as broadcasts, so that none are left when it has gone.
ACKNOWLEDGED, LISTENING = "acknowledged", "listening"
BINDINGS_MAX = 10_000
DECLARED_MAX = 1_000
# The binding of an `auto_delete` queue expires unless a consumer renews it.
TEMPORARY_S, RENEWAL_S = 900.0, 300.0
# The pause after a failed renewal.
RENEWAL_RETRY_S = 1.0
# A cached list lacks new bindings, so only tasks use one, unless the list is longer than this.
UNCACHED_MAX, CACHE_S = 100, 5.0
DEFAULT_EVENT_EXCHANGE = "celeryev"


def is_event_exchange(exchange: str) -> bool:
    """A connection does not know its application, so this asks all those of the process."""
    configured = (app.conf.event_exchange for app in list(_get_active_apps()) if app.configured)
    return exchange == DEFAULT_EVENT_EXCHANGE or exchange in configured


class BindingsDenied(OperationalError):  # type: ignore[misc]
    """The token has no access to the stored bindings."""


class Binding(NamedTuple):
    exchange: str
    type: str
    key: str
    queue: str

    def matches(self, key: str) -> bool:
        if self.type != "topic":
            return self.type == "fanout" or self.key == key
        wildcards = {"*": r"\.[^.]*", "#": r"(?:\..*)?"}
        words = (wildcards.get(word) or re.escape(f".{word}") for word in self.key.split("."))
        return bool(re.fullmatch("".join(words), f".{key}"))

    def is_fanout(self) -> bool:
        return self.type == "fanout" and not self.exchange.endswith(".pidbox")  # remote control

    def is_implied(self) -> bool:
        """Whether this is the binding that Celery gives a queue by default."""
        return self.type == "direct" and self.exchange == self.key == self.queue


class Stored(NamedTuple):
    binding: Binding
    job: bytes
    consumer: str | None  # ACKNOWLEDGED, LISTENING, or None for a mere declaration
    expiry: float  # in Unix time


# Whether a publish has to reach each binding, as it does a durable one.
Routes = dict[Binding, bool]


class Router:
    """The exchanges and bindings of one connection."""

    def __init__(self) -> None:
        self.types: dict[str, str] = {}
        self.bindings: dict[str, set[Binding]] = {}  # by queue
        self._cache: dict[bytes, tuple[float, list[Stored]]] = {}  # by batch, with the expiry
        self._may_purge = True

    def binding(self, queue: str, exchange: str, key: str) -> Binding:
        return Binding(exchange, self.types.get(exchange, "direct"), key or "", queue)

    def route(
        self, cluster: Cluster, exchange: str, key: str, is_task: bool = False
    ) -> tuple[set[Binding], Routes]:
        """Returns the bindings that match: the own, consumed or implied ones, and the declared."""
        matching = functools.partial(self._matching, cluster, exchange, key, is_task)
        found, implied = self._own(exchange, key), self.binding(key, exchange, key)
        try:
            found |= {it.binding for it in matching(CONSUMED, bool(found))}
            if implied.is_implied() and not found:
                found = {implied}
            return found, _routes(matching(DECLARED, bool(found)))
        except BindingsDenied:
            if not implied.is_implied():
                raise
        for kind in KINDS:  # A token for the queue alone is enough for its implied binding.
            self._cache[hashed_id(kind, exchange)] = (time.monotonic() + CACHE_S, [])
        return found | {implied}, {}

    def route_broadcast(
        self, cluster: Cluster, exchange: str, key: str, is_task: bool, is_fanout: bool
    ) -> Routes:
        """Returns the matching bindings whose queues also need the broadcast message as a job."""
        matching = functools.partial(self._matching, cluster, exchange, key, is_task)
        if is_fanout:
            return _routes(matching(DECLARED, True))
        stored = matching(CONSUMED, False)
        stored += matching(DECLARED, bool(stored))
        return _routes([it for it in stored if it.consumer != LISTENING])

    def unbind(self, cluster: Cluster, binding: Binding) -> None:
        if not binding.is_implied():
            stored = [it for kind in KINDS for it in self._read(cluster, kind, binding.exchange)]
            cluster.client.cancel([it.job for it in stored if it.binding == binding])
            self._cache.clear()

    def store_consumed(self, cluster: Cluster, binding: Binding) -> None:
        if binding.type == "fanout":
            binding = binding._replace(key="", queue="")  # Publishers need only the type.
        if not binding.is_implied():
            _submit(cluster, CONSUMED, binding, {})

    def store_declared(
        self, cluster: Cluster, binding: Binding, is_temporary: bool, consumer: str | None = None
    ) -> None:
        """Stores or renews a binding, and removes the expired ones of its exchange.

        A member of a batch cannot be replaced, so a renewal adds a job, then removes the old one.
        """
        if binding.is_implied():
            return
        exchange, now = binding.exchange, time.time()
        stored = self._cached(DECLARED, exchange) or self._read(cluster, DECLARED, exchange)
        wanted = now + TEMPORARY_S if is_temporary else math.inf
        live = [it for it in stored if it.expiry >= now]
        own = [it for it in live if it.binding == binding]
        same = [it for it in own if it.consumer == consumer]
        replaced = []
        if consumer == LISTENING:  # Its declaration must not collect messages after it has gone.
            replaced = [it for it in own if it.consumer is None and it.expiry < math.inf]
        if not any(it.expiry >= wanted - RENEWAL_S / 2 for it in same):
            self._remove(cluster, [it.job for it in stored if it.expiry < now])
            if not own and len({it.binding for it in live}) >= DECLARED_MAX:
                raise OperationalError(
                    f"cannot bind queue {binding.queue}: exchange {exchange} has {DECLARED_MAX} "
                    "bindings, which is the limit. Delete unused queues, or use another exchange"
                )
            meta = {consumer: "1"} if consumer else {}
            job = _submit(cluster, DECLARED, binding, {**meta, "expiry": str(wanted)})
            # Otherwise each poll of the queue would renew the binding until the cache expires.
            stored.append(Stored(binding, job, consumer, wanted))
            replaced += same
        if replaced:
            self._remove(cluster, [it.job for it in replaced])
            stored[:] = [it for it in stored if it not in replaced]

    def _remove(self, cluster: Cluster, jobs: list[bytes]) -> None:
        """An open batch keeps its cancelled jobs beyond retention. Only an admin may purge them."""
        cluster.client.cancel(jobs)
        try:
            if self._may_purge:
                cluster.client.purge(jobs)
        except Refused as error:
            if error.code != PERMISSION_DENIED:
                raise
            self._may_purge = False

    def _own(self, exchange: str, key: str) -> set[Binding]:
        own = (it for bindings in self.bindings.values() for it in bindings)
        return {it for it in own if it.exchange == exchange and it.matches(key)}

    def _matching(
        self, cluster: Cluster, exchange: str, key: str, is_task: bool, kind: str, has_route: bool
    ) -> list[Stored]:
        """A cached list counts only if the message has a route."""

        def select(stored: list[Stored]) -> list[Stored]:
            return [it for it in stored if it.binding.matches(key) and it.expiry >= time.time()]

        cached = self._cached(kind, exchange, is_task)
        if cached is not None and ((matching := select(cached)) or has_route):
            return matching
        return select(self._read(cluster, kind, exchange))

    def _cached(self, kind: str, exchange: str, is_task: bool = False) -> list[Stored] | None:
        expiry, stored = self._cache.get(hashed_id(kind, exchange), (0.0, []))
        is_usable = is_task or len(stored) > UNCACHED_MAX
        return stored if is_usable and time.monotonic() < expiry else None

    def _read(self, cluster: Cluster, kind: str, exchange: str) -> list[Stored]:
        batch = hashed_id(kind, exchange)
        try:
            # Without the queue's name, a token that lacks access would get an empty list.
            jobs = cluster.client.list("pending", QUEUE, limit=BINDINGS_MAX + 1, batch=batch)
        except RaftqError as error:
            if error.code == PERMISSION_DENIED:
                raise _denied(exchange, error) from error
            if error.code != NOT_FOUND:
                raise
            jobs = []
        if len(jobs) > BINDINGS_MAX:
            raise ValueError(f"exchange {exchange} has more than {BINDINGS_MAX} bindings")
        stored = []
        for job in jobs:
            meta = job["options"]["meta"]
            binding, expiry = (
                Binding(*json.loads(meta["binding"])),
                float(meta.get("expiry", "inf")),
            )
            consumer = next((it for it in (ACKNOWLEDGED, LISTENING) if it in meta), None)
            stored.append(Stored(binding, job["id"], consumer, expiry))
        self._cache[batch] = (time.monotonic() + CACHE_S, stored)
        return stored


def _routes(stored: list[Stored]) -> Routes:
    durable = {it.binding for it in stored if it.expiry == math.inf}
    return {it.binding: it.binding in durable for it in stored}


def _submit(cluster: Cluster, kind: str, binding: Binding, meta: dict[str, str]) -> bytes:
    batch, text = hashed_id(kind, binding.exchange), json.dumps(binding)
    submit = functools.partial(cluster.client.submit, queue=QUEUE)
    key = hashed_id(text, *meta, *meta.values())
    meta = {"binding": text, **meta}
    try:
        submit(payload=binding.exchange.encode(), job_id=batch, hold=True)
        return submit(payload=text.encode(), batch=batch, meta=meta, unique=key.hex())
    except Refused as error:
        if error.code == PERMISSION_DENIED:
            raise _denied(binding.exchange, error) from error
        raise


def _denied(exchange: str, error: RaftqError) -> BindingsDenied:
    return BindingsDenied(
        f"cannot use the bindings of exchange {exchange}: {error}. Put a submitter's "
        "token that includes the queues `celery.*` in the broker URL. See docs/celery.md"
    )
