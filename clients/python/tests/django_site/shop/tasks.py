"""Tasks that only discovery imports in a worker."""

# mypy: disable-error-code="import-untyped, untyped-decorator"

import asyncio
import gc
import importlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.utils import timezone, translation
from raftq import Context, Final, RetryAfter, current
from raftq.django import _running, app

tasks = importlib.import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks")

if os.environ.get("ROLE"):
    gc.disable()  # It would close leaked connections at a time of its own choosing.
    _running.HISTORY_S = 60  # A stall must not hide the earlier attempts.


def query(sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


@app.task
def select(sql: str) -> int:
    return int(query(sql))


@app.task(process=True)
def select_in_process(sql: str) -> int:
    return int(query(sql))


@app.task
async def select_async(sql: str) -> int:
    return int(await sync_to_async(query)(sql))


@tasks.task(takes_context=True)
def divide(context: Any, a: int, b: int = 1) -> list[float]:
    return [a / b, context.attempt]


@tasks.task
async def a_task_whose_path_is_longer_than_a_name_can_be(text: str) -> str:
    return text.upper()


def transaction_id() -> int:
    return int(query("SELECT txid_current()"))


@tasks.task
def resume() -> list[int]:
    job = current()
    saved = job.step("first", transaction_id)
    return [saved, 1 // (job.attempt - 1)]


@tasks.task
async def resume_async() -> list[int]:
    job = current()
    saved = await job.astep("first", sync_to_async(transaction_id))
    return [saved, 1 // (job.attempt - 1)]


@tasks.task(backend="brief")
def overrun() -> None:
    while not current().cancelled():
        time.sleep(0.01)


async def keep_tenant(tenant: str) -> str:
    """Sets a variable of the session, and reads it once the test has released lock 1."""
    await sync_to_async(query)(f"SELECT set_config('shop.tenant', '{tenant}', false)")
    current().progress(50)
    while not await sync_to_async(query)("SELECT pg_try_advisory_xact_lock_shared(1)"):
        await asyncio.sleep(0.02)
    return str(await sync_to_async(query)("SELECT current_setting('shop.tenant')"))


tenant_async = app.task(keep_tenant)


@app.task
def tenant_in_own_loop(tenant: str) -> str:
    return asyncio.run(keep_tenant(tenant))


def localize() -> list[Any]:
    """Returns the state that the attempt has found, and changes it."""
    found = [translation.get_language(), timezone.get_current_timezone_name()]
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    return found


localize_in_thread = app.task(localize)
localize_in_process = app.task(localize, name="localize_in_process", process=True)


@app.task
async def localize_async() -> list[Any]:
    return list(await sync_to_async(localize)())


@tasks.task(backend="immediate")
def foreign() -> int:
    return 7


@tasks.task
def by_key(values: Any) -> Any:
    return {2025: values}


@tasks.task(takes_context=True, queue_name="mail")
def describe(context: Any, a: int = 1, b: int = 2, *rest: int, **extras: int) -> list[Any]:
    return [current().queue, context.attempt, *summary(context.task_result)]


def summary(result: Any) -> list[Any]:
    task = result.task
    options = [task.backend, task.queue_name, task.priority, str(task.run_after)]
    return [*options, str(result.enqueued_at), result.args, result.kwargs]


@tasks.task(takes_context=True)
def succeed_at_last(context: Any) -> list[str]:
    if context.attempt == 1:
        raise RetryAfter(0)
    if context.attempt == 2:
        raise KeyError("second")
    return [error.exception_class_path for error in context.task_result.errors]


@tasks.task
def long_running() -> None:
    """Takes steps for as long as the worker `deployed` runs it."""
    job = current()
    for number in range(1000 if os.environ["ROLE"] == "deployed" else 0):
        job.step(str(number), time.sleep, 0.05)


@app.task
def steps_in_transaction() -> None:
    """Takes a step and saves a cursor after its worker has begun to stop."""
    job = current()
    with transaction.atomic():
        job.step("first", query, "SELECT 1")
        is_over: Any = job._is_over
        while not is_over.__self__._worker._stops:
            time.sleep(0.05)
        job.step("second", query, "SELECT 2")
    job.cursor("rows", 0).save(1)


def settle_late(job: Context, started: threading.Event, is_declined: bool) -> None:
    started.set()
    while not job._has_returned:
        time.sleep(0.01)
    if is_declined:
        raise Final("declined")


def leave_step(is_declined: bool) -> None:
    """Starts a step that settles after the task has ended. A later attempt leaves none."""
    job, started = current(), threading.Event()
    if job.attempt == 1:
        ThreadPoolExecutor(1).submit(job.step, "charge", settle_late, job, started, is_declined)
        started.wait()


@tasks.task
def fail_first(is_declined: bool) -> None:
    leave_step(is_declined)
    raise KeyError("mail")


@tasks.task
async def fail_first_async(is_declined: bool) -> None:
    await asyncio.to_thread(leave_step, is_declined)
    raise KeyError("mail")


@tasks.task
def misbehave(how: str) -> Any:
    print("a line of the log")
    if how == "exit":
        raise SystemExit(3)
    if how == "final":
        raise Final("no such order")
    if how == "delay":
        raise RetryAfter(0, counts=True)
    if how == "chain":
        try:
            raise KeyError(how)
        except KeyError as error:
            raise ValueError("Traceback (most recent call last):\nof another host") from error
    if how == "object":
        return {"rows": [1, object()]}
    return {"nan": float("nan"), "large": "x" * 2**20, "keys": {1: 1, "1": 2}}[how]


@tasks.task
def nap() -> str:
    try:
        current().sleep("nap", "1d")
    except BaseException:
        return "caught"
    return "rested"


@tasks.task
def fall_back() -> None:
    try:
        current().step("card", int, "declined")
    except ValueError:
        current().sleep("nap", 1)
        raise


@tasks.task
async def nap_async() -> str:
    await current().asleep("nap", "1d")
    return "rested"
