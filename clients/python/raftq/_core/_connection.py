"""One connection to one node."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import ssl
import time
from typing import Optional, Tuple

from ._base import (
    ANSWER, BODY_BYTES_MAX, CONNECT_SECONDS, ConnectionFailed, HEADER_BYTES, HELLO, IGNORABLE, Map, NODES, PAUSE_FIRST,
    PREAMBLE, REFUSED, REJECT, RaftqError, Refused, Rejected, TIMEOUT_SLACK_SECONDS, UNREAD_BYTES_MAX, WELCOME,
    _KIND_LEVELS, _LEVEL_NEEDED_MAX, _SHARED_ANSWERS)
from ._frames import _prove, _tls_failure, _token, connect, decode_frame, encode_frame, hello_body, is_here, level_of


# --- one connection (§5 to §9) --------------------------------------------------------------------------------------
class Connection:
    """A connection to one node, after its handshake; one request at a time."""

    def __init__(self, address: str, deadline: float, cluster: bytes, job_token: str = "", token: str = "") -> None:
        host, _, port = address.rpartition(":")
        self.limit, self.corr = BODY_BYTES_MAX, 0
        self.listed: Optional[Map] = None  # the last NODES, until the client takes it
        self._is_mid_request = False  # stays set if an exception interrupts a request
        self._unread = b""  # received and not yet decoded
        self.token: str = job_token or token or _token.current()
        try:
            if job_token:  # its node is on this host, where plain text is accepted
                self.socket = socket.create_connection((host.strip("[]"), int(port)), CONNECT_SECONDS)
            else:
                self.socket = connect(host.strip("[]"), int(port), deadline)
        except OSError as error:
            raise _tls_failure(error) or error
        self._readable = select.poll() if hasattr(select, "poll") else None  # Windows has none
        if self._readable:
            self._readable.register(self.socket, select.POLLIN)
        self._is_plain_descriptor = os.name == "posix" and not isinstance(self.socket, ssl.SSLSocket)
        try:
            # In plain text, others on the way to another machine could read it.
            is_safe = job_token or isinstance(self.socket, ssl.SSLSocket) or is_here(self.socket)
            hello = hello_body(cluster, self.token if is_safe else "")
            with _prove(self.socket):
                # A node that rejects the client certificate sends an alert and closes: only the read says why.
                with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                    self._write(PREAMBLE + encode_frame(HELLO, 0, hello), deadline)
                if self._read(len(PREAMBLE), deadline) != PREAMBLE:
                    raise ConnectionFailed("the server at this address is not raftq")
                kind, _flags, _corr, self.welcome = self._read_frame(deadline)
            if kind != WELCOME or self.welcome.get("version") != 1:
                raise ConnectionFailed("invalid handshake response: expected WELCOME or REJECT")
            self.limit = self.welcome.get("frame_bytes_max") or BODY_BYTES_MAX
        except (OSError, RaftqError) as error:
            self.socket.close()
            raise isinstance(error, OSError) and _tls_failure(error) or error

    def request(self, kind: int, body: Map, deadline: float) -> Map:
        """Sends a request and returns the body of its reply; Refused if it was refused."""
        known = self.welcome.get("level_max") or 1
        if known < _LEVEL_NEEDED_MAX and (needed := _KIND_LEVELS.get(kind) or level_of(body)) > known:
            text = f"this node runs an older raftq: it supports up to level {known}, but this needs level {needed}"
            raise Refused.from_map({"code": 9, "name": "FAILED_PRECONDITION", "message": text})
        self.corr = self.corr % 0xFFFF_FFFF + 1
        data = encode_frame(kind, self.corr, body)
        if len(data) - HEADER_BYTES > self.limit:
            raise ValueError(f"the request exceeds this node's size limit ({self.limit} bytes)")
        self._is_mid_request = True
        try:
            self._write(data, deadline)
        except OSError:
            self._read_last_words()
            raise
        while True:
            answer, flags, corr, reply = self._read_frame(deadline)
            if corr != self.corr or flags & IGNORABLE:
                continue  # an answer nobody waits for any more (§9), or what may be skipped (§6)
            self._is_mid_request = False
            if answer == REFUSED:
                raise Refused.from_map(reply)
            if answer != _SHARED_ANSWERS.get(kind, kind | ANSWER):
                raise ConnectionFailed(f"unexpected response of kind {answer:#04x} to a request of kind {kind:#04x}")
            return reply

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
        left, current = deadline - time.monotonic(), self.socket.gettimeout()
        if not current or abs(current - left) > TIMEOUT_SLACK_SECONDS:
            self.socket.settimeout(max(0.001, left))

    def _write(self, data: bytes, deadline: float) -> None:
        if self._is_plain_descriptor:
            # `sendall` would poll first. The descriptor of a socket with a timeout does not block.
            try:
                data = data[os.write(self.socket.fileno(), data):]
            except BlockingIOError:
                pass
        if data:
            self._set_timeout(deadline)
            self.socket.sendall(data)

    def _read(self, count: int, deadline: float) -> bytes:
        """Reads ahead, so that one system call receives a header with its body."""
        data = self._unread
        if len(data) < count:
            parts, size = [data], len(data)
            while size < count:
                self._set_timeout(deadline)
                part = self.socket.recv(UNREAD_BYTES_MAX)
                if not part:
                    raise ConnectionFailed("the connection ended")
                parts.append(part)
                size += len(part)
            data = b"".join(parts)
        self._unread = data[count:]
        return data[:count]
