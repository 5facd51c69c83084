"""Runs the application's hooks around submits and attempts."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Generic, Literal, TypeVar, Union

from .._values._signature import arguments_of

T = TypeVar("T")
Hook = Callable[[T], Union[Iterator[object], contextlib.AbstractContextManager[Any]]]


@dataclass(frozen=True)
class Submission:
    """One call of `submit`, which creates several jobs if it submits a workflow."""

    task: str
    """The task of the last job."""
    queue: str
    """The queue of the last job."""
    job_ids: list[str]
    """Empty for the children of a call, whose ids the cluster chooses."""
    meta: dict[str, str]
    """Initially empty. What a hook adds before it yields becomes metadata of every job."""
    _payload: bytes = field(default=b"", repr=False)

    @property
    def arguments(self) -> dict[str, Any]:
        """The arguments of the last job by name, as JSON values."""
        return arguments_of(self._payload)


@dataclass(frozen=True)
class AttemptOutcome:
    """How an attempt ended."""

    status: Literal["completed", "retrying", "failed", "interrupted"]
    """`interrupted` means that the job was cancelled, or that its worker stopped or lost it."""
    result: Any = None
    """The result of a completed attempt, as a JSON value."""
    error: str | None = None
    waiting_for: str | None = None
    """The sleep or wait that has ended the attempt. The status is `retrying`, without an error."""


class Hooks(Generic[T]):
    """A list of hooks. The first is the outermost."""

    def __init__(self) -> None:
        self._hooks: list[Callable[[T], Any]] = []
        self.modules: list[str] = []

    def __bool__(self) -> bool:
        return bool(self._hooks)

    def add(self, hook: Callable[[T], Any]) -> None:
        if inspect.iscoroutinefunction(hook) or inspect.isasyncgenfunction(hook):
            raise TypeError("a hook cannot be async: use def, which also wraps async tasks")
        is_generator = inspect.isgeneratorfunction(hook)
        self._hooks.append(contextlib.contextmanager(hook) if is_generator else hook)
        self.modules.append(hook.__module__)

    @contextlib.contextmanager
    def around(self, subject: T) -> Iterator[None]:
        """Enters every hook. A hook can replace an exception, but cannot suppress it."""
        failure = None
        try:
            with contextlib.ExitStack() as stack:
                try:
                    for hook in self._hooks:
                        stack.enter_context(_manager_of(hook, subject))
                    yield
                except BaseException as error:
                    failure = error
                    raise
            if failure:
                raise failure
        finally:
            del failure  # Its traceback refers to this frame.


def _manager_of(hook: Callable[[T], Any], subject: T) -> Any:
    manager = hook(subject)
    if not hasattr(manager, "__enter__"):
        raise TypeError(f"{hook!r} must yield once, or return a context manager")
    return manager
