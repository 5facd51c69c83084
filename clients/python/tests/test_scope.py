"""Nothing outlives an attempt or passes to the next, and a deploy repeats no step."""

import json
import os
import signal
from unittest import mock

import raftq
import scope_tasks as tasks
from step_support import Case, words
from support import DEADLINE_S, Cluster, require, until

GREEN = """
from gevent import monkey
monkey.patch_all()
import raftq
app = raftq.App()

@app.task(process=True)
def colour(): return raftq.current().step("paint", lambda: "green")
"""


class Everywhere:
    def test_context_variables_start_empty(self):
        for task in tasks.LOGGING_IN:
            with self.subTest(task.name):
                results = [task.submit(name).result(DEADLINE_S) for name in ("ann", "bob")]
                self.assertEqual(results, [(None, 28)] * 2)

    def test_a_step_is_saved_although_its_sibling_fails(self):
        jobs = [(task, path := self.new_path(), task.submit(path)) for task in self.siblings]
        for task, path, job in jobs:
            with self.subTest(task.name):
                job.result(DEADLINE_S)
                self.assertEqual((words(path), job.info().attempt), (["paying", "paid"], 2))

    def test_a_timeout_ends_a_step_that_waits_for_a_thread(self):
        for task in tasks.TIMING_OUT:
            with self.subTest(task.name):
                self.assertEqual(task.submit().result(DEADLINE_S), ["inside", "outside"])

    def test_a_final_error_wins_although_a_sibling_has_failed_first(self):
        for task in tasks.DECLINED:
            with self.subTest(task.name):
                self.assertRaisesRegex(
                    raftq.JobFailed, "declined", (job := task.submit()).result, DEADLINE_S
                )
                self.assertEqual(job.info().attempt, 1)

    def test_a_step_that_is_stopped_late_prevents_no_retry(self):
        for task in tasks.STOPPED_LATE:
            with self.subTest(task.name):
                self.assertRaisesRegex(
                    raftq.JobFailed, "OSError", (job := task.submit()).result, DEADLINE_S
                )
                self.assertEqual(job.info().attempt, 2)

    def test_a_step_is_cancelled_after_kill_after(self):
        self.addCleanup(setattr, raftq._scope, "UNWIND_S", raftq._scope.UNWIND_S)
        for task in tasks.LEAVING:
            with self.subTest(task.name):
                task.submit(path := self.new_path()).result(DEADLINE_S)
                self.assertEqual(words(path), ["unwound"])

    def test_saved_steps_return_in_the_order_of_their_saves(self):
        for task in tasks.RACING:
            with self.subTest(task.name):
                self.assertEqual(task.submit().result(DEADLINE_S), ["fast", "slow", "1 first"])


class InMemory(Everywhere, Case):
    siblings = tasks.FAILING_SIBLINGS[::2]

    def setUp(self):
        testing = tasks.app.testing()
        testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)


class ClusterCase(Case):
    @classmethod
    def setUpClass(cls):
        cluster = cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cluster.close)
        cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))
        cluster.enter_context(mock.patch.object(tasks.app, "_cluster", None))
        cluster.callback(tasks.app.client.close)

    def start(self, kinds, *expected, **options):
        """Submits a job of each task, and waits for their first effects."""
        paths = [self.new_path() for _ in kinds]
        jobs = [task.options(**options).submit(path) for task, path in zip(kinds, paths)]
        until(lambda: all(words(path) == list(expected) for path in paths), "the jobs to start")
        return list(zip(kinds, paths, jobs))


def release(path):
    """Lets the thread of `has_two_effects` return, after its step was cancelled."""
    until(path.with_suffix(".ended").exists, "the cancellation")
    path.with_suffix(".go").touch()


class InCluster(Everywhere, ClusterCase):
    siblings = tasks.FAILING_SIBLINGS

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster.start_worker("worker", "scope_tasks")

    def test_a_step_that_outlasts_the_timeout_is_saved_unless_it_asked(self):
        cases = [(task, asks, self.new_path()) for task in tasks.OUTLASTING for asks in (0, 1)]
        jobs = [task.submit(path, bool(asks)) for task, asks, path in cases]
        for (task, asks, path), job in zip(cases, jobs):
            with self.subTest(task.name, asks=asks):
                job.result(DEADLINE_S)
                self.assertGreater(job.info().attempt, 1)
                self.assertEqual(words(path), ["called"] * (2 if asks else 1))

    def test_every_kind_of_task_cleans_up(self):
        for task, path, job in self.start(tasks.CLEANING, "started"):
            job.cancel()
            until(lambda path=path: "cleaned" in words(path), f"{task.name} to clean up")

    def test_a_cancelled_job_does_not_continue_its_step(self):
        for task, path, job in self.start(tasks.TWO_EFFECTS, "first"):
            with self.subTest(task.name):
                job.cancel()
                release(path)
                until(lambda path=path: len(words(path)) > 1, "the step to end")
                self.assertEqual(words(path), ["first", "cancelled"])

    def test_an_interrupted_save_returns_its_value_to_the_next_call(self):
        started = self.start(tasks.INTERRUPTING, "working")
        node = self.cluster.nodes[1]
        node.send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, node.pid, os.WSTOPPED | os.WNOWAIT)
            for _, path, _ in started:
                path.with_suffix(".frozen").touch()
            until(lambda: all("interrupted" in words(it[1]) for it in started), "the timeouts")
        finally:
            node.send_signal(signal.SIGCONT)
        for task, path, job in started:
            with self.subTest(task.name):
                self.assertEqual(job.result(DEADLINE_S), "value")
                self.assertEqual(words(path), ["working", "interrupted"])

    def test_a_thread_cannot_write_to_the_next_job_of_its_process(self):
        jobs = []
        until(lambda: jobs.append(tasks.writes_late.submit()) or jobs[-1].result() > 1, "a reuse")
        self.assertEqual((jobs[-1].info().logs, jobs[-1].progress), ("", None))

    def test_a_failed_task_frees_its_variables(self):
        for task in tasks.HOARDING:
            with self.subTest(task.name):
                for _ in range(3):
                    self.assertRaises(raftq.JobFailed, task.submit(True).result, DEADLINE_S)
                self.assertEqual(task.submit(False).result(DEADLINE_S), 0)


class Workers(ClusterCase):
    def worker(self, name, *flags, **env):
        worker = self.cluster.start_worker(name, "scope_tasks", "--slots=16", *flags, **env)
        self.addCleanup(worker.stop, DEADLINE_S)
        return worker

    def test_a_stopping_worker_ends_attempts_between_steps(self):
        old = self.worker("old", "--grace=1m")
        started = self.start(tasks.RESUMING, "0", "1")
        ((_, last_path, last_job),) = self.start(tasks.RESUMING[:1], "0", "1", at_most_once=True)
        self.deploy(old, [last_path, *(path for _, path, _ in started)])
        self.assertEqual((last_job.status, words(last_path)), ("completed", ["0", "1", "2"]))
        for task, path, job in started:
            self.assertEqual((job.status, words(path)), ("pending", ["0", "1"]), task.name)
        self.worker("new", "--slots=1")
        for task, path, job in started:
            job.result(DEADLINE_S)
            self.assertEqual((job.info().attempt, words(path)), (1, ["0", "1", "2"]), task.name)

    def deploy(self, old, paths):
        """Stops a worker, and then lets its jobs reach their next step."""
        ((_, witness, _),) = self.start([tasks.notices_the_stop], "started")
        old.terminate()
        until(lambda: "ended" in words(witness), "the worker to stop")
        for path in paths:
            path.with_suffix(".go").touch()
        self.assertEqual(old.wait(DEADLINE_S), 0)

    def test_a_step_that_waits_for_a_thread_is_saved_after_the_grace(self):
        old = self.worker("hasty", "--grace=0")
        started = self.start(tasks.TWO_EFFECTS, "first")
        old.terminate()
        for _, path, _ in started:
            release(path)
        self.assertEqual(old.wait(DEADLINE_S), 0)
        for task, path, job in started:
            self.addCleanup(job.cancel)
            saved = [each.name for each in job.checkpoints()]
            self.assertEqual((words(path), saved), (["first", "second"], ["work"]), task.name)

    def test_a_deploy_runs_no_error_handling(self):
        old = self.worker("refunding", "--grace=1m")
        started = self.start(tasks.REFUNDING, "0", "1")
        self.deploy(old, [path for _, path, _ in started])
        for task, path, job in started:
            with self.subTest(task.name):
                self.assertEqual((job.status, words(path)), ("pending", ["0", "1"]))
                job.cancel()
        self.assertNotIn("Traceback", old.log())

    def test_a_job_with_an_interruption_limit_continues_in_the_grace(self):
        old, path = self.worker("limited", "--grace=1m"), self.new_path()
        payload, meta = json.dumps({"path": str(path)}).encode(), {"task": "in_steps"}
        options = {"interruptions": 0, "lease": "5m", "meta": meta}
        job_id = tasks.app.client.submit(payload=payload, queue="tasks", **options)
        until(lambda: words(path) == ["0", "1"], "the job to start")
        self.deploy(old, [path])
        status = tasks.app.job(job_id.hex()).status
        self.assertEqual((status, words(path)), ("completed", ["0", "1", "2"]))

    def test_jobs_wait_while_their_process_cannot_start(self):
        outage = self.new_path()
        outage.touch()
        self.worker("outage", OUTAGE=str(outage))
        task = tasks.LOGGING_IN[1]
        job, once = task.submit("ann"), task.options(at_most_once=True).submit("bob")
        until(lambda: job.info().error, "the first attempt")
        self.assertIn("ConnectionError: the database is restarting", job.info().error)
        until(lambda: once.id in self.cluster.log("outage"), "the other job's first try")
        outage.unlink()
        self.assertEqual([each.result(DEADLINE_S) for each in (job, once)], [(None, 28)] * 2)

    def test_a_process_task_runs_under_gevent(self):
        require("gevent")
        (self.cluster.folder / "green.py").write_text(GREEN)
        worker = self.cluster.start_worker("green", "green", cwd=self.cluster.folder)
        job_id = tasks.app.client.submit(payload=b"{}", queue="tasks", meta={"task": "colour"})
        self.addCleanup(worker.stop, DEADLINE_S)
        self.assertEqual(tasks.app.job(job_id.hex()).result(DEADLINE_S), "green")
