"""What Python adds to sleeps and waits. tests/scenarios/waits.py has the rules of all languages."""

import asyncio
import enum
import gc
import os
import re
import shlex
import unittest
from datetime import date, timedelta
from typing import Literal, Optional
from unittest import mock
from uuid import UUID, uuid4

import raftq
import waiting_tasks as tasks
from raftq._cluster._checkpoints import ClusterStore
from raftq._tasks._handles import _info
from step_support import Case, words
from support import DEADLINE_S, Cluster, require, until

APPROVAL = tasks.Approval(True, date(2030, 1, 2))
Rank = enum.IntEnum("Rank", ["LOW", "HIGH"])


class Everywhere:
    def start(self, kinds):
        for task in kinds:
            yield task.submit(path := self.new_path()), path

    def wake(self, job, name, value=None):
        until(lambda: self.run_due() or job.info().waiting_for == name, f"a wait for {name}")
        self.assertEqual((job.info().error, job.info().cause), (None, None))
        self.assertEqual(asyncio.run(job.asend(name, value)), "pending")

    def test_hooks_see_no_failure_and_the_value_has_its_type(self):
        for job, path in self.start(tasks.REFUNDING):
            self.wake(job, "approval", APPROVAL)
            self.assertEqual(job.result(DEADLINE_S), APPROVAL)
            self.assertEqual(words(path), ["held", "retrying:approval", "completed"])
            self.assertEqual([it.name for it in job.checkpoints()], ["hold"])

    def test_sealed_attempt_runs_no_step_and_moves_no_cursor(self):
        for job, path in self.start(tasks.MAILING):
            for day in range(2):
                self.wake(job, f"day-{day}")
            job.result(DEADLINE_S)
            expected = ["retrying:day-0", "mail-0", "retrying:day-1", "mail-1", "completed"]
            self.assertEqual(words(path), expected)

    def test_neither_a_final_error_nor_a_cancellation_skips_a_sleep(self):
        for job, path in self.start(tasks.EVADING):
            self.wake(job, "nap")
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["retrying:nap", "completed"])

    def test_wait_begins_after_the_running_steps(self):
        for job, path in self.start(tasks.NESTING):
            self.wake(job, "nap")
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["inner", "retrying:nap", "completed"])

    def test_rejected_wait_fails_the_job_whatever_the_task_catches(self):
        for task in tasks.IGNORING:
            for text, name, duration, options in [
                ("used twice", "nap", "0s", {"retries": 3}),
                ("invalid name", "", "1d", {}),
                ("invalid duration", "nap", "soon", {}),
                ("inside a step", "inside", "1d", {}),
                ("at.most.once", "nap", "1d", {"at_most_once": True}),
            ]:
                job = task.options(**options).submit(path := self.new_path(), name, duration)
                self.assertRaisesRegex(raftq.JobFailed, text, job.result, DEADLINE_S)
                self.assertEqual(words(path), ["raised:Final", "failed:error"])
                self.assertEqual(job.checkpoints(), [])

    def test_outcome_restores_the_retries(self):
        job = tasks.fails_around_a_sleep.submit(path := self.new_path())
        self.wake(job, "nap")
        job.result(DEADLINE_S)
        failure = ["raised:ConnectionError", "retrying:error"]
        self.assertEqual(words(path), [*failure, "retrying:nap", *failure, "completed"])

    def test_rounds_receive_each_keyed_value_once_and_in_order(self):
        for job, path in self.start(tasks.CONVERSING):
            self.wake(job, "message", 0)
            for number in (1, 1, 2, 1):
                asyncio.run(job.asend("message", number, key=str(number)))
            self.assertEqual(job.result(DEADLINE_S), [0, 1, 2])
            self.assertEqual(words(path)[0], "retrying:message")
            for key, name in ("1", "ALREADY_EXISTS"), ("3", "FAILED_PRECONDITION"):
                with self.assertRaises(raftq.Refused) as caught:
                    job.send("message", 3, key=key)
                self.assertEqual(caught.exception.name, name)

    def test_step_wins_every_race_with_a_sleep(self):
        for task in tasks.RACING:
            for duration in ("0s", "1d"):
                job = task.submit(path := self.new_path(), duration)
                self.wake(job, "later")
                job.result(DEADLINE_S)
                self.assertEqual(words(path), ["step", "retrying:later", "step", "completed"])

    def test_job_does_not_wait_until_its_parallel_step_has_asked(self):
        failed = ["asked", "raised:ConnectionError", "retrying:error"]
        for task in tasks.ASKING:
            job = task.submit(path := self.new_path(), 1)
            until(lambda j=job: self.run_due() or j.info().waiting_for, "the wait")
            job.send("a")
            job.result(DEADLINE_S)
            self.assertEqual(words(path), [*failed, "asked", "retrying:a", "completed"])
            job = task.submit(self.new_path(), 3)
            self.assertRaisesRegex(raftq.JobFailed, "no route", job.result, DEADLINE_S)

    def test_sender_is_told_of_its_mistakes(self):
        job = tasks.REFUNDING[0].options(delay="1h").submit(self.new_path())
        for name, value in [("", 1), ("a\n", 1), (None, 1), ("a", {1}.pop), ("a", "x" * 16_383)]:
            self.assertRaises((TypeError, ValueError), job.send, name, value)
        self.assertEqual(job.send("a", "x" * 16_382), "pending")
        for key in ("", "a\n", 1, "é" * 64 + "x"):
            self.assertRaisesRegex(ValueError, "invalid key", job.send, "a", key=key)
        self.assertEqual(job.send("a", key="é" * 64), "pending")
        self.assertRaisesRegex(raftq.Refused, "not a job of", tasks.crashes.job(job.id).send, "b")


class InMemory(Everywhere, Case):
    def setUp(self):
        testing = tasks.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def run_due(self):
        self.jobs.run("1s")

    def test_run_stops_at_an_open_wait_or_skips_to_its_timeout(self):
        job = tasks.REFUNDING[0].submit(self.new_path())
        self.jobs.run("71h")
        self.assertEqual(job.info().waiting_for, "approval")
        with self.assertRaises(raftq.JobFailed) as caught:
            self.jobs.run()
        self.assertIsInstance(caught.exception.__cause__, raftq.WaitTimeout)
        self.assertEqual(self.jobs.elapsed, 72 * 3600)

    def test_deadline_of_an_ended_sleep_does_not_end_the_next(self):
        job = tasks.MAILING[0].submit(self.new_path())
        self.jobs.run("1h")
        job.send("day-0")
        job.result()
        self.assertEqual((self.jobs.elapsed, job.info().attempt), (25 * 3600, 3))

    def test_only_an_awaited_value_may_exceed_1000_unread(self):
        job = tasks.CONVERSING[2].submit(self.new_path())
        self.run_due()
        for number in range(1000):
            job.send("other", key=str(number))
        self.assertRaisesRegex(raftq.Refused, "1000 unread", job.send, "other")
        job.send("message", 1)
        self.assertRaisesRegex(raftq.Refused, "1000 unread", job.send, "message", 2, key="2")

    def test_duplicate_wakes_no_later_round(self):
        job = tasks.CONVERSING[2].submit(self.new_path())
        for _ in range(2):
            job.send("message", 1, key="1")
            self.run_due()
        self.assertEqual(job.info().attempt, 2)


class InCluster(Everywhere, Case):
    @classmethod
    def setUpClass(cls):
        cluster = cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cluster.close)
        cluster.start_worker("worker", "waiting_tasks", RAFTQ_TOKEN=cluster.token("worker"))
        environment = {**cluster.env, "RAFTQ_TOKEN": cluster.token("submitter", "tasks")}
        cluster.enter_context(mock.patch.dict(os.environ, environment, clear=True))
        cluster.callback(tasks.app.client.close)

    def run_due(self):
        pass

    def test_process_that_dies_after_the_seal_is_no_failure(self):
        job = tasks.crashes.submit(path := self.new_path())
        until(lambda: job.info().waiting_for, "the sleep")
        receipts = [tasks.app.client.send(bytes.fromhex(job.id), "nap", it) for it in ("1", b"1")]
        self.assertEqual([it["duplicate"] for it in receipts], [False, True])
        job.result(DEADLINE_S)
        self.assertEqual(words(path), ["retrying:nap", "completed"])
        self.assertNotIn(f", job {job.id}", self.cluster.log("worker"))

    def test_commands_in_a_type_error_correct_the_value(self):
        job = tasks.CONVERSING[2].submit(self.new_path())
        for key, value in {"a": 0, "it's b": "one", "c": 2}.items():
            job.send("message", value, key=key)
        self.assertRaises(raftq.JobFailed, job.result, DEADLINE_S)
        for command in re.findall("`raftq (.*?)`", job.info().error):
            self.cluster.cli(*shlex.split(command.replace("VALUE", "1")))
        self.assertEqual(job.result(DEADLINE_S), [0, 1, 2])

    def test_rejected_wait_seals_the_attempt(self):
        client = mock.Mock(**{"call.side_effect": raftq.Refused("no", raftq.FAILED_PRECONDITION)})
        attempt = mock.Mock(has_checkpoints=False, **{"cancelled.return_value": False})
        job = raftq.Context("id", "task", "queue", _store=ClusterStore(client, attempt))
        self.assertRaisesRegex(raftq.Refused, "no", job.sleep, "a", 1)
        self.assertRaises(raftq.Suspended, job.step, "b", self.fail)


class Calls(unittest.TestCase):
    def run_task(self, body, value=None, hint=None):
        app, results = raftq.App(defaults={"retries": 3}), []
        task = app.task(lambda: results.append(body(raftq.current())), name="body")
        with app.testing() as jobs:
            job = task.submit()
            job.send("a", value, hint=hint)
            try:
                jobs.run()
            except raftq.JobFailed as failure:
                raise failure.__cause__ from None
        return results[0]

    def received(self, kind, value, hint=None):
        return self.run_task(lambda job: job.wait_for("a", kind, timeout=0), value, hint)

    def test_values_are_restored_and_never_coerced(self):
        ids = [uuid4()]
        self.assertEqual(self.received(list[UUID], ids, list[UUID]), ids)
        self.assertIsNone(self.received(Optional[bool], None))
        wrong = [(bool, "false"), (bool, 1), (bool, None), (int, True), (int, "1"), (int, 1.5)]
        wrong += [(str, 1), (Literal["yes"], "no"), (list[str], "ab"), (Rank, True)]
        for kind, value in [*wrong, (tasks.Approval, {"is_granted": "no", "day": "2030-01-02"})]:
            with self.subTest(kind, value=value), self.assertRaisesRegex(raftq.Final, "its type"):
                self.received(kind, value)

    def test_model_ignores_further_fields_and_coerces_nothing(self):
        require("pydantic")
        import pydantic

        fields = {"ok": bool, "sum": float, "day": date, "rank": Rank}
        model = pydantic.create_model("Paid", **{name: (it, ...) for name, it in fields.items()})
        sent = {"ok": True, "sum": 5, "day": "2030-01-02", "rank": 1, "provider": "x"}
        self.assertEqual(self.received(model, sent), model(**sent))
        self.assertEqual(self.received(model, model(**sent)), model(**sent))
        for change in ({"ok": "yes"}, {"sum": "5"}, {"rank": "1"}):
            self.assertRaisesRegex(raftq.Final, "its type", self.received, model, sent | change)

    def test_invalid_calls_are_final(self):
        def sleep_often(count):
            return lambda job: [job.sleep(str(number), -1) for number in range(count)]

        self.run_task(sleep_often(1000))
        self.run_task(lambda job: job.sleep("b", timedelta(days=3660)))
        for text, body in {
            "at most 1000": sleep_often(1001),
            "ten years": lambda job: job.sleep("b", timedelta(days=3660, milliseconds=1)),
            "invalid duration": lambda job: job.wait_for("b", timeout=None),
            "invalid name": lambda job: job.sleep(5, 1),
            "of a signal": lambda job: job.wait_for("b", signal="", timeout=1),
            "first for the signal 'a'": lambda job: [
                job.wait_for("b", signal="a" * job.attempt, timeout=1),
                job.sleep("c", 1),
            ],
            "invalid type": lambda job: job.wait_for("b", Exception, timeout=1),
            "both a sleep and a wait": lambda job: (
                job.sleep("b", 1) if job.attempt == 1 else job.wait_for("b", timeout=1)
            ),
        }.items():
            self.assertRaisesRegex(raftq.Final, text, self.run_task, body)

    def test_ctrl_c_in_a_sealed_attempt_ends_the_test(self):
        def interrupted(job):
            try:
                job.sleep("b", 1)
            except raftq.Suspended:
                raise KeyboardInterrupt from None

        self.assertRaises(KeyboardInterrupt, self.run_task, interrupted)

    def test_task_that_is_called_as_a_function_does_not_skip_its_sleep(self):
        task = raftq.App().task(lambda: raftq.current().sleep("nap", 1), name="naps")
        self.assertRaisesRegex(raftq.Final, "app.testing", task)
        self.assertRaisesRegex(raftq.Final, "app.testing", tasks.IGNORING[0], None, "nap", "1d")

    def test_around_hook_can_tell_a_wait_from_success(self):
        app, seen = raftq.App(), []

        @app.around_run
        def hook(job):
            yield
            seen.append(job.waiting_for)

        task = app.task(lambda: raftq.current().sleep("nap", 1), name="naps")
        with app.testing():
            task.submit().result()
        self.assertEqual(seen, ["nap", None])

    def test_unawaited_sleep_logs_no_error(self):
        app, errors = raftq.App(), []

        @app.task
        async def forgets():
            asyncio.get_running_loop().set_exception_handler(lambda _, it: errors.append(it))
            await asyncio.wait([asyncio.ensure_future(raftq.current().asleep("nap", 1))])

        with app.testing():
            forgets.submit().result()
        gc.collect()
        self.assertEqual(errors, [])

    def test_wrong_type_can_be_handled(self):
        def handles(job):
            self.assertRaises(raftq.Final, job.wait_for, "a", int, timeout=0)
            return job.step("b", int, 2)

        self.assertEqual(self.run_task(handles, "text"), 2)

    def test_info_has_the_owner(self):
        job = {"id": bytes(16), "queue": "q", "status": "pending", "attempt": 1, "stderr": b""}
        self.assertIsNone(_info(job).owner)
        self.assertEqual(_info({**job, "options": {"setup": {"owner": "ann"}}}).owner, "ann")
