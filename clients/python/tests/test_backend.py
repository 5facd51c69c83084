"""Concurrent submits that share a request, and submits that wait for room."""

import socket
import threading
import time
import unittest
from concurrent.futures import Future
from unittest import mock

from raftq._cluster._backend import Cluster, _Submit
from raftq._core import RESOURCE_EXHAUSTED, Client, RaftqError, Refused, _client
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


class FullCluster(unittest.TestCase):
    """The clock is simulated. A response takes 0.1 s, and a pause ends just before the deadline."""

    def setUp(self):
        self.client, self.now, self.losses = Client("node:1"), time.monotonic(), 0
        self.client._connection, self.client._request = self.connect, self.reject
        clock = mock.Mock(monotonic=lambda: self.now, sleep=self.sleep)
        patch = mock.patch.object(_client, "time", clock)
        self.addCleanup(patch.stop)
        patch.start()

    def connect(self, connections, address, *_):
        return connections.setdefault(address, mock.Mock(address=address))

    def sleep(self, _seconds):
        self.now = self.deadline - 0.001

    def reject(self, _connection, _kind, _body, deadline, _latest):
        self.now += 0.1
        self.losses -= 1
        if self.losses >= 0 or self.now > deadline:
            raise socket.timeout
        raise Refused("full", RESOURCE_EXHAUSTED, "RESOURCE_EXHAUSTED")

    def submit(self, timeout):
        self.client.timeout, self.deadline = timeout, self.now + timeout
        with self.assertRaises(RaftqError) as caught:
            self.client.submit(payload=b"")
        return caught.exception.name, caught.exception.unknown

    def test_the_deadline_does_not_make_the_outcome_unknown(self):
        self.assertEqual(self.submit(2), ("RESOURCE_EXHAUSTED", False))
        self.assertGreater(self.now, self.deadline)
        # This one has waited for a thread behind the first.
        self.assertEqual(self.submit(0.001), ("RESOURCE_EXHAUSTED", False))

    def test_a_lost_response_makes_the_outcome_unknown(self):
        self.submit(2)
        self.losses = 1
        self.assertEqual(self.submit(2), ("DEADLINE_EXCEEDED", True))
