"""Nodes on cheap hosts: each has its own network namespace, ext4 disk, clock and sync delay."""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, ClassVar

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

import cluster

SHIM = Path(__file__).resolve().parents[2] / "tests/shims/cheap_host.c"
NAME_SERVER = SHIM.with_name("name_server.py")
MIB = 1 << 20

HTTP_GET = """
import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], timeout=30)
connection.request("GET", sys.argv[2])
print(connection.getresponse().read().decode())
"""

# raftq did not do what the trial requires.
Violation = cluster.Failure
Process = cluster.Process
wait_until = cluster.until


def require(holds: object, what: str) -> None:
    if not holds:
        raise Violation(f"expected that {what}")
    print(f"  ok: {what}", flush=True)


def until(what: str, seconds: float, holds: Callable[[], object]) -> None:
    began = time.monotonic()
    cluster.until(what, holds, seconds, pause=0.2)
    print(f"  ok after {time.monotonic() - began:.1f} s: {what}", flush=True)


def system(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


def trial_parser(description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("binary", type=Path)
    parser.add_argument("names", nargs="*", metavar="TRIAL", help="default: all")
    return parser


def run_trials(args: argparse.Namespace, trials: Mapping[str, Callable[[str], None]]) -> int:
    if unknown := set(args.names) - set(trials):
        print(f"unknown trials {sorted(unknown)}; choose from {list(trials)}", file=sys.stderr)
        return 2
    failed = []
    for name in args.names or trials:
        print(name, flush=True)
        try:
            trials[name](str(args.binary.resolve()))
        except Violation as violation:
            print(f"  FAILED: {violation}", flush=True)
            failed.append(name)
    print(f"failed: {', '.join(failed)}" if failed else "all trials passed")
    return 1 if failed else 0


class Cluster(cluster.Cluster):
    """Needs root. Leaving the context removes every process, mount and namespace."""

    # Each trial sets its own deadlines.
    timeout_s = 3600
    # The nodes that run another binary. Such a mixed cluster starts with node 1 as its leader.
    other_binaries: ClassVar[dict[int, str]] = {}

    def __init__(self, binary: str, nodes: int = 3, disk_mib: int = 1000) -> None:
        super().__init__(binary, nodes)
        self.disk_mib, self.slots = disk_mib, 4
        self.addrs = ["0.0.0.0:7101"] * nodes
        self.peers = {node: f"10.68.0.{node}:7101" for node in self.ids}

    def __enter__(self) -> Cluster:
        with ExitStack() as on_error:
            on_error.callback(self.close)
            system("cc", "-O2", "-shared", "-fPIC", "-o", self.folder / "shim.so", SHIM, "-ldl")
            self._add_namespace(0)
            self._ip(0, "link add br0 up type bridge", "addr add 10.68.0.254/24 dev br0")
            for node in self.ids:
                self.add_host(node)
                self._add_disk(node)
            on_error.pop_all()
        return self

    def _namespace(self, host: int) -> str:
        return f"{self.folder.name}-{host}"

    def _ip(self, host: int, *commands: str) -> None:
        for command in commands:
            system("ip", "-n", self._namespace(host), *command.split())

    def _add_namespace(self, host: int) -> None:
        system("ip", "netns", "add", self._namespace(host))
        self.callback(system, "ip", "netns", "delete", self._namespace(host))
        self._ip(host, "link set lo up")

    def add_host(self, node: int) -> None:
        self._add_namespace(node)
        veth = f"link add v{node} type veth peer name eth0 netns {self._namespace(node)}"
        self._ip(0, veth, f"link set v{node} master br0 up")
        self._ip(node, f"addr add 10.68.0.{node}/24 dev eth0", "link set eth0 up")

    def _add_disk(self, node: int) -> None:
        image = self.folder / f"{node}.img"
        system("truncate", "-s", f"{self.disk_mib}M", image)
        system("mkfs.ext4", "-q", "-m0", image)
        self.disk(node).mkdir()
        system("mount", "-o", "loop", image, self.disk(node))
        self.callback(system, "umount", "--lazy", self.disk(node))
        self._settings(node).write_bytes(bytes(16))

    def _settings(self, node: int) -> Path:
        return self.folder / f"{node}.settings"

    def _set(self, nodes: Sequence[int], offset: int, value: int) -> None:
        for node in nodes:
            with self._settings(node).open("r+b") as file:
                file.seek(offset)
                file.write(struct.pack("q", value))

    def shift_clocks(self, nodes: Sequence[int], seconds: int) -> None:
        self._set(nodes, 0, seconds)

    def delay_syncs(self, nodes: Sequence[int], ms: int) -> None:
        self._set(nodes, 8, ms)

    def _limit(self, host: int, device: str, mbits: int) -> None:
        # The burst also lengthens the queue, which must stay short on the slowest links.
        burst = "128kb" if mbits >= 20 else "8kb"
        rule = f"qdisc replace dev {device} root tbf rate {mbits}mbit burst {burst} latency 30ms"
        system("tc", "-n", self._namespace(host), *rule.split())

    def limit_links(self, mbits: int) -> None:
        for node in self.ids:
            self.limit_uplink(node, mbits)

    def limit_uplink(self, host: int, mbits: int) -> None:
        self._limit(host, "eth0", mbits)

    def limit_downlink(self, node: int, mbits: int) -> None:
        self._limit(0, f"v{node}", mbits)

    def drop(self, sender: int, receiver: int, above_bytes: int = 0) -> None:
        """Drops the packets of one direction that are larger than this."""
        rule = f"-A INPUT -s 10.68.0.{sender} -m length --length {above_bytes + 1}:65535 -j DROP"
        system(*self._enter(receiver), "iptables", *rule.split())

    def filter(self, host: int, rules: Sequence[str]) -> None:
        """Replaces all of a host's iptables rules at once."""
        text = "\n".join(["*filter", *rules, "COMMIT", ""])
        subprocess.run([*self._enter(host), "iptables-restore"], input=text, text=True, check=True)

    @contextmanager
    def dropping_connections(self, host: int) -> Iterator[None]:
        """Drops the packets of a host's open connections, as a NAT router that restarts does."""
        listed = self.execute([*self._enter(host), "ss", "-Htn", "state", "established"]).stdout
        ports = [line.split()[2].rpartition(":")[2] for line in listed.splitlines()]
        assert ports, "the host has no connection"
        ends = ("INPUT -p tcp --dport", "OUTPUT -p tcp --sport")
        self.filter(host, [f"-A {end} {port} -j DROP" for port in ports for end in ends])
        yield
        self.filter(host, [])

    def delay_link(self, host: int, ms: int) -> None:
        """Delays both directions of a host's link. Needs vde's switch and wirefilter."""
        near, far, hub = f"a{host}", f"b{host}", self.folder / f"hub{host}"
        self._ip(0, f"link add br{host} up type bridge", f"link set v{host} master br{host}")
        for tap, bridge in ((near, f"br{host}"), (far, "br0")):
            self._ip(0, f"tuntap add {tap} mode tap", f"link set {tap} master {bridge} up")
        switch = ["vde_switch", "--hub", "--tap", near, "--sock", hub]
        # Both programs exit at the end of their input.
        self.spawn("delays", [*self._enter(0), *switch], {}, stdin=subprocess.PIPE)
        wait_until("the hub listens", (hub / "ctl").exists)
        wire = ["wirefilter", "-v", f"{hub}:tap://{far}", "-d", ms]
        self.spawn("delays", [*self._enter(0), *wire], {}, stdin=subprocess.PIPE)

    def traffic(self, host: int) -> tuple[int, int]:
        """Returns the bytes that a host has sent, and those that it has received."""
        shown = self.execute([*self._enter(host), "ip", "-j", "-s", "link", "show", "eth0"])
        counts = json.loads(shown.stdout)[0]["stats64"]
        return counts["tx"]["bytes"], counts["rx"]["bytes"]

    def start_name_server(self, names: Mapping[str, Sequence[int]]) -> None:
        """Resolves each name to these hosts. The server is host 254."""
        table = {name: [f"10.68.0.{it}" for it in hosts] for name, hosts in names.items()}
        server = [sys.executable, NAME_SERVER]
        command = [*self._enter(0), *server, "10.68.0.254", json.dumps(table)]
        self.spawn("names", command, {}).wait_for_log("listening")

    def enter_with_name_servers(self, host: int, servers: Sequence[int]) -> list[object]:
        """Returns the start of a command that runs on a host, with its own resolv.conf."""
        settings = self.folder / f"resolv-{'-'.join(map(str, servers))}.conf"
        if not settings.exists():
            settings.write_text("".join(f"nameserver 10.68.0.{it}\n" for it in servers))
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return [*self._enter(host), "unshare", "--mount", "sh", "-c", script, settings]

    def set_link(self, node: int, state: str) -> None:
        """Disconnects a host with "down", and connects it again with "up"."""
        self._ip(0, f"link set v{node} {state}")

    def disk(self, node: int) -> Path:
        return self.folder / f"disk{node}"

    def free_mib(self, node: int) -> int:
        return shutil.disk_usage(self.disk(node)).free // MIB

    def fill(self, node: int, left_mib: int) -> None:
        """Lets another file take all but this much of a disk."""
        taken_mib = self.free_mib(node) - left_mib
        system("fallocate", "-l", f"{taken_mib}M", self.disk(node) / "other")

    def data(self, node: int) -> Path:
        return self.disk(node) / "data"

    def seeds(self) -> list[str]:
        return list(self.peers.values())

    def _enter(self, host: int) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self._namespace(host)}"]

    def command(self, *words: object, at: Sequence[str] = (), binary: str = "") -> list[str]:
        """Clients run on host 0."""
        return [*self._enter(0), *super().command(*words, at=at, binary=binary)]

    def node_command(self, node: int) -> list[object]:
        env = ["env", f"LD_PRELOAD={self.folder / 'shim.so'}", f"CHEAP_HOST={self._settings(node)}"]
        binary, *words = super().node_command(node)
        binary = self.other_binaries.get(node, binary)
        return [*self._enter(node), *env, binary, *words, *self.node_flags(node)]

    def start_nodes(self, *nodes: int) -> None:
        super().start_nodes(*nodes)
        if self.other_binaries and not nodes and self.leader() != 1:
            self.cli("cluster", "transfer", "--to", 1)

    def node_flags(self, node: int) -> list[object]:
        return ["--insecure", "--slots", self.slots]

    def start_client(self, *words: object, **options: Any) -> cluster.Process:
        return self.spawn("clients", self.command(*words), {}, **options)

    def accepts(self) -> bool:
        return self.call("--timeout", "2s", "submit", "--", "true").returncode == 0

    def job(self, job_id: str) -> Any:
        return json.loads(self.cli("--json", "get", job_id))

    def status(self) -> Any:
        return json.loads(self.call("--json", "cluster", "status").stdout or "{}")

    def http_get(self, node: int, path: str) -> str:
        command = [*self._enter(0), sys.executable, "-c", HTTP_GET, self.peers[node], path]
        return self.execute(command).stdout

    def metric(self, node: int, name: str) -> int:
        found = re.search(rf"^raftq_{name} (\d+)", self.http_get(node, "/metrics"), re.MULTILINE)
        if not found:
            raise Violation(f"node {node} has no metric {name}")
        return int(found[1])

    def followers(self) -> list[int]:
        leader = self.leader()
        return [node for node in self.ids if node != leader]

    def finds(self, kind: str, node: int | None = None) -> bool:
        findings = self.status().get("findings", [])
        return any(it["kind"] == kind and node in (None, it["node"]) for it in findings)

    def show_status(self) -> int:
        """Prints `cluster status`, and returns its exit code."""
        result = self.call("cluster", "status")
        for line in [*result.stdout.splitlines(), f"exit code {result.returncode}"]:
            print(f"  | {line}", flush=True)
        return result.returncode


def payload(cluster: Cluster, size: int = 1_000_000) -> str:
    (cluster.folder / "payload").write_bytes(os.urandom(size))
    return f"@{cluster.folder / 'payload'}"


def submit_payloads(cluster: Cluster, queue: str, count: int, size: int = 1_000_000) -> list[str]:
    words = ("--timeout", "60s", "submit", "--queue", queue, "--payload", payload(cluster, size))
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda _: cluster.cli(*words), range(count)))
