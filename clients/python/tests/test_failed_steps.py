"""When the failure of a step is saved, and what a retry reopens. tests/programs has the programs
that every language can express."""

import asyncio
import contextlib
import gc
import sys
import threading
import unittest
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import raftq
from raftq import current
from raftq._memory_store import MemoryStore

needs_groups = unittest.skipIf(sys.version_info < (3, 11), "needs exception groups")


class Case(unittest.TestCase):
    """In `calls`, `a!` is a call of `a` that has failed."""

    def setUp(self):
        self.app, self.calls, self.down = raftq.App(), [], {}
        testing = self.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def do(self, name):
        is_down = self.down.get(name, 0) > 0
        self.calls.append(name + "!" * is_down)
        if is_down:
            self.down[name] -= 1
            raise ConnectionError(name)

    def step(self, name):
        current().step(name, self.do, name)

    def tries(self, name):
        with contextlib.suppress(ConnectionError):
            self.step(name)
            return True

    async def astep(self, name, seconds=0.0):
        async def work():
            if seconds:
                await asyncio.sleep(seconds)
            self.do(name)

        await current().astep(name, work)

    def start(self, body, retries=0, **down):
        self.calls.clear()
        self.down = down
        self.job = self.app.task(body, name=f"t{len(self.app.tasks)}", retries=retries).submit()
        self.jobs.run(check=False)

    def retry(self, **options):
        self.calls.append("|")
        self.job.retry(**options)
        self.jobs.run(check=False)

    def expect(self, calls, status="completed"):
        info = self.job.info()
        self.assertEqual((" ".join(self.calls), info.status), (calls, status), info.error)

    def saved(self):
        return [(it.name, it.next) for it in self.job.failures()]


class Sequential(Case):
    def alerts(self):
        try:
            self.step("store")
        except ConnectionError:
            self.step("alert")
            raise

    def test_saved_failure_is_final_and_names_its_remedies(self):
        self.start(self.alerts, retries=3, store=1)
        self.expect("store! alert", "failed")
        self.assertEqual(self.job.failures()[0].error, "ConnectionError: store")
        self.retry()
        self.expect("store! alert |", "failed")
        remedies = rf"RetryAfter\(...\) from error.*`raftq dead retry --redo store {self.job.id}`"
        self.assertRegex(self.job.info().error, f"^ConnectionError: store; .*went on.*{remedies}")
        self.retry(redo="st*")
        self.expect("store! alert | | store")
        self.assertEqual(self.saved(), [])

    def test_long_message_leaves_room_for_the_remedy(self):
        with mock.patch.object(self, "do", side_effect=[ConnectionError("é" * 5000), None]):
            self.start(self.alerts)
        self.assertLessEqual(len(self.job.info().error.encode()), 1024)
        self.assertIn("--redo store", self.job.info().error)

    def test_redo_rejects_what_cannot_work(self):
        self.start(self.alerts, store=1)
        for name in "alert", "st.re", "sto":
            self.assertRaisesRegex(raftq.Refused, "matches", self.job.retry, redo=name)
        self.assertRaisesRegex(ValueError, "conflicts", self.job.retry, redo="a", restart=True)
        self.assertRaisesRegex(ValueError, "invalid redo", self.job.retry_workflow, redo=[""])
        self.assertEqual((self.job.status, self.saved()), ("failed", [("store", "alert")]))
        self.assertEqual(self.job.retry_workflow(redo=["store"]), 1)
        self.job.result()

    def test_mistyped_name_among_several_changes_nothing(self):
        self.start(self.alerts, store=1)
        for names in ["store", "typo"], ["typo", "store"]:
            self.assertRaisesRegex(raftq.Refused, "typo", self.job.retry, redo=names)
            self.assertEqual(self.saved(), [("store", "alert")])
        self.retry(redo=["s*", "store"])
        self.expect("store! alert | store")

    def test_error_caused_by_a_saved_failure_retries_and_names_the_remedies(self):
        def body():
            try:
                self.alerts()
            except ConnectionError as error:
                raise RuntimeError("sync") from error

        self.start(body, retries=2, store=1)
        self.assertEqual(self.job.info().attempt, 3)
        self.assertRegex(self.job.info().error, "^RuntimeError: sync; the job went .*--redo store")

    def test_saved_failure_releases_its_frames(self):
        held = weakref.WeakSet()

        def fail():
            held.add(local := threading.Event())
            raise ValueError(id(local))

        def body():
            for number in range(50):
                with contextlib.suppress(ValueError):
                    current().step(str(number), fail)
            self.step("last")
            gc.collect()
            self.calls.append(str(len(held)))
            raise ValueError("at the address of a released error")

        self.start(body)
        self.expect("last 0", "failed")
        self.assertNotIn("--redo", self.job.info().error)

    def test_thousand_long_failures_fit(self):
        def fail():
            raise ValueError("502 Bad Gateway: " + "<p>upstream is down</p> " * 85)

        def body():
            for number in range(1000):
                with contextlib.suppress(ValueError):
                    current().step(str(number), fail)
                if number == 500:
                    current().sleep("nap", 1)
            self.step("last")

        self.start(body)
        self.expect("last")
        self.assertEqual(len(self.saved()), 1000)

    def test_each_round_of_alternating_steps_has_its_own_failure(self):
        def body():
            for number in range(3):
                if self.tries("a") or self.tries("b"):
                    self.step(f"try-{number}")
                    break
            current().sleep("nap", 1)

        self.start(body, a=2, b=3)
        self.expect("a! b! a! b! a try-2")

    def test_loop_with_a_cursor_forgets_the_failures_of_its_earlier_iterations(self):
        def body():
            job = current()
            self.tries("before")
            tries = job.cursor("tries", 0)
            while not self.tries("card"):
                self.step(f"remind-{tries.value}")
                job.sleep(f"pause-{tries.value}", 1)
                tries.save(tries.value + 1)
            self.step(f"thanks-{tries.value}")
            self.tries("before")
            job.sleep("later", 1)

        self.start(body, before=1, card=2)
        self.expect("before! card! remind-0 card! remind-1 card thanks-2 before")
        self.assertEqual(self.saved(), [("before", "tries")])

    def test_failure_stays_if_its_step_is_not_in_the_cursors_loop(self):
        def body():
            sent = current().cursor("sent", 0)
            self.tries("card") or self.step("invoice")
            sent.save(1)
            current().sleep("later", 1)

        self.start(body, card=1)
        self.expect("card! invoice")

    def test_nested_step_runs_again_in_the_next_round_of_its_outer_step(self):
        def body():
            for number in range(2):
                with contextlib.suppress(ConnectionError):
                    return current().step("o" * 128, lambda: self.tries("a") or self.step("b"))
                current().sleep(str(number), 1)

        self.start(body, a=1, b=1)
        self.expect("a! b! a")

    def test_nested_failure_ends_with_its_outer_step(self):
        self.start(lambda: [current().step("outer", self.tries, "a"), self.step("b")], a=1)
        self.assertEqual((self.job.status, self.saved()), ("completed", []))

    def test_retry_after_forgets_a_failure_inside_a_failure(self):
        def body():
            try:
                current().step("outer", self.alerts)
            except ConnectionError as error:
                current().sleep("nap", 1)
                raise raftq.RetryAfter(1) from error

        self.start(body, store=1)
        self.expect("store! alert store")

    def test_retry_after_of_a_step_is_not_replayed(self):
        def body():
            try:
                current().step("api", call)
            finally:
                self.step("close")

        call = mock.Mock(side_effect=[raftq.RetryAfter(1), None])
        self.start(body)
        self.assertEqual((self.job.status, call.call_count), ("completed", 2))

    def test_saving_a_failure_again_restores_no_retry(self):
        def body():
            try:
                self.alerts()
            except ConnectionError as error:
                raise raftq.RetryAfter(1, counts=True) from error

        self.start(body, retries=2, store=9, alert=0)
        self.expect("store! alert store! store!", "failed")

    def test_one_exception_object_is_final_only_where_it_was_saved(self):
        error = ConnectionError()
        with mock.patch.object(self, "do", side_effect=[error, error, None]):
            self.start(lambda: self.tries("a") or self.step("b"), retries=1)
        self.assertEqual(self.job.status, "completed")

    def test_usage_error_and_cancellation_are_no_failures(self):
        async def body():
            with contextlib.suppress(raftq.Final):
                await current().astep("unsavable", object)
            with contextlib.suppress(raftq.Final):
                current().step("unsavable", lambda: object())
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self.astep("slow", 60), 0.01)
            await self.astep("next")

        self.start(body)
        self.assertEqual((self.job.status, self.saved()), ("completed", []))

    def test_failure_above_the_limit_fails_the_job_whatever_it_catches(self):
        def body(count):
            for number in range(count):
                with contextlib.suppress(BaseException):
                    current().step(str(number), int, "x")
            with contextlib.suppress(BaseException):
                self.step("last")

        self.start(lambda: body(1000))
        self.expect("last")
        self.start(lambda: body(1001))
        self.expect("", "failed")
        self.assertIn("1000 saved failures", self.job.info().error)

    def test_removed_option_fails_with_the_upgrade_step(self):
        with self.assertRaisesRegex(TypeError, "was removed.*delete the option"):
            self.app.task(warn_caught_steps=False)(self.alerts)
        self.assertRaisesRegex(TypeError, "removed", raftq.App, defaults={"warn_caught_steps": 0})


class InexactCopies(Case):
    TEXT = "violates auth_user_username_6821ab7c_uniq"

    def insert(self):
        current().step("insert", mock.Mock(side_effect=ValueError(self.TEXT)))

    def test_copy_may_not_change_the_branch(self):
        def times_out():
            try:
                raise TimeoutError
            except TimeoutError:
                int("x")

        def body(call, is_known, otherwise):
            current().cursor("sent", 0).save(1)
            for _ in range(2):
                try:
                    call()
                except ValueError as error:
                    if is_known(error):
                        self.step("merge")
                        return current().sleep("nap", 1)
                    if otherwise:
                        return otherwise()

        for part, *case in [
            ("exact text", self.insert, lambda it: self.TEXT in str(it)),
            ("__context__", lambda: current().step("a", times_out), lambda it: it.__context__),
        ]:
            for otherwise in lambda: self.step("refund"), int, None:
                self.start(lambda args=(*case, otherwise): body(*args))
                self.expect("merge", "failed")
                self.assertRegex(self.job.info().error, f"another branch.*{part}.*inside the step")

    def test_loop_may_resume_from_its_cursor(self):
        def body():
            done = current().cursor("done", 0)
            with contextlib.suppress(ValueError):
                self.insert()
            for number in range(done.value, 2):
                self.step(f"row-{number}")
                done.save(number + 1)
                current().sleep(f"pause-{number}", 1)

        self.start(body)
        self.expect("row-0 row-1")

    def test_another_branch_may_follow_first(self):
        def body():
            job = current()
            with contextlib.suppress(ValueError):
                self.insert()
            if job.attempt == 1:
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(job.step, "mail", self.do, "mail")
            job.sleep("nap", 1)

        self.start(body)
        self.expect("mail")


class Timeouts(Case):
    def after_timeout(self, action):
        """Returns whether a retry has reopened the timeout, and the requests for failures."""

        def body():
            try:
                current().wait_for("answer", timeout=1)
            except raftq.WaitTimeout:
                self.calls.append("late")
                action()

        write = MemoryStore.write_failure
        with mock.patch.object(MemoryStore, "write_failure", autospec=True) as spy:
            spy.side_effect = write
            self.start(body)
        self.job.retry()
        self.jobs.run(0, check=False)
        is_reopened = self.job.info().waiting_for == "answer"
        self.job.cancel()
        return is_reopened, [it.args[1].operation for it in spy.call_args_list]

    def test_retry_reopens_a_timeout_only_if_the_job_has_stopped_there(self):
        def give_up():
            raise raftq.Final("no answer")

        for action, expected in [
            (give_up, (True, [])),
            (lambda: 1 / 0, (False, [])),
            (lambda: current().step("a", int, "x"), (False, [])),
            (lambda: current().step("a", give_up), (False, ["go_on"])),
            (lambda: [current().cursor("a", 0), give_up()], (False, ["go_on"])),
            (lambda: [self.step("a"), give_up()], (False, [])),
        ]:
            self.assertEqual(self.after_timeout(action), expected)

    def test_redo_reopens_a_kept_timeout_but_no_sleep(self):
        def body():
            current().sleep("nap", 1)
            with contextlib.suppress(raftq.WaitTimeout):
                return current().wait_for("answer", timeout=1)
            self.step("a")

        self.start(body, a=1)
        self.assertRaises(raftq.Refused, self.job.retry, redo="nap")
        self.job.retry(redo="*")
        self.job.send("answer", "yes")
        self.assertEqual((self.job.result(), self.jobs.elapsed), ("yes", 2))


class Parallel(Case):
    async def falls_back(self, wrap=lambda call: call):
        try:
            await wrap(self.astep("a"))
        except ConnectionError:
            await wrap(self.astep("backup"))

    def test_retry_loop_beside_another_branch_replays_its_tries(self):
        async def body(*mail_after):
            """Each attempt's `mail` follows that try, or else the whole loop."""
            is_due, is_sent = asyncio.Event(), asyncio.Event()

            async def pay():
                for number in 1, 2, 3:
                    with contextlib.suppress(ConnectionError):
                        return await self.astep("card")
                    if number == mail_after[current().attempt - 1]:
                        is_due.set()
                        await is_sent.wait()
                await self.astep("invoice")

            async def mail():
                await is_due.wait()
                await self.astep("mail")
                is_sent.set()

            paying = asyncio.ensure_future(pay())
            paying.add_done_callback(lambda _: is_due.set())
            await asyncio.gather(paying, mail())
            await current().asleep("later", 1)
            await self.astep("ship")

        for mail_after, failures, calls in [
            ((1, None), 1, "card! mail card ship"),
            ((2, None), 2, "card! card! mail card ship"),
            ((1, None), 3, "card! mail card! card! invoice ship"),
            ((2, 1), 3, "card! card! mail card! invoice ship"),
            ((1, 2), 3, "card! mail card! card! invoice ship"),
        ]:
            with self.subTest(mail_after=mail_after, failures=failures):
                self.start(lambda it=mail_after: asyncio.run(body(*it)), card=failures)
                self.expect(calls)

    def test_step_that_starts_with_a_failed_one_does_not_save_it(self):
        async def body():
            await asyncio.gather(self.astep("a"), self.astep("b"))

        self.start(body, a=1)
        self.retry()
        self.expect("a! b | a")

    def test_uncaught_error_ends_the_task_before_the_next_branch_starts(self):
        async def body():
            one = asyncio.Semaphore(1)

            async def limited(name):
                async with one:
                    await self.astep(name, 0.01)

            await asyncio.gather(limited("a"), limited("b"))

        self.start(body, a=1)
        self.retry()
        self.expect("a! | a b")

    def test_loop_that_repeats_more_often_in_a_replay_keeps_its_failure(self):
        async def pay():
            for _ in range(current().attempt):
                with contextlib.suppress(ConnectionError):
                    return await self.astep("card")
            await self.astep("invoice")

        async def body():
            await (asyncio.ensure_future(pay()) if in_branch else pay())
            await current().asleep("later", 1)

        for in_branch in False, True:  # noqa: B007
            self.start(body, card=1)
            self.expect("card! invoice")

    def test_branch_uses_the_retries_before_it_goes_on(self):
        async def body():
            await asyncio.gather(self.falls_back())
            await current().asleep("nap", 1)

        self.start(body, retries=2, a=1)
        self.expect("a! a")
        self.start(body, retries=2, a=3)
        self.expect("a! a! a! backup")

    def test_final_error_of_a_branch_is_saved_at_once(self):
        async def body():
            await asyncio.gather(self.falls_back())

        self.down = {"a": 1}
        self.job = self.app.task(body, retries=2, final_on=ConnectionError).submit()
        self.jobs.run()
        self.expect("a! backup")

    def test_retry_lets_the_other_branches_save_their_steps(self):
        async def body():
            await asyncio.gather(self.falls_back(), self.astep("b", 0.1))

        self.start(body, retries=1, a=1)
        self.expect("a! b a")

    def test_sequential_code_in_a_helper_task_is_not_parallel(self):
        def limited(call):
            return asyncio.wait_for(call, 60)

        async def nested():
            await asyncio.gather(current().astep("outer", self.falls_back))

        for body in (
            lambda: self.falls_back(limited),
            lambda: asyncio.run(self.falls_back()),
            lambda: asyncio.run(self.falls_back(limited)),
            nested,
        ):
            self.start(body, retries=2, a=1)
            self.expect("a! backup")

    def test_thread_pool_uses_the_retries(self):
        def body():
            job = current()
            with ThreadPoolExecutor(1) as pool:
                for it in [pool.submit(job.step, name, self.do, name) for name in "ab"]:
                    it.result()

        self.start(body, retries=1, a=1)
        self.expect("a! a b")

    def asks_in_a_thread(self, is_checked):
        job, is_running = current(), threading.Event()

        def ask():
            is_running.set()
            self.do("ask")

        with ThreadPoolExecutor(1) as pool:
            asked = pool.submit(job.step, "ask", ask)
            asked.add_done_callback(lambda _: is_running.set())
            is_running.wait()
            try:
                job.sleep("answer", 60)
            finally:
                if is_checked:
                    asked.result()

    def test_job_does_not_wait_if_it_raises_the_error_of_its_thread(self):
        self.start(lambda: self.asks_in_a_thread(is_checked=True), ask=1)
        self.assertEqual((self.job.info().error, self.jobs.elapsed), ("ConnectionError: ask", 0))
        self.retry()
        self.expect("ask! | ask")

    def test_job_waits_if_it_ignores_the_error_of_its_thread(self):
        self.start(lambda: self.asks_in_a_thread(is_checked=False), ask=1)
        self.expect("ask!")
        self.assertEqual((self.saved(), self.jobs.elapsed), ([("ask", "answer")], 60))

    def test_threads_start_no_step_before_the_failure_is_saved(self):
        write, is_saving = MemoryStore.write_failure, threading.Event()

        def slowly(*args):
            is_saving.set()
            threading.Event().wait(0.1)
            self.calls.append("saved")
            return write(*args)

        def body():
            job = current()
            self.tries("a")
            with ThreadPoolExecutor(2) as pool:
                pool.submit(job.step, "b", self.do, "next")
                is_saving.wait()
                pool.submit(job.step, "c", self.do, "next")

        with mock.patch.object(MemoryStore, "write_failure", slowly):
            self.start(body, a=1)
        self.expect("a! saved next next")

    def test_error_of_a_thread_is_saved_as_its_coroutine_got_it(self):
        async def body():
            try:
                await current().astep("a", asyncio.to_thread, call)
            except OSError:
                await self.astep("alert")
                raise

        call = mock.Mock(side_effect=TimeoutError)  # asyncio replaces this exception.
        self.start(body, retries=1)
        self.assertEqual((self.job.info().attempt, self.saved()), (1, [("a", "alert")]))

    @needs_groups
    def test_task_group_stops_at_its_failure(self):
        async def body():
            async with asyncio.TaskGroup() as group:
                group.create_task(self.astep("a"))
                group.create_task(current().await_for("answer", timeout=0))

        self.start(body, a=1)
        self.assertEqual(self.saved(), [])
        self.job.send("answer")
        self.retry()
        self.expect("a! | a")

    @needs_groups
    def test_group_of_saved_failures_is_final_unless_it_causes_a_retry_after(self):
        from builtins import ExceptionGroup

        def body(asks):
            errors = []
            for name in "abc":
                try:
                    self.step(name)
                except ConnectionError as error:
                    errors.append(error)
            if errors and asks:
                raise raftq.RetryAfter(1) from ExceptionGroup("rows", errors)
            if errors:
                raise ExceptionGroup("rows", errors)

        self.start(lambda: body(True), a=1, b=1)
        self.expect("a! b! c a b")
        self.start(lambda: body(False), retries=3, a=1, b=1)
        self.assertEqual((self.job.status, self.job.info().attempt), ("failed", 1))
