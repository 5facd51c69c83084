"""Keeps a save from outliving the rollback of the Django writes that it stands for.

Nothing here imports Django. Each of its connections belongs to one thread.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import re
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any, NoReturn, TypeVar

T = TypeVar("T")

# These are rejected before they run. The database reports the other changes of rows afterwards.
_WRITE = re.compile(
    r"(?:\s|--[^\n]*\n|/\*(?:[^*]|\*(?!/))*\*/)*"
    r"(?:INSERT|UPDATE|DELETE|MERGE|REPLACE|CREATE|ALTER|DROP|TRUNCATE|REFRESH|GRANT|REVOKE"
    r"|COMMENT|NOTIFY)\b",
    re.IGNORECASE,
)

# Counts the changed rows, because a mere row lock also gives a transaction an id. The locks name
# the tables that it may have changed, which avoids a scan of the catalog.
_POSTGRESQL_CHANGES = """
    SELECT min(virtualtransaction), sum(pg_stat_get_xact_tuples_inserted(relation)
        + pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation))
    FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'
"""

# libpq's PQTRANS_INTRANS and PQTRANS_INERROR
_IN_TRANSACTION, _IN_FAILED_TRANSACTION = 2, 3


def _is_supported() -> bool:
    """An older Django does not list its `atomic` blocks."""
    return bool(sys.modules["django"].VERSION >= (4, 1))


def _thread_connections() -> list[Any]:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is None or not _is_supported():
        return []
    if not sys.modules["django.conf"].settings.configured:
        return []
    return list(connections.all(initialized_only=True))


class Transactions:
    """Finds the transactions that one attempt has opened. Threads can share it."""

    def __init__(self, in_test: bool) -> None:
        # The attempt's connections, each with the depth of the test's own transaction.
        self._known: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        for connection in _thread_connections():
            depth = max(_depth(connection), _is_manual(connection)) if in_test else 0
            self._known[connection] = depth

    def add(self, connection: Any) -> None:
        if _is_supported():
            self._known.setdefault(connection, 0)

    def open_here(self) -> list[Any]:
        """Returns this thread's connections that are in a transaction. Django hides them from a
        coroutine, as in `asyncio.run`, so this also looks among the known ones."""
        own = [it for it in self._connections() if it._thread_ident == threading.get_ident()]
        connections = dict.fromkeys([*_thread_connections(), *own])
        return [it for it in connections if _depth(it) > self._test_depth(it)]

    async def for_coroutine(self, examine: Callable[[], T]) -> T:
        """Calls a function in the thread that runs a coroutine's queries. That means waiting for
        its current query, so it happens only if a transaction may be open there."""
        if self.open_here() or not any(map(self._may_be_open, self._connections())):
            return examine()
        result: T = await importlib.import_module("asgiref.sync").sync_to_async(examine)()
        return result

    def _connections(self) -> list[Any]:
        """Iterates over a copy, because another thread can add a connection."""
        return [it for reference in self._known.keyrefs() if (it := reference()) is not None]

    def _may_be_open(self, connection: Any) -> bool:
        """Does not touch the driver, because another thread may be using it."""
        depth = max(len(connection.atomic_blocks), _is_manual(connection))
        return depth > self._test_depth(connection)

    def _test_depth(self, connection: Any) -> int:
        """An async test can hold its transaction in another thread than the attempt's."""
        marked = sum(block._from_testcase for block in connection.atomic_blocks)
        return max(self._known.get(connection, 0), int(marked))


class StepGuard:
    """Rejects one call of a step if a later rollback could undo its writes. Reads and locks are
    allowed, and so are writes that the step commits itself."""

    def __init__(self, transactions: Transactions, reject: Callable[[str], NoReturn]) -> None:
        self._transactions, self._reject = transactions, reject
        self._before: dict[Any, tuple[object, int]] = {}  # the changes and the commit callbacks
        self._is_over = False

    def call(self, function: Any, args: Any, kwargs: Any) -> object:
        try:
            self._begin()
            value = function(*args, **kwargs)
            self._check()
            return value
        finally:
            self._end()

    async def acall(self, function: Any, args: Any, kwargs: Any) -> object:
        try:
            await self._transactions.for_coroutine(self._begin)
            value = function(*args, **kwargs)
            value = await value if inspect.isawaitable(value) else value
            await self._transactions.for_coroutine(self._check)
            return value
        finally:
            self._end()

    def _begin(self) -> None:
        for connection in self._transactions.open_here():
            self._before[connection] = _changes(connection), len(connection.run_on_commit)
            if connection.in_atomic_block:  # Only then is a commit impossible.
                # Django removes its own wrappers from the end.
                connection.execute_wrappers.insert(0, self._check_statement)
        if self._is_over:  # The coroutine was cancelled meanwhile.
            self._end()

    def _check(self) -> None:
        for connection in self._transactions.open_here():
            changes, callbacks = self._before.get(connection, (None, 0))
            if _has_changed(connection, changes):
                self._reject(f"writes to the database {connection.alias!r}")
            if len(connection.run_on_commit) > callbacks:
                self._reject(f"adds an on_commit callback to the database {connection.alias!r}")

    def _end(self) -> None:
        self._is_over = True
        for connection in list(self._before):
            with contextlib.suppress(ValueError):
                connection.execute_wrappers.remove(self._check_statement)

    def _check_statement(self, execute: Any, sql: Any, params: Any, many: Any, context: Any) -> Any:
        if isinstance(sql, str) and _WRITE.match(sql):
            self._reject(f"writes to the database {context['connection'].alias!r}")
        return execute(sql, params, many, context)


def _is_manual(connection: Any) -> bool:
    """Whether autocommit is off, as in an `atomic` block or after `set_autocommit(False)`."""
    return connection.connection is not None and not connection.autocommit


def _depth(connection: Any) -> int:
    """Counts the `atomic` blocks, and a transaction that was begun without one."""
    if connection.in_atomic_block:
        return len(connection.atomic_blocks) + (not connection.commit_on_exit)
    if connection.connection is None:
        return 0
    if connection.vendor == "postgresql":
        status = connection.connection.info.transaction_status
        return int(status in (_IN_TRANSACTION, _IN_FAILED_TRANSACTION))
    return int(connection.vendor == "sqlite" and connection.connection.in_transaction)


def _has_changed(connection: Any, before: object) -> bool:
    try:
        return _changes(connection) not in (None, before)
    except Exception:
        # A long step can outlast the connection. It has done its work, so it must not run again.
        if getattr(connection.connection, "closed", False):
            return False
        raise


def _changes(connection: Any) -> object:
    """Returns a value that differs after rows have changed, or None if none are known to have. It
    asks the driver, so that Django's query log and `assertNumQueries` see nothing."""
    driver = connection.connection
    if driver is None or connection.closed_in_transaction:
        return None
    if connection.vendor == "sqlite":
        return driver.total_changes
    if connection.vendor != "postgresql" or driver.info.transaction_status != _IN_TRANSACTION:
        return None
    with connection.wrap_database_errors, driver.cursor() as cursor:
        cursor.execute(_POSTGRESQL_CHANGES)
        transaction_id, rows = cursor.fetchone()
    return (transaction_id, rows) if rows else None
