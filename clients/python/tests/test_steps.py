"""Steps and cursors, in memory and in a cluster."""

import asyncio
import signal
import threading
from datetime import timedelta
from unittest import mock
from uuid import UUID

import raftq
import step_tasks as tasks
from raftq._cluster._checkpoints import ClusterStore
from step_support import Case, ClusterCase, MemoryCase, words
from support import DEADLINE_S, until

RESULTS = {
    "longest name": 0,
    "largest value": 65534,
    "tuple": "[1, 2]",
    "partial": "2026-01-02",
    "error": "second",
}
ERRORS = {
    "twice": "^the name 'a' is used twice",
    "long name": "^invalid name 'é+a'",
    "control": r"^invalid name 'a\\n'",
    "large value": "^cursor 'a' has a value of 65537 bytes",
    "most bytes": "^cannot save .last., because a job may have at most 1048576 bytes",
    "no hint": "^cannot save step 'a': value: date is not JSON",
    "bad hint": "^invalid type of step 'a'",
    "wrong type": "^cannot save step 'a': value: expected int, got str",
    "coroutine": "^step 'a' is async",
    "other kind": "^'a' was saved as a step",
    "other type": "^the saved value of step 'a' does not match its type",
}


class Everywhere:
    def failure(self, job):
        with self.assertRaises(raftq.JobFailed) as caught:
            job.result(DEADLINE_S)
        return caught.exception

    def test_progress_is_kept_and_restores_the_retries(self):
        for task in tasks.RESUMING:
            with self.subTest(task.name):
                path = self.new_path()
                job = task.submit(path, 3)
                self.assertEqual(job.result(DEADLINE_S), 4)
                self.assertEqual(words(path), ["0", "1", "2", "3"])
                outcomes = words(path.with_suffix(".outcomes"))
                self.assertEqual(outcomes, [*["retrying"] * 3, "completed"])
                step, cursor, *_, last = asyncio.run(job.acheckpoints())
                self.assertEqual((step.name, step.kind, step.attempt), ("0", "step", 1))
                self.assertEqual(step.value, {"day": "2026-01-02", "cents": [1, 2]})
                self.assertEqual((cursor.value, cursor.duration), ("2026-01-04", None))
                self.assertEqual((last.name, last.attempt), ("3", 4))
                self.assertTrue(step.saved_at <= last.saved_at and step.duration >= timedelta())

    def test_a_manual_retry_keeps_the_steps_unless_it_restarts(self):
        for task in tasks.STALLING:
            with self.subTest(task.name):
                path = self.new_path()
                job = task.submit(path)
                self.failure(job)
                self.assertTrue(job.retry())
                self.failure(job)
                self.assertEqual(words(path), ["once"])
                self.assertTrue(asyncio.run(job.aretry(restart=True)))
                self.failure(job)
                self.assertEqual(words(path), ["once", "once"])
                # An unchanged cursor restores no retry.
                self.assertEqual(words(path.with_suffix(".outcomes")), ["retrying", "failed"] * 3)

    def test_the_log_names_the_failed_step(self):
        for task in tasks.FAILING_IN_STEP:
            with self.subTest(task.name):
                self.assertIn('raftq: step "parse" failed\n', self.failure(task.submit()).logs)

    def test_a_counted_delay_uses_up_a_retry(self):
        for task in tasks.DELIVERING:
            for retries, progresses, attempts in (5, False, 6), (0, False, 1), (5, True, 8):
                with self.subTest(task.name, retries=retries, progresses=progresses):
                    job = task.options(retries=retries).submit(path := self.new_path(), progresses)
                    error = self.failure(job).error
                    self.assertEqual(error, "retry after 0.001 s: 502; the job has no retry left")
                    outcomes = words(path.with_suffix(".outcomes"))
                    self.assertEqual(outcomes, ["retrying"] * (attempts - 1) + ["failed"])

    def test_counted_delays_and_errors_share_the_retries(self):
        for task in tasks.MIXING:
            with self.subTest(task.name):
                self.failure(task.submit(path := self.new_path()))
                self.assertEqual(words(path), list("333210"))
                outcomes = words(path.with_suffix(".outcomes"))
                self.assertEqual(outcomes, ["retrying"] * 5 + ["failed"])

    def test_parallel_steps_run_once(self):
        for task in tasks.PARALLEL:
            with self.subTest(task.name):
                path = self.new_path()
                self.assertEqual(task.submit(path).result(DEADLINE_S), [n * n for n in range(8)])
                self.assertEqual(sorted(words(path)), list("01234567"))

    def test_names_and_values_are_checked(self):
        for task in tasks.RUNNING_CASES:
            for name, expected in RESULTS.items():
                with self.subTest(task.name, case=name):
                    self.assertEqual(task.submit(name).result(DEADLINE_S), expected)
            for name, expected in ERRORS.items():
                with self.subTest(task.name, case=name):
                    job = task.submit(name)
                    self.assertRegex(self.failure(job).error, expected)
                    self.assertEqual(job.info().attempt, 2 if name.startswith("other") else 1)

    def test_a_job_has_at_most_1000_checkpoints(self):
        job = tasks.RUNNING_CASES[0].submit("most steps")
        self.assertRegex(self.failure(job).error, "^cannot save .last.* at most 1000 steps")
        self.assertEqual(len(job.checkpoints()), 1000)


class InMemory(Everywhere, MemoryCase):
    def run_task(self, function):
        app = raftq.App()
        with app.testing() as jobs:
            job = app.task(function, name="task").submit()
            jobs.run(check=False)
            return job.info(), job.checkpoints()

    def test_a_direct_call_runs_every_step(self):
        path = self.new_path()
        self.assertEqual([tasks.RESUMING[0](path, 0) for _ in range(2)], [1, 1])
        self.assertEqual(words(path), ["0", "0"])

    def test_a_cursor_has_its_hint_or_plain_json(self):
        def task():
            ids = raftq.current().cursor("ids", [], hint=list[UUID])
            ids.save((UUID(int=1),))
            assert ids.value == [UUID(int=1)]
            raftq.current().cursor("page", None).save("next")

        info, saved = self.run_task(task)
        self.assertEqual(info.status, "completed")
        self.assertEqual([each.value for each in saved], [[str(UUID(int=1))], "next"])

    def test_progress_restores_the_delays(self):
        def task():
            job = raftq.current()
            job.cursor("count", 0).save(job.attempt)
            if job.attempt < 1003:
                raise raftq.RetryAfter(1)

        info, _ = self.run_task(task)
        self.assertEqual((info.status, info.attempt), ("completed", 1003))

    def test_no_step_starts_after_its_task_has_returned(self):
        contexts = []
        self.run_task(lambda: contexts.append(raftq.current()))
        self.assertRaises(raftq.AttemptEnded, contexts[0].step, "late", self.fail)

    def test_a_cancelled_attempt_neither_saves_nor_starts_a_step(self):
        path = self.new_path()
        job = tasks.PAUSING[0].submit(path)

        def cancel():
            until(lambda: words(path), "the step")
            job.cancel()
            path.with_suffix(".go").touch()

        threading.Thread(target=cancel).start()
        self.assertRaises(raftq.JobCancelled, job.result)
        self.assertEqual((words(path), job.checkpoints()), (["first", "saving", "ended"], []))


class OnSlowLink(Case):
    def test_a_read_gets_the_time_that_its_response_needs(self):
        def call(_kind, _body, timeout, one_try):
            self.assertLess(client.call.call_count, 10)
            if min(timeout, one_try) < 40:
                raise raftq.RaftqError("timed out", raftq.UNAVAILABLE, "UNAVAILABLE")
            return {"checkpoints": [{"name": "saved"}]}

        client = mock.Mock(**{"call.side_effect": call})
        job = mock.Mock(id=bytes(16), **{"cancelled.return_value": False})
        self.assertEqual(ClusterStore(client, job).read(), [{"name": "saved"}])


class InCluster(Everywhere, ClusterCase):
    def paused(self, task):
        path = self.new_path()
        job = task.submit(path)
        until(lambda: words(path), "the step")
        return path, job

    def test_a_crashed_process_resumes(self):
        path = self.new_path()
        self.assertEqual(tasks.crash.submit(path).result(DEADLINE_S), 4)
        self.assertEqual(words(path), ["0", "1", "2"])
        self.assertEqual(words(path.with_suffix(".outcomes")), [*["retrying"] * 3, "completed"])

    def test_a_cancelled_attempt_neither_saves_nor_starts_a_step(self):
        for task in tasks.PAUSING:
            path, job = self.paused(task)
            job.cancel()
            path.with_suffix(".go").touch()
            outcomes = path.with_suffix(".outcomes")
            until(lambda outcomes=outcomes: words(outcomes), "the end of the attempt")
            self.assertEqual((words(outcomes), job.checkpoints()), (["interrupted"], []))
            self.assertNotIn("second", words(path))

    def test_a_save_waits_for_the_cluster(self):
        paused = [self.paused(task) for task in (*tasks.PAUSING, tasks.apause)]
        self.cluster.kill(1)
        try:
            for path, _ in paused:
                path.with_suffix(".go").touch()
            until(lambda: "is waiting for the cluster" in self.cluster.log("worker"), "a warning")
            until(lambda: all(words(path) == ["first", "saving"] for path, _ in paused), "saves")
        finally:
            self.cluster.start_node(1)
        for path, job in paused:
            self.assertEqual(job.result(DEADLINE_S), 1)
            self.assertEqual(words(path), ["first", "saving", "second"])

    def test_a_stopping_worker_saves_a_cursor_but_not_an_interrupted_step(self):
        worker = self.cluster.start_worker("other", "step_tasks", "--tag=other", "--grace=1ms")
        path, job = self.paused(tasks.wind_down)
        worker.send_signal(signal.SIGTERM)
        worker.wait(DEADLINE_S)
        self.assertEqual([(each.name, each.value) for each in job.checkpoints()], [("rows", 7)])
        self.assertEqual(words(path), ["first"])
