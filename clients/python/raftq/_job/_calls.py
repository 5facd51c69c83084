"""Calls to child jobs. A call is a wait whose request also saves a step and submits the children.

A replay takes the results from pages that the attempt reads when it first needs them.
"""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import Iterable
from typing import Any

from .._cluster._calls import CHILDREN_MAX, Call, ReadCalls, digests_of
from .._cluster._checkpoints import NoStore
from .._core import Final, Map
from .._errors import AttemptEnded, ChildFailed, WaitTimeout
from .._options import Duration
from .._tasks._workflow import Parallel, Step, _Request
from ._steps import Ledger, Sealing
from ._threads import Threads
from ._waits import WaitCall
from ._wakeups import completion

_HANDLED = (ChildFailed, WaitTimeout, AttemptEnded)
_FAILURES = ("failed", "cancelled")
_RESTART = "to run the job again with new children, use `raftq dead retry --restart`"


class ChildCall(WaitCall):
    """One use of `call` or `call_all`. The order of replay sees only its wait."""

    _is_call = True
    _jobs: list[Map] | None = None
    _is_compared = False  # whether the cluster has put the results in the order of this call

    def __init__(
        self,
        ledger: Ledger,
        name: str,
        children: Any,
        timeout: Duration,
        is_array: bool,
        is_settled: bool = False,
    ) -> None:
        super().__init__(ledger, name, timeout)
        context, self._is_settled = self._context, is_settled
        with self._sealing():
            self._steps = steps = _listed(name, children) if is_array else [children]
            _check(name, steps)
            self._count = len(steps) if is_array else None
            self._digests = digests_of([(it._task.name, it._job) for it in steps])
            if isinstance(context._store, NoStore):
                context._store.wait(self._wait)  # It raises the error of a direct call.
            if context._at_most_once:
                raise Final(f"cannot call {name!r}, because the job has at_most_once")

    def run(self) -> list[Any]:
        with self._sealing():
            signal = super().run()
            results = self._cached(signal)
            return self._outcome(signal, self._read(signal) if results is None else results)

    async def arun(self) -> list[Any]:
        with self._sealing():
            signal = await super().arun()
            if (results := self._cached(signal)) is None:
                results = await completion(Threads(1).submit(lambda: self._read(signal)))
            return self._outcome(signal, results)

    def _sealing(self) -> Sealing:
        """A fallback may follow only an outcome that the cluster has recorded. After any other
        error, the child may still run."""
        return Sealing(self._context, (Exception,), unless=_HANDLED)

    def __enter__(self) -> None:
        super().__enter__()
        try:
            self._ledger.start_call(self._wait.name)
        except BaseException as error:
            super().__exit__(type(error), error, None)
            raise

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self._ledger.end_call(self._wait.name, has_outcome=not kind)
        super().__exit__(kind, error, traceback)

    def _request(self) -> Map:
        with self._hooked():
            return super()._request()

    async def _arequest(self) -> Map:
        with self._hooked():
            return await super()._arequest()

    def _hooked(self) -> contextlib.AbstractContextManager[None]:
        """Builds the jobs, unless the call has its children. Hooks need the caller's thread."""
        record = self._ledger.signals.get(self._wait.name, {})
        if record.get("child") and not record.get("awaits_room"):
            return contextlib.nullcontext()
        self._jobs = [dict(step._job) for step in self._steps]
        if not self._jobs:
            return contextlib.nullcontext()
        if self._count is not None:
            for index, job in enumerate(self._jobs):
                job["meta"] = {**job["meta"], "index": str(index)}
        return _Children(self._steps, self._jobs)._hooked()

    def _ask(self, is_replay: bool = False) -> Map:
        token = self._steps[0]._task.app._token if self._jobs else None
        is_array = self._count is not None
        call = Call(self._wait, is_array, self._digests, self._jobs, token, is_replay)
        with self._sealing():  # The caller may have been cancelled.
            response = self._ledger.call(call)
        self._is_compared, pages = True, self._ledger.call_results
        pages.pop(self._wait.name, None)
        pages.update((it["name"], it) for it in response.get("calls") or ())
        return dict(response["wait"])

    def _value(self, signal: Map) -> Map:
        name = self._wait.name
        if signal["state"] == "timed_out":
            # The cluster recognizes the call that has ended a job by the child's id in the error.
            what = f"child {signal['child'].hex()} of the call {name!r}"
            if signal.get("awaits_room"):
                reason = signal.get("child_error") or "the cluster had no room for its children"
                raise WaitTimeout(f"{what} did not start in time: {reason}")
            raise WaitTimeout(f"{what} did not end in time")
        if signal.get("child_status") not in ("completed", *_FAILURES):
            raise self._purged(signal["child"])
        return signal

    def _needed(self, signal: Map) -> int:
        """Returns how many results the call must read."""
        return len(self._steps) if self._is_settled or signal["child_status"] == "completed" else 0

    def _matches(self, item: Map) -> bool:
        """A call that release 0.8.0 has made has no digests."""
        is_same = self._is_compared or item["digests"] in (self._digests, b"")
        return is_same and item.get("count") == self._count

    def _cached(self, signal: Map) -> list[Map] | None:
        """Returns the results if that takes no request."""
        name, needed = self._wait.name, self._needed(signal)
        item = self._ledger.call_results.get(name)
        if item is None:
            return [] if self._is_compared and not needed else None
        if not self._matches(item) or len(item["results"]) < needed:
            return None
        del self._ledger.call_results[name]
        return list(item["results"])

    def _read(self, signal: Map) -> list[Map]:
        item = self._first_part()
        if not self._matches(item):
            self._ask(is_replay=True)
            item = self._first_part()
        if item.get("count") != self._count:  # Only the purge of its array hides a length.
            raise self._purged(signal["child"])
        results = list(item["results"])
        while len(results) < self._needed(signal):
            if not (more := self._read_page(len(results))["results"]):
                raise self._purged(signal["child"])
            results += more
        return results

    def _first_part(self) -> Map:
        item = self._ledger.call_results.pop(self._wait.name, None)
        return item or self._read_page(0)

    def _read_page(self, start: int) -> Map:
        """Keeps the page's later calls in place of the previous page's, which bounds the memory."""
        first, *later = self._context._store.read_calls(ReadCalls(self._wait.name, start))
        self._ledger.call_results.clear()
        self._ledger.call_results.update({it["name"]: it for it in later})
        return first

    def _outcome(self, signal: Map, results: list[Map]) -> list[Any]:
        if (status := signal["child_status"]) in _FAILURES and not self._is_settled:
            raise ChildFailed(signal["child"].hex(), status, signal.get("child_error") or "")
        return list(map(self._result, self._steps, results))

    def _result(self, step: Step[Any], job: Map) -> Any:
        if job["status"] in _FAILURES and self._is_settled:
            return ChildFailed(job["id"].hex(), job["status"], job.get("error") or "")
        if job["status"] != "completed":
            raise self._purged(job["id"])
        if job.get("cut"):
            raise Final(
                f"the result of child {job['id'].hex()} was truncated: it must fit in the job's "
                f"keep-output; {_RESTART}"
            )
        try:
            text = (job.get("result") or b"null").decode("utf-8-sig")
            return step._task._signature.decode_result(json.loads(text))
        except (TypeError, ValueError, RecursionError) as error:
            raise Final(
                f"the result of child {job['id'].hex()} does not match its type: {error}"
            ) from error.__cause__

    def _purged(self, job_id: bytes) -> Final:
        return Final(
            f"job {job_id.hex()} of the call {self._wait.name!r} was purged, so its result is "
            f"unknown: {_RESTART}"
        )


class _Children(_Request):
    def __init__(self, steps: list[Step[Any]], jobs: list[Map]) -> None:
        self._steps, self._app, self._jobs = steps, steps[0]._task.app, jobs


def _invalid(name: str, reason: str) -> Final:
    return Final(f"invalid call {name!r}: {reason}")


def _listed(name: str, children: object) -> list[Any]:
    children = children._steps if isinstance(children, Parallel) else children
    if not isinstance(children, Iterable):
        raise _invalid(name, "expected a list of task.prepare(...), or task.map(...)")
    steps = list(itertools.islice(children, CHILDREN_MAX + 1))
    if len(steps) > CHILDREN_MAX:
        raise _invalid(name, f"it has over {CHILDREN_MAX} children: split it into several calls")
    return steps


def _check(name: str, steps: list[Any]) -> None:
    for step in steps:
        if not isinstance(step, Step) or step._source or step._failure_handlers:
            raise _invalid(name, "a child is one task.prepare(...), without then or on_failure")
        if "job_id" in step._job:
            raise _invalid(name, "a child cannot have a job_id: omit the option")
        if "unique" in step._job:
            raise _invalid(
                name,
                f"a child cannot have a unique key: prepare task {step._task.name} with "
                "`options(unique=None)`",
            )
        if step._task.app is not steps[0]._task.app:
            raise _invalid(name, f"task {step._task.name} belongs to another App")
