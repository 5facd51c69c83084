"""Measures the paths that users take: the command line, commands, libraries, and an idle node.

Each measurement starts its own servers. It raises `Failed` unless all its jobs are accounted for.
"""

from __future__ import annotations

import glob
import json
import os
import re
import select
import shutil
import signal
import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import compare_hyperqueue
import compare_steps
from compare_clusters import (
    ASK_S,
    MARK,
    NODES,
    READY_S,
    Cluster,
    Failed,
    Raftq,
    found,
    free_ports,
    said,
)
from compare_cpu import Meter, process_tree, thread_times_ns

Figures = dict[str, float]

SLOTS = 2
COMMANDS = 3_000
BACKLOG = 30_000
PYTHON_JOBS = 5_000
NODE_JOBS = 10_000
WAIT_SAMPLES = 15

# An element of an array, for the systems that cannot redirect its output.
WRITE_INDEX = ("sh", "-c", "echo $0 >out/$0")

# Lets the previous command finish, so that each sample finds the cluster idle.
SAMPLE_PAUSE_S = 0.02

# Each check of a running queue starts a process, which takes CPU from the commands.
CHECK_INTERVAL_S = 0.4

# A new node prepares log segments before it becomes idle.
SETTLE_S = 1.5

# The first version of Redis that can wait until a replica has synced a write.
WAITAOF_VERSION = (7, 2)

# Timeout for one workload.
WORKLOAD_S = 120


@dataclass(frozen=True)
class Setup:
    """What one measurement may use."""

    # A directory that does not exist yet.
    folder: Path
    # The paths of "raftq", "raftq.py", "python" and the Python "package", and of the Node.js
    # packages "node-raftq" and "node-bullmq".
    programs: dict[str, str]
    secs: int


class Valkey(Cluster):
    """A Valkey or Redis server, and its replicas if `size` is above 1. Each syncs every write."""

    @staticmethod
    def program() -> str:
        return shutil.which("valkey-server") or found("redis-server")

    @classmethod
    def has_waitaof(cls) -> bool:
        version = re.search(r" v=(\d+)\.(\d+)", said(cls.program(), "--version"))
        return version is not None and (int(version[1]), int(version[2])) >= WAITAOF_VERSION

    def __init__(self, folder: Path, programs: dict[str, str], size: int = 1) -> None:
        self.port, *self.replica_ports = free_ports(size)
        super().__init__(folder, programs)

    def make(self) -> None:
        for port in (self.port, *self.replica_ports):
            (self.folder / str(port)).mkdir()

    def start(self) -> None:
        storage = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        # A process title would overwrite the environment, by which `stop` finds the process.
        flags = [*storage, "--repl-diskless-sync-delay", "0", "--set-proc-title", "no"]
        for port in (self.port, *self.replica_ports):
            address = ["--bind", "127.0.0.1", "--port", port, "--dir", port]
            role = [] if port == self.port else ["--replicaof", "127.0.0.1", self.port]
            self.run(f"server{port}", [self.program(), *address, *flags, *role])

    def is_ready(self) -> bool:
        request, expected = "PING\r\n", "+PONG\r\n"
        if replicas := len(self.replica_ports):
            request = f"SET ready 1\r\nWAITAOF 1 {replicas} 500\r\n"
            expected = f"+OK\r\n*2\r\n:1\r\n:{replicas}\r\n"
        try:
            with socket.create_connection(("127.0.0.1", self.port), ASK_S) as connection:
                connection.sendall(request.encode())
                with connection.makefile("rb") as response:
                    return response.read(len(expected)) == expected.encode()
        except OSError:
            return False


class Postgres(Cluster):
    """One PostgreSQL server with its defaults, which sync every commit."""

    @staticmethod
    def program(name: str) -> str:
        """Debian keeps the server's programs out of PATH."""
        debian = max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default=None)
        initdb = shutil.which("initdb") or debian or found("initdb")
        return str(Path(initdb).resolve().with_name(name))

    def make(self) -> None:
        (self.port,) = free_ports(1)
        self.user = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root.
        if self.user:
            self.folder.parent.chmod(0o711)
            shutil.chown(self.folder, self.user)
        flags = ["-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale"]
        self.run("initdb", [self.program("initdb"), *flags], user=self.user)
        if self.children.pop()[1].wait(READY_S):
            raise Failed(f"initdb failed: {self.last_words()}")

    def start(self) -> None:
        flags = ["-D", "data", "-k", "", "-h", "127.0.0.1", "-p", self.port]
        self.run("server", [self.program("postgres"), *flags], user=self.user)

    def is_ready(self) -> bool:
        flags = ["-q", "-U", "postgres", "-h", "127.0.0.1", "-p", str(self.port)]
        return subprocess.call([self.program("pg_isready"), *flags]) == 0

    def stop(self) -> None:
        """Process titles overwrite the marks of the server's children, so it ends them itself."""
        for _, child in self.children:
            child.send_signal(signal.SIGQUIT)
            child.wait(READY_S)
        super().stop()


def timed(folder: Path, command: Sequence[str]) -> tuple[float, str]:
    """Runs a command in `folder`, and returns its duration in seconds and its stdout."""
    stdout, stderr = folder / "stdout", folder / "stderr"
    env = {**os.environ, MARK: str(folder), "PYTHONPATH": str(folder)}
    with stdout.open("wb") as out, stderr.open("wb") as err:
        started = time.perf_counter()
        child = subprocess.Popen(
            command, cwd=folder, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=err
        )
        # `Popen.wait` polls if it has a timeout, which would distort short durations.
        exit_event = os.pidfd_open(child.pid)
        try:
            has_exited = select.select([exit_event], [], [], WORKLOAD_S)[0]
            seconds = time.perf_counter() - started
        finally:
            os.close(exit_event)
            child.kill()
            child.wait()
    name = Path(command[0]).name
    if not has_exited:
        raise Failed(f"{name} did not finish within {WORKLOAD_S} s")
    if child.returncode != 0:
        reason = stderr.read_text(errors="replace")[-300:]
        raise Failed(f"{name} exited with {child.returncode}: {reason}")
    return seconds, stdout.read_text()


@contextmanager
def raftq_cluster(setup: Setup, slots: int | None = SLOTS, size: int = NODES) -> Iterator[Raftq]:
    """Starts the nodes and waits for their workers. With `slots=None`, all flags are default."""
    cluster = Raftq(setup.folder, setup.programs, slots, size)
    try:
        cluster.until(lambda: len(cluster.query("workers")) == size, READY_S, "no workers")
        # Otherwise the election would decide whether every client pays for a redirect.
        cluster.addrs.insert(0, cluster.addrs.pop(leadership(cluster)[0] - 1))
        yield cluster
    finally:
        cluster.stop()


def leadership(cluster: Raftq) -> tuple[int, int]:
    """Returns the leader's id and the term."""
    (status,) = cluster.query("cluster", "status", "--alive", str(cluster.size))
    return status["leader"], status["term"]


def expect_completed(cluster: Raftq, count: int) -> None:
    """Fails unless the cluster has exactly `count` jobs, all completed."""
    counts = cluster.job_counts()
    if counts != {"completed": count}:
        raise Failed(f"expected {count} completed jobs, but the cluster has {counts}")


def batch_command(cluster: Raftq, jobs: int) -> list[str]:
    batch = cluster.folder / "batch.jsonl"
    batch.write_text('{"command":["true"]}\n' * jobs)
    return cluster.command("submit", "--wait", "--batch", str(batch))


def wait_latency(setup: Setup) -> Figures:
    with raftq_cluster(setup) as cluster:
        meter = Meter()
        samples: dict[str, list[float]] = {"submit_ms": [], "wait_ms": []}
        for _ in range(WAIT_SAMPLES):
            for name, flags in (("submit_ms", []), ("wait_ms", ["--wait"])):
                time.sleep(SAMPLE_PAUSE_S)
                seconds, _ = timed(setup.folder, cluster.command("submit", *flags, "--", "true"))
                samples[name].append(seconds * 1000)
        figures = {name: statistics.median(times) for name, times in samples.items()}
        figures["other_cores"] = meter.other_cores()
        timed(setup.folder, cluster.command("queue", "drain", "default", "--wait"))
        expect_completed(cluster, 2 * WAIT_SAMPLES)
        return figures


def command_rate(setup: Setup) -> Figures:
    with raftq_cluster(setup) as cluster:
        command = batch_command(cluster, COMMANDS)
        meter = Meter()
        seconds, _ = timed(setup.folder, command)
        figures = {"jobs_per_s": COMMANDS / seconds, "other_cores": meter.other_cores()}
        expect_completed(cluster, COMMANDS)
        return figures


def xargs_command(folder: Path, lines: int, *command: str) -> list[str]:
    folder.mkdir()
    (folder / "lines").write_text("".join(f"{index}\n" for index in range(lines)))
    # With -I, `true` gets no argument, as under raftq. An argument would make it load the locale.
    return ["xargs", "-a", "lines", f"-P{NODES * SLOTS}", "-I{}", *command]


def xargs_rate(setup: Setup) -> Figures:
    command = xargs_command(setup.folder, COMMANDS, "true")
    meter = Meter()
    seconds, _ = timed(setup.folder, command)
    return {"jobs_per_s": COMMANDS / seconds, "other_cores": meter.other_cores()}


def expect_output_files(folder: Path, count: int) -> None:
    """Fails unless each element of an array has written its index to its own file."""
    files = {path.name: path.read_text() for path in (folder / "out").iterdir()}
    if files != {str(index): f"{index}\n" for index in range(count)}:
        raise Failed(f"expected {count} files with their indexes, but {len(files)} files differ")


def array_rate(folder: Path, command: Sequence[str]) -> Figures:
    (folder / "out").mkdir()
    meter = Meter()
    seconds, _ = timed(folder, command)
    figures = {"jobs_per_s": COMMANDS / seconds, "other_cores": meter.other_cores()}
    expect_output_files(folder, COMMANDS)
    return figures


def raftq_array_rate(setup: Setup) -> Figures:
    with raftq_cluster(setup) as cluster:
        flags = ["--here", "--array", f"0-{COMMANDS - 1}", "--stdout", "out/{index}"]
        element = ["sh", "-c", "echo $0", "{index}"]
        return array_rate(setup.folder, cluster.command("submit", "--wait", *flags, "--", *element))


def xargs_array_rate(setup: Setup) -> Figures:
    return array_rate(setup.folder, xargs_command(setup.folder, COMMANDS, *WRITE_INDEX, "{}"))


def result_latency(folder: Path, command: Sequence[str]) -> Figures:
    meter, samples = Meter(), []
    for _ in range(WAIT_SAMPLES):
        time.sleep(SAMPLE_PAUSE_S)
        seconds, output = timed(folder, command)
        if output != "\n":
            raise Failed(f"expected an empty line from `echo`, but got {output!r:.100}")
        samples.append(seconds * 1000)
    return {"result_ms": statistics.median(samples), "other_cores": meter.other_cores()}


def raftq_result_latency(setup: Setup) -> Figures:
    with raftq_cluster(setup) as cluster:
        return result_latency(setup.folder, cluster.command("run", "--", "echo"))


def xargs_result_latency(setup: Setup) -> Figures:
    return result_latency(setup.folder, xargs_command(setup.folder, 1, "echo"))


def hyperqueue_figures(setup: Setup, cell: str) -> Figures:
    (setup.folder / "out").mkdir(parents=True)
    sizes = [NODES, SLOTS, WAIT_SAMPLES if cell == "run" else COMMANDS]
    command = [setup.programs["python"], compare_hyperqueue.__file__, cell, *map(str, sizes)]
    meter = Meter()
    timed(setup.folder, command)
    figures = json.loads((setup.folder / compare_hyperqueue.FIGURES).read_text())
    figures["other_cores"] = meter.other_cores()
    if cell == "array":
        expect_output_files(setup.folder, COMMANDS)
    return dict(figures)


def queued_rate(setup: Setup, queued: int) -> Figures:
    """Measures the first `COMMANDS` completions, while a client waits for all `queued` jobs."""
    with raftq_cluster(setup) as cluster:
        cluster.query("queue", "pause", "default")
        cluster.run("client", batch_command(cluster, queued))
        cluster.until(
            lambda: cluster.job_counts() == {"pending": queued}, WORKLOAD_S, "jobs were not queued"
        )
        _, client = cluster.children[-1]
        meter = Meter()
        cluster.query("queue", "resume", "default")
        deadline = time.monotonic() + WORKLOAD_S
        counts: dict[str, int] = {}
        while counts.get("completed", 0) < COMMANDS:
            time.sleep(CHECK_INTERVAL_S)
            counts = cluster.job_counts()
            is_intact = sum(counts.values()) == queued and not {"failed", "cancelled"} & set(counts)
            if not is_intact or time.monotonic() > deadline:
                raise Failed(f"expected {COMMANDS} of {queued} jobs to complete, but got {counts}")
        if client.poll():
            raise Failed(f"the client exited with {client.returncode}: {cluster.last_words()}")
        other_cores = meter.other_cores()
        cluster.query("queue", "pause", "default")
        jobs = cluster.query("list", "--status", "completed", "--limit", str(queued))
        return {"jobs_per_s": initial_rate(jobs, COMMANDS), "other_cores": other_cores}


def initial_rate(jobs: list[dict[str, int]], count: int) -> float:
    """Returns the rate of the first `count` completions, from the log's timestamps."""
    if len(jobs) < count:
        raise Failed(f"expected a list of {count} completed jobs, but got {len(jobs)}")
    # Jobs of one batch are not listed in the order in which they ran.
    finished_ms = sorted(job["finished_ms"] for job in jobs)[count - 1]
    return count * 1000 / (finished_ms - min(job["started_ms"] for job in jobs))


def backlog_rates(setup: Setup) -> Figures:
    short, long = queued_rate(setup, COMMANDS), queued_rate(setup, BACKLOG)
    return {
        "short_per_s": short["jobs_per_s"],
        "long_per_s": long["jobs_per_s"],
        "other_cores": max(short["other_cores"], long["other_cores"]),
    }


def python_rates(setup: Setup, library: str, addresses: str) -> Figures:
    """Submits jobs one at a time, and then runs a worker on them."""
    program = [setup.programs["python"], str(Path(__file__).with_name("compare_python.py"))]
    meter = Meter()
    figures = {}
    for action in ("submit", "work"):
        _, rate = timed(setup.folder, [*program, library, action, addresses, str(PYTHON_JOBS)])
        figures[f"{action}_per_s"] = float(rate)
    return {**figures, "other_cores": meter.other_cores()}


def raftq_python_rates(setup: Setup) -> Figures:
    with raftq_cluster(setup) as cluster:
        shutil.copy(setup.programs["raftq.py"], setup.folder / "raftq.py")
        figures = python_rates(setup, "raftq", ",".join(cluster.addrs))
        expect_completed(cluster, PYTHON_JOBS)
        return figures


def raftq_app_rates(setup: Setup, size: int = NODES) -> Figures:
    with raftq_cluster(setup, size=size) as cluster:
        shutil.copytree(setup.programs["package"], setup.folder / "raftq")
        figures = python_rates(setup, "app", ",".join(cluster.addrs))
        expect_completed(cluster, PYTHON_JOBS)
        return figures


def dramatiq_rates(setup: Setup, size: int = 1) -> Figures:
    server = Valkey(setup.folder, setup.programs, size)
    library = "dramatiq" if size == 1 else "dramatiq-waitaof"
    try:
        return python_rates(setup, library, f"127.0.0.1:{server.port}")
    finally:
        server.stop()


def node_rates(setup: Setup, library: str, addresses: str) -> Figures:
    """Starts all submits at once, and then runs a worker on their jobs."""
    program = ["node", str(Path(__file__).with_name("compare_node.cjs")), library]
    package = setup.programs[f"node-{library.removesuffix('-waitaof')}"]
    arguments = [addresses, str(NODE_JOBS), package]
    meter = Meter()
    figures = {}
    for action in ("submit", "work"):
        _, rate = timed(setup.folder, [*program, action, *arguments])
        figures[f"{action}_per_s"] = float(rate)
    return {**figures, "other_cores": meter.other_cores()}


def raftq_node_rates(setup: Setup, size: int = NODES) -> Figures:
    with raftq_cluster(setup, size=size) as cluster:
        figures = node_rates(setup, "raftq", ",".join(cluster.addrs))
        expect_completed(cluster, NODE_JOBS)
        return figures


def bullmq_rates(setup: Setup, size: int = 1) -> Figures:
    server = Valkey(setup.folder, setup.programs, size)
    library = "bullmq" if size == 1 else "bullmq-waitaof"
    try:
        return node_rates(setup, library, f"127.0.0.1:{server.port}")
    finally:
        server.stop()


def step_rates(setup: Setup, library: str, addresses: str) -> Figures:
    meter = Meter()
    command = [setup.programs["python"], compare_steps.__file__, library, addresses]
    _, figures = timed(setup.folder, command)
    return {**json.loads(figures), "other_cores": meter.other_cores()}


def raftq_step_rates(setup: Setup) -> Figures:
    with raftq_cluster(setup) as cluster:
        shutil.copytree(setup.programs["package"], setup.folder / "raftq")
        figures = step_rates(setup, "raftq", ",".join(cluster.addrs))
        expect_completed(cluster, compare_steps.JOBS)
        return figures


def dbos_rates(setup: Setup) -> Figures:
    server = Postgres(setup.folder, setup.programs)
    try:
        return step_rates(setup, "dbos", f"127.0.0.1:{server.port}")
    finally:
        server.stop()


def idle_cpu(setup: Setup) -> Figures:
    """Measures the percentage of a core that each node uses, including its guard process."""
    with raftq_cluster(setup, slots=None) as cluster:
        leader, term = leadership(cluster)
        time.sleep(SETTLE_S)
        nodes = [process_tree(child.pid) for _, child in cluster.children]
        meter = Meter()
        started, first = time.monotonic_ns(), [thread_times_ns(pids) for pids in nodes]
        time.sleep(2 * setup.secs)
        elapsed_ns, last = time.monotonic_ns() - started, [thread_times_ns(pids) for pids in nodes]
        other_cores = meter.other_cores()
        if leadership(cluster) != (leader, term):
            raise Failed("the cluster held an election, so it was not idle")
    shares = [
        100 * sum(ns - before.get(thread, 0) for thread, ns in after.items()) / elapsed_ns
        for before, after in zip(first, last)
    ]
    if not all(shares):
        raise Failed("/proc/PID/task/TID/schedstat reports no CPU time on this kernel")
    return {
        "mean_percent": statistics.mean(shares),
        "leader_percent": shares[leader - 1],
        "follower_percent": statistics.mean(shares[: leader - 1] + shares[leader:]),
        "other_cores": other_cores,
    }


def peer_version(system: str, programs: dict[str, str]) -> str:
    if system == "xargs":
        return said("xargs", "--version").partition("\n")[0]
    if system == "hyperqueue":
        script = "from importlib.metadata import version; print(version('hyperqueue'))"
        return f"HyperQueue {said(programs['python'], '-c', script).strip()}"
    if system == "dbos":
        script = "from importlib.metadata import version; print('DBOS', version('dbos'))"
        server = said(Postgres.program("postgres"), "--version").strip()
        return f"{said(programs['python'], '-c', script).strip()}, {server}"
    server = re.sub(r" server v=(\S+).*", r" \1", said(Valkey.program(), "--version").strip())
    if system == "bullmq":
        manifest = Path(programs["node-bullmq"], "package.json")
        version = json.loads(manifest.read_text())["version"]
        return f"BullMQ {version}, Node.js {said('node', '--version').strip()}, {server}"
    script = (
        "import platform; from importlib.metadata import version as v; "
        "print(f\"Dramatiq {v('dramatiq')}, redis-py {v('redis')},\", "
        "'Python', platform.python_version())"
    )
    return f"{said(programs['python'], '-c', script).strip()}, {server}"


def equal_cell(
    ours: Callable[..., Figures], peer: str, theirs: Callable[..., Figures], size: int
) -> dict[str, Callable[[Setup], Figures]]:
    """Gives each system the same number of servers."""
    systems = {"raftq": ours, "before": ours, peer: theirs}
    return {name: partial(measure, size=size) for name, measure in systems.items()}


# The measurement for each cell and system.
PATHS: dict[str, dict[str, Callable[[Setup], Figures]]] = {
    "wait": {"raftq": wait_latency, "before": wait_latency},
    "run": {
        "raftq": raftq_result_latency,
        "before": raftq_result_latency,
        "xargs": xargs_result_latency,
        "hyperqueue": partial(hyperqueue_figures, cell="run"),
    },
    "commands": {
        "raftq": command_rate,
        "before": command_rate,
        "xargs": xargs_rate,
        "hyperqueue": partial(hyperqueue_figures, cell="commands"),
    },
    "array": {
        "raftq": raftq_array_rate,
        "before": raftq_array_rate,
        "xargs": xargs_array_rate,
        "hyperqueue": partial(hyperqueue_figures, cell="array"),
    },
    "backlog": {"raftq": backlog_rates, "before": backlog_rates},
    "python": {
        "raftq": raftq_python_rates,
        "before": raftq_python_rates,
        "dramatiq": dramatiq_rates,
    },
    "app": {"raftq": raftq_app_rates, "before": raftq_app_rates, "dramatiq": dramatiq_rates},
    "node": {"raftq": raftq_node_rates, "before": raftq_node_rates, "bullmq": bullmq_rates},
    "app-1": equal_cell(raftq_app_rates, "dramatiq", dramatiq_rates, 1),
    "app-3": equal_cell(raftq_app_rates, "dramatiq", dramatiq_rates, NODES),
    "node-1": equal_cell(raftq_node_rates, "bullmq", bullmq_rates, 1),
    "node-3": equal_cell(raftq_node_rates, "bullmq", bullmq_rates, NODES),
    "steps": {"raftq": raftq_step_rates, "before": raftq_step_rates, "dbos": dbos_rates},
    "idle": {"raftq": idle_cpu, "before": idle_cpu},
}
