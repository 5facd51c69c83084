"""Which nodes a client finds on its host, and how they identify it without a token."""

import multiprocessing
import os
import signal
import socket
import sys
import unittest

import raftq
from raftq._core._frames import _prove
from support import Cluster
from test_silence import Link

STRANGER = 64_124


class LocalAccess(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(self.cluster.close)

    def test_a_forwarder_lends_nobody_its_identity(self):
        link = self.cluster.enter_context(Link(self.cluster.addr(1)))
        with raftq.Client([link.addr]) as client:
            with self.assertRaisesRegex(raftq.RaftqError, "UNAUTHENTICATED"):
                client.submit(payload=b"")
        with raftq.Client(self.cluster.addrs) as client:
            client.submit(payload=b"")

    def test_a_forked_child_does_not_keep_the_proof(self):
        host, port = self.cluster.addr(1).split(":")
        with socket.create_connection((host, int(port))) as connection:
            name = f"\0raftq/{host}/{connection.getsockname()[1]}/{host}/{port}"
            with _prove(connection):
                child = multiprocessing.get_context("fork").Process(target=signal.pause)
                child.start()
                self.addCleanup(child.join)
                self.addCleanup(child.kill)
                with socket.socket(socket.AF_UNIX) as probe:
                    probe.connect(name)
            with socket.socket(socket.AF_UNIX) as probe:
                self.assertRaises(ConnectionRefusedError, probe.connect, name)

    def test_another_users_addresses_file_is_ignored(self):
        if os.geteuid() != 0:
            raise unittest.SkipTest("needs root")
        work = self.cluster.folder / "work"
        own, foreign = self.cluster.folder / ".cluster", work / ".cluster"
        for state, addrs in (own, self.cluster.addr(1)), (foreign, "127.0.0.1:1"):
            state.mkdir(parents=True)
            (state / "addrs").write_text(addrs)
        path, target = foreign / "addrs", foreign / "target"

        def found(directory=""):
            program = "import raftq; print(*raftq.App()._addresses())"
            env = {"RAFTQ_ADDRS": "", "CLUSTER_DIR": directory}
            done = self.cluster.execute([sys.executable, "-c", program], env, cwd=work)
            return done.stdout.strip(), "belongs to another user" in done.stderr

        self.assertEqual(found(), ("127.0.0.1:1", False))
        os.chown(path, STRANGER, -1)
        self.assertEqual(found(), (self.cluster.addr(1), True))
        self.assertEqual(found(str(foreign)), ("127.0.0.1:1", False))
        path.rename(target)
        path.symlink_to(target)
        for of_link, of_file in (STRANGER, 0), (0, STRANGER):
            os.lchown(path, of_link, -1)
            os.chown(target, of_file, -1)
            self.assertEqual(found(), (self.cluster.addr(1), True))
