"""The requests and limits of signals, and of the waits that they end."""

from __future__ import annotations

from typing import NamedTuple

from .._core import Map

VALUE_BYTES_MAX = 16 << 10
TIMEOUT_MS_MAX = 316_224_000_000  # ten years

# The limits of one job.
WAITS_MAX = 1000
UNREAD_MAX = 100
SIGNAL_BYTES_MAX = 1 << 20

# Marks the signals among the checkpoints that a store returns.
KIND = "signal"


class Wait(NamedTuple):
    """A sleep, or a wait for a signal. Repeating it is harmless."""

    name: str
    timeout_ms: int
    sleep: bool


def has_outcome(signal: Map) -> bool:
    return signal["state"] in ("received", "timed_out")
