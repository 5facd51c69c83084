"""How a kombu message is stored as a job's payload, and how names and ids are mapped."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import re
from collections.abc import Iterator
from typing import Any

import kombu
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.exceptions import EncodeError
from kombu.serialization import loads
from kombu.utils import json

from .._core import JOB_BYTES_MAX, parse_job_id

# What `Channel.prepare_message` returns: `body`, `headers`, `properties` and the content's type.
Envelope = dict[str, Any]

NAME_CHARS_MAX = 64
# Marks a job that only announces a revoked task: a key of its metadata, and the key of its body.
REVOKED = "celery_revoked"
# The property that is the same in every try of one publication, and in no other.
NONCE = "raftq_nonce"


class MessageTooLarge(EncodeError, ValueError):  # type: ignore[misc]
    """A message exceeds the size limit of a job."""


class _Nonce(str):
    """Copies of a message's properties share this object, so they all learn of a success."""

    is_spent = False


def identify(properties: dict[str, Any], **_: object) -> None:
    """Also handles `before_task_publish`, since Celery 5.7 copies the properties for each try."""
    properties[NONCE] = _Nonce(os.urandom(12).hex())


@contextlib.contextmanager
def publication(message: Envelope, exchange: str, key: str) -> Iterator[Envelope]:
    """Yields a copy with its route and nonce, since messages and threads may share properties.

    Only a failure leaves the nonce in the caller's properties, which kombu passes to its retry.
    """
    shared = message["properties"]
    nonce = shared.pop(NONCE, None)
    shared["delivery_info"] = route = {"exchange": exchange, "routing_key": key}
    properties = {**shared, "delivery_info": route, NONCE: nonce}
    if not isinstance(nonce, _Nonce) or nonce.is_spent:
        identify(properties)
    try:
        yield {**message, "properties": properties}
    except BaseException:
        shared[NONCE] = properties[NONCE]
        raise
    properties[NONCE].is_spent = True


def encode(envelope: Envelope) -> bytes:
    """Returns JSON. A body that is text stays readable in the web UI."""
    body = envelope.get("body", "")
    if not isinstance(body, str):
        try:
            envelope = {**envelope, "body": bytes(body).decode()}
        except UnicodeDecodeError:
            envelope = {**envelope, "body": base64.b64encode(body).decode(), "base64": True}
    text: str = json.dumps(envelope, separators=(",", ":"), ensure_ascii=False)
    # A lone surrogate becomes its JSON escape.
    return text.encode(errors="backslashreplace")


def check_size(payload: bytes) -> bytes:
    if len(payload) > JOB_BYTES_MAX:
        raise MessageTooLarge(
            f"the message has {len(payload)} bytes, and raftq's limit is {JOB_BYTES_MAX} (1 MiB): "
            "store the data elsewhere, and pass its location"
        )
    return payload


def to_message(envelope: Envelope, channel: object, tag: str) -> Any:
    """Builds a message from decoded JSON. Raises an exception if that has the wrong shape."""
    body = envelope[REVOKED if REVOKED in envelope else "body"]
    merged = {**envelope["properties"], "delivery_tag": tag}
    merged.pop(NONCE, None)  # A message that is published again needs a new one.
    merged["delivery_info"] = dict(merged["delivery_info"])
    return kombu.Message(
        body=base64.b64decode(body) if envelope.get("base64") else body.encode(),
        delivery_tag=tag,
        content_type=envelope["content-type"],
        content_encoding=envelope["content-encoding"],
        delivery_info=merged["delivery_info"],
        properties=merged,
        headers=dict(envelope["headers"]),
        channel=channel,
    )


def decoded_body(envelope: Envelope) -> Any:
    """Deserializes a message that this process is publishing."""
    content_type = envelope["content-type"]
    return loads(envelope["body"], content_type, envelope["content-encoding"], [content_type])


def task_fields(envelope: Envelope) -> dict[str, Any]:
    """Returns the task's `task`, `id`, `eta` and so on, or nothing for another message."""
    fields: dict[str, Any] = envelope["headers"]
    if "task" not in fields and "correlation_id" in envelope["properties"]:
        # Protocol 1 has them in the body. Celery also runs a task whose body is unreadable here.
        with contextlib.suppress(Exception):
            fields = dict(decoded_body(envelope))
    return fields if isinstance(fields.get("task"), str) and fields.get("id") else {}


def eta_ms(fields: dict[str, Any]) -> int | None:
    """Returns the ETA in Unix time, as a worker reads it. A worker rejects an unreadable one."""
    with contextlib.suppress(AttributeError, TypeError, ValueError, OverflowError):
        if eta := maybe_iso8601(fields.get("eta")):
            return max(0, int(maybe_make_aware(eta).timestamp() * 1000) + 1)
    return None


def hashed_id(*parts: str) -> bytes:
    return hashlib.sha256(repr(parts).encode()).digest()[:16]


def job_id(task_id: object) -> bytes:
    try:
        return parse_job_id(str(task_id))
    except ValueError:
        return hashed_id("task", str(task_id))


def valid_name(name: str) -> str:
    """Returns the name itself if raftq accepts it, and otherwise a similar one with a hash."""
    valid = re.sub(r"[^A-Za-z0-9._-]", "_", name)
    if name == valid and 1 <= len(name) <= NAME_CHARS_MAX:
        return name
    suffix = f"-{hashed_id(name).hex()[:12]}"
    return valid[: NAME_CHARS_MAX - len(suffix)] + suffix
