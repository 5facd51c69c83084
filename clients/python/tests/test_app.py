"""Declarations, submits and the testing mode, without a cluster."""

import asyncio
import builtins
import contextlib
import pickle
import socket
import unittest
from datetime import datetime
from unittest import mock

import raftq
import support  # noqa: F401 (hides the developer's cluster)


class Case(unittest.TestCase):
    def setUp(self):
        self.app = raftq.App()
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        self.jobs = stack.enter_context(self.app.testing())

        @self.app.task
        def add(a: int, b: int = 1) -> int:
            raftq.current().progress(50, "half")
            return a + b

        @self.app.task
        async def collect(numbers: list[int]) -> list[int]:
            return numbers

        self.add, self.collect = add, collect


class Declarations(Case):
    def test_mistakes_fail_at_the_call_with_their_name(self):
        def other(customer: str, connection: socket.socket): ...

        task, add = self.app.task, self.add
        for call, message in [
            (lambda: task(retrys=3), "'retrys': did you mean 'retries'"),
            (lambda: task(rate_per_group="fast"), "invalid rate_per_group"),
            (lambda: task(add.function), "already has a task named add"),
            (lambda: task(other, group="customer"), "group=lambda customer: customer"),
            (lambda: task(other, group=lambda user: user), "'user' is not among"),
            (lambda: task(other, limit=1), "whole queue"),
            (lambda: task(other, ordered=True), "needs the option limit_per_group"),
            (lambda: task(other, process=True), "can be imported"),
            (lambda: task(other).submit("c", None), "connection: JSON cannot represent"),
            (lambda: self.app.cron("@daily", name="daily")(add.function), "argument: 'a'"),
            (lambda: add.submit(1, b="2"), "argument of add: b: expected int, got str"),
            (lambda: add.submit(1, c=2), "'c'"),
            (lambda: add.options(at=datetime(2030, 1, 1)), "time zone"),
            (lambda: task(lease="2s"), 'invalid lease .* "auto", or a duration from 3 s to 24 h'),
            (lambda: add.options(kill_after="2h"), "invalid kill_after"),
            (lambda: add.options(at_most_once="yes"), "invalid at_most_once"),
            (lambda: task(other, name="once", at_most_once=True, retries=1), "set retries=0"),
            (lambda: add.options(retries=1).options(at_most_once=True), "set retries=0"),
            (lambda: add.options(meta={"task": "x"}), "reserved"),
            (lambda: add.options(replace=True).submit(1), "needs the option unique"),
            (lambda: add.options(job_id="0" * 32).map([1, 2]).submit(), "same id"),
            (lambda: add.prepare(1).then(print), "@app.task"),
            (lambda: self.collect.submit([10**9] * 100_000), "the limit is 1048576"),
            (lambda: raftq.RetryAfter("31d"), "cannot retry after"),
            (lambda: raftq.App("http://host:7101"), "expected HOST:PORT"),
        ]:
            with self.subTest(message), self.assertRaisesRegex((TypeError, ValueError), message):
                call()
        self.assertEqual(self.jobs.submitted, [])

    def test_tasks_of_one_queue_must_agree_on_its_rules(self):
        self.app.task(self.add.function, name="one", limit_per_group=1)
        with self.assertRaisesRegex(ValueError, "different values of limit_per_group"):
            self.app.task(self.add.function, name="two", limit_per_group=2)

    def test_names_can_start_with_the_module(self):
        def name_in(module, **names):
            names["__name__"] = module
            exec("def send(): ...", names)
            return raftq.App(qualified_names=True).task(names["send"]).name

        self.assertEqual(name_in("shop.mail"), "shop.mail.send")
        self.assertEqual(name_in("__main__", __file__="/srv/shop.py"), "shop.send")
        with self.assertRaisesRegex(ValueError, "python -m"):
            name_in("__main__", __file__=asyncio.tasks.__file__)
        self.assertEqual(name_in("m" * 59), "m" * 59 + ".send")
        first, second = (name_in(start + "m" * 59) for start in "ab")
        self.assertRegex(first, r"^m{50}\.send-[0-9a-f]{8}$")
        self.assertNotEqual(first, second)
        app = raftq.App(qualified_names=True)
        self.assertEqual(app.task(self.add.function, name="add").name, "add")

    @unittest.skipUnless(hasattr(builtins, "ExceptionGroup"), "needs Python 3.11")
    def test_the_errors_in_a_group_decide_on_a_retry(self):
        group, later = builtins.ExceptionGroup, raftq.RetryAfter(1)
        cases = [
            ([OSError(), group("inner", [later, raftq.Final("no")])], {}, 1),
            ([OSError(), KeyError()], {"final_on": KeyError}, 1),
            ([OSError(), KeyError()], {"retry_on": OSError}, 1),
            ([OSError(), OSError()], {"retry_on": OSError}, 3),
            ([OSError(), KeyError()], {"retry_on": group}, 3),
            ([later, OSError()], {}, 3),
            ([later, later], {}, 5),
        ]

        def fail(number: int):
            if raftq.current().attempt < 5:
                raise group("outer", cases[number][0])

        for number, (errors, options, attempts) in enumerate(cases):
            with self.subTest(errors=errors, **options):
                job = self.app.task(fail, name=f"t{number}", retries=2, **options).submit(number)
                with contextlib.suppress(raftq.JobFailed):
                    job.result()
                self.assertEqual(job.info().attempt, attempts)

    def test_a_task_is_still_a_function(self):
        self.assertEqual(self.add(1, 2), 3)
        self.assertEqual(asyncio.run(self.collect([1])), [1])
        self.assertRaises(RuntimeError, raftq.current)

    def test_every_kind_of_parameter_is_sent_by_name(self):
        @self.app.task(group=lambda b: b)
        def echo(a, /, b=2, *rest: int, self: str, **more: bytes):
            return repr((a, b, rest, self, more))

        job = echo.submit(1, self="s", x=b"x")
        self.assertEqual(job.result(), echo(1, self="s", x=b"x"))
        self.assertEqual(echo.submit(1, 3, 4, self="").result(), echo(1, 3, 4, self=""))
        self.assertEqual(
            self.jobs.submitted[0].arguments, {"a": 1, "self": "s", "more": {"x": "eA=="}}
        )
        self.assertEqual([job.group for job in self.jobs.submitted], ["2", "3"])

    def test_a_star_import_gives_only_the_names_of_the_package(self):
        names = {}
        exec("from raftq import *", names)
        self.assertLessEqual({"App", "Client", "RetryAfter", "NOT_FOUND"}, names.keys())
        self.assertEqual(names.keys() & {"os", "datetime", "Any"}, set())

    def test_the_package_behaves_like_the_single_file(self):
        self.assertIs(raftq._Pool, raftq._core._Pool)
        with mock.patch("raftq.TRY_SECONDS", 1):
            self.assertEqual(raftq._core.TRY_SECONDS, 1)


class Running(Case):
    def test_a_job_runs_when_its_delay_has_passed(self):
        job = self.add.options(delay="10m").submit(1)
        self.jobs.run("9m")
        self.assertRaises(raftq.ResultTimeout, job.result, timeout=59)
        self.assertEqual((job.result(), self.jobs.elapsed), (2, 600))
        self.assertEqual(self.app.job(job.id).progress, (50, "half"))

    def test_retries_back_off_and_retry_after_uses_none(self):
        errors = [OSError(), raftq.RetryAfter(60), OSError(), OSError("last"), None]

        @self.app.task(retries=2, backoff=1)
        def flaky() -> None:
            raise errors.pop(0)

        job = flaky.submit()
        with self.assertRaisesRegex(raftq.JobFailed, "OSError: last") as caught:
            self.jobs.run()
        self.assertIsInstance(caught.exception.__cause__, OSError)
        self.assertEqual((errors, self.jobs.elapsed), ([None], 63))
        self.assertIn("raise errors.pop(0)", job.info().logs)
        self.assertEqual(pickle.loads(pickle.dumps(caught.exception)).error, "OSError: last")

    def test_an_at_most_once_job_is_not_postponed(self):
        @self.app.task(at_most_once=True, lease="1h", kill_after="1m")
        def once() -> None:
            raise raftq.RetryAfter(60)

        job = once.submit()
        self.assertRaisesRegex(raftq.JobFailed, "retry after 60 s; not retried", job.result)
        self.assertEqual(job.info().attempt, 1)

    def test_final_errors_and_unusable_results_are_not_retried(self):
        @self.app.task(retries=5, final_on=(KeyError,))
        async def fail(how: str) -> int:
            if how == "result":
                return "text"
            raise raftq.Final("no") if how == "final" else KeyError(how)

        for how, message in [("final", "no$"), ("key", "KeyError"), ("result", "expected int")]:
            job = fail.submit(how)
            self.assertRaisesRegex(raftq.JobFailed, message, job.result)
            self.assertEqual(job.info().attempt, 1)

    def test_workflows_pass_results_in_order(self):
        add, collect = self.add, self.collect
        self.assertEqual(add.prepare(1).then(add, b=10).then(add).submit().result(), 13)
        for count in (0, 64, 65):
            job = add.map(range(count), 0).then(collect).submit()
            self.assertEqual(job.result(), list(range(count)))
        slow = add.options(delay="1h").prepare(1).then(add)
        self.assertEqual(raftq.gather(slow, add.prepare(0)).then(collect).submit().result(), [3, 1])
        self.assertEqual(add.map([1, 2]).submit().result(), [2, 3])

    def test_a_large_fan_in_with_an_id_needs_ids_for_its_jobs(self):
        collect = self.collect.options(job_id="f" * 32)
        steps = [self.add.options(job_id=f"{n + 1:032x}").prepare(n, 0) for n in range(65)]
        mixed = raftq.gather(*steps[1:], self.add.prepare(0)).then(collect)
        self.assertRaisesRegex(ValueError, "give every job a job_id", mixed.submit)
        self.assertEqual(len(self.jobs.submitted), 0)
        self.assertEqual(raftq.gather(*steps).then(collect).submit().result(), list(range(65)))

    def test_an_empty_fan_in_has_the_format_of_any_other(self):
        self.add.map([]).then(self.collect).submit()
        (job,) = self.jobs.submitted
        self.assertEqual((job.arguments, job.meta["task_input"]), ({}, "results"))

    def test_a_cancelled_step_fails_the_next(self):
        last = self.add.prepare(1).then(self.add).submit()
        first = self.jobs.submitted[0].handle
        self.assertTrue(first.cancel())
        self.assertRaises(raftq.JobCancelled, first.result)
        self.assertRaisesRegex(raftq.JobFailed, first.id, last.result)

    def test_a_unique_key_returns_or_replaces_its_holder(self):
        unique = self.add.options(unique=lambda a: a)
        first = unique.submit(1)
        self.assertEqual(unique.submit(1, 5).id, first.id)
        self.assertEqual(unique.options(replace=True).submit(1, 5).result(), 6)
        self.assertEqual(first.status, "cancelled")

    def test_async_tests_share_their_loop_with_the_tasks(self):
        @self.app.task
        async def loop_id() -> int:
            return id(asyncio.get_running_loop())

        @self.app.task
        async def parent() -> int:
            return await (await loop_id.asubmit()).aresult()

        async def test():
            job = await parent.asubmit()
            await self.jobs.arun()
            self.assertEqual(await job.aresult(), id(asyncio.get_running_loop()))

        asyncio.run(test())

    def test_a_hook_sees_an_error_but_cannot_hide_it(self):
        seen = []

        @self.app.around_run
        def hook(job):
            try:
                yield
            except ZeroDivisionError:
                seen.append(job.task)

        job = self.app.task(lambda: 1 / 0, name="divide").submit()
        self.assertRaisesRegex(raftq.JobFailed, "ZeroDivisionError", job.result)
        self.assertEqual(seen, ["divide"])
