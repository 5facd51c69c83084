"""The table of the paths that users take, which opens the report of compare.py."""

from __future__ import annotations

from compare_paths import BACKLOG, COMMANDS, NODE_JOBS, PYTHON_JOBS, SLOTS, WAIT_SAMPLES
from compare_report import FAILED, ORDER, OURS, Results, plain, spread, table
from compare_steps import CALLERS

# The title, cell and figure of each row of the table.
PATH_ROWS = [
    ("`submit -- true`, ms", "wait", "submit_ms"),
    ("`submit --wait -- true`, ms", "wait", "wait_ms"),
    ("`run -- echo`, ms", "run", "result_ms"),
    (f"commands/s, {COMMANDS:,} x `true`", "commands", "jobs_per_s"),
    (f"commands/s, an array of {COMMANDS:,} with output files", "array", "jobs_per_s"),
    (f"commands/s, {COMMANDS:,} queued", "backlog", "short_per_s"),
    (f"commands/s, {BACKLOG:,} queued", "backlog", "long_per_s"),
    ("Python worker, jobs/s", "python", "work_per_s"),
    ("Python submits/s", "python", "submit_per_s"),
    ("`raftq.App` worker, jobs/s", "app", "work_per_s"),
    ("`raftq.App` submits/s", "app", "submit_per_s"),
    ("Node.js worker, jobs/s", "node", "work_per_s"),
    ("Node.js concurrent submits/s", "node", "submit_per_s"),
    ("1 server each: `raftq.App` worker, jobs/s", "app-1", "work_per_s"),
    ("1 server each: `raftq.App` submits/s", "app-1", "submit_per_s"),
    ("1 server each: Node.js worker, jobs/s", "node-1", "work_per_s"),
    ("1 server each: Node.js concurrent submits/s", "node-1", "submit_per_s"),
    ("3 servers each: `raftq.App` worker, jobs/s", "app-3", "work_per_s"),
    ("3 servers each: `raftq.App` submits/s", "app-3", "submit_per_s"),
    ("3 servers each: Node.js worker, jobs/s", "node-3", "work_per_s"),
    ("3 servers each: Node.js concurrent submits/s", "node-3", "submit_per_s"),
    (f"ten-step Python jobs/s, {CALLERS} callers", "steps", "jobs_per_s"),
    ("ten-step Python job, ms", "steps", "job_ms"),
    ("idle node, % of a core", "idle", "mean_percent"),
    ("idle leader, % of a core", "idle", "leader_percent"),
    ("idle follower, % of a core", "idle", "follower_percent"),
]

METHOD = f"""\
Each figure is the median of the repeats [lowest - highest], on a new cluster of three nodes with
{SLOTS} slots each. A latency is the median of {WAIT_SAMPLES} runs of the command line. The first \
command rate times
all of `submit --wait --batch`. Two others fill a paused queue with that command, and time the
first {COMMANDS:,} completions. Python submits {PYTHON_JOBS:,} jobs one at a time, and then one \
worker process with 8
slots or threads runs an empty handler. Node.js starts {NODE_JOBS:,} submits at once, and \
then runs
one worker with 10 slots. Dramatiq and BullMQ use one server with `appendfsync always`, which is
durable but not replicated. The callers of ten-step jobs wait for each result, and their process
also runs the jobs. DBOS runs them without a queue, on one PostgreSQL server with its defaults.
An idle node has default flags and includes its guard process.

Each element of the array is a shell that writes its index to a file. A release without arrays and
`run` uses a batch and `submit --wait`. HyperQueue has the same workers and slots, but one server
that stores nothing, and all of it runs inside one Python process. Its Python client checks for
results only once a second, so it is timed from the submit until the last command prints.

In the rows with 1 server each, raftq has one node. In those with 3 servers each, the Redis or
Valkey server has two replicas that also sync every write. Dramatiq and BullMQ cannot wait for
replicas themselves, so the benchmark sends `WAIT 1` and `WAITAOF 1 1` behind their scripts. As with
raftq, a write then returns once two of three servers have synced it. BullMQ's concurrent scripts
share one wait."""


def _text(values: list[float], has_failed: bool) -> str:
    return FAILED if has_failed else spread(values, plain)


def paths_section(results: Results) -> list[str]:
    """Returns the paragraphs with the figures, and the ratios within each repeat."""
    rows = [row for row in PATH_ROWS if results.systems_of(row[1])]
    if not rows:
        return []
    measured = {system for _, cell, _ in rows for system in results.systems_of(cell)}
    systems = [system for system in ORDER if system in measured]
    others = systems[1:] if OURS in systems else []
    lines = []
    for title, cell, figure in rows:
        failed = {system for system in systems if results.has_failed(cell, system)}
        values = [_text(results.values(cell, it, figure), it in failed) for it in systems]
        ratios = [spread(results.ratio(cell, it, figure), plain) for it in others]
        lines.append([title, *values, *ratios])
    head = ["", *systems, *(f"{OURS} / {system}" for system in others)]
    return ["### The paths that users take", table(head, lines), METHOD]
