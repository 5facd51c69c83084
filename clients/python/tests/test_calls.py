"""What Python adds to child jobs, in the test queue and in a cluster."""

import asyncio
import contextlib
import contextvars
import functools
import os
import pickle
import socket
import threading
import time
import unittest
from unittest import mock

import calling_tasks as tasks
import raftq
from raftq._core._base import _CALL, _CALLS, _READ_CALLS, PREAMBLE, WELCOME
from raftq._core._connection import Connection
from raftq._core._frames import encode_frame
from raftq._memory_store import MemoryStore
from raftq._running._worker import TaskWorker
from step_support import Case, words
from support import DEADLINE_S, Cluster, until

try:
    import pydantic
except ImportError:
    pydantic = None

MISUSES = [
    "inside a step",
    "used twice",
    *tasks.CHANGES,
    "job_id",
    "unique=None",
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


def line_of(job, depth):
    """Returns the descendants of `descends`, down to its array."""
    return [job := child_of(job, "down") for _ in range(depth + 1)]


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
            self.assertEqual(job.retry_workflow(), 1)
            self.assertEqual([it.number for it in job.result(DEADLINE_S)], [1, 5, -6, 7])
            self.assertEqual(sorted(words(path)), ["-6", "-6", "-6", "1", "5", "7"])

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

    def test_timeout_cancels_a_queued_child_and_a_retry_revives_it(self):
        job = tasks.WAITING[0].submit(path := self.new_path(), 4, "1d", "1s")
        self.fails(job, "WaitTimeout: child .* did not end in time")
        child = child_of(job, "label")
        self.assertEqual((child.status, words(path)), ("cancelled", []))
        self.assertRaisesRegex(raftq.Refused, "its call has ended", child.retry)
        self.assertEqual(child.status, "cancelled")
        with self.parents_paused():
            job.retry()
            until(lambda: child.status == "pending", "the child's retry")

    def test_cancel_reaches_all_descendants_and_a_retry_revives_them(self):
        job = tasks.descends.submit(path := self.new_path(), 2, 6, "1d")
        until(lambda: self.run_due() or job.workflow().counts.completed, "the first leaf")
        half = raftq.Progress(50, "1 of 2 children have finished")
        until(lambda: line_of(job, 1)[-1].progress == half, "the progress of the leaves")
        self.assertTrue(job.cancel())
        cancelled = raftq.StatusCounts(completed=1, cancelled=5)
        until(lambda: job.workflow().counts == cancelled, "the cascade")
        self.assertTrue(job.retry())
        until(lambda: not job.workflow().counts.cancelled, "the revival")
        self.start_now(tasks.app.job(job.workflow().stages[0].job_id), line_of(job, 2)[-1])
        job.result(DEADLINE_S)
        self.assertEqual(words(path), ["5", "6"])

    def test_error_ends_with_the_innermost_cause_and_only_the_root_can_be_retried(self):
        job = tasks.descends.submit(path := self.new_path(), 4, -1)
        self.fails(job, "ChildFailed")
        leaf = job.workflow().stages[0].job_id
        self.assertRegex(job.info().error, f"job {leaf}: ValueError: out of ink é+$")
        repair(path)
        for each in tasks.app.job(leaf), *line_of(job, 4):
            self.assertRaisesRegex(raftq.Refused, "its call has ended", each.retry)
        self.assertEqual(tasks.app.job(leaf).retry_workflow(), 1)
        job.result(DEADLINE_S)
        self.assertEqual(sorted(words(path)), ["-1", "-1", "5"])

    def test_redo_reopens_a_handled_call_and_retries_its_child(self):
        job = tasks.falls_back.submit(path := self.new_path(), True)
        self.fails(job, "a later step")
        self.assertRaisesRegex(raftq.Refused, "redo.*label", child_of(job, "label").retry)
        repair(path)
        self.assertEqual(job.retry_workflow(redo="label"), 1)
        self.assertEqual((job.result(DEADLINE_S), words(path)), ([], ["-1", "fallback", "-1"]))

    def test_redo_reaches_the_child_of_an_ended_call(self):
        job = tasks.delegates.submit(path := self.new_path())
        self.fails(job, "a later step")
        repair(path)
        self.assertEqual(job.retry_workflow(redo="label"), 1)
        self.assertEqual((job.result(DEADLINE_S), words(path)), ([], ["-1", "fallback", "-1"]))

    def test_results_follow_a_list_that_changes_its_order(self):
        for task in tasks.ROTATING:
            job = task.submit([2, 3, 2, 5])
            self.assertEqual(job.result(DEADLINE_S), [[2, 4], [2, 4], [3, 9], [5, 25]])
            self.assertEqual(job.workflow().counts, raftq.StatusCounts(completed=7))

    def test_changed_list_is_final_and_names_the_first_difference(self):
        for attempt in 2, 3:  # The second reads the outcome, and the third replays it.
            job = tasks.changes.submit(path := self.new_path(), attempt)
            self.fails(job, "child at index 1 of the call .all. was not in its first attempt")
            self.assertEqual((job.info().attempt, words(path)), (attempt, []))

    def test_fresh_id_as_an_argument_is_final(self):
        self.fails(tasks.passes_fresh_id.submit(), "has other arguments.*in a step")

    def test_settled_results_have_each_childs_own_failure(self):
        for task in tasks.SETTLING:
            job = task.submit(path := self.new_path(), [5, -6, 7])
            first, (child, *failure), last = job.result(DEADLINE_S)
            self.assertEqual((first, failure, last), (5, ["failed", "ValueError: out of ink"], 7))
            self.assertEqual(tasks.app.job(child).info().arguments["number"], -6)
            self.assertEqual(sorted(words(path)), ["-6", "5", "7"])

    def test_settled_call_returns_a_cancel_and_raises_a_timeout(self):
        job = tasks.settles_late.submit(self.new_path(), "2d")
        self.reach(job, "all")
        child_of(job, "all").cancel()
        self.assertEqual(job.result(DEADLINE_S)[0][1], "cancelled")
        self.fails(tasks.settles_late.submit(self.new_path(), "0s"), "WaitTimeout")

    def test_results_can_exceed_a_page(self):
        sizes = [900_000, 1, 900_001, 900_002, 900_003, 900_004, 2]
        for task in tasks.PAGING:
            self.assertEqual(task.submit(sizes).result(DEADLINE_S), [3, *sizes, 4])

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

    def start_now(self, *_jobs):
        self.jobs.run("1d", check=False)

    def parents_paused(self):
        return contextlib.nullcontext()

    def test_calls_nest_up_to_the_limit(self):
        self.assertEqual(tasks.nests.submit(999).result(), 999)
        self.fails(tasks.nests.submit(1000), "nest at most 1000 levels deep")

    def test_child_that_is_due_at_the_deadline_does_not_start(self):
        with mock.patch.dict(tasks.render._options, priority=9):
            job = tasks.WAITING[0].submit(path := self.new_path(), 4, "1s", "1s")
            self.fails(job, "WaitTimeout")
        self.assertEqual(words(path), [])

    def test_retry_gives_an_unread_call_a_new_deadline(self):
        job = tasks.WAITING[0].submit(self.new_path(), 4, "90m", "1h")
        self.jobs.run("50m")
        self.assertTrue(job.cancel() and job.retry())
        self.assertEqual(job.result(), 4)

    def test_submitted_lists_the_elements_without_their_array(self):
        tasks.squares.submit(2).result()
        listed = [(it.task, it.meta.get("index")) for it in self.jobs.submitted]
        self.assertEqual(listed, [("squares", None), ("square", "0"), ("square", "1")])

    def test_array_is_cancelled_and_revived_with_its_elements(self):
        job = tasks.squares.submit(2)
        with mock.patch.dict(tasks.square._options, delay_ms=1000):
            self.run_due()
        self.assertTrue((array := child_of(job, "all")).cancel())
        self.fails(job, "was cancelled")
        self.assertRaisesRegex(raftq.Refused, "its call has ended", array.retry)
        self.assertTrue(job.retry())
        self.assertEqual(job.result(), [0, 1])

    def test_child_that_is_retried_before_its_parent_reads_it_keeps_the_deadline(self):
        job = tasks.WAITING[0].submit(self.new_path(), 1, "1d", "1h")
        self.jobs.run("10m")
        self.assertTrue(child_of(job, "label").cancel() and child_of(job, "label").retry())
        self.assertRaisesRegex(raftq.JobFailed, "WaitTimeout", job.result)
        self.assertEqual(self.jobs.elapsed, 3600)


class ClusterCase(Case):
    """The worker has only a worker's token."""

    @classmethod
    def setUpClass(cls):
        cluster = cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cluster.close)
        cls.token = cluster.token("submitter")
        worker_token = cluster.token("worker", "tasks", "unserved", "hoarded")
        flags = "--queue", "tasks", "--slots", "8"
        cluster.start_worker("worker", "calling_tasks", *flags, RAFTQ_TOKEN=worker_token)
        environment = {**cluster.env, "RAFTQ_TOKEN": cls.token}
        cluster.enter_context(mock.patch.dict(os.environ, environment, clear=True))
        tasks.app._cluster = None
        cluster.callback(tasks.app.client.close)

    def start_worker(self, name, *queues, **env):
        flags = [word for queue in queues for word in ("--queue", queue)]
        env = {"RAFTQ_TOKEN": self.cluster.cli("token", "add", name, "--role", "worker"), **env}
        worker = self.cluster.start_worker(name, "calling_tasks", *flags, **env)
        self.addCleanup(worker.stop)
        return worker

    @contextlib.contextmanager
    def running(self, worker, run):
        """Runs a worker in this process."""
        token = self.cluster.cli("token", "add", worker.name, "--role", "admin")
        with mock.patch.dict(os.environ, RAFTQ_TOKEN=token), mock.patch("logging.basicConfig"):
            (thread := threading.Thread(target=run)).start()
            try:
                yield
            finally:
                worker.stop()
                thread.join()

    @contextlib.contextmanager
    def paused(self, queue):
        self.cluster.cli("queue", "pause", queue)
        try:
            yield
        finally:
            self.cluster.cli("queue", "resume", queue)


class InCluster(Everywhere, ClusterCase):
    def run_due(self):
        pass

    def start_now(self, job, array=None):
        jobs = tasks.app.client.list("pending", batch=bytes.fromhex(array.id)) if array else ()
        self.cluster.cli("run-now", *([it["id"].hex() for it in jobs] or [job.id]))

    def parents_paused(self):
        return self.paused("tasks")

    def test_replay_reads_one_page_and_sends_only_the_open_call(self):
        self.assertEqual(tasks.counts_requests.submit(5).result(DEADLINE_S), [1, 1])

    def test_set_has_another_order_in_another_worker(self):
        first = self.start_worker("seed1", "sets", PYTHONHASHSEED="1")
        with self.paused("tasks"):
            job = tasks.labels.submit(path := self.new_path(), list("abcdef"))
            self.reach(job, "all")
            first.stop()
        self.start_worker("seed2", "sets", PYTHONHASHSEED="2")
        self.assertEqual(job.result(DEADLINE_S), {it: it.upper() for it in "abcdef"})
        self.assertEqual(len(set(words(path))), 2)

    def results_after_cancel(self, candidates, looks):
        """Calls each task, and cancels that child once it runs."""
        paths = {it.name: self.new_path() for it in candidates}
        jobs = [tasks.collects.submit(path, name, looks, "1h") for name, path in paths.items()]
        until(lambda: all(map(words, paths.values())), "the children start")
        for job in jobs:
            child_of(job, "card").cancel()
        return [job.result(DEADLINE_S) for job in jobs]

    def test_child_that_never_learns_of_its_cancel_keeps_its_result(self):
        self.assertEqual(self.results_after_cancel(tasks.CHARGING, looks=False), ["card"] * 4)

    def test_child_that_learns_of_its_cancel_loses_its_result(self):
        self.assertEqual(self.results_after_cancel(tasks.CHARGING, looks=True), ["invoice"] * 4)

    def test_child_whose_step_is_rejected_loses_its_result(self):
        results = self.results_after_cancel(tasks.CHARGING_IN_STEP, looks=False)
        self.assertEqual(results, ["invoice"] * 2)

    def test_low_level_handler_keeps_its_result_unless_it_looks(self):
        worker, started = raftq.Worker(self.cluster.addrs), []

        @worker.task("unserved")
        def handler(job):
            started.append(job.id)
            until(job.cancelled if b"true" in job.payload else job._is_over, "the cancel")
            return '"card"'

        with self.running(worker, worker.run):
            for looks, expected in (False, "card"), (True, "invoice"):
                job = tasks.collects.submit(self.new_path(), "charge_elsewhere", looks, "1h")
                until(lambda: started, "the child starts")
                self.cluster.cli("cancel", started.pop().hex())
                self.assertEqual(job.result(DEADLINE_S), expected)

    def test_timeout_gives_the_result_only_of_a_child_that_did_not_look(self):
        jobs = [tasks.collects.submit(self.new_path(), "charge", it, "3s") for it in (False, True)]
        self.assertEqual([job.result(DEADLINE_S) for job in jobs], ["card", "invoice"])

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

    def test_drain_admits_a_call(self):
        self.cluster.cli("queue", "drain", "unserved")
        self.addCleanup(self.cluster.cli, "queue", "resume", "unserved")
        job = tasks.calls_elsewhere.submit(self.new_path())
        self.reach(job, "away")
        self.assertEqual((child_of(job, "away").status, job.cancel()), ("pending", True))

    def test_call_beyond_the_workers_queues_needs_a_submitters_token(self):
        job = tasks.calls_foreign.options(retries=1).submit([1])
        self.fails(job, "PERMISSION_DENIED.*cannot submit the call 'n1'")
        self.assertEqual((job.info().attempt, job.workflow().counts.total), (2, 1))
        bound = self.cluster.cli("token", "add", "bound", "--role", "worker", "--queue", "own")
        self.start_worker("parents", "own", RAFTQ_TOKEN=bound, SUBMITTER_TOKEN=self.token)
        self.start_worker("children", "foreign")
        parent = tasks.calls_foreign.options(queue="own")
        self.assertEqual(parent.submit([1, 2, 3]).result(DEADLINE_S), [-1, -2, -3])
        self.fails(parent.submit([1, 0]), "child [0-9a-f]{32} failed: .*zero has no sign")

    def test_below_level_14_a_call_is_postponed_without_a_retry_or_a_fallback(self):
        """A 0.8.0 node rejects both requests as invalid. A later one rejects only the call."""
        call, refusals, invalid = raftq.Client.call, [], raftq.INVALID_ARGUMENT

        def refusing(client, kind, *args, **kwargs):
            if refusals and (kind == _CALL or kind == _READ_CALLS and refusals[0] == invalid):
                raise raftq.Refused("no", refusals[0])
            return call(client, kind, *args, **kwargs)

        worker = TaskWorker(tasks.app, ["levels"])
        patch = mock.patch.object(raftq.Client, "call", refusing)
        with patch, self.running(worker._worker, worker.run):
            for code in invalid, raftq.FAILED_PRECONDITION:
                refusals.append(code)
                job = tasks.needs_level.submit(path := self.new_path())
                until(lambda job=job: job.info().attempt > 1, "a postponement")
                self.assertRegex(job.info().error, "s: the call 'a' needs cluster level 14")
                refusals.clear()
                self.cluster.call("run-now", job.id)
                self.assertEqual((job.result(DEADLINE_S), words(path)), (9, []))


class FullCluster(ClusterCase):
    def test_parents_wait_for_room_until_their_timeout(self):
        self.cluster.cli("cluster", "limits", "--resident-max", "1MiB")
        path = self.new_path()
        with self.paused("tasks"):
            jobs = [tasks.hoards.submit(path, "1h") for _ in range(7)]
            late = tasks.hoards.options(delay="1d").submit(path, "1s")
        until(lambda: all(job.info().attempt > 1 for job in jobs), "all parents call")
        waiting = next(job for job in jobs if job.workflow().counts.total == 1)
        self.cluster.cli("run-now", late.id)
        text = "WaitTimeout: child [0-9a-f]{32} of the call 'all' did not start .*--resident-max"
        self.assertRaisesRegex(raftq.JobFailed, text, late.result, DEADLINE_S)
        tasks.app.client.cancel(bytes.fromhex(job.id) for job in jobs if job is not waiting)
        self.start_worker("children", "hoarded")
        until(lambda: words(path), "the waiting parent completes")
        self.assertEqual(words(path), ["125000"])


class Digests(unittest.TestCase):
    def setUp(self):
        self.app = raftq.App()
        testing = self.app.testing()
        testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def replayed(self, first, later):
        """Returns the results of a call whose list changes after the first attempt."""

        def parent():
            job = raftq.current()
            return job.call_all("a", first if job.attempt == 1 else later, timeout=60)

        return self.app.task(parent, name=f"parent{len(self.app.tasks)}").submit().result()

    def test_queue_group_and_tags_count_only_between_equal_children(self):
        @self.app.task
        def who(number: int) -> str:
            return raftq.current().meta["label"]

        def child(option, number, value, label):
            options = {option: [value] if option == "tags" else value}
            return who.options(meta={"label": label}, **options).prepare(number)

        for option in "queue", "group", "tags":
            a, b = (child(option, 1, it, it) for it in "ab")
            old, new = (child(option, 2, it, "c") for it in ("old", "new"))
            self.assertEqual(self.replayed([a, b, old, old], [b, a, new, new]), list("bacc"))

    @unittest.skipUnless(pydantic, "needs Pydantic")
    def test_unset_fields_count(self):
        class Patch(pydantic.BaseModel):
            size: int = 0

        @self.app.task
        def fields(patch: Patch) -> int:
            return len(patch.model_fields_set)

        children = [fields.prepare(Patch()), fields.prepare(Patch(size=0))]
        self.assertEqual(self.replayed(children, children[::-1]), [1, 0])

    @unittest.skipUnless(pydantic, "needs Pydantic")
    def test_order_of_a_set_in_a_model_does_not_count(self):
        @pydantic.dataclasses.dataclass
        class Inner:
            sets: set[frozenset[int]]

        class Outer(pydantic.BaseModel):
            numbers: set[int]
            inner: list[Inner]

        @self.app.task
        def total(outer: Outer, inner: Inner) -> int:
            return sum(outer.numbers)

        def children(numbers):
            inner = Inner({frozenset(numbers)})
            return [total.prepare(Outer(numbers=numbers, inner=[inner]), inner)]

        self.assertNotEqual(list({0, 8}), list({8, 0}))  # Their hashes collide.
        self.assertEqual(self.replayed(children([0, 8]), children([8, 0])), [8])


class Tokens(unittest.TestCase):
    def sent(self, is_here):
        """Returns what a node receives of a call in plaintext."""
        ours, node = socket.socketpair()
        node.sendall(PREAMBLE + encode_frame(WELCOME, 0, {"version": 1, "level_max": 14}))
        node.sendall(encode_frame(_CALLS, 1, {}))
        deadline = time.monotonic() + DEADLINE_S

        def dialer(address, _others, greet):
            list(greet(ours))
            return mock.Mock(run=lambda *_: (address, ours))

        fakes = {"_Dialer": dialer, "_prove": contextlib.nullcontext, "is_here": lambda _: is_here}
        with ours, node, mock.patch.dict(Connection._greet.__globals__, fakes):
            connection = Connection("node:1", deadline, bytes(16), token="of the worker")
            connection.request(_CALL, {"name": "label", "token": "secret"}, deadline)
            return node.recv(4096)

    def test_call_withholds_its_token_in_plaintext_to_another_host(self):
        self.assertIn(b"secret", self.sent(is_here=True))
        self.assertIn(b"label", sent := self.sent(is_here=False))
        self.assertNotIn(b"secret", sent)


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
            return job.call("a", self.child.prepare(1), timeout=60)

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

    def test_attempt_that_fails_before_or_after_the_request_leaves_one_child(self):
        for is_applied in False, True:
            self.effects.clear()
            with self.failing_once(MemoryStore, "call", OSError(), is_applied):
                self.assertEqual(self.submit(retries=1).result(), 1)
            self.assertEqual(self.effects, [1])

    def test_parent_that_fails_cancels_its_child(self):
        with self.failing_once(MemoryStore, "call", OSError(), True):
            self.assertRaisesRegex(raftq.JobFailed, "OSError", self.submit().result)
        self.jobs.run()
        self.assertEqual((self.jobs.submitted[1].handle.status, self.effects), ("cancelled", []))

    def test_cancelled_child_keeps_its_result_unless_it_has_learned(self):
        @self.app.task
        def cancels(parent: str, then: str) -> int:
            cursor = (job := raftq.current()).cursor("at", 0)
            self.app.job(parent).cancel()
            with contextlib.suppress(raftq.AttemptEnded):
                {"returns": bool, "looks": job.cancelled, "saves": lambda: cursor.save(1)}[then]()
            return 1

        for then in "returns", "looks", "saves":
            self.submit(lambda job, it=then: job.call("a", cancels.prepare(job.id, it), timeout=60))
            self.jobs.run()
            expected = "completed" if then == "returns" else "cancelled"
            self.assertEqual(self.jobs.submitted[-1].handle.status, expected)

    def test_child_of_another_app_is_final(self):
        other = raftq.App().task(tasks.int_of)
        job = self.submit(lambda job: job.call("a", other.prepare(), timeout=60))
        self.assertRaisesRegex(raftq.JobFailed, "another App", job.result)

    def test_task_with_a_unique_key_can_be_called_without_it(self):
        keyed = self.app.task(tasks.int_of, unique="key").options(unique=None)
        job = self.submit(lambda job: job.call("a", keyed.prepare(), timeout=60))
        self.assertEqual(job.result(), 0)

    def test_unreadable_records_fail_the_attempt(self):
        def body(job):
            error = raftq.Refused("denied", raftq.PERMISSION_DENIED)
            with mock.patch.object(job._store, "read", side_effect=error):
                job.call("a", self.child.prepare(1), timeout=60)

        job = self.submit(body)
        self.assertRaisesRegex(raftq.JobFailed, "denied", job.result)
        self.assertEqual((self.effects, len(self.jobs.submitted)), ([1], 2))

    def test_unusable_result_is_final_and_allows_no_fallback(self):
        done = {"id": bytes(16), "status": "completed", "result": b"1"}
        for text, result in [
            ("purged.*dead retry --restart", {**done, "status": "purged"}),
            ("truncated.*keep-output", {**done, "cut": True}),
            ("does not match its type", {**done, "result": b'"one"'}),
            ("does not match its type", {**done, "result": b"\xff"}),
        ]:
            for is_settled in False, True:
                job = self.submit(functools.partial(self.call_all, is_settled), retries=3)
                item = {"name": "a", "count": 1, "digests": b"", "results": [result]}
                with mock.patch("raftq._memory_store._item", return_value=item):
                    self.assertRaisesRegex(raftq.JobFailed, text, job.result)
                self.assertEqual((job.info().attempt, self.effects.pop(), self.effects), (2, 1, []))

    def call_all(self, is_settled, job):
        return job.call_all("a", self.child.map([1]), timeout=60, return_exceptions=is_settled)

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
            seen.append((submission.task, submission.job_ids))

        self.assertEqual((job.result(), seen), ([1, 2], [("runs", [])]))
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
