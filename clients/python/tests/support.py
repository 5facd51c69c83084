"""Starts nodes and workers for the tests. Importing it hides the developer's own cluster."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import signal
import sys
import unittest
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

import cluster
from cluster import free_ports as free_ports

TESTS = Path(__file__).resolve().parent
DEADLINE_S = 60

# The variable by which a cluster recognizes the descendants of its processes.
MARKER = "STARTED_BY_TEST_CLUSTER"

cluster.isolate()
_open_clusters: list[Cluster] = []


def missing(tool: str) -> Exception:
    """Returns the exception that skips a test, or that fails it in the gate."""
    if os.environ.get("RAFTQ_REQUIRE_TOOLS"):
        return AssertionError(f"{tool} is missing: .ci/run installs it")
    return unittest.SkipTest(f"{tool} is missing")


def require(*modules: str) -> None:
    for module in modules:
        if importlib.util.find_spec(module) is None:
            raise missing(module)


def until(condition: Callable[[], object], what: str) -> None:
    try:
        cluster.until(what, condition, DEADLINE_S)
    except cluster.Timeout as failure:
        logs = "".join(each.log_tails() for each in _open_clusters)
        raise cluster.Timeout(f"{failure}\n{logs}") from None


class Cluster(cluster.Cluster):
    """A started cluster, whose workers import their applications from this directory."""

    trusts_socket_owner = False

    def __init__(self, binary: str, nodes: int = 1, flags: Sequence[object] = ()) -> None:
        super().__init__(binary, nodes, flags=flags)
        self.cwd = TESTS
        self.callback(until, lambda: not self._kill_descendants(), "all descendants exit")
        _open_clusters.append(self)
        self.callback(_open_clusters.remove, self)
        if nodes:
            self.start_nodes()

    def spawn(
        self, name: str, command: Sequence[object], env: Mapping[str, str], **options: Any
    ) -> cluster.Process:
        return super().spawn(name, command, {**env, MARKER: str(self.folder)}, **options)

    def _kill_descendants(self) -> bool:
        """Returns whether any was left. Task processes, Celery's pool and a node's commands outlive
        their parent for a moment, and could create files while the folder is being removed."""
        marker, has_found = f"{MARKER}={self.folder}\0".encode(), False
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(OSError):  # It has exited, or belongs to another user.
                if marker in Path("/proc", pid, "environ").read_bytes():
                    has_found = True
                    os.kill(int(pid), signal.SIGKILL)
        return has_found

    def start_worker(
        self, name: str, target: str, *flags: str, cwd: Path = TESTS, **env: str
    ) -> cluster.Process:
        command = [sys.executable, "-m", "raftq", "worker", target, "--name", name, *flags]
        return self.start(name, *command, cwd=cwd, **env)

    def run(self, *command: str, cwd: Path = TESTS, code: int = 0, **env: str) -> str:
        """Returns the command's stdout, or its stderr if it is expected to fail."""
        done = self.execute(command, env, cwd=cwd)
        if done.returncode != code:
            raise AssertionError(f"{command} exited with {done.returncode}: {done.stderr}")
        return done.stderr if code else done.stdout

    def token(self, role: str, *queues: str) -> str:
        flags = [word for queue in queues for word in ("--queue", queue)]
        return self.cli("token", "add", role, "--role", role, *flags)
