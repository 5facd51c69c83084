"""What a running task knows about its job."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field


def _ignore_progress(percent: int, note: str | None) -> None:
    pass


@dataclass
class Context:
    """One attempt at a job. `raftq.current()` returns it."""

    id: str
    """The job's id. It is the same in every attempt, so it can serve as an idempotency key."""
    task: str
    queue: str
    attempt: int = 1
    """The number of this attempt, from 1."""
    retries_left: int = 0
    """The number of further attempts if this one fails."""
    fence: int = 0
    """A fencing token, which is higher than that of every earlier attempt."""
    group: str | None = None
    meta: Mapping[str, str] = field(default_factory=dict)
    _is_cancelled: Callable[[], bool] = field(default=bool, repr=False)
    _report_progress: Callable[[int, str | None], None] = field(
        default=_ignore_progress, repr=False
    )

    def cancelled(self) -> bool:
        """Whether the attempt was cancelled, timed out or moved to another worker."""
        return self._is_cancelled()

    def progress(self, percent: float, note: str | None = None) -> None:
        """Reports progress from 0 to 100, without blocking. Only the latest value is sent."""
        if not isinstance(percent, (int, float)) or not 0 <= percent <= 100:
            raise ValueError(f"invalid percent {percent!r}: expected a number from 0 to 100")
        if not isinstance(note, (str, type(None))):
            raise TypeError(f"invalid note {note!r}: expected a string")
        self._report_progress(int(percent), note and note.encode(errors="replace").decode())


active: ContextVar[Context | None] = ContextVar("raftq.current", default=None)


def current() -> Context:
    """Returns the job of the calling task. Raises RuntimeError outside a task."""
    context = active.get()
    if context is None:
        raise RuntimeError(
            "raftq.current() works only inside a task. In a thread that the task starts, pass "
            "the value or use contextvars.copy_context()"
        )
    return context


@contextlib.contextmanager
def activated(context: Context) -> Iterator[None]:
    token = active.set(context)
    try:
        yield
    finally:
        active.reset(token)
