"""The requests and limits of saved failures: the errors of steps after which a job went on."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Literal, NamedTuple

from .._core import Map

# Marks the failures among the checkpoints that a store returns.
KIND = "failure"

ROUND_BYTES_MAX = 256

# The limit of one job.
FAILURES_MAX = 1000


class FailureWrite(NamedTuple):
    """Saves or forgets a step's failure, or keeps the last timeout. Repeating it is harmless."""

    operation: Literal["save", "forget", "go_on"]
    name: str
    round: str = ""
    next: str | None = None
    error: str | None = None
    value: bytes | None = None


@dataclass(frozen=True)
class SavedFailure:
    """The error of a step after which its job went on. Later attempts get it again."""

    name: str
    error: str
    next: str
    """The step, wait, call or cursor that followed."""
    attempt: int
    saved_at: datetime


def failure_of(saved: Map) -> SavedFailure:
    saved_at = datetime.fromtimestamp(saved["saved_ms"] / 1000, timezone.utc)
    return SavedFailure(saved["name"], saved["error"], saved["next"], saved["attempt"], saved_at)
