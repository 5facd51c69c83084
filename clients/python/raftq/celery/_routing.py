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

from .._core import NOT_FOUND, PERMISSION_DENIED, RaftqError, Refused, log
from ._cluster import Cluster
from ._messages import hashed_id

TYPES = frozenset({"direct", "topic", "fanout"})
# Stored bindings are jobs of this queue that never start. Those of one exchange and kind form a
# batch, so that listing them does not scan other jobs.
QUEUE = "celery.bindings"
# Consumers of durable queues store the first kind. Only that kind displaces an implied binding,
# and only the second can expire.
KINDS = CONSUMED, DECLARED = "exchange", "declared"
# This key in the metadata of a declared binding makes its queue store transient topic messages. A
# durable queue has it, and so does a temporary one whose consumer acknowledges.
STORES_TRANSIENT = "acknowledged"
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

    def is_incidental(self) -> bool:
        """Whether Celery has bound an entry of `task_queues` like the default queue, for lack of
        an exchange and a key. Its tasks do not use that binding."""
        if not self._replace(queue=self.key).is_implied():
            return False
        return any(
            self.exchange == app.conf.task_default_exchange
            and self.queue in (getattr(it, "name", it) for it in app.conf.task_queues or ())
            for app in list(_get_active_apps())
            if app.configured
        )


class Stored(NamedTuple):
    binding: Binding
    job: bytes
    stores_transient: bool  # Otherwise its consumers get such messages as broadcasts.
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

    def route_transient(self, cluster: Cluster, exchange: str, key: str) -> Routes:
        """Returns the matching bindings of a topic exchange that a broadcast does not serve."""
        stored = self._matching(cluster, exchange, key, False, CONSUMED, False)
        stored += self._matching(cluster, exchange, key, False, DECLARED, bool(stored))
        routes = _routes([it for it in stored if it.stores_transient])
        for queue in {it.binding.queue for it in stored} - {it.queue for it in routes}:
            _warn_not_stored(queue, exchange)
        return routes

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
        self, cluster: Cluster, binding: Binding, is_temporary: bool, stores_transient: bool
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
        same = [it for it in own if it.stores_transient == stores_transient]
        if any(it.expiry >= wanted - RENEWAL_S / 2 for it in same):
            return
        self._remove(cluster, [it.job for it in stored if it.expiry < now])
        if not own and len({it.binding for it in live}) >= DECLARED_MAX:
            raise OperationalError(
                f"cannot bind queue {binding.queue}: exchange {exchange} has {DECLARED_MAX} "
                "bindings, which is the limit. Delete unused queues, or use another exchange"
            )
        meta = {STORES_TRANSIENT: "1"} if stores_transient else {}
        job = _submit(cluster, DECLARED, binding, {**meta, "expiry": str(wanted)})
        # Otherwise each poll of the queue would renew the binding until the cache expires.
        stored.append(Stored(binding, job, stores_transient, wanted))
        self._remove(cluster, [it.job for it in same])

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
            stores_transient = kind == CONSUMED or STORES_TRANSIENT in meta
            stored.append(Stored(binding, job["id"], stores_transient, expiry))
        self._cache[batch] = (time.monotonic() + CACHE_S, stored)
        return stored


def _routes(stored: list[Stored]) -> Routes:
    durable = {it.binding for it in stored if it.expiry == math.inf}
    return {it.binding: it.binding in durable for it in stored}


def _submit(cluster: Cluster, kind: str, binding: Binding, meta: dict[str, str]) -> bytes:
    batch, text = hashed_id(kind, binding.exchange), json.dumps(binding)
    submit = functools.partial(cluster.client.submit, queue=QUEUE)
    key = hashed_id(text, *meta.values())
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


@functools.lru_cache(maxsize=BINDINGS_MAX)
def _warn_not_stored(queue: str, exchange: str) -> None:
    log.warning(
        "queue %s does not store the transient messages of topic exchange %s: only running no_ack "
        "consumers get them. Declare it as durable, or publish with delivery_mode=2",
        queue,
        exchange,
    )
