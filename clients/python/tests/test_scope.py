"""Nothing outlives an attempt or passes to the next, and a deploy changes no result."""

import contextvars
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

    def test_only_process_tasks_inherit_what_their_process_has_set_up(self):
        for task in tasks.PRICING:
            with self.subTest(task.name):
                expected = ("north", "2.67") if task._in_process else (None, "2.66")
                for _ in range(3):
                    self.assertEqual(task.submit().result(DEADLINE_S), expected)

    def test_the_thread_of_a_cancelled_step_is_awaited_but_not_saved(self):
        jobs = [(path := self.new_path(), task.submit(path)) for task in tasks.CANCELLING]
        for path, job in jobs:
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["paying", "paid"] * 2)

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
        self.addCleanup(setattr, raftq._job._scope, "UNWIND_S", raftq._job._scope.UNWIND_S)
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
        testing, variables = tasks.app.testing(), contextvars.Context()
        variables.run(tasks.set_up)
        variables.run(testing.__enter__)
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
        self.addCleanup(lambda: [job.cancel() for job in jobs])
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

    def test_a_step_that_returns_after_the_timeout_is_not_saved(self):
        options = {"timeout": "1s", "retries": 10}  # A stall can time out any attempt.
        jobs = [task.options(**options).submit(self.new_path()) for task in tasks.SCANNING]
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["whole"] * len(jobs))

    def test_a_task_that_has_returned_does_not_time_out(self):
        options = {"timeout": "500ms", "retries": 5}  # A stall can time out any attempt.
        jobs = [task.options(**options).submit(self.new_path(), 0.6) for task in tasks.HEDGING]
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["done"] * 2)

    def test_the_last_progress_before_a_timeout_is_sent(self):
        for task in tasks.PROGRESSING:
            with self.subTest(task.name):
                job = task.options(timeout="700ms").submit(path := self.new_path())
                self.assertRaises(raftq.JobFailed, job.result, DEADLINE_S)
                if words(path):  # A stall can time out the attempt before its reports.
                    self.assertEqual(job.progress.percent, 60)

    def test_every_kind_of_task_cleans_up(self):
        for task, path, job in self.start(tasks.CLEANING, "started"):
            job.cancel()
            until(lambda path=path: "cleaned" in words(path), f"{task.name} to clean up")

    def test_an_abort_does_not_also_cancel_the_cleanup(self):
        for task in tasks.MEETING_THE_ABORT:
            for call in "start", "return", "cursor":
                with self.subTest(task.name, call=call):
                    path = self.new_path()
                    job = task.options(timeout="200ms").submit(path, call)
                    self.assertRaises(raftq.JobFailed, job.result, DEADLINE_S)
                    # A stall can time out the attempt before it has started.
                    self.assertIn(words(path), (["started", "cleaned"], ["cleaned"], []))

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

    def stop(self, worker):
        """Returns once a worker has received SIGTERM."""
        ((_, witness, _),) = self.start([tasks.notices_the_stop], "started", at_most_once=True)
        worker.terminate()
        until(lambda: "ended" in words(witness), "the worker to stop")

    def finish(self, worker, started):
        """Lets the running steps return, and waits for a stopping worker."""
        for _, path, _ in started:
            path.with_suffix(".go").touch()
        self.assertEqual(worker.wait(DEADLINE_S), 0)

    def test_jobs_finish_undisturbed_within_the_grace(self):
        old = self.worker("patient", "--grace=5m")
        started = self.start([*tasks.TRANSACTING, *tasks.RESUMING[::2], *tasks.LOOPING], "0", "1")
        self.stop(old)
        self.finish(old, started)
        for task, path, job in started:
            self.assertEqual((job.status, words(path)), ("completed", ["0", "1", "2"]), task.name)
        self.assertEqual([job.result() for _, _, job in started[:2]], [[0, 1, 2]] * 2)

    def test_after_the_grace_only_running_and_nested_steps_finish(self):
        old = self.worker("old", "--grace=0")
        started = self.start([*tasks.RESUMING, *tasks.REFUNDING], "0", "1", kill_after="5m")
        between_steps = self.start(tasks.CLEANING[:2], "started", kill_after="5m")
        old.terminate()
        for _, path, job in between_steps:
            until(lambda path=path: "cleaned" in words(path), "the abort")
            job.cancel()
        for _, path, _ in started[len(tasks.RESUMING) :]:
            path.with_suffix(".early").touch()
            until(path.with_suffix(".waiting").exists, "the sibling of a running step")
        self.finish(old, started)
        for task, path, job in started:
            self.assertEqual((job.status, words(path)), ("pending", ["0", "1"]), task.name)
            self.assertNotIn("after", [each.name for each in job.checkpoints()])
        self.assertNotRegex(self.cluster.log("old"), r"(?m)^\S+(CancelledError|AttemptEnded)")
        self.worker("new", "--slots=1")
        for task, path, job in started:
            job.result(DEADLINE_S)
            self.assertEqual((job.info().attempt, words(path)), (1, ["0", "1", "2"]), task.name)

    def test_a_result_counts_unless_the_shutdown_has_caused_it(self):
        old = self.worker("results", "--grace=0")
        returned = self.start(tasks.HEDGING, "left", kill_after="5m", at_most_once=True)
        held = self.start(tasks.GIVING_UP, "started", kill_after="5m")
        old.terminate()
        until(lambda: all(job.status != "running" for _, _, job in held), "the aborts")
        self.finish(old, returned)
        statuses = [job.status for _, _, job in returned + held]
        self.assertEqual(statuses, ["completed"] * 2 + ["pending"] * 2)

    def test_a_long_step_is_aborted_after_half_of_kill_after_and_then_has_all_of_it(self):
        old = self.worker("hasty", "--grace=0")
        started = self.start(tasks.SCANNING, "scanning", kill_after="2s")
        ((_, path, _),) = self.start([tasks.never_returns], "started", kill_after="2s")
        # This job keeps the worker alive, so that a stall cannot prevent the notes.
        keeper = self.start(tasks.RESUMING[:1], "0", "1", kill_after="5m")
        old.terminate()
        until(lambda: len(words(path)) == 3, "the abort")
        self.finish(old, keeper)
        aborted, reported = map(float, words(path)[1:])
        self.assertGreaterEqual(aborted, 1)
        self.assertGreaterEqual(reported, 3)
        self.assertAlmostEqual(reported - aborted, 2, delta=0.5)
        for task, _, job in started:
            self.assertEqual((job.status, job.checkpoints()), ("pending", []), task.name)

    def test_no_step_delays_a_limited_job_or_a_second_signal(self):
        old, path = self.worker("limited", "--grace=0"), self.new_path()
        payload, meta = json.dumps({"path": str(path)}).encode(), {"task": "scans"}
        options = {"interruptions": 0, "lease": "5m", "kill_after_ms": 300_000, "meta": meta}
        tasks.app.client.submit(payload=payload, queue="tasks", **options)
        once = self.start(tasks.SCANNING[:2], "scanning", kill_after="5m", at_most_once=True)
        ((_, ordinary, _),) = self.start([tasks.never_returns], "started", kill_after="5m")
        until(path.exists, "the job to start")
        old.terminate()
        paths = [path, *(each[1] for each in once)]
        until(lambda: all("cleaned" in words(each) for each in paths), "the aborts")
        self.assertEqual(words(ordinary), ["started"])
        # The worker takes two signals in quick succession for one.
        until(lambda: old.terminate() or old.poll() is not None, "the worker to exit")

    def test_an_abort_ends_the_wait_for_a_save(self):
        old, node = self.worker("cut-off", "--grace=1s"), self.cluster.nodes[1]
        options = {"kill_after": "5m", "at_most_once": True}
        paths = [each[1] for each in self.start(tasks.SAVING_IN_AN_OUTAGE, "working", **options)]
        node.send_signal(signal.SIGSTOP)
        self.addCleanup(node.send_signal, signal.SIGCONT)
        os.waitid(os.P_PID, node.pid, os.WSTOPPED | os.WNOWAIT)
        for path in paths:
            path.with_suffix(".frozen").touch()
        old.terminate()
        until(lambda: all("cleaned" in words(path) for path in paths), "the cleanup")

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
