"""What the checks share. check.sh runs them; P1 to P12 are the rules in scripts/package/README.md."""

import os
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent.parent
REPO = PACKAGE.parent.parent
RAFTQ = os.environ["RAFTQ"]

# What a node needs after its commands have ended, to hand over and close its connections.
HANDOVER_SECONDS = 5


def run(*words: str | Path, cwd: Path | None = None, env: dict[str, str] | None = None, code: int = 0) -> str:
    """Runs a command that must end with this code, and returns all that it printed."""
    done = subprocess.run(words, cwd=cwd, env=os.environ | (env or {}), text=True, timeout=300,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert done.returncode == code, f"{words}: exit code {done.returncode}\n{done.stdout}"
    return done.stdout


def stop_seconds(config: str) -> int:
    """How long a gentle stop takes at most with this config file."""
    return int(tomllib.loads(config)["grace"].removesuffix("s")) + HANDOVER_SECONDS


class Case(unittest.TestCase):
    """Tests with a directory of their own."""

    dir: Path

    @classmethod
    def setUpClass(cls) -> None:
        cls.dir = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
