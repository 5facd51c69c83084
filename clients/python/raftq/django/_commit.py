"""Submits jobs after a commit, so that one failure does not drop the other jobs."""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import math
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from django.db import transaction

from .._cluster._backend import request_limit
from .._core import RaftqError, log
from .._tasks._workflow import Step

# The timeout of a transaction's further submits, once one has waited in vain for the cluster.
AFTER_OUTAGE_S = 1.0

# By connection. A rollback discards its callbacks without notice, so the references are weak.
_pending: weakref.WeakKeyDictionary[Any, weakref.WeakSet[_Callback]] = weakref.WeakKeyDictionary()


def on_commit(
    submit: Callable[[], object], steps: Sequence[Step[Any]], using: str | None = None
) -> None:
    names = dict.fromkeys(f"{step._task.name} to queue {step._job['queue']}" for step in steps)
    pending = _pending.setdefault(transaction.get_connection(using), weakref.WeakSet())
    transaction.on_commit(_Callback(submit, ", ".join(names), pending), using)


class _Callback:
    """Django skips the callbacks after one that raises, so only the last raises the first error."""

    def __init__(
        self, submit: Callable[[], object], what: str, pending: weakref.WeakSet[_Callback]
    ) -> None:
        self._submit, self._what, self._pending = submit, what, pending
        self._error: Exception | None = None
        pending.add(self)

    def __call__(self) -> None:
        self._pending.discard(self)
        is_outage = isinstance(self._error, RaftqError) and not self._error.is_final()
        try:
            with request_limit(AFTER_OUTAGE_S if is_outage else math.inf):
                self._submit()
        except Exception as error:
            message = f"cannot submit {self._what} after the commit"
            log.exception("%s", message)
            if isinstance(error, RaftqError):
                error.args = (f"{message}: {error.args[0]}",)
            if self._error is None:
                for callback in (self, *self._pending):
                    callback._error = error
        if self._error and not self._pending:
            raise self._error
