"""Finds the failed steps that an attempt has continued past, and that a wake-up would run again."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator


class CaughtSteps:
    """Tracks the outermost steps of one attempt. Threads can share it."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._lock = threading.RLock()
        self._called: set[str] = set()
        self._before_wait: set[str] = set()  # called before the end of the latest wait
        self._failed: set[str] = set()  # until they succeed
        self._recent: set[str] = set()  # failed, and not yet passed
        self._passed: set[str] = set()  # another step was called after their failure
        self._reported: set[str] = set()

    def note_call(self, name: str) -> None:
        with self._lock:
            self._called.add(name)
            self._passed |= self._recent - {name}
            self._recent &= {name}

    def note_failure(self, name: str) -> None:
        with self._lock:
            self._failed.add(name)
            self._recent.add(name)

    def note_success(self, name: str) -> None:
        with self._lock:
            self._failed.discard(name)
            self._recent.discard(name)

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Surrounds a sleep or wait. An attempt that reaches none gets no warning."""
        self._report(self._failed | self._passed)
        self._before_wait = self._called  # If the call never returns, every step counts.
        yield
        self._before_wait = set(self._called)

    def note_end(self) -> None:
        """Reports the steps that failed beside a wait, once the job completes or is suspended."""
        if self._failed:
            self._report(self._failed & self._before_wait)

    def _report(self, names: set[str]) -> None:
        with self._lock:
            names -= self._reported
            self._reported |= names
        for name in sorted(names):
            self._warn(
                f"step {json.dumps(name, ensure_ascii=False)} failed, and the job went on. A retry "
                "or wake-up runs it again, and may take another branch. Unless you want that, "
                "catch the error inside the step and return a value. The task option "
                "warn_caught_steps=False turns this warning off."
            )
