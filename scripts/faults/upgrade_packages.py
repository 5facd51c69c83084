"""Runs tasks with the Python and Node.js packages of 0.2.0 during a rolling upgrade."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from disk_world import Lost

RELEASE = Path(__file__).resolve().parents[2] / "tests/released/8e84b4f"

# The cluster level that the packages need.
LEVEL_MIN = 7

# Longer than the programs wait for a result.
ROUND_S = 120

PYTHON = os.environ.get("RAFTQ_PYTHON") or sys.executable

# With -c, Python imports the package instead of the raftq.py next to the program.
PROGRAMS = {
    "python": [PYTHON, "-c", (RELEASE / "tasks.py").read_text()],
    "nodejs": ["node", str(RELEASE / "tasks.cjs")],
}


def missing_tool() -> str | None:
    if not shutil.which("node"):
        return "Node.js"
    probe = [PYTHON, "-c", "import msgpack"]
    if not shutil.which(PYTHON) or subprocess.run(probe, capture_output=True).returncode != 0:
        return "python3 with msgpack, or such an interpreter in RAFTQ_PYTHON"
    return None


def unpack(folder: Path) -> None:
    """Creates `python/raftq` and `node_modules/raftq` in a directory."""
    subprocess.run(["tar", "xzf", RELEASE / "packages.tar.gz", "-C", folder], check=True)


class Packages:
    """A worker and a submitter for each package. The submitters check their own results."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.absolute()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, addrs: str) -> None:
        unpack(self.folder)
        paths = {"PYTHONPATH": f"{self.folder}/python", "NODE_PATH": f"{self.folder}/node_modules"}
        env = {**os.environ, **paths, "RAFTQ_ADDRS": addrs}
        for language, program in PROGRAMS.items():
            for role in ("work", "submit"):
                name = f"{language}-{role}"
                with self._log(name).open("ab") as log:
                    self.processes[name] = subprocess.Popen(
                        [*program, role], env=env, stdin=subprocess.PIPE, stdout=log, stderr=log
                    )

    def rounds(self) -> list[int]:
        """Returns how many rounds each submitter has completed."""
        return [self._log(name).read_text().count("round passed\n") for name in self._submitters()]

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

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def _submitters(self) -> list[str]:
        return [name for name in self.processes if name.endswith("-submit")]

    def _log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def _failure(self, name: str) -> Lost:
        code, output = self.processes[name].returncode, self._log(name).read_text()
        return Lost(f"{name} of 0.2.0 exited with {code}: {output[-1000:]}")
