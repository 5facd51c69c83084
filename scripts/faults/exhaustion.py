#!/usr/bin/env python3
"""Checks that no command can stop its node or worker by exhausting a resource.

Three nodes and a command worker each run a command that leaks threads, processes or inotify
watches, fills the temporary directory, or prints without end. Meanwhile submits, reads, backups and
reloads must work without an election, and `cancel` must end each command. Finally, all four must
stop gracefully while no thread can start.

It needs root. Each host is an unused uid with a small task limit, its own limit on inotify watches,
and its own temporary directory. Every command also has a timeout.
"""

import argparse
import os
import random
import shutil
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.request import urlopen

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

import cluster as kit

KINDS = ["threads", "processes", "watches", "files", "output"]
WORKER = 4
# A node and a worker start about one thread per core.
TASKS_MAX = 64 + (os.cpu_count() or 1)
WATCHES_MAX = 32
TIMEOUT_S = 180
# Above the uids of accounts, and below those that systemd gives to containers.
UIDS = range(70_000, 99_000)

CONFINE = f"""
echo {WATCHES_MAX} > /proc/sys/user/max_inotify_watches
mount -t tmpfs -o size=1m tmp "$TMPDIR"
exec "$@"
"""

# Takes whatever becomes free, and creates a file once nothing is left.
LEAK = f"""
import ctypes, os, signal, sys, threading, time

def threads(number):
    threading.Thread(target=time.sleep, args=[{TIMEOUT_S}], daemon=True).start()

def processes(number):
    os.posix_spawnp("sleep", ["sleep", "{TIMEOUT_S}"], os.environ)

def watches(number):
    os.makedirs(f"watched/{{number}}", exist_ok=True)
    if libc.inotify_add_watch(inotify, f"watched/{{number}}".encode(), 2) < 0:
        raise OSError

def files(number):
    with open(f"{{sys.argv[3]}}/{{os.getpid()}}-{{number}}", "wb") as file:
        file.write(bytes(32 << 10))

signal.alarm({TIMEOUT_S})
kind, marker = sys.argv[1:3]
if kind == "output":
    open(marker, "w").close()
    os.execvp("yes", ["yes"])
libc = ctypes.CDLL(None)
inotify, taken = libc.inotify_init(), 0
while taken < {2 * TASKS_MAX}:
    try:
        globals()[kind](taken)
        taken += 1
    except (OSError, RuntimeError):
        open(marker, "w").close()
        time.sleep(0.005)
sys.exit("the limit is not enforced")
"""


def processes() -> Iterator[tuple[int, str]]:
    """Yields the uid and the command line of each process."""
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            uid = entry.joinpath("status").read_text().split("\nUid:")[1].split()[0]
            yield int(uid), entry.joinpath("cmdline").read_text(errors="replace")


def require(holds: bool, what: str) -> None:
    if not holds:
        raise kit.Failure(what)


class Hosts(kit.Cluster):
    """Nodes 1 to 3, and a command worker as host 4."""

    def __init__(self, binary: str) -> None:
        super().__init__(binary, 3, flags=["--trust-local"])
        self.folder.chmod(0o755)
        self.binary = shutil.copy(self.binary, f"{self.folder}/raftq")
        # Names make the nodes look up addresses.
        self.peers = {node: at.replace("127.0.0.1", "localhost") for node, at in self.peers.items()}
        unused = sorted(set(UIDS) - {uid for uid, _ in processes()})
        self.uids = dict(zip([*self.ids, WORKER], random.SystemRandom().sample(unused, WORKER)))
        for host, uid in self.uids.items():
            self.home(host).joinpath("tmp").mkdir(parents=True)
            os.chown(self.home(host), uid, uid)
        for node in self.ids:
            self.launch(node, self.node_command(node))
        self.wait_until_ready(self.ready_s)
        self.launch(WORKER, [self.binary, "worker", "--commands"])

    def home(self, host: int) -> Path:
        return self.folder / f"host-{host}"

    def data(self, node: int) -> Path:
        return self.home(node) / "data"

    def launch(self, host: int, command: list[object]) -> None:
        uid, home = self.uids[host], self.home(host)
        user = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
        limit = ["prlimit", f"--nproc={TASKS_MAX}"]
        confine = ["unshare", "--map-root-user", "--mount", "sh", "-ec", CONFINE, "confine"]
        flags = ["--tag", f"host={host}", "--command-dir", home, "--output-keep", "4MiB"]
        line = [*user, *limit, *confine, *command, *flags, "--grace", "2s"]
        env = {"TMPDIR": str(home / "tmp"), "HOME": str(home)}
        self.nodes[host] = self.spawn(f"host-{host}", line, env)

    def exhaust(self, kind: str, round_name: str) -> list[str]:
        """Starts one command on each host, and returns their ids when they have reached a limit."""
        markers = {host: self.home(host) / round_name for host in self.uids}
        options = ["--lease", "5m", "--job-timeout", f"{TIMEOUT_S}s", "--kill-after", "1s"]
        jobs = [
            self.cli(
                *["submit", "--tag", f"host={host}", *options, "--"],
                *["python3", "-c", LEAK, kind, marker, self.home(host) / "tmp"],
            )
            for host, marker in markers.items()
        ]
        kit.until(f"{kind} are exhausted", lambda: all(map(Path.exists, markers.values())))
        return jobs

    def await_no_commands(self) -> None:
        def is_command(uid: int, line: str) -> bool:
            return uid in self.uids.values() and line.startswith(("python3", "sleep", "yes"))

        kit.until("the commands have ended", lambda: not any(is_command(*it) for it in processes()))

    def fetch(self, node: int, path: str) -> bytes:
        with urlopen(f"http://{self.addr(node)}{path}", timeout=20) as response:
            return bytes(response.read())

    def terms(self) -> list[bytes]:
        lines = (line for node in self.ids for line in self.fetch(node, "/metrics").splitlines())
        terms = [line for line in lines if line.startswith(b"raftq_term ")]
        require(len(terms) == len(self.ids), "a node does not report its term")
        return terms

    def use(self, jobs: list[str]) -> None:
        """Does the work for which a node or a worker would like more threads."""
        for process in self.nodes.values():
            process.send_signal(signal.SIGHUP)
        paths = ["/metrics"] * 6 + ["/", "/api/v1/jobs", "/api/v1/backup"]
        with ThreadPoolExecutor(len(paths)) as pool:
            for node in self.ids:
                list(pool.map(self.fetch, [node] * len(paths), paths))
                job = self.cli("submit", "--payload", "x" * 8000, at=[self.addr(node)])
                self.cli("get", job)
        for job in jobs:
            self.cli("logs", job)
        self.cli("health")
        require(not self.exited(), f"hosts {self.exited()} have exited")


def run(hosts: Hosts, kinds: list[str]) -> None:
    for kind in kinds:
        terms, jobs = hosts.terms(), hosts.exhaust(kind, kind)
        hosts.use(jobs)
        found = [(job["status"], job["attempt"]) for it in jobs for job in hosts.query("get", it)]
        require(found == [("running", 1)] * len(jobs), f"a command was interrupted: {found}")
        hosts.cli("cancel", *jobs)
        hosts.await_no_commands()
        for host in hosts.uids:
            hosts.cli("submit", "--wait", "--tag", f"host={host}", "--", "echo", "next")
        require(hosts.terms() == terms, f"an election happened while {kind} were exhausted")
        print(f"exhaustion: {kind}: all requests served, no election, all cancelled", flush=True)

    jobs = hosts.exhaust("threads", "stop")
    # The worker and the first node stop while there is a quorum, so their jobs must be requeued.
    for host, job in zip([WORKER, 1, 2, 3], [jobs[-1], jobs[0], None, None]):
        require(hosts.nodes[host].stop() == 0, f"host {host} did not stop gracefully")
        if job:
            require(hosts.query("get", job)[0]["status"] == "pending", f"host {host} kept its job")
    hosts.await_no_commands()
    print("exhaustion: all hosts stopped gracefully at their task limits")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", help="the raftq program")
    parser.add_argument("--kind", action="append", choices=KINDS, help="default: all")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("it needs root, to run each host as its own user")
    kit.end_on_signals()
    with Hosts(options.binary) as hosts:
        run(hosts, options.kind or KINDS)


if __name__ == "__main__":
    main()
