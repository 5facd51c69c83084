#!/usr/bin/env python3
"""Runs the worker scenarios against the Python, Node.js and Rust task libraries.

The rows about the end of a grace period also run with async tasks, process tasks and commands.
Those about waits add an HTTP worker and the test queues of Python and Node.js. The examples of
`worker --stdio` count as libraries, and `stdio.py` tests the lines themselves.

It needs Go, a JDK, Gson and Ruby.
Run it with a Python that has msgpack, after `cargo build --bins --example scenario_worker` and
`npm ci && npm run build` in clients/node.
"""

import argparse
import itertools
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ahead
import child_ends
import child_examples
import child_limits
import child_rules
import child_trees
import children
import declarations
import repeats
import replays
import rounds
import stdio
import wait_examples
import waits
from deploys import COMMAND_TABLE, TASK_TABLE
from scenarios import TABLE
from stdio_examples import EXAMPLE_TABLE, LANGUAGES, build, environment, example_library
from world import Library, World

HERE = Path(__file__).resolve().parent
CLIENTS = HERE.parent.parent / "clients"

TABLES = {
    "python": TABLE | waits.TASK_TABLE,
    "node": TABLE | waits.TASK_TABLE,
    "rust": TABLE | waits.TASK_TABLE,
    "python-async": TASK_TABLE | waits.TASK_TABLE,
    "python-process": TASK_TABLE | waits.TASK_TABLE,
    "shell": COMMAND_TABLE | waits.WORKER_TABLE,
    "http": waits.WORKER_TABLE,
    "python-testing": waits.TEST_QUEUE_TABLE,
    "python-testing-async": waits.TEST_QUEUE_TABLE,
    "node-testing": {},
}
CHILD_MODULES = (children, child_ends, child_limits, child_trees, child_rules, child_examples)
for module in (ahead, declarations, repeats, replays, rounds, wait_examples, *CHILD_MODULES):
    TABLES = {name: table | module.table(name) for name, table in TABLES.items()}
# `worker --stdio` is built on the Rust library. Only the Go tasks include `phases` and `waits`.
TABLES["go"] = {name: it for name, it in TABLES["rust"].items() if name != "waits/examples"}
TABLES["java"] = TABLES["ruby"] = {name: it for name, it in TABLE.items() if name not in TASK_TABLE}
TABLES |= {name: TABLES[name] | EXAMPLE_TABLE for name in LANGUAGES} | {"stdio": stdio.TABLE}


def existing(path: Path) -> str:
    if not path.exists():
        sys.exit(f"{path} does not exist: see --help for how to build it")
    return str(path.resolve())


def library(name: str, options: argparse.Namespace) -> Library:
    if name == "rust":
        worker = options.rust_worker or options.raftq.parent / "../debug/examples/scenario_worker"
        return Library(name, [existing(worker), "{grace}"], {})
    if name in LANGUAGES:
        return example_library(name, existing(options.raftq))
    if name == "stdio":
        # Concurrent rows must find the examples built.
        for language, has_tasks in itertools.product(LANGUAGES, (True, False)):
            build(language, has_tasks)
        env = environment(existing(options.raftq))
        env = env | {"PYTHONPATH": existing(options.python_package)}
        return Library(name, [], env | {"SCENARIO_NODE_PACKAGE": existing(options.node_package)})
    if name == "shell":
        command = [existing(options.raftq), "worker", "--commands", "--grace", "{grace}s"]
        return Library(name, command, {})
    if name == "http":
        return Library(name, [sys.executable, str(HERE / "http_worker.py")], {})
    if name.startswith("python"):
        command = [sys.executable, "-m", "raftq", "worker", "tasks:app", "--grace", "{grace}s"]
        path = f"{existing(options.python_package)}:{HERE}"
        return Library(name, command, {"PYTHONPATH": path, "SCENARIO_LIBRARY": name})
    cli = existing(options.node_package / "dist/cli.js")
    command = ["node", cli, "worker", str(HERE / "tasks.mjs"), "--grace", "{grace}s"]
    if name == "node-testing":
        command = ["node", str(HERE / "node_queue.mjs")]
    return Library(name, command, {"SCENARIO_NODE_PACKAGE": existing(options.node_package)})


def add_library_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rust-worker", type=Path, help="default: in ../debug/examples")
    parser.add_argument("--node-package", type=Path, default=CLIENTS / "node")
    parser.add_argument("--python-package", type=Path, default=CLIENTS / "python")


def run(binary: str, scenario: str, library: Library) -> bool:
    started, report = time.monotonic(), ""
    with World(binary, library) as world:
        try:
            TABLES[library.name][scenario](world)
        except Exception:
            report = traceback.format_exc() + world.log_tails() + world.log_tails("*.events")
    verdict, seconds = "FAILED" if report else "ok", time.monotonic() - started
    sys.stdout.write(f"{verdict:6} {seconds:4.1f} s  {library.name}/{scenario}\n{report}")
    sys.stdout.flush()
    return not report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("filters", nargs="*", help="parts of names, such as node/ or signals/")
    parser.add_argument("--jobs", type=int, default=8, help="concurrent scenarios (default 8)")
    parser.add_argument("--slow", action="store_true", help="run only the rows under slow/")
    add_library_options(parser)
    options = parser.parse_intermixed_args()
    binary = existing(options.raftq)
    sys.path.insert(0, existing(options.python_package))  # The test queue runs in this process.
    runs = [
        (scenario, library(name, options))
        for scenario in dict.fromkeys(itertools.chain(TABLE, COMMAND_TABLE, *TABLES.values()))
        for name, table in TABLES.items()
        if scenario in table
        and scenario.startswith("slow/") == options.slow
        and any(part in f"{name}/{scenario}" for part in options.filters or [""])
    ]
    if not runs:
        parser.error("no scenario matches")
    with ThreadPoolExecutor(options.jobs) as pool:
        passed = sum(pool.map(lambda each: run(binary, *each), runs))
    print(f"{passed} of {len(runs)} scenarios passed")
    return int(passed < len(runs))


if __name__ == "__main__":
    sys.exit(main())
