"""Failure handlers, independent steps, defaults and hooks, in memory and in a cluster."""

import asyncio
import os
import pickle
import sys
import unittest
from datetime import timedelta
from unittest import mock

import raftq
import workflow_tasks as tasks
from support import DEADLINE_S, Cluster


class InMemory(unittest.TestCase):
    def setUp(self):
        testing = tasks.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def handled(self, step):
        """Returns the workflow's job, and the result of its failure handler."""
        handler = tasks.report.options(job_id=raftq.new_job_id().hex()).prepare("failed")
        job = step.on_failure(handler).submit()
        return job, tasks.app.job(handler._job["job_id"].hex()).result(DEADLINE_S)

    def test_a_failure_handler_runs_only_after_a_failure(self):
        job, report = self.handled(tasks.invert.prepare(2).then(tasks.invert))
        self.assertEqual((job.result(DEADLINE_S), report), (2, None))
        for count in (1, 70):
            fan_in = tasks.invert.map([*[1] * count, 0]).then(tasks.total).then(tasks.invert)
            job, report = self.handled(fan_in)
            self.assertRegex(report, "^failed: ZeroDivisionError")
            with self.assertRaisesRegex(raftq.JobFailed, "because .* ZeroDivisionError") as caught:
                job.result(DEADLINE_S)
            self.assertIn(
                "return 1 / number", pickle.loads(pickle.dumps(caught.exception)).cause.logs
            )
            self.assertRaisesRegex(raftq.JobFailed, "ZeroDivision", asyncio.run, job.aresult())

    def test_a_prepared_step_waits_but_ignores_the_result(self):
        last = tasks.invert.prepare(4)
        for first in (tasks.invert.prepare, lambda n: tasks.invert.map([1, n])):
            self.assertEqual(first(2).then(last).submit().result(DEADLINE_S), 0.25)
            self.assertRaises(raftq.JobFailed, first(0).then(last).submit().result, DEADLINE_S)
        self.assertRaisesRegex(TypeError, "one task.prepare", last.then, last.then(last))

    def with_id(self, task):
        return task.options(job_id=raftq.new_job_id().hex())

    def test_a_step_with_an_id_runs_once_in_a_workflow_of_any_size(self):
        for count in (2, 70):
            shared = tasks.invert.prepare(4).then(self.with_id(tasks.invert))
            branches = [shared.then(tasks.invert) for _ in range(count)]
            job = raftq.gather(shared, *branches).then(tasks.total).submit()
            self.assertEqual(job.result(DEADLINE_S), 4 + count / 4)
            self.assertEqual(job.workflow().counts.completed, count + 3)

    def test_a_prepared_job_runs_once_within_a_submit(self):
        for count in (2, 70):
            shared = tasks.invert.prepare(4).then(tasks.invert)
            branches = [shared.then(tasks.invert) for _ in range(count)]
            workflow = raftq.gather(*branches, shared).then(tasks.total)
            jobs = [workflow.submit(), workflow.submit()]
            self.assertEqual([job.result(DEADLINE_S) for job in jobs], [4 + count / 4] * 2)
            size = count + 3 + (count > 64)  # A large fan-in needs a relay.
            self.assertEqual([job.workflow().counts.completed for job in jobs], [size] * 2)

    def test_two_fan_ins_share_their_inputs(self):
        for count in (2, 70):
            both = raftq.gather(*map(tasks.token.prepare, range(count)))
            first, second = raftq.gather(*(both.then(tasks.echo) for _ in "ab")).submit()
            self.assertEqual(first.result(DEADLINE_S), second.result(DEADLINE_S))
            self.assertEqual(len(set(first.result())), count)

    def test_a_shared_job_has_each_failure_handler_once(self):
        shared, handler = tasks.invert.prepare(0), self.with_id(tasks.report).prepare("failed")
        branches = [shared.on_failure(handler).then(tasks.invert) for _ in range(2)]
        raftq.gather(*branches, shared).submit()
        report = tasks.app.job(handler._job["job_id"].hex()).result(DEADLINE_S)
        self.assertRegex(report, "^failed: ZeroDivisionError")

    def test_listing_a_prepared_job_twice_is_an_error(self):
        one, handler = tasks.invert.prepare(1), tasks.report.prepare("failed")
        for steps in (
            [one] * 2,
            [one] * 70,
            [one.then(tasks.invert)] * 2,
            [one, one.on_failure(handler)],
            [one.then(handler), one.then(handler)],
        ):
            for workflow in raftq.gather(*steps), raftq.gather(*steps).then(tasks.total):
                self.assertRaisesRegex(ValueError, "listed twice.*call prepare", workflow.submit)

    def test_a_prepared_job_runs_again_after_another_job(self):
        token = tasks.token.prepare(0)
        jobs = raftq.gather(token, token.then(token), token.then(token).then(token)).submit()
        self.assertEqual(len(set(jobs.result(DEADLINE_S))), 3)

    def test_a_call_runs_a_prepared_job_for_each_item(self):
        self.assertEqual(len(set(tasks.three_tokens.submit().result(DEADLINE_S))), 3)

    def test_a_shared_step_can_join_a_large_fan_in_after_another_branch(self):
        shared = self.with_id(tasks.invert).prepare(4)
        members = [*map(tasks.invert.prepare, [1] * 70), shared]
        jobs = raftq.gather(shared.then(tasks.invert), raftq.gather(*members).then(tasks.total))
        self.assertEqual(jobs.submit().result(DEADLINE_S), [4, 70.25])

    def test_shared_steps_keep_a_workflow_small(self):
        step = self.with_id(tasks.invert).prepare(1).on_failure(tasks.report.prepare("failed"))
        for _ in range(10):
            pair = raftq.gather(step.then(tasks.invert), step.then(tasks.invert))
            step = pair.then(self.with_id(tasks.total))
        job = step.submit()
        job.result(DEADLINE_S)
        self.assertEqual(sum(stage.counts.completed for stage in job.workflow().stages), 32)

    def test_a_handler_reads_the_error_of_a_shared_step(self):
        shared = self.with_id(tasks.invert).prepare(0)
        handler = self.with_id(tasks.report).prepare("failed")
        raftq.gather(shared, shared.then(tasks.invert).on_failure(handler)).submit()
        report = tasks.app.job(handler._job["job_id"].hex()).result(DEADLINE_S)
        self.assertRegex(report, "^failed: ZeroDivisionError")

    def test_a_fan_in_over_given_ids_can_be_repeated(self):
        for count in (64, 65):
            members = [self.with_id(tasks.invert).prepare(1) for _ in range(count)]
            for _ in range(2):
                job = raftq.gather(*members).then(tasks.total).submit()
                self.assertEqual(job.result(DEADLINE_S), count)

    def test_a_shared_step_can_be_listed_anywhere_and_repeatedly(self):
        for count in (3, 65):
            numbers = [2**-power for power in range(count)]
            steps = [self.with_id(tasks.invert).prepare(1 / number) for number in numbers]
            late = steps[0].then(self.with_id(tasks.invert))
            lists = [late, *steps, steps[1]], steps[::-1]
            workflow = raftq.gather(*(raftq.gather(*each).then(tasks.echo) for each in lists))
            for _ in range(2):
                results = workflow.submit().result(DEADLINE_S)
                self.assertEqual(results, [[1, *numbers, 0.5], numbers[::-1]])

    def test_different_steps_cannot_have_the_same_id(self):
        task = self.with_id(tasks.invert)
        other_inputs = raftq.gather(*(tasks.invert.prepare(1).then(task) for _ in range(2)))
        for steps in task.map([1, 2]), task.prepare(1).then(task), other_inputs:
            self.assertRaisesRegex(ValueError, "same id", steps.submit)

    def test_a_chain_can_exceed_the_recursion_limit(self):
        step = tasks.invert.options(delay="1h").prepare(1)
        for _ in range(1200):
            step = step.then(tasks.invert)
        self.assertEqual(step.submit().status, "pending")

    def test_a_job_shows_its_arguments_and_times_but_no_internal_metadata(self):
        job = tasks.invert.options(delay=timedelta(seconds=-1)).submit(2)
        job.result(DEADLINE_S)
        info = job.info()
        self.assertEqual((info.arguments, info.meta), ({"number": 2}, {"task": "invert"}))
        self.assertTrue(info.submitted_at <= info.started_at <= info.finished_at)

    def test_large_baggage_does_not_fail_the_submit(self):
        def inject(submission):
            submission.meta.update(traceparent="00-1", baggage="b" * 2300)
            yield

        self.addCleanup(tasks.app._submit_hooks._hooks.clear)
        tasks.app.around_submit(inject)
        with mock.patch.dict(raftq._warned, clear=True), self.assertLogs("raftq") as logs:
            job = tasks.invert.submit(1)
        self.assertEqual(job.info().meta, {"task": "invert", "traceparent": "00-1"})
        self.assertIn("without baggage", logs.output[0])


class InCluster(InMemory):
    @classmethod
    def setUpClass(cls):
        cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cluster.close)
        cluster.cli("cluster", "limits", "--lease", "5m")  # A starved worker keeps its attempts.
        cluster.start_worker("worker", "workflow_tasks", RAFTQ_TOKEN=cluster.token("worker"))
        environment = {**cluster.env, "RAFTQ_TOKEN": cluster.token("submitter", "tasks")}
        cluster.enter_context(mock.patch.dict(os.environ, environment, clear=True))
        cluster.callback(tasks.app.client.close)

    def setUp(self):
        pass


class Declarations(unittest.TestCase):
    def outcomes(self, app, step):
        seen = []
        app.after_run(lambda job, outcome: seen.append((job.arguments, outcome)))
        with app.testing() as jobs:
            step.submit()
            jobs.run(check=False)
        app._after_hooks.clear()
        return seen

    def test_defaults_retry_on_and_the_hook_after_each_attempt(self):
        app = raftq.App(defaults={"retries": 1, "retry_on": OSError})

        @app.task
        def run(error: str) -> int:
            if error:
                raise {"os": OSError, "key": KeyError}[error]()
            return 7

        for error, expected in [
            ("", [("completed", 7, None)]),
            ("os", [("retrying", None, "OSError"), ("failed", None, "OSError")]),
            ("key", [("failed", None, "KeyError")]),
        ]:
            expected = [({"error": error}, raftq.AttemptOutcome(*each)) for each in expected]
            self.assertEqual(self.outcomes(app, run.prepare(error)), expected)
        once = app.task(run.function, name="once", at_most_once=True)
        self.assertEqual(len(self.outcomes(app, once.prepare("os"))), 1)
        self.assertRaisesRegex(TypeError, "unknown option", raftq.App, defaults={"name": "a"})

    def test_progress_is_limited_instead_of_failing_the_job(self):
        app = raftq.App()
        task = app.task(lambda text: raftq.current().progress(float(text)), name="report")
        with app.testing():
            for text, percent in [("100.00000000000001", 100), ("nan", 0), ("-1", 0), ("inf", 100)]:
                job = task.submit(text)
                job.result()
                self.assertEqual(job.progress.percent, percent)

    @unittest.skipIf(sys.version_info < (3, 11), "TaskGroup needs Python 3.11")
    def test_a_task_group_does_not_hide_its_exception(self):
        app = raftq.App()

        async def refuse():
            raise raftq.Final("no such address")

        @app.task(retries=3)
        async def run() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(refuse())

        ((_, outcome),) = self.outcomes(app, run.prepare())
        self.assertEqual((outcome.status, outcome.error), ("failed", "no such address"))
