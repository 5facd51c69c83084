"""Keeps the temporary bindings of a consumed queue from expiring."""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable

from .._core import _warn
from . import _routing
from ._cluster import in_background

NOT_RENEWED = "an auto_delete queue may miss messages, since renewing its bindings failed"


class Renewal:
    """Calls a channel's method `store` regularly, until it is stopped or the channel is collected.

    `store` gets the queue and `has_acks`, and returns whether it has succeeded.
    """

    def __init__(self, store: Callable[[str, bool], bool], queue: str, has_acks: bool) -> None:
        self._store = weakref.WeakMethod(store, self._on_collected)
        self._queue, self._has_acks = queue, has_acks
        self._pid, self._stop = os.getpid(), threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, is_stored: bool = True) -> None:
        """Does nothing the second time."""
        self._thread = self._thread or in_background(self._run, is_stored)

    def stop(self) -> None:
        self._stop.set()

    def _on_collected(self, _: object) -> None:
        # `stop` needs a lock, which the thread may hold if it is the one that collects. A forked
        # child may have inherited that lock.
        thread = self._thread
        if thread and thread.ident != threading.get_ident() and self._pid == os.getpid():
            self.stop()

    def _run(self, is_stored: bool) -> None:
        while self._store():
            if self._stop.wait(_routing.RENEWAL_S if is_stored else _routing.RENEWAL_RETRY_S):
                return
            is_stored = self._renew()

    def _renew(self) -> bool:
        store = self._store()
        try:
            return store is not None and store(self._queue, self._has_acks)
        except Exception as error:  # The thread must outlive any one failure.
            _warn(f"celery {NOT_RENEWED}", f"{NOT_RENEWED}: {error!r}")
            return False
