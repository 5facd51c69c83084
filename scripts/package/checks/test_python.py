"""The Python client as pip installs it, used outside the checkout."""

import os
import socket
import subprocess
import sys
from pathlib import Path

from common import RAFTQ, REPO, Case, run

USE = """
import sys
from raftq import Client
with Client([sys.argv[1]]) as client:
    job: bytes = client.submit(command=["expr", "6", "*", "7"])
    print(client.wait([job], timeout=30)[job])
"""

PLUGINS = """
from importlib import metadata, util
print(util.find_spec("snakemake_executor_plugin_raftq") is not None)
print(sorted(it.name for it in metadata.distribution("raftq").entry_points if it.group == "submitit"))
"""


class Python(Case):
    def install(self, name: str, source: str) -> Path:
        run(sys.executable, "-m", "venv", "--without-pip", self.dir / name)
        python = self.dir / name / "bin/python"
        run("pip", "--python", python, "install", "--quiet", source)
        return python

    def assert_runs_a_job(self, python: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            addr = f"127.0.0.1:{free.getsockname()[1]}"
        env = {"XDG_CONFIG_HOME": str(self.dir)}
        line = [RAFTQ, "node", "--id", "1", "--listen", addr, "--peers", f"1={addr}", "--data", f"{python.parent}-data"]
        with subprocess.Popen(line, env=os.environ | {"RUST_LOG": "error"}) as node:
            try:
                run(RAFTQ, "--addrs", addr, "--timeout", "30s", "cluster", "ready", "--wait", env=env)
                self.assertIn(r"'output': b'42\n'", run(python, "-c", USE, addr, cwd=self.dir, env=env))
            finally:
                node.terminate()

    def test_from_a_path_with_types(self) -> None:
        python = self.install("path", str(REPO))
        self.assert_runs_a_job(python)
        plugins = run(python, "-c", PLUGINS, cwd=self.dir).splitlines()
        self.assertEqual(plugins, ["True", "['executor', 'job_environment']"])
        mypy = ["mypy", "--strict", "--python-executable", str(python), "-c"]
        run(*mypy, USE, cwd=self.dir)
        self.assertIn("[arg-type]", run(*mypy, USE + "    client.submit(queue=7)", cwd=self.dir, code=1))

    def test_from_a_git_url(self) -> None:
        if not (REPO / ".git").exists():
            self.skipTest("this is no git checkout")
        self.assert_runs_a_job(self.install("git", f"git+{REPO.as_uri()}"))
