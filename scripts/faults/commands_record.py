"""What a run of commands.py leaves for its judge; times are seconds of the wall clock."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Literal

# The exit code of a command of the kind "fails".
EXIT_FAILS = 3

# What is left of a lease, at least, when the leader goes.
LEASE_LEFT_S = 1.5

Kind = Literal["plain", "stderr", "fails", "stubborn", "child", "daemon"]


@dataclass
class Sign:
    """A line that a command appended to the file of its job: the order of these lines needs no clock."""

    fence: int
    what: str  # "begin", "shell" or "child" (who lives), "term" (it ignores a SIGTERM), "end" (all is printed)
    at: float
    pid: int


@dataclass
class Change:
    """What `raftq watch` told of a job."""

    what: str
    at: float
    fence: int = 0
    worker: str = ""
    error: str = ""
    exit_code: int | None = None


@dataclass
class Job:
    """A job that was acknowledged: what it was to do, what its commands wrote, and what the cluster says."""

    kind: Kind
    steps: int
    at_most_once: bool = False
    is_cancelled: bool = False
    status: str = "unknown"
    output: str = ""
    signs: list[Sign] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)


@dataclass
class Fault:
    """What was done to one node or worker, until the cluster was whole again."""

    name: str
    worker: str
    began: float
    ended: float = 0
    # Of a stop in order, and of nothing else: the earliest moment at which it may cut a command off.
    cuts_at: float | None = None
    # The attempt that it hit, if it was aimed at a command.
    fence: int | None = None
    # Until when neither the worker nor its guard could act, because both were frozen or both were dead.
    frozen_until: float | None = None
    dead_until: float | None = None


@dataclass
class Record:
    """A whole run."""

    jobs: dict[str, Job] = field(default_factory=dict)
    faults: list[Fault] = field(default_factory=list)
    left_running: list[str] = field(default_factory=list)

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self)))

    @staticmethod
    def load(path: Path) -> "Record":
        saved = json.loads(path.read_text())
        for job in saved["jobs"].values():
            job["signs"] = [Sign(**sign) for sign in job["signs"]]
            job["changes"] = [Change(**change) for change in job["changes"]]
        jobs = {name: Job(**job) for name, job in saved["jobs"].items()}
        return Record(jobs, [Fault(**fault) for fault in saved["faults"]], saved["left_running"])
