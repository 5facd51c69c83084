#!/usr/bin/env python3
"""Deploys, repairs and restores a cluster with the manual's own config files and commands.

    check_deployment.py BIN

A block of the manual follows a marker `<!-- tested: NAME -->`. The hosts are namespaces, in which
`ssh` and `systemctl` are stand-ins. Needs root, ip, adduser and overlayfs.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from debian_hosts import ADDRESSES, ROOT, Hosts

sys.path.append(str(ROOT / "tests/support"))

from cluster import Failure, end_on_signals, until

NODES = ["queue-a", "queue-b", "queue-c"]
CONFIG = "/etc/raftq/raftq.toml"
ADDRS = "export RAFTQ_ADDRS=" + ",".join(f"{host}.internal:7101" for host in NODES)

# Empty nodes that can found a cluster do so after 10 s.
FOUNDING_S = 15


def block(page: str, name: str) -> str:
    text = (ROOT / "docs" / f"{page}.md").read_text()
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


def first_start_line(host: str) -> str:
    lines = block("operations", host).splitlines()
    return next(line for line in lines if line.endswith("# first start"))


def require(holds: object, what: str) -> None:
    if not holds:
        raise Failure(f"expected that {what}")
    print(f"  ok: {what}", flush=True)


class Operator:
    """Follows the procedures, one after the other, on one cluster."""

    def __init__(self, hosts: Hosts, safe: Path) -> None:
        self.hosts = hosts
        # A directory that is on none of the hosts.
        self.safe = safe
        # Acknowledged jobs that no worker takes, and that the cluster must still have.
        self.jobs: list[str] = []

    def follow(self, host: str, page: str, name: str) -> str:
        return self.hosts.run(host, block(page, name))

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
        self.hosts.boot(host)
        self.hosts.run(host, f"cat > {CONFIG}", config or block("operations", host))
        self.follow(host, "operations", "prepare")

    def add_host(self, host: str, node: int) -> None:
        config = edit(block("operations", "queue-c"), "id = 3", f"id = {node}")
        self.new_host(host, edit(config, 'advertise = "queue-c', f'advertise = "{host}'))
        script = edit(block("members", "replace"), "id=3 host=queue-c", f"id={node} host={host}")
        self.hosts.run("queue-a", without_lines(script, "echo"))
        self.follow(host, "operations", "finish")

    def require_healthy(self, nodes: list[str] = NODES) -> None:
        def has_all_voters() -> bool:
            roles = [node["role"] for node in self.status()["nodes"]]
            return sorted(roles) == ["follower"] * (len(nodes) - 1) + ["leader"]

        until(f"{len(nodes)} nodes vote", has_all_voters, 90, pause=0.5)
        self.jobs.append(self.client("raftq --timeout 1m submit --queue kept --payload x"))
        self.hosts.run("queue-a", "raftq submit --wait --timeout 1m -- true")
        for host in nodes:
            # One node's view each, so that a second cluster cannot hide.
            script = f"raftq --addrs {host}.internal:7101 --timeout 1m list --queue kept --json"
            listed = [json.loads(line)["id"] for line in self.hosts.run(host, script).splitlines()]
            if sorted(listed) != sorted(self.jobs):
                raise Failure(f"{host} lists {listed} instead of {self.jobs}")
            settings = self.hosts.run(host, f"cat {CONFIG}")
            if re.search(r"^(peers|replace|join = \"@)", settings, re.MULTILINE):
                raise Failure(f"{host} still has settings of its first start:\n{settings}")
        print(f"  ok: {len(nodes)} voters run a command, and have all {len(self.jobs)} jobs")

    def deploy(self) -> None:
        for host in NODES:
            self.new_host(host)
        require("hello" in self.follow("queue-a", "operations", "start"), "the first job prints")
        shutil.move(self.hosts.home("queue-a") / "raftq-tls.tar.gz", self.safe)
        for host in NODES:
            self.follow(host, "operations", "finish")
        self.hosts.boot("laptop")
        self.follow("queue-a", "certificates", "connect")
        self.require_healthy()
        for host, setting, what in [
            ("laptop", "mv .config/raftq/token .; trap 'mv token .config/raftq' EXIT", "a token"),
            ("laptop", "export RAFTQ_CA=", "TLS"),
            ("queue-a", "export XDG_CONFIG_HOME=/none RAFTQ_ADDRS=127.0.0.1:7101", "a credential"),
        ]:
            result = self.hosts.try_run(host, f"{ADDRS}\n{setting}\nraftq list")
            require(result.returncode == 7, f"{host} is rejected without {what}")
        until("each host has a backup", lambda: all(map(self.has_scheduled_backup, NODES)), 120, 1)

    def replace_node(self) -> None:
        self.hosts.destroy("queue-c")
        self.new_host("queue-c")
        self.follow("queue-a", "members", "replace")
        self.follow("queue-c", "operations", "finish")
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

    def restore_after_empty_nodes_started(self) -> None:
        self.follow("queue-a", "backup", "save")
        old_cluster = self.status()["cluster_id"]
        self.set_data_aside(NODES)
        for host in NODES[1:]:
            self.hosts.run(host, "systemctl start raftq >/dev/null 2>&1 &")
        submit = f"raftq --timeout {FOUNDING_S}s submit --queue kept --payload early"
        require(self.hosts.try_run("queue-a", submit).returncode != 0, "empty nodes accept no job")
        self.follow("queue-a", "backup", "restore")
        self.resume(old_cluster)

    def restore_on_new_hosts(self) -> None:
        self.resume(self.restore_after_losing_all_hosts(block("backup", "restore-new")))

    def restore_without_the_archive(self) -> None:
        script = without_lines(block("backup", "restore-new"), "tar")
        init = "raftq cert init $TLS --peers 1=queue-a.internal:7101"
        old_cluster = self.restore_after_losing_all_hosts(edit(script, "\nsed ", f"\n{init}\nsed "))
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
        for host in NODES[1:]:
            self.follow(host, "operations", "finish")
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
        self.hosts.boot("worker-a")
        self.change_certificates("rotate")

    def replace_ca_host_without_archive(self) -> None:
        self.hosts.destroy("queue-a")
        variables = edit(block("certificates", "variables"), "2=queue-b ", "")
        steps = block("certificates", "peers") + block("certificates", "rotate")
        self.hosts.run("queue-b", variables + steps)
        own, other = (first_start_line(host) for host in ["queue-a", "queue-c"])
        self.new_host("queue-a", edit(block("operations", "queue-a"), own, other))
        script = edit(block("members", "replace"), "id=3 host=queue-c", "id=1 host=queue-a")
        self.hosts.run("queue-b", script)
        self.follow("queue-a", "operations", "finish")
        self.require_healthy()

    def move_all_nodes(self) -> None:
        peers = json.dumps([f"{node}={host}.internal:7102" for node, host in enumerate(NODES, 1)])
        for host in NODES:
            self.hosts.run(host, "systemctl stop raftq")
        for host in NODES:
            self.hosts.run(host, f"sed -i s/:7101/:7102/g {CONFIG} /etc/profile.d/raftq.sh")
            self.hosts.run(host, f"cat >> {CONFIG}; systemctl start raftq", f"peers = {peers}\n")
        self.hosts.run("queue-a", "raftq submit --wait --timeout 1m -- true")
        until(
            "the cluster records the new addresses",
            lambda: all(node["addr"].endswith(":7102") for node in self.status()["nodes"]),
            pause=0.5,
        )


PROCEDURES = [
    Operator.deploy,
    Operator.replace_node,
    Operator.replace_ca_host,
    Operator.add_and_remove_node,
    Operator.restart_nodes,
    Operator.restore,
    Operator.restore_after_empty_nodes_started,
    Operator.recover,
    Operator.renew_certificates,
    Operator.restore_on_new_hosts,
    Operator.restore_without_the_archive,
    Operator.rotate_ca,
    Operator.replace_ca_host_without_archive,
    Operator.move_all_nodes,
]


def follow_procedures(binary: Path, folder: Path) -> int:
    os.umask(0o022)
    hosts = Hosts(folder, binary)
    (folder / "safe").mkdir()
    operator = Operator(hosts, folder / "safe")
    for procedure in PROCEDURES:
        print(procedure.__name__, flush=True)
        began = time.monotonic()
        try:
            procedure(operator)
        except (Failure, subprocess.TimeoutExpired) as failure:
            print(f"FAILED: {failure}\n{hosts.log_tails()}")
            return 1
        print(f"  took {time.monotonic() - began:.0f} s", flush=True)
    print(f"{len(PROCEDURES)} procedures passed")
    return 0


def main() -> int:
    if os.getpid() == 1 and len(sys.argv) == 3:
        return follow_procedures(Path(sys.argv[1]), Path(sys.argv[2]))
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        print(__doc__, file=sys.stderr)
        return 2
    end_on_signals()
    unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    # Not in TMPDIR, which may be below a directory that the hosts replace.
    with tempfile.TemporaryDirectory(prefix="raftq-", dir="/tmp") as folder:
        return subprocess.call([*unshare, sys.executable, __file__, sys.argv[1], folder])


if __name__ == "__main__":
    sys.exit(main())
