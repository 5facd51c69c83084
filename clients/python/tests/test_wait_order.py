"""When a replayed wait returns, relative to the other coroutines of its attempt."""

import asyncio
import threading
import time
import unittest
from unittest import mock

import raftq
from raftq._job._turns import Turns
from raftq._memory_jobs import MemoryStore
from support import DEADLINE_S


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


class SecondWait(unittest.TestCase):
    """One branch opens a wait while the outcome of another branch's wait needs its turn."""

    def run_branches(self, is_replayed, open_wait=lambda job: job.await_for("b", timeout="1d")):
        """Returns the attempts that ran the step after the first wait, and the open wait."""
        app, attempts = raftq.App(), []

        async def first(job):
            await job.await_for("a", timeout="1d")
            await asyncio.gather(job.astep("after", lambda: attempts.append(job.attempt)))

        async def second(job):
            await job.astep("0", int)
            await open_wait(job)

        async def let_threads_run():
            while True:
                time.sleep(0.001)
                await asyncio.sleep(0)

        @app.task(retries=1, backoff=0)
        async def branches():
            job = raftq.current()
            if job.attempt == 1:
                for name in "012":
                    await job.astep(name, int)
                if is_replayed:
                    await job.await_for("a", timeout="1d")
                raise OSError
            busy = asyncio.ensure_future(let_threads_run())
            try:
                await asyncio.gather(first(job), second(job), *(job.astep(it, int) for it in "12"))
            finally:
                busy.cancel()

        with app.testing() as queue:
            (job := branches.submit()).send("a")
            queue.run(0)
            return attempts, job.info().waiting_for

    def test_step_after_a_replayed_outcome_starts(self):
        self.assertEqual(self.run_branches(is_replayed=True), ([2], "b"))

    def test_step_after_a_new_outcome_starts(self):
        self.assertEqual(self.run_branches(is_replayed=False), ([2], "b"))

    def test_outcome_takes_no_turn_once_another_wait_is_requested(self):
        app, has_returned, wait = raftq.App(), threading.Event(), MemoryStore.wait

        def answer_second_late(store, request):
            if request.name == "b":
                has_returned.wait(DEADLINE_S)
            return wait(store, request)

        async def first(job):
            await job.await_for("a", timeout="1d")
            has_returned.set()

        @app.task
        async def branches():
            job = raftq.current()
            await asyncio.gather(first(job), job.await_for("b", timeout="1d"))

        with mock.patch.object(MemoryStore, "wait", answer_second_late), app.testing() as queue:
            with mock.patch.object(Turns, "_tick", autospec=True, side_effect=Turns._tick) as tick:
                branches.submit().send("a")
                queue.run(0)
        self.assertEqual((has_returned.is_set(), tick.call_count), (True, 0))

    def test_cancelled_call_still_opens_its_wait(self):
        async def give_up(job):
            call = asyncio.ensure_future(job.await_for("b", timeout="1d"))
            await asyncio.sleep(0)
            call.cancel()

        _, waiting_for = self.run_branches(True, give_up)
        self.assertEqual(waiting_for, "b")
