"""`raftq.django` with PostgreSQL and a worker."""

import importlib
import os
import unittest
from datetime import timedelta
from unittest import mock

import raftq
from postgres import postgres
from support import DEADLINE_S, Cluster, require, until

require("django", "psycopg")

import django  # noqa: E402
from asgiref.sync import async_to_sync  # noqa: E402
from django.db import connection, transaction  # noqa: E402
from django.utils import timezone  # noqa: E402

if django.VERSION < (6,):
    require("django_tasks")

# The setup that the manual of release 0.2.0 recommended.
RELEASED_SETUP = """
import django, gc, raftq
django.setup()
gc.disable()
from django.db import close_old_connections, connection
app = raftq.App(queue="released")

@app.task
def select(sql: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]

@app.around_run
def close_connections(job):
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()
"""


def setUpModule():
    global cluster, shop, raftq_django
    cluster = Cluster(os.environ["RAFTQ"])
    unittest.addModuleCleanup(cluster.close)
    port = cluster.enter_context(postgres())
    cluster.env.update(PGPORT=str(port), DJANGO_SETTINGS_MODULE="django_site.settings")
    cluster.start_worker("worker", "raftq.django", "--slots", "2", ROLE="worker")
    cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))
    django.setup()
    raftq_django = importlib.import_module("raftq.django")
    shop = importlib.import_module("django_site.shop.tasks")
    cluster.callback(shop.app.client.close)
    cluster.callback(connection.close)


def finished(result):
    until(lambda: result.refresh() or result.is_finished, "the task to finish")
    return result


def connections_of(role):
    return shop.query(f"SELECT count(*) FROM pg_stat_activity WHERE application_name = '{role}'")


class Connections(unittest.TestCase):
    def test_a_thread_that_exits_closes_its_connection(self):
        (cluster.folder / "released.py").write_text(RELEASED_SETUP)
        path = f"{cluster.folder}:{os.environ['PYTHONPATH']}"
        cluster.start_worker("released", "released", ROLE="released", PYTHONPATH=path)
        select = shop.select.options(queue="released")
        for _ in range(5):  # A thread exits after a failure, and after a second without a job.
            self.assertRaises(raftq.JobFailed, select.submit("SELECT 1 / 0").result, DEADLINE_S)
        self.assertEqual(select.submit("SELECT 1").result(DEADLINE_S), 1)
        until(lambda: connections_of("released") == 0, "the connections to close")

    def test_every_kind_of_task_replaces_a_broken_connection(self):
        for task in (shop.select, shop.select_async, shop.select_in_process):
            with self.subTest(task.name):
                job = task.submit("SELECT pg_terminate_backend(pg_backend_pid())")
                self.assertRaisesRegex(raftq.JobFailed, "OperationalError", job.result, DEADLINE_S)
                self.assertEqual(task.submit("SELECT 7").result(DEADLINE_S), 7)

    def test_a_test_keeps_its_transaction(self):
        with transaction.atomic(), shop.app.testing():
            first = shop.query("SELECT txid_current()")
            self.assertEqual(shop.select.submit("SELECT txid_current()").result(), first)
            self.assertEqual(shop.query("SELECT txid_current()"), first)

    def test_async_tasks_and_async_tests_keep_the_transaction(self):
        sql = "SELECT txid_current()"

        async def run(task):
            first, second = task.submit(sql), task.submit(sql)
            value = await first.aresult()
            await jobs.arun()
            return [value, await second.aresult()]

        with transaction.atomic(), shop.app.testing() as jobs:
            own = shop.query(sql)
            self.assertEqual(shop.select_async.submit(sql).result(), own)
            for task in (shop.select, shop.select_async):
                self.assertEqual(async_to_sync(run)(task), [own, own])


class Transactions(unittest.TestCase):
    def test_a_failed_submit_does_not_drop_the_later_ones(self):
        shop.app.client.change_queue("closed", "drain")
        rejected = shop.select.options(queue="closed").prepare("SELECT 1")
        message = "cannot submit select to queue closed after the commit"
        with self.assertLogs("raftq", "ERROR"), self.assertRaisesRegex(raftq.Refused, message):
            with transaction.atomic():
                raftq_django.submit_on_commit(rejected)
                result = shop.divide.enqueue(4)
                with self.assertRaises(KeyError), transaction.atomic():
                    raftq_django.submit_on_commit(rejected)
                    raise KeyError
        self.assertEqual(finished(result).return_value, [4, 1])
        with transaction.atomic():
            shop.divide.enqueue(4)

    def test_jobs_are_submitted_at_the_commit_and_not_after_a_rollback(self):
        with shop.app.testing() as jobs:
            with transaction.atomic():
                raftq_django.submit_on_commit(shop.select.prepare("SELECT 1"))
                result = shop.divide.enqueue(4)
                with self.assertRaises(KeyError), transaction.atomic():
                    raftq_django.submit_on_commit(shop.select.prepare("SELECT 2"))
                    shop.divide.enqueue(5)
                    raise KeyError
                self.assertRaises(TypeError, shop.divide.enqueue, 1, 2, 3)
                self.assertEqual(jobs.submitted, [])
            self.assertEqual([j.arguments for j in jobs.submitted], [{"sql": "SELECT 1"}, {"a": 4}])
            jobs.run()
            self.assertEqual(finished(result).return_value, [4, 1])


class Backend(unittest.TestCase):
    def test_a_result_has_the_call_the_value_and_the_times(self):
        job_id = shop.divide.using(queue_name="mail", priority=100).enqueue(6, b=2).id
        result = finished(shop.divide.get_result(job_id))
        self.assertEqual((result.args, result.kwargs, result.return_value), ([6], {"b": 2}, [3, 1]))
        self.assertTrue(result.enqueued_at <= result.started_at <= result.finished_at)
        job = shop.app.client.get(bytes.fromhex(job_id))
        self.assertEqual(
            (job["queue"], job["options"]["priority"], result.attempts), ("mail", 9, 1)
        )
        long = shop.a_task_whose_path_is_longer_than_a_name_can_be
        self.assertEqual(finished(long.enqueue("a")).return_value, "A")

    def test_a_failure_is_retried_and_has_its_exception(self):
        result = finished(shop.divide.enqueue(1, 0))
        self.assertEqual((result.status, result.attempts), ("FAILED", 2))
        self.assertIs(result.errors[-1].exception_class, ZeroDivisionError)
        self.assertIn("a / b", result.errors[-1].traceback)

    def test_a_retry_resumes_after_its_step(self):
        for task in (shop.resume, shop.resume_async):
            result = finished(task.enqueue())
            (step,) = shop.app.job(result.id).checkpoints()
            self.assertEqual((result.return_value, step.attempt), ([step.value, 1], 1))

    def test_a_timeout_sends_no_signal(self):
        result = finished(shop.overrun.enqueue())
        self.assertEqual(result.status, "FAILED")
        self.assertIn("state=RUNNING", result.errors[-1].traceback)
        self.assertNotIn("state=SUCCESSFUL", result.errors[-1].traceback)

    def test_an_unknown_task_names_the_setting_for_imports(self):
        job_id = shop.app.client.submit(payload=b"{}", queue="tasks", meta={"task": "shop.other.f"})
        job = shop.app.job(job_id.hex())
        self.addCleanup(job.cancel)
        until(lambda: job.info().error, "the first attempt")
        self.assertIn('RAFTQ["imports"]', job.info().error)

    def test_a_deferred_task_is_ready_and_an_unknown_id_does_not_exist(self):
        result = shop.divide.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(1)
        self.assertIn("held_ms", shop.app.client.get(bytes.fromhex(result.id)))
        result.refresh()
        self.assertEqual((result.status, result.attempts), ("READY", 0))
        error = importlib.import_module(f"{shop.tasks.__name__}.exceptions").TaskResultDoesNotExist
        for job_id in ("0" * 32, "no id", shop.select.submit("SELECT 1").id):
            self.assertRaises(error, shop.divide.get_result, job_id)

    def test_signals_follow_the_attempts(self):
        signals, seen = importlib.import_module(f"{shop.tasks.__name__}.signals"), []

        def receive(task_result, **_):
            seen.append(task_result.status)

        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(receive)
            self.addCleanup(signal.disconnect, receive)
        with shop.app.testing() as jobs:
            shop.divide.enqueue(1, 0)
            jobs.run(check=False)
        self.assertEqual(seen, ["READY", "RUNNING", "RUNNING", "FAILED"])
