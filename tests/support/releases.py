"""Reads the table of releases, tests/released/releases.txt.

To import it, append this directory to `sys.path`.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

TABLE = Path(__file__).resolve().parents[1] / "released/releases.txt"


@dataclass(frozen=True)
class Release:
    version: str
    commit: str
    level: int

    @property
    def folder(self) -> Path:
        return TABLE.parent / self.commit

    def row(self) -> str:
        return f"{self.version:10} {self.commit}  {self.level}\n"


def _read() -> list[Release]:
    rows = [line.split() for line in TABLE.read_text().splitlines() if not line.startswith("#")]
    return [Release(version, commit, int(level)) for version, commit, level in rows]


ALL = _read()
NEWEST = ALL[-1]
