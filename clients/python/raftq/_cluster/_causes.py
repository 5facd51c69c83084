"""Classifies why an attempt failed, by the rules of the server's `src/jobs/job/cause.rs`."""

from __future__ import annotations

from fnmatch import fnmatchcase

from .._core import Map

# These errors mean an interruption, unless the text that follows has a cause of its own.
_INTERRUPTIONS = ("given back: ", "outcome unknown: ")

# The first row applies whose pattern matches the start of the error. `*` matches any text.
_RULES = (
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


def cause_of_error(error: str, exit_code: int | None) -> str:
    prefix = next((it for it in _INTERRUPTIONS if error.startswith(it)), "")
    text = error.removeprefix(prefix)
    for pattern, cause in _RULES:
        if fnmatchcase(text, f"{pattern}*"):
            return cause
    if prefix:
        return "interrupted"
    return "error" if exit_code is None else "exit_code"


def cause_of(job: Map) -> str | None:
    """Returns why a job did not complete or, if it is unfinished, why its last attempt failed."""
    if job["status"] in ("pending", "running") and job.get("past"):
        job = job["past"][-1]
    elif job["status"] not in ("failed", "cancelled"):
        return None
    cause = cause_of_error(job.get("error") or "", job.get("exit_code"))
    # The test queue has its own words for a cancel.
    return "cancelled" if cause == "error" and job.get("status") == "cancelled" else cause
