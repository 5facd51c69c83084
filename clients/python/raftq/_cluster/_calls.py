"""The requests and limits of calls to child jobs."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from typing import NamedTuple

from .._core import BATCH_BYTES_MAX, Final, Map, checked_options, encode_frame, submit_body
from .._core._base import _CALL
from .._meta import UNSET
from ._signals import Wait

CHILDREN_MAX = 1000
DEPTH_MAX = 1000
DIGEST_BYTES = 8


class Call(NamedTuple):
    """Submits the children and waits for them, or else compares them. Repeating it is harmless."""

    wait: Wait
    is_array: bool
    digests: bytes
    jobs: list[Map] | None = None
    """In the form that `Client` uses. None if the call already has its children."""
    token: str | None = None
    is_replay: bool = False
    """Whether an earlier attempt has read the outcome, so that this is no progress."""


class ReadCalls(NamedTuple):
    """Reads a page of results, from one result of a call on through the job's later calls."""

    name: str
    start: int


def digests_of(children: list[tuple[str, Map]]) -> bytes:
    """Identifies each task and job by its arguments. A deploy may change options, so the queue,
    group and tags count only where nothing else tells children apart."""
    digests = [_digest_of(task, job) for task, job in children]
    if len(set(digests)) < len(digests):
        routes = [_route_of(job) for _, job in children]
        counts = Counter(digest for digest, _ in set(zip(digests, routes)))
        for index, digest in enumerate(digests):
            if counts[digest] > 1:
                digests[index] = _hash(digest + routes[index])
    return b"".join(digests)


def _digest_of(task: str, job: Map) -> bytes:
    data, unset = b"%b\0%b" % (task.encode(), job["payload"]), job["meta"].get(UNSET)
    return _hash(b"%b\0%b" % (data, unset.encode()) if unset else data)


def _route_of(job: Map) -> bytes:
    return json.dumps([job["queue"], job.get("group"), sorted(set(job.get("tags") or ()))]).encode()


def _hash(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:DIGEST_BYTES]


def bodies_of(name: str, jobs: list[Map]) -> list[Map]:
    """Returns the children as a request has them. Raises Final if they are invalid or too large."""
    try:
        bodies = list(map(_body_of, jobs))
        if (size := len(encode_frame(_CALL, 0, bodies))) > BATCH_BYTES_MAX:
            raise ValueError(
                f"{len(jobs)} children of {size} bytes exceed the limit of {BATCH_BYTES_MAX} "
                "bytes: split it into several calls"
            )
    except ValueError as error:
        raise Final(f"invalid call {name!r}: {error}") from None
    return bodies


def _body_of(job: Map) -> Map:
    options = {key: value for key, value in job.items() if key not in ("queue", "payload")}
    body = submit_body(b"", job["queue"], None, job["payload"], checked_options(options))
    del body["id"]  # The leader chooses it.
    return body
