"""Steps and cursors, with which a task resumes where an earlier attempt stopped."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ._checkpoints import Kind, Write, check_name
from ._core import RETRY_AFTERS_MAX, Final, Map
from ._errors import AttemptEnded
from ._event_loop import CANCEL_CHECK_S
from ._step_values import ValueCodec, hint_of_initial, hint_of_result
from ._threads import Threads

if TYPE_CHECKING:
    from ._context import Context

T = TypeVar("T")

# Maximum number of concurrent requests of one attempt's coroutines.
THREADS_MAX = 8


class Ledger:
    """What one attempt knows about its job's checkpoints. Threads can share it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._saved: dict[str, Map] | None = {} if context._store.is_new else None
        self._used: set[str] = set()  # the cursors, and the running and finished steps
        self._writes = 0  # in progress
        self._changed = threading.Condition()
        self._loading = threading.Lock()
        self.threads = Threads(THREADS_MAX)

    def step(self, name: str, function: Callable[..., Any], args: Any, kwargs: Map) -> Any:
        codec = ValueCodec("step", name, hint_of_result(function, args))
        if saved := self._claim("step", name):
            return codec.decode(saved["value"])
        started = time.monotonic()
        with self._freed_on_error(name):
            value = function(*args, **kwargs)
            if inspect.iscoroutine(value):
                value.close()
                raise Final(f"step {name!r} is async: use `await job.astep(...)`")
            write, value = self._finished(codec, value, started)
        self.write(write)
        return value

    async def astep(self, name: str, function: Callable[..., Any], args: Any, kwargs: Map) -> Any:
        codec = ValueCodec("step", name, hint_of_result(function, args))
        await self.aread()
        if saved := self._claim("step", name):
            return codec.decode(saved["value"])
        started = time.monotonic()
        with self._freed_on_error(name):
            value = function(*args, **kwargs)
            if inspect.isawaitable(value):
                value = await value
            write, value = self._finished(codec, value, started)
        await self.offload(lambda: self.write(write))
        return value

    def cursor(self, name: str, initial: T, hint: Any) -> Cursor[T]:
        codec = ValueCodec("cursor", name, hint_of_initial(initial) if hint is None else hint)
        if saved := self._claim("cursor", name):
            return Cursor(self, codec, codec.decode(saved["value"]), saved)
        return Cursor(self, codec, initial, {})

    def read(self) -> dict[str, Map]:
        """Returns the checkpoints of earlier attempts by name. Only the first call blocks."""
        with self._loading:
            if self._saved is None:
                context = self._context
                saved = context._store.read()
                # Only the delays since the last progress count, and the assignment lacks that.
                if any(context.attempt - each["attempt"] < RETRY_AFTERS_MAX for each in saved):
                    context._can_postpone = not context._at_most_once
                self._saved = {each["name"]: each for each in saved}
            return self._saved

    async def aread(self) -> None:
        if self._saved is None:
            await self.offload(self.read)

    def write(self, write: Write) -> None:
        context = self._context
        with self._changed:
            if context._has_returned:
                raise AttemptEnded
            self._writes += 1
        try:
            context._store.write(write)
            if write.is_progress:
                context.retries_left = context._retries
                context._can_postpone = not context._at_most_once
        finally:
            with self._changed:
                self._writes -= 1
                self._changed.notify_all()

    async def offload(self, request: Callable[[], object]) -> None:
        await asyncio.wrap_future(self.threads.submit(request))

    def finish_writes(self) -> None:
        """Waits for the saves that outlive the task, because they may restore its retries."""
        with self._changed:
            while self._writes and not self._context.cancelled():
                self._changed.wait(CANCEL_CHECK_S)

    def _claim(self, kind: Kind, name: str) -> Map | None:
        """Marks a name as used, and returns what an earlier attempt has saved under it."""
        check_name(name)
        self._check_running()
        if self._saved is None:
            self.read()
            self._check_running()
        saved = (self._saved or {}).get(name)
        if saved and saved["kind"] != kind:
            raise Final(
                f"{name!r} was saved as a {saved['kind']}: use another name, or discard the job's "
                "checkpoints with `raftq dead retry --restart`"
            )
        with self._changed:
            if name in self._used:
                raise Final(
                    f"the name {name!r} is used twice in this attempt: give each step and cursor "
                    "its own name, for example with the loop's item in it"
                )
            self._used.add(name)
        return saved

    def _check_running(self) -> None:
        if self._context._has_returned or self._context.cancelled():
            raise AttemptEnded

    @contextlib.contextmanager
    def _freed_on_error(self, name: str) -> Iterator[None]:
        try:
            yield
        except BaseException:
            with self._changed:
                self._used.remove(name)
            raise

    def _finished(self, codec: ValueCodec, value: object, started: float) -> tuple[Write, Any]:
        """Returns a step's write, and its value as a later attempt would see it."""
        self._check_running()  # The function may have returned early because of a cancellation.
        duration_ms = round((time.monotonic() - started) * 1000)
        data = codec.encode(value)
        return Write("step", codec.name, data, duration_ms=duration_ms), codec.decode(data)


class Cursor(Generic[T]):
    """A position in a loop that outlives the attempt. `Context.cursor` returns it."""

    def __init__(self, ledger: Ledger, codec: ValueCodec, value: T, saved: Map) -> None:
        self._ledger, self._codec, self._value = ledger, codec, value
        self._data: bytes | None = saved.get("value")
        self._version: int = saved.get("version", 0)
        self._saving = threading.Lock()
        self._sender = Threads(1)  # keeps the saves of coroutines in order

    def __repr__(self) -> str:
        return f"<Cursor {self._codec.name!r}>"

    @property
    def value(self) -> T:
        """The last saved value, or else the initial one."""
        return self._value

    def save(self, value: T) -> None:
        """Replaces the value, and returns once a majority of the nodes has it on disk."""
        self._save(self._codec.encode(value))

    async def asave(self, value: T) -> None:
        """Like `save`, without blocking the event loop."""
        data = self._codec.encode(value)
        await asyncio.wrap_future(self._sender.submit(lambda: self._save(data)))

    def _save(self, data: bytes) -> None:
        value = self._codec.decode(data)
        with self._saving:
            self._version += 1  # Raised first, because a save that fails may still be applied.
            is_progress = data != self._data
            self._ledger.write(Write("cursor", self._codec.name, data, is_progress, self._version))
            self._value, self._data = value, data
