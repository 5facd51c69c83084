#!/usr/bin/env python3
"""Runs the trials of `--run-as-owner` that take minutes: owner_accounts.py RAFTQ [TRIAL...]

Each trial has its own node and hosts. A host is a worker whose accounts exist only in its mount
namespace. The trials mostly wait, so they run at the same time. They need root.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

UIDS = {"raftq-jobs": 900, "alice": 61000, "bob": 61001}

MOUNT = """mount --bind passwd /etc/passwd; mount --bind group /etc/group
mount --bind nss /etc/nsswitch.conf; [ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd; exec "$@"
"""

# Without these capabilities, a user database with mode 0 makes every lookup fail.
SQUASHED = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"]


class Lab:
    """A node with owners on."""

    def __init__(self, binary: str) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix="raftq-owners-"))
        self.dir.chmod(0o755)
        self.binary = binary
        self.processes: list[subprocess.Popen[bytes]] = []
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.addr = f"127.0.0.1:{probe.getsockname()[1]}"
        self.env = {"PATH": os.environ["PATH"], "RAFTQ_ADDRS": self.addr, "HOME": str(self.dir)}

    def __enter__(self) -> Lab:
        return self

    def __exit__(self, *_: object) -> None:
        for process in reversed(self.processes):
            process.kill()
            process.wait()
        shutil.rmtree(self.dir, ignore_errors=True)

    def start_node(self) -> None:
        flags = ["--id", "1", "--peers", f"1={self.addr}", "--listen", self.addr, "--slots", "0"]
        self.start([self.binary, "node", *flags, "--data", "node"], self.dir)
        self.raftq("cluster", "status", "--wait")
        self.raftq("auth", "owners", "on")

    def start(self, words: list[str], folder: Path) -> None:
        with open(folder / "log", "w") as log:
            self.processes.append(
                subprocess.Popen(words, cwd=folder, env=self.env, stdout=log, stderr=log)
            )

    def start_host(
        self,
        name: str,
        members: str,
        flags: Sequence[str] = ("--slots", "4"),
        wrapper: Sequence[str] = (),
    ) -> Path:
        host = self.dir / name
        host.mkdir(mode=0o755)
        lines = [f"{user}:x:{uid}:{uid}::/:/bin/sh\n" for user, uid in {"root": 0, **UIDS}.items()]
        (host / "passwd").write_text("".join(lines))
        (host / "group").write_text(f"root:x:0:\nraftq-users:x:62000:{members}\n")
        (host / "nss").write_text("passwd: files\ngroup: files\n")
        worker = [self.binary, "worker", "--commands", "--name", name, "--tag", name, *flags]
        accounts = ["--run-as", "raftq-jobs", "--run-as-owner", "raftq-users", "--data", "data"]
        self.start(
            ["unshare", "--mount", "sh", "-ec", MOUNT, "sh", *wrapper, *worker, *accounts], host
        )
        until(lambda: any(it["id"] == name for it in self.json("workers")), 60)
        return host

    def raftq(self, *words: str) -> str:
        command = [self.binary, "--timeout", "60s", *words]
        return subprocess.run(
            command, env=self.env, text=True, stdout=subprocess.PIPE, check=True
        ).stdout.strip()

    def json(self, *words: str) -> list[Any]:
        return [json.loads(line) for line in self.raftq(*words, "--json").splitlines()]

    def sweep(self, owner: str, count: int, *words: str) -> str:
        return self.raftq("submit", "--owner", owner, "--array", f"1-{count}", *words, "{index}")

    def elements(self, array: str, *statuses: str) -> list[Any]:
        return [
            it
            for it in self.json("list", "--batch", array, "--limit", "1000")
            if it["status"] in statuses
        ]

    def await_failures(self, array: str, seconds: float) -> list[Any]:
        """Waits until all elements have finished, and returns those that have failed."""
        until(lambda: not self.elements(array, "pending", "running"), seconds)
        return self.elements(array, "failed", "cancelled")


def until(condition: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"not within {seconds} s"
        time.sleep(2)


def missing_on_one_host(lab: Lab) -> str:
    lab.start_host("bad", "bob")
    lab.start_host("good", "alice,bob")
    arrays = [
        lab.sweep("alice", 100, *flags, "--", "sh", "-c", "sleep 0.2")
        for flags in ([], ["--at-most-once"])
    ]
    failed = [len(lab.await_failures(array, 180)) for array in arrays]
    assert failed == [0, 0], f"{failed} of 100 failed"
    return "100 of 100 completed, also at most once"


def healthy_host_is_busy(lab: Lab) -> str:
    lab.start_host("bad", "bob")
    lab.start_host("good", "alice,bob")
    busy = lab.sweep("bob", 4, "--tag", "good", "--", "sh", "-c", "sleep 300")
    until(lambda: len(lab.elements(busy, "running")) == 4, 60)
    arrays = [lab.sweep("alice", 100, *flags, "--", "true") for flags in ([], ["--at-most-once"])]
    failed = [len(lab.await_failures(array, 420)) for array in arrays]
    assert failed == [0, 0], f"{failed} of 100 failed"
    return "100 of 100 completed after five minutes, also at most once"


def missing_on_both_hosts(lab: Lab) -> str:
    for name in ("one", "two"):
        lab.start_host(name, "bob")
    start = time.monotonic()
    failed = lab.await_failures(lab.sweep("alice", 100, "--", "true"), 90)
    seconds = time.monotonic() - start
    assert len(failed) == 100 and seconds >= 45, f"{len(failed)} failed after {seconds:.0f} s"
    for job in failed:
        assert (
            "not in the group raftq-users" in job["error"]
            and f"(worker {job['worker']} on " in job["error"]
        ), job
    return f"100 failed after {seconds:.0f} s"


def lookup_outage(lab: Lab) -> str:
    """One host reports errors, and the other finds no account."""
    errors, empty = (
        lab.start_host(name, "alice", wrapper=SQUASHED) / "passwd" for name in ("one", "two")
    )
    entries = empty.read_text()
    errors.chmod(0)
    empty.write_text("")
    arrays = [lab.sweep("alice", 50, "--tag", name, "--", "true") for name in ("one", "two")]
    time.sleep(30)
    errors.chmod(0o644)
    empty.write_text(entries)
    failed = [len(lab.await_failures(array, 60)) for array in arrays]
    assert failed == [0, 0], f"{failed} of 50 failed"
    return "none of 100 failed"


def more_commands_than_the_key_quota(lab: Lab) -> str:
    add_key = 'keyctl add user secret one @s; exec "$@"'
    session = ["keyctl", "session", "-", "sh", "-ec", add_key, "sh"]
    lab.start_host("host", "alice", ("--slots", "300"), session)
    script = "keyctl search @s keyring _uid.$(id -u) && ! keyctl search @s user secret"
    script += " && exec sleep 600"

    def count_checked() -> int:
        failed = lab.json("list", "--status", "failed")
        assert not failed, f"a command has failed: {failed[0]['error']}"
        commands = [pid for guard in children(lab.processes[-1].pid) for pid in children(guard)]
        return sum(read_if_present(Path(f"/proc/{pid}/comm")) == "sleep\n" for pid in commands)

    def await_count(total: int) -> None:
        until(lambda: count_checked() == total, 60)

    # On a busy machine, 300 starts at once can delay the worker beyond its lease.
    for total in range(30, 301, 30):
        lab.sweep("alice", 30, "--", "sh", "-c", script)
        await_count(total)
    return "300 ran at once, and none saw the worker's key"


def children(pid: int) -> list[int]:
    files = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for file in files for child in read_if_present(file).split()]


def read_if_present(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""


TRIALS = [
    missing_on_one_host,
    healthy_host_is_busy,
    missing_on_both_hosts,
    lookup_outage,
    more_commands_than_the_key_quota,
]


def run(trial: Callable[[Lab], str], binary: str) -> bool:
    with Lab(binary) as lab:
        try:
            lab.start_node()
            print(f"{trial.__name__}: {trial(lab)}", flush=True)
            return True
        except (AssertionError, subprocess.CalledProcessError) as error:
            print(f"{trial.__name__}: FAILED: {error}", flush=True)
            return False


def main() -> None:
    binary, *names = sys.argv[1:]
    trials = [trial for trial in TRIALS if not names or trial.__name__ in names]
    with ThreadPoolExecutor(len(TRIALS)) as pool:
        results = list(pool.map(lambda trial: run(trial, os.path.abspath(binary)), trials))
    if not results or not all(results):
        sys.exit(1)
    print(f"{len(results)} trials passed")


if __name__ == "__main__":
    main()
