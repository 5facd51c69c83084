"""Classifies why an attempt failed, by the rules of the server's `src/jobs/job/cause.rs`."""

from __future__ import annotations

from .._core import Map
from .._core._phrases import _cause_in


def cause_of_error(error: str, exit_code: int | None) -> str:
    return _cause_in(error) or ("error" if exit_code is None else "exit_code")


def cause_of(job: Map) -> str | None:
    """Returns why a job did not complete or, if it is unfinished, why its last attempt failed."""
    if job["status"] in ("pending", "running") and job.get("past"):
        job = job["past"][-1]
    elif job["status"] not in ("failed", "cancelled"):
        return None
    cause = cause_of_error(job.get("error") or "", job.get("exit_code"))
    # The test queue has its own words for a cancel.
    return "cancelled" if cause == "error" and job.get("status") == "cancelled" else cause
