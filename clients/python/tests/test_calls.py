"""What Python adds to child jobs, in the test queue and in a cluster."""

import asyncio
import contextlib
import contextvars
import os
import pickle
import threading
import unittest
from unittest import mock

import calling_tasks as tasks
import raftq
from raftq._memory_jobs import MemoryStore
from step_support import Case, words
from support import DEADLINE_S, Cluster, until

MISUSES = [
    "inside a step",
    "used twice",
    *tasks.CHANGES,
    "job_id",
    "unique key",
    "without then",
    "or on_failure",
    "one task.prepare",
    "expected a list",
    "over 1000 children",
    "exceed the limit",
    "another App",
    "invalid name",
    "invalid duration",
]


def child_of(job, name):
    return tasks.app.job(next(it.value["child"] for it in job.checkpoints() if it.name == name))


def repair(path):
    path.with_name("repaired").touch()


class Everywhere:
    def fails(self, job, text):
        self.assertRaisesRegex(raftq.JobFailed, text, job.result, DEADLINE_S)

    def reach(self, job, name):
        until(lambda: self.run_due() or job.info().waiting_for == name, f"a wait for {name}")

    def test_results_have_their_type_and_order_and_each_child_runs_once(self):
        for task in tasks.SHIPPING:
            job = task.submit(path := self.new_path(), [7, 5, 6])
            self.assertEqual([it.number for it in job.result(DEADLINE_S)], [1, 7, 5, 6])
            self.assertEqual(sorted(words(path)), ["1", "5", "6", "7"])
            first, rest = job.checkpoints()
            self.assertEqual((list(first.value), rest.value["count"]), (["child"], 3))
            self.assertEqual(job.workflow().counts, raftq.StatusCounts(completed=6))

    def test_empty_list_and_nested_calls(self):
        empty = tasks.squares.submit(0)
        self.assertEqual((empty.result(DEADLINE_S), empty.info().attempt), ([], 1))
        self.assertEqual(tasks.nests.submit(3).result(DEADLINE_S), 3)

    def test_1000_children_take_two_attempts(self):
        job = tasks.squares.submit(1000)
        self.assertEqual(job.result(10 * DEADLINE_S), [number**2 for number in range(1000)])
        self.assertEqual(job.info().attempt, 2)

    def test_repair_reruns_only_the_failed_elements(self):
        for task in tasks.SHIPPING:
            job = task.options(retries=3).submit(path := self.new_path(), [5, -6, 7])
            self.fails(job, "ChildFailed")
            failure = f"child {child_of(job, 'rest').id} failed: 1 failed of 3 .*out of ink"
            self.assertRegex(job.info().error, failure)
            self.assertTrue(job.retry())
            self.fails(job, failure)
            repair(path)
            self.assertEqual(job.retry_workflow(), 3)
            self.assertEqual([it.number for it in job.result(DEADLINE_S)], [1, 5, -6, 7])
            self.assertEqual(sorted(words(path)), ["-6", "-6", "1", "5", "7"])

    def test_restart_has_new_children_and_leaves_the_old(self):
        job = tasks.WAITING[0].submit(path := self.new_path(), -1, "0s", "1h")
        self.fails(job, "out of ink")
        old = child_of(job, "label")
        repair(path)
        self.assertEqual(job.retry_workflow(restart=True), 1)
        self.assertEqual(job.result(DEADLINE_S), -1)
        self.assertEqual((old.status, words(path)), ("failed", ["-1", "-1"]))

    def test_repair_skips_a_child_whose_fallback_has_run(self):
        job = tasks.falls_back.submit(path := self.new_path(), True)
        self.fails(job, "a later step")
        repair(path)
        self.assertEqual(job.retry_workflow(), 1)
        child, status, error = job.result(DEADLINE_S)
        self.assertEqual((child, status), (child_of(job, "label").id, "failed"))
        self.assertEqual(error, "ValueError: out of ink " + "é" * 116)
        self.assertEqual((job.retry_workflow(), words(path)), (0, ["-1", "fallback"]))

    def test_signal_does_not_end_a_call_and_cancelling_its_child_does(self):
        for task in tasks.WAITING:
            job = task.submit(self.new_path(), 1, "1d", "2d")
            self.reach(job, "label")
            job.send("label", 1)
            self.run_due()
            self.assertEqual((job.info().waiting_for, job.info().attempt), ("label", 2))
            child_of(job, "label").cancel()
            self.fails(job, f"child {child_of(job, 'label').id} was cancelled")

    def test_early_signal_is_not_the_record_of_a_call(self):
        for task in tasks.WAITING:
            job = task.options(delay="1d").submit(self.new_path(), 4, "0s", "1h")
            job.send("label", 1)
            self.start_now(job)
            self.assertEqual(job.result(DEADLINE_S), 4)

    def test_child_outlives_a_timeout_and_a_retry_gets_its_result(self):
        job = tasks.WAITING[0].submit(path := self.new_path(), 4, "1d", "0s")
        self.fails(job, "WaitTimeout: child .* did not end in time")
        self.start_now(child := child_of(job, "label"))
        child.result(DEADLINE_S)
        job.retry()
        self.assertEqual((job.result(DEADLINE_S), words(path)), (4, ["4"]))

    def test_only_a_workflow_cancel_reaches_the_child(self):
        job = tasks.WAITING[0].submit(self.new_path(), 4, "1d", "2d")
        self.reach(job, "label")
        job.cancel()
        self.assertEqual(child_of(job, "label").status, "pending")
        self.assertEqual((job.cancel_workflow(), child_of(job, "label").status), (1, "cancelled"))

    def test_misuse_is_final_submits_nothing_and_allows_no_fallback(self):
        for task in tasks.IGNORING:
            cases = [(case, {"retries": 3}) for case in MISUSES]
            cases += [("at_most_once", {"at_most_once": True}), ("ZeroDivisionError", {})]
            for case, options in cases:
                with self.subTest(task=task.name, case=case):
                    job = task.options(**options).submit(path := self.new_path(), case)
                    self.fails(job, case)
                    self.assertEqual((job.workflow().counts.total, words(path)), (1, []))
                    self.assertEqual(job.info().attempt, 1 + (case in tasks.CHANGES))

    def test_call_beside_a_call_or_a_sleep_is_final(self):
        for with_call in True, False:
            job = tasks.races.submit(self.new_path(), with_call)
            self.fails(job, "'a' and 'b' at the same time")
            self.assertNotIn("b", [it.name for it in job.checkpoints()])
            self.assertLessEqual(job.workflow().counts.total, 1 + with_call)

    def test_result_of_a_megabyte_is_replayed(self):
        job = tasks.measures.submit(1_000_000)
        self.reach(job, "nap")
        job.send("nap")
        self.assertEqual(job.result(DEADLINE_S), 1_000_000)


class InMemory(Everywhere, Case):
    def setUp(self):
        testing = tasks.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def run_due(self):
        self.jobs.run(0, check=False)

    def start_now(self, _job):
        self.jobs.run("1d", check=False)

    def test_submitted_lists_the_elements_without_their_array(self):
        tasks.squares.submit(2).result()
        listed = [(it.task, it.meta.get("index")) for it in self.jobs.submitted]
        self.assertEqual(listed, [("squares", None), ("square", "0"), ("square", "1")])

    def test_array_is_cancelled_and_retried_with_its_elements(self):
        job = tasks.squares.submit(2)
        with mock.patch.dict(tasks.square._options, delay_ms=1000):
            self.run_due()
        self.assertTrue((array := child_of(job, "all")).cancel())
        self.fails(job, "was cancelled")
        self.assertTrue(array.retry() and job.retry())
        self.assertEqual(job.result(), [0, 1])

    def test_child_that_is_retried_before_its_parent_reads_it_keeps_the_deadline(self):
        job = tasks.WAITING[0].submit(self.new_path(), 1, "1d", "1h")
        self.jobs.run("10m")
        self.assertTrue(child_of(job, "label").cancel() and child_of(job, "label").retry())
        self.assertRaisesRegex(raftq.JobFailed, "WaitTimeout", job.result)
        self.assertEqual(self.jobs.elapsed, 3600)


class InCluster(Everywhere, Case):
    @classmethod
    def setUpClass(cls):
        cluster = cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cluster.close)
        token = cluster.token("submitter", "tasks", "unserved")
        tokens = {"RAFTQ_TOKEN": cluster.token("worker", "tasks"), "SUBMITTER_TOKEN": token}
        cluster.start_worker("worker", "calling_tasks", "--queue", "tasks", **tokens)
        environment = {**cluster.env, "RAFTQ_TOKEN": token}
        cluster.enter_context(mock.patch.dict(os.environ, environment, clear=True))
        cluster.callback(tasks.app.client.close)

    def run_due(self):
        pass

    def start_now(self, job):
        self.cluster.cli("run-now", job.id)

    def test_purged_child_runs_again_only_after_a_restart(self):
        for task in tasks.WAITING:
            job = task.options(retries=3).submit(path := self.new_path(), -1, "0s", "1h")
            self.fails(job, "out of ink")
            self.cluster.cli("dead", "purge", child_of(job, "label").id)
            repair(path)
            for _ in range(2):
                job.retry()
                self.fails(job, "^job [0-9a-f]+ failed: job .* was purged.*dead retry --restart")
            self.assertEqual(words(path), ["-1"])
            job.retry(restart=True)
            self.assertEqual(job.result(DEADLINE_S), -1)

    def test_rejected_submit_fails_the_attempt_and_keeps_its_id(self):
        self.cluster.cli("queue", "drain", "unserved")
        job = tasks.calls_elsewhere.options(retries=1).submit(path := self.new_path())
        self.fails(job, "cannot submit the call 'away'")
        self.assertEqual((job.info().attempt, words(path)), (2, []))
        child = child_of(job, "away")
        self.cluster.cli("queue", "resume", "unserved")
        job.retry()
        self.reach(job, "away")
        self.assertEqual(child.status, "pending")

    def test_rejected_child_opens_no_wait_and_seals_the_attempt(self):
        store = mock.Mock(is_new=True)
        job = raftq.Context(raftq.new_job_id().hex(), "task", "tasks", _store=store)
        refusal = raftq.Refused("no", raftq.FAILED_PRECONDITION, "FAILED_PRECONDITION")
        with mock.patch.object(raftq.Client, "submit_batch", side_effect=refusal):
            with self.assertRaisesRegex(raftq.Refused, "call 'a'.*no"):
                job.call("a", tasks.square.prepare(1), timeout=1)
        store.wait.assert_not_called()
        self.assertRaises(raftq.Suspended, job.step, "b", self.fail)


class Faults(unittest.TestCase):
    """Each test has a parent that runs a fallback after any error."""

    def setUp(self):
        self.app, self.effects = raftq.App(), []
        self.child = self.app.task(self.runs)
        testing = self.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def runs(self, number: int) -> int:
        self.effects.append(number)
        return number

    def submit(self, body=None, **options):
        def call(job):
            return job.call("a", self.child.prepare(job.attempt), timeout=60)

        def parent():
            try:
                return (body or call)(raftq.current())
            except Exception:
                raftq.current().step("fallback", self.effects.append, "fallback")

        return self.app.task(parent, name=f"parent{len(self.app.tasks)}", **options).submit()

    @contextlib.contextmanager
    def failing_once(self, owner, name, error, is_applied=False):
        original, errors = getattr(owner, name), [error]

        def fail(*args):
            if errors and is_applied:
                original(*args)
            if errors:
                raise errors.pop()
            return original(*args)

        with mock.patch.object(owner, name, fail):
            yield
        self.assertEqual(errors, [])

    def test_attempt_that_fails_before_or_after_the_submit_leaves_one_child(self):
        for is_applied, number in (False, 2), (True, 1):
            self.effects.clear()
            with self.failing_once(self.jobs, "submit_children", OSError(), is_applied):
                self.assertEqual(self.submit(retries=1).result(), number)
            self.assertEqual(self.effects, [number])

    def test_outage_uses_no_retry(self):
        outage = raftq.RaftqError("no leader", raftq.UNAVAILABLE, unknown=True)
        for name in "submit_children", "get_all":
            with self.failing_once(self.jobs, name, outage, True), mock.patch("raftq.log"):
                self.assertEqual(self.submit().result(), 1)
        self.assertEqual(self.effects, [1, 1])

    def test_existing_id_counts_as_submitted(self):
        exists = raftq.Refused("another job has this id", raftq.ALREADY_EXISTS)
        with self.failing_once(self.jobs, "submit_children", exists, True):
            self.assertEqual(self.submit().result(), 1)

    def test_call_with_a_record_never_submits(self):
        job = self.submit(lambda job: job.call("a", self.child.prepare(1), timeout=0))
        with mock.patch.object(self.jobs, "submit_children", wraps=self.jobs.submit_children) as it:
            with self.failing_once(MemoryStore, "write", raftq.Final("full"), True):
                self.assertRaisesRegex(raftq.JobFailed, "full", job.result)
            job.retry()
            with mock.patch.object(self, "effects", None):  # The fallback fails after the timeout.
                self.assertRaisesRegex(raftq.JobFailed, "AttributeError", job.result)
            self.jobs.run()
            job.retry(redo="a")
            self.assertEqual((job.result(), it.call_count), (1, 1))

    def test_unreadable_records_fail_the_attempt(self):
        def body(job):
            error = raftq.Refused("denied", raftq.PERMISSION_DENIED)
            with mock.patch.object(job._store, "read", side_effect=error):
                job.call("a", self.child.prepare(1), timeout=60)

        job = self.submit(body)
        self.assertRaisesRegex(raftq.JobFailed, "denied", job.result)
        self.assertEqual((self.effects, len(self.jobs.submitted)), ([1], 2))

    def test_unusable_result_is_final_and_allows_no_fallback(self):
        done = {"status": "completed", "stdout": b"1"}
        for text, result in [
            ("purged.*dead retry --restart", raftq.Refused("no such job", raftq.NOT_FOUND)),
            ("purged.*dead retry --restart", {**done, "status": "pending"}),
            ("truncated.*keep-output", {**done, "output_cut": True}),
            ("does not match its type", {**done, "stdout": b'"one"'}),
            ("does not match its type", {**done, "stdout": b"\xff"}),
        ]:
            job, results = self.submit(retries=3), mock.MagicMock()
            results.__getitem__.return_value = result
            with mock.patch.object(self.jobs, "get_all", return_value=results):
                self.assertRaisesRegex(raftq.JobFailed, text, job.result)
            self.assertEqual((job.info().attempt, self.effects.pop(), self.effects), (2, 1, []))

    def test_wait_does_not_replay_a_call(self):
        def body(job):
            if job.attempt < 3:
                job.call("a", self.child.prepare(1), timeout=60)
                job.sleep("nap", 1)
            job.wait_for("a", timeout=60)

        self.assertRaisesRegex(raftq.JobFailed, "both a call and a wait", self.submit(body).result)

    def test_submit_hook_runs_once_where_the_call_is_made(self):
        tenant, local, seen = contextvars.ContextVar("tenant"), threading.local(), []

        def body(job):
            tenant.set("ada")
            local.name = "shop"
            return job.call_all("a", self.child.map([1, 2]), timeout=60)

        job = self.submit(body)

        @self.app.around_submit
        def hook(submission):
            submission.meta["tenant"] = f"{tenant.get()} {local.name}"
            yield
            seen.append(submission.task)

        self.assertEqual((job.result(), seen), ([1, 2], ["runs"]))
        self.assertEqual([it.meta["tenant"] for it in self.jobs.submitted[1:]], ["ada shop"] * 2)

    def test_call_that_is_cancelled_before_it_begins_can_be_repeated(self):
        @self.app.task
        async def parent():
            job = raftq.current()
            call = asyncio.ensure_future(job.acall("a", self.child.prepare(1), timeout=60))
            await asyncio.sleep(0)
            if call.cancel():
                await asyncio.wait([call])
            return await job.acall("a", self.child.prepare(2), timeout=60)

        self.assertEqual((parent.submit().result(), self.effects), (2, [2]))

    def test_task_that_is_called_as_a_function_submits_nothing(self):
        with self.assertRaisesRegex(raftq.Final, "called as a function"), tasks.app.testing() as it:
            tasks.squares(2)
        self.assertEqual(it.submitted, [])

    def test_failure_is_final_and_can_be_pickled(self):
        failure = pickle.loads(pickle.dumps(raftq.ChildFailed("ab", "cancelled", "why")))
        self.assertIsInstance(failure, raftq.Final)
        self.assertEqual(str(failure), "child ab was cancelled: why")
