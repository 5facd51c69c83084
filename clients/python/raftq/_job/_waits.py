"""Sleeps and waits for signals, which end an attempt unless they already have an outcome."""

from __future__ import annotations

import functools
import json
import shlex
from typing import Any

from .._cluster._checkpoints import check_name
from .._cluster._signals import OUTCOMES, TIMEOUT_MS_MAX, VALUE_BYTES_MAX, Wait
from .._core import Final, Map
from .._errors import WaitTimeout
from .._options import Duration, delay_ms
from .._values._codec import Codec, dumps
from ._failures import is_branch
from ._step_values import CODECS_MAX, hint_of_initial
from ._steps import Ledger
from ._wakeups import completion


@functools.lru_cache(CODECS_MAX)
def _codec(hint: Any) -> Codec:
    return Codec("a signal", "value", hint)


@functools.lru_cache(CODECS_MAX)
def _parsed_ms(timeout: str) -> int:
    return delay_ms("duration", timeout)


def _timeout_ms(name: str, timeout: Duration) -> int:
    """Every attempt repeats the earlier waits, so this parses each text once."""
    if isinstance(timeout, str):
        try:
            return _parsed_ms(timeout)
        except ValueError:
            pass  # The error should name the wait.
    return delay_ms(f"duration of {name!r}", timeout)


def encode_signal(name: str, value: object, hint: Any, key: str | None) -> bytes:
    """Checks a signal for its sender. Raises TypeError or ValueError."""
    check_name(name, "a signal", ValueError)
    if key is not None:
        check_name(key, "a signal", ValueError, "key")
    data = dumps(_codec(hint_of_initial(value) if hint is None else hint).encode(value))
    if len(data) > VALUE_BYTES_MAX:
        raise ValueError(
            f"signal {name!r} has a value of {len(data)} bytes, and the limit is "
            f"{VALUE_BYTES_MAX}: store the data elsewhere, and send a reference to it"
        )
    return data


def _second_wait(first: str | None, second: str) -> Final:
    return Final(
        f"cannot wait for {first!r} and {second!r} at the same time: wait for one after the other, "
        "since an early signal is kept"
    )


class WaitCall:
    """One call of `sleep` or `wait_for`. A misuse is final, because a retry cannot help."""

    _is_call = False

    def __init__(
        self,
        ledger: Ledger,
        name: str,
        timeout: Duration,
        hint: Any = Any,
        signal: str | None = None,
        is_sleep: bool = False,
    ) -> None:
        self._ledger, self._scope, self._context = ledger, ledger.scope, ledger._context
        with ledger.making_wait():
            self._parse(name, timeout, hint, signal, is_sleep)

    def _parse(
        self, name: str, timeout: Duration, hint: Any, signal: str | None, is_sleep: bool
    ) -> None:
        check_name(name, "a sleep, wait or call")
        if signal is not None:
            check_name(signal, "a signal")
        try:
            timeout_ms = _timeout_ms(name, timeout)
            self._codec = _codec(hint)
        except (TypeError, ValueError) as error:
            raise Final(str(error)) from None
        if timeout_ms > TIMEOUT_MS_MAX:
            raise Final(f"invalid duration of {name!r}: expected at most ten years")
        self._wait = Wait(name, timeout_ms, is_sleep, signal)
        for unsupported in self._codec.unsupported:
            raise Final(
                f"invalid type of signal {signal or name!r}: JSON cannot represent "
                f"{unsupported!r}. Use an id or a dataclass, or raftq.register_type"
            )

    def run(self) -> Any:
        if not self._ledger.is_read:
            with self._ledger.making_wait():
                self._ledger.read()
        with self._ledger.making_wait(), self:
            if (signal := self._replayed()) is None:
                with self._scope.new_wait(self._wait.name, is_async=False):
                    signal = self._request()
            self._pass(signal)
        return self._value(signal)

    async def arun(self) -> Any:
        with self._ledger.making_wait():
            await self._ledger.aread()
        with self._ledger.making_wait(), self:
            if (signal := self._replayed()) is None:
                with self._scope.new_wait(self._wait.name, is_async=True):
                    signal = await self._arequest()
            elif signal.get("position") is not None:
                await self._ledger.replay_wait(signal["position"])
            self._pass(signal)
        return self._value(signal)

    def _pass(self, signal: Map) -> None:
        """Suspends the attempt, unless the wait has an outcome."""
        if signal["state"] not in OUTCOMES:
            self._scope.suspend()
        if failures := self._context._failures:
            failures.follow(self._wait.name, None)
        is_late = signal["state"] == "timed_out" and not self._wait.sleep
        has_failed = is_late or signal.get("child_status") in ("failed", "cancelled")
        self._context._is_past_timeout, self._context._went_on_to = has_failed, None

    def _request(self) -> Map:
        """Uses another thread, so that an interrupted caller still leaves the attempt sealed."""
        in_branch = is_branch(self._context, None)
        run = self._scope.start_wait(self._wait.name)
        return self._ledger.save_later(run, lambda: self._begin(in_branch, True)).result()

    async def _arequest(self) -> Map:
        in_branch = is_branch(self._context, None)
        run = await self._scope.astart_wait(self._wait.name)
        return await completion(self._ledger.save_later(run, lambda: self._begin(in_branch)))

    def _begin(self, in_branch: bool, is_blocking: bool = False) -> Map:
        name = self._wait.name
        with self._ledger.making_wait():
            if failures := self._context._failures:
                if is_blocking:
                    failures.precede_blocking_wait(name, in_branch)
                failures.follow(name, None, in_branch)
                failures.save(None, may_retry=name not in self._ledger.signals)
            signal = self._ask()
            if signal["state"] not in OUTCOMES and (other := self._scope.other_wait(name)):
                raise _second_wait(name, other)
        return signal

    def _ask(self) -> Map:
        return self._ledger.wait(self._wait)

    def __enter__(self) -> None:
        """Marks the name as used. A call that gets no outcome can be repeated."""
        name, calls = self._wait.name, self._ledger.wait_calls
        if (open_wait := self._context._waiting_for) in calls and not self._replayed():
            raise _second_wait(open_wait, name)
        if step := self._scope.check():
            self._scope.abandon(step)  # If it were saved, a retry would skip the wait.
            raise Final(f"cannot wait for {name!r} inside a step: wait before or after the step")
        if calls.setdefault(name, token := object()) is not token:
            raise Final(
                f"the name {name!r} is used twice in this attempt: give each sleep and wait its "
                "own name, for example with the loop's item in it, and pass `signal` to await one "
                "signal again"
            )

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        if kind:
            del self._ledger.wait_calls[self._wait.name]

    def _replayed(self) -> Map | None:
        """Returns an earlier attempt's outcome. The store rejects a wait that has changed."""
        name, _, is_sleep, signal_name = self._wait
        signal = self._ledger.signals.get(name)
        if not signal or signal["state"] not in OUTCOMES:
            return None
        is_call = signal.get("child") is not None
        stored = signal.get("sleep", False), signal.get("signal") or name, is_call
        return signal if stored == (is_sleep, signal_name or name, self._is_call) else None

    def _value(self, signal: Map) -> Any:
        name = self._wait.signal_name
        if self._wait.sleep:
            return None
        if signal["state"] == "timed_out":
            raise WaitTimeout(f"the signal {name!r} did not arrive in time")
        try:
            return self._codec.decode_exact(json.loads(signal.get("value") or b"null"))
        except (TypeError, ValueError, RecursionError) as error:
            raise Final(
                f"the value of signal {name!r} does not match its type: {error}. "
                + self._correction(signal)
            ) from error.__cause__

    def _correction(self, signal: Map) -> str:
        if signal.get("position") is None:  # A value received below level 12 cannot be replaced.
            return "To discard the job's signals and steps, run `raftq dead retry --restart`"
        job, key = self._ledger.job_id, ["--key", signal["key"]] if signal.get("key") else []
        words = shlex.join([job, self._wait.signal_name, "VALUE", "--replace", *key])
        return f"To correct it, run `raftq send {words}`, and then `raftq dead retry {job}`"
