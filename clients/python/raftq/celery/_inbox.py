"""Passes work from background threads to the thread that drains a connection."""

from __future__ import annotations

import collections
import contextlib
import os
import socket
import time
from collections.abc import Callable

# Returns whether it has delivered a message.
Action = Callable[[], object]


class Inbox:
    """A queue of actions, with a socket that is readable while it is not empty.

    Its users bound it: a channel has a limit for broadcasts, and slots for jobs.
    """

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.socket, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._urgent: collections.deque[Action] = collections.deque()
        self._others: collections.deque[Action] = collections.deque()
        # The deadline of each announced message. Until then, `drain` does not time out.
        self.expected: dict[str, float] = {}

    def put(self, action: Action, is_urgent: bool = False) -> None:
        (self._urgent if is_urgent else self._others).append(action)
        self._wake()

    def run_one(self) -> bool:
        """Runs the next action, if any. Returns whether that has delivered a message."""
        actions = self._urgent or self._others
        action = actions.popleft() if actions else None
        if not (self._urgent or self._others):
            self._receive(0.0)
            if self._urgent or self._others:  # Its byte may have been consumed just now.
                self._wake()
        return bool(action and action())

    def drain(self, timeout: float | None) -> None:
        """Runs actions until one has delivered a message. Raises `socket.timeout`."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.run_one():
            if self._urgent or self._others:
                continue
            end = None if deadline is None else max([deadline, *self.expected.values()])
            left = None if end is None else end - time.monotonic()
            if left is not None and left <= 0:
                raise socket.timeout()
            self._receive(left)

    def close(self) -> None:
        self.socket.close()
        self._writer.close()

    def _wake(self) -> None:
        with contextlib.suppress(OSError):  # It is full, and thus readable, or closed.
            self._writer.send(b"\0")

    def _receive(self, timeout: float | None) -> None:
        self.socket.settimeout(timeout)
        with contextlib.suppress(BlockingIOError, socket.timeout):
            self.socket.recv(4096)
