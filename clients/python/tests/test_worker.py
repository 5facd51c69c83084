"""What a worker tells its monitoring, and how it treats its processes."""

import asyncio
import contextlib
import json
import os
import signal
import socket
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import raftq
from raftq._meta import project_of
from raftq._running._worker import TaskWorker
from support import DEADLINE_S, Cluster, require, until

GREEN = """
from gevent import monkey
monkey.patch_all()
import raftq
app = raftq.App()
app.task(lambda: "green", name="colour")
"""

LATE = """
import asyncio, raftq, threading
task = raftq.App().task(lambda: None, name="late")

def submit():
    threading.main_thread().join()
    print(task.submit().status, asyncio.run(task.asubmit()).status)

threading.Thread(target=submit).start()
"""


class Case(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(self.cluster.close)
        self.app = raftq.App(self.cluster.addrs)
        self.client = self.cluster.enter_context(self.app.client)

    def submit(self, task, arguments=None, **options):
        payload = json.dumps(arguments).encode()
        job_id = self.client.submit(payload=payload, queue="tasks", meta={"task": task}, **options)
        return self.app.job(job_id.hex())

    def assert_fails(self, job, message):
        self.assertRaisesRegex(raftq.JobFailed, message, job.result, DEADLINE_S)

    def stop(self, worker):
        self.assertEqual(worker.stop(DEADLINE_S), 0)


class Monitored(Case):
    def start(self, *flags, **env):
        require("sentry_sdk", "opentelemetry.sdk")
        self.path = self.cluster.folder / "events"
        self.path.touch()
        env["EVENTS"] = str(self.path)
        return self.cluster.start_worker("worker", "monitored_tasks", *flags, **env)

    def events(self, kind):
        lines = self.path.read_text().rpartition("\n")[0].splitlines()
        return [event[1:] for event in map(json.loads, lines) if event[0] == kind]

    def test_every_failure_reaches_the_log_sentry_traces_and_hooks(self):
        worker = self.start()
        self.assert_fails(self.submit("divide", retries=1, backoff_ms=0), "ZeroDivisionError")
        self.assert_fails(self.submit("overrun", timeout_ms=100, kill_after_ms=60_000), "timed out")
        self.assert_fails(self.submit("crash"), "exited with code 3")
        self.assert_fails(self.submit("fail_in_process"), "KeyError")
        self.stop(worker)

        log = self.cluster.log("worker")
        self.assertRegex(log, "WARNING raftq: divide, .* attempt 1: ZeroDivisionError")
        self.assertRegex(log, "ERROR raftq: divide, .* attempt 2: ZeroDivisionError")
        self.assertEqual(log.count("timed out after 0.1 s\nTimeoutError"), 1, log)
        causes = ["ZeroDivision", "overrun timed out", "code 3", "KeyError: 'in a process'"]
        self.assertEqual(len(self.events("sentry")), len(causes), self.events("sentry"))
        for (event,), cause in zip(self.events("sentry"), causes):
            self.assertRegex(event, cause)
        spans = dict(self.events("span"))
        self.assertIn("ZeroDivisionError", spans["divide"])
        self.assertIn("timed out", spans["overrun"])
        self.assertIn("KeyError", spans["fail_in_process"])  # flushed when its process exited
        self.assertEqual(
            [f"{task} {status}" for task, status, _ in self.events("outcome")],
            ["divide retrying"]
            + [f"{task} failed" for task in ("divide", "overrun", "crash", "fail_in_process")],
        )

    def test_sentry_gets_one_event_without_credentials_although_it_reads_the_log(self):
        worker = self.start(SENTRY_LOGS="1")
        self.assert_fails(self.submit("divide"), "ZeroDivisionError")
        self.assert_fails(self.submit("leak", {"key": "hunter2"}), "502")
        self.stop(worker)
        _, (leak,) = self.events("sentry")
        self.assertIn("api_key=(hidden)", leak)
        self.assertNotIn("hunter2", leak + self.cluster.log("worker"))

    def test_sentry_gets_the_type_frames_and_user_of_every_kind_of_task(self):
        worker = self.start(SENTRY_LOGS="1")
        calls = [("page", "a"), ("page_async", "b"), ("page_in_process", "c")]
        calls.append(("page_in_process", None))  # in the same process
        for task, user in calls:
            self.assert_fails(self.submit(task, {"user": user or ""}), "ConnectionError")
        self.stop(worker)
        self.assertEqual(self.events("detail"), [["ConnectionError", "fetch", u] for _, u in calls])
        self.assertEqual(self.cluster.log("worker").count("ERROR raftq: page"), len(calls))

    def test_a_job_that_runs_out_of_delays_is_reported_as_failed(self):
        worker = self.start()
        job = self.submit("postpone", retries=1)
        self.assert_fails(job, "retry after 0 s; the job has used all of its 1000 delays")
        self.stop(worker)
        statuses = [status for _, status, _ in self.events("outcome")]
        self.assertEqual(statuses, ["retrying"] * 1001 + ["failed"])
        self.assertEqual(len(self.events("sentry")), 1)
        self.assertRegex(self.cluster.log("worker"), "ERROR raftq: postpone, .* attempt 1002")

    def test_sigterm_to_every_process_lets_a_process_task_finish(self):
        worker, release = self.start(), self.cluster.folder / "release"
        job = self.submit("pid", {"wait_for": str(release)})
        until(lambda: self.events("running"), "the task to start")
        ((child,),) = self.events("running")
        for pid in (child, worker.pid):
            os.kill(pid, signal.SIGTERM)
        release.touch()
        self.assertEqual((job.result(DEADLINE_S), worker.wait(DEADLINE_S)), (child, 0))
        self.assertEqual(self.events("stop"), [[child], [worker.pid]])

    def test_a_slow_import_uses_no_timeout_and_survives_a_cancellation(self):
        gate = self.cluster.folder / "gate"
        self.start(IMPORT_GATE=str(gate))
        until(lambda: self.events("importing"), "a process to start before any job")
        cancelled = self.submit("pid")
        self.assert_fails(self.submit("divide"), "ZeroDivision")  # It starts after the first job.
        cancelled.cancel()
        until(lambda: len(self.events("outcome")) == 2, "the cancellation")
        job = self.submit("pid", timeout_ms=2000, kill_after_ms=60_000)
        until(lambda: job.info().started_at, "the second job")
        until(lambda: time.time() > job.info().started_at.timestamp() + 2.5, "its timeout")
        gate.touch()
        self.assertEqual([[job.result(DEADLINE_S)]], self.events("importing"))

    def test_a_stopping_worker_requeues_the_jobs_that_wait_for_a_process(self):
        gate = self.cluster.folder / "gate"
        worker = self.start("--grace", "1h", IMPORT_GATE=str(gate))
        jobs = [self.submit("pid", at_most_once=each) for each in (False, True)]
        until(lambda: len(self.events("importing")) == 2, "a process for each job")
        self.stop(worker)  # The imports never finish, and the grace period does not end.
        self.start()
        for job in jobs:  # They have no retries.
            job.result(DEADLINE_S)

    def test_a_process_is_replaced_by_count_and_by_memory(self):
        options = {"max_jobs_per_process": 2, "max_process_memory": 200 << 20}
        self.start(OPTIONS=json.dumps(options))
        pids = [self.submit("pid", {"megabytes": m}).result(DEADLINE_S) for m in (0, 0, 200, 0)]
        self.assertEqual([pids.index(pid) for pid in pids], [0, 0, 2, 3])
        until(lambda: len(self.events("stop")) == 2, "both processes to exit normally")


class Stopping(Case):
    def test_a_job_whose_inputs_arrive_after_the_stop_is_requeued(self):
        calls, reading = [], threading.Barrier(5, timeout=DEADLINE_S)

        async def coroutine(value: int):
            calls.append(value)

        self.app.task(coroutine, name="coroutine")
        self.app.task(lambda value: calls.append(value), name="thread")
        self.app.task(lambda: 1, name="first")
        first = bytes.fromhex(self.submit("first").id)
        jobs = [
            self.client.submit(
                payload=b"null",
                queue="tasks",
                meta={"task": name, "task_input": "result"},
                after=[first],
                at_most_once=is_once,
            )
            for name in ("thread", "coroutine")
            for is_once in (False, True)
        ]
        self.cluster.enter_context(mock.patch("logging.basicConfig"))
        worker, inputs = TaskWorker(self.app, None, slots=4), raftq.Client.inputs

        def read_slowly(*args):
            reading.wait()
            until(lambda: worker._worker._stops, "the stop")
            return inputs(*args)

        with ThreadPoolExecutor() as pool, mock.patch.object(raftq.Client, "inputs", read_slowly):
            with contextlib.ExitStack() as stack:
                stack.callback(worker._worker.stop)
                pool.submit(worker.run)
                reading.wait()
        self.assertEqual(calls, [])
        worker = TaskWorker(self.app, None)
        with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(worker._worker.stop)
            pool.submit(worker.run)
            for job in jobs:  # They have no retries.
                self.app.job(job.hex()).result(DEADLINE_S)
        self.assertEqual(calls, [1] * 4)

    def test_a_job_that_waits_for_nothing_runs_once_it_has_a_thread(self):
        self.app.task(lambda: 1, name="plain")
        self.cluster.enter_context(mock.patch("logging.basicConfig"))
        job, worker = self.submit("plain"), TaskWorker(self.app, None, grace=DEADLINE_S)
        attempt = worker._attempt

        def stop_first(*args):
            worker._worker.stop()
            return attempt(*args)

        with mock.patch.object(worker, "_attempt", stop_first), ThreadPoolExecutor() as pool:
            pool.submit(worker.run).result()
        self.assertEqual(self.client.get(bytes.fromhex(job.id))["status"], "completed")


class Hangs(Case):
    def test_sys_exit_in_a_subtask_fails_only_its_job(self):
        self.cluster.start_worker("worker", "sample_tasks")
        self.assert_fails(self.submit("exit_in_subtask"), "SystemExit: 2")
        self.assertEqual(self.submit("negate", {"number": 1}).result(DEADLINE_S), -1)

    def test_a_worker_runs_and_stops_under_gevent(self):
        require("gevent")
        (self.cluster.folder / "green.py").write_text(GREEN)
        worker = self.cluster.start_worker("worker", "green", cwd=self.cluster.folder)
        self.assertEqual(self.submit("colour").result(DEADLINE_S), "green")
        self.stop(worker)

    def test_waiting_coroutines_do_not_wake_their_threads(self):
        worker = self.cluster.start_worker("worker", "sample_tasks", "--slots", "100")
        jobs = [self.submit("hang") for _ in range(100)]

        def switches():
            counts = {}
            for path in Path(f"/proc/{worker.pid}/task").iterdir():
                with contextlib.suppress(OSError):  # The thread has exited.
                    text = (path / "status").read_text().split("\nvoluntary_ctxt_switches:")[1]
                    counts[int(path.name)] = int(text.split()[0])
            return counts

        until(lambda: jobs[-1].status == "running" and len(switches()) > 100, "the jobs to start")
        before = switches()
        # The main thread wakes 20 times a second.
        until(lambda: switches()[worker.pid] > before[worker.pid] + 20, "a second to pass")
        woken = [count - before.get(thread, count) >= 10 for thread, count in switches().items()]
        self.assertLess(sum(woken), 50)


class Outages(Case):
    def closed_port(self):
        """Returns an address that refuses connections, and that no other process can take."""
        unused = self.cluster.enter_context(socket.socket())
        unused.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{unused.getsockname()[1]}"

    def test_a_worker_says_that_it_cannot_connect(self):
        address = self.closed_port()
        self.cluster.start_worker("worker", "sample_tasks", "--addrs", address)
        warning = f"WARNING raftq: worker worker cannot reach the cluster at {address}"
        until(lambda: warning in self.cluster.log("worker"), "the warning")

    def test_a_worker_names_the_results_that_it_could_not_report(self):
        worker = self.cluster.start_worker("worker", "sample_tasks", "--grace", "0")
        release = self.cluster.folder / "release"
        job = self.submit("wait_for", {"path": str(release)}, lease="10m")
        until(lambda: job.progress, "the task to start")
        self.cluster.kill(1)
        release.touch()
        until(lambda: "no heartbeat response" in self.cluster.log("worker"), "the outage")
        self.stop(worker)
        self.assertRegex(self.cluster.log("worker"), f"without having reported 1 .*{job.id}")

    def test_timeouts_count_from_the_call(self):
        app = raftq.App(self.closed_port(), timeout=1)
        task = app.task(lambda: None, name="task")

        async def call_all():
            calls = [task.asubmit() for _ in range(400)]
            calls += [app.job("1" * 32).ainfo() for _ in range(400)]
            return await asyncio.gather(*calls, return_exceptions=True)

        started = time.monotonic()
        errors = asyncio.run(call_all())
        self.assertLess(time.monotonic() - started, 15)  # One after the other, they take 45 s.
        self.assertEqual(
            {(error.name, error.unknown) for error in errors}, {("UNAVAILABLE", False)}
        )

        app = raftq.App(self.closed_port(), timeout=2 * DEADLINE_S)
        job = app.task(lambda: None, name="task").job("1" * 32)
        self.assertRaises(raftq.ResultTimeout, job.result, 0)
        self.assertRaises(raftq.ResultTimeout, asyncio.run, job.aresult(0))

    def test_concurrent_submits_get_their_own_ids_and_errors(self):
        self.client.change_queue("closed", "drain")
        task = self.app.task(lambda number: None, name="task")

        async def submit_all():
            queues = ["closed" if number % 100 == 7 else "open" for number in range(1000)]
            calls = [task.options(queue=q, unique=n // 2).asubmit(n) for n, q in enumerate(queues)]
            return await asyncio.gather(*calls, return_exceptions=True)

        jobs = asyncio.run(submit_all())
        refused = [n for n, job in enumerate(jobs) if isinstance(job, raftq.Refused)]
        self.assertEqual(refused, list(range(7, 1000, 100)))
        self.assertEqual(len({job.id for job in jobs if isinstance(job, raftq.JobHandle)}), 500)
        self.assertEqual(jobs[998].id, jobs[999].id)
        self.assertIn(jobs[998].info().arguments["number"], (998, 999))

    def test_the_advice_after_a_timeout_works(self):
        with self.assertRaises(raftq.ResultTimeout) as caught:
            self.submit("unserved").result(0)
        _python, *words = str(caught.exception).split("`")[1].split()
        self.assertIn("worker", self.cluster.run(sys.executable, *words))


class Submitter(Case):
    def test_a_thread_submits_after_the_main_thread_has_returned(self):
        self.assertEqual(self.cluster.run(sys.executable, "-c", LATE).split(), ["pending"] * 2)

    def test_errors_name_an_outage(self):
        self.cluster.kill(1)
        job = self.app.job("0" * 32)
        self.assertRaisesRegex(raftq.ResultTimeout, "cluster did not respond", job.result, 0)
        job = raftq.App(self.cluster.addrs, timeout=0.2).job(job.id)
        self.assertRaisesRegex(raftq.RaftqError, "cannot reach the cluster .*refused", job.info)


class Input(Case):
    def test_json_from_another_program_may_have_a_byte_order_mark(self):
        @self.app.task(queue="foreign", name="foreign")
        def foreign() -> int: ...

        @self.app.task(name="collect", retries=0)
        def collect(number: int) -> list[int]:
            job = raftq.current()
            child = job.call("child", foreign.prepare(), timeout="1h")
            return [number, child, job.wait_for("signal", int, timeout="1h")]

        flags = "--queue", "foreign", "--exec", "printf", "\ufeff2"
        self.cluster.start("foreign", *self.cluster.command("worker", *flags))
        self.assertEqual(foreign.submit().result(DEADLINE_S), 2)
        payload, options = '\ufeff{"number": 1}'.encode(), {"meta": {"task": "collect"}}
        direct = self.client.submit(payload=payload, queue="tasks", **options)
        chained = bytes.fromhex(foreign.prepare().then(collect).submit().id)
        self.cluster.enter_context(mock.patch("logging.basicConfig"))
        worker = TaskWorker(self.app, ["tasks"])
        with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(worker._worker.stop)
            pool.submit(worker.run)
            for job_id, number in (direct, 1), (chained, 2):
                self.client.send(job_id, "signal", "3")
                self.assertEqual(collect.job(job_id.hex()).result(DEADLINE_S), [number, 2, 3])

    def test_a_pyproject_file_may_have_a_byte_order_mark(self):
        text = '[project]\r\nname = "shop"\r\n'
        (self.cluster.folder / "pyproject.toml").write_text(text, "utf-8-sig")
        self.assertEqual(project_of(self.cluster.folder), "shop")

    def test_an_empty_filter_is_an_error(self):
        self.submit("plain")
        names = "status", "queue", "worker", "group", "tag", "text", "id_part", "cron"
        others = {"status": []}, {"batch": b""}, {"meta": {}}, {"meta": {"": ""}}
        for empty in [*({name: ""} for name in names), *others]:
            with self.subTest(empty), self.assertRaises((ValueError, raftq.Refused)):
                self.client.list(**empty)
        for action in self.client.cancel, self.client.retry, self.client.purge:
            self.assertEqual(action([]), {})
        self.assertEqual(len(self.client.list("pending")), 1)

    def test_an_empty_list_of_queues_is_an_error(self):
        self.app.task(lambda: 1, name="plain")
        self.assertRaisesRegex(ValueError, "`queues` is empty", TaskWorker, self.app, [])
