"""Submits, follows and cancels the commands of a workflow engine: Snakemake or submitit."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from ._cluster._addresses import find_addresses
from ._cluster._causes import cause_of
from ._core import (
    CHECK_NEEDS,
    FINAL,
    MEMORY_BYTES_MIN,
    NOT_FOUND,
    PERMISSION_DENIED,
    Client,
    Map,
    RaftqError,
    _checked_need,
    _warn,
    log,
)

T = TypeVar("T")

PING = 0x10
# How long a submit waits for a cluster that has responded before.
OUTAGE_S = 600.0
RETRY_PAUSE_S = 1.0

_STATES_OF_CAUSES = {"timeout": "TIMEOUT", "out_of_memory": "OUT_OF_MEMORY"}


class Commands:
    """A connection to the cluster of `RAFTQ_ADDRS`. Threads can share it."""

    def __init__(self) -> None:
        self._client = Client(find_addresses())
        self._has_responded = False
        # The jobs that may have been submitted, and were not seen finished.
        self._unfinished: set[bytes] = set()

    def submit(self, jobs: Sequence[Map]) -> None:
        """Submits jobs that have ids, and the same `queue`, `tags`, `slots` and `need`."""
        if not self._has_responded:  # A wrong address must not look like an outage.
            self._client.call(PING, {})
            self._has_responded = True
        if "mem" in jobs[0]["need"] and _persist(lambda: self._lacks_memory(jobs[0])):
            _warn(
                "engine memory",
                "raftq: no suitable worker declares memory, so jobs neither reserve it nor are "
                "limited to it: start the workers with --resource mem=auto",
            )
            jobs = [{**job, "need": _without_memory(job)} for job in jobs]
        self._unfinished.update(job["job_id"] for job in jobs)
        _persist(lambda: self._submit_once(jobs))

    def _submit_once(self, jobs: Sequence[Map]) -> None:
        for result in self._client.submit_batch(jobs):
            if isinstance(result, RaftqError):
                raise result

    def _lacks_memory(self, job: Map) -> bool:
        """Returns whether the job would wait only because its workers declare no memory.

        Workflows name amounts for any cluster, which must not block them on a default one.
        """

        def would_wait(**memory: int) -> bool:
            need = _checked_need("need", {**_without_memory(job), **memory})
            body = {"queue": job["queue"], "command": True, "tags": sorted(job["tags"])}
            checked = self._client.call(CHECK_NEEDS, {**body, "slots": job["slots"], "need": need})
            return bool(checked.get("warning"))

        return would_wait(mem=MEMORY_BYTES_MIN) and not would_wait()

    def states(self, ids: Iterable[bytes]) -> dict[bytes, tuple[str, str]]:
        """Returns each job's state, in Slurm's words, and its error. An outage leaves jobs out."""
        try:
            jobs = self._client.wait(ids, timeout=0)
        except RaftqError as error:
            _warn("engine states", f"raftq: cannot check the jobs, and will try again: {error}")
            return {}
        states = {}
        for job_id, job in jobs.items():
            if not isinstance(job, RaftqError):
                cause = cause_of(job) if job["status"] == "failed" else None
                state = _STATES_OF_CAUSES.get(cause or "", job["status"].upper())
                states[job_id] = (state, job.get("error") or "")
            elif job.code == NOT_FOUND:
                states[job_id] = ("NOT_FOUND", "the cluster does not have it: it may be purged")
            else:
                _warn("engine states", f"raftq: cannot check job {job_id.hex()}: {job}")
                continue
            if isinstance(job, RaftqError) or job["status"] in FINAL:
                self._unfinished.discard(job_id)
        return states

    def cancel(self, ids: Iterable[bytes]) -> None:
        """Raises `RaftqError`, unless each job is now cancelled, finished or unknown."""
        for result in self._client.cancel(ids).values():
            if isinstance(result, RaftqError) and (
                not result.is_final() or result.code == PERMISSION_DENIED
            ):
                raise result

    def abandon(self, ids: Iterable[bytes] | None = None) -> None:
        """Cancels these jobs or all, if they may be unfinished. A failure is only logged."""
        left = set(self._unfinished) if ids is None else self._unfinished & set(ids)
        try:
            self.cancel(left)
        except RaftqError as error:
            command = " ".join(["raftq cancel", *(job_id.hex() for job_id in sorted(left))])
            log.error("raftq: jobs may still be running (%s): run `%s`", error, command)
        self._unfinished -= left


def _without_memory(job: Map) -> Map:
    return {name: amount for name, amount in job["need"].items() if name != "mem"}


def _persist(request: Callable[[], T]) -> T:
    """Repeats a request through an outage."""
    deadline = time.monotonic() + OUTAGE_S
    while True:
        try:
            return request()
        except RaftqError as error:
            if error.is_final() or time.monotonic() > deadline:
                raise
            _warn("engine submit", f"raftq: cannot submit yet, and will try again: {error}")
            time.sleep(RETRY_PAUSE_S)
