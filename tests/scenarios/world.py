"""What a scenario acts on: nodes, workers and a proxy, on free ports in a temporary directory."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

# Only a failing scenario waits this long.
PATIENCE_SECONDS = 40
POLL_SECONDS = 0.05


@dataclass(frozen=True)
class Library:
    name: str
    # The worker's command line, in which {grace} stands for a number of seconds.
    command: list[str]
    env: dict[str, str]


def until(what: str, probe: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (value := probe()):
        assert time.monotonic() < deadline, f"not within {PATIENCE_SECONDS} s: {what}"
        time.sleep(POLL_SECONDS)
    return value


def expect(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.300}, got {actual!r:.300}"


def address_of(bound: socket.socket) -> str:
    return f"127.0.0.1:{bound.getsockname()[1]}"


class Process:
    """A process in its own group, whose output goes to a file."""

    def __init__(self, command: list[str], env: dict[str, str], log: Path) -> None:
        self._log = log
        with log.open("a") as file:
            self._child = subprocess.Popen(
                command,
                env=env,
                cwd=log.parent,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self.pid = self._child.pid

    def signal(self, number: int) -> None:
        """Signals the whole group, as a terminal and systemd do."""
        os.killpg(self.pid, number)

    def has_exited(self) -> bool:
        # Without reaping, so that the group's id cannot be reused before `kill`.
        flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
        return self._child.returncode is not None or bool(os.waitid(os.P_PID, self.pid, flags))

    def exit_code(self) -> int:
        until("the process exits", self.has_exited)
        return self.kill()

    def kill(self) -> int:
        if self._child.returncode is None:
            self.signal(signal.SIGKILL)
        return self._child.wait()

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def wait_for_log(self, text: str) -> None:
        until(f"the log has {text!r}", lambda: text in self.log())


class Proxy:
    """A TCP proxy that can break its open connections. New connections always work."""

    def __init__(self, target: str) -> None:
        self._target = ("127.0.0.1", int(target.rpartition(":")[2]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = address_of(self._listener)
        self._sockets: list[socket.socket] = []
        self._silenced: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(self._target)
            except OSError:
                client.close()
                continue
            self._sockets += [client, server]
            for pair in [(client, server), (server, client)]:
                threading.Thread(target=self._copy, args=pair, daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and source not in self._silenced:
                sink.sendall(data)
        if source not in self._silenced:
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)

    def disconnect(self) -> None:
        """Closes the open connections, as a proxy that restarts does."""
        assert self._sockets, "nothing has connected through the proxy"
        for each in list(self._sockets):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def silence(self) -> None:
        """Drops all further data of the open connections, as a NAT that forgets them does."""
        assert self._sockets, "nothing has connected through the proxy"
        self._silenced.update(self._sockets)

    def close(self) -> None:
        for each in [self._listener, *self._sockets]:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()


class Job:
    def __init__(self, world: World, id: str) -> None:
        self._world, self.id = world, id
        self._name = world.dir / id

    def info(self) -> dict[str, Any]:
        return until("the job can be read", lambda: self._world.get(f"jobs/{self.id}"))

    def wait_for(self, what: str, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
        return until(what, lambda: info if condition(info := self.info()) else None)

    def finished(self) -> dict[str, Any]:
        return self.wait_for("the job ends", lambda it: it["status"] not in ("pending", "running"))

    def result(self, attempt: int | None = 1) -> object:
        """Waits until the job has completed, in this attempt unless that is None."""
        info = self.finished()
        assert info["status"] == "completed", f"the job is {info['status']}: {info['error']}"
        expect(info["attempt"], attempt or info["attempt"])
        return json.loads(self._world.raftq("result", self.id))

    def error(self) -> str:
        info = self.finished()
        expect(info["status"], "failed")
        return str(info["error"])

    def events(self) -> list[str]:
        path = self._name.with_suffix(".events")
        return path.read_text().split() if path.exists() else []

    def wait_for_event(self, event: str, count: int = 1) -> None:
        until(f"the handler records {event!r}", lambda: self.events().count(event) >= count)

    def release(self) -> None:
        self._name.with_suffix(".release").touch()


class World:
    def __init__(self, binary: str, library: Library, dir: Path, exits: contextlib.ExitStack):
        self.dir = dir
        self.addresses: list[str] = []
        self._binary, self._library, self._exits = binary, library, exits
        self._env = {name: value for name, value in os.environ.items() if name[:6] != "RAFTQ_"}
        self._env |= {"XDG_CONFIG_HOME": str(dir), "RUST_LOG": "warn"}
        # The addresses that the nodes advertise and the workers use.
        self._public: list[str] = []
        self._worker_count = 0

    def reserve(self, count: int = 1) -> None:
        """Chooses the nodes' ports. A node can bind its port, but the kernel reuses none."""
        for _ in range(count):
            bound = self._exits.enter_context(socket.socket())
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            bound.bind(("127.0.0.1", 0))
            self.addresses.append(address_of(bound))
        self._public = list(self.addresses)

    def cluster(self, count: int = 1) -> list[Process]:
        self.reserve(count)
        return [self.node(index) for index in range(count)]

    def proxied_node(self) -> Proxy:
        """Starts a node whose own address a worker never learns."""
        self.reserve()
        proxy = self._exits.enter_context(contextlib.closing(Proxy(self.addresses[0])))
        self._public = [proxy.address]
        self.node()
        return proxy

    def node(self, index: int = 0) -> Process:
        id = str(index + 1)
        peers = ",".join(f"{id}={address}" for id, address in enumerate(self._public, 1))
        command = [self._binary, "node", "--id", id, "--listen", self.addresses[index]]
        command += ["--peers", peers, "--data", f"data-{id}", "--slots", "0", "--segment", "1MiB"]
        return self._start(command, self._env, f"node-{id}")

    def worker(self, version: str = "old", grace: int = 60) -> Process:
        self._worker_count += 1
        command = [word.replace("{grace}", str(grace)) for word in self._library.command]
        env = {"RAFTQ_ADDRS": ",".join(self._public), "SCENARIO_VERSION": version}
        name = f"worker-{self._worker_count}"
        return self._start(command, self._env | self._library.env | env, name)

    def follow(self, job: Job) -> Process:
        command = [self._binary, "--addrs", ",".join(self.addresses), "logs", "-f", job.id]
        return self._start(command, self._env, "follower")

    def _start(self, command: list[str], env: dict[str, str], name: str) -> Process:
        process = Process(command, env, self.dir / f"{name}.log")
        self._exits.callback(process.kill)
        return process

    def raftq(self, *arguments: str) -> str:
        command = [self._binary, "--addrs", ",".join(self.addresses)]
        command += ["--timeout", f"{PATIENCE_SECONDS}s", *arguments]
        done = subprocess.run(command, env=self._env, capture_output=True, text=True)
        assert done.returncode == 0, f"raftq {arguments[0]}: {done.stderr}"
        return done.stdout.strip()

    def get(self, path: str) -> dict[str, Any] | None:
        """Reads from the HTTP API of any node, because a process for each poll costs too much."""
        for address in self.addresses:
            connection = HTTPConnection(address, timeout=PATIENCE_SECONDS)
            with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
                connection.request("GET", f"/api/v1/{path}")
                if (response := connection.getresponse()).status == 200:
                    return dict(json.load(response))
        return None

    def submit(self, task: str, argument: object, *flags: str, lease: str = "5m") -> Job:
        """The long lease keeps a stall of the machine from restarting the job."""
        flags += ("--queue", "tasks", "--meta", f"task={task}", "--payload", json.dumps(argument))
        return Job(self, self.raftq("submit", "--keep-output", "1MiB", "--lease", lease, *flags))

    def hold(self, *flags: str, lease: str = "5m", obeys: bool = True) -> Job:
        """Submits a job that runs until it is released, and waits until it has started."""
        id = os.urandom(16).hex()
        job = self.submit("hold", {"name": id, "obeys": obeys}, "--id", id, *flags, lease=lease)
        job.wait_for_event("start")
        return job

    def round_trip(self) -> None:
        """Checks that some worker takes a new job and reports its result."""
        expect(self.submit("quotes", {"count": 1}).result(), '"')
