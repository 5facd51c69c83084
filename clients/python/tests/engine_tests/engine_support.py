"""Starts a node that runs commands, and the programs that submit to it."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import tomllib

sys.path.append(str(Path(__file__).resolve().parents[1]))

import support as support  # noqa: E402
from cluster import Process  # noqa: E402
from raftq import Client, Map  # noqa: E402
from support import until as until  # noqa: E402

ROOT = Path(__file__).resolve().parents[4]
RESOURCES = ("--resource", "gpu=3,5", "--resource", "mem=8GiB")


class Lab(support.Cluster):
    """Programs run in `work`, whose name has characters that are special to shells and to raftq."""

    def __init__(self, *flags: str) -> None:
        super().__init__(os.environ["RAFTQ"], 0)
        (port,) = support.free_ports(1)
        self.ids, self.addrs, self.flags = [1], [f"127.0.0.1:{port}"], flags
        self.peers = {1: self.addrs[0]}
        self.work = self.folder / "my {id} work"
        self.work.mkdir()
        site = self._declare_entry_points()
        self.env.update(
            RAFTQ_ADDRS=self.addrs[0],
            PYTHONPATH=f"{ROOT / 'clients/python'}{os.pathsep}{site}",
            XDG_CACHE_HOME=str(self.folder / "cache"),
            TMPDIR=str(self.folder),
        )
        self.start_nodes()
        self.client = self.enter_context(Client(self.addrs))
        until(self.client.workers, "the node's worker registers")

    def _declare_entry_points(self) -> Path:
        """Does what installing the package would do with those of pyproject.toml."""
        groups = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]
        info = self.folder / "site/raftq-0.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text("Metadata-Version: 2.1\nName: raftq\nVersion: 0\n")
        lines = [f"{name} = {target}" for name, target in groups["submitit"].items()]
        (info / "entry_points.txt").write_text("\n".join(["[submitit]", *lines]))
        return info.parent

    def python(self, *words: str, **env: str) -> Process:
        name = f"python-{len(list(self.folder.glob('python-*.log')))}"
        # A program that a shell has started in the background would ignore SIGINT.
        command = ["env", "--default-signal=INT", sys.executable, *words]
        return self.start(name, *command, cwd=self.work, **env)

    def jobs(self, task: str) -> list[Map]:
        return [self.client.get(job["id"]) for job in self.client.list(meta={"task": task})]

    def statuses(self, task: str) -> list[str]:
        return sorted(job["status"] for job in self.jobs(task))
