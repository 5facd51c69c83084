#!/usr/bin/env python3
"""Measures the rate and the CPU time of each way to run a trivial handler, with eight slots.

Each measurement has its own node, and counts the worker and its children, after a warm-up. It needs
Go, and `npm run build` in clients/node.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/support"))

from cluster import Cluster, end_on_signals, request, until  # noqa: E402
from compare_cpu import process_tree, total_s  # noqa: E402

SLOTS, TIMEOUT_S = 8, 600
# The example's task `label` returns at once.
JOB = json.dumps({"queue": "orders", "meta": {"task": "label"}, "payload": "42"}) + "\n"
PROGRAM = """
package main
import ("io"; "os")
func main() { io.Copy(os.Stdout, os.Stdin) }
"""
NODE = f"""
const app = new (require(process.argv[1]).App)({{ name: 'bench' }});
app.task('label', {{ queue: 'orders' }}, (order) => `label for ${{order}}`);
app.work({{ slots: {SLOTS} }});
"""


def build_workers(raftq: Path, folder: Path) -> dict[str, list[list[object]]]:
    """Returns the processes of each kind of worker."""
    (folder / "raftq").symlink_to(raftq)
    (folder / "program.go").write_text(PROGRAM)
    env = os.environ | {"GOCACHE": str(folder / "cache"), "CGO_ENABLED": "0"}
    for source in (folder / "program.go", ROOT / "clients/stdio/worker.go"):
        subprocess.run(["go", "build", "-o", folder / source.stem, source], check=True, env=env)
    flags = ["--queue=orders", f"--slots={SLOTS}"]
    http_worker = ROOT / "tests/examples/http_worker.mjs"
    return {
        "Go example, `--stdio`": [[folder / "worker"]],
        "Go program, `--exec`": [[raftq, "worker", *flags, "--exec", folder / "program"]],
        "`http_worker.mjs`": [["node", http_worker, f"w{n}", "orders"] for n in range(SLOTS)],
        "Node.js package": [["node", "-e", NODE, ROOT / "clients/node"]],
    }


def measure(raftq: Path, commands: list[list[object]], jobs: int, path: str) -> tuple[float, float]:
    """Returns the jobs per second, and the CPU milliseconds per job."""
    with Cluster(str(raftq), 1, flags=["--slots", 0]) as cluster:
        cluster.has_process_groups = True
        cluster.start_nodes()
        roots = [cluster.spawn("worker", command, {"PATH": path}).pid for command in commands]

        def used_s() -> float:
            return total_s(pid for root in roots for pid in process_tree(root))

        def is_empty() -> bool:
            queue = request(cluster.addr(1), "GET", "queues/orders")
            assert not queue["failed"], queue
            return not queue["pending"] + queue["running"]

        def run(count: int) -> tuple[float, float]:
            cluster.cli("queue", "pause", "orders")
            cluster.cli("submit", "--batch", "-", input=JOB * count)
            before_s = used_s()
            cluster.cli("queue", "resume", "orders")
            started = time.monotonic()
            until("the jobs complete", is_empty, TIMEOUT_S, 0.02)
            return count / (time.monotonic() - started), (used_s() - before_s) / count * 1000

        run(jobs // 2)
        return run(jobs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("--jobs", type=int, default=5000, help="default: 5000")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    options = parser.parse_args()
    end_on_signals()
    raftq = options.raftq.resolve()
    with tempfile.TemporaryDirectory(prefix="raftq-handlers-") as folder:
        workers, path = build_workers(raftq, Path(folder)), f"{folder}:{os.environ['PATH']}"
        rounds = [
            {name: measure(raftq, it, options.jobs, path) for name, it in workers.items()}
            for _ in range(options.rounds)
        ]
    print("| worker | jobs/s | CPU time per job |\n|---|---|---|")
    for name in workers:
        rate, cpu_ms = map(statistics.median, zip(*(each[name] for each in rounds)))
        print(f"| {name} | {rate:,.0f} | {cpu_ms:.2f} ms |")


if __name__ == "__main__":
    main()
