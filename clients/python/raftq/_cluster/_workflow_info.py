"""Reads, retries and cancels a workflow: all jobs that are connected to one job."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from .._core import FAILED_PRECONDITION, Map, RaftqError, Refused
from .._core._phrases import _PURGED_INPUT
from ._backend import Backend

# Running jobs can add jobs, so a workflow is read again until nothing is left to cancel.
CANCEL_PASSES_MAX = 16


@dataclass(frozen=True)
class StatusCounts:
    """A number of jobs for each status."""

    pending: int = 0
    running: int = 0
    completed: int = 0
    failed: int = 0
    cancelled: int = 0

    @property
    def total(self) -> int:
        return self.pending + self.running + self.completed + self.failed + self.cancelled


@dataclass(frozen=True)
class WorkflowStage:
    """The jobs of a workflow that have the same task and depth."""

    name: str
    depth: int
    """The length of the longest chain of inputs that leads to these jobs."""
    counts: StatusCounts
    job_id: str
    """The stage's first failure, or else its first job."""
    after: Sequence[int]
    """The positions of the stages that this one waits for."""


@dataclass(frozen=True)
class WorkflowFailure:
    """A job of a workflow that failed or was cancelled."""

    job_id: str
    name: str
    status: str
    error: str


@dataclass(frozen=True)
class WorkflowInfo:
    """The state of a workflow at one moment."""

    counts: StatusCounts
    stages: Sequence[WorkflowStage]
    """The first 500 stages, each after the stages that it waits for."""
    omitted_stages: int
    first_failure: WorkflowFailure | None
    """The first job that failed by itself, or else the first that was cancelled."""
    too_large: bool
    """Whether more than 100,000 jobs are connected, of which this describes the nearest."""


def _counts(counts: Map) -> StatusCounts:
    return StatusCounts(*(counts[status] for status in StatusCounts.__dataclass_fields__))


def read_workflow(backend: Backend, job_id: bytes) -> WorkflowInfo:
    workflow = backend.workflow(job_id)
    stages = [
        WorkflowStage(it["name"], it["depth"], _counts(it["counts"]), it["job"].hex(), it["after"])
        for it in workflow["stages"]
    ]
    failure = None
    if first := workflow.get("first_failure"):
        failure = WorkflowFailure(first["id"].hex(), first["name"], first["status"], first["error"])
    counts, omitted = _counts(workflow["counts"]), workflow["omitted_stages"]
    return WorkflowInfo(counts, stages, omitted, failure, workflow["too_large"])


def retry_workflow(backend: Backend, job_id: bytes, restart: bool, redo: list[str]) -> int:
    workflow = _whole(backend, job_id)
    ids = workflow["retryable"]
    if redo:  # The cluster retries the child of an ended call together with its parent.
        backend.redo([*ids, *(workflow.get("ended_children") or ())], redo)
    results = backend.retry(ids, restart)
    rejected = {each: it for each, it in results.items() if isinstance(it, RaftqError)}
    count = len(ids) - len(rejected)
    after = backend.workflow(job_id)
    # Another client may have retried or purged a job, which is not an error.
    for each in after["retryable"]:
        if error := rejected.get(each):
            text = f"retried {count} of {len(ids)} jobs, but not job {each.hex()}: {error.args[0]}"
            raise Refused(text, error.code, error.name)
    if (first := after.get("first_failure")) and _PURGED_INPUT.is_in(first["error"]):
        raise _refusal(f"job {first['id'].hex()} failed again: {first['error']}")
    return count


def check_inputs(backend: Backend, job: Map) -> None:
    """Raises Refused if a retry of only this job would wait for a failed or cancelled input."""
    options = job.get("options") or {}
    if options.get("after_failed", "run" if options.get("hold") else "fail") == "run":
        return
    failed = backend.failed_member(job["id"]) if options.get("hold") else None
    for each in options.get("after", ()):
        with contextlib.suppress(Refused):  # The input was purged, which the cluster handles.
            if not failed and backend.get(each)["status"] in ("failed", "cancelled"):
                failed = each
    if failed:
        raise _refusal(
            f"job {job['id'].hex()} was not retried, because it would wait for job {failed.hex()}, "
            "which did not complete: use retry_workflow(), or retry that job first"
        )


def cancel_workflow(backend: Backend, job_id: bytes) -> int:
    count = 0
    for _ in range(CANCEL_PASSES_MAX):
        ids = _whole(backend, job_id)["unfinished"]
        if not ids:
            return count
        count += backend.cancel(ids, missing_ok=True)
    raise _refusal(
        f"cancelled {count} jobs, but the workflow keeps getting new ones: stop what submits them"
    )


def _whole(backend: Backend, job_id: bytes) -> Map:
    workflow = backend.workflow(job_id)
    if workflow["too_large"]:
        raise _refusal(
            f"nothing was changed, because too many jobs are connected to job {job_id.hex()}: "
            "retry or cancel them by queue or by batch"
        )
    return workflow


def _refusal(message: str) -> Refused:
    return Refused(message, FAILED_PRECONDITION, "FAILED_PRECONDITION")
