"""`raftq.django` with PostgreSQL and a worker."""

import contextlib
import importlib
import io
import json
import os
import sys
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
from django.test import override_settings  # noqa: E402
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

from django_site.shop.tasks import keep_tenant
app.task(keep_tenant)

@app.around_run
def close_connections(job):
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()
"""


def setUpModule():
    global cluster, shop, views, raftq_django, signals, exceptions
    cluster = Cluster(os.environ["RAFTQ"])
    unittest.addModuleCleanup(cluster.close)
    cluster.cli("cluster", "limits", "--lease", "5m")  # A starved worker keeps its attempts.
    port = cluster.enter_context(postgres())
    cluster.env.update(PGPORT=str(port), DJANGO_SETTINGS_MODULE="django_site.settings")
    cluster.start_worker("worker", "raftq.django", "--slots", "2", ROLE="worker")
    cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))
    django.setup()
    raftq_django = importlib.import_module("raftq.django")
    shop = importlib.import_module("django_site.shop.tasks")
    views = importlib.import_module("django_site.shop.views")
    signals = importlib.import_module(f"{shop.tasks.__name__}.signals")
    exceptions = importlib.import_module(f"{shop.tasks.__name__}.exceptions")
    cluster.callback(shop.app.client.close)
    cluster.callback(connection.close)


def finished(result):
    until(lambda: result.refresh() or result.is_finished, "the task to finish")
    return result


def connections_of(role):
    return shop.query(f"SELECT count(*) FROM pg_stat_activity WHERE application_name = '{role}'")


def invalid_task():
    return getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError


@contextlib.contextmanager
def locked():
    """Makes the tasks that need lock 1 wait."""
    with transaction.atomic():
        shop.query("SELECT pg_advisory_xact_lock(1)")
        yield


def submit_as_released(task, arguments, queue="tasks", **meta):
    """Stores a job as the backend of release 0.3.0 did, and returns its id."""
    meta = {"task": task.module_path, "task_origin": "python", **meta}
    payload = json.dumps(arguments).encode()
    return shop.app.client.submit(payload=payload, queue=queue, meta=meta).hex()


class Connections(unittest.TestCase):
    def check_tenants(self, task):
        with locked():
            jobs = [task.submit(tenant) for tenant in "ab"]
            until(lambda: all(job.progress for job in jobs), "both jobs to set their tenants")
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["a", "b"])

    def test_concurrent_coroutines_have_their_own_sessions(self):
        for task in (shop.tenant_async, shop.tenant_in_own_loop):
            with self.subTest(task.name):
                self.check_tenants(task)

    def test_a_slow_query_blocks_no_other_coroutine(self):
        with locked():
            slow = shop.select_async.submit("SELECT 1 FROM pg_advisory_xact_lock_shared(1)")
            waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
            until(lambda: shop.query(waiting), "the query to wait")
            self.assertEqual(shop.select_async.submit("SELECT 2").result(DEADLINE_S), 2)
        self.assertEqual(slow.result(DEADLINE_S), 1)

    def test_an_async_attempt_closes_its_connection(self):
        pid = shop.select_async.submit("SELECT pg_backend_pid()").result(DEADLINE_S)
        sessions = f"SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}"
        until(lambda: not shop.query(sessions), "the connection to close")

    def test_language_and_time_zone_end_with_the_attempt(self):
        for task in (shop.localize_in_thread, shop.localize_async, shop.localize_in_process):
            with self.subTest(task.name):
                for _ in range(3):
                    self.assertEqual(task.submit().result(DEADLINE_S), ["en-us", "America/Chicago"])

    def test_a_plain_app_shares_and_leaks_no_connection(self):
        (cluster.folder / "released.py").write_text(RELEASED_SETUP)
        path = f"{cluster.folder}:{os.environ['PYTHONPATH']}"
        cluster.start_worker("released", "released", ROLE="released", PYTHONPATH=path)
        select = shop.select.options(queue="released")
        for _ in range(5):  # A thread exits after a failure, and after a second without a job.
            self.assertRaises(raftq.JobFailed, select.submit("SELECT 1 / 0").result, DEADLINE_S)
        self.assertEqual(select.submit("SELECT 1").result(DEADLINE_S), 1)
        self.check_tenants(shop.tenant_async.options(queue="released"))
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

    def test_an_invalid_workflow_fails_before_the_commit(self):
        twice = raftq.gather(*[shop.select.prepare("SELECT 1")] * 2)
        with transaction.atomic():
            self.assertRaisesRegex(ValueError, "twice", raftq_django.submit_on_commit, twice)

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
        error = exceptions.TaskResultDoesNotExist
        for job_id in ("0" * 32, "no id", shop.select.submit("SELECT 1").id):
            self.assertRaises(error, shop.divide.get_result, job_id)

    def test_signals_follow_the_attempts(self):
        seen = []

        def receive(task_result, **_):
            seen.append(task_result.status)

        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(receive)
            self.addCleanup(signal.disconnect, receive)
        with shop.app.testing() as jobs:
            shop.divide.enqueue(1, 0)
            jobs.run(check=False)
        self.assertEqual(seen, ["READY", "RUNNING", "RUNNING", "FAILED"])


class AcceptedTasks(unittest.TestCase):
    def test_the_worker_serves_the_queues_of_every_backend(self):
        for queue, task in {
            "monthly": shop.describe.using(backend="reports", queue_name="monthly"),
            "routed": shop.describe.using(backend="routed", queue_name="default"),
            "tasks": shop.describe.using(queue_name="default"),
            "mail": shop.describe.using(backend="any"),
        }.items():
            with self.subTest(queue):
                self.assertEqual(finished(task.enqueue()).return_value[0], queue)

    def warned_once(self, task, message, *args):
        """Enqueues a task twice, and returns the second result."""
        with self.assertLogs("raftq", "WARNING") as logs:
            task.enqueue(*args)
            result = task.enqueue(*args)
        self.assertEqual(len(logs.output), 1, logs.output)
        self.assertRegex(logs.output[0], message)
        return result

    def test_an_unlisted_queue_causes_a_warning(self):
        task = shop.divide.using(backend="any", queue_name="unlisted")
        with shop.app.testing() as jobs:
            result = task.enqueue(4)
            jobs.run()
            self.assertEqual(finished(result).return_value, [4, 1])
        result = self.warned_once(task, "unlisted.*QUEUES", 4)
        self.addCleanup(cluster.start_worker("unlisted", "raftq.django", "--queue=unlisted").stop)
        self.assertEqual(finished(result).return_value, [4, 1])

    def test_a_task_in_a_dict_runs(self):
        result = self.warned_once(views.by_name["held"], "views.held.*imports")
        self.assertEqual(finished(result).return_value, "held")

    def test_a_task_is_submitted_without_a_secret_key(self):
        with override_settings(SECRET_KEY=""):
            result = self.warned_once(views.process_id, "views.process_id.*imports")
        finished(views.process_id.enqueue())  # The worker now knows the name.
        self.assertEqual(finished(result).status, "SUCCESSFUL")

    def test_a_script_submits_its_own_task(self):
        code = (
            f"from {shop.tasks.__name__} import task\n"
            "def own(): pass\n"
            "print(task(own).enqueue().id)"
        )
        job = shop.app.job(cluster.run(sys.executable, "-c", code).split()[-1])
        self.addCleanup(job.cancel)
        self.assertEqual(job.info().task, "__main__.own")

    def test_a_task_of_another_kind_of_backend_runs(self):
        self.assertEqual(finished(shop.foreign.using(backend="default").enqueue()).return_value, 7)

    def test_a_task_of_any_module_runs(self):
        self.assertEqual(finished(views.renamed.enqueue()).return_value, "first")

    def test_a_second_task_with_the_same_path_is_rejected(self):
        self.assertRaisesRegex(invalid_task(), "two different tasks", views.namesake.enqueue)

    def test_a_forged_location_imports_nothing(self):
        location = json.dumps({"location": "django_site.script:f:forged"})
        meta = {"task": "django_site.script.f", "task_django": location}
        job = shop.app.job(shop.app.client.submit(payload=b"{}", queue="tasks", meta=meta).hex())
        self.addCleanup(job.cancel)
        until(lambda: job.info().error, "the first attempt")
        self.assertNotIn("the script has run", cluster.log("worker"))

    def test_a_management_command_sees_the_tasks(self):
        code = "import django; django.setup(); from raftq.django import app; print(*app.tasks)"
        self.assertIn("select_async", cluster.run(sys.executable, "-c", code).split())

    def test_options_of_the_worker_follow_the_backend(self):
        own, child = (views.process_id.using(backend=name) for name in ("default", "process"))
        pids = [finished(task.enqueue()).return_value for task in (own, child, own)]
        self.assertEqual([pid == pids[0] for pid in pids], [True, False, True])
        result = finished(shop.divide.using(backend="picky").enqueue(1, 0))
        self.assertEqual((result.status, result.attempts), ("FAILED", 1))

    def test_check_reports_invalid_settings(self):
        for backend in shop.tasks.task_backends.all():
            self.assertEqual(list(backend.check()), [])
        for message, params in {
            "did you mean 'retries'": {"OPTIONS": {"retrys": 1}},
            "invalid retry_on": {"OPTIONS": {"retry_on": "KeyError"}},
            "needs the option unique": {"OPTIONS": {"unique_for": "1h"}},
            "invalid queue": {"QUEUES": ["two words"]},
        }.items():
            tasks = {"default": {"BACKEND": "raftq.django.backend.RaftqBackend", **params}}
            with self.subTest(message), override_settings(TASKS=tasks):
                (error,) = shop.tasks.task_backends["default"].check()
                self.assertIn(message, error.msg)


class Results(unittest.TestCase):
    def test_keys_become_strings(self):
        result = finished(shop.by_key.enqueue({1: (2,)}))
        self.assertEqual((result.args, result.return_value), ([{"1": [2]}], {"2025": {"1": [2]}}))
        self.assertRaisesRegex(ValueError, "two keys", shop.by_key.enqueue, {1: 1, "1": 2})

    def test_the_task_and_every_reader_see_what_was_enqueued(self):
        past = timezone.now() - timedelta(hours=1)
        task = shop.describe.using(
            backend="reports", queue_name="monthly", priority=37, run_after=past
        )
        for args, kwargs in [((), {"a": 5}), ((5,), {"b": 6, "c": 7}), ((5, 6, 7), {}), ((), {})]:
            with self.subTest(args=args, kwargs=kwargs):
                result = task.enqueue(*args, **kwargs)
                enqueued = shop.summary(result)
                self.assertEqual(enqueued[-2:], [list(args), kwargs])
                read = finished(shop.describe.get_result(result.id))
                self.assertEqual((read.task, read.backend), (task, "reports"))
                self.assertEqual(shop.summary(read), enqueued)
                self.assertEqual(read.return_value[2:], enqueued)

    def test_a_success_keeps_its_first_start_and_its_errors(self):
        result = finished(shop.succeed_at_last.enqueue())
        self.assertEqual((result.attempts, result.return_value), (3, ["builtins.KeyError"]))
        self.assertEqual([error.traceback for error in result.errors], ["KeyError: 'second'\n"])
        first = shop.app.client.get(bytes.fromhex(result.id))["past"][0]["started_ms"]
        self.assertAlmostEqual(result.started_at.timestamp() * 1000, first, delta=1)
        self.assertLess(result.started_at, result.last_attempted_at)

    def test_an_attempt_that_never_ran_does_not_count(self):
        job_id = submit_as_released(shop.divide, {"a": 1, "of_a_later_version": 2})
        job = shop.app.job(job_id)
        until(lambda: job.info().error, "the worker to postpone the job")
        result = shop.divide.get_result(job_id)
        self.assertEqual((result.attempts, result.started_at, result.errors), (0, None, []))
        job.cancel()

    def test_a_deploy_is_neither_an_attempt_nor_an_error(self):
        def start(role):
            flags = "--tag=tagged", "--grace=0"
            return cluster.start_worker(role, "raftq.django", *flags, ROLE=role)

        old, result = start("deployed"), shop.long_running.using(backend="tagged").enqueue()
        until(shop.app.job(result.id).checkpoints, "the first step")
        result.refresh()
        started_at = result.started_at
        old.stop()
        self.assertNotIn("state=FAILED", old.log())
        self.addCleanup(start("next").stop)
        finished(result)
        self.assertEqual((result.status, result.attempts, result.errors), ("SUCCESSFUL", 1, []))
        self.assertEqual(result.started_at, started_at)

    def test_a_deploy_rolls_back_no_transaction(self):
        worker = cluster.start_worker("atomic", "raftq.django", "--queue=atomic", "--grace=1m")
        job = shop.steps_in_transaction.options(queue="atomic").submit()
        until(job.checkpoints, "the first step")
        worker.terminate()
        self.assertEqual((worker.wait(DEADLINE_S), job.status), (0, "completed"))

    def test_an_error_has_only_its_traceback(self):
        error = finished(shop.misbehave.enqueue("chain")).errors[-1]
        self.assertIs(error.exception_class, ValueError)
        self.assertRegex(error.traceback, r"(?s)\ATraceback .*KeyError.*of another host\n\Z")
        self.assertEqual(error.traceback.count("KeyError: 'chain'"), 1)

    def test_the_signal_and_the_result_agree(self):
        seen = []

        def receive(task_result, **_):
            seen.append((task_result.status, task_result.errors[-1].exception_class))

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        kinds = {"exit": SystemExit, "keys": ValueError, "delay": raftq.RetryAfter}
        for how in ("exit", "keys", "delay", "final", "nan", "large"):
            with self.subTest(how), shop.app.testing() as jobs, self.assertLogs():
                seen.clear()
                result = shop.misbehave.enqueue(how)
                with contextlib.redirect_stdout(io.StringIO()):
                    jobs.run(check=False)
                result.refresh()
                self.assertEqual(seen, [("FAILED", kinds.get(how, raftq.Final))])
                self.assertEqual(seen, [(result.status, result.errors[-1].exception_class)])

    def test_a_result_that_is_not_json_uses_no_retry(self):
        result = finished(shop.misbehave.enqueue("object"))
        self.assertEqual((result.status, result.attempts), ("FAILED", 1))
        self.assertIs(result.errors[0].exception_class, TypeError)
        self.assertRegex(result.errors[0].traceback, r"result\['rows'\]\[1\]: .*Return plain JSON")

    def test_the_signal_waits_for_a_step_that_outlasts_the_failure(self):
        seen = []

        def receive(task_result, **_):
            seen.append((task_result.attempts, task_result.errors[-1].exception_class))

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        for task in (shop.fail_first, shop.fail_first_async):
            for is_declined, expected in (True, (1, raftq.Final)), (False, (2, KeyError)):
                with self.subTest(task.name, is_declined=is_declined), shop.app.testing() as jobs:
                    seen.clear()
                    result = task.enqueue(is_declined)
                    jobs.run(check=False)
                    result.refresh()
                    self.assertEqual(seen, [expected])
                    self.assertEqual((result.attempts, result.errors[-1].exception_class), expected)

    def test_a_removed_option_fails_with_the_upgrade_step(self):
        backend = type(shop.fall_back.get_backend())
        with self.assertRaisesRegex(TypeError, "was removed.*delete the option"):
            backend("quiet", {"OPTIONS": {"warn_caught_steps": False}})

    def test_a_saved_failure_finishes_the_task_despite_its_retries(self):
        seen = []

        def receive(task_result, **_):
            seen.append((task_result.status, task_result.errors[-1].exception_class))

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        with shop.app.testing() as jobs:
            result = shop.fall_back.enqueue()
            jobs.run(check=False)
            result.refresh()
        self.assertEqual(seen, [("FAILED", ValueError)])
        self.assertIs(result.errors[-1].exception_class, ValueError)

    def test_a_sleep_does_not_finish_the_task(self):
        seen = []

        def receive(task_result, **_):
            seen.append((task_result.status, task_result.errors))

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        for task in (shop.nap, shop.nap_async):
            with self.subTest(task.name), shop.app.testing() as jobs:
                seen.clear()
                result = task.enqueue()
                jobs.run("1h")
                result.refresh()
                self.assertEqual((seen, result.status, result.errors), ([], "READY", []))
                jobs.run()
                self.assertEqual(seen, [("SUCCESSFUL", [])])
                self.assertEqual(finished(result).return_value, "rested")

    def test_a_failing_receiver_does_not_change_the_outcome(self):
        def receive(**_):
            raise KeyError

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        with shop.app.testing() as jobs, self.assertLogs("django.dispatch", "ERROR"):
            result = shop.divide.enqueue(4)
            jobs.run()
            self.assertEqual(finished(result).return_value, [4, 1])

    def test_a_job_of_release_0_3_0_runs_and_reads_back(self):
        job_id = submit_as_released(shop.describe, {"a": 5, "b": 6}, "monthly", task_positional="1")
        result = finished(shop.describe.get_result(job_id))
        self.assertEqual((result.args, result.kwargs), ([5], {"b": 6}))
        self.assertEqual(result.task.queue_name, "monthly")
        self.assertEqual(result.return_value, ["monthly", 1, *shop.summary(result)])

    def test_the_backport_gets_its_own_classes(self):
        require("django_tasks")
        backport = importlib.import_module("django_tasks")
        backend = backport.task_backends["default"]
        self.assertIs(backend.task_class, backport.base.Task)
        self.assertRaises(backport.exceptions.TaskResultDoesNotExist, backend.get_result, "0" * 32)
        declare = backport.task(queue_name="unlisted")
        self.assertRaises(backport.exceptions.InvalidTaskError, declare, connections_of)
