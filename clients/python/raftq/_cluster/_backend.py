"""The requests that an application makes, and their implementation for a real cluster."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import copy
import functools
import os
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent import futures
from contextvars import ContextVar
from typing import NamedTuple, Protocol, TypeVar

from .._core import (
    ALREADY_EXISTS,
    BATCH_BYTES_MAX,
    BATCH_JOBS_MAX,
    FAILED_PRECONDITION,
    NOT_FOUND,
    READ_CHECKPOINTS,
    TRY_SECONDS,
    UNAVAILABLE,
    Client,
    Map,
    RaftqError,
    Refused,
    Result,
    log,
)
from .._errors import ResultTimeout
from ._submit_order import JOB_OVERHEAD_BYTES, Key, OrderedSubmit, SubmitOrder, keys_of
from ._waiter import Waiter

T = TypeVar("T")

# Threads that make the short requests of coroutines.
REQUEST_THREADS = 16

# How long a wait can exceed its timeout while the cluster does not respond.
WAIT_GRACE_S = 1.0

_request_limit_s: ContextVar[float | None] = ContextVar("raftq.request_limit", default=None)


@contextlib.contextmanager
def request_limit(seconds: float) -> Iterator[None]:
    """Shortens the timeout of requests, because their caller has less time left."""
    outer = _request_limit_s.get()
    token = _request_limit_s.set(max(0.0, seconds if outer is None else min(seconds, outer)))
    try:
        yield
    finally:
        _request_limit_s.reset(token)


class LimitedClient(Client):
    """A client that obeys `request_limit`, and whose errors explain an outage."""

    _before_request: Callable[[], None] | None = None

    def call(
        self, kind: int, body: Map, timeout: float | None = None, one_try: float = TRY_SECONDS
    ) -> Map:
        if self._before_request:
            self._before_request()
        if (limit := _request_limit_s.get()) is not None:
            timeout = min(limit, self.timeout if timeout is None else timeout)
        try:
            return super().call(kind, body, timeout, one_try)
        except RaftqError as error:
            if type(error) is RaftqError and error.code == UNAVAILABLE:
                advice = "check that a node is running, and the addresses in RAFTQ_ADDRS or App"
                error.args = (f"cannot reach the cluster ({error.args[0]}): {advice}",)
            raise


def unanswered(ids: Sequence[bytes]) -> ResultTimeout:
    """Returns the error of a wait whose timeout has passed during an outage."""
    jobs = f"job {ids[0].hex()}" if len(ids) == 1 else f"{len(ids)} jobs"
    return ResultTimeout(
        f"the state of {jobs} is unknown, because the cluster did not respond within the timeout: "
        "check it with `python -m raftq status`"
    )


class Backend(Protocol):
    """A cluster, or its stand-in for tests. Jobs have the form that `Client` uses."""

    def submit(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]:
        """Submits the jobs, closes their batches, and returns the ids in order.

        `given_ids` are the ids that the application chose, so their jobs may already exist.
        """

    async def asubmit(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]: ...

    def get(self, job_id: bytes) -> Map:
        """Returns a job, with the sleep or wait that holds it as `wait`."""

    def failed_member(self, callback: bytes) -> bytes | None:
        """Returns a job of a batch that has failed or was cancelled."""

    def now(self) -> float:
        """Returns the seconds on the clock that timeouts use."""

    def cancel(self, ids: Sequence[bytes], missing_ok: bool = False) -> int:
        """Returns the number of jobs that are now cancelled."""

    def redo(self, ids: Sequence[bytes], names: list[str]) -> None:
        """Forgets saved failures, and reopens waits and calls. Raises Refused, and changes nothing,
        if a name matches in none of the jobs."""

    def retry(self, ids: Sequence[bytes], restart: bool) -> dict[bytes, Result]:
        """Retries jobs as one operation, and returns `{}` or the error for each."""

    def checkpoints(self, job_id: bytes) -> list[Map]: ...

    def failures(self, job_id: bytes) -> list[Map]: ...

    def send(self, job_id: bytes, name: str, value: bytes, *, key: str | None = None) -> Map: ...

    def workflow(self, job_id: bytes) -> Map: ...

    def wait(self, ids: Sequence[bytes], timeout: float | None) -> list[Map] | None:
        """Returns the finished jobs in order, or None after the timeout."""

    async def await_jobs(self, ids: Sequence[bytes], timeout: float | None) -> list[Map] | None: ...

    async def offload(self, request: Callable[[], T]) -> T:
        """Makes a request without blocking the event loop."""


class _Submit(NamedTuple):
    """A coroutine's job that waits for a thread."""

    job: Map
    deadline: float
    future: futures.Future[bytes]


class Cluster:
    """The connections and threads of one process. A forked child needs a new instance."""

    def __init__(self, client: Client) -> None:
        self.pid = os.getpid()
        self.client = client
        self._waiter = Waiter(client)
        self._submits: collections.deque[_Submit] = collections.deque()
        self._order = SubmitOrder()

    @functools.cached_property
    def _threads(self) -> futures.ThreadPoolExecutor:
        return futures.ThreadPoolExecutor(REQUEST_THREADS, "raftq")

    def _start(self, request: Callable[[], T]) -> futures.Future[T]:
        """Makes a request in another thread."""
        if threading.main_thread().is_alive():
            return self._threads.submit(request)
        # Python provides no executors once the main thread has returned.
        future: futures.Future[T] = futures.Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(request())
                except Exception as error:
                    future.set_exception(error)

        threading.Thread(target=run).start()
        return future

    def submit(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]:
        if not (keys := keys_of(jobs)):
            return self._submit_now(jobs, given_ids)
        submit = OrderedSubmit(jobs, given_ids, keys, self.now() + self.client.timeout)
        is_first = self._order.add(submit, can_send=True)
        try:
            if is_first:
                return self._submit_now(jobs, given_ids)
            if not futures.wait([submit.future], self.client.timeout).done:
                self._check_started(submit.future)
            return submit.future.result()
        finally:
            submit.future.cancel()
            if is_first:
                self._start_ordered(self._order.put_back([submit]))

    def _submit_now(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]:
        if len(jobs) == 1:
            job_id = self.client.submit(**jobs[0])
            if job_id in given_ids:
                self._check_existing(jobs[0])
            return [job_id]
        accepted: list[bytes] = []
        part: list[Map] = []
        try:
            for part in _parts(jobs):
                results = list(map(_checked, self.client.submit_batch(part, atomic=True)))
                accepted += [job["job_id"] for job in part]
                for job, result in zip(part, results):
                    if job["job_id"] in given_ids and not result["created"]:
                        self._check_existing(job)
            for job in jobs:
                if job.get("hold"):
                    with _unless_purged():
                        self.client.close_batch(job["job_id"])
        except BaseException as error:
            if not isinstance(error, (RaftqError, ValueError)) or getattr(error, "unknown", False):
                accepted += [job["job_id"] for job in part]
            # A job with a given id stays: a repeated submit would otherwise find it cancelled.
            self._roll_back([job_id for job_id in accepted if job_id not in given_ids])
            raise
        return [job["job_id"] for job in jobs]

    def _check_existing(self, job: Map) -> None:
        with _unless_purged():
            check_same_task(job, self.get(job["job_id"]))

    async def asubmit(self, jobs: list[Map], given_ids: Collection[bytes]) -> list[bytes]:
        if keys := keys_of(jobs):
            ordered = OrderedSubmit(jobs, given_ids, keys, self.now() + self.client.timeout)
            self._start_ordered(self._order.add(ordered, can_send=False))
            return await self._result(ordered.future)
        if len(jobs) > 1 or given_ids:
            return await self.offload(lambda: self._submit_now(jobs, given_ids))
        # Concurrent submits share requests, so that a burst does not time out in the queue.
        submit = _Submit(jobs[0], self.now() + self.client.timeout, futures.Future())
        self._submits.append(submit)
        self._start(self._send_submits)
        return [await self._result(submit.future)]

    def _send_submits(self) -> None:
        submits: list[_Submit] = []
        with contextlib.suppress(IndexError):
            while len(submits) < BATCH_JOBS_MAX:
                submit = self._submits.popleft()
                if submit.future.set_running_or_notify_cancel():
                    submits.append(submit)
        results: Sequence[Result | None] = [None] * len(submits)
        if len(submits) > 1:
            try:
                with request_limit(submits[0].deadline - self.now()):
                    results = self.client.submit_batch(submit.job for submit in submits)
            except Exception as error:  # One job is invalid, and fails again below.
                log.debug("cannot submit %d jobs together: %s", len(submits), error)
        for submit, result in zip(submits, results):
            if isinstance(result, dict):
                submit.future.set_result(result["id"])
            elif len(submits) == 1:
                self._send_alone(submit, result)
            else:
                try:  # A job that waits for room in a full queue must not delay the others.
                    self._threads.submit(self._send_alone, submit, result)
                except RuntimeError:  # The interpreter is exiting.
                    self._send_alone(submit, result)

    def _send_alone(self, submit: _Submit, earlier: RaftqError | None) -> None:
        """Gives a job its own retries and its own error, within what is left of its timeout."""
        left = submit.deadline - self.now()
        try:
            with request_limit(left):
                submit.future.set_result(self.client.submit(**submit.job))
        except Exception as error:
            submit.future.set_exception(_error_of(submit.job, error, earlier, left))

    def _start_ordered(self, count: int) -> None:
        for _ in range(count):
            self._start(self._send_ordered)

    def _send_ordered(self) -> None:
        taken = self._order.take()
        try:
            submits = [
                each
                for each in taken
                if each.future.running() or each.future.set_running_or_notify_cancel()
            ]
            if len(submits) == 1:
                self._send_ordered_alone(submits[0])
            elif submits:
                self._send_ordered_together(submits)
        finally:
            self._start_ordered(self._order.put_back(taken))

    def _send_ordered_alone(self, submit: OrderedSubmit) -> None:
        left = submit.deadline - self.now()
        try:
            with request_limit(left):
                submit.future.set_result(self._submit_now(submit.jobs, submit.given_ids))
        except Exception as error:
            submit.future.set_exception(_error_of(submit.jobs[0], error, submit.rejection, left))

    def _send_ordered_together(self, submits: list[OrderedSubmit]) -> None:
        """A submit whose future stays open is sent again."""
        lefts = [submit.deadline - self.now() for submit in submits]
        try:
            # In a backlog, the oldest submit never has the time for a response. It must not keep
            # the others from having one full try.
            with request_limit(max(min(lefts), min(max(lefts), TRY_SECONDS))):
                results = self.client.submit_batch(submit.jobs[0] for submit in submits)
        except Exception as error:  # One job is invalid, and fails again alone.
            log.debug("cannot submit %d jobs together: %s", len(submits), error)
            return
        passed: set[Key] = set()  # the keys of later jobs that were accepted
        for submit, result in reversed(list(zip(submits, results))):
            if not isinstance(result, RaftqError):
                passed |= submit.keys
            elif passed & submit.keys:  # Sending it again would reverse their order.
                submit.future.set_exception(_own_copy(result, submit.jobs[0]))
            else:
                submit.rejection = result
        for submit, result in zip(submits, results):
            if not isinstance(result, RaftqError):
                try:
                    if result["id"] in submit.given_ids and not result["created"]:
                        self._check_existing(submit.jobs[0])
                    submit.future.set_result([result["id"]])
                except RaftqError as error:
                    submit.future.set_exception(error)

    def _roll_back(self, ids: list[bytes]) -> None:
        try:
            self.client.cancel(ids)
        except RaftqError as error:
            log.error("cannot cancel the incomplete workflow of job %s: %s", ids[0].hex(), error)

    def get(self, job_id: bytes) -> Map:
        job = self.client._get_job({"id": job_id, "record": True})
        return {**job, "wait": (job.get("record") or {}).get("wait")}

    def failed_member(self, callback: bytes) -> bytes | None:
        for status in ("failed", "cancelled"):
            for job in self.client.list(status, limit=1, batch=callback):
                return bytes(job["id"])
        return None

    def now(self) -> float:
        return time.monotonic()

    def cancel(self, ids: Sequence[bytes], missing_ok: bool = False) -> int:
        finished = (FAILED_PRECONDITION, NOT_FOUND) if missing_ok else (FAILED_PRECONDITION,)
        return sum(
            _checked(result)["status"] == "cancelled"
            for result in self.client.cancel(ids).values()
            if getattr(result, "code", None) not in finished
        )

    def redo(self, ids: Sequence[bytes], names: list[str]) -> None:
        self.client._redo(list(ids), names)

    def retry(self, ids: Sequence[bytes], restart: bool) -> dict[bytes, Result]:
        return self.client.retry(ids, restart=restart)

    def checkpoints(self, job_id: bytes) -> list[Map]:
        return self.client.checkpoints(job_id)

    def failures(self, job_id: bytes) -> list[Map]:
        return list(self.client.call(READ_CHECKPOINTS, {"id": job_id}).get("failures", ()))

    def send(self, job_id: bytes, name: str, value: bytes, *, key: str | None = None) -> Map:
        return self.client.send(job_id, name, value, json=True, key=key)

    def workflow(self, job_id: bytes) -> Map:
        return self.client.workflow(job_id)

    def wait(self, ids: Sequence[bytes], timeout: float | None) -> list[Map] | None:
        future = self._waiter.watch(ids, timeout)
        try:
            return future.result(None if timeout is None else timeout + WAIT_GRACE_S)
        except futures.TimeoutError:
            raise unanswered(ids) from None
        finally:
            future.cancel()

    async def await_jobs(self, ids: Sequence[bytes], timeout: float | None) -> list[Map] | None:
        future = asyncio.wrap_future(self._waiter.watch(ids, timeout))
        with contextlib.suppress(asyncio.TimeoutError):
            limit = None if timeout is None else timeout + WAIT_GRACE_S
            return await asyncio.wait_for(future, limit)
        raise unanswered(ids)

    async def offload(self, request: Callable[[], T]) -> T:
        deadline = self.now() + self.client.timeout

        def limited() -> T:
            with request_limit(deadline - self.now()):
                return request()

        return await self._result(self._start(limited))

    async def _result(self, future: futures.Future[T]) -> T:
        """Fails a request that no thread has started within the timeout."""
        result = asyncio.wrap_future(future)
        try:
            await asyncio.wait([result], timeout=self.client.timeout)
            self._check_started(future)
            return await result
        finally:
            result.cancel()

    def _check_started(self, future: futures.Future[T]) -> None:
        if future.cancel():
            timeout = self.client.timeout
            message = f"not sent within {timeout:g} s, because earlier requests are unanswered"
            raise RaftqError(message, UNAVAILABLE, "UNAVAILABLE")


def _error_of(job: Map, error: Exception, earlier: RaftqError | None, left: float) -> Exception:
    """Chooses between a job's own error, and that of the shared request in which it was first."""
    return _own_copy(earlier, job) if earlier and (earlier.unknown or left <= 0) else error


def _own_copy(error: RaftqError, job: Map) -> RaftqError:
    own = copy.copy(error)  # The jobs of the request share the original.
    own.job_id, own.job_ids = job["job_id"], []
    return own


def check_same_task(request: Map, existing: Map) -> None:
    """The cluster ignores metadata when it compares jobs, so it cannot tell their tasks apart."""
    task = ((existing.get("options") or {}).get("meta") or {}).get("task")
    if task != request["meta"]["task"]:
        raise Refused(
            f"job {existing['id'].hex()} already exists for another task ({task}): "
            "give each job its own job_id",
            ALREADY_EXISTS,
            "ALREADY_EXISTS",
        )


def _checked(result: Result) -> Map:
    if isinstance(result, RaftqError):
        raise result
    return result


@contextlib.contextmanager
def _unless_purged() -> Iterator[None]:
    """Ignores that an accepted job is gone: it has finished and was purged."""
    try:
        yield
    except RaftqError as error:
        if error.name != "NOT_FOUND":
            raise


def _parts(jobs: list[Map]) -> Iterator[list[Map]]:
    """Splits jobs into requests that can be atomic."""
    part: list[Map] = []
    room = BATCH_BYTES_MAX
    for job in jobs:
        size = len(job["payload"]) + JOB_OVERHEAD_BYTES
        if part and size > room:
            yield part
            part, room = [], BATCH_BYTES_MAX
        part.append(job)
        room -= size
    if part:
        yield part
