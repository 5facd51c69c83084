"""Gives each attempt its own thread, and thus its own connections, for Django's async queries.

Otherwise `sync_to_async` runs the queries of all coroutines of a process in one thread.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
from collections.abc import Iterator


@contextlib.contextmanager
def query_thread() -> Iterator[None]:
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
            # This also waits for a query that outlives its cancelled coroutine.
            with executor:
                executor.submit(close_connections).result()


def close_connections() -> None:
    """Closes the connections of this thread, if the application uses Django."""
    if database := sys.modules.get("django.db"):
        if sys.modules["django.conf"].settings.configured:
            database.connections.close_all()
