"""What a task's job looks like, in each of Celery's pools."""

import multiprocessing
import os
import queue
import signal
import sys
import threading
import unittest
from unittest import mock

from celery import chord
from celery.exceptions import TimeLimitExceeded
from celery_support import DEADLINE_S, Shop, unique, until, value
from raftq.celery._cluster import Cluster, Settings
from raftq.celery._intake import Intake

# How long a fork gets to happen at a moment when it should have to wait.
FORK_S = 1.0


def wait_until_active(inspect):
    until(lambda: any(inspect.active().values()), "the task is active")


class EveryPool:
    flags = ()

    @classmethod
    def setUpClass(cls):
        cls.shop = Shop()
        cls.addClassCleanup(cls.shop.close)
        cls.worker = cls.shop.worker("-P", cls.pool, "-E", *cls.flags)

    def test_slots_follow_the_concurrency(self):
        processes = 1 if self.pool == "solo" else 2
        self.assertEqual(self.shop.registered(self.worker)[0]["slots"], processes * 4)

    def test_task_is_a_job_with_its_id_and_name(self):
        result = self.shop.send("total", [1, 2])
        self.assertEqual(value(result), 3)
        job = self.shop.ended(result, "completed")
        self.assertEqual((job["options"]["meta"]["task"], job["stdout"]), ("total", b"3"))

    def test_failure_shows_in_raftq_and_a_retry_there_runs_it(self):
        shop, name = self.shop, unique("fail")
        result = shop.send("fail_until_open", name)
        job = shop.ended(result, "failed")
        self.assertIn(b"Traceback (most recent call last)", job["stderr"])
        why = r"ValueError: out of stock; in task fail_until_open at \S+celery_shop.py:\d+"
        self.assertRegex(shop.cli("why", result.id), why)
        self.assertEqual((result.state, shop.runs(name)), ("FAILURE", 1))
        shop.open(name)
        shop.cli("dead", "retry", result.id)
        shop.ended(result, "completed")
        self.assertEqual(shop.app.AsyncResult(result.id).backend.get_state(result.id), "SUCCESS")

    def test_retries_are_attempts_of_one_job(self):
        result = self.shop.send("count_down", 4)
        self.assertEqual(value(result), 4)
        job = self.shop.ended(result, "completed")
        errors = [each["error"].partition(";")[0] for each in job["past"]]
        self.assertEqual(errors, [f"KeyError: {left}" for left in (4, 3, 2, 1)])
        self.assertEqual(len(self.shop.client.list(meta={"celery_id": result.id})), 1)

    def test_chord(self):
        total = self.shop.app.tasks["total"]
        self.assertEqual(value(chord([total.s([n, n]) for n in range(5)])(total.s())), 20)

    def test_requeue_delivers_again(self):
        self.assertEqual(value(self.shop.send("requeue_once")), "redelivered")

    def test_task_over_its_rate_limit_waits_and_others_pass(self):
        shop, name = self.shop, unique("limited")
        first, second = shop.send("limited", name), shop.send("limited", name)
        shop.ended(first, "completed")
        self.assertEqual(value(shop.send("total", [1])), 1)
        shop.wait_for_status(second, "running")
        shop.cli("cancel", second.id)
        self.assertEqual(shop.runs(name), 1)

    def test_remote_control_and_events(self):
        app, events = self.shop.app, []
        pong = app.control.ping([self.worker.hostname], timeout=DEADLINE_S)
        self.assertEqual(pong, [{self.worker.hostname: {"ok": "pong"}}])
        with app.connection() as connection:
            receiver = app.events.Receiver(connection, handlers={"*": events.append})
            with receiver.consumer_context() as (draining, _, _):
                result = self.shop.send("total", [7])

                def types():
                    draining.drain_events(timeout=DEADLINE_S)
                    return [it["type"] for it in events if it.get("uuid") == result.id]

                until(lambda: "task-succeeded" in types(), "the task's last event")
        seen = [it["type"] for it in events if it.get("uuid") == result.id]
        self.assertEqual(seen, ["task-received", "task-started", "task-succeeded"])


class StoppingPool(EveryPool):
    """The pools that can stop a running task."""

    def test_cancel_stops_the_task_and_a_retry_runs_it(self):
        shop = self.shop
        result = shop.begin()
        shop.wait_for_start_record(result)
        shop.cli("cancel", result.id)
        until(lambda: shop.app.backend.get_state(result.id) == "REVOKED", "Celery knows")
        shop.cli("dead", "retry", "--cancelled", result.id)
        until(lambda: shop.runs(result.gate) == 2, "the second run")
        shop.open(result.gate)
        shop.ended(result, "completed")
        self.assertEqual(shop.runs(f"{result.gate} ended"), 1)

    def test_terminate_cancels_the_job(self):
        result = self.shop.begin("hold_late")
        inspect = self.shop.app.control.inspect([self.worker.hostname], timeout=DEADLINE_S)
        wait_until_active(inspect)
        result.revoke(terminate=True)
        self.shop.ended(result, "cancelled")
        self.shop.ended(self.shop.send("total", [1]), "completed")  # Reports keep their order.
        self.assertNotIn(f"{self.shop.job(result)['id'].hex()} was rejected", self.worker.log())

    def test_time_limit_fails_the_job(self):
        result = self.shop.send("hold", unique("slow"), time_limit=0.2)
        self.assertIn("TimeLimitExceeded", self.shop.ended(result, "failed")["error"])
        self.assertRaises(TimeLimitExceeded, value, result)


class BrokenBackend(unittest.TestCase):
    def test_terminated_task_is_not_requeued(self):
        for pool in ("gevent", "prefork"):
            with self.subTest(pool), Shop() as shop:
                results = shop.folder / "results"
                results.mkdir()
                worker = shop.worker("-P", pool, settings={"result_backend": f"file://{results}"})
                result = shop.begin("hold_late")
                inspect = shop.app.control.inspect([worker.hostname], timeout=DEADLINE_S)
                wait_until_active(inspect)
                results.rmdir()
                result.revoke(terminate=True)
                self.assertEqual(shop.ended(result, "failed")["attempt"], 1)
                self.assertTrue(inspect.ping())
                self.assertEqual(shop.runs(result.gate), 1)


class Forks(unittest.TestCase):
    def test_fork_while_the_heartbeat_process_starts(self):
        """The child stands for a pool process, which keeps the descriptors that it inherits."""
        child = multiprocessing.get_context("fork").Process(target=signal.pause)
        forker, pipe = threading.Thread(target=child.start), os.pipe

        def pipe_then_fork():
            ends = pipe()
            # `Popen` reads this pipe until every copy of its write end is closed.
            if sys._getframe(1).f_code.co_name == "_execute_child" and not forker.ident:
                forker.start()
                forker.join(FORK_S)
            return ends

        with Shop() as shop, mock.patch.object(os, "pipe", pipe_then_fork):
            cluster, deliveries = Cluster(Settings.parse([shop.url], {})), queue.Queue()
            intake = Intake(cluster, "forks@test", ["celery"], 1, deliveries.put, mock.Mock())
            shop.callback(intake.close, 0)
            until(lambda: child.pid, "the fork")
            shop.callback(child.join)
            shop.callback(child.kill)
            shop.send("total", [1])
            until(deliveries.qsize, "the intake receives a job")


class Prefork(StoppingPool, unittest.TestCase):
    pool, flags = "prefork", ("--max-tasks-per-child", "3")


class Gevent(StoppingPool, unittest.TestCase):
    pool = "gevent"


class Threads(EveryPool, unittest.TestCase):
    pool = "threads"

    def test_system_exit_fails_the_job(self):
        result = self.shop.send("leave", "leave")
        self.assertIn("WorkerLostError", self.shop.ended(result, "failed")["error"])

    def test_cancelled_task_does_not_start(self):
        shop, name = self.shop, unique("cancelled")
        running = [shop.begin(), shop.begin()]
        prefetched = shop.send("note", name)
        self.worker.wait_for_log(f"[{prefetched.id}] received")
        shop.client.cancel([shop.job(prefetched)["id"]])
        shop.open(running[0].gate)
        self.assertEqual(value(shop.send("total", [1])), 1)
        shop.open(running[1].gate)
        self.assertEqual(shop.runs(name), 0)

    def test_cancelled_task_is_not_retried(self):
        result = self.shop.begin("hold_then_retry")
        self.shop.cli("cancel", result.id)
        self.worker.wait_for_log("this pool cannot stop a task")
        self.shop.open(result.gate)
        self.worker.wait_for_log(f"task {result.id} is not retried")
        self.assertEqual(len(self.shop.client.list(meta={"celery_id": result.id})), 1)


class Solo(EveryPool, unittest.TestCase):
    pool = "solo"


class Shutdown(unittest.TestCase):
    def setUp(self):
        self.shop = Shop()
        self.addCleanup(self.shop.close)

    def test_warm_finishes_running_tasks_and_returns_prefetched_ones(self):
        shop = self.shop
        for pool in ("prefork", "threads", "gevent", "solo"):
            with self.subTest(pool):
                worker = shop.worker("-P", pool, "-c", "1")
                running, name = shop.begin("hold_late"), unique("prefetched")
                waiting = [shop.send("note", name) for _ in range(3)]
                shop.wait_for_status(waiting[-1], "running")
                signal_main_process(worker, signal.SIGTERM)
                worker.wait_for_log("Warm shutdown")
                if pool in ("prefork", "threads"):  # The loop of the others waits for the task.
                    shop.wait_for_status(waiting[-1], "pending")
                shop.open(running.gate)
                self.assertEqual(worker.exit_code(), 0)
                shop.ended(running, "completed")
                statuses = [shop.job(each)["status"] for each in waiting]
                self.assertEqual(statuses.count("completed"), shop.runs(name))
                self.assertEqual(statuses.count("pending"), 3 - shop.runs(name))
                self.assertEqual(shop.app.control.purge(), 3 - shop.runs(name))

    def test_cold_requeues_only_tasks_with_acks_late(self):
        shop = self.shop
        worker = shop.worker()
        early, late = shop.begin("hold"), shop.begin("hold_late")
        inspect = shop.app.control.inspect([worker.hostname], timeout=DEADLINE_S)
        until(lambda: len(inspect.active()[worker.hostname]) == 2, "both tasks are active")
        signal_main_process(worker, signal.SIGQUIT)
        worker.exit_code()
        self.assertIn("cold shutdown", shop.ended(early, "failed")["error"])
        self.assertEqual((shop.job(late)["status"], shop.job(late)["attempt"]), ("pending", 1))

    def test_soft_keeps_the_results_of_tasks_that_finish_in_time(self):
        shop = self.shop
        worker = shop.worker(settings={"worker_soft_shutdown_timeout": 8})
        results = [shop.begin("hold"), shop.begin("hold_late")]
        inspect = shop.app.control.inspect([worker.hostname], timeout=DEADLINE_S)
        until(lambda: len(inspect.active()[worker.hostname]) == 2, "both tasks are active")
        signal_main_process(worker, signal.SIGQUIT)
        worker.wait_for_log("Soft Shutdown")
        for result in results:
            shop.open(result.gate)
        worker.exit_code()
        self.assertEqual([shop.job(each)["status"] for each in results], ["completed"] * 2)

    def test_cancel_stops_a_task_that_delays_a_warm_shutdown(self):
        shop = self.shop
        worker = shop.worker("-c", "1")
        running, prefetched = shop.begin(), shop.send("note", "prefetched")
        shop.wait_for_start_record(running)
        shop.wait_for_status(prefetched, "running")
        signal_main_process(worker, signal.SIGTERM)
        shop.wait_for_status(prefetched, "pending")
        shop.cli("cancel", running.id)
        self.assertEqual((worker.exit_code(), shop.runs(f"{running.gate} ended")), (0, 0))

    def test_last_event_is_sent(self):
        worker, types = self.shop.worker("-P", "solo"), []
        with self.shop.app.connection() as connection:
            handlers = {"*": lambda event: types.append(event["type"])}
            receiver = self.shop.app.events.Receiver(connection, handlers=handlers)
            with receiver.consumer_context() as (draining, _, _):
                self.assertEqual(worker.stop(), 0)
                while "worker-offline" not in types:
                    draining.drain_events(timeout=DEADLINE_S)

    def test_drain_stops_the_worker(self):
        worker = self.shop.worker("-P", "solo")
        self.shop.cli("worker", "drain", self.shop.registered(worker)[0]["id"])
        self.assertEqual(worker.exit_code(), 0)


def signal_main_process(worker, number):
    os.kill(worker.pid, number)
