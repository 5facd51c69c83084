"""Which nodes a client finds on its host, and how they identify it without a token."""

import multiprocessing
import os
import signal
import socket
import sys
import tempfile
import unittest
from unittest import mock

import raftq
from raftq._cluster._addresses import find_addresses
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

    def submit(self, **env):
        with mock.patch.dict(os.environ, env), raftq.Client(self.cluster.addrs) as client:
            client.submit(payload=b"")

    def submit_with_token_file(self, content):
        """Each file has a new name, so that the client has no earlier token to keep."""
        handle, path = tempfile.mkstemp("-token", dir=self.cluster.folder)
        with open(handle, "wb") as file:
            file.write(content)
        self.submit(RAFTQ_TOKEN_FILE=path)

    def test_a_token_file_may_have_a_byte_order_mark_and_spaces(self):
        token = self.cluster.token("reader")
        for text in token, f"\ufeff{token}\r\n", f"\n {token} \n\n":
            with self.assertRaisesRegex(raftq.RaftqError, "PERMISSION_DENIED"):
                self.submit_with_token_file(text.encode())

    def test_a_bad_token_file_does_not_fall_back_to_the_uid(self):
        token = self.cluster.token("reader")
        malformed = r"the UTF-8 text in \S+-token is not a token.*raftq token add"
        undecodable = "-token is not valid UTF-8: save it as UTF-8"
        for content, message in [
            (b"", malformed),
            (b"\r\n", malformed),
            (f'"{token}"'.encode(), malformed),
            (token[:-1].encode(), malformed),
            (f"{token}\0".encode(), malformed),
            (token.encode("utf-16-le"), malformed),
            (token.encode("utf-16"), undecodable),
            (f"{token}é".encode("latin-1"), undecodable),
        ]:
            with self.subTest(content), self.assertRaisesRegex(raftq.RaftqError, message) as caught:
                self.submit_with_token_file(content)
            self.assertNotIn(token[12:-1], str(getattr(caught, "exception", "")))

    def test_a_quoted_token_does_not_fall_back_to_the_uid(self):
        quoted = f'"{self.cluster.token("reader")}"'
        with self.assertRaisesRegex(raftq.RaftqError, "RAFTQ_TOKEN is not a token"):
            self.submit(RAFTQ_TOKEN=quoted)
        with self.assertRaisesRegex(ValueError, "`token` is not a token"):
            raftq.Client(self.cluster.addrs, token=quoted)

    def test_an_addresses_file_must_be_utf_8_and_may_have_a_byte_order_mark(self):
        path = self.cluster.folder / "addrs"
        with mock.patch.dict(os.environ, RAFTQ_ADDRS="", CLUSTER_DIR=str(path.parent)):
            path.write_text(f"{self.cluster.addr(1)}\r\n", "utf-8-sig")
            self.assertEqual(find_addresses(), self.cluster.addrs)
            path.write_text(self.cluster.addr(1), "utf-16")
            self.assertRaisesRegex(ValueError, "addrs is not valid UTF-8: save", find_addresses)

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
