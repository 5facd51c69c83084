"""Reading, retrying and cancelling a workflow, in memory and in a cluster."""

import asyncio
from unittest import mock

import raftq
import step_tasks as tasks
from raftq import StatusCounts
from step_support import ClusterCase, MemoryCase
from support import DEADLINE_S, until


class Everywhere:
    def settled(self, job):
        """Returns the cause of a workflow's failure, once all of its jobs have finished."""

        def is_finished():
            self.run_jobs()
            counts = job.workflow().counts
            return counts.pending + counts.running == 0

        until(is_finished, "the workflow to finish")
        with mock.patch("raftq._tasks._handles.CAUSE_SEARCH_S", DEADLINE_S):
            with self.assertRaises(raftq.JobFailed) as caught:
                job.result(DEADLINE_S)
        return caught.exception.cause

    def test_a_failed_workflow_shows_its_cause_and_is_repaired(self):
        for count in (3, 70):  # prerequisites, and a batch
            gate = self.new_path()
            checks = tasks.check.map(range(1, count + 1), gate)
            job = checks.then(tasks.total).then(tasks.double).submit()
            cause = self.settled(job)
            workflow = asyncio.run(job.aworkflow())
            self.assertEqual(workflow.counts, StatusCounts(completed=count - 1, failed=3))
            first = raftq.WorkflowFailure(cause.job_id, "check", "failed", "no such address")
            self.assertEqual((workflow.first_failure, cause.error), (first, first.error))
            self.assertEqual(
                [(it.name, it.depth, it.counts.total, it.after) for it in workflow.stages],
                [("check", 0, count, []), ("total", 1, 1, [0]), ("double", 2, 1, [1])],
            )
            self.assertEqual(workflow.stages[0].job_id, cause.job_id)
            self.assertEqual(asyncio.run(tasks.app.job(cause.job_id).aretry_workflow()), 3)
            self.settled(job)
            gate.touch()
            self.assertRaisesRegex(raftq.Refused, "use retry_workflow", job.retry)
            self.assertEqual(job.retry_workflow(), 3)
            self.assertEqual(job.result(DEADLINE_S), count * (count + 1))
            self.assertEqual((job.retry(), job.retry_workflow()), (False, 0))
            self.assertIsNone(job.workflow().first_failure)

    def test_a_large_fan_in_is_retried_and_restarted(self):
        gate = self.new_path()
        job = tasks.check.map(range(70), gate).then(tasks.total).submit()
        self.settled(job)
        gate.touch()
        self.assertRaisesRegex(raftq.Refused, "use retry_workflow", job.retry)
        self.assertEqual(job.retry_workflow(), 3)
        self.assertEqual(self.settled(job).error, "closed")  # Its step has saved that.
        self.assertEqual(job.retry_workflow(restart=True), 2)
        self.assertEqual(job.result(DEADLINE_S), sum(range(70)))

    def test_more_jobs_than_fit_into_one_request(self):
        step = tasks.check.prepare(1, self.new_path())
        for _ in range(1100):
            step = step.then(tasks.double)
        job = step.submit()
        backend = tasks.app._backend()
        with mock.patch.object(backend, "get", wraps=backend.get) as get:
            self.assertEqual(self.settled(job).error, "no such address")
        self.assertLess(get.call_count, 20)
        self.assertEqual(job.workflow().omitted_stages, 601)
        self.assertEqual(job.retry_workflow(restart=True), 1101)

        job = tasks.double.options(delay="1h").map(range(1100)).then(tasks.total).submit()
        self.assertEqual(asyncio.run(job.acancel_workflow()), 1101)
        self.assertEqual(job.workflow().counts, StatusCounts(cancelled=1101))
        self.assertEqual(job.retry_workflow(), 1101)
        self.assertEqual(job.workflow().counts, StatusCounts(pending=1101))
        self.assertEqual((job.cancel_workflow(), job.cancel_workflow()), (1101, 0))

    def test_a_held_unique_key_is_reported(self):
        step = tasks.double.options(delay="1h", unique="key").prepare(1)
        job = step.then(tasks.double).submit()
        first = tasks.app.job(job.workflow().stages[0].job_id)
        job.cancel_workflow()
        self.addCleanup(step.submit().cancel)
        self.assertRaisesRegex(raftq.Refused, "key", first.retry)
        text = f"1 of 2 jobs, but not job {first.id}"
        self.assertRaisesRegex(raftq.Refused, text, job.retry_workflow)

    def test_a_handle_of_another_task_changes_nothing(self):
        job = tasks.double.options(delay="1h").submit(1)
        wrong = tasks.total.job(job.id)
        for name in ("retry", "checkpoints", "workflow", "retry_workflow", "cancel_workflow"):
            self.assertRaisesRegex(raftq.Refused, "not a job of task", getattr(wrong, name))
        self.assertEqual(job.status, "pending")


class InMemory(Everywhere, MemoryCase):
    def run_jobs(self):
        self.jobs.run(1, check=False)


class InCluster(Everywhere, ClusterCase):
    def run_jobs(self):
        pass
