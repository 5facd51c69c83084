"""Returns the steps of concurrent coroutines one by one, in the order of their saves."""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import itertools
import time
from collections.abc import Callable

# Iterations of the event loop before each turn. They let the other coroutines reach their steps,
# and let a result pass through `wait`, `wait_for` and the like before the next result exists.
TICKS = 10

# Each layer of tasks takes about two iterations, so a turn also waits until the attempt has nothing
# left to run. One of its coroutines may never pause, so all such waits together have this limit.
EXTRA_S = 0.25


class Turns:
    """Makes a race between steps end in every attempt as it did in the first."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, is_own: Callable[[contextvars.Context], bool]
    ) -> None:
        """`is_own` recognizes the attempt's callbacks by their context."""
        self._loop, self._is_own = loop, is_own
        self._waiting: list[tuple[float, int, asyncio.Future[None], Callable[[], bool]]] = []
        self._arrivals = itertools.count()
        self._extra_s = EXTRA_S
        self._ticked_at = 0.0

    async def wait(self, position: float, may_race: Callable[[], bool]) -> None:
        """Returns after the waiting steps that have a lower position, or that came first."""
        turn = self._loop.create_future()
        if not self._waiting:
            self._schedule(TICKS)
        heapq.heappush(self._waiting, (position, next(self._arrivals), turn, may_race))
        await turn

    def _schedule(self, left: int) -> None:
        self._ticked_at = time.monotonic()
        self._loop.call_soon(self._tick, left)

    def _tick(self, left: int) -> None:
        if left < 0:
            self._extra_s -= time.monotonic() - self._ticked_at
        _, _, turn, may_race = self._waiting[0]
        if left > 0 or self._extra_s > 0 and may_race() and self._has_runnable_callback():
            return self._schedule(left - 1)
        heapq.heappop(self._waiting)
        if not turn.cancelled():
            turn.set_result(None)
        if self._waiting:
            self._schedule(TICKS)

    def _has_runnable_callback(self) -> bool:
        """asyncio has no interface for this. With another loop, a turn has only its `TICKS`."""
        ready = list(getattr(self._loop, "_ready", ()))  # Other threads append to it.
        return any(self._is_own(handle._context) for handle in ready)
