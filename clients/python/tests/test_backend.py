"""Concurrent submits that share a request."""

import threading
import unittest
from concurrent.futures import Future
from unittest import mock

from raftq._cluster._backend import Cluster, _Submit
from raftq._core import RESOURCE_EXHAUSTED, Refused
from support import DEADLINE_S


class MergedSubmits(unittest.TestCase):
    def test_a_job_for_a_full_queue_does_not_delay_the_others(self):
        has_room = threading.Event()
        self.addCleanup(has_room.set)

        def submit(job_id):
            if job_id == b"full":
                has_room.wait(DEADLINE_S)
            return job_id

        client = mock.Mock(timeout=DEADLINE_S, submit=submit)
        client.submit_batch.return_value = [Refused("full", RESOURCE_EXHAUSTED)] * 2
        cluster = Cluster(client)
        deadline = cluster.now() + DEADLINE_S
        full, other = (_Submit({"job_id": id}, deadline, Future()) for id in (b"full", b"other"))
        cluster._submits.extend([full, other])
        cluster._threads.submit(cluster._send_submits)
        self.assertEqual(other.future.result(5), b"other")
        self.assertFalse(full.future.done())
