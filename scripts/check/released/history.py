"""Reads the files of a release from the repository's history, by its commit."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# The exit code with which `.ci/run` reports a part as skipped.
CANNOT_RUN = 77


class NoHistory(Exception):
    """This copy of the source cannot have the commit. The message says what to do."""


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True)


def resolve(commit: str) -> str:
    """Returns the full hash. A commit that a complete clone lacks is a ValueError."""
    if not shutil.which("git"):
        raise NoHistory("git is missing: install it")
    if not (ROOT / ".git").exists():
        raise NoHistory("this copy of the source has no history: use a clone")
    found = git("rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}")
    if found.returncode == 0:
        return found.stdout.strip()
    if git("rev-parse", "--is-shallow-repository").stdout.strip() == "true":
        raise NoHistory(f"{commit} is not in this shallow clone: run `git fetch --unshallow`")
    raise ValueError(f"cannot find the commit {commit}: {found.stderr.strip()}")


def extract(commit: str, folder: Path, paths: Sequence[str] = ()) -> None:
    """Writes these paths of a commit, or all, into an existing directory."""
    archive = subprocess.check_output(["git", "archive", resolve(commit), *paths], cwd=ROOT)
    # -m gives the files the current time, or Cargo could reuse a build of other source.
    subprocess.run(["tar", "-xm", "--no-same-owner"], input=archive, cwd=folder, check=True)
