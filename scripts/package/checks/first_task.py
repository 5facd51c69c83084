"""Builds the packages of libraries.sh, and follows docs/install.md without a Rust toolchain.

Usage: RAFTQ=PROGRAM python3 first_task.py. It is too slow for check.sh. With RELEASE_DIR, it uses
the packages in that directory instead.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import unittest

from common import PACKAGE, RAFTQ, REPO, Case, run

MANUAL = (REPO / "docs/install.md").read_text()
START_TIMEOUT_S = 300


def wait_for_port(server: subprocess.Popen[bytes], port: int) -> None:
    """On a busy host, the node can take longer to start than a submit waits."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while server.poll() is None and time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.1)
    raise AssertionError(f"no node listens on port {port}; exit code: {server.returncode}")


class FirstTask(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        if release := os.environ.get("RELEASE_DIR"):
            shutil.copytree(release, cls.dir / "packages")
        else:
            run(PACKAGE / "libraries.sh", "--program", RAFTQ, "--out", cls.dir / "packages")

    def follow(self, heading: str, file: str, tools: list[str]) -> None:
        """Saves the section's program, and runs its three commands with only `tools` on PATH."""
        section = MANUAL.split(f"\n## {heading}\n")[1]
        program, commands = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:2]
        install, dev, submit = (line.split("  #")[0] for line in commands.splitlines())
        project, bin = self.dir / heading, self.dir / f"{heading}-bin"
        project.mkdir()
        (project / file).write_text(program)
        bin.mkdir(exist_ok=True)
        for tool in ["sh", *tools]:
            (bin / tool).symlink_to(shutil.which(tool) or self.fail(f"{tool} is missing"))
        # The node can bind this port too, but the kernel gives it to no other socket.
        reserved = self.enterContext(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        env = {
            "PATH": f"{self.dir / 'venv/bin'}:{bin}" if heading == "Python" else str(bin),
            "PACKAGES": str(self.dir / "packages"),
            "RAFTQ_ADDRS": f"127.0.0.1:{port}",
            "RAFTQ_BINARY": "",
            "RAFTQ_CA": "",
        }
        shell = [str(bin / "sh"), "-c"]
        run(*shell, install, cwd=project, env=env)
        # npx does not forward signals reliably, so stop the whole group, as Ctrl-C does.
        line = [*shell, f"exec {dev} --port {port}"]
        with subprocess.Popen(line, cwd=project, env=os.environ | env, process_group=0) as server:
            try:
                wait_for_port(server, port)
                self.assertEqual(run(*shell, submit, cwd=project, env=env), "5\n")
            finally:
                os.killpg(server.pid, signal.SIGINT)
        echo = "raftq dev -- raftq submit --wait -- /bin/echo hello"
        prefix = "" if heading == "Python" else "npx --no-install "
        self.assertIn("\nhello\n", run(*shell, prefix + echo, cwd=project, env=env))

    def test_python(self) -> None:
        run(sys.executable, "-m", "venv", self.dir / "venv")
        self.follow("Python", "tasks.py", [])

    def test_node(self) -> None:
        self.follow("Node.js", "tasks.mjs", ["node", "npm", "npx"])


if __name__ == "__main__":
    unittest.main()
