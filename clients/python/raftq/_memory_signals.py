"""The signals and waits of a job in the test queue, by the rules of the cluster."""

from __future__ import annotations

from collections.abc import Callable

from ._cluster._signals import (
    KIND,
    SIGNAL_BYTES_MAX,
    UNREAD_MAX,
    WAITS_MAX,
    Wait,
    has_outcome,
    signal_name_of,
)
from ._core import ALREADY_EXISTS, FAILED_PRECONDITION, Final, Map, Refused


class MemorySignals:
    def __init__(self) -> None:
        self._waits: dict[str, Map] = {}  # by name; a signal's latest wait follows its others
        self._values: dict[tuple[str, str | None], bytes] = {}  # by signal and key
        self._unread: dict[str, list[str | None]] = {}  # each signal's keys, oldest first
        self._reopenable: str | None = None  # the wait whose failure was the job's last progress

    def listed(self) -> list[Map]:
        unread = [{"name": name, "state": "unread"} for name, keys in self._unread.items() if keys]
        return [{**each, "kind": KIND} for each in (*self._waits.values(), *unread)]

    def unanswered(self, name: str, now_ms: int) -> Map | None:
        """Returns an unresolved wait, unless its signal or its deadline has come."""
        wait = self._waits[name]
        has_value = not wait["child"] and self._unread.get(signal_name_of(wait))
        return None if has_value or now_ms >= wait["until_ms"] else dict(wait)

    def record(self, name: str) -> Map | None:
        return self._waits.get(name)

    @property
    def stopped_at(self) -> str | None:
        """The wait or call whose timeout or failure has ended the job."""
        return self._reopenable

    def wait(
        self,
        request: Wait,
        now_ms: int,
        position: int,
        child: bytes | None = None,
        ending: Map | None = None,
    ) -> Map:
        """For a call, `ending` has the status and the error of a child that has finished."""
        name, signal = request.name, request.signal_name
        self.check_room(name)
        wait = self._waits.setdefault(name, {**request._asdict(), "child": child, "state": "open"})
        if wait["child"] != child:
            raise Final(f"{name!r} names both a call and a wait: use another name")
        if wait["sleep"] != request.sleep:
            raise Final(f"{name!r} names both a sleep and a wait: use another name")
        if (former := signal_name_of(wait)) != signal:
            raise Final(f"the name {name!r} is used twice, first for the signal {former!r}")
        if not has_outcome(wait):
            self._waits[name] = self._waits.pop(name)
            wait["signal"], self._reopenable = request.signal, None
            wait.setdefault("until_ms", now_ms + request.timeout_ms)
            if ending:
                wait.update(ending, state="received", position=position)
                self._reopenable = None if ending["child_status"] == "completed" else name
            elif not child and self._unread.get(signal):
                key = wait["key"] = self._unread[signal].pop(0)
                wait.update(state="received", position=position, value=self._values[signal, key])
            elif now_ms >= wait["until_ms"]:
                wait.update(state="timed_out", position=position)
                self._reopenable = None if request.sleep else name
        return dict(wait)

    def check_room(self, name: str) -> None:
        if name not in self._waits and len(self._waits) >= WAITS_MAX:
            raise Final(f"cannot wait for {name!r}: a job may wait at most {WAITS_MAX} times")

    def send(self, name: str, key: str | None, value: bytes, status: str, now_ms: int) -> bool:
        """Returns whether the job already had this value."""
        if self._values.get((name, key)) == value:
            return True
        waits = (wait for wait in reversed(self._waits.values()) if signal_name_of(wait) == name)
        latest = next((wait for wait in waits if not wait["child"]), None)
        plain = latest if latest and not latest["signal"] else None
        is_open, has_unread = latest and not has_outcome(latest), self._unread.get(name)
        if (name, key) in self._values or plain and ("value" in plain or is_open and has_unread):
            message = f"signal {name!r} already has another value"
            raise Refused(message, ALREADY_EXISTS, "ALREADY_EXISTS")
        if status in ("completed", "cancelled"):
            reason = f"the job is {status}"
        elif plain and now_ms >= plain["until_ms"]:
            reason = "its wait has timed out"
        elif (has_unread or not is_open) and sum(map(len, self._unread.values())) >= UNREAD_MAX:
            reason = f"the job has {UNREAD_MAX} unread signals"
        elif sum(map(len, self._values.values())) + len(value) > SIGNAL_BYTES_MAX:
            reason = f"a job may have at most {SIGNAL_BYTES_MAX} bytes of signals"
        else:
            self._values[name, key] = value
            self._unread.setdefault(name, []).append(key)
            return False
        raise Refused(f"cannot send {name!r}: {reason}", FAILED_PRECONDITION, "FAILED_PRECONDITION")

    def keep_outcome(self) -> None:
        """The job has gone on, so a retry no longer reopens its last timeout or failed call."""
        self._reopenable = None

    def prepare_retry(self, is_restart: bool) -> None:
        if is_restart:
            self._waits, self._values, self._unread = {}, {}, {}
        elif self._reopenable:
            self._reopen(self._reopenable)
        self._reopenable = None
        for wait in self._waits.values():
            if wait["child"] and not has_outcome(wait):  # A call gets a new deadline.
                wait.pop("until_ms", None)

    def redo(self, matches: Callable[[str], object], dry_run: bool) -> bool:
        """Reopens the matching timeouts and failed calls. Returns whether there were any."""
        names = [name for name, wait in self._waits.items() if matches(name) and _has_failed(wait)]
        if dry_run:
            return bool(names)
        for name in names:
            self._reopen(name)
        if self._reopenable in names:
            self._reopenable = None
        return bool(names)

    def _reopen(self, name: str) -> None:
        wait = self._waits.pop(name)
        if wait["child"]:  # Its record keeps the next attempt from submitting.
            request = {field: wait[field] for field in Wait._fields}
            self._waits[name] = {**request, "child": wait["child"], "state": "open"}


def _has_failed(wait: Map) -> bool:
    is_late = wait["state"] == "timed_out" and not wait["sleep"]
    return is_late or wait.get("child_status") in ("failed", "cancelled")
