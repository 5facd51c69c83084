"""One connection to one node."""

from __future__ import annotations

import contextlib
import os
import select
import selectors
import socket
import ssl
import time
from typing import Iterator, List, Optional, Sequence, Tuple

from ._base import (
    ANSWER, BODY_BYTES_MAX, CHANGES, CONNECT_SECONDS, ConnectionFailed, FAILED_PRECONDITION, HEADER_BYTES, HELLO,
    IGNORABLE, Map, NODES, NOT_LEADER, PAUSE_FIRST, PREAMBLE, REFUSED, REJECT, RaftqError, Refused, Rejected,
    TIMEOUT_SLACK_SECONDS, UNREAD_BYTES_MAX, WELCOME, _BROKEN_SECONDS, _CALL, _DIAL_SECONDS, _LEVEL_FLOOR,
    CHANGE_QUEUE, _DECLARE, _PING, _PINGED_BYTES_MAX, _PING_SECONDS, _SHARED_ANSWERS, _SLOW_BYTES_PER_SECOND,
    _UNREPEATABLE)
from ._frames import _prove, _tls_failure, _token, decode_frame, encode_frame, hello_body, is_here
from ._dial import _Dialer, _Wait, _host_and_port


# --- one connection (§5 to §9) --------------------------------------------------------------------------------------
_PING_CORR = 0xFFFF_FFFF  # no request has it
_SEND_BYTES_MAX = 64 << 10  # with TLS, `send` returns only once it has written everything, which would hide progress


class Connection:
    """A connection to one node, after its handshake; one request at a time. If `address` is silent for `stagger`
    seconds, the node may be one of `others`."""

    def __init__(self, address: str, deadline: float, cluster: bytes, job_token: str = "", token: str = "",
                 others: Sequence[str] = (), stagger: float = _DIAL_SECONDS) -> None:
        self.address, self.limit, self.corr = address, BODY_BYTES_MAX, 0
        self.listed: Optional[Map] = None  # the last NODES, until the client takes it
        self._is_mid_request = False  # stays set if an exception interrupts a request
        self._unread = b""  # received and not yet decoded
        self._overtime = self._overtime_max = 0.0  # what slow transfers have added to the current request's deadline
        self.token: str = job_token or token or _token.current()
        try:
            if job_token:  # its node is on this host, where plain text is accepted
                with contextlib.ExitStack() as on_error:
                    plain = on_error.enter_context(socket.create_connection(_host_and_port(address), CONNECT_SECONDS))
                    list(self._greet(plain, deadline, cluster, True))
                    on_error.pop_all()
            else:
                dialer = _Dialer(address, others, lambda each: self._greet(each, deadline, cluster, False))
                self.address, self.socket = dialer.run(deadline, stagger)
        except OSError as error:
            raise _tls_failure(error) or error
        self._used_at = time.monotonic()  # when it was opened, or its last request was sent
        self._readable = select.poll() if hasattr(select, "poll") else None  # Windows has none
        if self._readable:
            self._readable.register(self.socket, select.POLLIN)
        self._is_plain_descriptor = os.name == "posix" and not isinstance(self.socket, ssl.SSLSocket)

    def _greet(self, candidate: socket.socket, deadline: float, cluster: bytes, is_safe: bool) -> Iterator[_Wait]:
        """Sends HELLO, yields until the node responds, and reads WELCOME."""
        # In plain text, others on the way to another machine could read the token.
        is_safe = is_safe or isinstance(candidate, ssl.SSLSocket) or is_here(candidate)
        hello = hello_body(cluster, self.token if is_safe else "")
        with _prove(candidate):
            candidate.settimeout(max(0.001, deadline - time.monotonic()))
            # A node that rejects the client certificate sends an alert and closes: only the read says why.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                candidate.sendall(PREAMBLE + encode_frame(HELLO, 0, hello))
            yield candidate, selectors.EVENT_READ, "the handshake"
            self.socket, self._unread, self._is_safe = candidate, b"", is_safe
            if self._read(len(PREAMBLE), deadline) != PREAMBLE:
                raise ConnectionFailed("the server at this address is not raftq")
            kind, _flags, _corr, self.welcome = self._read_frame(deadline)
        if kind != WELCOME or self.welcome.get("version") != 1:
            raise ConnectionFailed("invalid handshake response: expected WELCOME or REJECT")
        # An older node would silently ignore the keys that it does not know. `level` is also low in a new cluster.
        if (level_max := self.welcome.get("level_max") or 1) < _LEVEL_FLOOR:
            raise Rejected(f"node {self.welcome.get('node')} is older than raftq 0.8.0: it supports only level {level_max}, and "
                           f"this client needs {_LEVEL_FLOOR}. Upgrade the nodes, or use the client of their release",
                           FAILED_PRECONDITION, "FAILED_PRECONDITION")
        self.limit = self.welcome.get("frame_bytes_max") or BODY_BYTES_MAX
        self._leader_hint: Optional[Map] = self.welcome.get("leader")  # until the first change, since it may be stale

    def request(self, kind: int, body: Map, deadline: float) -> Map:
        """Sends a request and returns the body of its reply; Refused if it was refused."""
        self.corr = self.corr % (_PING_CORR - 1) + 1
        if kind == _CALL and not self._is_safe:  # as in HELLO
            body = {key: value for key, value in body.items() if key != "token"}
        data = encode_frame(kind, self.corr, body)
        if len(data) - HEADER_BYTES > self.limit:
            raise ValueError(f"the request exceeds this node's size limit ({self.limit} bytes)")
        if self._leader_hint and kind in CHANGES:
            leader, self._leader_hint = self._leader_hint, None
            # A follower would read all of a large request before it names the leader again.
            if leader["id"] != self.welcome["node"] and len(data) > _PINGED_BYTES_MAX and not body.get("forward"):
                text = f"node {leader['id']} at {leader['addr']} leads term {leader['term']}"
                raise Refused.from_map({"code": NOT_LEADER, "name": "NOT_LEADER", "message": text, "leader": leader})
        self._is_mid_request, self._overtime, self._used_at = True, 0.0, time.monotonic()
        try:
            self._write(data, deadline)
        except OSError:
            self._read_last_words()
            raise
        # A request that cannot be repeated elsewhere gains nothing from giving up early.
        may_ping = len(data) <= _PINGED_BYTES_MAX and kind not in _UNREPEATABLE
        while True:
            if may_ping and not self._unread:
                self._await_frame(deadline)
            answer, flags, corr, reply = self._read_frame(deadline)
            if corr != self.corr or flags & IGNORABLE:
                continue  # an answer nobody waits for any more (§9), or what may be skipped (§6)
            self._is_mid_request = False
            if answer == REFUSED:
                raise Refused.from_map(reply)
            is_record = kind == _DECLARE and body["mode"] == "record"
            if answer != (CHANGE_QUEUE | ANSWER if is_record else _SHARED_ANSWERS.get(kind, kind | ANSWER)):
                raise ConnectionFailed(f"unexpected response of kind {answer:#04x} to a request of kind {kind:#04x}")
            return reply

    def _request_together(self, kind: int, bodies: Sequence[Map], deadline: float) -> List[bool]:
        """Sends small requests in one write, and returns whether each has succeeded (§9)."""
        results, places = [False] * len(bodies), {}
        for place in range(min(len(bodies), self.welcome.get("in_flight_max") or 1)):
            self.corr = self.corr % (_PING_CORR - 1) + 1
            places[self.corr] = place
        self._is_mid_request, self._overtime, self._overtime_max, self._used_at = True, 0.0, 0.0, time.monotonic()
        self._write(b"".join([encode_frame(kind, corr, bodies[place]) for corr, place in places.items()]), deadline)
        while places:
            answer, flags, corr, _reply = self._read_frame(deadline)
            if corr in places and not flags & IGNORABLE:
                results[places.pop(corr)] = answer == _SHARED_ANSWERS.get(kind, kind | ANSWER)
        self._is_mid_request = False
        return results

    def _await_frame(self, deadline: float) -> None:
        """Receives the start of a frame. A healthy node answers PING at once, however long a request takes (§13)."""
        ping_at = time.monotonic() + _PING_SECONDS
        try:
            self._unread = self._receive(min(deadline, ping_at))
        except socket.timeout:
            if not ping_at - 2 * TIMEOUT_SLACK_SECONDS <= time.monotonic() < deadline:
                raise
            self._write(encode_frame(_PING, _PING_CORR, {}), deadline)
            self._unread = self._receive(min(deadline, time.monotonic() + _BROKEN_SECONDS - _PING_SECONDS))

    def _is_closed_by_node(self) -> bool:
        """Whether the node closed this connection while it was idle. Does not block."""
        if self._readable and not self._readable.poll(0):
            return False
        try:
            self.socket.settimeout(0)
            while len(self._unread) < UNREAD_BYTES_MAX:
                part = self.socket.recv(UNREAD_BYTES_MAX)
                if not part:
                    return True
                self._unread += part
        except OSError as error:
            return not isinstance(error, (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError))
        return False

    def _read_last_words(self) -> None:
        """Reads what came before the connection broke: it may say where the other nodes are by now."""
        end = time.monotonic() + PAUSE_FIRST
        with contextlib.suppress(OSError, RaftqError):
            while time.monotonic() < end:
                self._read_frame(end)

    def _read_frame(self, deadline: float) -> Tuple[int, int, int, Map]:
        header = self._read(HEADER_BYTES, deadline)
        length = int.from_bytes(header[:4], "big")
        if length > self.limit:
            raise ConnectionFailed(f"a frame of {length} bytes is too large")
        kind, flags, _group, corr, body = decode_frame(header, self._read(length, deadline))
        if not isinstance(body, dict):
            raise ConnectionFailed("the body is not a map")
        if kind == REJECT:
            raise Rejected.from_map(body)
        if kind == NODES:
            self.listed = body
        return kind, flags, corr, body

    def _set_timeout(self, deadline: float) -> None:
        left, current = deadline + self._overtime - time.monotonic(), self.socket.gettimeout()
        if not current or abs(current - left) > TIMEOUT_SLACK_SECONDS:
            self.socket.settimeout(max(0.001, left))

    def _write(self, data: bytes, deadline: float) -> None:
        if self._is_plain_descriptor:
            # `sendall` would poll first. The descriptor of a socket with a timeout does not block.
            try:
                data = data[os.write(self.socket.fileno(), data):]
            except BlockingIOError:
                pass
        rest = data and memoryview(data)
        while rest:
            began = time.monotonic()
            self._set_timeout(deadline)
            count = self.socket.send(rest[:_SEND_BYTES_MAX])
            self._note_progress(count, began)
            rest = rest[count:]

    def _receive(self, deadline: float) -> bytes:
        self._set_timeout(deadline)
        part = self.socket.recv(UNREAD_BYTES_MAX)
        if not part:
            raise ConnectionFailed("the connection ended")
        return part

    def _note_progress(self, count: int, began: float) -> None:
        """Extends the deadline, because another try would send the whole frame again, and just as slowly."""
        earned = min(time.monotonic() - began, count / _SLOW_BYTES_PER_SECOND)
        self._overtime = min(self._overtime + earned, self._overtime_max)

    def _read(self, count: int, deadline: float) -> bytes:
        """Reads ahead, so that one system call receives a header with its body."""
        data = self._unread
        if len(data) < count:
            parts, size = [data], len(data)
            while size < count:
                began = time.monotonic()
                part = self._receive(deadline)
                self._note_progress(len(part), began)
                parts.append(part)
                size += len(part)
            data = b"".join(parts)
        self._unread = data[count:]
        return data[:count]
