"""The processes of commands.py: nodes, workers, and whatever descends from them; no other process is ever signalled."""

import ctypes
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

import cluster
from cluster import end_on_signals as end_on_signals

# How long anything may take that has to happen, and how often it is looked for.
PATIENCE_S = 90
POLL_S = 0.1

SLOTS = 6
EXEC_WORKERS = 2
EXEC_QUEUE = "payloads"

# The --grace of nodes and workers, and its first part, in which commands are left alone.
GRACE = "5s"
LEFT_ALONE_S = 2

PR_SET_CHILD_SUBREAPER = 36


# The cluster did not do what the run needs to go on.
Stuck = cluster.Failure


@dataclass(frozen=True)
class Process:
    """A process as /proc showed it; its start tells it from a later one of the same number."""

    pid: int
    parent: int
    session: int
    started: int
    is_zombie: bool

    @staticmethod
    def of(pid: int) -> "Process | None":
        try:
            stat = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()
            return Process(pid, int(stat[1]), int(stat[3]), int(stat[19]), stat[0] == b"Z")
        except (OSError, IndexError):
            return None

    def words(self) -> list[str]:
        try:
            return Path(f"/proc/{self.pid}/cmdline").read_text(errors="replace").split("\0")
        except OSError:
            return []

    def lives(self) -> bool:
        now = Process.of(self.pid)
        return now is not None and now.started == self.started and not now.is_zombie


class Host:
    """A node or a `raftq worker --exec`, through all of its starts."""

    def __init__(self, name: str, argv: Sequence[object], world: "World") -> None:
        self.name, self.argv, self.world = name, argv, world
        self.start()

    def start(self) -> None:
        self.started_at = time.time()
        self.child = self.world.start(self.name, *self.argv)

    def has_ended(self) -> bool:
        return self.child.has_exited()

    def itself(self) -> list[Process]:
        process = None if self.has_ended() else Process.of(self.child.pid)
        return [process] if process else []

    def guard(self) -> list[Process]:
        return [it for it in self.below() if it.parent == self.child.pid and it.words()[1:2] == ["guard"]]

    def below(self) -> list[Process]:
        return [] if self.has_ended() else descendants(self.child.pid)


class World(cluster.Cluster):
    """A cluster on loopback, and workers that hand payloads to `command`."""

    timeout_s = PATIENCE_S

    def __init__(self, program: str, count: int, folder: Path, command: list[str]) -> None:
        # Orphans stay descendants of this process, so that it finds whatever is left running.
        if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
            raise Stuck("this process cannot adopt orphans")
        both = ["--slots", str(SLOTS), "--grace", GRACE]
        super().__init__(program, count, folder, both)
        self.node_hosts = [Host(f"node-{number}", self.node_command(number), self) for number in self.ids]
        worker = self.command("worker", *both, "--queue", EXEC_QUEUE)
        names = [f"exec-{number + 1}" for number in range(EXEC_WORKERS)]
        # The workers of the first release have no directory.
        has_data = "--data" in self.cli("worker", "--help")
        data = {name: ["--data", f"{folder}/data-{name}"] if has_data else [] for name in names}
        self.workers = [Host(name, [*worker, "--name", name, *data[name], "--exec", *command], self) for name in names]
        self.hosts = self.node_hosts + self.workers
        # Once this is set, no thread insists on an answer any more.
        self.is_given_up = False

    def ask(self, *args: str, given: str = "") -> list[dict[str, Any]] | None:
        """Returns the objects that a verb prints; None if it failed."""
        with suppress(Stuck):
            return self.query(*args, input=given)
        return None

    def insist(self, *args: str, given: str = "") -> list[dict[str, Any]]:
        end = time.monotonic() + PATIENCE_S
        while (answer := self.ask(*args, given=given)) is None:
            if self.is_given_up or time.monotonic() > end:
                raise Stuck(f"raftq {' '.join(args)}: no answer within {PATIENCE_S} s")
            time.sleep(POLL_S)
        return answer

    def wait_whole(self) -> dict[str, float]:
        """Waits until the latest start of every host is registered and has a guard; returns when each registered."""
        registered: dict[str, float] = {}

        def is_whole() -> bool:
            for host in self.hosts:
                if host.has_ended():
                    raise Stuck(f"{host.name} has ended by itself, with code {host.child.returncode}")
            live = [it for it in self.ask("workers") or [] if it["state"] == "live"]
            registered.clear()
            registered.update({it["id"]: int(it["registered_ms"]) / 1000 for it in live})
            return all(registered.get(it.name, 0) > it.started_at for it in self.hosts) and all(it.guard() for it in self.hosts)

        until("every worker is live", is_whole)
        reap_orphans()
        return registered


def until(what: str, holds: Callable[[], object], patience: float = PATIENCE_S) -> None:
    cluster.until(what, holds, patience, POLL_S)


def comes_true(holds: Callable[[], object], patience: float = PATIENCE_S) -> bool:
    try:
        until("", holds, patience)
    except cluster.Timeout:
        return False
    return True


def processes() -> list[Process]:
    return [it for name in os.listdir("/proc") if name.isdigit() and (it := Process.of(int(name)))]


def descendants(top: int) -> list[Process]:
    """Returns the living processes below one, parents first."""
    everyone = processes()
    found = [it for it in everyone if it.parent == top]
    for parent in found:
        found.extend(it for it in everyone if it.parent == parent.pid)
    return [it for it in found if not it.is_zombie]


def send(number: signal.Signals, targets: Iterable[Process]) -> None:
    for pid in [it.pid for it in targets if it.lives()]:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def reap_orphans() -> None:
    """Guards have sessions of their own; the children in this one are left to `subprocess`."""
    for it in processes():
        if it.is_zombie and it.parent == os.getpid() and it.session != os.getsid(0):
            os.waitpid(it.pid, os.WNOHANG)


def kill_descendants() -> None:
    def are_gone() -> bool:
        left = descendants(os.getpid())
        send(signal.SIGKILL, left)
        return not left

    comes_true(are_gone)
    reap_orphans()
