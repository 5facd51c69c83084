"""Records the outcome of each part, so that an interrupted run can resume."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
import re
import subprocess
from pathlib import Path

PASSED, FAILED, SKIPPED, INTERRUPTED = "passed", "failed", "skipped", "interrupted"

# Variables that change what a part builds or how much it tests.
SETTINGS = re.compile(r"RAFTQ|RAFT_SEED|PROPTEST_|CARGO_PROFILE_|RUSTFLAGS$|HOURS$|SEEDS?$")


@dataclasses.dataclass(frozen=True)
class Source:
    """What a run checks. A record counts only for the same source."""

    digest: str
    version: str
    commit: str
    is_committed: bool

    @staticmethod
    def read(root: Path) -> Source:
        def output(*command: str) -> bytes:
            return subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE).stdout

        digest = hashlib.sha256(output("git", "rev-parse", "HEAD^{tree}"))
        changes = output("git", "diff", "--binary", "--no-ext-diff", "HEAD")
        untracked = output("git", "ls-files", "-z", "--others", "--exclude-standard")
        digest.update(changes + untracked)
        for name in untracked.split(b"\0"):
            path = root / os.fsdecode(name)
            digest.update(path.read_bytes() if path.is_file() else b"")
        digest.update(
            repr(sorted(it for it in os.environ.items() if SETTINGS.match(it[0]))).encode()
        )
        version = re.search(r'^version = "(.*)"', (root / "Cargo.toml").read_text(), re.MULTILINE)
        assert version, "Cargo.toml has a version"
        commit = output("git", "rev-parse", "--short=8", "HEAD").decode().strip()
        return Source(digest.hexdigest(), version[1], commit, not changes and not untracked)


@dataclasses.dataclass(frozen=True)
class Record:
    outcome: str
    source: Source
    date: str
    # The totals of a pass, or the reason for another outcome.
    detail: str = ""
    seconds: float = 0
    cpu_seconds: float = 0
    # The peak resident memory of the part's largest process.
    peak_mib: int = 0


class Records:
    """The latest record of each part, one file each."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)

    def get(self, name: str) -> Record | None:
        try:
            fields = json.loads((self._directory / f"{name}.json").read_text())
            return Record(**{**fields, "source": Source(**fields["source"])})
        except (FileNotFoundError, ValueError, TypeError, KeyError):
            # Without a readable record, the part runs again.
            return None

    def put(self, name: str, record: Record) -> None:
        draft = self._directory / f"{name}.draft"
        draft.write_text(json.dumps(dataclasses.asdict(record), indent=2) + "\n")
        draft.replace(self._directory / f"{name}.json")
