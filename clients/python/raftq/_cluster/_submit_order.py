"""Keeps the submits of a group or a unique key in the order of their calls."""

from __future__ import annotations

import collections
import threading
from collections.abc import Collection, Iterable, Sequence
from concurrent.futures import Future

from .._core import BATCH_BYTES_MAX, BATCH_JOBS_MAX, Map, RaftqError

# An upper bound for a job's id, options and metadata in a request.
JOB_OVERHEAD_BYTES = 4096

# `Client.submit_batch` sends this much in one request.
SHARED_BYTES_MAX = BATCH_BYTES_MAX // 4

Key = tuple[str, str, str]


def keys_of(jobs: Iterable[Map]) -> set[Key]:
    return {
        (job["queue"], option, job[option])
        for job in jobs
        for option in ("group", "unique")
        if option in job
    }


class OrderedSubmit:
    """One call of `submit` whose jobs have a group or a unique key."""

    def __init__(
        self, jobs: list[Map], given_ids: Collection[bytes], keys: set[Key], deadline: float
    ) -> None:
        self.jobs, self.given_ids, self.keys, self.deadline = jobs, given_ids, keys, deadline
        self.future: Future[list[bytes]] = Future()
        self.can_share = len(jobs) == 1
        self.rejection: RaftqError | None = None  # in a shared request
        self.is_taken = self.is_finished = False
        self.earlier: set[OrderedSubmit] = set()  # for each key, the previous submit
        self.later: list[OrderedSubmit] = []


class SubmitOrder:
    """A submit is sent after the earlier ones with its keys have finished, or behind them in the
    same request. A submit waits here at most until their timeouts have passed."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # A signal handler may submit.
        self._last: dict[Key, OrderedSubmit] = {}
        self._ready: collections.deque[OrderedSubmit] = collections.deque()

    def add(self, submit: OrderedSubmit, can_send: bool) -> bool:
        """Returns whether the submit need not wait. With `can_send`, the caller then has it."""
        with self._lock:
            submit.earlier = {self._last[key] for key in submit.keys if key in self._last}
            for earlier in submit.earlier:
                earlier.later.append(submit)
            self._last.update(dict.fromkeys(submit.keys, submit))
            if submit.earlier:
                return False
            submit.is_taken = can_send
            if not can_send:
                self._ready.append(submit)
            return True

    def take(self) -> list[OrderedSubmit]:
        """Returns the submits of one request, in order."""
        with self._lock:
            taken: dict[OrderedSubmit, None] = {}
            followers: collections.deque[OrderedSubmit] = collections.deque()
            room = SHARED_BYTES_MAX
            while (source := self._ready or followers) and len(taken) < BATCH_JOBS_MAX:
                submit = source[0]
                room -= len(submit.jobs[0]["payload"]) + JOB_OVERHEAD_BYTES
                if taken and (room < 0 or not submit.can_share):
                    break
                source.popleft().is_taken, taken[submit] = True, None
                if not submit.can_share:
                    break
                followers += (
                    later
                    for later in submit.later
                    if later.can_share and not later.is_finished and later.earlier <= taken.keys()
                )
            return list(taken)

    def put_back(self, submits: Sequence[OrderedSubmit]) -> int:
        """Ends a request. Its unfinished submits are sent again, each alone. Returns the number of
        submits that need not wait any longer."""
        with self._lock:
            count = len(self._ready)
            for submit in submits:
                submit.is_taken = submit.can_share = False
                submit.is_finished = submit.future.done()
            free = collections.deque(submit for submit in submits if not submit.earlier)
            while free:
                submit = free.popleft()
                if not submit.is_finished:
                    self._ready.append(submit)
                    continue
                for key in submit.keys:
                    if self._last.get(key) is submit:
                        del self._last[key]
                for later in submit.later:
                    later.earlier.remove(submit)
                    if not later.earlier and not later.is_taken:
                        free.append(later)
                submit.later = []
            return len(self._ready) - count
