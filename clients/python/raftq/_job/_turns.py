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
        self._outcomes: list[float] = []  # the positions of the waits among them
        self._holder: int | None = None  # the id of the task whose wait has skipped its turn

    async def wait(self, position: float) -> None:
        """Returns after the waiting calls that have a lower position, or that came first."""
        await self._add(position)

    async def wait_with_outcome(self, position: float) -> None:
        """Like `wait`, for the outcome of a sleep or wait."""
        self._outcomes.append(position)
        try:
            await self._add(position)
        finally:
            self._outcomes.remove(position)

    async def replay_wait(self, position: float, is_next: bool, is_main: bool) -> None:
        """Returns at once if nothing precedes the wait, because other branches run during a turn.
        An unused turn then keeps the later outcomes at their distance."""
        task = id(asyncio.current_task())
        is_first = not self._waiting or self._waiting[0][0] > position
        if not is_next or self._outcomes or not (is_first or is_main or self._holder == task):
            await self.wait_with_outcome(position)
        elif is_first and not is_main:
            self._holder = task
            self._add(position)

    async def follow_waits(self) -> None:
        """Keeps a step that has lost a race from winning its replay by failing."""
        if self._outcomes:
            await self._add(max(self._outcomes))

    async def let_waits_return(self) -> None:
        """Lets the waits that need a turn return and start their next steps, which an open wait
        would prevent. Takes no turn itself, so that its caller stays ahead of the next result."""
        if self._outcomes:
            while self._outcomes:
                await asyncio.sleep(0)
            for _ in range(TICKS - 1):
                await asyncio.sleep(0)

    def _add(self, position: float) -> asyncio.Future[None]:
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
