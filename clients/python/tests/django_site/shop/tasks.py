"""Tasks that only discovery imports in a worker."""

# mypy: disable-error-code="import-untyped, untyped-decorator"

import gc
import importlib
import os
import time
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.db import connection
from raftq import current
from raftq.django import app

tasks = importlib.import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks")

if os.environ.get("ROLE"):
    gc.disable()  # It would close leaked connections at a time of its own choosing.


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
