"""Returns the steps and waits of concurrent coroutines one by one, in their stored order."""

from __future__ import annotations

import asyncio
import functools
import heapq
import itertools
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from ._event_loop import CANCEL_CHECK_S

T = TypeVar("T")

# Sorts calls by their arrival. The calls that follow a replayed wait extend its place.
_Place = tuple[int, ...]

# Iterations of the event loop before each turn. They let the other coroutines reach their steps,
# and let a result pass through `wait`, `wait_for` and the like before the next result exists.
TICKS = 10


class Turns:
    """Makes a race end in every attempt as it did in the first."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: list[tuple[float, int, asyncio.Future[None]]] = []
        self._arrivals = itertools.count()
        self.callers = 0  # of `wait`
        self._outcomes: list[float] = []  # the positions of the replayed waits among them
        self._holder: int | None = None  # the id of the task whose wait has skipped its turn
        self._held: list[tuple[_Place, Callable[[], Future[Any]], Future[Any]]] = []
        self._lock = threading.Lock()  # for `_held`
        self._place: _Place = ()  # of the call of the replayed wait that has the current turn

    async def wait(self, position: float) -> None:
        """Returns after the waiting calls that have a lower position, or that came first."""
        self.callers += 1
        try:
            await self._add(position)
        finally:
            self.callers -= 1

    def call_last(self, callback: Callable[[], object]) -> None:
        """Calls a function after the waiting calls have returned."""
        self._add(math.inf).add_done_callback(lambda _: callback())

    async def replay_wait(self, position: float, is_next: bool, is_main: bool) -> None:
        """Returns at once if nothing precedes the wait, because other branches run during a turn.
        An unused turn then keeps the later outcomes at their distance."""
        task = id(asyncio.current_task())
        is_first = not self._waiting or self._waiting[0][0] > position
        if not is_next or self._outcomes or not (is_first or is_main or self._holder == task):
            self._outcomes.append(position)
            place = self._new_place()
            try:
                await self._add(position)
                self._place = place
            finally:
                self._outcomes.remove(position)
        elif is_first and not is_main:
            self._holder = task
            self._add(position)

    async def follow_waits(self) -> None:
        """Keeps a step that has lost a race from winning its replay by failing."""
        if self._outcomes:
            await self._add(max(self._outcomes))

    def send_in_order(self, send: Callable[[], Future[T]]) -> Future[T]:
        """Orders the requests as if each replayed wait had returned at once. Otherwise a branch
        would fall behind during its wait's turn, and another could open a wait first."""
        if not self._outcomes and not self._held:
            return send()
        response: Future[T] = Future()
        with self._lock:
            is_first = not self._held
            self._held.append((self._new_place(), send, response))
        if is_first:
            self._send_after_waits()
            threading.Thread(target=self._send_if_stopped, daemon=True).start()
        return response

    def _send_after_waits(self, _: object = None) -> None:
        if self._outcomes:
            self._add(max(self._outcomes)).add_done_callback(self._send_after_waits)
        else:
            self._send_held()

    def _send_if_stopped(self) -> None:
        """A task's own loop can stop before the turn, and the attempt waits for every request."""
        while self._held:
            if self._loop.is_running():
                time.sleep(CANCEL_CHECK_S)
            else:
                self._send_held()

    def _send_held(self) -> None:
        with self._lock:
            self._held.sort(reverse=True)
            while self._held:
                _, send, response = self._held.pop()
                try:
                    send().add_done_callback(functools.partial(_copy_outcome, response))
                except Exception as error:
                    response.set_exception(error)

    def _new_place(self) -> _Place:
        return (*self._place, next(self._arrivals))

    def _add(self, position: float) -> asyncio.Future[None]:
        turn = self._loop.create_future()
        if not self._waiting:
            self._loop.call_soon(self._tick, TICKS)
        heapq.heappush(self._waiting, (position, next(self._arrivals), turn))
        return turn

    def _tick(self, left: int) -> None:
        if not left:
            self._place = ()
            turn = heapq.heappop(self._waiting)[2]
            if not turn.cancelled():
                turn.set_result(None)
        if self._waiting:
            self._loop.call_soon(self._tick, left - 1 if left else TICKS)


def _copy_outcome(target: Future[T], source: Future[T]) -> None:
    if (error := source.exception()) is None:
        target.set_result(source.result())
    else:
        target.set_exception(error)
