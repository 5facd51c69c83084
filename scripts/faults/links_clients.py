"""Runs every client through six network conditions, and prints a table.

The rule is that a client or worker that can reach one node of a healthy cluster does all its work.
The nodes use TLS and tokens. All clients run on one further host, so they share each fault.

A library's caller is a program in `tests/callers/`, with two arguments:

- `hold GATE` submits a job with the default lease, which runs until the file GATE exists.
- `fetch SIZE` submits a job, and checks its result of SIZE bytes.
- `send SIZE` submits a job of SIZE bytes, and waits for it to complete.
- `repeat 1` keeps making calls, interrupts each after 1 s, and prints "ok" for each success.
"""

from __future__ import annotations

import argparse
import random
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from hosts_world import Cluster, Process, Violation, require, wait_until

ROOT = Path(__file__).resolve().parents[2]
CALLERS = ROOT / "tests/callers"

# The clients' host, and a host that drops every packet.
FAR, SILENT = 4, 5
# The bridge's own address, on which the working name server listens.
NAME_SERVER = 254

OUTPUT_BYTES = 350_000
# At 1 Mbit/s, this outlasts one try of a request, but not the default request timeout.
PAYLOAD_BYTES = 900_000
# Framing and base64 stay below this multiple of the output or payload.
TRAFFIC_FACTOR_MAX = 1.9
CALL_S = 60

# A worker stops its jobs 2.5 s after a heartbeat, which may be 1 s old when a fault begins.
LEASE_LEFT_S = 1.5
# By then, a worker that has lost its lease has stopped its jobs.
FAULT_S = 5

# The command line as a caller. Its own arguments follow its flags and the flag for a job's body.
SHELL_CALLER = """
flags=$1 mode=$3 argument=$4
case $mode in
hold) script="until [ -e '$argument' ]; do sleep 0.1; done" ;;
*) script="head -c $argument /dev/zero | tr '\\\\0' x" ;;
esac
if [ "$2" = payload ]; then set -- --payload "$script"; else set -- -- sh -c "$script"; fi
case $mode in
hold) "$0" submit $flags "$@" ;;
fetch) output=$("$0" submit --wait $flags "$@") && [ ${#output} = "$argument" ] ;;
send) printf "%${argument}s" : | "$0" submit --wait $flags --payload - ;;
repeat) while sleep 0.2; do timeout 1 "$0" submit $flags "$@" >/dev/null && echo ok; done ;;
esac
"""


@dataclass(frozen=True)
class Client:
    name: str
    queue: str
    caller: Sequence[object]
    # Empty for a node's built-in worker.
    worker: Sequence[object] = ()
    env: Mapping[str, str] = field(default_factory=dict)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("the trial `clients`, which runs only if it is named")
    group.add_argument("--cuts", type=int, default=20, help="leader cuts at each round trip")
    group.add_argument("--rows", default="123456", help="the conditions to run (default: 123456)")
    group.add_argument("--python", default=sys.executable, help="a Python with msgpack and Celery")
    group.add_argument("--python-package", type=Path, default=ROOT / "clients/python")
    group.add_argument("--node-package", type=Path, default=ROOT / "clients/node", help="built")
    rust = ROOT / "target/debug/examples/rust_client"
    group.add_argument("--rust-client", type=Path, default=rust, help="the example `rust_client`")


def shell_caller(binary: str, flags: str, body: str = "command") -> list[str]:
    return ["sh", "-c", SHELL_CALLER, binary, flags, body]


def built_in(binary: str, node: int) -> Client:
    return Client("built-in", f"n{node}", shell_caller(binary, f"--queue n{node} --tag n{node}"))


def clients(binary: str, args: argparse.Namespace) -> list[Client]:
    python = {"PYTHONPATH": f"{args.python_package.resolve()}:{CALLERS}"}
    node, rust = ["node", CALLERS / "node_client.mjs"], args.rust_client.resolve()
    celery = [args.python, "-m", "celery", "-A", "celery_client", "worker", "--concurrency", 1]
    return [
        Client(
            "command line",
            "exec",
            shell_caller(binary, "--queue exec --keep-output 1MiB", "payload"),
            [binary, "worker", "--queue", "exec", "--exec", "sh"],
        ),
        Client(
            "command worker",
            "commands",
            shell_caller(binary, "--queue commands --tag far"),
            [binary, "worker", "--commands", "--queue", "commands", "--tag", "far"],
        ),
        Client(
            "Python",
            "python",
            [args.python, CALLERS / "python_client.py"],
            [args.python, "-m", "raftq", "worker", "python_client:app"],
            python,
        ),
        Client(
            "Celery",
            "celery",
            [args.python, CALLERS / "celery_client.py"],
            [*celery, "--without-mingle", "--without-gossip"],
            python,
        ),
        Client(
            "Node.js",
            "node",
            node,
            [*node, "work"],
            {"NODE_PACKAGE": str(args.node_package.resolve())},
        ),
        Client("Rust", "rust", [rust], [rust, "work"]),
    ]


def holds(seconds: float, condition: Callable[[], object]) -> bool:
    with suppress(Violation):
        return bool(wait_until("a condition", condition, seconds, pause=0.1))
    return False


class Network(Cluster):
    """A cluster with TLS and tokens, and the hosts of its clients."""

    has_process_groups = True

    def __init__(self, binary: str, args: argparse.Namespace, round_trip_ms: int) -> None:
        super().__init__(binary, disk_mib=600)
        self.clients, self.round_trip_ms = clients(binary, args), round_trip_ms
        # What the next client is told about the nodes and the name servers.
        self.client_addrs, self.name_servers = self.seeds(), [NAME_SERVER]
        self._tokens: dict[str, str] = {}
        self._count = 0

    def node_flags(self, node: int) -> list[object]:
        names = [f"--ui-host={prefix}{node}.raftq.test" for prefix in ("one", "two")]
        return ["--tls", self.folder / f"tls/node-{node}", "--slots=4", f"--tag=n{node}", *names]

    def found(self) -> None:
        for host in (FAR, SILENT):
            self.add_host(host)
        self.filter(SILENT, ["-A INPUT -j DROP"])
        for host in [*self.ids, FAR] if self.round_trip_ms > 1 else []:
            self.delay_link(host, self.round_trip_ms // 4)
        peers = ",".join(f"{node}={addr}" for node, addr in self.peers.items())
        self.cli("cert", "init", "--all", "--peers", peers, self.folder / "tls")
        self.start_nodes()
        for role in ("submitter", "worker"):
            self._tokens[role] = self.cli("token", "add", role, "--role", role, "--commands")

    def start_far(self, client: Client, role: str, command: Sequence[object]) -> Process:
        self._count += 1
        name = f"{client.queue}-{role}-{self._count}"
        env = {
            "RAFTQ_ADDRS": ",".join(self.client_addrs),
            "RAFTQ_CA": str(self.folder / "tls/ca.crt"),
            "RAFTQ_TOKEN": self._tokens[role],
            "SUBMITTER_TOKEN": self._tokens["submitter"],
            # Without the admin's certificate.
            "XDG_CONFIG_HOME": str(self.folder / "far"),
        }
        entered = [*self.enter_with_name_servers(FAR, self.name_servers), *command]
        return self.spawn(name, entered, env | dict(client.env))

    def start_caller(self, client: Client, mode: str, argument: object) -> Process:
        return self.start_far(client, "submitter", [*client.caller, mode, argument])

    def has_far_workers(self) -> bool:
        live = {it["id"] for it in self.query("workers") if it["state"] == "live"}
        return bool(live - {f"node-{it}" for it in self.ids})

    @contextmanager
    def workers(self, chosen: Sequence[Client]) -> Iterator[None]:
        # A killed worker is assigned jobs until its lease expires.
        wait_until("earlier workers are lost", lambda: not self.has_far_workers(), CALL_S, 0.3)
        with ExitStack() as stack:
            for client in chosen:
                if client.worker:
                    stack.callback(self.start_far(client, "worker", client.worker).kill)
            yield

    def fetch(
        self, chosen: Sequence[Client], size: int, mode: str = "fetch"
    ) -> dict[str, tuple[bool, str]]:
        """Returns whether each client has fetched a result, and what it has printed."""
        callers = {it.name: self.start_caller(it, mode, size) for it in chosen}
        holds(CALL_S, lambda: all(it.has_exited() for it in callers.values()))
        for caller in callers.values():
            caller.kill()
        return {name: (it.returncode == 0, it.log()) for name, it in callers.items()}

    def running(self, queues: Sequence[str]) -> dict[str, tuple[str, object]]:
        """Returns the id and fence of a running job in each of these queues."""
        jobs = self.query("list", "--status", "running")
        return {it["queue"]: (it["id"], it["fence"]) for it in jobs if it["queue"] in queues}

    def keeps_jobs(self, chosen: Sequence[Client], fault: Callable[[], None]) -> dict[str, bool]:
        """Returns whether each worker has completed the attempt that it ran during the fault."""
        self._count += 1
        gate, queues = self.folder / f"gate-{self._count}", [it.queue for it in chosen]
        callers = [self.start_caller(it, "hold", gate) for it in chosen]
        wait_until("all jobs run", lambda: len(self.running(queues)) == len(queues), CALL_S, 0.3)
        wait_until("all callers exit", lambda: all(it.has_exited() for it in callers), CALL_S)
        # The fault begins at any time between two heartbeats.
        time.sleep(1 + random.random())
        before = self.running(queues)
        fault()
        gate.touch()
        self.cli("--timeout", "60s", "cluster", "ready", "--wait")
        self.call("--timeout", "60s", "wait", *(job for job, _ in before.values()))
        kept: dict[str, bool] = {}
        for client in chosen:
            job_id, fence = before[client.queue]
            job = self.job(job_id)
            is_kept = (job["status"], job["fence"]) == ("completed", fence)
            kept[client.name] = kept.get(client.name, True) and is_kept
            if not is_kept:
                print(self.cli("get", job_id))
                print(self.log_tails(f"{client.queue}-worker-*.log"))
        if not all(kept.values()):
            print(self.log_tails("node-*.log"))
        return kept


class Table:
    def __init__(self) -> None:
        self._rows: dict[str, dict[str, list[bool]]] = {}

    def add(self, row: str, results: Mapping[str, bool], remark: str = "") -> None:
        for name, is_ok in results.items():
            self._rows.setdefault(row, {}).setdefault(name, []).append(is_ok)
        failed = ", ".join(name for name, is_ok in results.items() if not is_ok)
        print(f"  {row}: {f'FAILED for {failed}' if failed else 'ok'}{remark}", flush=True)

    def add_fetches(self, row: str, fetched: Mapping[str, tuple[bool, str]]) -> None:
        self.add(row, {name: is_ok for name, (is_ok, _) in fetched.items()})
        for name, (is_ok, text) in fetched.items():
            if not is_ok:
                print(f"  | {name}: {text.strip()[-400:] or 'no output'!r}", flush=True)

    def passes(self) -> bool:
        return all(all(cell) for row in self._rows.values() for cell in row.values())

    def show(self, names: Sequence[str]) -> None:
        def cell(results: Sequence[bool]) -> str:
            if len(results) == 1:
                return "ok" if results[0] else "FAILS"
            return f"{sum(results)} of {len(results)}" if results else "-"

        print(f"\n| condition | {' | '.join(names)} |\n|---|{'---|' * len(names)}")
        for row, cells in sorted(self._rows.items()):
            print(f"| {row} | {' | '.join(cell(cells.get(name, [])) for name in names)} |")
        print(flush=True)


def silent_connections(network: Network, table: Table) -> None:
    def forget_connections() -> None:
        with network.dropping_connections(FAR):
            time.sleep(FAULT_S)

    with network.workers(network.clients):
        for _ in range(3):
            kept = network.keeps_jobs(network.clients, forget_connections)
            table.add("1. connections go silent, 80 ms", kept)


def silent_leader(network: Network, table: Table, cuts: int) -> None:
    round_trip_ms = network.round_trip_ms
    elections_s: list[float] = []

    def victories() -> int:
        return sum(network.log(f"node-{it}").count("this node leads") for it in network.ids)

    def cut() -> None:
        # On a busy host, there may have been an election while the jobs started.
        while network.leader() != leader:
            network.cli("cluster", "transfer", "--to", leader)
            time.sleep(FAULT_S / 2)
        before = victories()
        network.set_link(leader, "down")
        began = time.monotonic()
        wait_until("a new leader", lambda: victories() > before)
        elections_s.append(time.monotonic() - began)
        time.sleep(max(0, began + FAULT_S - time.monotonic()))
        network.set_link(leader, "up")

    with network.workers(network.clients):
        for _ in range(cuts):
            leader = network.leader()
            healthy = [built_in(network.binary, it) for it in network.ids if it != leader]
            kept = network.keeps_jobs([*network.clients, *healthy], cut)
            row = f"2. the leader goes silent, {round_trip_ms} ms"
            table.add(row, kept, f"; the election took {elections_s[-1]:.2f} s")
    for limit_s in (LEASE_LEFT_S, 3):
        count = sum(it > limit_s for it in elections_s)
        print(f"  {count} of {cuts} elections at {round_trip_ms} ms took over {limit_s} s")


def interrupted_calls(network: Network, table: Table) -> None:
    def recovers(name: str, before: int = 0) -> bool:
        return callers[name].log().splitlines()[before:].count("ok") >= 5

    leader = network.leader()
    network.client_addrs = [network.peers[it] for it in (leader, *network.followers())]
    with network.workers(network.clients), ExitStack() as stack:
        callers = {it.name: network.start_caller(it, "repeat", 1) for it in network.clients}
        for caller in callers.values():
            stack.callback(caller.kill)
        wait_until("all calls succeed", lambda: all(map(recovers, callers)), CALL_S)
        network.nodes[leader].freeze()
        stack.callback(network.nodes[leader].thaw)
        lines = {name: len(it.log().splitlines()) for name, it in callers.items()}
        holds(15, lambda: all(recovers(*it) for it in lines.items()))
        table.add("3. calls are interrupted", {it[0]: recovers(*it) for it in lines.items()})
    network.client_addrs = network.seeds()
    network.wait_until_ready(CALL_S)


def silent_names(network: Network, table: Table) -> None:
    def use(prefix: str, name_servers: list[int]) -> None:
        network.client_addrs = [f"{prefix}{node}.raftq.test:7101" for node in network.ids]
        network.name_servers = name_servers

    hosts = {f"one{node}.raftq.test": [node] for node in network.ids}
    hosts |= {f"two{node}.raftq.test": [SILENT, node] for node in network.ids}
    network.start_name_server(hosts)
    first = network.clients[0]
    for row, prefix, name_servers in (
        ("4a. the first name server is silent", "one", [SILENT, NAME_SERVER]),
        ("4b. a name's first address is silent", "two", [NAME_SERVER]),
    ):
        use(prefix, name_servers)
        with network.workers(network.clients):
            fetched = network.fetch(network.clients, 10)
        ready = network.start_far(first, "submitter", [network.binary, "cluster", "ready"])
        if ready.exit_code() != 0:
            fetched[first.name] = (False, ready.log())
        table.add_fetches(row, fetched)
    use("one", [SILENT])
    lookup = re.compile(r"name server|look ?up|name resolution|getaddrinfo", re.IGNORECASE)
    errors = {}
    for name, (_, text) in network.fetch(network.clients, 10).items():
        # The frames of a stack trace do not count.
        message = "\n".join(line for line in text.splitlines() if not line.startswith(" "))
        errors[name] = (bool(lookup.search(message)), message)
    table.add_fetches("4c. a final error names the lookup", errors)
    network.client_addrs, network.name_servers = network.seeds(), [NAME_SERVER]


def one_follower(network: Network, table: Table) -> None:
    (follower, other), leader = network.followers(), network.leader()
    network.client_addrs = [network.peers[follower]]
    network.filter(FAR, [f"-A OUTPUT -d 10.68.0.{it} -j DROP" for it in (leader, other)])
    chosen = [*network.clients, built_in(network.binary, other)]
    with network.workers(chosen):
        table.add_fetches("5. TLS, tokens and one follower", network.fetch(chosen, OUTPUT_BYTES))
    network.filter(FAR, [])
    network.client_addrs = network.seeds()


def slow_link(network: Network, table: Table) -> None:
    def transfer(row: str, client: Client, mode: str, size: int) -> None:
        before, began = network.traffic(FAR), time.monotonic()
        is_whole, text = network.fetch([client], size, mode)[client.name]
        up, down = (now - then for now, then in zip(network.traffic(FAR), before))
        print(f"  {client.name}: {up} bytes up, {down} down, {time.monotonic() - began:.1f} s")
        is_once = max(up, down) < TRAFFIC_FACTOR_MAX * size
        table.add_fetches(row, {client.name: (is_whole and is_once, text)})

    network.limit_uplink(FAR, 1)
    network.limit_downlink(FAR, 1)
    for client in [*network.clients, built_in(network.binary, network.leader())]:
        with network.workers([client]):
            # The worker's start does not count as traffic.
            network.fetch([client], 1)
            transfer("6a. output at 1 Mbit/s", client, "fetch", OUTPUT_BYTES)
            # A command cannot be this large, and Celery's `fetch` has already sent a large job.
            if client.queue in ("exec", "python", "node", "rust"):
                transfer("6b. a large job at 1 Mbit/s", client, "send", PAYLOAD_BYTES)


def run(binary: str, args: argparse.Namespace) -> None:
    table, cut = Table(), partial(silent_leader, cuts=args.cuts)
    # By round trip. A handshake that has almost no time left can still succeed at 1 ms.
    conditions: dict[int, dict[str, Callable[[Network, Table], None]]] = {
        1: {"2": cut, "3": interrupted_calls, "5": one_follower, "6": slow_link},
        80: {"1": silent_connections, "2": cut, "4": silent_names},
    }
    try:
        for round_trip_ms, rows in conditions.items():
            if chosen := [condition for row, condition in rows.items() if row in args.rows]:
                network = Network(binary, args, round_trip_ms)
                with network:
                    network.found()
                    for condition in chosen:
                        condition(network, table)
    finally:
        table.show([*(it.name for it in clients(binary, args)), "built-in"])
    require(table.passes(), "every client does its work under every condition")
