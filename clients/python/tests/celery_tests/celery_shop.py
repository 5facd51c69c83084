"""The Celery application of the tests. Tasks record their runs, and wait for gates, in files."""

import json
import os
import signal
import time
from pathlib import Path

from celery import Celery
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast


def make_app(url, folder, **settings):
    app = Celery("shop", set_as_current=False)
    media = Exchange("media", type="topic")
    app.conf.update(
        broker_url=url,
        broker_transport="raftq.celery:Transport",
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
    task = app.task

    def record(name):
        with Path(folder, "runs").open("a") as file:
            file.write(f"{name}\n")

    def hold(name):
        record(name)
        while not Path(folder, f"open-{name}").exists():
            time.sleep(0.02)
        record(f"{name} ended")
        return name

    def crash(name):
        record(name)
        os.kill(os.getpid(), signal.SIGKILL)

    task(name="note", shared=False)(record)
    task(name="limited", shared=False, rate_limit="1/h")(record)
    task(name="hold", shared=False)(hold)
    task(name="hold_late", shared=False, acks_late=True)(hold)
    task(name="crash", shared=False)(crash)
    task(name="crash_late", shared=False, acks_late=True, reject_on_worker_lost=True)(crash)

    @task(name="total", shared=False)
    def total(numbers):
        return sum(numbers)

    @task(name="fail_until_open", shared=False)
    def fail_until_open(name):
        record(name)
        if not Path(folder, f"open-{name}").exists():
            raise ValueError("out of stock")

    @task(name="count_down", shared=False, bind=True, max_retries=None)
    def count_down(self, left, **options):
        if left:
            options = {"countdown": 0, **options}
            raise self.retry(args=[left - 1], exc=KeyError(left), **options)
        return self.request.retries

    @task(name="hold_then_retry", shared=False, bind=True)
    def hold_then_retry(self, name):
        if not self.request.retries:
            hold(name)
            raise self.retry(countdown=0)
        return "retried"

    @task(name="retry_and_succeed", shared=False, bind=True)
    def retry_and_succeed(self, name):
        record(name)
        if not self.request.retries:
            self.retry(countdown=0, throw=False)

    @task(name="requeue_once", shared=False, bind=True, acks_late=True)
    def requeue_once(self):
        if not self.request.delivery_info["redelivered"]:
            raise Reject("later", requeue=True)
        return "redelivered"

    @task(name="leave", shared=False)
    def leave():
        raise SystemExit(3)

    return app


if "SHOP" in os.environ:
    app = make_app(**json.loads(os.environ["SHOP"]))
    app.set_default()
