"""When a failed step in a job that waits causes a warning, and when it causes a retry."""

import asyncio
import contextlib
import sys
import time
import unittest
import warnings
from unittest import mock

import raftq
from raftq._job._caught_steps import CaughtSteps
from raftq._job._steps import Ledger
from support import until


def run(body, **options):
    """Returns the steps that were warned of, and the number of attempts within an hour."""
    app = raftq.App(defaults=options)
    task = app.task(body, name="body")
    with app.testing() as jobs, warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("error", RuntimeWarning)
        job = task.submit()
        jobs.run("1h")
        info = job.info()
    names = [str(it.message).split('"')[1] for it in shown if it.filename == "<task body>"]
    return "".join(names), info.attempt - (info.status == "pending")


def sequence(calls):
    """A capital is a step that fails, `.` a sleep that is over, and `-` one that is not."""

    def body():
        job = raftq.current()
        for number, call in enumerate(calls):
            if call in ".-":
                job.sleep(str(number), 0 if call == "." else "1d")
                continue
            with contextlib.suppress(ValueError):
                job.step(call.lower(), int, "x" if call.isupper() else "1")

    return body


def beside(error, is_sleep=False, combine=asyncio.gather):
    """A step raises `error` once the wait is open."""

    async def body():
        job = raftq.current()

        def fail():
            until(lambda: job.waiting_for, "the wait")
            raise error

        wait = job.asleep("w", "1d") if is_sleep else job.await_for("w", timeout="1d")
        await combine(job.astep("a", asyncio.to_thread, fail), wait)

    return body


async def catching(*calls):
    await asyncio.gather(*calls, return_exceptions=True)


class Warnings(unittest.TestCase):
    def test_only_a_failure_that_was_passed_before_a_wait_warns(self):
        warned = {"A-": "a", "A.": "a", "Ab.": "a", "Aba.": "a", "A.A.-": "a", "AB.": "ab"}
        for calls in (*warned, "Ab", "AAa.", "Aab-", ".Ab", "ab-"):
            with self.subTest(calls):
                self.assertEqual(run(sequence(calls))[0], warned.get(calls, ""))
                self.assertEqual(run(sequence(calls), warn_caught_steps=False)[0], "")

    def test_nested_and_cancelled_steps_do_not_warn(self):
        async def body():
            job = raftq.current()
            job.step("outer", sequence("Ab"))
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(job.astep("slow", asyncio.Event().wait), 0.01)
            await job.asleep("nap", "1d")

        self.assertEqual(run(body), ("", 1))

    def test_failure_beside_a_wait_warns_even_if_the_wait_is_over(self):
        async def body():
            async def fail():
                await sleep
                raise OSError

            step = asyncio.ensure_future(raftq.current().astep("a", fail))
            sleep = asyncio.ensure_future(raftq.current().asleep("nap", 0))
            await catching(step, sleep)

        self.assertEqual(run(body), ("a", 1))
        self.assertEqual(run(beside(OSError(), combine=catching), retries=1), ("a", 1))

    def test_replaced_showwarning_gets_all_arguments_and_cannot_fail_the_job(self):
        show = mock.Mock(side_effect=AssertionError)

        def body():
            with mock.patch("warnings.showwarning", show):
                sequence("A.")()

        self.assertEqual((run(body, retries=1)[1], len(show.call_args.args)), (1, 6))

    def test_call_does_not_revisit_earlier_failures(self):
        caught = CaughtSteps(self.fail)
        for name in "abc":
            caught.note_call(name)
            caught.note_failure(name)
        self.assertEqual(caught._recent, {"c"})


class Retries(unittest.TestCase):
    def attempts(self, body):
        return run(body, retries=1)[1]

    def test_only_a_steps_ordinary_error_beside_a_signal_is_retried(self):
        async def raising_its_own(*calls):
            await catching(*calls)
            raise OSError

        self.assertEqual(self.attempts(beside(OSError())), 2)
        self.assertEqual(self.attempts(beside(OSError(), is_sleep=True)), 1)
        self.assertEqual(self.attempts(beside(OSError(), combine=raising_its_own)), 1)
        self.assertEqual(self.attempts(beside(raftq.RetryAfter(1))), 1)
        self.assertEqual(self.attempts(beside(raftq.AttemptEnded())), 1)

    def test_error_that_was_caught_before_the_wait_is_not_retried(self):
        def body():
            try:
                raftq.current().step("a", raftq.current().step, "nested", int, "x")
            except ValueError:
                with contextlib.suppress(raftq.Suspended):
                    raftq.current().wait_for("w", timeout="1d")
                raise

        async def abody(step=lambda it: it, wait=lambda it: it):
            try:
                await step(raftq.current().astep("a", int, "x"))
            except ValueError:
                with contextlib.suppress(raftq.Suspended):
                    await wait(raftq.current().await_for("w", timeout="1d"))
                raise

        async def branches(*calls):
            await asyncio.gather(*calls)

        def parallel():
            job = raftq.current()
            return branches(job.astep("a", int, "x"), job.await_for("w", timeout="1d"))

        self.assertEqual(self.attempts(body), 1)
        self.assertEqual(self.attempts(lambda: abody(step=branches)), 1)
        self.assertEqual(self.attempts(lambda: abody(wait=branches)), 1)
        self.assertEqual(self.attempts(lambda: branches(abody())), 1)
        self.assertEqual(self.attempts(parallel), 2)

    def test_error_of_a_delayed_thread_precedes_the_suspension(self):
        fail = Ledger._fail
        with mock.patch.object(Ledger, "_fail", lambda *args: fail(*args) or time.sleep(0.1)):
            self.assertEqual(self.attempts(beside(OSError())), 2)

    @unittest.skipIf(sys.version_info < (3, 11), "needs exception groups")
    def test_groups_around_and_inside_a_step_are_retried(self):
        from builtins import ExceptionGroup

        async def grouped(*calls):
            async with asyncio.TaskGroup() as group:
                for call in calls:
                    group.create_task(call)

        for error in OSError(), ExceptionGroup("inside", [OSError()]):
            self.assertEqual(self.attempts(beside(error, combine=grouped)), 2)
