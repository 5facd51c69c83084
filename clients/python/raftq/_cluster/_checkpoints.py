"""The saved steps and cursors of a job, their limits, and the places that store them."""

from __future__ import annotations

import contextlib
import functools
import json
import re
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any, Literal, NamedTuple, Protocol

from .._core import (
    ALREADY_EXISTS,
    FAILED_PRECONDITION,
    INVALID_ARGUMENT,
    NOT_FOUND,
    PERMISSION_DENIED,
    READ_CHECKPOINTS,
    STALE_FENCE,
    TRY_SECONDS,
    UNAUTHENTICATED,
    WRITE_CHECKPOINT,
    Client,
    Final,
    Job,
    Map,
    RaftqError,
    Refused,
    _warn,
    clock,
    log,
)
from .._core._base import (
    _CALL,
    _READ_CALLS,
    _WAIT_FOR_NEXT_SIGNAL,
    _WAIT_FOR_SIGNAL,
    _WRITE_FAILURE,
)
from .._core._frames import _token
from .._errors import AttemptEnded, RetryAfter
from ._calls import Call, ReadCalls, bodies_of
from ._failures import KIND as FAILURE
from ._failures import FailureWrite
from ._save_pipeline import Callback, SavePipeline
from ._signals import KIND, Wait

Kind = Literal["step", "cursor"]

NAME_BYTES_MAX = 128
VALUE_BYTES_MAX = 64 << 10

# The limits of one job.
CHECKPOINTS_MAX = 1000
CHECKPOINT_BYTES_MAX = 1 << 20

# The timeout of a request doubles from this value, so that a frozen leader is soon given up.
FIRST_TIMEOUT_S = 1.5

# The longest timeout of a read or a call, which can move 2 MiB.
READ_TIMEOUT_MAX_S = 60.0

# The pause before a request is repeated while the cluster is unavailable.
RETRY_PAUSE_S = 0.1

# Below level 14, a call delays its job by this much for each attempt so far, up to the maximum.
LEVEL_DELAY_S, LEVEL_DELAY_MAX_S = 2, 300

# The errors of an attempt that the cluster has ended.
_ENDED = (STALE_FENCE, NOT_FOUND)

_INVALID_IN_NAME = re.compile("[\x00-\x1f\x7f\ud800-\udfff]")


@dataclass(frozen=True)
class Checkpoint:
    """A step or cursor that an attempt has saved."""

    name: str
    kind: Kind
    value: Any
    """The JSON value, or bytes if another kind of worker has saved something else."""
    attempt: int
    saved_at: datetime
    duration: timedelta | None
    """How long a step ran."""


def checkpoint_of(saved: Map) -> Checkpoint:
    try:
        value = json.loads(saved["value"])
    except ValueError:
        value = saved["value"]
    duration_ms = saved.get("duration_ms")
    return Checkpoint(
        name=saved["name"],
        kind=saved["kind"],
        value=value,
        attempt=saved["attempt"],
        saved_at=datetime.fromtimestamp(saved["saved_ms"] / 1000, timezone.utc),
        duration=None if duration_ms is None else timedelta(milliseconds=duration_ms),
    )


def check_name(
    name: object, of: str = "a step or cursor", error: type[Exception] = Final, noun: str = "name"
) -> None:
    if (
        not isinstance(name, str)
        or _INVALID_IN_NAME.search(name)
        or not 1 <= len(name.encode()) <= NAME_BYTES_MAX
    ):
        raise error(
            f"invalid {noun} {name!r} of {of}: expected a string of 1 to "
            f"{NAME_BYTES_MAX} bytes without control characters"
        )


class Write(NamedTuple):
    """A change to one checkpoint. Repeating it is harmless."""

    kind: Kind
    name: str
    value: bytes
    is_progress: bool = True
    """Whether the value is new, which restores the job's retries."""
    version: int = 0
    duration_ms: int | None = None


class Store(Protocol):
    """One attempt's access to its job's checkpoints. The methods block, and raise Final,
    AttemptEnded or RaftqError."""

    @property
    def is_new(self) -> bool:
        """Whether the job is known to have had no checkpoints when the attempt started."""

    def read(self) -> list[Map]:
        """Returns the checkpoints, the signals and the saved failures."""

    def write(self, write: Write) -> None: ...

    def write_failure(self, write: FailureWrite) -> bool:
        """Returns False if failures cannot be saved here."""

    def wait(self, wait: Wait) -> Map:
        """Returns the signal's state at once. Unless that is an outcome, the attempt is sealed."""

    def call(self, call: Call) -> Map:
        """Like `wait`. Returns the state as `wait`, and perhaps the first results as `calls`."""

    def read_calls(self, read: ReadCalls) -> list[Map]: ...


class NoStore:
    """Discards the checkpoints of a task that is called as a function."""

    is_new = True

    def read(self) -> list[Map]:
        return []

    def write(self, write: Write) -> None:
        pass

    def write_failure(self, write: FailureWrite) -> bool:
        return False

    def wait(self, wait: Wait) -> Map:
        raise Final(
            f"cannot wait for {wait.name!r}, because the task was called as a function: submit it, "
            "in a test inside `app.testing()`"
        )

    def call(self, call: Call) -> Map:
        return self.wait(call.wait)

    def read_calls(self, read: ReadCalls) -> list[Map]:
        return []


def check_totals(saved: Mapping[str, Map], write: Write, failure_bytes: int = 0) -> None:
    """Enforces the limits of a whole job where there is no cluster to do so."""
    others = [len(each["value"]) for name, each in saved.items() if name != write.name]
    if len(others) >= CHECKPOINTS_MAX:
        limit = f"{CHECKPOINTS_MAX} steps and cursors: use one cursor for a loop"
    elif sum(others) + len(write.value) + failure_bytes > CHECKPOINT_BYTES_MAX:
        limit = f"{CHECKPOINT_BYTES_MAX} bytes of saved values: save references to the data"
    else:
        return
    raise Final(f"cannot save {write.name!r}, because a job may have at most {limit}")


@functools.cache
def _warn_of_level() -> None:
    """Logs once in a process. Every failure is still offered, because the level can rise."""
    log.warning(
        "the cluster is below level 14, so it cannot save the failure of a step, and a retry or "
        "wake-up runs that step again: upgrade all nodes"
    )


class ClusterStore:
    """Repeats each request until the cluster decides it, or the attempt ends."""

    def __init__(self, client: Client, job: Job, pipeline: SavePipeline | None = None) -> None:
        self._client, self._job = client, job
        self._pipeline = pipeline or SavePipeline(client, FIRST_TIMEOUT_S)
        self._failed_offers: dict[Write, float] = {}  # when each began, until `write` repeats it
        self.is_new = not job.has_checkpoints

    def read(self) -> list[Map]:
        body = {"id": self._job.id, "fence": self._job.fence}
        saved = self._call(READ_CHECKPOINTS, body)
        signals = [{**it, "kind": KIND} for it in saved.get("signals", ())]
        failures = [{**it, "kind": FAILURE} for it in saved.get("failures", ())]
        return [*saved["checkpoints"], *signals, *failures]

    def write_failure(self, write: FailureWrite) -> bool:
        """A 0.8.0 node rejects the request as invalid, like a save above a limit. Only that node
        also rejects a `forget`, which changes nothing after a rejected save."""
        try:
            is_stored = self._send_failure(write)
        except Final:
            probe = FailureWrite("forget", write.name, write.round)
            is_known = write.operation == "save" and self.write_failure(probe)
            is_stored = is_known and self._send_failure(write)  # The level may just have risen.
        if not is_stored and write.operation != "go_on":
            _warn_of_level()
        elif write.operation == "save":
            self._job.retries_left = self._job.retries
        return is_stored

    def _send_failure(self, write: FailureWrite) -> bool:
        body = {key: value for key, value in write._asdict().items() if value is not None}
        try:
            self._call(_WRITE_FAILURE, {"job": self._job.id, "fence": self._job.fence, **body})
        except RaftqError as error:
            if error.code != FAILED_PRECONDITION:
                raise
            return False
        return True

    def wait(self, wait: Wait) -> Map:
        body, kind = {**self._wait_body(wait), "sleep": wait.sleep}, _WAIT_FOR_SIGNAL
        if wait.signal:
            body["signal"], kind = wait.signal, _WAIT_FOR_NEXT_SIGNAL
        signal, job = self._call(kind, body), self._job
        job.retries_left = job.retries  # With an open wait, no failure is the last one either.
        return signal

    def _wait_body(self, wait: Wait) -> Map:
        """`call` is constant, because the attempt detects a repeated name itself."""
        attempt = {"job": self._job.id, "fence": self._job.fence}
        return {**attempt, "call": 1, "name": wait.name, "timeout_ms": wait.timeout_ms}

    def call(self, call: Call) -> Map:
        name = call.wait.name
        body = {**self._wait_body(call.wait), "is_array": call.is_array, "digests": call.digests}
        if call.jobs is not None:
            body["jobs"] = bodies_of(name, call.jobs)
        if call.token and call.token.strip() != _token.latest():
            body["token"] = call.token.strip()
        try:
            response = self._send_call(name, body)
        except RaftqError as error:
            error.args = (f"cannot submit the call {name!r}: {error.args[0]}",)
            raise
        if not call.is_replay:
            self._job.retries_left = self._job.retries
        self._client._needs.check(self._client, body.get("jobs", ()))
        return response

    def _send_call(self, name: str, body: Map) -> Map:
        """A 0.8.0 node rejects the request as invalid, like a wrong call. Only that node also
        rejects a read."""
        try:
            return self._call_at_level(_CALL, name, body)
        except Final:
            with contextlib.suppress(Refused):  # The call has no results.
                self.read_calls(ReadCalls(name, 0))
        return self._call_at_level(_CALL, name, body)  # The node may just have been upgraded.

    def read_calls(self, read: ReadCalls) -> list[Map]:
        job = self._job
        body = {"job": job.id, "fence": job.fence, "name": read.name, "from": read.start}
        try:
            return list(self._call_at_level(_READ_CALLS, read.name, body)["calls"])
        except Final:
            raise self._level_error(read.name) from None

    def _call_at_level(self, kind: int, name: str, body: Map) -> Map:
        try:
            return self._call(kind, body)
        except Refused as error:
            if error.code != FAILED_PRECONDITION:
                raise
        raise self._level_error(name)

    def _level_error(self, name: str) -> RetryAfter:
        return RetryAfter(
            min(LEVEL_DELAY_S * self._job.attempt, LEVEL_DELAY_MAX_S),
            f"the call {name!r} needs cluster level 14: upgrade the nodes, and see "
            "`raftq cluster level`",
        )

    def write(self, write: Write) -> None:
        body, pipeline, threads = self._body(write), self._pipeline, self._pipeline.blocked_threads
        offered = self._failed_offers.pop(write, None)
        started = offered or time.monotonic()
        try:
            threads.add(threading.get_ident())
            if offered or len(threads) == 1 or not pipeline.save(body):
                self._call(WRITE_CHECKPOINT, body, time.monotonic() - started)
        finally:
            threads.discard(threading.get_ident())
        if write.is_progress:
            self._job.retries_left = self._job.retries

    def offer(self, write: Write, callback: Callback) -> bool:
        """Tries to save a step without blocking. See `SavePipeline.offer`."""
        started = time.monotonic()

        def finish(is_saved: bool) -> None:
            if is_saved:
                self._job.retries_left = self._job.retries
            else:
                self._failed_offers[write] = started
            callback(is_saved)

        return self._pipeline.offer(self._body(write), finish)

    def _body(self, write: Write) -> Map:
        return {
            "job": self._job.id,
            "fence": self._job.fence,
            "operation": f"save_{write.kind}",
            "name": write.name,
            "value": write.value,
            "version": write.version,
            "duration_ms": write.duration_ms,
        }

    def _call(self, kind: int, body: Map, spent_s: float = 0.0) -> Map:
        """A cancelled attempt gets one try, because the cluster accepts its saves until it is
        reported. The rest of its time is for its cleanup. `spent_s` counts towards that try."""
        job, worker, timeout = self._job, self._job._worker, FIRST_TIMEOUT_S
        is_read = kind in (READ_CHECKPOINTS, _READ_CALLS)
        longest = READ_TIMEOUT_MAX_S if is_read or kind == _CALL else TRY_SECONDS
        while True:
            registered_token = worker._registered_token
            try:
                return self._client.call(kind, body, max(0.0, timeout - spent_s), one_try=timeout)
            except RaftqError as error:
                if error.code in (ALREADY_EXISTS, INVALID_ARGUMENT):
                    raise Final(error.args[0]) from None
                # For these two, NOT_FOUND is usually about the call.
                is_of_call = error.code == NOT_FOUND and kind in (_CALL, _READ_CALLS)
                if error.code in _ENDED and not is_of_call:
                    with worker._changed:  # A heartbeat would say so only later.
                        worker._withdraw([job.fence])
                if job.cancelled():
                    raise AttemptEnded from error
                # Both occur for a moment while the worker's token is replaced. A call can also lack
                # the right to its children.
                is_denied = error.code in (UNAUTHENTICATED, PERMISSION_DENIED)
                if kind == _CALL and isinstance(error, Refused):
                    is_denied = is_denied and registered_token != _token.latest()
                if error.is_final() and not is_denied:
                    raise
                if spent_s < timeout:  # Otherwise nothing was sent, and the error has no cause.
                    _warn("checkpoints", f"job {job.id.hex()} is waiting for the cluster: {error}")
                time.sleep(max(RETRY_PAUSE_S, error.retry_after or 0))
            self._client._leader = worker._leader  # Heartbeats find a new leader first.
            timeout, spent_s = min(2 * timeout, longest), 0.0
            if not is_read:  # A task notices a shutdown's abort only between tries.
                timeout = min(timeout, max(FIRST_TIMEOUT_S, worker._stop_at - clock()))
