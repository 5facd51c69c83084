"""A node before 0.8.0 gets no request, and a worker runs nothing without leases."""

import os
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import raftq
from support import DEADLINE_S, Cluster, free_ports, until

TOO_OLD = "older than raftq 0.8.0: it supports only level {}.*Upgrade the nodes"


class OldNodes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(os.environ["RAFTQ"], nodes=3)
        cls.addClassCleanup(cls.cluster.close)

    def welcome_with(self, nodes, **keys):
        """Changes the WELCOME of these nodes. Returns the list of the nodes that get a request."""
        read, send, asked = raftq.Connection._read_frame, raftq.Connection.request, []

        def altered(connection, deadline):
            kind, flags, corr, body = read(connection, deadline)
            is_altered = kind == raftq.WELCOME and body["node"] in nodes
            return kind, flags, corr, {**body, **keys} if is_altered else body

        def noted(connection, *args):
            asked.append(connection.welcome["node"])
            return send(connection, *args)

        patch = mock.patch.multiple(raftq.Connection, _read_frame=altered, request=noted)
        patch.start()
        self.addCleanup(patch.stop)
        return asked

    def client(self, addrs=None, timeout=DEADLINE_S):
        client = raftq.Client(addrs or self.cluster.addrs, timeout)
        self.addCleanup(client.close)
        return client

    def test_call_fails_before_its_timeout_if_all_nodes_are_old(self):
        for level_max, shown in ((12, 12), (None, 1)):
            asked, began = self.welcome_with({1, 2, 3}, level_max=level_max), time.monotonic()
            with self.assertRaisesRegex(raftq.Rejected, TOO_OLD.format(shown)) as caught:
                self.client().submit(payload=b"")
            self.assertLess(time.monotonic() - began, DEADLINE_S / 2)
            error = caught.exception
            self.assertEqual((error.name, error.is_final()), ("FAILED_PRECONDITION", True))
            self.assertEqual(asked, [])
            self.doCleanups()

    def test_worker_exits_if_all_nodes_are_old(self):
        self.welcome_with({1, 2, 3}, level_max=12)
        worker = raftq.Worker(self.cluster.addrs)
        worker.task("old")(lambda job: None)
        self.assertRaisesRegex(raftq.Rejected, TOO_OLD.format(12), worker.run)

    def test_other_nodes_are_used_beside_an_old_one(self):
        old = min(set(self.cluster.ids) - {self.cluster.leader()})
        asked, client = self.welcome_with({old}, level_max=12), self.client()
        client._leader = self.cluster.addr(old)
        client.submit(payload=b"")
        self.assertNotIn(old, asked)

    def test_timeout_names_the_old_node_beside_one_that_is_down(self):
        self.welcome_with({1}, level_max=12)
        client = self.client([self.cluster.addr(1), f"127.0.0.1:{free_ports(1)[0]}"], 2)
        self.assertRaisesRegex(raftq.RaftqError, TOO_OLD.format(12), client.status)

    def test_low_level_of_the_cluster_is_accepted(self):
        self.welcome_with({1, 2, 3}, level=1, level_max=13)
        self.client().submit(payload=b"")

    def test_worker_starts_no_job_until_a_registration_has_leases(self):
        call, registrations, has_risen, starts = raftq.Client.call, [], threading.Event(), []

        def without_leases(client, kind, body, *args):
            if kind == raftq.REGISTER_WORKER and not has_risen.is_set():
                registrations.append(body)
                body = {key: value for key, value in body.items() if key != "process"}
            return call(client, kind, body, *args)

        worker, client = raftq.Worker(self.cluster.addrs), self.client()
        worker.task("leases")(lambda job: starts.append(has_risen.is_set()))
        job = client.submit(payload=b"", queue="leases", lease="2m")
        with mock.patch.object(raftq.Client, "call", without_leases), ThreadPoolExecutor(1) as pool:
            try:
                with self.assertLogs("raftq", "WARNING") as logs:
                    run = pool.submit(worker.run)
                    until(lambda: len(registrations) >= 3, "two retries")
                has_risen.set()
                self.assertEqual(client.wait([job], DEADLINE_S)[job]["status"], "completed")
            finally:
                worker.stop()
            run.result()
        self.assertRegex(logs.output[0], "keeps trying.*grants no leases")
        self.assertEqual(starts, [True])
