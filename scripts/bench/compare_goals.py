"""The speed goals, and the two tables that open and close the report of compare.py."""

from __future__ import annotations

from dataclasses import dataclass

from compare_paths import BACKLOG, COMMANDS, PYTHON_JOBS, SLOTS, WAIT_SAMPLES
from compare_report import FAILED, Results, plain, spread, table

BUILDS = ("before", "raftq")


@dataclass(frozen=True)
class Goal:
    """Bounds for a figure of raftq, or for its ratio to a reference from the same repeat."""

    title: str
    cell: str
    figure: str
    # The system that provides the same figure as the reference.
    peer: str | None = None
    # Another figure of the same measurement, as the reference.
    per: str | None = None
    low: float | None = None
    high: float | None = None

    def values(self, results: Results, build: str) -> list[float]:
        figures = results.by_repeat(self.cell, build, self.figure)
        if not (self.peer or self.per):
            return list(figures.values())
        bases = results.by_repeat(self.cell, self.peer or build, self.per or self.figure)
        return [figures[repeat] / bases[repeat] for repeat in figures if repeat in bases]

    def has_failed(self, results: Results, build: str) -> bool:
        return any(results.has_failed(self.cell, system) for system in (build, self.peer or build))

    def bounds(self) -> str:
        if self.high is None:
            return f"at least {self.low}"
        return f"at most {self.high}" if self.low is None else f"{self.low} to {self.high}"

    def is_met_by(self, value: float) -> bool:
        return (self.low is None or value >= self.low) and (self.high is None or value <= self.high)

    def verdict(self, results: Results) -> str:
        repeats = len(self.values(results, "raftq"))
        if not repeats or self.has_failed(results, "raftq"):
            return "-"
        outcomes = [self.is_met_by(value) for value in self.values(results.undisturbed(), "raftq")]
        if 2 * len(outcomes) <= repeats or len(set(outcomes)) > 1:
            return "inconclusive"
        return "yes" if all(outcomes) else "no"


GOALS = [
    Goal("`submit --wait` / `submit`", "wait", "wait_ms", per="submit_ms", high=2.5),
    Goal("commands / `xargs -P6`", "commands", "jobs_per_s", "xargs", low=0.6),
    Goal(
        f"commands, {BACKLOG:,} / {COMMANDS:,} queued",
        "backlog",
        "long_per_s",
        per="short_per_s",
        low=0.9,
        high=1.1,
    ),
    Goal("Python worker / Dramatiq", "python", "work_per_s", "dramatiq", low=2),
    Goal("Python submits / Dramatiq", "python", "submit_per_s", "dramatiq", low=1),
    Goal("`raftq.App` worker / Dramatiq", "app", "work_per_s", "dramatiq", low=1.5),
    Goal("idle node, % of a core", "idle", "mean_percent", high=0.5),
    Goal("64 in flight / floor", "submit-64", "jobs_per_s", "floor", low=0.6),
    Goal("64 connections / floor", "submit-apart", "jobs_per_s", "floor", low=0.6),
    Goal("1,024 in flight / floor", "submit-1024", "jobs_per_s", "floor", low=0.5),
    Goal("100 per request / floor", "batch", "jobs_per_s", "floor", low=0.3),
    Goal("submit, assign, complete / NATS", "cycle", "jobs_per_s", "nats", low=4),
]

# The title, cell and figure of each row of the first table.
PATH_ROWS = [
    ("`submit -- true`, ms", "wait", "submit_ms"),
    ("`submit --wait -- true`, ms", "wait", "wait_ms"),
    (f"commands/s, {COMMANDS:,} x `true`", "commands", "jobs_per_s"),
    (f"commands/s, {COMMANDS:,} queued", "backlog", "short_per_s"),
    (f"commands/s, {BACKLOG:,} queued", "backlog", "long_per_s"),
    ("Python worker, jobs/s", "python", "work_per_s"),
    ("Python submits/s", "python", "submit_per_s"),
    ("`raftq.App` worker, jobs/s", "app", "work_per_s"),
    ("`raftq.App` submits/s", "app", "submit_per_s"),
    ("idle node, % of a core", "idle", "mean_percent"),
    ("idle leader, % of a core", "idle", "leader_percent"),
    ("idle follower, % of a core", "idle", "follower_percent"),
]

METHOD = f"""\
Each figure is the median of the repeats [lowest - highest], on a new cluster of three nodes with
{SLOTS} slots each. A latency is the median of {WAIT_SAMPLES} runs of the command line. The first \
command rate times
all of `submit --wait --batch`. The other two fill a paused queue with that command, and time the
first {COMMANDS:,} completions. Python submits {PYTHON_JOBS:,} jobs one at a time, and then one \
worker process with 8
slots or threads runs an empty handler. Dramatiq uses one server with `appendfsync always`, which is
durable but not replicated. An idle node has default flags and includes its guard process."""

VERDICTS = """\
The figures include all repeats, but the last column ignores those that other programs disturbed.
A goal is inconclusive if the remaining repeats disagree, or if at least half were disturbed."""


def _text(values: list[float], has_failed: bool) -> str:
    return FAILED if has_failed else spread(values, plain)


def paths_section(results: Results) -> list[str]:
    """Returns the paragraphs with the absolute figures of the user paths."""
    rows = [row for row in PATH_ROWS if results.systems_of(row[1])]
    if not rows:
        return []
    measured = {system for _, cell, _ in rows for system in results.systems_of(cell)}
    systems = [system for system in (*BUILDS, "xargs", "dramatiq") if system in measured]
    lines = [
        [title]
        + [
            _text(results.values(cell, system, figure), results.has_failed(cell, system))
            for system in systems
        ]
        for title, cell, figure in rows
    ]
    return ["### The paths that users take", table(["", *systems], lines), METHOD]


def ratios_section(results: Results) -> list[str]:
    """Returns the paragraphs that compare each ratio with its goal."""
    builds = [b for b in BUILDS if any(b in results.systems_of(goal.cell) for goal in GOALS)]
    lines = []
    for goal in GOALS:
        texts = [_text(goal.values(results, b), goal.has_failed(results, b)) for b in builds]
        if any(text != "-" for text in texts):
            lines.append([goal.title, *texts, goal.bounds(), goal.verdict(results)])
    if not lines:
        return []
    return ["### Ratios", table(["", *builds, "goal", "met"], lines), VERDICTS]
