"""Nodes on cheap hosts: each has its own network namespace, ext4 disk, clock and sync delay."""

from __future__ import annotations

import json
import os
import shutil
import signal
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

SHIM = Path(__file__).resolve().parents[2] / "tests/shims/cheap_host.c"
MIB = 1 << 20


class Violation(Exception):
    """raftq did not do what the trial requires."""


def require(holds: object, what: str) -> None:
    if not holds:
        raise Violation(f"expected that {what}")
    print(f"  ok: {what}", flush=True)


def until(what: str, seconds: float, holds: Callable[[], object]) -> None:
    began = time.monotonic()
    while not holds():
        if time.monotonic() - began > seconds:
            raise Violation(f"expected within {seconds} s that {what}")
        time.sleep(0.2)
    print(f"  ok after {time.monotonic() - began:.1f} s: {what}", flush=True)


def system(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


class Cluster(ExitStack):
    """Needs root. Leaving the context removes every process, mount and namespace."""

    def __init__(self, binary: str, nodes: int = 3, disk_mib: int = 1000) -> None:
        super().__init__()
        self.binary, self.disk_mib = binary, disk_mib
        self.ids = list(range(1, nodes + 1))
        self.slots = 4
        self.flags: list[str] = []
        self.token = ""
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.root = Path(tempfile.mkdtemp(prefix="raftq-hosts-"))
        self.callback(shutil.rmtree, self.root)

    def __enter__(self) -> Cluster:
        with ExitStack() as on_error:
            on_error.callback(self.close)
            system("cc", "-O2", "-shared", "-fPIC", "-o", self.root / "shim.so", SHIM, "-ldl")
            self._add_namespace(0)
            self._ip(0, "link add br0 up type bridge", "addr add 10.68.0.254/24 dev br0")
            for node in self.ids:
                self._add_host(node)
            on_error.pop_all()
        return self

    def _namespace(self, host: int) -> str:
        return f"{self.root.name}-{host}"

    def _ip(self, host: int, *commands: str) -> None:
        for command in commands:
            system("ip", "-n", self._namespace(host), *command.split())

    def _add_namespace(self, host: int) -> None:
        system("ip", "netns", "add", self._namespace(host))
        self.callback(system, "ip", "netns", "delete", self._namespace(host))
        self._ip(host, "link set lo up")

    def _add_host(self, node: int) -> None:
        self._add_namespace(node)
        veth = f"link add v{node} type veth peer name eth0 netns {self._namespace(node)}"
        self._ip(0, veth, f"link set v{node} master br0 up")
        self._ip(node, f"addr add 10.68.0.{node}/24 dev eth0", "link set eth0 up")
        image = self.root / f"{node}.img"
        system("truncate", "-s", f"{self.disk_mib}M", image)
        system("mkfs.ext4", "-q", "-m0", image)
        self.disk(node).mkdir()
        system("mount", "-o", "loop", image, self.disk(node))
        self.callback(system, "umount", "--lazy", self.disk(node))
        self._settings(node).write_bytes(bytes(16))

    def _settings(self, node: int) -> Path:
        return self.root / f"{node}.settings"

    def _set(self, nodes: Sequence[int], offset: int, value: int) -> None:
        for node in nodes:
            with self._settings(node).open("r+b") as file:
                file.seek(offset)
                file.write(struct.pack("q", value))

    def shift_clocks(self, nodes: Sequence[int], seconds: int) -> None:
        self._set(nodes, 0, seconds)

    def delay_syncs(self, nodes: Sequence[int], ms: int) -> None:
        self._set(nodes, 8, ms)

    def limit_links(self, mbits: int) -> None:
        for node in self.ids:
            rule = f"qdisc replace dev eth0 root tbf rate {mbits}mbit burst 128kb latency 30ms"
            system("tc", "-n", self._namespace(node), *rule.split())

    def set_link(self, node: int, state: str) -> None:
        """Disconnects a host with "down", and connects it again with "up"."""
        self._ip(0, f"link set v{node} {state}")

    def disk(self, node: int) -> Path:
        return self.root / f"disk{node}"

    def free_mib(self, node: int) -> int:
        return shutil.disk_usage(self.disk(node)).free // MIB

    def fill(self, node: int, left_mib: int) -> None:
        """Lets another file take all but this much of a disk."""
        taken_mib = self.free_mib(node) - left_mib
        system("fallocate", "-l", f"{taken_mib}M", self.disk(node) / "other")

    def log(self, node: int) -> str:
        return (self.root / f"{node}.log").read_text()

    def _command(self, host: int, words: Sequence[object]) -> list[str]:
        addrs = ",".join(f"10.68.0.{node}:7101" for node in self.ids)
        env = [f"XDG_CONFIG_HOME={self.root}", f"RAFTQ_ADDRS={addrs}"]
        if self.token and not host:
            env.append(f"RAFTQ_TOKEN={self.token}")
        if host:
            env += [f"LD_PRELOAD={self.root / 'shim.so'}", f"CHEAP_HOST={self._settings(host)}"]
        enter = ["nsenter", f"--net=/run/netns/{self._namespace(host)}", "env", *env]
        return [*enter, self.binary, *map(str, words)]

    def spawn(self, host: int, *words: object, pipes: bool = False) -> subprocess.Popen[bytes]:
        """Starts raftq on a node's host, or on the clients' host 0."""
        with (self.root / f"{host}.log").open("ab") as log:
            process = subprocess.Popen(
                self._command(host, words),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE if pipes else log,
                stderr=log,
                cwd=self.root,
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def start(self, *nodes: int) -> None:
        self.launch(*nodes)
        self.wait_until_ready(60)

    def launch(self, *nodes: int) -> None:
        peers = ",".join(f"{node}=10.68.0.{node}:7101" for node in self.ids)
        for node in nodes or self.ids:
            where = ["--listen", "0.0.0.0:7101", "--data", self.disk(node) / "data"]
            member = ["--id", node, "--peers", peers, "--insecure", "--slots", self.slots]
            self.nodes[node] = self.spawn(node, "node", *where, *member, *self.flags)

    def wait_until_ready(self, seconds: int) -> None:
        self.ok("cluster", "ready", "--wait", "--timeout", f"{seconds}s")

    def kill(self, *nodes: int) -> None:
        for node in nodes or self.ids:
            os.kill(self.nodes[node].pid, signal.SIGKILL)
            self.nodes.pop(node).wait()

    def exited(self) -> list[int]:
        return [node for node, process in self.nodes.items() if process.poll() is not None]

    def run(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = self._command(0, words)
        return subprocess.run(command, input=stdin, text=True, capture_output=True, check=False)

    def ok(self, *words: object, stdin: str = "") -> str:
        result = self.run(*words, stdin=stdin)
        if result.returncode:
            raise Violation(f"raftq {words} exited with {result.returncode}: {result.stderr}")
        return result.stdout.strip()

    def accepts(self) -> bool:
        return self.run("--timeout", "2s", "submit", "--", "true").returncode == 0

    def job(self, job_id: str) -> Any:
        return json.loads(self.ok("--json", "get", job_id))

    def status(self) -> Any:
        return json.loads(self.run("--json", "cluster", "status").stdout or "{}")

    def leader(self) -> int:
        return int(self.ok("cluster", "leader"))

    def followers(self) -> list[int]:
        leader = self.leader()
        return [node for node in self.ids if node != leader]

    def finds(self, kind: str, node: int | None = None) -> bool:
        findings = self.status().get("findings", [])
        return any(it["kind"] == kind and node in (None, it["node"]) for it in findings)

    def show_status(self) -> int:
        """Prints `cluster status`, and returns its exit code."""
        result = self.run("cluster", "status")
        for line in [*result.stdout.splitlines(), f"exit code {result.returncode}"]:
            print(f"  | {line}", flush=True)
        return result.returncode
