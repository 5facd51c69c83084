"""Starts nodes and workers for the tests."""

from __future__ import annotations

import contextlib
import importlib.util
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

TESTS = Path(__file__).resolve().parent
DEADLINE_S = 60

# Otherwise urllib sends even loopback requests to the machine's HTTP proxy.
os.environ["no_proxy"] = "*"


def missing(tool: str) -> Exception:
    """Returns the exception that skips a test, or that fails it in the gate."""
    if os.environ.get("RAFTQ_REQUIRE_TOOLS"):
        return AssertionError(f"{tool} is missing: run .ci/install")
    return unittest.SkipTest(f"{tool} is missing")


def require(*modules: str) -> None:
    for module in modules:
        if importlib.util.find_spec(module) is None:
            raise missing(module)


def until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.02)


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        servers = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [server.getsockname()[1] for server in servers]


class Cluster(contextlib.ExitStack):
    """Nodes in a temporary directory. Closing it kills every process that it started."""

    def __init__(self, binary: str, nodes: int = 1) -> None:
        super().__init__()
        self.binary = binary
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="raftq-python-")))
        self.addrs = [f"127.0.0.1:{port}" for port in free_ports(nodes)]
        self.env = {name: v for name, v in os.environ.items() if not name.startswith("RAFTQ_")}
        self.env.pop("CLUSTER_DIR", None)
        self.env.update(RAFTQ_ADDRS=",".join(self.addrs), XDG_CONFIG_HOME=str(self.folder))
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        try:
            for node in range(1, nodes + 1):
                self.start_node(node)
            if nodes:
                self.cli("--timeout", f"{DEADLINE_S}s", "cluster", "ready", "--wait")
        except BaseException:
            self.close()
            raise

    def start(
        self, name: str, *command: str, cwd: Path = TESTS, **env: str
    ) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=cwd, env=self.env | env, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def start_node(self, node: int) -> None:
        peers = ",".join(f"{number}={addr}" for number, addr in enumerate(self.addrs, 1))
        flags = ["--id", str(node), "--listen", self.addrs[node - 1], "--peers", peers]
        flags += ["--data", str(self.folder / f"node-{node}")]
        self.nodes[node] = self.start(f"node-{node}", self.binary, "node", *flags)

    def start_worker(
        self, name: str, target: str, *flags: str, cwd: Path = TESTS, **env: str
    ) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "raftq", "worker", target, "--name", name, *flags]
        return self.start(name, *command, cwd=cwd, **env)

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def run(self, *command: str, cwd: Path = TESTS, code: int = 0, **env: str) -> str:
        """Returns the command's stdout, or its stderr if it is expected to fail."""
        done = subprocess.run(
            command, cwd=cwd, env=self.env | env, capture_output=True, text=True, timeout=DEADLINE_S
        )
        if done.returncode != code:
            raise AssertionError(f"{command} exited with {done.returncode}: {done.stderr}")
        return done.stderr if code else done.stdout

    def cli(self, *words: str) -> str:
        return self.run(self.binary, *words)

    def query(self, *words: str) -> list[Any]:
        return [json.loads(line) for line in self.cli("--json", *words).splitlines()]

    def token(self, role: str, *queues: str) -> str:
        flags = [word for queue in queues for word in ("--queue", queue)]
        return self.cli("token", "add", role, "--role", role, *flags).strip()
