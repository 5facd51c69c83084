"""`python -m raftq dev`."""

import os
import re
import signal
import sys
import unittest
from pathlib import Path

import raftq
from support import DEADLINE_S, Cluster, until

SOURCE = """
import os, raftq
app = raftq.App()
app.task(lambda: [{version}, os.getpid()], name="version", queue="limited", limit={version})
"""


class Dev(unittest.TestCase):
    def setUp(self):
        self.host = Cluster(os.environ["RAFTQ"], nodes=0)
        self.addCleanup(self.host.close)
        del self.host.env["RAFTQ_ADDRS"]
        self.folder = self.host.folder
        self.command = [sys.executable, "-m", "raftq", "dev", "tasks:app", "--port", "0"]

    def until_logged(self, text):
        until(lambda: text in self.host.log("dev"), f"the message {text!r}")

    def test_it_applies_the_rules_reloads_and_stops(self):
        source = self.folder / "tasks.py"
        source.write_text(SOURCE.format(version=1))
        flags = ["--slots", "3", "--grace", "0"]
        dev = self.host.start(
            "dev", *self.command, *flags, cwd=self.folder, RAFTQ_BINARY=self.host.binary
        )
        self.host.callback(dev.wait, DEADLINE_S)
        self.host.callback(dev.terminate)  # SIGKILL would leave its children behind.
        self.until_logged("with 3 slots")
        app = raftq.App(re.search(r"ready at ([\d.:]+)", self.host.log("dev"))[1])
        self.addCleanup(app.client.close)
        task = app.task(lambda: None, name="version", queue="limited")
        self.assertEqual(task.submit().result(DEADLINE_S)[0], 1)

        source.write_text("def broken(")
        self.until_logged("waiting for a change")
        source.write_text(SOURCE.format(version=2))
        version, pid = task.submit().result(DEADLINE_S)
        self.assertEqual((version, app.client.queues()[0]["limit"]), (2, 2))

        dev.send_signal(signal.SIGINT)
        self.assertEqual(dev.wait(DEADLINE_S), 0)
        self.assertFalse(Path(f"/proc/{pid}").exists())

    def test_mistakes_end_it_with_an_explanation(self):
        run, binary = self.host.run, self.host.binary
        error = run(*self.command, cwd=self.folder, code=2, RAFTQ_BINARY=binary)
        self.assertIn("cannot import tasks", error)
        self.assertIn("--slot-count", run(*self.command, "--slot-count", "1", code=2))
        self.assertIn("not an executable", run(*self.command, code=1, RAFTQ_BINARY="/absent"))

    def test_the_server_package_precedes_the_path(self):
        program = [sys.executable, "-c", "from raftq._dev import *; print(find_server())"]
        on_path = self.folder / "bin/raftq"
        on_path.parent.mkdir()
        on_path.touch(0o755)
        (record := self.folder / "raftq_server-1.dist-info").mkdir()
        (record / "METADATA").write_text("Name: raftq-server\nVersion: 1\n")
        (record / "RECORD").write_text("scripts/raftq,,\n")
        (self.folder / "scripts").mkdir()
        (self.folder / "scripts/raftq").touch(0o755)
        for cwd, expected in [(on_path.parent, "bin/raftq"), (self.folder, "scripts/raftq")]:
            found = self.host.run(*program, cwd=cwd, PATH=str(on_path.parent))
            self.assertEqual(cwd / found.strip(), self.folder / expected)
        self.assertIn("no raftq server found", self.host.run(*program, code=1, PATH=""))
