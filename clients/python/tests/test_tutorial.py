"""Follows docs/tutorial-python.md: saves its files, runs its commands and compares their output."""

import os
import re
import shlex
import sys
import unittest

from support import DEADLINE_S, TESTS, Cluster, free_ports, until

PAGE = (TESTS.parents[2] / "docs/tutorial-python.md").read_text()
FILES = re.findall(
    r"(?:Save this as|Add this to)\s`(.+?)`:\n\n```python\n(.*?)```", PAGE, re.DOTALL
)
SESSION = "".join(re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL))
DEV, *COMMANDS = (part.split("\n", 1) for part in re.split(r"(?m)^\$ ", SESSION)[1:])

# Job ids, worker names, times, durations and ports differ in every run.
VARYING = re.compile(
    r"\b([0-9a-f]{32}|python-[0-9a-f]+|\d{4}-\d\d-\d\d[T ][\d:.,]+Z?|(\d[\d.]*(ms|[smh]))+"
    r"|127\.0\.0\.1:\d+)\b"
)
SEPARATOR = "<end of the output>"
# A reader types slowly enough for the job to reach its wait, but a script does not.
LIST_WAITING = "raftq list --status waiting"
AWAIT_SUSPENSION = "until raftq why $ID | grep -q 'raftq send'; do sleep 0.05; done"


def is_shown(output, shown):
    """Compares an output with the page, on which `...` stands for any text."""
    output, shown = (VARYING.sub("*", text).strip() for text in (output, shown))
    pattern = ".*".join(re.escape(part) for part in re.split(r"\n?\.\.\.\n?", shown))
    return re.fullmatch(pattern, output, re.DOTALL) is not None


class Tutorial(unittest.TestCase):
    def setUp(self):
        self.host = Cluster(os.environ["RAFTQ"], nodes=0)
        self.addCleanup(self.host.close)
        self.folder, programs = self.host.folder / "tutorial", self.host.folder / "bin"
        self.folder.mkdir()
        programs.mkdir()
        for name, path in {"python": sys.executable, "raftq": self.host.binary}.items():
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.quote(str(path))} "$@"\n')
            (programs / name).chmod(0o755)
        (self.port,) = free_ports(1)
        self.host.env.update(
            PATH=f"{programs}:{os.environ['PATH']}",
            RAFTQ_ADDRS=f"127.0.0.1:{self.port}",
            RAFTQ_BINARY=str(self.host.binary),
        )

    def start_first_terminal(self, command, shown):
        line = f"exec {command} --port {self.port}"
        dev = self.host.start("dev", "sh", "-c", line, cwd=self.folder)
        self.host.callback(dev.wait, DEADLINE_S)
        self.host.callback(dev.terminate)  # SIGKILL would leave its children behind.
        until(lambda: dev.poll() is not None or "slots\n" in self.host.log("dev"), "the worker")
        self.assertTrue(is_shown(self.host.log("dev"), shown), self.host.log("dev"))

    def test_commands_print_what_the_page_shows(self):
        self.assertEqual(len(FILES), PAGE.count("```python"))
        self.assertTrue(COMMANDS)
        for name, source in FILES:
            with (self.folder / name).open("a") as file:
                file.write(source)
        self.start_first_terminal(*DEV)

        script = "".join(f"{command}\necho '{SEPARATOR}'\n" for command, _ in COMMANDS)
        script = script.replace(LIST_WAITING, f"{AWAIT_SUSPENSION}\n{LIST_WAITING}")
        # `timeout` also ends the shell's children, such as a `raftq wait`.
        line = ["timeout", str(2 * DEADLINE_S), "sh", "-c", script]
        status = self.host.start("commands", *line, cwd=self.folder).wait()
        self.assertEqual(status, 0, self.host.log("commands"))
        outputs = self.host.log("commands").split(SEPARATOR)[:-1]
        self.assertEqual(len(outputs), len(COMMANDS))
        for (command, shown), output in zip(COMMANDS, outputs):
            self.assertTrue(is_shown(output, shown), f"$ {command}{output}")
