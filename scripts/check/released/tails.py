"""Writes the directories of three killed nodes whose logs end differently.

Both followers hold acknowledged jobs beyond their commit index, and the leader has one more entry,
which was never acknowledged. Only an election can decide what is committed, so an upgrade that
converted each directory by itself would lose jobs or diverge. tests/released/floor.rs opens them.
"""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from cluster import Cluster, Failure, until

NODES = 3
JOBS = 20
UNACKNOWLEDGED = "f" * 32
FLAGS = ["--segment", "64KiB", "--log-keep", "1MiB"]

# A heartbeat or an election can come between the steps.
TRIES = 20


class Nodes(Cluster):
    """Three nodes on given ports, without workers, which would append entries."""

    def __init__(self, binary: Path, first_port: int) -> None:
        super().__init__(str(binary), NODES, flags=["--slots", 0, *FLAGS])
        self.addrs = [f"127.0.0.1:{first_port + n}" for n in range(NODES)]
        self.peers = dict(zip(self.ids, self.addrs))

    def kill_with_unequal_tails(self, leader: int) -> list[str] | None:
        """Returns the acknowledged jobs, or None if the logs do not end as intended."""
        followers = [node for node in self.ids if node != leader]
        lines = "".join(f'{{"queue": "kept", "payload": "{n}"}}\n' for n in range(JOBS))
        jobs = self.cli("submit", "--batch", "-", input=lines).split()
        for node in followers:
            self.nodes[node].freeze()
        submit = ["submit", "--id", UNACKNOWLEDGED, "--queue", "kept", "--payload", "unknown"]
        self.call("--timeout", "500ms", *submit, at=[self.addr(leader)])
        self.kill()
        logs = {node: self.query("doctor", "--data", self.data(node))[0] for node in self.ids}
        last = logs[leader]["last_index"] - 1
        is_unequal = all(
            logs[node]["commit_index"] < logs[node]["last_index"] == last for node in followers
        )
        return jobs if is_unequal else None

    def save(self, node: int, folder: Path) -> None:
        ignore = shutil.ignore_patterns("log.tmp-*", "*.sock")
        shutil.copytree(self.data(node), folder / "data", ignore=ignore)
        peers = ",".join(f"{peer}={addr}" for peer, addr in self.peers.items())
        member = ["--id", str(node), "--listen", self.addr(node), "--peers", peers]
        (folder / "node.args").write_text("\n".join([*member, "--slots", "1", *FLAGS]) + "\n")


def write(binary: Path, first_port: int, folder: Path) -> None:
    """Writes `leader`, `follower-1`, `follower-2`, and the ids of the jobs in `jobs.json`."""
    for _ in range(TRIES):
        with Nodes(binary, first_port) as nodes:
            for node in nodes.ids:
                nodes.start_node(node)
            until("all nodes are up", lambda: nodes.call("cluster", "status").returncode == 0)
            leader = nodes.leader()
            if jobs := nodes.kill_with_unequal_tails(leader):
                nodes.save(leader, folder / "leader")
                for n, node in enumerate(sorted(set(nodes.ids) - {leader}), 1):
                    nodes.save(node, folder / f"follower-{n}")
                ids = {"acknowledged": jobs, "unacknowledged": UNACKNOWLEDGED}
                (folder / "jobs.json").write_text(json.dumps(ids) + "\n")
                return
    raise Failure(f"the logs did not end differently in {TRIES} tries")
