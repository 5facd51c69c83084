"""Calls to child jobs. A call saves an id as a step, submits that id, and waits for it."""

from __future__ import annotations

import contextlib
import itertools
import json
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from .._cluster._checkpoints import RETRY_PAUSE_S, NoStore
from .._core import (
    ALREADY_EXISTS,
    DEADLINE_EXCEEDED,
    INVALID_ARGUMENT,
    NOT_FOUND,
    NOT_LEADER,
    UNAVAILABLE,
    Final,
    Map,
    RaftqError,
    Result,
    _warn,
    is_stdout_cut,
    new_job_id,
    parse_job_id,
)
from .._core._client import _element_ids
from .._errors import AttemptEnded, ChildFailed, WaitTimeout
from .._options import Duration
from .._tasks._workflow import Parallel, Step, _Request
from .._values._codec import dumps
from ._threads import Threads
from ._waits import WaitCall
from ._wakeups import completion

if TYPE_CHECKING:
    from ._steps import Ledger

T = TypeVar("T")

CHILDREN_MAX = 1000

_OUTAGES = (UNAVAILABLE, NOT_LEADER, DEADLINE_EXCEEDED)
_RESTART = "to run the job again with new children, use `raftq dead retry --restart`"


class ChildCall(WaitCall):
    """One use of `call` or `call_all`. The save and the submit are part of the wait's request, so
    the order of replay sees only a wait."""

    def __init__(
        self, ledger: Ledger, name: str, children: Any, timeout: Duration, is_array: bool
    ) -> None:
        super().__init__(ledger, name, timeout)
        context = self._context
        with self._sealing():
            self._steps = _checked(name, children if is_array else [children])
            self._count = len(self._steps) if is_array else None
            if isinstance(context._store, NoStore):
                context._store.wait(self._wait)  # It raises the error of a direct call.
            if context._at_most_once:
                raise Final(f"cannot call {name!r}, because the job has at_most_once")

    def run(self) -> list[Any]:
        with self._sealing():
            super().run()
            return self._decoded(self._read())

    async def arun(self) -> list[Any]:
        with self._sealing():
            await super().arun()
            return self._decoded(await completion(Threads(1).submit(self._read)))

    @contextlib.contextmanager
    def _sealing(self) -> Iterator[None]:
        """A fallback may follow only an outcome that the cluster has recorded. After any other
        error, the child may still run."""
        try:
            yield
        except (ChildFailed, WaitTimeout, AttemptEnded):
            raise
        except Exception as error:
            self._context._seal(error)
            raise

    @contextlib.contextmanager
    def _claimed(self) -> Iterator[None]:
        name, count = self._wait.name, self._count
        new = {"child": new_job_id().hex(), **({} if count is None else {"count": count})}
        with super()._claimed(), self._ledger.calling(name, dumps(new)) as (saved, self._write):
            self._id = _child_id(name, saved, count)
            self._ids = [self._id] if count is None else _element_ids(self._id, {"open": count})
            self._wait = self._wait._replace(child=self._id)
            yield

    def _request(self) -> Map:
        with self._hooked():
            return super()._request()

    async def _arequest(self) -> Map:
        with self._hooked():
            return await super()._arequest()

    def _hooked(self) -> contextlib.AbstractContextManager[None]:
        """Builds the jobs, unless the call has a record. Hooks need the caller's thread."""
        if self._wait.name in self._ledger.signals or not self._steps:
            return contextlib.nullcontext()
        self._jobs = [{**step._job, "job_id": it} for step, it in zip(self._steps, self._ids)]
        setup = {"parent": bytes.fromhex(self._context.id)}
        if self._count is None:
            self._jobs[0]["setup"] = setup
        else:
            for index, job in enumerate(self._jobs):
                job.update(batch=self._id, meta={**job["meta"], "index": str(index)})
            task = self._steps[0]._task
            array = {"job_id": self._id, "queue": task.queue, "payload": b"", "hold": True}
            array.update(meta={"task": task.name}, setup={**setup, "array_size": self._count})
            self._jobs.insert(0, array)
        return _Children(self._steps, self._jobs)._hooked()

    def _ask(self) -> Map:
        """A call that has a record never submits, because its child may have been purged."""
        name, records = self._wait.name, self._ledger.signals
        with self._sealing():  # The caller may have been cancelled.
            if name not in records:
                if self._write:
                    self._ledger.write(self._write)
                if not self._steps:
                    return {"state": "received", "child_status": "completed"}
                self._submit()
            signal = super()._ask()
        records.setdefault(name, {"name": name, "state": "open"})
        return signal

    def _submit(self) -> None:
        backend = self._steps[0]._task.app._backend()
        failed = f"cannot submit the call {self._wait.name!r}"
        try:
            self._through_outage(lambda: backend.submit_children(self._jobs))
        except ValueError as error:
            raise Final(f"{failed}: {error}") from None
        except RaftqError as error:
            error.args = (f"{failed}: {error.args[0]}",)
            if error.code == INVALID_ARGUMENT:
                raise Final(error.args[0]) from None
            if error.code != ALREADY_EXISTS:  # An earlier attempt has passed other arguments.
                raise

    def _value(self, signal: Map) -> None:
        child, status = self._id.hex(), signal.get("child_status")
        if signal["state"] == "timed_out":
            raise WaitTimeout(f"child {child} of the call {self._wait.name!r} did not end in time")
        if status in ("failed", "cancelled"):
            raise ChildFailed(child, status, signal.get("child_error") or "")
        if status != "completed":
            raise self._purged(self._id)

    def _read(self) -> dict[bytes, Result]:
        if not self._steps:
            return {}
        backend = self._steps[0]._task.app._backend()
        return self._through_outage(lambda: backend.get_all(self._ids))

    def _decoded(self, jobs: dict[bytes, Result]) -> list[Any]:
        return [self._result(step, it, jobs[it]) for step, it in zip(self._steps, self._ids)]

    def _result(self, step: Step[Any], job_id: bytes, job: Result) -> Any:
        if isinstance(job, RaftqError):
            raise self._purged(job_id) if job.code == NOT_FOUND else job
        if job["status"] != "completed":  # Another job has reused the id.
            raise self._purged(job_id)
        result = f"the result of child {job_id.hex()}"
        if is_stdout_cut(job):
            raise Final(f"{result} was truncated: it must fit in the job's keep-output; {_RESTART}")
        try:
            return step._task._signature.decode_result(json.loads(job["stdout"] or b"null"))
        except (TypeError, ValueError, RecursionError) as error:
            raise Final(f"{result} does not match its type: {error}") from error.__cause__

    def _purged(self, job_id: bytes) -> Final:
        return Final(
            f"job {job_id.hex()} of the call {self._wait.name!r} was purged, so its result is "
            f"unknown: {_RESTART}"
        )

    def _through_outage(self, request: Callable[[], T]) -> T:
        """Repeats a request until the cluster decides it, or the attempt ends."""
        while not self._context._is_cancelled():
            try:
                return request()
            except RaftqError as error:
                if not error.unknown and error.code not in _OUTAGES:
                    raise
                _warn("calls", f"job {self._context.id} is waiting for the cluster: {error}")
            time.sleep(RETRY_PAUSE_S)
        raise AttemptEnded


class _Children(_Request):
    def __init__(self, steps: list[Step[Any]], jobs: list[Map]) -> None:
        self._steps, self._app, self._jobs = steps, steps[0]._task.app, jobs


def _checked(name: str, children: object) -> list[Step[Any]]:
    invalid = f"invalid call {name!r}"
    children = children._steps if isinstance(children, Parallel) else children
    if not isinstance(children, Iterable):
        raise Final(f"{invalid}: expected a list of task.prepare(...), or task.map(...)")
    steps = list(itertools.islice(children, CHILDREN_MAX + 1))
    if len(steps) > CHILDREN_MAX:
        raise Final(f"{invalid}: it has over {CHILDREN_MAX} children: split it into several calls")
    for step in steps:
        if not isinstance(step, Step) or step._source or step._failure_handlers:
            raise Final(f"{invalid}: a child is one task.prepare(...), without then or on_failure")
        if "job_id" in step._job or "unique" in step._job:
            raise Final(f"{invalid}: a child cannot have a job_id or a unique key: omit the option")
        if step._task.app is not steps[0]._task.app:
            raise Final(f"{invalid}: task {step._task.name} belongs to another App")
    return steps


def _child_id(name: str, saved: bytes, count: int | None) -> bytes:
    """Reads the value of a call's step, which is the same in all libraries."""
    try:
        call = json.loads(saved)
        child, former = parse_job_id(call["child"]), call.get("count")
    except (KeyError, TypeError, ValueError):
        raise Final(f"{name!r} was saved as a step, and is now a call: use another name") from None
    if former != count:
        before, now = ("one child" if it is None else f"a list of {it}" for it in (former, count))
        raise Final(
            f"the call {name!r} was made with {before}, and now has {now}: compute the list in a "
            "step, so that every attempt gets the same one"
        )
    return child
