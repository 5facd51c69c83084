"""Programs that combine steps with Django's transactions, for test_transactions.py.

As a script, this runs them in the way that its argument names, and prints their outcomes as JSON.
"""

# mypy: disable-error-code="import-untyped, untyped-decorator, misc"

import asyncio
import contextlib
import importlib
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connections, transaction
from django.test import TestCase
from raftq import App, JobFailed, current

POSTGRESQL = {"HOST": "127.0.0.1", "PORT": os.environ["PGPORT"], "USER": "postgres"}
settings.configure(
    DATABASES={
        "default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", **POSTGRESQL},
        "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["SQLITE_FILE"]},
    }
)
django.setup()
app: App = importlib.import_module("raftq.django").app

INSERT = "INSERT INTO rows VALUES (%s)"
PROGRAMS: dict[str, Any] = {}


def program(function: Callable[[str], Any], **options: Any) -> None:
    name = options.setdefault("name", function.__name__)
    PROGRAMS[name] = app.task(function, retries=2, backoff=0, **options)


def execute(using: str, sql: str, *parameters: object) -> Any:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, parameters or None)
        return cursor.fetchone() if cursor.description else None


def insert(using: str, sql: str = INSERT) -> None:
    execute(using, sql, current().id)


def insert_atomically(using: str) -> None:
    with transaction.atomic(using):
        insert(using)


def write(using: str) -> None:
    current().step("write", insert, using)


@contextlib.contextmanager
def manual(using: str) -> Iterator[None]:
    transaction.set_autocommit(False, using)
    try:
        yield
    finally:
        transaction.rollback(using)
        transaction.set_autocommit(True, using)


def hooked(job: Any) -> Any:
    """Applies the manual's hook, which covers only the default database."""
    return manual_hook(job) if job.task in ("under_hook", "fulfil") else contextlib.nullcontext()


def hook_of_the_manual() -> Any:
    page = (Path(__file__).resolve().parents[3] / "docs/django.md").read_text()
    names = {"transaction": transaction}
    exec(re.findall(r"(?s)@app.around_run\n(.*?)```", page)[0], names)
    return contextlib.contextmanager(names["atomic"])


manual_hook = hook_of_the_manual()
app.around_run(hooked)


def write_and_sleep(using: str) -> None:
    write(using)
    current().sleep("nap", "1ms")


program(write_and_sleep, name="under_hook")
program(write_and_sleep, name="fulfil")


def in_atomic(using: str) -> None:
    with transaction.atomic(using):
        write_and_sleep(using)


program(in_atomic)
program(in_atomic, name="in_process", process=True)


@program
def own_savepoint(using: str) -> None:
    with transaction.atomic(using):
        current().step("write", insert_atomically, using)


@program
def hidden_in_cte(using: str) -> None:
    sql = "WITH v AS (SELECT %s AS job) INSERT INTO rows SELECT job FROM v"
    with transaction.atomic(using):
        insert(using)
        current().step("write", insert, using, sql)


@program
def hidden_in_select(using: str) -> None:
    with transaction.atomic(using):
        execute(using, "SELECT * FROM rows FOR UPDATE")
        current().step("write", insert, using, "SELECT add_row(%s)")


@program
def on_commit(using: str) -> None:
    with transaction.atomic(using):
        current().step("write", transaction.on_commit, lambda: insert(using), using)


@program
def caught_by_task(using: str) -> None:
    with transaction.atomic(using), contextlib.suppress(BaseException):
        write(using)
    current().step("fallback", insert, using)


@program
def caught_by_step(using: str) -> None:
    def try_to_insert() -> None:
        with contextlib.suppress(BaseException):
            insert(using)

    with transaction.atomic(using):
        current().step("write", try_to_insert)


@program
def caught_by_outer_step(using: str) -> None:
    def outer() -> None:
        with contextlib.suppress(BaseException), transaction.atomic(using):
            write(using)
        current().step("fallback", int)

    current().step("outer", outer)


@program
def cursor_inside(using: str) -> None:
    with transaction.atomic(using):
        insert(using)
        current().cursor("rows", 0).save(1)


@program
def cursor_in_own_loop(using: str) -> None:
    with transaction.atomic(using):
        insert(using)
        asyncio.run(current().cursor("rows", 0).asave(1))


@program
def without_autocommit(using: str) -> None:
    with manual(using):
        write_and_sleep(using)


@program
def cursor_without_autocommit(using: str) -> None:
    with manual(using):
        insert(using)
        current().cursor("rows", 0).save(1)


@contextlib.asynccontextmanager
async def async_atomic(using: str) -> Any:
    block = transaction.atomic(using)
    await sync_to_async(block.__enter__)()
    try:
        yield
    finally:
        await sync_to_async(block.__exit__)(*sys.exc_info())


async def awrite(using: str) -> None:
    await current().astep("write", sync_to_async(insert), using)


@program
async def async_step(using: str) -> None:
    async with async_atomic(using):
        await awrite(using)


@program
async def async_cursor(using: str) -> None:
    cursor = await current().acursor("rows", 0)
    async with async_atomic(using):
        await cursor.asave(1)


@program
def async_step_in_sync_task(using: str) -> None:
    with transaction.atomic(using):
        async_to_sync(awrite)(using)


# The remaining programs are correct, and each leaves one row.


@program
def transaction_in_step(using: str) -> None:
    current().step("write", insert_atomically, using)
    current().sleep("nap", "1ms")


@program
async def parallel_transactions(using: str) -> None:
    job = current()

    def read() -> None:
        with transaction.atomic(using):
            execute(using, "SELECT 1")

    async def loop(name: str) -> None:
        cursor = await job.acursor(name, 0)
        for number in range(5):
            await job.astep(f"{name} {number}", sync_to_async(read))
            await cursor.asave(number)

    await asyncio.gather(loop("a"), job.astep("write", sync_to_async(insert_atomically), using))


@program
def lock_then_step(using: str) -> None:
    def read() -> None:
        lock = " FOR UPDATE" if using == "default" else ""
        with transaction.atomic(using):
            execute(using, f"/* UPDATE */ WITH v AS (SELECT 'INSERT') SELECT * FROM rows{lock}")

    with transaction.atomic(using):
        insert(using)
        transaction.on_commit(int, using)
        current().step("read", read)


@program
def other_database(using: str) -> None:
    with transaction.atomic("sqlite" if using == "default" else "default"):
        write_and_sleep(using)


@program
def cursor_after_commit(using: str) -> None:
    cursor = current().cursor("rows", 0)
    insert_atomically(using)
    cursor.save(1)


@program
def commit_in_step(using: str) -> None:
    def insert_and_commit() -> None:
        insert(using)
        transaction.commit(using)

    with manual(using):
        execute(using, "SELECT 1")
        current().step("write", insert_and_commit)
        current().cursor("rows", 0).save(1)


def outcome(name: str, using: str) -> list[object]:
    job = PROGRAMS[name].submit(using)
    with contextlib.suppress(JobFailed):
        job.result(60)
    info, (rows,) = job.info(), execute(using, "SELECT count(*) FROM rows WHERE job = %s", job.id)
    saves = len(job.checkpoints()) + len(job.failures())
    return [info.status, info.error, rows, info.attempt, saves]


def main(mode: str, runs: list[list[str]]) -> None:
    with contextlib.ExitStack() as stack:
        for using in connections:
            execute(using, "CREATE TABLE IF NOT EXISTS rows (job text)")
        body = "INSERT INTO rows VALUES ($1) RETURNING 1"
        head = "CREATE OR REPLACE FUNCTION add_row(text) RETURNS int LANGUAGE sql"
        execute("default", f"{head} AS '{body}'")
        if mode != "node":
            stack.enter_context(app.testing())
        if mode == "TestCase":

            class Case(TestCase):
                databases = {"default", "sqlite"}

            Case.setUpClass()
            Case._fixture_setup()
        for using in connections if mode == "fixture" else ():
            stack.enter_context(transaction.atomic(using))
        print(json.dumps([outcome(name, using) for name, using in runs]))


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]))
