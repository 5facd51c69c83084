"""Starts real clusters for the Python tests, the fault scripts and the benchmarks.

To import it, append this directory to `sys.path`. It needs only the standard library.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

DEADLINE_S = 40
LOG_LINES_MAX = 15

# The same range and blocks as in ports.rs. The range is below the kernel's ephemeral ports, from
# which any outgoing connection could take the port of a node that is down.
PORTS = range(10_000, 21_900)
PORT_BLOCK = 100

# Variables that configure a client or a node, and those among them that only tests read.
SETTINGS = ("RAFTQ_", "CLUSTER_DIR", "XDG_CONFIG_HOME", "RUST_LOG", "NOTIFY_SOCKET")
TEST_SETTINGS = ("RAFTQ_TEST_", "RAFTQ_OLD_", "RAFTQ_PYTHON", "RAFTQ_REQUIRE_TOOLS", "RAFTQ_BUG")


class Failure(AssertionError):
    """The cluster did not do what the test requires."""


class Timeout(Failure):
    """A condition did not become true before its deadline."""


def until(
    what: str, probe: Callable[[], T | None], seconds: float = DEADLINE_S, pause: float = 0.02
) -> T:
    """Polls until `probe` returns a true value, and returns that value."""
    deadline = time.monotonic() + seconds
    while not (value := probe()):
        if time.monotonic() > deadline:
            raise Timeout(f"not within {seconds:g} s: {what}")
        time.sleep(pause)
    return value


def end_on_signals() -> None:
    """Makes SIGTERM and SIGHUP act like Ctrl-C, so that the program cleans up."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


def _reserve_ports() -> Iterator[int]:
    blocks = PORTS[::PORT_BLOCK]
    for first in random.SystemRandom().sample(blocks, len(blocks)):
        # An abstract socket keeps other test processes out of the block until this one exits.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lock:
            try:
                lock.bind(f"\0raftq-test-ports-{first}")
            except OSError:
                continue
            lock.detach()
        yield from filter(_is_free, range(first, first + PORT_BLOCK))


def _is_free(port: int) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", port))
        return True
    return False


_ports, _ports_lock = _reserve_ports(), threading.Lock()


def free_ports(count: int) -> list[int]:
    """Returns loopback ports that no other test gets, in this process or in another one."""
    with _ports_lock:
        ports = [port for _, port in zip(range(count), _ports)]
    if len(ports) < count:
        raise OSError(f"fewer than {count} ports are free in {PORTS}")
    return ports


def _environment(folder: Path, addrs: Iterable[str]) -> dict[str, str]:
    """Returns an environment in which clients find only `addrs`, and only files in `folder`."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if name.startswith(TEST_SETTINGS) or not name.startswith(SETTINGS)
    }
    return inherited | {
        # Without nodes, an address on which nothing listens.
        "RAFTQ_ADDRS": ",".join(addrs) or f"127.0.0.1:{free_ports(1)[0]}",
        "XDG_CONFIG_HOME": str(folder),
        # If a test removes RAFTQ_ADDRS, a client fails instead of searching for `.cluster`.
        "CLUSTER_DIR": str(folder),
        # Otherwise urllib sends even loopback requests to the machine's HTTP proxy.
        "no_proxy": "*",
    }


def isolate() -> None:
    """Hides the developer's cluster and credentials from this process and from its children.

    Every `Cluster` calls it. In a child of an isolated process it does nothing, so that a worker
    keeps the settings that its test gave it.
    """
    if "RAFTQ_TEST_ISOLATED" in os.environ:
        return
    folder = Path(tempfile.mkdtemp(prefix="raftq-config-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    env = _environment(folder, [])
    for name in os.environ.keys() - env.keys():
        del os.environ[name]
    os.environ.update(env, RAFTQ_TEST_ISOLATED="1")


class Process(subprocess.Popen[bytes]):
    """A child whose output goes to a file. With `is_group`, signals reach its process group."""

    def __init__(self, command: Sequence[object], log: Path, is_group: bool, **options: Any):
        self.log_path, self._is_group = log, is_group
        with log.open("ab") as file:
            options = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file, **options}
            super().__init__(list(map(str, command)), start_new_session=is_group, **options)

    def send_signal(self, sig: int) -> None:
        if self._is_group and self.returncode is None:
            os.killpg(self.pid, sig)
        else:
            super().send_signal(sig)

    def freeze(self) -> None:
        self.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kills the process and waits for it."""
        super().kill()
        self.wait()

    def stop(self, seconds: float = DEADLINE_S) -> int:
        """Stops the process as a service manager does, and returns its exit code."""
        self.terminate()
        return self.exit_code(seconds)

    def has_exited(self) -> bool:
        if self._is_group and self.returncode is None:
            # Without reaping, so that the group's id cannot be reused before `kill`.
            return bool(os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))
        return self.poll() is not None

    def exit_code(self, seconds: float = DEADLINE_S) -> int:
        until(f"{self.log_path.stem} exits", self.has_exited, seconds)
        self.kill()
        return self.wait()

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")

    def wait_for_log(self, text: str) -> None:
        until(f"{self.log_path.name} has {text!r}", lambda: text in self.log())


class Cluster(contextlib.ExitStack):
    """The addresses, directory and processes of nodes 1 to `size`. `start_nodes` starts them.

    Closing it, or the end of the program, kills every process that it started. Without `folder`,
    it also removes its directory. Keyword arguments in capitals are environment variables.
    """

    # The timeouts of one command, and of the wait in `start_nodes`.
    timeout_s: float = 60
    ready_s: float = 60
    # Whether each process has its own group, which is signalled as a terminal or systemd does it.
    has_process_groups = False
    # Whether HTTP requests, relays and the clients of 0.8.0 need no token.
    trusts_socket_owner = True

    def __init__(
        self, binary: str, size: int = 3, folder: Path | None = None, flags: Sequence[object] = ()
    ) -> None:
        super().__init__()
        isolate()
        atexit.register(self.close)
        self.callback(atexit.unregister, self.close)
        folder = folder or Path(self.enter_context(tempfile.TemporaryDirectory(prefix="raftq-")))
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = self.cwd = folder.absolute()
        self.binary, self.flags = os.path.abspath(shutil.which(binary) or binary), flags
        self.ids = list(range(1, size + 1))
        self.addrs = [f"127.0.0.1:{port}" for port in free_ports(size)]
        # The address that each founding member advertises.
        self.peers = dict(zip(self.ids, self.addrs))
        self.env = _environment(self.folder, self.addrs)
        if self.trusts_socket_owner:
            self.env["RAFTQ_TRUST_SOCKET_OWNER"] = "true"
        # The latest process of each node, unless `kill` has ended it.
        self.nodes: dict[int, Process] = {}

    def __exit__(self, *error: Any) -> bool | None:
        if isinstance(error[1], Exception):
            print(self.log_tails(), end="", file=sys.stderr)
        return super().__exit__(*error)

    def addr(self, node: int) -> str:
        return self.addrs[node - 1]

    def data(self, node: int) -> Path:
        return self.folder / f"data-{node}"

    def seeds(self) -> list[str]:
        """Returns the addresses that the command line gets by default."""
        return self.addrs

    def log(self, name: str) -> str:
        """Returns the output of every process that had this name, such as `node-1`."""
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def log_tails(self, pattern: str = "*.log") -> str:
        return "".join(
            f"  {path.name}: {line:.300}\n"
            for path in sorted(self.folder.glob(pattern))
            for line in path.read_text(errors="replace").splitlines()[-LOG_LINES_MAX:]
        )

    def spawn(
        self, name: str, command: Sequence[object], env: Mapping[str, str], **options: Any
    ) -> Process:
        """Like `start`, but accepts the options of `Popen`."""
        options = {"cwd": self.cwd, "env": {**self.env, **env}, **options}
        process = Process(command, self.folder / f"{name}.log", self.has_process_groups, **options)
        self.callback(process.kill)
        return process

    def start(self, name: str, *command: object, cwd: Path | None = None, **env: str) -> Process:
        return self.spawn(name, command, env, cwd=cwd or self.cwd)

    def node_command(self, node: int) -> list[object]:
        peers = ",".join(f"{peer}={addr}" for peer, addr in self.peers.items())
        member = ["--id", node, "--listen", self.addr(node), "--peers", peers]
        return [self.binary, "node", *member, "--data", self.data(node), *self.flags]

    def start_node(self, node: int, **env: str) -> Process:
        self.nodes[node] = self.spawn(f"node-{node}", self.node_command(node), env)
        return self.nodes[node]

    def start_nodes(self, *nodes: int) -> None:
        """Starts these nodes or all, and waits until the cluster is ready."""
        for node in nodes or self.ids:
            self.start_node(node)
        try:
            self.wait_until_ready(self.ready_s)
        except Failure as failure:
            raise Failure(f"{failure}{self.log_tails()}") from None

    def wait_until_ready(self, seconds: float) -> None:
        self.cli("--timeout", f"{seconds:.0f}s", "cluster", "ready", "--wait")

    def kill(self, *nodes: int) -> None:
        """Kills these nodes or all, at the same moment."""
        victims = [self.nodes.pop(node) for node in nodes or list(self.nodes) if node in self.nodes]
        for victim in victims:
            victim.send_signal(signal.SIGKILL)
        for victim in victims:
            victim.wait()

    def exited(self) -> list[int]:
        """Returns the nodes that have exited without `kill`."""
        return [node for node, process in list(self.nodes.items()) if process.has_exited()]

    def leader(self) -> int:
        return int(self.cli("cluster", "leader"))

    def command(self, *words: object, at: Sequence[str] = (), binary: str = "") -> list[str]:
        """Returns a command line for this cluster, or only for the addresses `at`."""
        return [binary or self.binary, "--addrs", ",".join(at or self.seeds()), *map(str, words)]

    def execute(
        self, command: Sequence[str], env: Mapping[str, str] | None = None, **options: Any
    ) -> subprocess.CompletedProcess[str]:
        """Runs any program to its end. Accepts the options of `subprocess.run`."""
        options = {"cwd": self.cwd, "input": "", "timeout": self.timeout_s, **options}
        env = {**self.env, **(env or {})}
        return subprocess.run(command, env=env, capture_output=True, text=True, **options)

    def call(
        self, *words: object, at: Sequence[str] = (), **options: Any
    ) -> subprocess.CompletedProcess[str]:
        """Runs a subcommand that may fail."""
        return self.execute(self.command(*words, at=at), **options)

    def cli(self, *words: object, **options: Any) -> str:
        """Runs a subcommand that must succeed, and returns its stripped stdout."""
        done = self.call(*words, **options)
        if done.returncode != 0:
            line = " ".join(map(str, words))
            raise Failure(f"raftq {line:.300} exited with {done.returncode}: {done.stderr}")
        return done.stdout.strip()

    def query(self, *words: object, **options: Any) -> list[Any]:
        """Returns the JSON objects that a subcommand prints."""
        return [json.loads(line) for line in self.cli("--json", *words, **options).splitlines()]


def request(addr: str, method: str, path: str, body: object = None, seconds: float = 10) -> Any:
    """Returns the response of a node's HTTP API, or None if the request fails."""
    connection = HTTPConnection(addr, timeout=seconds)
    with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
        connection.request(method, f"/api/v1/{path}", None if body is None else json.dumps(body))
        if (response := connection.getresponse()).status < 300:
            return json.load(response)
    return None
