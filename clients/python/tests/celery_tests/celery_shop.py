"""The Celery application of the tests. Tasks record their runs, and wait for gates, in files."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from celery import Celery, signals
from celery.backends.filesystem import FilesystemBackend
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast


class AtomicFiles(FilesystemBackend):  # type: ignore[misc]
    """Celery publishes a retry before it stores RETRY, so two runs can store a state at once.

    Its own file backend then mixes their bytes, or overwrites SUCCESS.
    """

    def set(self, key: bytes, value: bytes | str) -> None:
        temporary = uuid.uuid4().hex.encode()
        super().set(temporary, value)
        os.replace(self._filename(temporary), self._filename(key))

    def _store_result(self, task_id: str, *args: object, **options: object) -> Any:
        with open(self._filename(f"lock-{task_id}".encode()), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                return super()._store_result(task_id, *args, **options)
            finally:
                fcntl.flock(lock, fcntl.LOCK_UN)  # A forked child may keep the file open.


def make_app(url: str, folder: str, **settings: object) -> Any:
    app = Celery("shop", set_as_current=False)
    app.loader.override_backends = {"file": "celery_shop:AtomicFiles"}
    media = Exchange("media", type="topic")
    app.conf.update(
        broker_url=url,
        broker_transport="raftq.celery:Transport",
        broker_connection_timeout=30,
        result_backend=f"file://{folder}",
        result_chord_retry_interval=0.1,
        accept_content=["json", "pickle"],
        task_queues=[
            Queue("celery"),
            Queue("videos", media, "video.#"),
            Queue("a queue: with/odd@characters" * 3, Exchange("odd"), "odd"),
            Broadcast("everyone"),
        ],
    )
    app.conf.update(settings)

    def task(name: str, **options: object) -> Callable[[Callable[..., object]], object]:
        return lambda function: app.task(function, name=name, shared=False, **options)

    def record(name: str) -> None:
        with Path(folder, "runs").open("a") as file:
            file.write(f"{name}\n")

    def hold(name: str) -> str:
        record(name)
        while not Path(folder, f"open-{name}").exists():
            time.sleep(0.02)
        record(f"{name} ended")
        return name

    def crash(name: str) -> None:
        record(name)
        os.kill(os.getpid(), signal.SIGKILL)

    def crash_all(name: str) -> None:
        record(name)
        os.killpg(0, signal.SIGKILL)

    def leave(name: str) -> None:
        record(name)
        raise SystemExit(3)

    def crash_once(name: str) -> None:
        if name not in Path(folder, "runs").read_text().splitlines():
            crash(name)

    task("note")(record)
    task("limited", rate_limit="1/h")(record)
    task("buffered", Strategy="celery_shop:careless_strategy")(record)
    task("hold")(hold)
    task("hold_late", acks_late=True)(hold)
    task("crash")(crash)
    task("crash_late", acks_late=True, reject_on_worker_lost=True)(crash)
    task("crash_all", acks_late=True)(crash_all)
    task("crash_once", retry_on_worker_lost=True, default_retry_delay=0)(crash_once)
    task("leave")(leave)
    task("leave_late", acks_late=True, reject_on_worker_lost=True)(leave)

    @task("total")
    def total(numbers: list[int]) -> int:
        return sum(numbers)

    @task("fail_until_open")
    def fail_until_open(name: str) -> None:
        record(name)
        if not Path(folder, f"open-{name}").exists():
            raise ValueError("out of stock")

    @task("count_down", bind=True, max_retries=None)
    def count_down(self: Any, left: int, **options: object) -> object:
        if left:
            options = {"countdown": 0, **options}
            raise self.retry(args=[left - 1], exc=KeyError(left), **options)
        return self.request.retries

    @task("hand_over", bind=True)
    def hand_over(self: Any, name: str) -> None:
        raise self.replace(app.tasks["note"].s(name).set(countdown=3600))

    @task("hold_then_retry", bind=True)
    def hold_then_retry(self: Any, name: str) -> str:
        if not self.request.retries:
            hold(name)
            raise self.retry(countdown=0)
        return "retried"

    @task("retry_and_succeed", bind=True)
    def retry_and_succeed(self: Any, name: str) -> None:
        record(name)
        if not self.request.retries:
            self.retry(countdown=0, throw=False)

    @task("requeue_once", bind=True, acks_late=True)
    def requeue_once(self: Any) -> str:
        if not self.request.delivery_info["redelivered"]:
            raise Reject("later", requeue=True)
        return "redelivered"

    @task("requeue_until_open", acks_late=True)
    def requeue_until_open(name: str) -> None:
        record(name)
        if not Path(folder, f"open-{name}").exists():
            raise Reject("the database is down", requeue=True)

    @task("large")
    def large() -> str:
        return "x" * (2 << 20)

    return app


def careless_strategy(task: Any, *_: object) -> Callable[..., None]:
    """Like that of celery-batches, it checks neither for a revoke nor for an expiry."""
    return lambda message, *_: task(*message.payload[0])


if "SHOP" in os.environ:
    app = make_app(**json.loads(os.environ["SHOP"]))
    app.set_default()

    def on_revoked(request: Any, expired: bool, **_: object) -> None:
        with Path(json.loads(os.environ["SHOP"])["folder"], "revoked").open("a") as file:
            file.write(f"{request.args[0]}{' expired' * expired}\n")

    signals.task_revoked.connect(on_revoked)
