"""Every part of a message that this package, or another program, recognizes by its wording."""

from __future__ import annotations

import re
from typing import Optional


# --- phrases --------------------------------------------------------------------------------------------------------
# Stored errors and released programs make this text a protocol, so no phrase may change. tests/support/phrases.txt
# fixes it for all languages. Give a new distinction a field, not a phrase.
class _Phrase:
    """A fixed part of a message. Its place is Start, Anywhere or End, and a `*` in its text stands for a value."""

    def __init__(self, place: str, text: str) -> None:
        self.place, self.text = place, text

    def __str__(self) -> str:
        return self.text

    def with_value(self, value: object) -> str:
        return self.text.replace("*", str(value))

    def is_in(self, message: str) -> bool:
        if self.place == "End":
            return message.endswith(self.text)
        return _starts_like(message, self.text if self.place == "Start" else f"*{self.text}")


def _starts_like(message: str, pattern: str) -> bool:
    start, *parts = pattern.split("*")
    if not message.startswith(start):
        return False
    rest = message[len(start):]
    for part in parts:
        _, found, rest = rest.partition(part)
        if not found:
            return False
    return True


# The node's refusals to change an array without its elements (§11).
_HAS_OPEN_ELEMENTS = _Phrase("Start", "the array has unfinished elements")
_NEEDS_ELEMENTS = _Phrase("Start", "an array is retried through its elements")

# Stored errors that the cluster writes. The first two are those of a released and of a lost attempt.
_GIVEN_BACK = _Phrase("Start", "given back")
_WORKER = _Phrase("Start", "worker ")
_PREREQUISITE = _Phrase("Start", "prerequisite ")
_PURGED_INPUT = _Phrase("Anywhere", "was purged and is not known to have completed")

# Stored errors that a worker writes. With the last four, it declines a job, and the scheduler prefers another worker.
_TIMED_OUT = _Phrase("Start", "timed out after ")
_RETRY_AFTER = _Phrase("Start", "retry after ")
_WORKER_STOPPED = _Phrase("End", "its worker was stopped")
_NOT_UNDERSTOOD = _Phrase("Anywhere", "this worker does not ")
_AWAITS_VERSION = _Phrase("Anywhere", "waiting for another version")
_OTHER_APPLICATION = _Phrase("Anywhere", "the job belongs to another application")
_NO_TASK_PROCESS = _Phrase("Anywhere", "cannot start a process for the task")

# A line in an attempt's log. The value is the step's name in double quotes.
_STEP_FAILED = _Phrase("Anywhere", "raftq: step * failed")

_CONSEQUENCE = re.compile(rf"{_PREREQUISITE}([0-9a-f]{{32}}) |\d+ of the \d+ jobs of its batch ")

# These errors mean an interruption, unless the text that follows has a cause of its own.
_INTERRUPTIONS = (f"{_GIVEN_BACK}: ", "outcome unknown: ")

# The first row applies whose pattern matches the start of the error, as in the server's src/jobs/job/cause.rs.
_CAUSES = (
    ("out of memory: killed for exceeding", "out_of_memory"),
    ("killed by signal *, probably out of memory", "out_of_memory"),
    ("exited with code *, probably out of memory", "out_of_memory"),
    ("timed out after ", "timeout"),
    ("killed by signal ", "signal"),
    ("cannot start ", "start_failed"),
    ("cannot switch to the --run-as user", "start_failed"),
    ("not begun: ", "start_failed"),
    ("worker * was lost", "worker_lost"),
    ("worker * was restarted", "worker_lost"),
    ("worker * returned without this attempt", "worker_lost"),
    ("the worker lost contact with the leader", "worker_lost"),
    ("its lease of * expired", "worker_lost"),
    ("its worker's guard process ", "worker_lost"),
    ("given back", "interrupted"),
    ("interrupted * allowed", "interrupted"),
    ("not begun within its ttl", "expired"),
    ("prerequisite ", "prerequisite"),
    ("job *, which it is after, ", "prerequisite"),
    ("an input ran again ", "prerequisite"),
    ("* jobs of its batch failed or were cancelled", "prerequisite"),
    ("* failed of * elements", "prerequisite"),
    ("* cancelled of * elements", "prerequisite"),
    ("only * elements were submitted", "prerequisite"),
    ("cancelled while it ", "cancelled"),
    ("replaced by job ", "cancelled"),
)


def _cause_in(error: str) -> Optional[str]:
    """Returns the cause of a failed attempt, if raftq wrote its error."""
    prefix = next((it for it in _INTERRUPTIONS if error.startswith(it)), "")
    causes = (cause for pattern, cause in _CAUSES if _starts_like(error[len(prefix):], pattern))
    return next(causes, "interrupted" if prefix else None)


def _is_consequence(error: str) -> bool:
    """Whether a job with this error never ran, because an earlier step failed."""
    return _CONSEQUENCE.match(error) is not None


def _failed_prerequisite(error: str) -> Optional[bytes]:
    match = _CONSEQUENCE.match(error)
    return bytes.fromhex(match[1]) if match and match[1] else None


def _is_postponement(error: str) -> bool:
    """Whether a task has raised RetryAfter."""
    return re.match(rf"{_RETRY_AFTER}[\d.e+-]+ s", error) is not None


def _is_own_decline(error: str) -> bool:
    """Whether a Python worker returned the job without calling its task. The history does not say whether an attempt
    asked for a delay, so only the exact forms count: a task's own error may have the same words elsewhere."""
    starts = (f"{_NOT_UNDERSTOOD}know the task ", f"{_OTHER_APPLICATION} ", f"{_NO_TASK_PROCESS}: ")
    return error.startswith(starts) or re.match(f".*: {_AWAITS_VERSION}$", error) is not None


def _without_awaited_version(error: str) -> str:
    return error.removesuffix(f": {_AWAITS_VERSION}")
