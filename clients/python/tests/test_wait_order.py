"""When a replayed wait returns, relative to the other coroutines of its attempt."""

import asyncio
import unittest

import raftq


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
