"""Returns the steps and waits of concurrent coroutines one by one, in their stored order."""

from __future__ import annotations

import asyncio
import heapq
import itertools

# Iterations of the event loop before each turn. They let the other coroutines reach their steps,
# and let a result pass through `wait`, `wait_for` and the like before the next result exists.
TICKS = 10


class Turns:
    """Makes a race end in every attempt as it did in the first."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: list[tuple[float, int, asyncio.Future[None]]] = []
        self._arrivals = itertools.count()

    def is_pending(self) -> bool:
        return bool(self._waiting)

    def wait(self, position: float) -> asyncio.Future[None]:
        """Finishes after the waiting calls that have a lower position, or that came first."""
        turn = self._loop.create_future()
        if not self._waiting:
            self._loop.call_soon(self._tick, TICKS)
        heapq.heappush(self._waiting, (position, next(self._arrivals), turn))
        return turn

    def _tick(self, left: int) -> None:
        if not left:
            turn = heapq.heappop(self._waiting)[2]
            if not turn.cancelled():
                turn.set_result(None)
        if self._waiting:
            self._loop.call_soon(self._tick, left - 1 if left else TICKS)
