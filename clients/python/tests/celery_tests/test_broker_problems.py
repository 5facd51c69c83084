"""The situations in which Celery on Redis or RabbitMQ loses or repeats a task."""

import datetime
import os
import signal
import time
import unittest
from unittest import mock

import celery
from celery.exceptions import WorkerLostError
from celery_support import DEADLINE_S, Shop, unique, until, value
from raftq import Client, _core
from raftq.celery import MessageTooLarge, _jobs

SHORT_LEASE_S = 6
SHORT_LEASE = {"broker_transport_options": {"lease": SHORT_LEASE_S, "visibility_timeout": 1}}


class Problems(unittest.TestCase):
    def start(self, nodes=1, **settings):
        shop = Shop(nodes, **settings)
        self.addCleanup(shop.close)
        return shop

    def test_tasks_outlast_their_lease_and_an_outage_of_that_length(self):
        """There is neither a visibility timeout nor a consumer timeout."""
        shop = self.start(**SHORT_LEASE)
        worker = shop.worker("-c", "3")
        early, late, retrying = map(shop.begin, ("hold", "hold_late", "hold_then_retry"))
        delayed = shop.send("note", "delayed", countdown=SHORT_LEASE_S + 1)
        shop.kill()
        shop.open(retrying.gate)  # It publishes during the outage.
        time.sleep(SHORT_LEASE_S + 1)  # the length of the outage
        shop.start_nodes()
        self.assertEqual(value(retrying), "retried")
        for result in (early, late):
            shop.open(result.gate)
            self.assertEqual(shop.ended(result, "completed")["attempt"], 1)
            self.assertEqual(shop.runs(result.gate), 1)
        shop.ended(delayed, "completed")
        self.assertEqual(shop.runs("delayed"), 1)
        self.assertTrue(shop.app.control.ping([worker.hostname], timeout=DEADLINE_S))

    def test_long_task_is_not_given_to_an_idle_worker(self):
        shop = self.start(**SHORT_LEASE)
        shop.worker("-P", "solo")
        long = shop.begin("hold_late")
        shop.worker("-P", "solo")
        time.sleep(SHORT_LEASE_S + 1)  # the length of the task
        shop.open(long.gate)
        self.assertEqual((shop.ended(long, "completed")["attempt"], shop.runs(long.gate)), (1, 1))

    def test_killed_workers_tasks_return_or_fail_after_one_lease(self):
        shop = self.start(**SHORT_LEASE)
        worker = shop.worker()
        early, late = shop.begin("hold"), shop.begin("hold_late")
        prefetched = shop.send("note", "prefetched")
        shop.wait_for_status(prefetched, "running")
        shop.wait_for_start_record(early)
        worker.kill()
        shop.open(early.gate)
        shop.open(late.gate)
        shop.worker("-P", "threads")
        self.assertEqual(value(late), late.gate)
        self.assertRaises(WorkerLostError, value, early)
        self.assertIn("WorkerLostError", shop.ended(early, "failed")["error"])
        shop.ended(prefetched, "completed")
        self.assertEqual(list(map(shop.runs, (early.gate, late.gate, "prefetched"))), [1, 2, 1])
        shop.cli("dead", "retry", early.id)
        shop.ended(early, "completed")

    def test_worker_that_returns_too_late_lets_its_task_finish_and_drops_the_others(self):
        shop = self.start()
        worker = shop.worker("-c", "1")
        running, prefetched = shop.begin("hold_late"), shop.send("note", "prefetched")
        worker.wait_for_log(f"note[{prefetched.id}] received")
        worker.freeze()
        shop.forget(worker)
        other = shop.worker("-P", "threads")
        shop.ended(prefetched, "completed")
        until(lambda: shop.runs(running.gate) == 2, "the second run")
        worker.thaw()
        until(lambda: shop.registered(worker)[0]["state"] == "live", "the worker returns")
        shop.open(running.gate)
        until(lambda: shop.runs(f"{running.gate} ended") == 2, "both runs end")
        self.assertEqual(other.stop(), 0)
        self.assertEqual(value(shop.send("total", [1])), 1)
        self.assertEqual(shop.runs("prefetched"), 1)

    def test_task_that_kills_a_solo_worker_runs_once(self):
        shop = self.start()
        worker = shop.worker("-P", "solo")
        result = shop.send("crash", "crash")
        worker.exit_code()
        shop.forget(worker)
        shop.worker("-P", "solo")
        self.assertRaises(WorkerLostError, value, result)
        self.assertEqual(shop.runs("crash"), 1)

    def test_task_that_kills_whole_workers_does_not_loop(self):
        shop = self.start()
        result = shop.send("crash_late", "crash")
        for number in range(3):
            worker = shop.spawn_celery(f"victim-{number}", "worker", "-P", "solo", "-n", "v@test")
            worker.hostname = "v@test"
            worker.exit_code()
            shop.forget(worker)
        self.assertEqual((shop.ended(result, "failed")["attempt"], shop.runs("crash")), (3, 3))

    def test_prefetched_tasks_are_not_blamed_for_dead_workers(self):
        shop = self.start()
        running = [shop.send("hold_late", "running") for _ in range(2)]
        prefetched = [shop.send("hold_late", "prefetched") for _ in range(5)]
        for deaths in (1, 2, 3):
            worker = shop.worker()
            until(lambda deaths=deaths: shop.runs("running") == 2 * deaths, "both tasks start")
            shop.wait_for_status(prefetched[-1], "running")
            worker.kill()
            shop.forget(worker)
        shop.worker("-c", "7")
        until(lambda: shop.runs("prefetched") == 5, "they all run at once")
        self.assertEqual(shop.runs("running"), 7, "a suspect runs without the other")
        shop.open("running")
        shop.open("prefetched")
        for result in running + prefetched:
            shop.ended(result, "completed")

    def test_task_that_kills_workers_fails_without_the_tasks_behind_it(self):
        for pool in ("prefork", "solo"):
            with self.subTest(pool), Shop() as shop:
                killer = shop.send("crash_all", "crash")
                others = [shop.send("note", "prefetched") for _ in range(3)]
                for number in range(4):
                    flags = "-P", pool, "-c", "1", "-n", "v@test", "--without-mingle"
                    worker = shop.spawn_celery(f"victim-{number}", "worker", *flags)
                    worker.hostname = "v@test"
                    worker.exit_code()
                    shop.forget(worker)
                shop.ended(killer, "failed")
                shop.worker("-P", "solo")
                for result in others:
                    shop.ended(result, "completed")
                self.assertEqual(list(map(shop.runs, ("crash", "prefetched"))), [4, 3])

    @unittest.skipIf(celery.VERSION < (5, 7), "retry_on_worker_lost is new in Celery 5.7")
    def test_crash_that_celery_retries_leaves_no_failed_job(self):
        shop = self.start(worker_lost_wait=0.1)
        shop.worker("-c", "1")
        shop.ended(shop.send("note", "first"), "completed")
        result = shop.send("crash_once", "crash")
        value(result)
        self.assertIn(b"retried as a new job", shop.ended(result, "completed")["stdout"])

    def test_worker_survives_the_loss_of_many_prefetched_tasks(self):
        shop = self.start()
        worker = shop.worker("-c", "1", "--prefetch-multiplier", "700")
        running = shop.begin()
        prefetched = [shop.send("note", "prefetched") for _ in range(600)]
        until(lambda: worker.log().count("] received") == 601, "the worker has them all")
        shop.client.cancel([bytes.fromhex(each.id.replace("-", "")) for each in prefetched])
        until(lambda: shop.registered(worker)[0]["running"] == 1, "the worker has dropped them")
        shop.open(running.gate)
        self.assertEqual((value(shop.send("total", [1])), shop.runs("prefetched")), (1, 0))

    def test_task_that_kills_its_process_does_not_loop(self):
        shop = self.start(worker_lost_wait=0.1)
        worker = shop.worker()
        cases = [("crash", 1), ("crash_late", 3)]
        if celery.VERSION >= (5, 7):
            cases.append(("leave_late", 3))
        else:  # Celery 5.6 neither requeues after a SystemExit, nor can it store that exception.
            self.assertEqual(shop.ended(shop.send("leave_late", "exit"), "failed")["attempt"], 1)
        # When processes die, prefork itself can run one delivery twice, so count the deliveries.
        for task, deliveries in cases:
            result = shop.send(task, task)
            job = shop.ended(result, "failed")
            self.assertIn("WorkerLostError", job["error"])
            self.assertRaises(WorkerLostError, value, result)
            self.assertEqual(job["attempt"], deliveries)
            self.assertEqual(worker.log().count(f"[{result.id}] received"), deliveries)
            self.assertGreaterEqual(shop.runs(task), deliveries)

    def test_leaders_that_freeze_and_die_lose_no_task(self):
        shop = self.start(3, broker_connection_timeout=4)  # Celery's default
        shop.worker()
        names, results = [], []

        def send_some():
            names.extend(batch := [unique("note") for _ in range(20)])
            results.extend(shop.send("note", name) for name in batch)

        for is_frozen_first in (True, False, False):
            send_some()
            leader = shop.leader()
            if is_frozen_first:
                shop.nodes[leader].freeze()
                send_some()
            shop.kill(leader)
            send_some()
            shop.start_nodes(leader)
        for result in results:
            shop.ended(result, "completed")
        self.assertEqual(sorted(shop.all_runs()), sorted(names))

    def test_revoke_and_priorities_hold_while_no_worker_runs(self):
        shop = self.start()
        revoked = shop.send("note", "revoked", task_id="not a UUID")
        revoked.revoke()
        cancelled = shop.send("note", "cancelled")
        shop.cli("cancel", cancelled.id)
        order = (3, 9, 0, 7, 1, 8, 2, 6, 4, 5)
        results = [shop.send("note", str(each), priority=each) for each in order]
        redis_like = shop.new_app(broker_transport_options={"reverse_priority": True})
        results.append(redis_like.tasks["note"].apply_async(["last"], priority=9))
        shop.worker("-P", "solo", "--prefetch-multiplier", "1")
        for result in results:
            shop.ended(result, "completed")
        self.assertEqual(shop.all_runs(), [*"9876543210", "last"])
        self.assertEqual(cancelled.state, "PENDING")

    def test_revoked_task_is_announced_once_and_never_runs(self):
        shop = self.start()
        unheard = shop.send("note", "unheard", task_id="x" * 200)
        old = shop.new_app(task_protocol=1).tasks["note"].delay("protocol 1")
        for _ in range(2):
            shop.app.control.revoke([unheard.id, old.id, shop.send("buffered", "buffered").id])
        workers = [shop.worker("-c", "1"), shop.worker("-P", "solo")]
        retrying = shop.app.tasks["count_down"].delay(1, countdown=3600)
        until(lambda: shop.job(retrying)["attempt"] == 2, "the retry is scheduled")
        delayed = shop.send("note", "delayed", countdown=3600)
        shop.app.control.revoke([retrying.id, delayed.id])
        expected = ["1", "delayed", "protocol 1", "unheard"]
        until(lambda: shop.revoked() == expected, "the signals")
        self.assertEqual([worker.stop() for worker in workers], [0, 0])
        shop.worker("-P", "solo")
        self.assertEqual(value(shop.send("total", [1])), 1)
        self.assertEqual((shop.revoked(), shop.all_runs()), (expected, []))
        self.assertEqual((unheard.state, shop.client.list("failed")), ("REVOKED", []))

    def test_revoke_reaches_a_task_that_has_moved_to_another_job(self):
        shop = self.start()
        worker, count_down = shop.worker("-P", "solo"), shop.app.tasks["count_down"]
        changes = {"queue": "videos"}, {"priority": 7}, {"headers": {"x": "x" * 70_000}}
        moved = [count_down.delay(1, countdown=3600, **change) for change in changes]
        moved += [shop.send("hand_over", "replaced"), reused := shop.send("total", [1])]
        for result in moved:
            shop.ended(result, "completed")
        self.assertEqual(worker.stop(), 0)
        shop.send("note", "reused", task_id=reused.id)
        shop.client.purge([shop.job(moved[1])["id"]])
        moved[0].revoke()
        for _ in range(2):
            shop.app.control.revoke([result.id for result in moved])
        shop.worker("-P", "solo")
        until(lambda: len(shop.revoked()) == len(moved), "the signals")
        self.assertEqual(value(shop.send("total", [1])), 1)
        self.assertEqual(shop.revoked(), ["0", "0", "0", "replaced", "reused"])
        self.assertEqual(({it.state for it in moved[:4]}, shop.all_runs()), ({"REVOKED"}, []))

    def test_revoke_skips_other_jobs_that_name_the_task(self):
        shop, task_id = self.start(), unique("task")
        options = {"queue": "other", "meta": {"celery_id": task_id}, "delay_ms": 3_600_000}
        payloads = b'{"body": "x"}', b"[]", b"text"
        others = [shop.client.submit(payload=it, **options) for it in payloads]
        others.append(shop.client.submit(command=["true"], **options))
        for _ in range(2):
            shop.send("note", "x", task_id=task_id)
            shop.app.control.revoke(task_id)
        self.assertEqual({shop.client.get(it)["status"] for it in others}, {"pending"})
        self.assertEqual(len(shop.client.list("cancelled", "celery")), 2)

    def test_revoke_of_many_ids_scans_the_pending_jobs_once(self):
        shop, call, scans = self.start(), Client.call, []

        def count_scans(client, kind, body, *args):
            page = call(client, kind, body, *args)
            if kind == _core.LIST_JOBS and not body["after"]:
                scans.append(body["queue"])
            return page

        def pending():
            jobs = shop.client.list("pending", "celery")
            metas = [job["options"]["meta"] for job in jobs]
            return [it["celery_id"] for it in metas if "celery_revoked" not in it]

        token = shop.token("submitter", "celery", "celery.*")
        limited = shop.new_app(url=f"raftq://:{token}@{shop.addr(1)}")
        for app, queue in ((shop.app, None), (limited, "celery")):
            # The metadata has only the start of a long id.
            kept, *ids = (unique(prefix) for prefix in ("x" * 200, "x" * 200, "a", "b", "c"))
            for task_id in [kept, *ids] * 2:
                shop.send("note", "x", task_id=task_id)
            with mock.patch.object(Client, "call", count_scans):
                app.control.revoke([kept, *ids])  # Their own jobs are pending.
                self.assertEqual(scans, [])
                with mock.patch.object(_jobs, "LIST_JOBS_MAX", 2, create=True):
                    app.control.revoke([*ids, "unknown"])
            self.assertEqual((pending(), scans), ([kept[:160]], [queue]))
            app.control.revoke(kept)
            self.assertEqual(pending(), [])
            scans.clear()

    def test_revoke_spares_a_task_that_starts_while_it_reads_the_jobs(self):
        shop, get = self.start(), Client.get
        result = shop.send("hold", "started")

        def get_slowly(client, job):
            shop.worker()
            until(lambda: shop.runs("started"), "the task starts")
            return get(client, job)

        with mock.patch.object(Client, "get", get_slowly):
            result.revoke()
        shop.open("started")
        shop.ended(result, "completed")

    def test_revoke_of_a_prefetched_task_holds_through_a_restart(self):
        shop = self.start()
        worker = shop.worker("-c", "1")
        running, prefetched = shop.begin(), shop.send("note", "prefetched")
        worker.wait_for_log(f"[{prefetched.id}] received")
        prefetched.revoke()
        worker.wait_for_log("Tasks flagged as revoked")
        os.kill(worker.pid, signal.SIGTERM)
        shop.ended(prefetched, "cancelled")
        shop.open(running.gate)
        self.assertEqual((worker.exit_code(), shop.revoked()), (0, ["prefetched"]))

    def test_distant_eta_stays_in_the_cluster(self):
        shop = self.start()
        worker = shop.worker("-P", "solo")
        first = shop.send("total", [1], countdown=3600)
        in_an_hour = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(hours=1)
        naive = shop.send("total", [1], eta=in_an_hour.replace(tzinfo=None))
        retried = shop.app.tasks["count_down"].delay(1, countdown=3600)
        until(lambda: shop.job(retried)["attempt"] == 2, "the retry is scheduled")
        inspect = shop.app.control.inspect([worker.hostname], timeout=DEADLINE_S)
        self.assertEqual(inspect.scheduled(), {worker.hostname: []})
        for result in (first, naive, retried):
            job = shop.job(result)
            self.assertEqual(job["status"], "pending")
            self.assertAlmostEqual(job["held_ms"] / 1000, time.time() + 3600, delta=600)
            shop.cli("run-now", result.id)
            self.assertEqual(value(result), 1)

    def test_urgent_task_waits_only_behind_prefetched_ones(self):
        shop = self.start()
        shop.worker("-c", "1", "--prefetch-multiplier", "2")
        running = shop.begin()
        prefetched = shop.send("note", "prefetched")
        shop.wait_for_status(prefetched, "running")
        queued, _ = shop.send("note", "queued"), shop.send("note", "urgent", priority=9)
        shop.open(running.gate)
        shop.ended(queued, "completed")
        self.assertEqual(shop.all_runs()[2:], ["prefetched", "urgent", "queued"])

    def test_message_limit(self):
        shop = self.start()
        size = len(shop.job(shop.send("note", "x" * 10_000))["body"]["payload"])
        largest = 10_000 + (1 << 20) - size
        job = shop.job(shop.send("note", "x" * largest))
        self.assertEqual(len(job["body"]["payload"]), 1 << 20)
        with self.assertRaisesRegex(MessageTooLarge, "1048577 bytes.* limit is 1048576"):
            shop.send("note", "x" * (largest + 1))

    def test_result_too_large_for_the_next_task_fails_the_chain(self):
        shop = self.start()
        shop.worker("-P", "solo")
        chain = (shop.app.tasks["large"].s() | shop.app.tasks["note"].s())()
        self.assertIn("limit is 1048576", shop.ended(chain.parent, "failed")["error"])
        self.assertRaisesRegex(Exception, "limit is 1048576", value, chain)
