"""When a wait returns or opens, relative to the other coroutines of its attempt."""

import asyncio
import contextlib
import gc
import time
import unittest
import weakref
from unittest import mock

import raftq
from raftq._cluster._signals import Wait
from raftq._memory_store import MemoryStore


async def on_busy_loop(call):
    """Slows the event loop down, so that responses arrive during the turns of earlier ones."""

    async def let_threads_run():
        while True:
            time.sleep(0.001)
            await asyncio.sleep(0)

    busy = asyncio.ensure_future(let_threads_run())
    try:
        return await call
    finally:
        busy.cancel()


def twice(body):
    """Returns the values of a coroutine function in a first attempt and in its replay."""
    app, seen = raftq.App(), []

    @app.task
    async def replays():
        seen.append(await body(raftq.current()))
        await raftq.current().asleep("replay", "1d")

    with app.testing():
        replays.submit().result()
    return seen


async def race(*calls):
    """Returns whether each call is among the first to end."""
    tasks = list(map(asyncio.ensure_future, calls))
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task in done for task in tasks]


class Replay(unittest.TestCase):
    def test_wait_that_nothing_precedes_does_not_yield(self):
        async def body(job):
            await job.astep("outer", job.astep, "nested", int)
            yields = []
            asyncio.get_running_loop().call_soon(yields.append, 1)
            for name in "ab":
                await job.asleep(name, 0)
            return len(yields)

        self.assertEqual(twice(body), [1, 0])

    def test_wait_follows_a_step_that_nothing_awaits(self):
        async def body(job):
            step = asyncio.ensure_future(job.astep("s", asyncio.sleep, 0.01))
            await job.asleep("nap", 0)
            return step.done()

        self.assertEqual(twice(body), [True, True])

    def test_saved_failure_keeps_its_place(self):
        async def body(job):
            order = []

            async def work(name):
                while len(order) < "abc".index(name):
                    await asyncio.sleep(0.001)
                if name == "b":
                    raise OSError

            async def note(name):
                with contextlib.suppress(OSError):
                    await job.astep(name, work, name)
                order.append(name)

            await asyncio.gather(*map(note, "cba"))
            return "".join(order)

        self.assertEqual(twice(body), ["abc"] * 2)

    def test_new_failure_follows_the_replayed_results(self):
        async def body(job):
            async def lose():
                if job.attempt > 1:
                    raise OSError
                await asyncio.Event().wait()

            return await race(job.astep("late", lose), job.astep("early", int))

        self.assertEqual([has_won for _, has_won in twice(body)], [True, True])

    def test_later_outcome_keeps_its_distance(self):
        seen = twice(lambda job: race(job.asleep("a", 0), job.asleep("b", 0)))
        self.assertEqual(seen, [[True, False]] * 2)
        seen = twice(lambda job: race(job.asleep("a", 0), job.astep("b", int)))
        self.assertEqual(seen, [[False, True]] * 2)

    def test_race_with_two_waits_keeps_its_winner(self):
        def body(job):
            return on_busy_loop(race(job.astep("s", int), job.asleep("a", 0), job.asleep("b", 0)))

        self.assertEqual(twice(body), [[True, False, False]] * 2)

    def test_cursor_keeps_the_value_of_the_last_call(self):
        async def body(job):
            cursor = await job.acursor("cursor", 0)
            calls = []

            async def save(value, is_after_nap):
                if is_after_nap:
                    await job.asleep("nap", 0)
                calls.append(value)
                await cursor.asave(value)

            await asyncio.gather(job.astep("s", int), save(1, True), save(2, False))
            return cursor.value == calls[-1]

        self.assertEqual(twice(body), [True, True])


class Branches(unittest.TestCase):
    """One branch calls a wait while the others have work to do."""

    def define(self, app, handler):
        return app.task(name="branches", retries=1, backoff=0)(handler)

    def run_branches(self, *branches, saved=""):
        """Runs branches in a second attempt, and returns the steps that it has run.

        Each word is a call. `a`, `b` and `c` wait for early signals, and `open` for a missing one.
        `cursor` saves a cursor, and other words are steps.
        """
        app, steps = raftq.App(), []

        async def run(calls):
            job = raftq.current()
            for name in calls.split():
                if name in ("a", "b", "c", "open"):
                    await job.await_for(name, timeout="1d")
                elif name == "cursor":
                    await (await job.acursor(name, 0)).asave(1)
                elif name == "mail":  # It needs more than one iteration of the loop to start.
                    await asyncio.gather(job.astep(name, steps.append, name))
                else:
                    await job.astep(name, steps.append, name)

        async def handler():
            if raftq.current().attempt == 1:
                await run(saved)
                steps.clear()
                raise OSError
            await on_busy_loop(asyncio.gather(*map(run, branches)))

        task = self.define(app, handler)
        with app.testing() as queue:
            job = task.submit()
            for name in "abc":
                job.send(name)
            queue.run(0)
            self.assertEqual((job.info().status, job.info().waiting_for), ("pending", "open"))
        return sorted(steps)

    def test_step_after_a_replayed_outcome_starts(self):
        self.assertEqual(self.run_branches("a mail", "0 open", "1", saved="0 1 a"), ["mail"])

    def test_step_after_a_new_outcome_starts(self):
        self.assertEqual(self.run_branches("a mail", "0 open", "1", saved="0 1"), ["mail"])
        self.assertEqual(self.run_branches("a mail", "open"), ["mail"])

    def test_every_branch_runs_its_steps_first(self):
        for saved in "", "0", "0 1":
            self.assertIn("3", self.run_branches("open", "0 1 cursor 2 3", saved=saved))

    def test_replayed_waits_precede_a_new_one(self):
        self.assertEqual(self.run_branches("open", "a b mail", "0 c", saved="0 a c b"), ["mail"])

    def test_second_wait_is_final_even_after_steps(self):
        with self.assertRaisesRegex(raftq.JobFailed, "'open' and 'a' at the same time"):
            self.run_branches("open", "0 1 a")


class BranchesInOwnLoop(Branches):
    """The same in a sync task, whose loop stops when its coroutine ends."""

    def define(self, app, handler):
        return super().define(app, lambda: asyncio.run(handler()))


class Beginning(unittest.TestCase):
    def run_task(self, body):
        app = raftq.App()
        task = app.task(body, name="body")
        with app.testing() as queue:
            job = task.submit()
            queue.run(0)
            return job.info(), [it.name for it in job.checkpoints()]

    def test_no_step_starts_beside_the_request(self):
        request, started = MemoryStore.wait, []

        def slowly(store, wait):
            started.append("request")
            time.sleep(0.1)
            return request(store, wait)

        async def body(step):
            async def later():
                while not started:
                    await asyncio.sleep(0.001)
                await step(raftq.current(), "late", started.append, "step")

            await asyncio.gather(raftq.current().asleep("nap", 1), later())

        def in_thread(job, *args):
            return asyncio.to_thread(job.step, *args)

        for step in raftq.Context.astep, in_thread:
            started.clear()
            with mock.patch.object(MemoryStore, "wait", slowly):
                info, _ = self.run_task(lambda step=step: body(step))
            self.assertEqual((info.waiting_for, started), ("nap", ["request"]))

    def test_wait_does_not_begin_after_the_task_has_returned(self):
        async def body():
            job = raftq.current()
            calls = job.asleep("nap", 1), job.astep("s", int)
            await asyncio.wait(map(asyncio.ensure_future, calls), return_when="FIRST_COMPLETED")

        info, saved = self.run_task(body)
        self.assertEqual((info.status, saved), ("completed", ["s"]))

    def test_blocking_wait_beside_a_coroutines_step_is_final(self):
        async def body():
            step = asyncio.ensure_future(raftq.current().astep("s", asyncio.sleep, 0.05))
            await asyncio.sleep(0)
            raftq.current().sleep("nap", 1)
            await step

        self.assertRaisesRegex(raftq.JobFailed, "use asleep", self.run_task, body)

    def test_job_with_a_failed_step_beside_its_open_wait_completes(self):
        """A 0.8.0 worker can leave a job in this state."""
        app = raftq.App()

        @app.task(retries=1)
        async def asks():
            job = raftq.current()
            if job.attempt == 1:
                job._ledger.wait(Wait("answer", 1000, sleep=False))
            return await asyncio.gather(job.await_for("answer", timeout=1), job.astep("ask", int))

        with app.testing() as queue:
            job = asks.submit()
            queue.run(0)
            self.assertEqual((job.info().waiting_for, job.checkpoints()), ("answer", []))
            job.send("answer", "yes")
            self.assertEqual(job.result(), ["yes", 0])


class LoopPerCall(unittest.TestCase):
    """A sync task can use `asyncio.run` for any number of cursor saves and failing steps."""

    def test_attempt_does_not_keep_the_loops(self):
        app, loops = raftq.App(), weakref.WeakSet()

        async def noting_loop(call):
            loops.add(asyncio.get_running_loop())
            with contextlib.suppress(ValueError):
                await call

        @app.task
        def count_loops():
            job = raftq.current()
            job.sleep("nap", 0)
            asyncio.run(job.astep("first", int))
            cursor = job.cursor("cursor", 0)
            for item in range(10):
                asyncio.run(noting_loop(cursor.asave(item)))
                asyncio.run(noting_loop(job.astep("fails", int, "x")))
            gc.collect()
            return len(loops)

        with app.testing():
            self.assertEqual(count_loops.submit().result(), 0)
