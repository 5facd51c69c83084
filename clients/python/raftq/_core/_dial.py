"""Looks up names, and connects to the first address that responds."""

from __future__ import annotations

import contextlib
import os
import selectors
import socket
import ssl
import threading
import time
from typing import Any, Callable, Dict, Iterable, List, Optional, Sequence, Tuple
from typing import Generator as _Generator

from ._base import (
    ConnectionFailed, RaftqError, _DIAL_SECONDS, _LOOKUP_SECONDS, _NAMES_MAX, _SLOW_LOOKUP_SECONDS, _TARGETS_MAX,
    _TlsFailed, _UNSENT_BYTES_MAX)
from ._frames import _tls, is_here


# --- connecting (§2, §13) -------------------------------------------------------------------------------------------
# Attempts are generators, which yield what they wait for. They run in the caller's thread, so an exception from a
# signal handler ends them all.
_Target = Tuple[int, Tuple[Any, ...]]  # a socket's family and address
_Wait = Tuple[Optional[socket.socket], int, str]  # a socket and its event, or None and 0 for a lookup; the step

_targets: Dict[str, List[_Target]] = {}  # by HOST:PORT: the last result, starting with the one that last worked
_lookups: Dict[str, _Lookup] = {}  # the last lookup of each HOST:PORT


def _host_and_port(address: str) -> Tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _literal_target(address: str) -> Optional[_Target]:
    host, port = _host_and_port(address)
    for family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):
            socket.inet_pton(family, host)
            return family, (host, port & 0xFFFF)
    return None


class _Lookup:
    """Updates `_targets` from a thread. A silent name server costs 5 s, so a lookup may outlast the call that needs it."""

    def __init__(self, address: str) -> None:
        self.pid, self.is_over = os.getpid(), False
        self.error: Optional[Exception] = None
        self._running = threading.Lock()
        self._running.acquire()
        if len(_lookups) >= _NAMES_MAX and address not in _lookups:
            _lookups.clear()
            _targets.clear()
        try:
            threading.Thread(target=self._run, args=(address,), daemon=True).start()
        except RuntimeError:  # no thread can be started
            self._run(address)
        _lookups[address] = self

    def wait(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while not self.is_over and (left := end - time.monotonic()) > 0:
            if self._running.acquire(timeout=min(left, _LOOKUP_SECONDS)):  # only one waiter gets it
                return

    def _run(self, address: str) -> None:
        try:
            results = socket.getaddrinfo(*_host_and_port(address), 0, socket.SOCK_STREAM)
            found, former = [(int(each[0]), each[4]) for each in results], _targets.get(address, [])[:1]
            _targets[address] = sorted(found, key=lambda target: target not in former)[:_TARGETS_MAX]
        except Exception as error:
            self.error = error
            if getattr(error, "errno", None) == socket.EAI_NONAME:  # its addresses may belong to others by now
                _targets.pop(address, None)
        finally:
            self.is_over = True
            self._running.release()


def _look_up_ahead(addresses: Iterable[str]) -> None:
    """Starts the first lookup of each name, so that a later failover does not wait for it."""
    for address in addresses:
        with contextlib.suppress(ValueError):
            if address not in _lookups and not _literal_target(address):
                _Lookup(address)


def _await_lookups(addresses: Sequence[str]) -> None:
    """Waits until one address is known, or all lookups have failed. For a caller whose timeout excludes DNS."""
    _look_up_ahead(addresses)
    end = time.monotonic() + _SLOW_LOOKUP_SECONDS
    while time.monotonic() < end and not any(_targets.get(each) or _literal_target(each) for each in addresses):
        running = [it for it in map(_lookups.get, addresses) if it and not it.is_over and it.pid == os.getpid()]
        if not running:
            return
        running[0].wait(_LOOKUP_SECONDS)


def _look_up(address: str) -> _Generator[_Wait, None, List[_Target]]:
    """Returns the current result if it comes at once, and otherwise the previous one, if there is any."""
    if literal := _literal_target(address):
        return [literal]
    lookup, step = _lookups.get(address), f"the DNS lookup of {_host_and_port(address)[0]}"
    if lookup is None or lookup.is_over or lookup.pid != os.getpid():
        lookup = _Lookup(address)
        lookup.wait(_LOOKUP_SECONDS)
    while not lookup.is_over and not _targets.get(address):
        yield None, 0, step
    if targets := _targets.get(address):
        return targets
    if isinstance(lookup.error, ValueError):  # the name is invalid
        raise lookup.error
    reason = getattr(lookup.error, "strerror", None) or lookup.error or "no address"
    raise socket.gaierror(getattr(lookup.error, "errno", None) or socket.EAI_FAIL, f"{step} failed: {reason}")


def _open(target: _Target, sockets: List[socket.socket]) -> _Generator[_Wait, None, socket.socket]:
    plain = socket.socket(target[0], socket.SOCK_STREAM)
    sockets.append(plain)
    plain.settimeout(0)
    with contextlib.suppress(BlockingIOError):
        plain.connect(target[1])
    yield plain, selectors.EVENT_WRITE, "connecting"
    if code := plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, os.strerror(code))
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with contextlib.suppress(AttributeError, OSError):  # without it, `send` does not show an upload's progress
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _UNSENT_BYTES_MAX)
    return plain


# OpenSSL takes process-wide locks while it loads certificates or shakes hands. A child that is forked meanwhile would
# deadlock on them, so a fork waits for this lock. It is never held while waiting for the network.
_openssl_lock = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_openssl_lock.acquire, after_in_parent=_openssl_lock.release,
                        after_in_child=_openssl_lock.release)


def _open_encrypted(target: _Target, context: ssl.SSLContext,
                    sockets: List[socket.socket]) -> _Generator[_Wait, None, socket.socket]:
    """A node of this machine may have no certificate, and then gets a plain connection."""
    plain = yield from _open(target, sockets)
    local = is_here(plain)  # it is no socket any more once it is wrapped
    try:
        with _openssl_lock:
            encrypted = context.wrap_socket(plain, do_handshake_on_connect=False)
        sockets.append(encrypted)
        encrypted.settimeout(0)
        while True:
            try:
                with _openssl_lock:
                    encrypted.do_handshake()
                break
            except ssl.SSLWantReadError:
                event = selectors.EVENT_READ
            except ssl.SSLWantWriteError:
                event = selectors.EVENT_WRITE
            yield encrypted, event, "the TLS handshake"
    except (ssl.SSLEOFError, ConnectionResetError):
        if not local:
            raise
        return (yield from _open(target, sockets))
    names = (encrypted.getpeercert() or {}).get("subjectAltName", ())
    if not any(str(name).endswith(".node.raftq") for _kind, name in names):
        raise _TlsFailed("TLS failure: the server did not present a node certificate. Check the address")
    return encrypted


_Attempt = _Generator[_Wait, None, socket.socket]


class _Dialer:
    """Connects to `address`. While that is silent, it also tries the name's other addresses, and then the nodes in
    `others`. The first to complete `greet` wins. Only the failure of `address` is reported."""

    def __init__(self, address: str, others: Sequence[str] = (),
                 greet: Callable[[socket.socket], Iterable[_Wait]] = lambda _socket: ()) -> None:
        with _openssl_lock:
            self._context = _tls.current()
        self._own, self._greet = address, greet
        self._untried: List[Tuple[str, Optional[_Target]]] = [(each, None) for each in (address, *others)]
        self._running: Dict[_Attempt, Tuple[str, _Wait]] = {}
        self._sockets: List[socket.socket] = []
        self._next_at = 0.0

    def run(self, deadline: float, stagger: float = _DIAL_SECONDS) -> Tuple[str, socket.socket]:
        """Returns the winner's address and socket. An attempt has `stagger` seconds before the next one starts."""
        try:
            while True:
                if self._untried and time.monotonic() >= self._next_at:
                    address, target = self._untried.pop(0)
                    self._next_at = time.monotonic() + stagger
                    due = [(self._attempt(address, target), address)]
                else:
                    due = self._wait(deadline)
                for attempt, address in due:
                    if connection := self._advance(attempt, address):
                        connection.settimeout(max(0.001, deadline - time.monotonic()))
                        self._sockets.remove(connection)
                        return address, connection
        finally:
            for each in (*self._running, *self._sockets):
                each.close()

    def _attempt(self, address: str, target: Optional[_Target]) -> _Attempt:
        if target is None:
            target, *rest = yield from _look_up(address)
            self._untried[:0] = [(address, each) for each in rest]
        if self._context is None:
            connection = yield from _open(target, self._sockets)
        else:
            connection = yield from _open_encrypted(target, self._context, self._sockets)
        yield from self._greet(connection)
        if known := _targets.get(address):
            _targets[address] = sorted(known, key=lambda each: each != target)
        return connection

    def _advance(self, attempt: _Attempt, address: str) -> Optional[socket.socket]:
        try:
            self._running[attempt] = address, next(attempt)
        except StopIteration as stop:
            return stop.value
        except (OSError, RaftqError, ValueError) as error:
            self._running.pop(attempt, None)
            self._next_at = 0.0
            has_responded = isinstance(error, (ConnectionFailed, RaftqError, ssl.SSLError))
            is_last = all(each != address for each, _ in (*self._running.values(), *self._untried))
            if address == self._own and (has_responded or is_last):
                raise
        return None

    def _wait(self, deadline: float) -> List[Tuple[_Attempt, str]]:
        """Returns the attempts that can continue, in the order of their starts."""
        looking = [attempt for attempt, (_address, wait) in self._running.items() if wait[0] is None]
        end = min(deadline, self._next_at) if self._untried else deadline
        seconds = max(0.001, end - time.monotonic())
        seconds = min(seconds, _LOOKUP_SECONDS / 5) if looking else seconds
        with selectors.DefaultSelector() as selector:
            for attempt, (_address, (connection, event, _step)) in self._running.items():
                if connection:
                    selector.register(connection, event, attempt)
            if not selector.get_map():  # Windows cannot select nothing
                time.sleep(seconds)
            ready = [key.data for key, _events in selector.select(seconds)] if selector.get_map() else []
        if not ready and time.monotonic() >= deadline:
            own = (wait for address, wait in self._running.values() if address == self._own)
            connection, event, step = next(own, (None, selectors.EVENT_WRITE, "connecting"))
            if not event:
                raise socket.gaierror(socket.EAI_AGAIN, f"{step} timed out: check this host's name servers")
            raise socket.timeout(f"{step} timed out")
        return [(attempt, address) for attempt, (address, _) in self._running.items() if attempt in ready + looking]


def connect(host: str, port: int, deadline: float) -> socket.socket:
    """A connection to a node, encrypted if it can be. A node of this machine may have no certificate."""
    return _Dialer(f"{host}:{port}").run(deadline)[1]
