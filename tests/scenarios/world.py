"""What a scenario acts on: nodes, workers and a proxy, on free ports in a temporary directory."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

import cluster
from cluster import DEADLINE_S, Cluster, Process, free_ports, request

until = partial(cluster.until, pause=0.05)

# Before any thread reads the environment.
cluster.isolate()
cluster.end_on_signals()


@dataclass(frozen=True)
class Library:
    name: str
    # The worker's command line, in which {grace} stands for a number of seconds.
    command: list[str]
    env: dict[str, str]
    # For a worker whose own default is one slot.
    default_slots: int = 0


def expect(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.300}, got {actual!r:.300}"


def try_connect(connection: HTTPConnection) -> bool:
    try:
        connection.connect()
    except ConnectionRefusedError:
        return False
    return True


class Proxy:
    """A TCP proxy that can break its open connections. New connections always work."""

    def __init__(self, target: str) -> None:
        self._target = ("127.0.0.1", int(target.rpartition(":")[2]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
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
        self._name = world.folder / id

    def use_files(self, name: Path) -> None:
        """For a job whose files are not named after its id."""
        self._name = name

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


class World(Cluster):
    has_process_groups = True

    def __init__(self, binary: str, library: Library) -> None:
        super().__init__(binary, 0, flags=["--slots", "0", "--segment", "1MiB"])
        self.env["RUST_LOG"] = "warn"
        self.library = library
        self._worker_count = 0

    def reserve(self, count: int = 1) -> None:
        """Chooses the nodes' addresses."""
        self.addrs = [f"127.0.0.1:{port}" for port in free_ports(count)]
        self.peers = dict(enumerate(self.addrs, 1))

    def cluster(self, count: int = 1) -> list[Process]:
        self.reserve(count)
        return [self.start_node(node) for node in self.peers]

    def proxied_node(self) -> Proxy:
        """Starts a node whose own address a worker never learns."""
        self.reserve()
        proxy = self.enter_context(contextlib.closing(Proxy(self.addr(1))))
        self.peers = {1: proxy.address}
        self.start_node(1)
        return proxy

    def worker(self, version: str = "old", grace: int = 60, slots: int = 0) -> Process:
        self._worker_count += 1
        command = [word.replace("{grace}", str(grace)) for word in self.library.command]
        slots = slots or self.library.default_slots
        command += ["--slots", str(slots)] if slots else []
        env = {"RAFTQ_ADDRS": ",".join(self.peers.values()), "SCENARIO_VERSION": version}
        return self.spawn(f"worker-{self._worker_count}", command, self.library.env | env)

    def follow(self, job: Job) -> Process:
        return self.start("follower", *self.command("logs", "-f", job.id))

    def raftq(self, *arguments: object) -> str:
        return self.cli("--timeout", f"{DEADLINE_S}s", *arguments)

    def get(self, path: str) -> dict[str, Any] | None:
        """Reads from the HTTP API of any node, because a process for each poll costs too much."""
        responses = (request(addr, "GET", path, seconds=DEADLINE_S) for addr in self.addrs)
        return next(filter(None, responses), None)

    def post(self, path: str, body: object, token: str = "") -> dict[str, Any]:
        """Returns the response of the first node, or its error, which has a `code`."""
        return json.loads(self.fetch(f"/api/v1/{path}", json.dumps(body), token))

    def fetch(self, path: str, body: str | None = None, token: str = "") -> str:
        """Returns the body of the first node's response, whatever its status."""
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        with contextlib.closing(HTTPConnection(self.addr(1), timeout=DEADLINE_S)) as connection:
            # `cluster` returns before its nodes listen.
            until("the first node listens", lambda: try_connect(connection))
            connection.request("GET" if body is None else "POST", path, body, headers)
            return connection.getresponse().read().decode()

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
