#!/usr/bin/env python3
"""Deploys, repairs and restores a cluster with the manual's own config files and commands.

    check_deployment.py BIN [--old BIN] [--pause SECONDS] [--only PROCEDURE...]

A block of the manual follows a marker `<!-- tested: NAME -->`. The hosts are namespaces, in which
`apt`, `ssh` and `systemctl` are stand-ins. Needs root, ip, adduser, overlayfs and the git history.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from debian_hosts import ADDRESSES, ROOT, Hosts, assemble_package, read_source

sys.path.append(str(ROOT / "tests/support"))

from cluster import Failure, end_on_signals, until

NODES = ["queue-a", "queue-b", "queue-c"]
CONFIG = "/etc/raftq/raftq.toml"
ADDRS = "export RAFTQ_ADDRS=" + ",".join(f"{host}.internal:7101" for host in NODES)

TOKEN = "/etc/raftq/commands.token"
AS_ANOTHER_USER = """export XDG_CONFIG_HOME=/none RAFTQ_ADDRS=127.0.0.1:7101
raftq() { runuser -u nobody -- raftq "$@"; }"""

# The empty nodes of 0.8.0 founded a cluster after 10 s.
FOUNDING_S = 15

# The release whose manual sets up the cluster for the upgrade.
OLD_COMMIT = "3a795ca"


def block(page: str, name: str, commit: str = "") -> str:
    text = read_source("CHANGELOG.md" if page == "changelog" else f"docs/{page}.md", commit)
    found = re.search(rf"<!-- tested: {name} -->\n```\w+\n(.*?)```", text, re.DOTALL)
    if not found:
        raise Failure(f"{page}.md has no block {name}")
    return found[1]


def edit(text: str, old: str, new: str) -> str:
    """Makes a change that the page asks of its reader."""
    if old not in text:
        raise Failure(f"{old!r} is not in:\n{text}")
    return text.replace(old, new)


def without_lines(text: str, start: str) -> str:
    return "".join(line for line in text.splitlines(keepends=True) if not line.startswith(start))


def with_pauses(script: str, seconds: int) -> str:
    """Adds a pause after each line that ends a command."""
    return re.sub(r"(?<![\\|&])\n", f"\nsleep {seconds}\n", script) if seconds else script


def require(holds: object, what: str) -> None:
    if not holds:
        raise Failure(f"expected that {what}")
    print(f"  ok: {what}", flush=True)


class Operator:
    """Follows the procedures, one after the other, on one cluster."""

    def __init__(self, hosts: Hosts, folder: Path, args: argparse.Namespace) -> None:
        self.hosts = hosts
        self.package = assemble_package(folder / "package", args.binary)
        self.old_package = assemble_package(folder / "old-package", args.old, OLD_COMMIT)
        # The pause after each line of operations.md, during the deployment.
        self.pause_s: int = args.pause
        # A directory that is on none of the hosts.
        self.safe = folder / "safe"
        self.safe.mkdir()
        # Acknowledged jobs that no worker takes, and that the cluster must still have.
        self.jobs: list[str] = []

    def follow(self, host: str, page: str, name: str) -> str:
        return self.hosts.run(host, with_pauses(block(page, name), self.pause_s))

    def boot(self, host: str, package: Path | None = None) -> None:
        self.hosts.boot(host)
        self.hosts.download(host, package or self.package)
        self.follow(host, "operations", "install")

    def command(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script as a job."""
        submit = f"raftq submit --wait --timeout 1m -- sh -c {shlex.quote(f'exec 2>&1; {script}')}"
        return self.hosts.try_run("queue-a", submit)

    def live_workers(self) -> list[str]:
        lines = self.hosts.run("queue-a", "raftq --json workers").splitlines()
        return sorted(it["id"] for it in map(json.loads, lines) if it["state"] == "live")

    def client(self, script: str) -> str:
        """Runs a script on a host that has only the CA and a token."""
        return self.hosts.run("laptop", f"{ADDRS}\n{script}")

    def status(self) -> Any:
        return json.loads(self.hosts.try_run("queue-a", "raftq --json cluster status").stdout)

    def is_waiting(self, job: str) -> bool:
        return job in self.hosts.run("queue-a", "raftq --json list --status waiting")

    def has_scheduled_backup(self, host: str) -> bool:
        script = 'for file in /mnt/backups/raftq/*.backup; do raftq backup inspect "$file"; done'
        return self.hosts.try_run(host, script).returncode == 0

    def new_host(self, host: str, config: str = "") -> None:
        self.boot(host)
        self.hosts.run(host, f"cat > {CONFIG}", config or block("operations", host))
        self.follow(host, "operations", "prepare")

    def add_host(self, host: str, node: int) -> None:
        config = edit(block("operations", "queue-c"), "id = 3", f"id = {node}")
        self.new_host(host, edit(config, 'advertise = "queue-c', f'advertise = "{host}'))
        script = edit(block("members", "replace"), "id=3 host=queue-c", f"id={node} host={host}")
        self.hosts.run("queue-a", without_lines(script, "echo"))

    def require_healthy(self, nodes: list[str] = NODES) -> None:
        def has_all_voters() -> bool:
            roles = [node["role"] for node in self.status()["nodes"]]
            return sorted(roles) == ["follower"] * (len(nodes) - 1) + ["leader"]

        until(f"{len(nodes)} nodes vote", has_all_voters, 90, pause=0.5)
        self.jobs.append(self.client("raftq --timeout 1m submit --queue kept --payload x"))
        until("each host has one worker", lambda: self.live_workers() == nodes, 90, pause=0.5)
        user = self.command("id -un").stdout.strip()
        if user != "raftq-commands":
            raise Failure(f"a command ran as {user!r}")
        for host in nodes:
            # One node's view each, so that a second cluster cannot hide.
            script = f"raftq --addrs {host}.internal:7101 --timeout 1m list --queue kept --json"
            listed = [json.loads(line)["id"] for line in self.hosts.run(host, script).splitlines()]
            if sorted(listed) != sorted(self.jobs):
                raise Failure(f"{host} lists {listed} instead of {self.jobs}")
            settings = self.hosts.run(host, f"cat {CONFIG}")
            if re.search(r"^(peers|replace)", settings, re.MULTILINE):
                raise Failure(f"{host} could found a cluster or replace a node:\n{settings}")
        print(f"  ok: {len(nodes)} voters run a command, and have all {len(self.jobs)} jobs")

    def deploy(self) -> None:
        self.hosts.extra_time_s = self.pause_s * 30
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.new_host, NODES))
        require("hello" in self.follow("queue-a", "operations", "start"), "the first job prints")
        self.hosts.extra_time_s = self.pause_s = 0
        roles = sorted(node["role"] for node in self.status()["nodes"])
        require(roles == ["follower", "follower", "leader"], "all nodes vote once they are ready")
        shutil.move(self.hosts.home("queue-a") / "raftq-tls.tar.gz", self.safe)
        self.boot("laptop")
        self.follow("queue-a", "certificates", "connect")
        self.require_healthy()
        for host, setting, what in [
            ("laptop", "mv .config/raftq/token .; trap 'mv token .config/raftq' EXIT", "a token"),
            ("laptop", "export RAFTQ_CA=", "TLS"),
            ("queue-a", AS_ANOTHER_USER, "a credential"),
        ]:
            result = self.hosts.try_run(host, f"{ADDRS}\n{setting}\nraftq list")
            require(result.returncode == 7, f"{host} is rejected without {what}")
        until("each host has a backup", lambda: all(map(self.has_scheduled_backup, NODES)), 120, 1)

    def require_isolated_commands(self) -> None:
        for script in [
            "raftq token add kept --role admin",
            "cat /var/lib/raftq/tls/ca.key || cat /var/lib/raftq/tls/node.key",
            "ls /var/lib/raftq/data || ls /mnt/backups/raftq",
        ]:
            require(self.command(script).returncode == 8, f"a command cannot {script}")
        home = self.command("echo ~").stdout.strip()
        require(home.startswith("/var/lib/raftq-commands"), "a command's home is not the node's")

    def let_commands_submit(self) -> None:
        self.require_isolated_commands()
        for script in [f"raftq {it} -- true" for it in ["call child --within 1m", "run", "submit"]]:
            failed = self.command(script)
            advice = re.search(r"on this host: (raftq token add .*)", failed.stdout + failed.stderr)
            if failed.returncode == 0 or not advice:
                raise Failure(f"{script} does not say how to install a token: {failed}")
        for host in NODES:
            self.hosts.run(host, advice[1] if advice else "")
        nested = self.command("raftq run -- echo nested")
        require("nested" in nested.stdout, "a command submits after following the advice")
        self.require_isolated_commands()

    def revoke_worker_token(self) -> None:
        self.hosts.run("queue-c", f"raftq token revoke $(cut -d_ -f2 {TOKEN})")
        self.follow("queue-a", "backup", "save")
        old_cluster = self.status()["cluster_id"]
        tokens = self.hosts.run("queue-a", "raftq token list")
        self.set_data_aside(NODES)
        self.follow("queue-a", "backup", "restore")
        self.hosts.try_run("queue-c", "systemctl start raftq-commands")
        state = "systemctl is-active raftq-commands"
        until("the worker exits", lambda: self.hosts.try_run("queue-c", state).returncode, pause=1)
        require(self.hosts.run("queue-a", "raftq token list") == tokens, "the token stays revoked")
        self.hosts.run("queue-c", f"rm {TOKEN}; systemctl restart raftq-commands")
        self.resume(old_cluster)

    def replace_node(self) -> None:
        self.hosts.destroy("queue-c")
        self.new_host("queue-c")
        self.follow("queue-a", "members", "replace")
        self.require_healthy()

    def replace_ca_host(self) -> None:
        self.hosts.destroy("queue-a")
        self.new_host("queue-a")
        shutil.copy(self.safe / "raftq-tls.tar.gz", self.hosts.home("queue-a"))
        self.follow("queue-a", "members", "replace-ca-host")
        self.require_healthy()

    def add_and_remove_node(self) -> None:
        self.add_host("queue-d", 4)
        self.require_healthy([*NODES, "queue-d"])
        self.follow("queue-a", "members", "remove")
        self.require_healthy()
        self.hosts.destroy("queue-d")

    def restart_nodes(self) -> None:
        self.follow("queue-a", "upgrades", "prepare")
        for host, page, name in [
            ("queue-b", "upgrades", "upgrade"),
            ("queue-c", "members", "restart"),
        ]:
            before = self.hosts.run(host, "cat /run/raftq.pid")
            self.follow(host, page, name)
            require(self.hosts.run(host, "cat /run/raftq.pid") != before, f"{host} has restarted")
        self.require_healthy()

    def set_data_aside(self, hosts: list[str]) -> None:
        for host in hosts:
            self.follow(host, "backup", "set-aside")

    def resume(self, old_cluster: str) -> None:
        self.follow("queue-a", "backup", "resume")
        require(self.status()["cluster_id"] != old_cluster, "the cluster has a new id")
        self.require_healthy()

    def restore(self) -> None:
        waiting = self.hosts.run("queue-a", "raftq submit -- raftq wait-for go --within 1d")
        until("the job waits", lambda: self.is_waiting(waiting), pause=0.5)
        self.follow("queue-a", "backup", "save")
        self.client("raftq submit --queue kept --payload lost")
        self.hosts.run("queue-a", f"raftq send {waiting} go; raftq wait {waiting} --timeout 1m")
        old_cluster = self.status()["cluster_id"]
        self.set_data_aside(NODES)
        self.follow("queue-a", "backup", "restore")
        self.resume(old_cluster)
        require(self.is_waiting(waiting), "the signal after the backup is lost")

    def restore_from_before_a_workers_token(self) -> None:
        self.follow("queue-a", "backup", "save")
        old_cluster = self.status()["cluster_id"]
        self.hosts.run("queue-b", f"rm {TOKEN}; systemctl restart raftq-commands")
        self.set_data_aside(NODES)
        self.follow("queue-a", "backup", "restore")
        self.resume(old_cluster)

    def lose_all_directories(self) -> None:
        self.follow("queue-a", "backup", "save")
        old_cluster = self.status()["cluster_id"]
        self.set_data_aside(NODES)
        backups = [self.hosts.run(host, "ls /mnt/backups/raftq") for host in NODES]
        for host in NODES:
            self.hosts.run(host, "systemctl start raftq >/dev/null 2>&1 &")
        submit = f"raftq --timeout {FOUNDING_S}s submit --queue kept --payload early"
        require(self.hosts.try_run("queue-a", submit).returncode == 4, "empty nodes accept no job")
        now = [self.hosts.run(host, "ls /mnt/backups/raftq") for host in NODES]
        require(now == backups, "empty nodes write no backup")
        # The other two keep waiting, and join by themselves.
        self.set_data_aside(["queue-a"])
        self.follow("queue-a", "backup", "restore")
        self.resume(old_cluster)

    def restore_on_new_hosts(self) -> None:
        self.resume(self.restore_after_losing_all_hosts(block("backup", "restore-new")))

    def restore_without_the_archive(self) -> None:
        script = without_lines(block("backup", "restore-new"), "tar")
        init = "raftq cert init $TLS --peers 1=queue-a.internal:7101"
        old_cluster = self.restore_after_losing_all_hosts(edit(script, "tls\n", f"tls\n{init}\n"))
        self.hosts.run("queue-a", block("certificates", "connect").splitlines()[0])
        self.resume(old_cluster)

    def restore_after_losing_all_hosts(self, script: str) -> str:
        """Returns the id of the lost cluster."""
        self.follow("queue-a", "backup", "save")
        shutil.copy(self.hosts.home("queue-a") / "queue.backup", self.safe)
        old_cluster: str = self.status()["cluster_id"]
        for host in NODES:
            self.hosts.destroy(host)
        for host in NODES:
            self.new_host(host)
        shutil.copytree(self.safe, self.hosts.home("queue-a"), dirs_exist_ok=True)
        self.hosts.run("queue-a", script)
        return old_cluster

    def recover(self) -> None:
        old_cluster = self.status()["cluster_id"]
        self.set_data_aside(["queue-a", "queue-c"])
        self.follow("queue-b", "backup", "compare")
        script = edit(block("backup", "recover"), "data   #", f"data --confirm {old_cluster} #")
        self.hosts.run("queue-b", script)
        for host in ["queue-a", "queue-c"]:
            self.hosts.run(host, "systemctl start raftq")
        self.resume(old_cluster)

    def change_certificates(self, name: str) -> None:
        def served() -> set[str]:
            return {ssl.get_server_certificate((ADDRESSES[host], 7101)) for host in NODES}

        before = served()
        self.hosts.run("queue-a", block("certificates", "variables") + block("certificates", name))
        until("every node serves a new certificate", lambda: not served() & before, pause=0.5)
        self.require_healthy()

    def renew_certificates(self) -> None:
        self.change_certificates("renew")

    def rotate_ca(self) -> None:
        self.boot("worker-a")
        self.change_certificates("rotate")

    def replace_ca_host_without_archive(self) -> None:
        self.hosts.destroy("queue-a")
        variables = edit(block("certificates", "variables"), "2=queue-b ", "")
        variables = edit(variables, 'WORKERS="queue-a ', 'WORKERS="')
        steps = block("certificates", "peers") + block("certificates", "rotate")
        self.hosts.run("queue-b", variables + steps)
        ticket = 'join = ["@/var/lib/raftq/ticket", '
        self.new_host("queue-a", edit(block("operations", "queue-a"), "join = [", ticket))
        script = edit(block("members", "replace"), "id=3 host=queue-c", "id=1 host=queue-a")
        self.hosts.run("queue-b", script)
        self.require_healthy()

    def move_all_nodes(self) -> None:
        peers = json.dumps([f"{node}={host}.internal:7102" for node, host in enumerate(NODES, 1)])
        for host in NODES:
            self.hosts.run(host, "systemctl stop raftq-commands raftq")
        for host in NODES:
            self.hosts.run(host, "sed -i s/:7101/:7102/g /etc/raftq/*.toml /etc/profile.d/raftq.sh")
            self.hosts.run(host, f"cat >> {CONFIG}; systemctl start raftq", f"peers = {peers}\n")
        self.hosts.run("queue-a", "raftq submit --wait --timeout 1m -- true")
        until(
            "the cluster records the new addresses",
            lambda: all(node["addr"].endswith(":7102") for node in self.status()["nodes"]),
            pause=0.5,
        )

    def deploy_old_release(self) -> None:
        for host in NODES:
            self.boot(host, self.old_package)
            self.hosts.run(host, f"cat > {CONFIG}", block("operations", host, OLD_COMMIT))
            self.hosts.run(host, block("operations", "prepare", OLD_COMMIT))
        self.hosts.run("queue-a", block("operations", "start", OLD_COMMIT))
        for host in NODES:
            self.hosts.run(host, block("operations", "finish", OLD_COMMIT))
        self.boot("laptop", self.old_package)
        self.hosts.run("queue-a", block("certificates", "connect", OLD_COMMIT))
        self.jobs = [self.client("raftq submit --queue kept --payload x")]

    def upgrade_old_release(self) -> None:
        self.hosts.destroy_all()
        self.deploy_old_release()
        admin = self.command("raftq token add kept --role admin")
        require(admin.returncode == 0, "a command of the old release is an admin")
        for host in NODES:
            self.hosts.download(host, self.package)
            self.follow(host, "operations", "install")
        self.follow("queue-a", "upgrades", "prepare")
        leader = self.status()["leader"]
        for node, host in sorted(enumerate(NODES, 1), key=lambda it: it[0] == leader):
            self.hosts.run(host, f"raftq worker drain node-{node} --wait")
            script = edit(block("upgrades", "upgrade"), "may-stop 2", f"may-stop {node}")
            self.hosts.run(host, script)
        built_in = ["node-1", "node-2", "node-3"]
        until("only the nodes run commands", lambda: self.live_workers() == built_in, pause=0.5)
        require(self.command("id -un").stdout.strip() == "raftq", "the upgrade moves no command")
        for node, host in enumerate(NODES, 1):
            self.hosts.run(host, edit(block("changelog", "isolate"), "id=1", f"id={node}"))
        self.require_healthy()
        self.require_isolated_commands()
        newest = self.status()["level_max"]
        until("the level rises", lambda: self.status()["level"] == newest, pause=0.5)

    def run_single_node(self) -> None:
        self.hosts.destroy_all()
        self.boot("queue-a")
        script = without_lines(block("operations", "single"), "sudo apt").replace("sudo ", "")
        require("hello" in self.hosts.run("queue-a", script), "the first job prints")
        self.require_isolated_commands()
        self.command("rm -rf ~/*")
        after = self.command("echo hello")
        require(after.stdout == "hello\n", "jobs run after a command has emptied its home")


PROCEDURES = [
    Operator.deploy,
    Operator.let_commands_submit,
    Operator.replace_node,
    Operator.replace_ca_host,
    Operator.add_and_remove_node,
    Operator.restart_nodes,
    Operator.restore,
    Operator.restore_from_before_a_workers_token,
    Operator.revoke_worker_token,
    Operator.lose_all_directories,
    Operator.recover,
    Operator.renew_certificates,
    Operator.restore_on_new_hosts,
    Operator.restore_without_the_archive,
    Operator.rotate_ca,
    Operator.replace_ca_host_without_archive,
    Operator.move_all_nodes,
    Operator.upgrade_old_release,
    Operator.run_single_node,
]


def follow_procedures(args: argparse.Namespace) -> int:
    os.umask(0o022)
    hosts = Hosts(args.folder)
    operator = Operator(hosts, args.folder, args)
    procedures = [it for it in PROCEDURES if not args.only or it.__name__ in args.only]
    for procedure in procedures:
        print(procedure.__name__, flush=True)
        began = time.monotonic()
        try:
            procedure(operator)
        except (Failure, subprocess.TimeoutExpired) as failure:
            print(f"FAILED: {failure}\n{hosts.log_tails()}")
            return 1
        print(f"  took {time.monotonic() - began:.0f} s", flush=True)
    print(f"{len(procedures)} procedures passed")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--old", type=Path, help=f"the binary of {OLD_COMMIT} [default: built]")
    parser.add_argument("--pause", type=int, default=0, help="after each line of operations.md")
    names = [procedure.__name__ for procedure in PROCEDURES]
    parser.add_argument("--only", nargs="+", choices=names, help="most need `deploy` too")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.folder:
        return follow_procedures(args)
    inner = [sys.executable, __file__, *sys.argv[1:]]
    if not args.old:
        code = f"import upgrade; print(upgrade.released_binary('{OLD_COMMIT}'))"
        found = subprocess.check_output([sys.executable, "-Bc", code], cwd=ROOT / "scripts/faults")
        inner += ["--old", found.decode().splitlines()[-1]]
    end_on_signals()
    unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    # Not in TMPDIR, which may be below a directory that the hosts replace.
    with tempfile.TemporaryDirectory(prefix="raftq-", dir="/tmp") as folder:
        return subprocess.call([*unshare, *inner, "--folder", folder])


if __name__ == "__main__":
    sys.exit(main())
