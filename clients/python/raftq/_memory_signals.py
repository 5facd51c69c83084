"""The signals and waits of a job in the test queue, by the rules of the cluster."""

from __future__ import annotations

from ._cluster._signals import KIND, SIGNAL_BYTES_MAX, UNREAD_MAX, WAITS_MAX, Wait, has_outcome
from ._core import ALREADY_EXISTS, FAILED_PRECONDITION, Final, Map, Refused


class MemorySignals:
    def __init__(self) -> None:
        self._by_name: dict[str, Map] = {}
        self._reopenable: str | None = None  # the wait whose timeout was the job's last progress

    def listed(self) -> list[Map]:
        return [{**signal, "kind": KIND} for signal in self._by_name.values()]

    def unanswered(self, name: str, now_ms: int) -> Map | None:
        """Returns a wait, unless its signal or its deadline has come."""
        signal = self._by_name[name]
        return dict(signal) if signal["state"] == "open" and now_ms < signal["until_ms"] else None

    def wait(self, wait: Wait, now_ms: int) -> Map:
        name = wait.name
        signal = self._by_name.get(name, {"name": name, "state": "open"})
        if "until_ms" not in signal:
            if sum("until_ms" in each for each in self._by_name.values()) >= WAITS_MAX:
                raise Final(f"cannot wait for {name!r}: a job may wait at most {WAITS_MAX} times")
            signal.update(until_ms=now_ms + wait.timeout_ms, sleep=wait.sleep)
            self._by_name[name] = signal
        if signal["sleep"] != wait.sleep:
            raise Final(f"{name!r} names both a sleep and a wait: use another name")
        if not has_outcome(signal):
            self._reopenable = None
            if "value" in signal:
                signal["state"] = "received"
            elif now_ms >= signal["until_ms"]:
                signal["state"], self._reopenable = "timed_out", None if wait.sleep else name
        return dict(signal)

    def send(self, name: str, value: bytes, status: str, now_ms: int) -> bool:
        """Returns whether the job already had this value."""
        signal, others = self._by_name.get(name, {"name": name}), self._by_name.values()
        if "value" in signal:
            if signal["value"] == value:
                return True
            message = f"signal {name!r} already has another value"
            raise Refused(message, ALREADY_EXISTS, "ALREADY_EXISTS")
        is_awaited = "until_ms" in signal
        if status in ("completed", "cancelled"):
            reason = f"the job is {status}"
        elif is_awaited and now_ms >= signal["until_ms"]:
            reason = "its wait has timed out"
        elif not is_awaited and sum("until_ms" not in each for each in others) >= UNREAD_MAX:
            reason = f"the job has {UNREAD_MAX} unread signals"
        elif sum(len(each.get("value", b"")) for each in others) + len(value) > SIGNAL_BYTES_MAX:
            reason = f"a job may have at most {SIGNAL_BYTES_MAX} bytes of signals"
        else:
            self._by_name[name] = {**signal, "state": "unread", "value": value}
            return False
        raise Refused(f"cannot send {name!r}: {reason}", FAILED_PRECONDITION, "FAILED_PRECONDITION")

    def note_save(self) -> None:
        self._reopenable = None

    def prepare_retry(self, is_restart: bool) -> None:
        if is_restart:
            self._by_name.clear()
        elif self._reopenable:
            del self._by_name[self._reopenable]
        self._reopenable = None
