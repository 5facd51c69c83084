"""Concurrent saves reach the node together, and each succeeds or fails alone."""

import asyncio
import os
import queue
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import raftq
from raftq._cluster._checkpoints import CHECKPOINT_BYTES_MAX, VALUE_BYTES_MAX, ClusterStore, Write
from raftq._cluster._save_pipeline import ROUNDS_MAX, SavePipeline
from support import DEADLINE_S, Cluster, until

JOBS = 6


async def work(value: int) -> int:
    return value


def step(job):
    return job.step("a", int, 1)


def astep(job):
    return asyncio.run(job.astep("a", work, 1))


def cursor(job):
    job.cursor("a", 0).save(1)
    return 1


class MergedSaves(unittest.TestCase):
    """The test acts for the handlers of a worker. Saves collect behind a round that it holds."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cls.cluster.close)

    def setUp(self):
        client = self.client = raftq.Client(self.cluster.addrs, DEADLINE_S)
        self.addCleanup(client.close)
        self.pool, self.attempts, ended = ThreadPoolExecutor(JOBS + 1), [], threading.Event()
        self.addCleanup(self.pool.shutdown)
        worker, name = raftq.Worker(self.cluster.addrs, JOBS), os.urandom(8).hex()
        worker.task(name)(lambda job: str(self.attempts.append(job) or ended.wait()))
        self.addCleanup(worker.stop)
        self.addCleanup(ended.set)
        self.pool.submit(worker.run)
        client.submit_batch([{"payload": b"", "queue": name, "lease": "5m"}] * JOBS)
        until(lambda: len(self.attempts) == JOBS, "the jobs start")
        self.pipeline = SavePipeline(client, DEADLINE_S)
        self.jobs = [
            raftq.Context("id", "task", name, _store=ClusterStore(client, it, self.pipeline))
            for it in self.attempts
        ]

    def hold(self):
        self.rounds, self.gate, send = [], threading.Event(), self.client._try_together

        def send_later(*args):
            if self.gate.is_set():
                self.rounds.append(send(*args))
                return self.rounds[-1]
            is_held.set()
            self.gate.wait()
            return [False]

        self.addCleanup(self.gate.set)
        self.client._try_together, is_held = send_later, threading.Event()
        self.pipeline.blocked_threads.add(0)
        self.pipeline.offer({"value": b""}, bool)
        self.assertTrue(is_held.wait(DEADLINE_S))

    def collect(self, saves):
        self.hold()
        futures = []
        for save, job in zip(saves, self.jobs):
            futures.append(self.pool.submit(save, job))
            until(lambda: len(self.pipeline._waiting) == len(futures), "the save is queued")
        return futures

    def saved(self, number):
        return [it["name"] for it in self.client.checkpoints(self.attempts[number].id)]

    def test_stale_and_excessive_saves_fail_alone(self):
        for number in range(CHECKPOINT_BYTES_MAX // VALUE_BYTES_MAX):
            self.jobs[1]._store.write(Write("step", str(number), bytes(VALUE_BYTES_MAX)))
        futures = self.collect([step, astep, cursor, step, astep, cursor])
        stale = self.attempts[3]
        update = raftq.update_body(stale.id, stale.fence, b"", "ended")
        self.client.call(raftq.BATCH_UPDATE_JOB_STATUS, {"updates": [update]})
        self.assertFalse(any(it.done() for it in futures))
        self.gate.set()
        self.assertRaises(raftq.Final, futures[1].result, DEADLINE_S)
        self.assertRaises(raftq.AttemptEnded, futures[3].result, DEADLINE_S)
        for number in (0, 2, 4, 5):
            self.assertEqual((futures[number].result(DEADLINE_S), self.saved(number)), (1, ["a"]))
        self.assertEqual(self.rounds[0], [True, False, True, False, True, True])

    def test_cancelled_coroutine_leaves_its_round_at_once(self):
        is_aborted = threading.Event()

        async def aborted(job):
            saving = asyncio.ensure_future(job.astep("a", work, 1))
            await asyncio.to_thread(is_aborted.wait, DEADLINE_S)
            saving.cancel()
            await asyncio.wait([saving])
            return saving.cancelled()

        first, *others = self.collect([lambda job: asyncio.run(aborted(job)), step, astep])
        is_aborted.set()
        self.assertTrue(first.result(DEADLINE_S))
        self.gate.set()
        self.assertEqual([it.result(DEADLINE_S) for it in others], [1, 1])
        self.assertEqual(self.rounds, [[True] * 3])

    def test_aborted_thread_does_not_outwait_its_one_try(self):
        (other,) = self.collect([astep])
        self.attempts[1]._is_dropped, self.pipeline._timeout_s = True, 0.1
        with mock.patch("raftq._cluster._checkpoints.FIRST_TIMEOUT_S", 0.05):
            self.assertRaises(raftq.AttemptEnded, cursor, self.jobs[1])
        self.gate.set()
        self.assertEqual((other.result(DEADLINE_S), self.saved(0)), (1, ["a"]))

    def test_failed_round_is_repeated_in_the_order_of_each_attempt(self):
        async def several(job):
            return await asyncio.gather(*(job.astep(name, work, 1) for name in "abc"))

        futures = self.collect([lambda job: asyncio.run(several(job)), step, cursor])
        with mock.patch.object(raftq.Connection, "_request_together", side_effect=OSError):
            self.gate.set()
            self.assertEqual([it.result(DEADLINE_S) for it in futures], [[1] * 3, 1, 1])
        self.assertEqual(list(map(self.saved, range(3))), [list("abc"), ["a"], ["a"]])


class OverlappingRounds(unittest.TestCase):
    """No round ends until the test opens its gate."""

    def setUp(self):
        self.rounds = queue.Queue()
        self.pipeline = SavePipeline(mock.Mock(_try_together=self.send), DEADLINE_S, ROUNDS_MAX)

    def send(self, _kind, bodies, timeout):
        self.rounds.put(([it["value"] for it in bodies], gate := threading.Event()))
        return [gate.wait(timeout)] * len(bodies)

    def offer(self, fence, value):
        self.assertTrue(self.pipeline.offer({"fence": fence, "value": value}, bool))

    def expect_round(self, *values):
        sent, gate = self.rounds.get(timeout=DEADLINE_S)
        self.addCleanup(gate.set)
        self.assertEqual(sent, list(values))
        return gate

    def test_eight_rounds_overlap_and_further_saves_share_the_next(self):
        for fence in range(8):
            self.offer(fence, b"a")
            gate = self.expect_round(b"a")
        self.offer(8, b"b")
        self.offer(9, b"c")
        self.assertEqual(self.pipeline._threads, 8)
        gate.set()
        self.expect_round(b"b", b"c")

    def test_only_other_attempts_overtake_a_save(self):
        self.offer(1, b"a")
        gate = self.expect_round(b"a")
        for fence, value in (1, b"b"), (1, b"c"), (2, b"other"):
            self.offer(fence, value)
        self.expect_round(b"other")
        gate.set()
        self.expect_round(b"b", b"c")
