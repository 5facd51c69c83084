"""The connections that a client's threads share."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
import weakref
from typing import Any, Callable, Dict, List, Optional, Tuple

from ._base import Map, POLL_SECONDS, RESOURCE_EXHAUSTED, RaftqError, _T
from ._connection import Connection


# --- the connection pool --------------------------------------------------------------------------------------------
# No lock guards this state, because a fork, a signal handler or KeyboardInterrupt can arrive while a lock is held.
# Every change is a single list operation or assignment, which is atomic.
_Connections = Dict[str, Connection]  # by address


def _close_all(connections: _Connections) -> None:
    while connections:
        connections.popitem()[1].socket.close()


class _Semaphore:
    """A fair semaphore: the first `size` leases in the queue hold it."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.queue: List[_Lease] = []

    def acquire(self, lease: _Lease, deadline: float) -> bool:
        """Queues a lease, and returns whether it was admitted before the deadline."""
        self.queue.append(lease)
        while lease not in self.queue[:self.size]:
            left = deadline - time.monotonic()
            if left <= 0:
                self.release(lease)
                return False
            lease.wakeup = lease.wakeup or threading.Lock()  # a new lock is free, so the queue is checked once more
            lease.wakeup.acquire(timeout=min(left, POLL_SECONDS))  # an exception may interrupt the thread that wakes it
        return True

    def release(self, lease: _Lease) -> None:
        """Removes a lease from the queue, if it is there, and wakes those that are now admitted."""
        if lease not in self.queue:
            return
        self.queue.remove(lease)  # only the lease's own thread removes it
        for admitted in self.queue[:self.size]:
            if admitted.wakeup and admitted.wakeup.locked():
                with contextlib.suppress(RuntimeError):  # another thread woke it first
                    admitted.wakeup.release()


class _Pool:
    """The connections of one client in one process: at most `size` sets, each with one connection per node."""

    def __init__(self, size: int) -> None:
        self.pid = os.getpid()
        self.requests = _Semaphore(size)
        self.long_polls = _Semaphore(size - max(1, size // 4))  # the rest is reserved for short requests
        self.idle: List[_Connections] = []
        # When the last request that met silence was sent. A firewall that forgets one connection has usually forgotten
        # all, so those that have been idle since then are replaced.
        self.silent_since = -math.inf
        self.local = threading.local()
        _pools.add(self)

    def __reduce__(self) -> Tuple[Any, ...]:
        return _Pool, (self.requests.size,)  # a pickled or deep-copied client starts without connections

    def run(self, action: Callable[..., _T], *arguments: Any) -> _T:
        """Calls `action` with a new lease and `arguments`, and releases the lease afterwards."""
        lease = _Lease(self)
        try:
            try:
                return action(lease, *arguments)
            finally:
                lease.release()
        except BaseException:
            lease.release()  # KeyboardInterrupt may have interrupted the first release
            raise

    def close(self) -> None:
        """Closes the idle connections. The others are closed when they are released."""
        idle, self.idle = self.idle, []
        self.close_idle(idle)

    @staticmethod
    def close_idle(idle: List[_Connections]) -> None:
        with contextlib.suppress(IndexError):
            while True:
                _close_all(idle.pop())

    def close_inherited(self) -> None:
        """Closes a forked child's copies of the sockets. That sends nothing, so the parent's connections stay open."""
        self.close()
        for lease in self.requests.queue[:]:
            _close_all(lease.connections)


class _Lease:
    """One call's exclusive use of a set of connections. The call releases it between attempts."""

    wakeup: Optional[threading.Lock] = None  # a waiting thread creates and blocks on it, and another thread releases it

    def __init__(self, pool: _Pool) -> None:
        self.connections: _Connections = {}
        self._pool, self._idle = pool, pool.idle

    def acquire(self, body: Map, deadline: float) -> Map:
        """Waits for a set of connections and returns the body to send. A long poll that may not occupy a connection
        waits here for a moment instead, and is then sent with a `wait_ms` of 0."""
        pool, wait = self._pool, body.get("wait_ms", 0) / 1000
        if wait and not pool.long_polls.acquire(self, min(deadline, time.monotonic() + min(wait, POLL_SECONDS))):
            body = {**body, "wait_ms": 0}
        if not pool.requests.acquire(self, deadline):
            raise RaftqError(f"timed out waiting for one of this client's {pool.requests.size} connections: raise "
                             "max_connections or the timeout", RESOURCE_EXHAUSTED, "RESOURCE_EXHAUSTED")
        try:
            self.connections = pool.idle.pop()
        except IndexError:  # `contextlib.suppress` would cost three calls per request
            pass
        return body

    def release(self) -> None:
        """Returns the connections to the pool, except one with an unfinished request. It is idempotent."""
        connections, self.connections = self.connections, {}
        for address in tuple(connections):
            if connections[address]._is_mid_request:
                connections.pop(address).socket.close()
        if connections:
            self._idle.append(connections)
            if self._idle is not self._pool.idle:  # the client was closed during this call
                self._pool.close_idle(self._idle)
        self._pool.requests.release(self)
        if self._pool.long_polls.queue:
            self._pool.long_polls.release(self)


_pools: weakref.WeakSet[_Pool] = weakref.WeakSet()


def _close_inherited_pools() -> None:
    for pool in list(_pools):
        pool.close_inherited()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_pools)
