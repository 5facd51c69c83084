"""Runs tasks with the Python and Node.js packages of a release during a rolling upgrade."""

from __future__ import annotations

import gzip
import os
import shutil
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

from cluster import Cluster, Failure, Process
from releases import TABLE

RELEASES = TABLE.parent

# Longer than the programs wait for a result.
ROUND_S = 120

PYTHON = os.environ.get("RAFTQ_PYTHON") or sys.executable
# The programs run in another directory.
PYTHON = os.path.abspath(shutil.which(PYTHON) or PYTHON)


def missing_tool() -> str | None:
    if not shutil.which("node"):
        return "Node.js"
    probe = [PYTHON, "-c", "import msgpack"]
    if not shutil.which(PYTHON) or subprocess.run(probe, capture_output=True).returncode != 0:
        return "python3 with msgpack, or such an interpreter in RAFTQ_PYTHON"
    return None


def unpack(commit: str, folder: Path) -> None:
    """Creates `python/raftq`, `node_modules/raftq` and `file/raftq.py` in a directory."""
    subprocess.run(["tar", "xzf", RELEASES / commit / "packages.tar.gz", "-C", folder], check=True)
    source = gzip.decompress((RELEASES / commit / "raftq.py.gz").read_bytes())
    (folder / "file").mkdir(exist_ok=True)
    (folder / "file/raftq.py").write_bytes(source)


class Packages:
    """A worker and a submitter for each package. The submitters check their own results."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.processes: dict[str, Process] = {}

    def start(self, commit: str) -> None:
        folder = self.cluster.folder
        unpack(commit, folder)
        programs = {
            "python": [PYTHON, str(RELEASES / commit / "tasks.py")],
            "nodejs": ["node", str(RELEASES / commit / "tasks.cjs")],
        }
        env = {"PYTHONPATH": f"{folder}/python", "NODE_PATH": f"{folder}/node_modules"}
        for language, program in programs.items():
            for role in ("work", "submit"):
                name = f"{language}-{role}"
                self.processes[name] = self.cluster.spawn(
                    name, [*program, role], env, stdin=subprocess.PIPE
                )

    def rounds(self) -> list[int]:
        """Returns how many rounds each submitter has completed."""
        return [self.cluster.log(name).count("round passed\n") for name in self._submitters()]

    def check(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise self._failure(name)

    def finish(self) -> None:
        """Lets each submitter complete its round."""
        for name in self._submitters():
            self.processes[name].communicate(timeout=ROUND_S)
            if self.processes[name].returncode != 0:
                raise self._failure(name)
            del self.processes[name]

    def _submitters(self) -> list[str]:
        return [name for name in self.processes if name.endswith("-submit")]

    def _failure(self, name: str) -> Failure:
        code, output = self.processes[name].returncode, self.cluster.log(name)
        return Failure(f"the released package's {name} exited with {code}: {output[-1000:]}")
