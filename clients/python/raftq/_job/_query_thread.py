"""Gives each attempt its own thread, and thus its own connections, for Django's async queries.

Otherwise `sync_to_async` runs the queries of all coroutines of a process in one thread.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import sys
from collections.abc import Iterator
from concurrent import futures
from typing import Any

from ._context import Context, active
from ._transactions import Transactions


@contextlib.contextmanager
def query_thread(job: Context) -> Iterator[None]:
    """Does what `async with ThreadSensitiveContext()` does for an ASGI request. Entered outside the
    coroutine, it also covers a task that calls `asyncio.run`. The thread starts at first use."""
    sync = importlib.import_module("asgiref.sync")
    scope = sync.ThreadSensitiveContext()
    token = sync.SyncToAsync.thread_sensitive_context.set(scope)
    try:
        yield
    finally:
        sync.SyncToAsync.thread_sensitive_context.reset(token)
        if executor := sync.SyncToAsync.context_to_thread_executor.pop(scope, None):
            closed = executor.submit(close_connections)
            executor.shutdown(wait=False)
            # A query can outlive its coroutine. A cancelled attempt keeps its slot meanwhile, like
            # a thread task, so that the slots bound the number of connections.
            patience = 0 if job._steps_left_running else job._kill_after
            futures.wait([closed], None if job._is_cancelled() else patience)


def watch_transactions(job: Context, in_test: bool) -> None:
    """Starts an attempt's record of its connections, which includes those of its query thread."""
    _watch_new_connections()
    job._transactions = Transactions(in_test)


@functools.cache
def _watch_new_connections() -> None:
    signals = importlib.import_module("django.db.backends.signals")
    signals.connection_created.connect(_note_connection)


def _note_connection(connection: Any, **others: object) -> None:
    if (job := active.get()) and job._transactions:
        job._transactions.add(connection)


def close_connections() -> None:
    """Closes the connections of this thread, if the application uses Django."""
    database = sys.modules.get("django.db")
    if database and sys.modules["django.conf"].settings.configured:
        database.connections.close_all()
