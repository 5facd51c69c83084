"""Concurrent submits keep their order within a group or a unique key."""

import asyncio
import json
import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

import raftq
from raftq._cluster._backend import _request_limit_s
from raftq._cluster._submit_order import OrderedSubmit
from support import DEADLINE_S, Cluster, until

FULL = raftq.Refused("full", raftq.RESOURCE_EXHAUSTED, "RESOURCE_EXHAUSTED")


def record(number: int, padding: str = "") -> None: ...


def gathered(calls):
    async def run():
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(run())


async def release(event):
    event.set()


class Order(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cls.cluster.close)

    def setUp(self):
        self.app = raftq.App(self.cluster.addrs, queue=self.id()[-40:], timeout=DEADLINE_S)
        self.addCleanup(self.app.client.close)
        self.task = self.app.task(record)
        self.accepted, self.requests, self.lock = [], 0, threading.Lock()
        self.before = lambda kind, numbers: None
        call = self.app.client.call

        def spy(kind, body, *args):
            if kind not in (raftq.SUBMIT_JOB, raftq.SUBMIT_BATCH):
                return call(kind, body, *args)
            payloads = [job["body"]["payload"] for job in body.get("jobs", [body])]
            numbers = [json.loads(payload)["number"] for payload in payloads]
            if response := self.before(kind, numbers):
                return response
            with self.lock:
                response = call(kind, body, *args)
                self.accepted += numbers
                self.requests += 1
            return response

        self.app.client.call = spy

    def test_the_last_replacement_wins_and_requests_are_shared(self):
        task = self.task.options(unique=lambda number: number % 5, replace=True)
        go = threading.Event()
        self.before = lambda *_: not go.wait(DEADLINE_S)  # A stall must not separate the calls.
        calls = [task.asubmit(n, "x" * 600_000 * (n == 7)) for n in range(1000)]
        *jobs, _ = gathered([*calls, release(go)])
        pending = self.app.client.list("pending", task.queue)
        self.assertEqual({job["id"].hex() for job in pending}, {job.id for job in jobs[-5:]})
        for key in range(5):
            self.assertEqual([n for n in self.accepted if n % 5 == key], [*range(key, 1000, 5)])
        self.assertLess(self.requests, 200)

    def test_newest_follows_the_submits_and_not_the_ids(self):
        client, queue = self.app.client, self.task.queue
        ids = [bytes([byte]) * 16 for byte in (0x77, 0xEE, 0x11, 0x99)]
        for job_id in ids:
            client.submit(payload=b'{"number": 0}', queue=queue, job_id=job_id)
        self.assertEqual([job["id"] for job in client.list(queue=queue, newest=True)], ids[::-1])
        self.assertEqual([job["id"] for job in client.list(queue=queue)], sorted(ids))

    def test_workflows_and_given_ids_keep_their_places(self):
        task = self.task.options(group="a")
        calls = []
        for number in range(0, 80, 4):
            calls.append(task.asubmit(number, "x" * 100_000))
            calls.append(task.map([number + 1, number + 2]).asubmit())
            calls.append(task.options(job_id=f"{number + 1:032x}").asubmit(number + 3))
        gathered(calls)
        self.assertEqual(self.accepted, list(range(80)))

    def test_a_hook_can_submit_to_the_same_group(self):
        task = self.task.options(group="a")

        @self.app.around_submit
        def audit(submission):
            number = submission.arguments["number"]
            if number < 10:
                task.submit(number + 10)
            yield
            if number < 10:
                task.submit(number + 20)

        task.submit(0)
        self.assertEqual(self.accepted, [10, 0, 20])
        gathered(task.asubmit(number) for number in (1, 2))
        self.assertCountEqual(self.accepted[3:], [11, 1, 21, 12, 2, 22])
        self.assertLess(self.accepted.index(1), self.accepted.index(2))

    def test_a_thread_waits_for_its_group_but_not_for_others(self):
        is_sending, go = threading.Event(), threading.Event()
        self.before = lambda _, numbers: numbers == [0] and (is_sending.set(), go.wait())[0]
        task = self.task.options(group=lambda number: number % 2)
        with ThreadPoolExecutor(2) as pool:
            self.addCleanup(go.set)
            try:
                pool.submit(task.submit, 0)
                is_sending.wait(DEADLINE_S)
                second = pool.submit(task.submit, 2)
                until(second.running, "the second call")
                for number in (1, 3, 5):
                    task.submit(number)
            finally:
                go.set()
        self.assertEqual(self.accepted, [1, 3, 5, 0, 2])

    def test_rejected_jobs_are_sent_again_in_order(self):
        def reject_batches(kind, _numbers):
            if kind == raftq.SUBMIT_BATCH:
                raise FULL

        self.before = reject_batches
        gathered(self.task.options(group="a").asubmit(number) for number in range(150))
        self.assertEqual(self.accepted, list(range(150)))

    def test_a_rejected_job_is_not_sent_after_its_replacement(self):
        task, go = self.task.options(unique="a", replace=True), threading.Event()

        def respond(_kind, numbers):
            go.wait(DEADLINE_S)
            ok = {"ok": {"id": bytes(16), "created": True}}
            return numbers == [1, 2] and {"results": [{"refused": {"code": FULL.code}}, ok]}

        self.before = respond
        first = task.asubmit(0, "x" * 600_000)  # too large to share its request
        calls = [first, task.asubmit(1), task.asubmit(2), release(go)]
        _, rejected, accepted, _ = gathered(calls)
        self.assertEqual((rejected.code, accepted.id, self.accepted), (FULL.code, "0" * 32, [0]))

    def test_an_old_submit_leaves_its_request_the_time_for_a_response(self):
        backend, limits = self.app._connected(), []
        self.app.client.submit_batch = lambda _jobs: limits.append(_request_limit_s.get()) or []
        deadlines = backend.now(), backend.now() + 600
        backend._send_ordered_together([OrderedSubmit([{}], (), set(), at) for at in deadlines])
        self.assertEqual(limits, [raftq._core.TRY_SECONDS])

    def test_a_submit_that_gives_up_blocks_no_later_one(self):
        task, go = self.task.options(group="a"), threading.Event()
        self.addCleanup(go.set)
        self.before = lambda *_: not go.wait(DEADLINE_S)

        async def submit_all():
            first = asyncio.ensure_future(task.asubmit(0, "x" * 600_000))
            await asyncio.sleep(0)
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(task.asubmit(1), 0.05)
            go.set()
            await asyncio.gather(first, task.asubmit(2))

        asyncio.run(submit_all())
        self.assertEqual(self.accepted, [0, 2])
