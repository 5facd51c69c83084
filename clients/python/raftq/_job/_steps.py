"""Steps and cursors, with which a task resumes where an earlier attempt stopped."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, NoReturn, TypeVar

from .._cluster._calls import Call
from .._cluster._checkpoints import ClusterStore, Kind, NoStore, Write, check_name
from .._cluster._failures import KIND as FAILURE
from .._cluster._signals import KIND, Wait, has_outcome
from .._core import RETRY_AFTERS_MAX, Final, Map, RaftqError
from .._core._phrases import _STEP_FAILED
from .._errors import AttemptEnded, Suspended
from ._failures import Failures
from ._scope import Run, Scope
from ._step_values import ValueCodec, hint_of_initial, hint_of_result
from ._threads import Threads
from ._transactions import StepGuard, Transactions
from ._turns import Turns
from ._wakeups import completion

if TYPE_CHECKING:
    from ._context import Context

T = TypeVar("T")

_Kinds = tuple[type[Exception], ...]

_FAILED_STEP = "_raftq_step"


class _Result(NamedTuple):
    write: Write
    value: Any
    """The value as a later attempt would see it."""


class Ledger:
    """What one attempt knows about its job's checkpoints. Threads can share it."""

    _running_call: str | None = None
    _last_step: str | None = None  # that has returned
    stored_failures: Sequence[Map] = ()
    cursor_saves = 0  # the sum of the versions of the open cursors

    def __init__(self, context: Context) -> None:
        self._context = context
        self.job_id = context.id
        self.scope = Scope(context)
        # One thread, so that coroutines get their results in the order of the saves.
        self.sender = Threads(1)
        self._saved: dict[str, Map] | None = {} if context._store.is_new else None
        self.signals: dict[str, Map] = {}  # the waits of earlier attempts, by name
        self.wait_calls: dict[str, object] = {}  # the running and returned sleeps and waits
        self.call_results: dict[str, Map] = {}  # the unused calls of the last page, by name
        self._used: set[str] = set()  # the cursors, and the running and returned steps
        # A timeout can interrupt a step's caller after the work is done. Its next call gets this.
        self._results: dict[str, _Result] = {}
        self.lock, self._loading = threading.Lock(), threading.Lock()
        self._reads: dict[asyncio.AbstractEventLoop, asyncio.Future[Any]] = {}
        self._turns: dict[asyncio.AbstractEventLoop, Turns] = {}
        self._unreplayed: list[int] = []  # the positions of the steps ahead, in descending order

    def step(self, name: str, function: Callable[..., Any], args: Any, kwargs: Map) -> Any:
        codec = ValueCodec("step", name, hint_of_result(function, args))
        saved, run, round = self._claim("step", name), None, ""
        try:  # A signal handler can raise anywhere, even in a `finally` or a context manager.
            if failures := self._context._failures:
                round = failures.enter_step(name, parent := self.scope.enclosing())
                _raise_saved(failures, name, round, parent)
                if not saved:
                    self._save_failures(failures, parent)
            if saved:
                return self._replayed(codec, saved)
            run = self.scope.start_step()
            run.name, run.round = name, round
            if self._context._is_past_timeout:
                self._context._went_on_to = name
            result = self._finished(run, codec, self._call(run, name, function, args, kwargs))
            self.write(result.write)
            self.scope.end(run)
            return result.value
        except BaseException as error:
            self._used.discard(name)
            if run:
                try:  # A wait in another thread begins when the run ends.
                    self._note_failure(run, error)
                finally:
                    self._fail(run, error)
            raise

    async def astep(self, name: str, function: Callable[..., Any], args: Any, kwargs: Map) -> Any:
        codec = ValueCodec("step", name, hint_of_result(function, args))
        await self.aread()
        saved, run, round = self._claim("step", name), None, ""
        try:
            if failures := self._context._failures:
                round = failures.enter_step(name, parent := self.scope.enclosing())
                if (turn := failures.turn_of((name, round), self.read())) is not None:
                    await self._own_turns().wait(turn)
                    _raise_saved(failures, name, round, parent)
                if not saved:
                    await self._asave_failures(failures, parent)
            if saved:
                await self._own_turns().wait(saved["position"])
                return self._replayed(codec, saved)
            run = await self.scope.astart_step()
            run.name, run.round = name, round
            if self._context._is_past_timeout:
                self._context._went_on_to = name
            if function is asyncio.to_thread and args:
                value = await self._call_in_thread(run, name, args[0], args[1:], kwargs)
            else:
                value = await self._acall(run, name, function, args, kwargs)
            with self._ended_on_error(run):
                result = self._finished(run, codec, value)
            await completion(self._write_later(run, result.write))
            # A turn takes many iterations of the loop. The task's own coroutine cannot race itself.
            if self._turns or self._saved or asyncio.current_task() is not self._context._main_task:
                await self._own_turns().wait(math.inf)
            return result.value
        except BaseException as error:
            self._used.discard(name)
            if run and isinstance(error, Exception):
                await asyncio.sleep(0)  # The steps that were called together start first.
                if self._has_pending_turn():  # New outcomes follow the replayed ones.
                    await self._own_turns().wait(math.inf)
                self._note_failure(run, error)
            raise

    def cursor(self, name: str, initial: T, hint: Any) -> Cursor[T]:
        cursor = self._open_cursor(name, initial, hint)
        if failures := self._context._failures:
            failures.follow(name, parent := self.scope.enclosing())
            self._save_failures(failures, parent)
        return cursor

    async def acursor(self, name: str, initial: T, hint: Any) -> Cursor[T]:
        await self.aread()
        cursor = self._open_cursor(name, initial, hint)
        if failures := self._context._failures:
            failures.follow(name, parent := self.scope.enclosing())
            await self._asave_failures(failures, parent)
        return cursor

    def _open_cursor(self, name: str, initial: T, hint: Any) -> Cursor[T]:
        codec = ValueCodec("cursor", name, hint_of_initial(initial) if hint is None else hint)
        saved = self._claim("cursor", name)
        if self._context._is_past_timeout:
            self._context._went_on_to = name
        if saved:
            self.cursor_saves += saved.get("version", 0)
            return Cursor(self, codec, codec.decode(saved["value"]), saved)
        return Cursor(self, codec, initial, {})

    def _save_failures(self, failures: Failures, parent: Run | None) -> None:
        if failures.is_due(parent):
            try:
                self._ending(self.scope.start_save(), failures.save, parent)
            except Suspended:
                if parent:
                    raise
                self.scope.suspend()

    async def _asave_failures(self, failures: Failures, parent: Run | None) -> None:
        if failures.is_due(parent):
            if asyncio.current_task() is not self._context._main_task:
                await self._own_turns().wait(math.inf)  # An uncaught error ends the task first.
            run = self.scope.start_save()
            await completion(self.save_later(run, lambda: failures.save(parent)))

    def _note_failure(self, run: Run, error: BaseException) -> None:
        context = self._context
        is_abort = isinstance(error, AttemptEnded) or run.is_abandoned or context._is_cancelled()
        if run.has_raised and isinstance(error, Exception) and not is_abort:
            with self.lock:
                if not context._has_returned or run.parent:
                    context._failures = context._failures or Failures(context, [])
            if failures := context._failures:
                failures.note_failure(run, error, self._last_step, self.cursor_saves)

    def note_cursor_save(self, name: str, earlier_failures: int) -> None:
        if failures := self._context._failures:
            failures.note_cursor_save(name, earlier_failures, self.scope.enclosing())

    @property
    def is_read(self) -> bool:
        return self._saved is not None

    def read(self) -> dict[str, Map]:
        """Returns the checkpoints of earlier attempts by name. Only the first call blocks."""
        with self._loading:
            if self._saved is None:
                context = self._context
                stored = context._store.read()
                signals = (it for it in stored if it["kind"] == KIND)
                self.signals = {  # An unread value without a deadline has reached no wait.
                    it["name"]: it for it in signals if it["state"] != "unread" or "until_ms" in it
                }
                saved = [it for it in stored if it["kind"] not in (KIND, FAILURE)]
                if failed := [it for it in stored if it["kind"] == FAILURE]:
                    self.stored_failures, context._failures = failed, Failures(context, failed)
                # Only the delays since the last progress count, and the assignment lacks that.
                if any(context.attempt - each["attempt"] < RETRY_AFTERS_MAX for each in saved):
                    context._can_postpone = not context._at_most_once
                self._unreplayed = [at for at, it in enumerate(saved) if it["kind"] == "step"][::-1]
                self._saved = {it["name"]: {**it, "position": at} for at, it in enumerate(saved)}
            return self._saved

    async def aread(self) -> None:
        """The coroutines of a loop share one read, so that they continue together."""
        loop = asyncio.get_running_loop()
        read = self._reads.get(loop)
        if self._saved is None and (read is None or read.done()):
            read = self._reads[loop] = asyncio.wrap_future(self.sender.submit(self.read))
        if read and not read.done():
            await asyncio.shield(read)

    def write(self, write: Write) -> None:
        self._context._store.write(write)
        if write.is_progress:
            self._context._note_progress()

    def wait(self, wait: Wait) -> Map:
        if has_outcome(signal := self._context._store.wait(wait)):
            self._context._note_progress()
        else:
            self._note_open(wait)
        return signal

    def call(self, call: Call) -> Map:
        response = self._context._store.call(call)
        if not call.is_replay:
            self._context._note_progress()
        if not has_outcome(response["wait"]):
            self._note_open(call.wait)
        return response

    def _note_open(self, wait: Wait) -> None:
        self._context._open_wait, self._context._waiting_for = wait, wait.name

    def making_wait(self) -> Sealing:
        """Seals the attempt if a wait is rejected, or a task that catches errors would skip it."""
        if self._context._wait_error:  # Another ordinary exception might never end a loop.
            raise Suspended
        return Sealing(self._context, (Final, RaftqError))

    def start_call(self, name: str) -> None:
        """Claims the step that the cluster saves for a call."""
        with self.lock:
            other = self._running_call = self._running_call or name
        if other != name:
            raise Final(f"cannot call {other!r} and {name!r} at the same time: use call_all")
        try:
            saved = self._claim("step", name)
        except BaseException:
            self.end_call(name, has_outcome=False)
            raise
        if saved:  # It takes no turn, so it must not pass the steps before it.
            with self.lock:
                if self._unreplayed[-1:] == [saved["position"]]:  # The usual case needs no scan.
                    self._unreplayed.pop()
                elif saved["position"] in self._unreplayed:
                    self._unreplayed.remove(saved["position"])

    def end_call(self, name: str, has_outcome: bool) -> None:
        if not has_outcome:
            self._used.discard(name)
        self._running_call = None

    def save_later(self, run: Run, save: Callable[[], T]) -> Future[T]:
        """Ends a run with a save in another thread, which no cancellation can prevent."""
        with self._ended_on_error(run):
            return self.sender.submit(lambda: self._ending(run, save))

    def _write_later(self, run: Run, write: Write) -> Future[None]:
        """Like `save_later`, but usually needs no thread, which costs more than the save."""
        store = self._context._store
        if not isinstance(store, ClusterStore):
            return self.save_later(run, lambda: self.write(write))

        def offer(callback: Callable[[bool], None]) -> bool:
            def finish(is_saved: bool) -> None:
                if is_saved:
                    self._context._note_progress()
                    self.scope.end(run)
                callback(is_saved)

            return store.offer(write, finish)

        with self._ended_on_error(run):
            return self.sender.submit_unless(offer, lambda: self._ending(run, self.write, write))

    def _ending(self, run: Run, save: Callable[..., T], *args: object) -> T:
        try:
            return save(*args)
        finally:
            self.scope.end(run)

    def _call(self, run: Run, name: str, function: Any, args: Any, kwargs: Map) -> object:
        if name in self._results:
            return None
        run.thread = threading.get_ident()
        with run.entered(), _NamingErrors(run):
            if guard := self._guard(run):
                value = guard.call(function, args, kwargs)
            else:
                value = function(*args, **kwargs)
        if inspect.iscoroutine(value):
            value.close()
            raise Final(f"step {name!r} is async: use `await job.astep(...)`")
        return value

    async def _acall(self, run: Run, name: str, function: Any, args: Any, kwargs: Map) -> object:
        if name in self._results:
            return None
        run.task = asyncio.current_task()
        try:
            with self._ended_on_error(run), run.entered(), _NamingErrors(run):
                if guard := self._guard(run):
                    return await guard.acall(function, args, kwargs)
                value = function(*args, **kwargs)
                return await value if inspect.isawaitable(value) else value
        finally:
            run.task = None

    def transactions(self) -> Transactions | None:
        """Returns None without Django, and in a direct call, which saves nothing."""
        context = self._context
        if context._transactions is None and "django.db" in sys.modules:  # The task imported it.
            if not isinstance(context._store, NoStore):
                context._transactions = Transactions(in_test=False)
        return context._transactions

    def _guard(self, run: Run) -> StepGuard | None:
        if not (transactions := self.transactions()):
            return None
        remedy = "open the transaction inside the step, and not around it"
        return StepGuard(
            transactions, lambda what: self.reject(run, f"step {run.name!r} {what}", remedy)
        )

    def reject(self, step: Run | None, what: str, remedy: str) -> NoReturn:
        """Fails the job, whatever the task catches. Neither the steps around the caller nor their
        failures are saved, so that a corrected release runs them again."""
        error = Final(
            f"{what} inside a transaction that the task or a hook has opened, and would stay saved "
            f"after a rollback: {remedy}"
        )
        self._context._seal(error)
        self.scope.abandon(step)
        raise Suspended  # A fallback under `except Exception` must not run.

    async def _call_in_thread(
        self, run: Run, name: str, function: Any, args: Any, kwargs: Map
    ) -> object:
        """A cancellation cannot stop a thread, so the attempt still waits for it. Its value is then
        discarded, because the caller may have told it to stop early."""
        thread: Future[None] = Future()

        def call() -> object:
            if not thread.set_running_or_notify_cancel():
                return None
            try:
                with self._ended_on_error(run):
                    return self._call(run, name, function, args, kwargs)
            finally:
                thread.set_result(None)

        try:
            return await asyncio.to_thread(call)
        except BaseException:
            thread.cancel()
            thread.add_done_callback(lambda _: self.scope.end(run))
            raise

    def _finished(self, run: Run, codec: ValueCodec, value: object) -> _Result:
        """Returns the step's first result, and admits its save."""
        if self._context._is_cancelled() or run.is_abandoned:  # It may have returned early.
            raise AttemptEnded
        if codec.name not in self._results:
            duration_ms = round((time.monotonic() - run.started) * 1000)
            data = codec.encode(value)
            write = Write("step", codec.name, data, duration_ms=duration_ms)
            self._results.setdefault(codec.name, _Result(write, codec.decode(data)))
        self.scope.start_save(run)
        self._last_step = run.name
        return self._results[codec.name]

    def _replayed(self, codec: ValueCodec, saved: Map) -> Any:
        self._last_step = codec.name
        self._note_replayed(saved["position"])
        return codec.decode(saved["value"])

    async def replay_wait(self, position: int) -> None:
        """A wait's outcome has preceded the save with the same position. The task's own coroutine
        needs no turn if nothing else precedes the wait."""
        is_next = all(step >= position for step in self._unreplayed[-1:])
        is_main = asyncio.current_task() is self._context._main_task
        if not is_next or not is_main or self.stored_failures or self._has_pending_turn():
            await self._own_turns().wait(position - 0.5)
        self._note_replayed(position - 1)

    def _note_replayed(self, position: int) -> None:
        """Also passes the earlier steps that were not called, such as nested ones."""
        with self.lock:
            while self._unreplayed and self._unreplayed[-1] <= position:
                self._unreplayed.pop()

    def _has_pending_turn(self) -> bool:
        """Adds no entry, because a task can use a new loop for each of its unlimited calls."""
        turns = self._turns.get(asyncio.get_running_loop())
        return turns is not None and turns.is_pending()

    def _own_turns(self) -> Turns:
        loop = asyncio.get_running_loop()
        if loop not in self._turns:
            self._turns[loop] = Turns(loop)
        return self._turns[loop]

    def _claim(self, kind: Kind, name: str) -> Map | None:
        """Marks a name as used, and returns what an earlier attempt has saved under it."""
        check_name(name)
        self.scope.check()
        if self._saved is None:
            self.read()
            self.scope.check()
        saved = (self._saved or {}).get(name)
        if saved and saved["kind"] != kind:
            raise Final(
                f"{name!r} was saved as a {saved['kind']}: use another name, or discard the job's "
                "checkpoints with `raftq dead retry --restart`"
            )
        with self.lock:
            if name in self._used:
                raise Final(
                    f"the name {name!r} is used twice in this attempt: give each step and cursor "
                    "its own name, for example with the loop's item or the call's argument in it"
                )
            self._used.add(name)
        return saved

    @contextlib.contextmanager
    def _ended_on_error(self, run: Run) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._fail(run, error)
            raise

    def _fail(self, run: Run, error: BaseException) -> None:
        """Ends a run, and keeps its error if the task can no longer receive it. The error of an
        abandoned step may only be a result of its cancellation."""
        if self._context._has_returned and not run.parent and not run.is_abandoned:
            self._context._keep_error(error)
        self.scope.end(run)


class Sealing:
    """Fails the attempt at these errors, whatever the task does with them. Every replayed wait
    pays for this, and a generator would cost several times as much."""

    def __init__(self, context: Context, errors: _Kinds, unless: _Kinds = ()) -> None:
        self._context, self._errors, self._unless = context, errors, unless

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if kind and isinstance(error, self._errors) and not isinstance(error, self._unless):
            self._context._seal(error)


class _NamingErrors:
    """Records on an exception the innermost step that it came from."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception):
            self._run.has_raised = True
            vars(error).setdefault(_FAILED_STEP, self._run.name)


def _raise_saved(failures: Failures, name: str, round: str, parent: Run | None) -> None:
    if (error := failures.replay((name, round), parent)) is not None:
        vars(error)[_FAILED_STEP] = name
        raise error


def failed_step(error: BaseException) -> str | None:
    return vars(error).get(_FAILED_STEP)


def failed_step_line(error: BaseException) -> str:
    """Returns the log line that names the step of an exception. The web UI looks for it."""
    step = failed_step(error)
    return _STEP_FAILED.with_value(json.dumps(step, ensure_ascii=False)) + "\n" if step else ""


class Cursor(Generic[T]):
    """A position in a loop that outlives the attempt. `Context.cursor` returns it."""

    def __init__(self, ledger: Ledger, codec: ValueCodec, value: T, saved: Map) -> None:
        self._ledger, self._codec, self._value = ledger, codec, value
        self._data: bytes | None = saved.get("value")
        self._version: int = saved.get("version", 0)
        self._saving = threading.Lock()
        self._earlier_failures = failures.count if (failures := ledger._context._failures) else 0

    def __repr__(self) -> str:
        return f"<Cursor {self._codec.name!r}>"

    @property
    def value(self) -> T:
        """The last saved value, or else the initial one."""
        return self._value

    def save(self, value: T) -> None:
        """Replaces the value, and returns once a majority of the nodes has it on disk.

        A stopping worker does not wait for a loop, so check `cancelled()` after each save.
        """
        data, scope = self._codec.encode(value), self._ledger.scope
        run = scope.start_save()
        try:
            if transactions := self._ledger.transactions():
                self._reject_inside(transactions.open_here())
            if data != self._data:
                self._ledger.note_cursor_save(self._codec.name, self._earlier_failures)
            self._save(data)
        finally:
            scope.end(run)

    async def asave(self, value: T) -> None:
        """Like `save`, without blocking the event loop."""
        await self._ledger.scope.abort_once(self._asave(self._codec.encode(value)))

    def _reject_inside(self, connections: list[Any]) -> None:
        for connection in connections:
            what = f"cursor {self._codec.name!r} is saved"
            remedy = f"save it after the commit of the database {connection.alias!r}"
            self._ledger.reject(self._ledger.scope.enclosing(), what, remedy)

    async def _asave(self, data: bytes) -> None:
        if transactions := self._ledger.transactions():
            if connections := await transactions.for_coroutine(transactions.open_here):
                self._ledger.scope.check()  # An attempt that is ending saves nothing anyway.
                self._reject_inside(connections)
        if data != self._data:
            self._ledger.note_cursor_save(self._codec.name, self._earlier_failures)
        run = self._ledger.scope.start_save()
        await completion(self._ledger.save_later(run, lambda: self._save(data)))

    def _save(self, data: bytes) -> None:
        value = self._codec.decode(data)
        with self._saving:
            # An unchanged value keeps its version, or later attempts would take it for progress.
            if is_progress := data != self._data:
                self._version += 1
                self._ledger.cursor_saves += 1
                self._data = None  # A save that fails may still be applied.
            self._ledger.write(Write("cursor", self._codec.name, data, is_progress, self._version))
            self._value, self._data = value, data
