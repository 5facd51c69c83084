"""The heartbeats of a worker."""

from __future__ import annotations

import collections
import contextlib
import math
import mmap
import os
import queue as queue_module
import struct
import subprocess
import threading
import time
import zlib
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

import msgpack

from ._base import (
    BATCH_UPDATE_JOB_STATUS, ERROR_BYTES_MAX, FAILED_PRECONDITION, HEARTBEAT, HEARTBEAT_SECONDS, HEDGE_SECONDS,
    HELD_MAX, LATE_SECONDS, LEASE_SECONDS, Map, NODES_MAX, NOT_LEADER, PAUSE_FIRST, PAUSE_SOON, REPORTS_MAX, RaftqError,
    Refused, SILENT_SECONDS, TURN_SECONDS, _FORWARD_SECONDS, clock, log)
from ._phrases import _TIMED_OUT
from ._frames import heartbeat_body, update_body
from ._dial import _look_up_ahead, _targets
from ._pool import _Connections, _close_all
from ._client import Client, _Detour, _detours


# --- heartbeats (§12) -----------------------------------------------------------------------------------------------
# They come from a process of their own, for a handler may hold the interpreter for as long as a sort takes, and no
# other thread runs meanwhile. That process runs this file from its first line to the section of the worker.


# The places of a board: each has room for the longest value that may stand there.
NEWS, ADDRS, ORDERS, TIMEOUTS, SOURCE, WORDS = 0, 32 << 10, 64 << 10, 256 << 10, 512 << 10, 768 << 10


class Board:
    """What a worker and its heartbeat process show each other, in memory that both have.

    A value replaces the one that was in its place, so that neither ever waits for the other: a pipe would fill up while
    the worker is busy.
    """

    HEAD = struct.Struct("=QII")  # when it was shown, its length and its CRC

    def __init__(self, file: int = -1) -> None:
        self._memory = mmap.mmap(file, WORDS)  # without a file it is this process's own
        self._values: Dict[int, Tuple[bytes, Any]] = {}  # by place, each with its head

    def show(self, place: int, value: Any) -> None:
        """Puts a value in its place."""
        payload = msgpack.packb(value, use_bin_type=True, unicode_errors="replace")
        start = place + self.HEAD.size
        self._memory[start:start + len(payload)] = payload
        self._memory[place:start] = self.HEAD.pack(time.monotonic_ns(), len(payload), zlib.crc32(payload))

    def read(self, place: int) -> Any:
        """The value in a place, the same object until there is another; None at first."""
        known, value = self._values.get(place) or (bytes(self.HEAD.size), None)
        start = place + self.HEAD.size
        head = self._memory[place:start]
        if head != known:
            _at, length, crc = self.HEAD.unpack(head)
            payload = self._memory[start:start + length]
            if zlib.crc32(payload) == crc:  # else it is being written, and the next look will find it
                value = msgpack.unpackb(payload, raw=False)
                self._values[place] = (head, value)
        return value


def is_stopped(process: int) -> bool:
    """Whether a process is stopped (SIGSTOP, Ctrl-Z, a debugger) or dead. One that is merely busy is neither."""
    try:
        with open(f"/proc/{process}/stat", "rb") as file:
            state = file.read().rpartition(b") ")[2][:1]  # the name before it may have any character
    except OSError:  # macOS has no /proc. Where `ps` is silent, too, a stopped worker keeps its jobs until it ends.
        try:
            state = subprocess.run(["ps", "-o", "state=", "-p", str(process)], stdin=subprocess.DEVNULL, timeout=1,
                                   stdout=subprocess.PIPE, stderr=subprocess.DEVNULL).stdout.strip()[:1]
        except (OSError, subprocess.SubprocessError):
            state = b""
    return state in (b"T", b"t", b"Z", b"X")


def timeout_body(job: bytes, fence: int, seconds: float) -> Map:
    """The report of an attempt that has timed out."""
    return update_body(job, fence, b"", f"{_TIMED_OUT}{seconds:g} s")


def is_open(result: Map) -> bool:
    """Whether a report with this result is to be sent again."""
    return "refused" in result and not Refused.from_map(result["refused"]).is_final()


def beat(client: Client, orders: Map, draining: bool, news: Map) -> Map:
    """Sends one heartbeat; the news after it."""
    body = heartbeat_body(orders["worker"], orders["incarnation"], draining, orders["held"])
    try:
        answer = client.call(HEARTBEAT, body, HEARTBEAT_SECONDS, HEARTBEAT_SECONDS)
    except RaftqError as error:
        return _news_of_refusal(orders, error) or {**news, "trouble": error.args[0][:ERROR_BYTES_MAX]}
    return _news_of_answer(orders, answer, client.try_began, client._leader)


def _news_of_refusal(orders: Map, error: Exception) -> Optional[Map]:
    """The news if the error says that the incarnation has ended."""
    if not isinstance(error, Refused) or error.code != FAILED_PRECONDITION:
        return None
    message = error.args[0][:ERROR_BYTES_MAX]
    refused = {"code": error.code, "name": error.name, "message": message, "incarnation": error.incarnation}
    return {"incarnation": orders["incarnation"], "sent": 0.0, "refused": refused}


def _news_of_answer(orders: Map, answer: Map, sent: float, leader: Optional[str]) -> Map:
    withdrawn = [taken["fence"] for taken in answer.get("withdrawn", ())[:HELD_MAX]]
    leases = [(lease["fence"], lease["lease_ms"]) for lease in answer.get("leases", ())[:HELD_MAX]]
    return {"incarnation": orders["incarnation"], "sent": sent, "withdrawn": withdrawn, "leases": leases,
            "is_drained": answer.get("intake") == "drain", "leader": leader}


def _in_background(action: Callable[[], None]) -> None:
    """Runs an action in a new thread, or in this one if no thread can be started."""
    try:
        threading.Thread(target=action, daemon=True).start()
    except RuntimeError:
        action()


class _HeartbeatSender:
    """Sends heartbeats and timeout reports in the background.

    A silent leader or connection leaves 1.5 s of the lease, which is too short to try the nodes in turn. So while a
    heartbeat is unanswered, one thread for each node repeats it there, on a new connection. That connection is ready
    when the election ends. The first heartbeat stays in flight, because the leader may only be slow.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.responses: queue_module.SimpleQueue[Tuple[Map, bool]] = queue_module.SimpleQueue()  # news and `draining`
        self.reported: Set[int] = set()  # the fences of the timeouts that were reported
        self._in_flight: List[object] = []
        self._sent_at = self._report_at = 0.0
        self._due: Optional[Tuple[Map, bool, float]] = None  # the last arguments of `send` and their time, until answered
        self._due_since = 0.0
        self._hedged: Set[str] = set()  # the nodes that have a thread
        self._round_trips: collections.deque[float] = collections.deque(maxlen=4)

    def send(self, orders: Map, draining: bool) -> None:
        """Sends a heartbeat. It has to be called in every turn until there is a response."""
        now, in_flight = clock(), self._in_flight
        self._due_since = self._due_since if self._due else now
        self._due = orders, draining, now
        # A distant worker would otherwise open new connections for every heartbeat.
        if now - self._due_since >= max(HEDGE_SECONDS, 1.25 * min(self._round_trips, default=0.0)):
            for address in set(self.client.nodes) - self._hedged:
                self._hedged.add(address)
                try:
                    threading.Thread(target=self._hedge, args=(address,), daemon=True).start()
                except RuntimeError:  # no thread can be started now
                    self._hedged.remove(address)
        if in_flight or now < self._sent_at + TURN_SECONDS:
            return
        self._sent_at = now

        def run() -> None:
            try:
                self.responses.put((beat(self.client, orders, draining, {}), draining))
            except Exception as error:  # a malformed response
                log.debug("heartbeats of %s: %s", orders["worker"], error)
            finally:
                in_flight.remove(run)
        in_flight.append(run)
        _in_background(run)

    def answered(self, sent: float) -> None:
        """Notes a response, so that the next heartbeat goes to the leader whatever is still in flight."""
        self._in_flight, self._due = [], None
        self._round_trips.append(min(clock() - sent, HEARTBEAT_SECONDS / 2))

    def _hedge(self, address: str) -> None:
        """Repeats the heartbeat at one node until any node has answered it."""
        client, began, names_leader = self.client, clock(), False
        connections: _Connections = {}
        try:
            while self._due:
                try:
                    connection = client._connection(connections, address, HEARTBEAT, time.monotonic() + LEASE_SECONDS)
                    due, sent = self._due, clock()
                    if not due or sent - due[2] > HEDGE_SECONDS:  # the worker is stopped, or has given up
                        return
                    orders, draining, _at = due
                    body = heartbeat_body(orders["worker"], orders["incarnation"], draining, orders["held"])
                    # A failed leader would be forgotten by now, so this one is only cut off from the worker.
                    if client.cluster in _detours or names_leader and sent - began >= _FORWARD_SECONDS:
                        body["forward"] = True
                    answer = client._request(connection, HEARTBEAT, body, time.monotonic() + HEARTBEAT_SECONDS)
                except Refused as error:
                    if news := _news_of_refusal(orders, error):
                        return self.responses.put((news, draining))
                    if error.is_final():
                        raise
                    names_leader = error.code == NOT_LEADER and bool(error.leader)
                    time.sleep(PAUSE_FIRST)
                    continue
                # The next heartbeat uses the connection that is known to work.
                client.close()
                client._process_pool().idle.append(connections)
                client._leader, connections = address, {}
                return self.responses.put((_news_of_answer(orders, answer, sent, address), draining))
        except Exception as error:
            log.debug("heartbeat to %s: %s", address, error)
            time.sleep(PAUSE_SOON)  # before `send` starts another thread
        finally:
            _close_all(connections)
            self._hedged.remove(address)

    def report(self, updates: List[Map]) -> None:
        """Starts a report of timeouts, unless one is in flight."""
        def run() -> None:
            try:
                body = {"updates": updates}
                results = self.client.call(BATCH_UPDATE_JOB_STATUS, body, HEARTBEAT_SECONDS, HEARTBEAT_SECONDS)["results"]
                self.reported.update([each["fence"] for each, result in zip(updates, results) if not is_open(result)])
                self._report_at = 0.0
            except Exception as error:  # no leader, or a malformed response
                log.debug("reporting timeouts: %s", error)
                self._report_at = clock() + PAUSE_SOON
        if updates and clock() >= self._report_at:
            self._report_at = math.inf
            _in_background(run)


def keep_beating(board: Board, is_over: Callable[[], bool], is_held: Callable[[], bool] = lambda: False,
                 on_ready: Callable[[], object] = lambda: None) -> None:
    """Sends a worker's heartbeats as its ORDERS say, and shows as NEWS what was answered, until `is_over`.

    While the worker `is_held`, nothing is sent. While it is silent, for a handler holds its interpreter, it is given no
    more jobs, and those of its TIMEOUTS that pass are reported here.
    """
    sender: Optional[_HeartbeatSender] = None
    news: Map = board.read(NEWS) or {"incarnation": 0, "sent": 0.0}
    told = False  # whether the last heartbeat said that it takes no more jobs
    board.show(NEWS, news)
    on_ready()
    while not is_over():
        if sender is None:
            time.sleep(TURN_SECONDS)
        else:
            with contextlib.suppress(queue_module.Empty):
                response, draining = sender.responses.get(timeout=TURN_SECONDS)
                if "trouble" in response:
                    news = {**news, **response}
                elif _is_newer(response, news):
                    if "refused" in response and response["incarnation"] == news["incarnation"]:
                        response = {**news, "refused": response["refused"]}  # a busy worker has not read its leases yet
                    news, told = response, draining
                    sender.answered(response["sent"])
                board.show(ADDRS, sender.client.nodes[-NODES_MAX:])
                board.show(NEWS, news)
        orders, now = board.read(ORDERS), clock()
        is_new = orders is not None and orders["incarnation"] != news["incarnation"]
        if orders is None or not is_new and "refused" in news:
            continue
        sender = sender or _HeartbeatSender(Client(orders["addrs"]))
        client = sender.client
        late = {fence: (job, fence, seconds) for end, job, fence, seconds in board.read(TIMEOUTS) or ()
                if now >= end + LATE_SECONDS}
        sender.reported.difference_update(sender.reported - set(late))  # in place: a report may be adding to it
        unreported = set(late) - sender.reported
        draining = orders["draining"] or bool(late) or now - orders["at"] >= SILENT_SECONDS
        is_due = is_new or draining != told or now >= news["sent"] + HEARTBEAT_SECONDS
        if not is_due and not unreported:
            continue
        if is_held():
            time.sleep(PAUSE_SOON)
            continue
        client.nodes = list(dict.fromkeys(client.nodes + orders["addrs"]))
        for address, targets in orders.get("targets", {}).items():  # its own lookup may take longer than the lease
            _targets.setdefault(address, [(family, tuple(each)) for family, each in targets])
        _look_up_ahead(client.nodes)
        if is_new and orders["detour"]:  # finding it again would take most of the lease
            client.cluster, client._leader = orders["detour"]
            _detours.setdefault(client.cluster, _Detour(*orders["detour"]))
        if is_due:
            sender.send(orders, draining)
        if told:  # a worker that is not known to be draining would be assigned the retry
            sender.report([timeout_body(*late[fence]) for fence in unreported][:REPORTS_MAX])


def _is_newer(response: Map, news: Map) -> bool:
    """Whether the response to a heartbeat replaces the news. Responses can arrive out of order."""
    if response["incarnation"] != news["incarnation"]:
        return response["incarnation"] > news["incarnation"]
    return "refused" not in news and ("refused" in response or response["sent"] > news["sent"])


def beat_for(worker: int, ready: Optional[int] = None) -> None:
    """The heartbeat process of a worker: ends at once when that does, which closes its end of the pipe. It closes the
    descriptor `ready` once it can take orders."""
    def watch() -> None:
        os.read(0, 1)
        os._exit(0)
    threading.Thread(target=watch, daemon=True).start()
    # A process that a handler has forked may hold the pipe open: so it also looks whose child it is.
    keep_beating(Board(1), lambda: os.getppid() != worker, lambda: is_stopped(worker),
                 lambda: None if ready is None else os.close(ready))
