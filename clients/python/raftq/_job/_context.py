"""What a running task knows about its job."""

from __future__ import annotations

import contextlib
import contextvars
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from .._cluster._checkpoints import NoStore, Store
from .._cluster._signals import Wait
from .._core import KILL_AFTER_MS
from .._errors import ChildFailed
from .._options import Duration
from .._tasks._workflow import Parallel, Step
from .._values._signature import arguments_of
from ._calls import ChildCall
from ._failures import Failures
from ._steps import Cursor, Ledger
from ._transactions import Transactions
from ._waits import WaitCall

if TYPE_CHECKING:
    import asyncio

    from typing_extensions import ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")


def _ignore_progress(percent: int, note: str | None) -> None:
    pass


def _no_timeout() -> None:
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
    """The number of further attempts if this one fails. Saving progress restores all retries."""
    fence: int = 0
    """A fencing token, which is higher than that of every earlier attempt."""
    group: str | None = None
    meta: Mapping[str, str] = field(default_factory=dict)
    _is_over: Callable[[], bool] = field(default=bool, repr=False)
    """Like `_is_cancelled`, for a caller that does not tell the task."""
    _report_progress: Callable[[int, str | None], None] = field(
        default=_ignore_progress, repr=False
    )
    failure: str | None = None
    """In a task that `on_failure` started: the error of the first step that failed."""
    _timeout_error: Callable[[], str | None] = field(default=_no_timeout, repr=False)
    _payload: bytes = field(default=b"", repr=False)
    _stored_meta: Mapping[str, str] = field(default_factory=dict, repr=False)
    _can_postpone: bool = field(default=True, repr=False)
    """Whether a request for a delay would use no retry."""
    slots: int = 1
    """How many of its worker's slots the job has."""
    resources: Mapping[str, int | list[str]] = field(default_factory=dict)
    """For each resource that the job needs: the amount, or the devices that it has received."""
    _retries: int = field(default=0, repr=False)
    _at_most_once: bool = field(default=False, repr=False)
    _store: Store = field(default=NoStore(), repr=False, compare=False)
    _has_returned: bool = field(default=False, repr=False, compare=False)
    _kill_after: float = field(default=KILL_AFTER_MS / 1000, repr=False)
    _is_stopping: Callable[[], bool] = field(default=bool, repr=False)
    """Whether the grace period is over, so that only nested steps can start."""
    _is_overdue: Callable[[], bool] = field(default=bool, repr=False)
    _steps_left_running: int = field(default=0, repr=False, compare=False)
    _late_errors: tuple[BaseException, ...] = field(default=(), repr=False, compare=False)
    """The errors of steps that the task had stopped waiting for."""
    _main_task: asyncio.Task[Any] | None = field(default=None, repr=False, compare=False)
    """Set while an async task's own coroutine runs."""
    _note_steps: Callable[[bool], object] = field(default=bool, repr=False, compare=False)
    """Tells the worker whether to wait for the attempt when the grace period has ended."""
    _keep_outcome: Callable[[], object] = field(default=bool, repr=False, compare=False)
    """Tells the worker that the task has ended, and that only its steps are running."""
    _waiting_for: str | None = field(default=None, repr=False, compare=False)
    """The open wait. It seals the attempt: no step starts, and the task's result is discarded."""
    _wait_error: Exception | None = field(default=None, repr=False, compare=False)
    """Why the attempt must fail, such as a wait that could not be made. It also seals it."""
    _open_wait: Wait | None = field(default=None, repr=False, compare=False)
    """The request of the wait that `_waiting_for` names."""
    _failures: Failures | None = field(default=None, repr=False, compare=False)
    """None until a step has failed, in this attempt or an earlier one."""
    _is_past_timeout: bool = field(default=False, repr=False, compare=False)
    """Whether the last wait has timed out or its child has failed, and nothing was saved since."""
    _went_on_to: str | None = field(default=None, repr=False, compare=False)
    """The step or cursor that has started meanwhile."""
    _thread: int | None = field(default=None, repr=False, compare=False)
    """The thread that calls the task's function."""
    _is_final: Callable[..., bool] | None = field(default=None, repr=False, compare=False)
    """Whether the task's options exclude an error from retries."""
    _is_undisturbed: bool = field(default=False, repr=False, compare=False)
    """Whether this is a child that has not learned of a cancel, so that its success counts."""
    _transactions: Transactions | None = field(default=None, repr=False, compare=False)
    """None unless the application uses Django."""

    @property
    def waiting_for(self) -> str | None:
        """The name of the sleep, signal or call at which this attempt ends, or None. It lets a
        `finally` block or an `around_run` hook tell a wait from success."""
        return self._open_wait.signal_name if self._open_wait else None

    @property
    def arguments(self) -> dict[str, Any]:
        """The submitted arguments by name, as JSON values."""
        return arguments_of(self._payload)

    def cancelled(self) -> bool:
        """Whether the attempt was cancelled, timed out or moved to another worker.

        A child job that returns without having learned of its cancel keeps its result.
        """
        ledger: Ledger | None = vars(self).get("_steps")
        return self._is_cancelled() or ledger is not None and ledger.scope.is_abandoned()

    def progress(self, percent: float, note: str | None = None) -> None:
        """Reports progress, limited to 0 to 100, without blocking. Only the latest is sent."""
        if not isinstance(percent, (int, float)):
            raise ValueError(f"invalid percent {percent!r}: expected a number from 0 to 100")
        if not isinstance(note, (str, type(None))):
            raise TypeError(f"invalid note {note!r}: expected a string")
        whole = 0 if math.isnan(percent) else int(min(max(percent, 0), 100))
        self._report_progress(whole, note and note.encode(errors="replace").decode())

    def devices(self, name: str) -> list[str]:
        """Returns the job's devices of a resource. The list is empty if it has none."""
        grant = self.resources.get(name)
        return list(grant) if isinstance(grant, list) else []

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls a function and saves its result, unless an earlier attempt has done so. Either way,
        returns the value as the function's return hint restores it from JSON.

        A step runs at least once. Raises Final for a repeated name or a value that cannot be saved,
        and AttemptEnded, which a task should not catch. Waits while the cluster is unavailable.

        Once the job goes on after a failed step, with another step, a wait, a call or a cursor, the
        failure is saved, and later attempts get a copy of the error. To try again, call the step
        again. If a saved failure ends the task, the job fails without a retry. After a failure in
        a thread or an asyncio task of its own, the job first uses its retries.

        The copy has the error's class, its redacted text, its cause, its short attributes, and
        nested codes such as `response.status_code`. Reading any other part fails the job, so read
        that inside the step.

        Without a return hint, as for a `lambda`, the result must be plain JSON. Steps work in
        threads, coroutines and `process=True` tasks, but not in a process that the task has forked.
        A task that you call as a function shares its caller's step names.

        With Django, the job fails if a step writes through a transaction that it does not commit
        itself. PostgreSQL and SQLite also report rows that a function or a CTE has changed.

        A step that outlasts its failed task by less than `kill_after` is saved if it returns, so a
        step that stops early must raise an exception. The job does not time out during this wait.
        """
        result: T = self._ledger.step(name, function, args, kwargs)
        return result

    async def astep(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Like `step`, for an async function. It does not block the event loop.

        For a blocking function, write `await job.astep(name, asyncio.to_thread, function, ...)`.
        Saved steps return to coroutines in the order of their saves.

        A cancellation, as by `asyncio.wait_for` or a `TaskGroup`, interrupts the step, which is
        then not saved. A thread that it was waiting for keeps running. If the cancellation
        interrupts only the save, the next call with that name returns the value.
        """
        ledger = self._ledger
        result: T = await ledger.scope.abort_once(ledger.astep(name, function, args, kwargs))
        return result

    def cursor(self, name: str, initial: T, *, hint: Any = None) -> Cursor[T]:
        """Opens a cursor, which has the last saved value, or else `initial`.

        Its values have the class of `initial`, or are plain JSON if that is. `hint` gives another
        type, such as `list[UUID]`.
        """
        return self._ledger.cursor(name, initial, hint)

    async def acursor(self, name: str, initial: T, *, hint: Any = None) -> Cursor[T]:
        """Like `cursor`, without blocking the event loop."""
        return await self._ledger.scope.abort_once(self._ledger.acursor(name, initial, hint))

    def sleep(self, name: str, duration: Duration) -> None:
        """Suspends the job, which then holds no slot. It starts again from the top, and this call
        returns. A signal with this name ends the sleep early. See `wait_for`."""
        WaitCall(self._ledger, name, duration, is_sleep=True).run()

    async def asleep(self, name: str, duration: Duration) -> None:
        """Like `sleep`, without blocking the event loop."""
        ledger = self._ledger
        await ledger.scope.abort_once(WaitCall(ledger, name, duration, is_sleep=True).arun(), True)

    @overload
    def wait_for(
        self, name: str, hint: type[T], *, timeout: Duration, signal: str | None = None
    ) -> T: ...
    @overload
    def wait_for(
        self, name: str, hint: Any = Any, *, timeout: Duration, signal: str | None = None
    ) -> Any: ...
    def wait_for(
        self, name: str, hint: Any = Any, *, timeout: Duration, signal: str | None = None
    ) -> Any:
        """Returns the value of a signal, which `JobHandle.send` may have sent at any earlier time.
        Raises WaitTimeout if none comes within `timeout` of the job's first call, and Final if the
        value does not match `hint`.

        `name` is also the signal's name, unless you pass `signal`. Several waits with different
        names can then share one signal. Each receives its oldest unread value, and a value that is
        sent after a timeout is kept for the next wait.

        The wait begins when no step is running. The job then holds no slot, and afterwards it
        starts again from the top. To end the attempt, this raises Suspended, a BaseException.
        `finally` runs, and an open transaction rolls back. If the task catches the exception, no
        further step starts, and its result is discarded.

        Each name can be used once. A job cannot wait inside a step, for two things at the same
        time, or with `at_most_once`. A running step must not depend on the wait, or the attempt
        hangs until its timeout. If a wait cannot be made, no further step starts, and the attempt
        fails even if the task catches the error.
        """
        return WaitCall(self._ledger, name, timeout, hint, signal).run()

    @overload
    async def await_for(
        self, name: str, hint: type[T], *, timeout: Duration, signal: str | None = None
    ) -> T: ...
    @overload
    async def await_for(
        self, name: str, hint: Any = Any, *, timeout: Duration, signal: str | None = None
    ) -> Any: ...
    async def await_for(
        self, name: str, hint: Any = Any, *, timeout: Duration, signal: str | None = None
    ) -> Any:
        """Like `wait_for`, without blocking the event loop.

        A parallel step always finishes first. Cancelling the call before then withdraws it. Once
        the wait has begun, a cancellation does not end it.
        """
        call = WaitCall(self._ledger, name, timeout, hint, signal)
        return await self._ledger.scope.abort_once(call.arun(), is_wait=True)

    def call(self, name: str, child: Step[T], *, timeout: Duration) -> T:
        """Submits `task.prepare(...)` as a child job, and returns its result as the task's return
        hint restores it. The child has the rights of this job's submitter, within the worker's
        queues, or else those of the `App`'s token.

        A call is a step followed by a wait, and both have this name. The child is submitted once.
        Until it finishes, this job holds no slot, and then it starts again from the top. The rules
        of `wait_for` apply. Every attempt must pass the same task and arguments, or the job fails,
        so compute a timestamp or a random id in a step.

        Raises ChildFailed if the child fails or is cancelled. After `timeout`, the child and its
        descendants are cancelled, and this raises WaitTimeout once they have stopped. They are also
        cancelled when this job finishes. Only these two errors can be handled. Any other fails the
        attempt even if the task catches it. It is final if the result was purged, was truncated or
        does not match its hint.

        A child cannot have `job_id`, `unique`, `then` or `on_failure`, and cannot join this job's
        ordered group.
        """
        result: T = ChildCall(self._ledger, name, child, timeout, is_array=False).run()[0]
        return result

    async def acall(self, name: str, child: Step[T], *, timeout: Duration) -> T:
        """Like `call`, without blocking the event loop. Once the call has begun, cancelling it ends
        neither the wait nor the child. Await one call at a time: a second fails the job."""
        call = ChildCall(self._ledger, name, child, timeout, is_array=False)
        result: T = (await self._ledger.scope.abort_once(call.arun(), is_wait=True))[0]
        return result

    @overload
    def call_all(
        self,
        name: str,
        children: Iterable[Step[T]] | Parallel[T],
        *,
        timeout: Duration,
        return_exceptions: Literal[False] = False,
    ) -> list[T]: ...
    @overload
    def call_all(
        self,
        name: str,
        children: Iterable[Step[T]] | Parallel[T],
        *,
        timeout: Duration,
        return_exceptions: bool,
    ) -> list[T | ChildFailed]: ...
    def call_all(
        self, name: str, children: Any, *, timeout: Duration, return_exceptions: bool = False
    ) -> list[Any]:
        """Like `call`, for a list of prepared tasks or for `task.map(...)`. The children run in
        parallel, as an array. Once all have finished, this returns their results in order, or
        raises ChildFailed with the array's id. With `return_exceptions`, each child that failed or
        was cancelled has its own ChildFailed in the list instead. A timeout is still raised.

        A call has at most 1,000 children, and 2 MiB of arguments and options. Every attempt must
        pass the same children, in any order, so compute a list that can change in a step.
        """
        return ChildCall(self._ledger, name, children, timeout, True, return_exceptions).run()

    @overload
    async def acall_all(
        self,
        name: str,
        children: Iterable[Step[T]] | Parallel[T],
        *,
        timeout: Duration,
        return_exceptions: Literal[False] = False,
    ) -> list[T]: ...
    @overload
    async def acall_all(
        self,
        name: str,
        children: Iterable[Step[T]] | Parallel[T],
        *,
        timeout: Duration,
        return_exceptions: bool,
    ) -> list[T | ChildFailed]: ...
    async def acall_all(
        self, name: str, children: Any, *, timeout: Duration, return_exceptions: bool = False
    ) -> list[Any]:
        """Like `call_all`, without blocking the event loop. See `acall`."""
        call = ChildCall(self._ledger, name, children, timeout, True, return_exceptions)
        return await self._ledger.scope.abort_once(call.arun(), is_wait=True)

    @property
    def _ledger(self) -> Ledger:
        """Created at first use, because most jobs have no steps. `setdefault` is atomic."""
        known = vars(self)
        ledger: Ledger | None = known.get("_steps")
        if ledger is None:
            ledger = known.setdefault("_steps", Ledger(self))
        return ledger

    def _is_cancelled(self) -> bool:
        """The answer can reach the task, which may then return only a part of its result."""
        if not self._is_over():
            return False
        if not self._has_returned:
            self._is_undisturbed = False
        return True

    def _is_sealed(self) -> bool:
        return self._waiting_for is not None or self._wait_error is not None

    def _seal(self, error: Exception) -> None:
        """Fails the attempt, whatever the task does with the error."""
        if self._wait_error is None:
            self._wait_error = error
        self._keep_error(error)

    def _sealing_error(self, raised: BaseException | None) -> Exception | None:
        """Returns the error that replaces the task's own outcome."""
        is_raised = self._failures and self._failures.has_unseen_error(raised)
        return None if is_raised else self._wait_error

    def _keep_error(self, error: BaseException) -> None:
        """Lets an error decide the attempt's outcome, although the task may not raise it."""
        with self._ledger.lock:
            self._late_errors += (error,)

    def _note_progress(self) -> None:
        self.retries_left, self._can_postpone = self._retries, not self._at_most_once
        self._is_past_timeout, self._went_on_to = False, None

    def _is_active(self) -> bool:
        return active.get() is self

    def _owns(self, variables: contextvars.Context) -> bool:
        return variables.get(active) is self

    def _end_steps(self) -> None:
        """Waits for the steps that outlive the task, and rejects new ones."""
        self._has_returned = True
        if hasattr(self, "_steps"):  # Reading `__dict__` would create it.
            self._steps_left_running = self._ledger.scope.close()
            if self._failures and not self._is_cancelled():
                self._failures.check_end()
            if not self._steps_left_running:
                # The cycle would keep the arguments and saved values.
                self.__dict__.pop("_steps", None)

    def _detached(self) -> Context:
        """Returns a copy that can be sent to another process."""
        return replace(
            self,
            _is_over=bool,
            _is_stopping=bool,
            _is_overdue=bool,
            _note_steps=bool,
            _keep_outcome=bool,
            _report_progress=_ignore_progress,
            _timeout_error=_no_timeout,
            _store=NoStore(),
        )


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
