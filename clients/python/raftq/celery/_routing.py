"""Exchanges and bindings.

A publisher routes by the bindings that it has declared itself, and by those that consumers have
stored in the cluster. The default exchange, which most applications use, needs neither.
"""

from __future__ import annotations

import json
import re
import time
from typing import NamedTuple

from .._core import NOT_FOUND, RaftqError, Refused, log
from ._cluster import Cluster
from ._messages import hashed_id

TYPES = frozenset({"direct", "topic", "fanout"})
# Stored bindings are jobs of this queue that never start. Those of an exchange form a batch, so
# that listing them does not scan other jobs.
QUEUE = "celery.bindings"
BINDINGS_MAX = 10_000
CACHE_S = 5.0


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


class Router:
    """The exchanges and bindings of one connection."""

    def __init__(self) -> None:
        self.types: dict[str, str] = {}
        self.bindings: dict[str, set[Binding]] = {}  # by queue
        self._cache: dict[str, tuple[float, set[Binding]]] = {}  # by exchange, with the expiry

    def binding(self, queue: str, exchange: str, key: str) -> Binding:
        return Binding(exchange, self.types.get(exchange, "direct"), key or "", queue)

    def route(self, cluster: Cluster, exchange: str, key: str) -> set[Binding]:
        """Returns the bindings that match."""
        declared = {it for own in self.bindings.values() for it in own if it.exchange == exchange}
        expiry, stored = self._cache.get(exchange, (0.0, set()))
        found = {it for it in declared | stored if it.matches(key)}
        if not found or time.monotonic() >= expiry:
            stored = set(_stored(cluster, exchange))
            self._cache[exchange] = (time.monotonic() + CACHE_S, stored)
            found = {it for it in declared | stored if it.matches(key)}
        implied = self.binding(key, exchange, key)
        return found or ({implied} if implied.is_implied() else set())

    def unbind(self, cluster: Cluster, binding: Binding) -> None:
        self.bindings.get(binding.queue, set()).discard(binding)
        self._cache.pop(binding.exchange, None)
        if not binding.is_implied() and (job := _stored(cluster, binding.exchange).get(binding)):
            cluster.client.cancel([job])


def store(cluster: Cluster, binding: Binding) -> None:
    """Tells other publishers of a consumer's binding."""
    if binding.is_implied():
        return
    if binding.type == "fanout":
        binding = binding._replace(key="", queue="")  # Publishers need only the type.
    batch, text = hashed_id("exchange", binding.exchange), json.dumps(binding)
    submit = cluster.client.submit
    try:
        submit(payload=binding.exchange.encode(), queue=QUEUE, job_id=batch, hold=True)
        key = hashed_id(text).hex()
        submit(payload=text.encode(), queue=QUEUE, batch=batch, unique=key, meta={"binding": text})
    except Refused as error:
        if not error.is_final():
            raise
        log.warning("only publishers that declare %s will use it: %s", binding, error)


def _stored(cluster: Cluster, exchange: str) -> dict[Binding, bytes]:
    """Returns each stored binding with its job's id."""
    try:
        batch = hashed_id("exchange", exchange)
        jobs = cluster.client.list("pending", limit=BINDINGS_MAX + 1, batch=batch)
    except RaftqError as error:
        if error.code == NOT_FOUND:
            return {}
        raise
    if len(jobs) > BINDINGS_MAX:
        raise ValueError(f"exchange {exchange} has more than {BINDINGS_MAX} bindings")
    return {Binding(*json.loads(job["options"]["meta"]["binding"])): job["id"] for job in jobs}
