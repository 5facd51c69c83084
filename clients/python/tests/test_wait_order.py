"""When a wait returns or opens, relative to the other coroutines of its attempt."""

import asyncio
import contextlib
import gc
import time
import unittest
import weakref

import raftq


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

    @app.task(warn_caught_steps=False)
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


async def lose(job):
    if job.attempt > 1:
        raise OSError
    await asyncio.Event().wait()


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
        self.assertEqual(twice(lambda job: asyncio.ensure_future(body(job))), [1, 0])

    def test_loser_does_not_win_by_failing_at_once(self):
        seen = twice(lambda job: race(job.astep("late", lose, job), job.asleep("nap", 0)))
        self.assertEqual([has_slept for _, has_slept in seen], [True, True])

    def test_failure_follows_a_wait_that_needs_its_turn(self):
        async def steps(job):
            await job.astep("early", int)
            await job.astep("late", lose, job)

        seen = twice(lambda job: race(steps(job), job.asleep("nap", 0)))
        self.assertEqual(seen, [[False, True]] * 2)

    def test_later_outcome_keeps_its_distance(self):
        for other in lambda job: job.astep("b", int), lambda job: job.asleep("b", 0):
            seen = twice(lambda job, other=other: race(job.asleep("a", 0), other(job)))
            self.assertEqual(seen, [[True, False]] * 2)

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


class SecondWait(unittest.TestCase):
    """One branch opens a wait while the results of other branches need their turns."""

    def define(self, app, handler):
        return app.task(name="branches", retries=1, backoff=0)(handler)

    def run_branches(self, *branches, saved="", join=asyncio.gather):
        """Runs branches in a second attempt, and returns the steps that it has run.

        Each word is a call. `a`, `b` and `c` wait for early signals, and `open` for a missing one.
        `cancel` abandons that wait at once, `cursor` saves a cursor, and other words are steps.
        """
        app, steps = raftq.App(), []

        async def run(calls):
            job = raftq.current()
            for name in calls.split():
                if name in ("a", "b", "c", "open"):
                    await job.await_for(name, timeout="1d")
                elif name == "cancel":
                    call = asyncio.ensure_future(run("open"))
                    await asyncio.sleep(0)
                    call.cancel()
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
            await on_busy_loop(join(*map(run, branches)))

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

    def test_step_starts_although_the_second_call_is_cancelled(self):
        for saved in "0 1 a", "0 1":
            self.assertEqual(self.run_branches("a mail", "0 cancel", "1", saved=saved), ["mail"])

    def test_later_result_starts_no_step(self):
        for opens in "0 open", "0 cancel":
            self.assertEqual(self.run_branches(opens, "1 2 never"), ["0", "1", "2"])
            self.assertEqual(self.run_branches(opens, "1 cursor never"), ["0", "1"])

    def test_new_outcome_does_not_delay_other_requests(self):
        self.assertEqual(self.run_branches("0 a b", "1 2 open", "c"), ["0", "1", "2"])

    def test_branch_does_not_fall_behind_during_a_replay(self):
        self.assertEqual(self.run_branches("a b", "0 cancel", saved="0 a"), [])
        self.assertEqual(self.run_branches("0 1 never", "a open", saved="0 a"), ["1"])
        self.assertEqual(self.run_branches("0", "a open", "b 1 never", saved="0 b a"), ["1"])

    def test_cursor_does_not_overtake_a_new_outcome(self):
        self.assertEqual(self.run_branches("a b", "cursor open"), [])
        self.assertEqual(self.run_branches("0 cursor open", "a b"), ["0"])

    def test_cursor_does_not_overtake_a_held_request(self):
        self.assertEqual(self.run_branches("0", "a open", "cursor never", saved="0 a"), [])
        self.assertEqual(self.run_branches("0", "a c b", "cursor open", saved="0 a"), [])

    def test_wait_opens_although_the_task_returns_first(self):
        def first(*calls):
            tasks = list(map(asyncio.ensure_future, calls))
            return asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)

        self.run_branches("0", "1", "a", "open", saved="0 1 a", join=first)


class SecondWaitInOwnLoop(SecondWait):
    """The same in a sync task, whose loop stops when its coroutine ends."""

    def define(self, app, handler):
        return super().define(app, lambda: asyncio.run(handler()))


class LoopPerCall(unittest.TestCase):
    """A sync task can use `asyncio.run` for any number of cursor saves and failing steps."""

    def test_attempt_does_not_keep_the_loops(self):
        app, loops = raftq.App(), weakref.WeakSet()

        async def noting_loop(call):
            loops.add(asyncio.get_running_loop())
            with contextlib.suppress(ValueError):
                await call

        @app.task(warn_caught_steps=False)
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
