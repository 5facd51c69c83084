"""Abandoned objects release their threads and files, but unfinished work needs no reference."""

import asyncio
import gc
import os
import threading
import unittest
import warnings
import weakref
from unittest import mock

import raftq
from leaks import COUNT, in_threads, no_leaks
from raftq._running._worker import TaskWorker
from support import DEADLINE_S, Cluster, until


def setUpModule():
    global cluster
    cluster = Cluster(os.environ["RAFTQ"])
    unittest.addModuleCleanup(cluster.close)
    cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))


async def double(number: int) -> int:
    return await raftq.current().astep("double", lambda: 2 * number)


class Leaks(unittest.TestCase):
    def setUp(self):
        self.queue = self._testMethodName[:64]
        caught = warnings.catch_warnings()
        caught.__enter__()
        self.addCleanup(caught.__exit__)
        warnings.simplefilter("ignore", ResourceWarning)

    def declare(self):
        app = raftq.App(name="leaks", queue=self.queue)
        return app, app.task(double)

    def start_worker(self):
        """Returns a function that stops it, and that has no reference to it until then."""
        worker = TaskWorker(self.declare()[0], None, slots=8)
        thread, core = threading.Thread(target=worker.run), weakref.ref(worker._worker)
        thread.start()

        def stop():
            core().stop()
            thread.join()

        return stop

    def test_clients(self):
        with no_leaks():
            in_threads(lambda: raftq.Client(cluster.addrs).status())

    def test_applications_and_a_stopped_worker(self):
        apps = weakref.WeakSet()

        async def call_async(task):
            return await (await task.asubmit(2)).aresult(DEADLINE_S)

        def call():
            app, task = self.declare()
            apps.add(app)
            return task.submit(1).result(DEADLINE_S) + asyncio.run(call_async(task))

        with no_leaks():
            stop = self.start_worker()
            gc.collect()
            try:
                self.assertEqual(in_threads(call), [6] * COUNT)
            finally:
                stop()
        self.assertEqual(len(apps), 0)

    def test_waits_that_end_without_a_result(self):
        async def cancel(job):
            waiting = asyncio.ensure_future(job.aresult())
            await asyncio.sleep(0)
            waiting.cancel()

        def give_up():
            job = self.declare()[1].submit(1)
            self.assertRaises(TimeoutError, job.result, 0.01)
            asyncio.run(cancel(job))

        with no_leaks():
            in_threads(give_up, 30)

    def test_test_queues(self):
        def run(is_closed):
            app, task = self.declare()
            with app.testing() as queue:
                task.submit(1)
                if not is_closed:
                    queue.run()
            queue.run()

        with no_leaks():
            for number in range(30):
                run(is_closed=number % 2)

    def test_submit_and_result_outlive_their_application(self):
        async def call():
            return await (await self.declare()[1].asubmit(21)).aresult(DEADLINE_S)

        async def main():
            pending = asyncio.ensure_future(call())
            await asyncio.sleep(0)
            gc.collect()
            with raftq.Client(cluster.addrs) as client:
                await asyncio.to_thread(until, lambda: client.list(queue=self.queue), "the submit")
            gc.collect()
            self.addCleanup(self.start_worker())
            return await pending

        self.assertEqual(asyncio.run(main()), 42)
