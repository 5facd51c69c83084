"""The requests and limits of signals, and of the waits that they end."""

from __future__ import annotations

from typing import NamedTuple

from .._core import Map

VALUE_BYTES_MAX = 16 << 10
TIMEOUT_MS_MAX = 316_224_000_000  # ten years

# The limits of one job.
WAITS_MAX = 1000
UNREAD_MAX = 1000
SIGNAL_BYTES_MAX = 1 << 20

OUTCOMES = ("received", "timed_out")

# Marks the signals among the checkpoints that a store returns.
KIND = "signal"


class Wait(NamedTuple):
    """A sleep, or a wait for a signal or a child. Repeating it is harmless."""

    name: str
    timeout_ms: int
    sleep: bool
    signal: str | None = None
    """Set for a round, after which the signal can be awaited again. Otherwise the wait is plain."""

    @property
    def signal_name(self) -> str:
        return self.signal or self.name


def signal_name_of(wait: Map) -> str:
    """Returns the name that a sender must use to end a stored wait."""
    return str(wait.get("signal") or wait["name"])


def has_outcome(signal: Map) -> bool:
    return signal["state"] in OUTCOMES
