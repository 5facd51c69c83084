"""The process that `python -m raftq worker` gives to an application."""

import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import support  # noqa: F401 (hides the developer's cluster)

PROBE = """
import signal, subprocess, sys
print(subprocess.call("exit 3", shell=True), signal.pthread_sigmask(signal.SIG_BLOCK, ()))
sys.exit()
"""


class Launcher(unittest.TestCase):
    def test_inherited_signal_settings_are_reset(self):
        def launch():
            signal.signal(signal.SIGCHLD, signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "probe.py").write_text(PROBE)
            command = [sys.executable, "-m", "raftq", "worker", "probe:app"]
            output = subprocess.check_output(command, cwd=directory, preexec_fn=launch, text=True)
        self.assertEqual(output, "3 set()\n")
