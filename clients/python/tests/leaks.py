"""Detects the threads and open files that abandoned objects leave behind."""

from __future__ import annotations

import contextlib
import gc
import os
import threading
from collections.abc import Callable, Iterator

from support import DEADLINE_S

from cluster import Timeout, until  # isort: skip

# How many short-lived objects a test creates.
COUNT = 300
COLLECTION_PAUSE_S = 0.25


def _resources() -> set[object]:
    found: set[object] = set(threading.enumerate())
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # It was the listing's own.
            found.add((number, os.readlink(f"/proc/self/fd/{number}")))
    return found


@contextlib.contextmanager
def no_leaks(clear_caches: Callable[[], object] = bool) -> Iterator[None]:
    """Waits until garbage collections have ended every thread and file that the block opened."""
    before = _resources()
    yield

    def is_clean() -> bool:
        clear_caches()
        gc.collect()
        return _resources() <= before

    try:
        until("the threads and files are gone", is_clean, DEADLINE_S, COLLECTION_PAUSE_S)
    except Timeout:
        left = sorted(map(str, _resources() - before))
        raise AssertionError(f"{len(left)} threads and files are left: {left[:10]}") from None


def in_threads(action: Callable[[], object], count: int = COUNT, at_once: int = 10) -> list[object]:
    """Starts a thread for each call, as some web servers do. Returns the calls' results."""
    results: list[object] = []

    def run() -> None:
        results.append(action())

    for _ in range(count // at_once):
        threads = [threading.Thread(target=run) for _ in range(at_once)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert len(results) == count, f"{count - len(results)} calls have failed"
    return results
