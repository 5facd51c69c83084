"""Lets background threads call objects without keeping them alive.

Celery leaves each thread's `rpc://` connection to the garbage collector, and any kombu program may
do the same.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable


class WeakCallback:
    """Calls a method with `args` first, unless its object has been collected."""

    def __init__(self, method: Callable[..., object], *args: object) -> None:
        self.method, self._args = weakref.WeakMethod(method), args

    def __call__(self, *more: object) -> None:
        if method := self.method():
            method(*self._args, *more)


def is_collected(callback: object) -> bool:
    return isinstance(callback, WeakCallback) and callback.method() is None
