"""Saves a step's failure once the job goes on after it, so that every later attempt gets it again.

A failure is *open* until another step, a wait, a call or a cursor follows it. The step's next call
is then in a new *round*. The failure is saved before the first thing that is not a replay.

A step that is called again after a cursor's save is inside that cursor's loop. The next attempt
resumes at this call, so the step's rounds since the opening of the cursor are forgotten.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
import json
import shlex
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from .._cluster._failures import FAILURES_MAX, ROUND_BYTES_MAX, FailureWrite
from .._core import Final, Map, RaftqError, RetryAfter
from .._errors import Suspended, leaves
from ._error_records import json_of, record_of, summary_of
from ._restored_errors import Restorer

if TYPE_CHECKING:
    from ._context import Context
    from ._scope import Run

# The most steps that an error names for `--redo`.
NAMED_MAX = 3

# A job's steps and failures share 1 MiB. Once its failures have this size, their records are small.
FULL_RECORDS_BYTES_MAX = 128 << 10

_SERIAL, _serials = "_raftq_serial", itertools.count()

Key = tuple[str, str]
"""The name and the round of a step."""


@dataclass(eq=False)
class _Failure:
    key: Key
    parent: Run | None
    is_saved: bool = False
    is_parallel: bool = False
    is_raced: bool = False
    """Whether timing decides what follows, because the step or its follower is in a branch."""
    after: str | None = None
    """The last step that had returned. A replay keeps that order."""
    next: str | None = None
    next_round: str = ""
    number: int = 0
    """How many failures the attempt had got before."""
    cursor_saves: int = 0
    """The sum of the versions of the open cursors."""
    tries: int = 1
    """How many immediate tries the round has had in this attempt."""
    saved_tries: int = 0
    saved_next: str = ""
    doubt: str = ""
    """For an inexact copy that `saved_next` must follow: what it lacks, and the remedy."""


class _Mark(NamedTuple):
    """Says that an exception is a saved failure. It is not an attribute, because a program can
    raise one exception object in several attempts."""

    keys: list[Key]
    """Also those of the nested steps that the exception has come from."""
    parent: Run | None


class Failures:
    """The failed steps of one attempt. Threads can share it."""

    def __init__(self, context: Context, stored: list[Map]) -> None:
        self._context = context
        self._stored = {(it["name"], it["round"]): (at, it) for at, it in enumerate(stored)}
        self._lock, self._saving = threading.RLock(), threading.Lock()
        # Open, or followed and not yet saved. Only these keep their errors, and so their frames.
        self._unsettled: dict[_Failure, Exception] = {}
        self._tries: dict[Key, int] = {}  # the earlier tries of each step that is being repeated
        self._bytes = sum(len(it.get("value") or b"") + len(it["error"]) for it in stored)
        self._rounds: dict[Key, list[_Failure]] = {}  # by a step's name and its outer step's round
        self.count = 0
        self._loops: dict[str, range] = {}  # the failures between each cursor's opening and save
        self._obsolete: list[Key] = []  # the saved failures of such loops' earlier iterations
        self._unseen: list[Exception] = []  # see `precede_blocking_wait`
        self._marks: dict[tuple[int, int], _Mark] = {}  # by `_identity`

    def enter_step(self, name: str, parent: Run | None) -> str:
        """Returns the round of a step's call. An immediate repeat replaces the step's failure."""
        with self._lock:
            outer = parent.round if parent else ""
            if rounds := self._rounds.get((name, outer)):
                self._rewind(rounds)
            if self._unsettled:
                self.follow(name, parent)
            own = rounds[-1].next_round if rounds else ""
        full = f"{outer}/{own}".encode() if outer else own.encode()
        return hashlib.sha256(full).hexdigest() if len(full) > ROUND_BYTES_MAX else full.decode()

    def _rewind(self, rounds: list[_Failure]) -> None:
        loops = self._loops.values()
        in_loop = (at for at, it in enumerate(rounds) if any(it.number in each for each in loops))
        if (first := next(in_loop, None)) is not None:
            for failure in rounds[first:]:
                self._stored.pop(failure.key, None)
                self._obsolete += [failure.key] * failure.is_saved
        else:
            # Another branch can come between the tries of a retry loop, but a replay has its own
            # timing. So the saved number of tries ends the round.
            last = rounds[-1]
            has_tries_left = last.tries < last.saved_tries
            if last.next and not (last.is_raced and has_tries_left):
                return
            if last.is_raced and not has_tries_left and self._has_later_outcome(rounds):
                return self._end_round(last, last.saved_next)
            first, self._tries[last.key] = -1, last.tries
        self._remove(rounds[first:])
        del rounds[first:]

    def _has_later_outcome(self, rounds: list[_Failure]) -> bool:
        """A loop with a deadline also repeats more often in a replay, but must not run the step."""
        name, passed = rounds[-1].key[0], {it.key for it in rounds}
        return bool(rounds[-1].saved_tries) and (
            name in self._context._ledger.read()
            or any(key[0] == name and key not in passed for key in self._stored)
        )

    def follow(self, name: str, parent: Run | None, in_branch: bool | None = None) -> None:
        """Ends the rounds of the open failures. A helper thread passes its caller's `is_branch`."""
        with self._lock:
            for failure in self._open(parent):
                if in_branch is None:
                    in_branch = is_branch(self._context, parent)
                failure.is_raced |= in_branch
                self._check_branch(failure, name)
                self._end_round(failure, failure.is_raced and failure.saved_next or name)

    def _check_branch(self, failure: _Failure, name: str) -> None:
        if failure.doubt and not failure.is_raced and name != failure.saved_next:
            self._fail(_other_branch(failure), failure.parent)

    def _end_round(self, failure: _Failure, name: str) -> None:
        count = 1 + sum(it.next == name for it in self._rounds[_step_of(failure)])
        failure.next, failure.next_round = name, name if count == 1 else f"{name}#{count}"
        if failure.is_saved:
            self._remove([failure])

    def turn_of(self, key: Key, checkpoints: dict[str, Map]) -> float | None:
        """Returns a saved failure's place in the order of replay, or None if there is none. It
        follows its previous step, and precedes the next wait."""
        if key not in self._stored:
            return None
        index, stored = self._stored[key]
        previous = checkpoints.get(_value_of(stored).get("after") or "")
        return (previous["position"] if previous else -1) + (index + 1) / (4 * FAILURES_MAX)

    def replay(self, key: Key, parent: Run | None) -> Exception | None:
        """Returns a copy of the error that an earlier attempt has saved for this call."""
        if key not in self._stored:
            return None
        restorer = Restorer(key[0], lambda error: self._fail(error, parent), self._is_live)
        stored = self._stored[key][1]
        value = _value_of(stored)
        error = restorer.restore(value.get("error"))
        failure = _Failure(key, parent, is_saved=True, is_raced=bool(value.get("raced")))
        failure.saved_tries, failure.saved_next = value.get("tries", 0), stored["next"]
        # A loop whose cursor has moved since resumes with another step.
        if value.get("cursors") == self._context._ledger.cursor_saves:
            failure.doubt = restorer.doubt
        with self._lock:
            self._add(failure, error)
            self._mark(failure, error, [(name, round) for name, round in value.get("nested", ())])
        return error

    def note_failure(
        self, run: Run, error: Exception, after: str | None, cursor_saves: int
    ) -> None:
        """Must be called by the step's caller, when the error reaches it."""
        failure = _Failure((run.name, run.round), run.parent, after=after)
        failure.cursor_saves = cursor_saves
        failure.is_parallel = failure.is_raced = is_branch(self._context, run.parent)
        with self._lock:
            self._remove([it for it in self._unsettled if it.parent is run])
            self._add(failure, error)
            for key in {_identity(error), *map(_identity, leaves(error))}:
                if (mark := self._marks.pop(key, None)) and mark.parent is run:
                    self._marks[key] = mark._replace(parent=run.parent)

    def note_cursor_save(self, name: str, count_at_opening: int, parent: Run | None) -> None:
        """The cursor now says where the next attempt resumes."""
        with self._lock:
            self._loops[name] = range(count_at_opening, self.count)
            dropped = [it for it in self._open(parent) if not it.is_saved]
            self._remove(dropped)
            for failure in dropped:
                step = _step_of(failure)
                self._rounds[step].remove(failure)
                if not self._rounds[step]:  # A loop can fail under any number of names.
                    del self._rounds[step]

    def is_due(self, parent: Run | None) -> bool:
        """Whether `save` has anything to do."""
        return bool(self._obsolete or self._unsettled and self._unsaved(parent))

    def save(self, parent: Run | None, may_retry: bool = True) -> None:
        """Saves the failures that something has followed. Among parallel steps, a new step does not
        show that the task has seen the error, so the job first uses its retries."""
        with self._saving:
            while self._obsolete:
                self._write(FailureWrite("forget", *self._obsolete[0]), parent)
                del self._obsolete[0]
            failures = self._unsaved(parent)
            for failure, error in failures.items():
                if may_retry and failure.is_parallel and self._is_retried(error):
                    # This changes nothing, and tells whether the cluster can save failures.
                    if self._write(FailureWrite("forget", *failure.key), parent):
                        self._fail(error, parent)
            for failure, error in failures.items():
                nested, room = self._keys(error), FULL_RECORDS_BYTES_MAX - self._bytes
                value = {
                    "error": record_of(error, room),
                    "after": failure.after,
                    "nested": nested[:NAMED_MAX],
                    "tries": failure.tries,
                    "raced": failure.is_raced,
                    "cursors": failure.cursor_saves,
                }
                data, summary = json_of(value), summary_of(error, room)
                write = FailureWrite("save", *failure.key, failure.next, summary, data)
                failure.is_saved = self._write(write, parent)
                if failure.is_saved:
                    self._bytes += len(data) + len(summary)
                    self._context._note_progress()
                with self._lock:
                    self._remove([failure])
                    if failure.is_saved:
                        self._mark(failure, error, nested)

    def precede_blocking_wait(self, name: str, in_branch: bool) -> None:
        """The caller of a blocking wait cannot see the error of another thread's step, such as one
        that asks for the answer. So the task is first unwound, which lets it raise that error."""
        with self._lock:
            failures = [it for it in self._open(None) if it.is_parallel and not it.is_saved]
            errors = [self._unsettled[it] for it in failures]
        if failures and not any(map(self._is_retried, errors)):
            if self._write(FailureWrite("forget", *failures[0].key), None):
                self.follow(name, None, in_branch)
                self._unseen = errors
                reason = f"step {failures[0].key[0]!r} has failed before the wait {name!r}"
                self._fail(RetryAfter(0, reason), None)

    def has_unseen_error(self, raised: BaseException | None) -> bool:
        errors = _chain(raised) if raised is not None and self._unseen else ()
        return any(error is it for error in errors for it in self._unseen)

    def save_unseen(self) -> None:
        """The task has ignored these errors, so its next attempt replays them and waits."""
        if self._unseen:
            with contextlib.suppress(Suspended):  # The save's error now decides the attempt.
                self.save(None, may_retry=False)

    def check_end(self) -> None:
        """A task that ends at an inexact copy has taken another branch."""
        for failure in list(self._unsettled):
            if failure.doubt and not failure.is_raced and not self._context._is_sealed():
                self._context._seal(_other_branch(failure))

    def advice(self, error: BaseException) -> str:
        """Says why a saved failure is final. It is empty for any other exception."""
        return self._advice("this is final, because ", self._keys(error))

    def cause_advice(self, error: BaseException) -> str:
        """Says why retries cannot help an exception whose cause is a saved failure."""
        return self._advice("", self.causes_of(error))

    def _advice(self, opening: str, keys: list[Key]) -> str:
        names = list(dict.fromkeys(name for name, _ in keys))[:NAMED_MAX]
        if not names:
            return ""
        options = shlex.join(word for name in names for word in ("--redo", name))
        return (
            f"; {opening}the job went on after step {names[0]!r} failed, so a retry "
            "gets the same error. If it has undone earlier steps, retry it with `--restart`. "
            "To run the step again, `raise RetryAfter(...) from error`, or "
            f"use `raftq dead retry {options} {self._context.id}`"
        )

    def causes_of(self, error: BaseException) -> list[Key]:
        """Returns the saved failures among an exception, its members and its causes."""
        return list(dict.fromkeys(key for each in _chain(error) for key in self._keys(each)))

    def _keys(self, error: BaseException) -> list[Key]:
        mark = self._marks.get(_identity(error))
        return mark.keys if mark else []

    def _mark(self, failure: _Failure, error: Exception, nested: list[Key]) -> None:
        """`except*` builds a new group around the same members."""
        for each in (error, *leaves(error)):
            vars(each).setdefault(_SERIAL, next(_serials))
            keys = list(dict.fromkeys([*nested, *self._keys(each), failure.key]))
            self._marks[_identity(each)] = _Mark(keys, failure.parent)

    def _add(self, failure: _Failure, error: Exception) -> None:
        failure.number, self.count = self.count, self.count + 1
        failure.tries += self._tries.pop(failure.key, 0)
        self._unsettled[failure] = error
        self._rounds.setdefault(_step_of(failure), []).append(failure)

    def _unsaved(self, parent: Run | None) -> dict[_Failure, Exception]:
        with self._lock:
            errors = self._unsettled.items()
            return {it: error for it, error in errors if it.next and it.parent is parent}

    def _open(self, parent: Run | None) -> list[_Failure]:
        return [it for it in self._unsettled if not it.next and it.parent is parent]

    def _remove(self, failures: list[_Failure]) -> None:
        for failure in failures:
            self._unsettled.pop(failure, None)

    def _write(self, write: FailureWrite, parent: Run | None) -> bool:
        try:
            return self._context._store.write_failure(write)
        except (Final, RaftqError) as error:  # The task could take it for the next step's error.
            self._fail(error, parent)

    def _fail(self, error: Exception, parent: Run | None) -> NoReturn:
        """Ends the attempt with an error, whatever the task catches."""
        self._context._seal(error)
        self._context._ledger.scope.abandon(parent)
        raise Suspended

    def _is_live(self) -> bool:
        return not self._context._has_returned

    def _is_retried(self, error: Exception) -> bool:
        context, members = self._context, leaves(error)
        errors = [it for it in members if not isinstance(it, RetryAfter)]
        if not errors and not any(getattr(it, "counts", False) for it in members):
            return context._can_postpone
        is_final = context._is_final or (lambda *_: False)
        return context.retries_left > 0 and not any(
            isinstance(it, Final) or is_final(it, error) or self._keys(it) for it in errors
        )


def is_branch(context: Context, parent: Run | None) -> bool:
    """Whether the caller runs beside the task's own code, or that of its outer step."""
    task = parent.task if parent else context._main_task
    thread = parent.thread if parent else context._thread
    if not asyncio._get_running_loop():
        return threading.get_ident() != thread
    if task is not None:
        return not _runs_for(task)
    if threading.get_ident() != thread:
        return True
    return not all(map(_runs_for, asyncio.all_tasks()))  # The code has called `asyncio.run`.


def _identity(error: BaseException) -> tuple[int, int]:
    """An id alone is reused once its exception is freed, and built-in ones have no weak
    references."""
    return id(error), vars(error).get(_SERIAL, -1)


def _step_of(failure: _Failure) -> Key:
    return failure.key[0], failure.parent.round if failure.parent else ""


def _runs_for(task: asyncio.Task[Any]) -> bool:
    """Whether the caller is this task, or its call of `asyncio.wait_for`. That function starts a
    task only before Python 3.12, so these private names can no longer change."""
    current = asyncio.current_task()
    release = getattr(asyncio.tasks, "_release_waiter", None)
    awaited = getattr(task, "_fut_waiter", None)
    return current is task or any(
        getattr(callback, "func", False) is release and callback.args == (awaited,)
        for callback, _ in getattr(current, "_callbacks", None) or ()
    )


def _value_of(stored: Map) -> Map:
    """Another kind of worker may have saved something else."""
    try:
        value = json.loads(stored.get("value") or b"{}")
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


def _chain(error: BaseException) -> Iterator[BaseException]:
    errors, seen = [error], {id(error)}
    for each in errors:
        yield each
        for other in (each.__cause__, *leaves(each)):
            if other is not None and id(other) not in seen:
                seen.add(id(other))
                errors.append(other)


def _other_branch(failure: _Failure) -> Final:
    return Final(
        f"step {failure.key[0]!r} failed in an earlier attempt, and the task now takes another "
        f"branch, because {failure.doubt}"
    )
