"""A client or worker that can reach one node does its work, whatever else is silent or slow."""

import contextlib
import os
import signal
import socket
import sys
import threading
import time
import unittest
from unittest import mock

import raftq
from support import DEADLINE_S, Cluster, free_ports, until

# Holds each job until the file `open` exists.
WORKER = """
import os, sys, time, raftq
worker = raftq.Worker(sys.argv[1])
@worker.task("held")
def hold(job):
    while not os.path.exists("open") and not job.cancelled():
        time.sleep(0.02)
worker.run()
"""


class Link(contextlib.ExitStack):
    """Relays the connections to one node, and can drop or throttle the bytes of clients."""

    def __init__(self, target):
        super().__init__()
        self.bytes_per_second, self.byte_count, self.is_open = None, 0, True
        self._target, self._generation = ("127.0.0.1", int(target.rpartition(":")[2])), 0
        listener = self.enter_context(socket.create_server(("127.0.0.1", free_ports(1)[0])))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
        self.callback(listener.shutdown, socket.SHUT_RDWR)
        self.addr = f"127.0.0.1:{listener.getsockname()[1]}"
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()

    def forget_connections(self):
        """Acts like a NAT router that restarts."""
        self._generation += 1

    def _accept(self, listener):
        while True:
            try:
                near = self.enter_context(listener.accept()[0])
            except OSError:
                return
            try:
                far = self.enter_context(socket.create_connection(self._target))
            except OSError:
                near.close()
                continue
            is_client = b"raftq.py" in near.recv(1024, socket.MSG_PEEK)
            for ends in (near, far), (far, near):
                args = (*ends, is_client, self._generation if self.is_open else -1)
                threading.Thread(target=self._relay, args=args, daemon=True).start()

    def _relay(self, source, sink, is_client, generation):
        with contextlib.suppress(OSError):
            while data := source.recv(8192):
                if is_client and generation != self._generation:
                    return
                self.byte_count += len(data)
                if self.bytes_per_second:
                    time.sleep(len(data) / self.bytes_per_second)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


class Interrupted(Exception):
    pass


def within_a_second(action):
    """Returns whether the action has succeeded before an alarm, as Airflow sets one."""

    def interrupt(*_):
        raise Interrupted

    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.alarm(1)
        action()
        signal.alarm(0)
        return True
    except Interrupted:
        return False
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, previous)


class Case(unittest.TestCase):
    def start(self, nodes, has_links=False):
        cluster = self.cluster = Cluster(os.environ["RAFTQ"], 0)
        self.addCleanup(cluster.close)
        cluster.ids = list(range(1, nodes + 1))
        cluster.addrs = [f"127.0.0.1:{port}" for port in free_ports(nodes)]
        self.links = [cluster.enter_context(Link(addr)) for addr in cluster.addrs if has_links]
        self.addrs = [link.addr for link in self.links] or cluster.addrs
        cluster.peers = dict(zip(cluster.ids, self.addrs))
        if has_links:
            cluster.env["RAFTQ_TRUST_SOCKET_OWNER"] = "true"
        cluster.start_nodes()

    def client(self, addrs=None, **options):
        return self.cluster.enter_context(raftq.Client(addrs or self.addrs, **options))

    def hold_job(self, addrs, **env):
        """Starts a worker, and returns the id of the job that it is running."""
        command = [sys.executable, "-c", WORKER, ",".join(addrs)]
        self.worker = self.cluster.start("worker", *command, cwd=self.cluster.folder, **env)
        job = self.client().submit(payload=b"", queue="held")
        until(lambda: self.client().get(job)["status"] == "running", "the job starts")
        return job

    def assert_job_is_kept(self, job):
        time.sleep(raftq.LEASE_SECONDS + 1.5)  # the time in which it would be lost
        (self.cluster.folder / "open").touch()
        ended = self.client().wait([job], DEADLINE_S)[job]
        self.assertEqual(ended["status"], "completed")
        self.assertEqual(self.client().get(job).get("past", []), [], self.worker.log())


class SilentNodes(Case):
    def test_interrupted_calls_leave_a_frozen_leader(self):
        self.start(3)
        client, old = self.client(), self.cluster.leader()
        client.submit(payload=b"")
        self.cluster.nodes[old].freeze()
        others = [self.cluster.addr(node) for node in self.cluster.ids if node != old]
        self.cluster.cli("submit", "--payload", "", at=others)  # waits for the election

        def submits(client):
            return within_a_second(lambda: client.submit(payload=b""))

        self.assertEqual([submits(client) for _ in range(3)], [False, True, True])
        with mock.patch("random.choice", return_value=self.cluster.addr(old)):
            self.assertTrue(submits(self.client()), "a new client starts at the frozen node")

    def test_client_replaces_all_forgotten_connections_within_one_call(self):
        self.start(3, has_links=True)
        client = self.client(timeout=4)
        for addr in self.addrs:
            client._leader = addr
            client.submit(payload=b"")
        for link in self.links:
            link.forget_connections()
        client.submit(payload=b"")

    def test_worker_keeps_its_job_and_gets_the_next_after_a_nat_restart(self):
        self.start(1, has_links=True)
        job = self.hold_job(self.addrs)
        self.links[0].forget_connections()
        self.assert_job_is_kept(job)
        self.links[0].forget_connections()
        job = self.client().submit(payload=b"", queue="held")
        self.assertEqual(self.client().wait([job], raftq.TRY_SECONDS)[job]["status"], "completed")

    def test_worker_that_loses_only_the_leader_keeps_its_job(self):
        self.start(3, has_links=True)
        job, leader = self.hold_job(self.addrs), self.links[self.cluster.leader() - 1]
        leader.is_open = False
        leader.forget_connections()
        self.assert_job_is_kept(job)

    def test_live_output_of_an_unreachable_node_is_relayed(self):
        self.start(3)
        gate = self.cluster.folder / "open"
        script = f"echo one; until [ -e {gate} ]; do sleep 0.05; done; echo two"
        client = self.client()
        job = client.submit(["sh", "-c", script])
        until(lambda: b"".join(client.output(job, follow=False)), "the first line")
        runner = int(client.get(job)["worker"].removeprefix("node-"))
        client = self.client([self.cluster.addr(runner % 3 + 1)])
        with mock.patch.object(client, "_read_output_at", side_effect=[OSError("silent")] * 2):
            with self.assertLogs("raftq", "WARNING"):
                self.assertEqual(b"".join(client.output(job, follow=False)), b"one\n")
                followed = client.output(job)
                self.assertEqual(next(followed), b"one\n")
            gate.touch()
            self.assertEqual(b"".join(followed), b"two\n")


class Names(Case):
    def setUp(self):
        self.start(1)
        self.port = int(self.addrs[0].rpartition(":")[2])
        self.name = f"node.test:{self.port}"

    def resolve_with(self, look_up):
        def getaddrinfo(host, port, *_, **__):
            hosts = look_up() if host == "node.test" else [host]
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (it, port)) for it in hosts]

        return mock.patch("socket.getaddrinfo", getaddrinfo)

    def test_slow_lookup_outlasts_its_call_and_delays_no_later_connection(self):
        answered = threading.Semaphore(0)
        self.addCleanup(answered.release, 10)
        with self.resolve_with(lambda: answered.acquire(timeout=5) and ["127.0.0.1"] or []):
            with self.assertRaisesRegex(raftq.RaftqError, "lookup of node.test timed out"):
                self.client([self.name], timeout=0.3).status()
            answered.release()
            for _ in range(3):
                self.client([self.name], timeout=2).status()

    def test_lookup_may_outlast_a_try_but_not_the_timeout(self):
        with self.resolve_with(lambda: time.sleep(raftq.CONNECT_SECONDS + 1) or ["127.0.0.1"]):
            self.assertRaises(raftq.RaftqError, self.client([self.name], timeout=0.2).status)
            self.client([self.name]).status()

    def test_worker_registers_although_every_lookup_outlasts_a_try(self):
        (self.cluster.folder / "sitecustomize.py").write_text(
            "import socket, time\nreal = socket.getaddrinfo\n"
            "socket.getaddrinfo = lambda _, *rest: time.sleep(4) or real('127.0.0.1', *rest)\n"
        )
        path = os.pathsep.join([str(self.cluster.folder), os.environ["PYTHONPATH"]])
        self.cluster.kill()
        self.cluster.data(1).rename(self.cluster.folder / "former")
        self.cluster.peers[1] = name = f"localhost:{self.port}"
        self.cluster.start_nodes()
        self.assert_job_is_kept(self.hold_job([name], PYTHONPATH=path))

    def test_failed_lookup_is_named_and_a_removed_name_is_forgotten(self):
        look_up = mock.Mock(return_value=["127.0.0.1"])
        with self.resolve_with(look_up), mock.patch("raftq._core._LOOKUP_SECONDS", DEADLINE_S):
            self.client([self.name]).status()
            look_up.side_effect = socket.gaierror(socket.EAI_AGAIN, "no name server")
            self.client([self.name]).status()
            look_up.side_effect = socket.gaierror(socket.EAI_NONAME, "no such name")
            with self.assertRaisesRegex(raftq.RaftqError, "lookup of node.test failed: no such"):
                self.client([self.name], timeout=0.3).status()

    def test_silent_first_address_is_passed_and_then_avoided(self):
        silent = self.cluster.enter_context(socket.create_server(("127.0.0.2", self.port)))
        silent.settimeout(0)
        with self.resolve_with(lambda: ["127.0.0.2", "127.0.0.3", "127.0.0.1"]):
            self.client([self.name], timeout=2).status()
            silent.accept()[0].close()
            with mock.patch("raftq._core._DIAL_SECONDS", DEADLINE_S):
                self.client([self.name]).status()
        self.assertRaises(BlockingIOError, silent.accept)


class SlowLink(Case):
    def test_frame_that_outlasts_a_try_is_sent_once(self):
        self.start(1, has_links=True)
        link, payload = self.links[0], os.urandom(1 << 20)
        link.bytes_per_second = 300_000
        client, job = self.client(), raftq.new_job_id()
        client.call(raftq.SUBMIT_JOB, raftq.submit_body(job, "idle", None, payload), one_try=2)
        found = client.call(raftq.GET_JOB, {"id": job}, one_try=2)
        self.assertEqual(found["body"]["payload"], payload)
        self.assertLess(link.byte_count, 2.1 * len(payload))

    def test_large_request_is_not_sent_to_a_follower_first(self):
        self.start(3)
        follower, payload = self.cluster.leader() % 3, os.urandom(200_000)
        self.client([self.addrs[follower]]).submit(payload=b"")  # The follower knows its leader.
        for has_read in (False, True):
            client, real = self.client([self.addrs[follower]]), raftq.Connection._write
            if has_read:  # as Celery does when it connects
                client.call(raftq._core._PING, {})
            with mock.patch.object(raftq.Connection, "_write", autospec=True) as write:
                write.side_effect = real
                job = client.submit(payload=payload, queue="idle")
            self.assertEqual(sum(payload in call.args[1] for call in write.call_args_list), 1)
            self.assertEqual(client.get(job)["body"]["payload"], payload)

    def test_slow_frame_outlasts_only_the_timeout_of_a_workers_own_client(self):
        self.start(1, has_links=True)
        client, payload = self.client(timeout=1), os.urandom(1 << 20)
        job = self.client().submit(payload=payload, queue="idle")
        self.links[0].bytes_per_second = 300_000
        self.assertRaises(raftq.RaftqError, client.get, job)
        self.assertRaises(raftq.OutcomeUnknown, client.submit, payload=payload, queue="idle")
        with raftq.Worker(self.addrs)._client(2) as own:
            self.assertEqual(own.get(job)["body"]["payload"], payload)
            self.assertRaises(raftq.RaftqError, own.call, raftq.GET_JOB, {"id": job}, 1)

    def test_long_poll_at_a_healthy_node_keeps_its_connection(self):
        self.start(1)
        client = self.client()
        job = client.submit(payload=b"", queue="idle")
        with mock.patch("raftq.Connection", side_effect=AssertionError("it reconnects")):
            self.assertEqual(client.wait([job], 3)[job]["status"], "pending")
            self.assertEqual(client.get(job)["id"], job)
