#!/usr/bin/env python3
"""Compares the CPU time of a parent that makes 100 calls in a row with one that makes 10.

Each measurement has its own node and worker, and counts both, with the commands that they have run.
It fails if the median ratio exceeds 15. It needs a Python with msgpack, and `npm run build` in
clients/node.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/support"))

from cluster import Cluster, end_on_signals  # noqa: E402
from compare_cpu import process_tree, total_s  # noqa: E402

FEW, MANY, RATIO_MAX = 10, 100, 15
LANGUAGES = ["python", "node", "shell"]

PYTHON = """
import raftq
app = raftq.App(name="bench")

@app.task
def child(n: int) -> int:
    return n

@app.task
def parent(calls: int) -> int:
    job = raftq.current()
    return sum(job.call(f"c{n}", child.prepare(n), timeout="1h") for n in range(calls))
"""
NODE = """
const app = new (require(process.env.PACKAGE).App)({ name: 'bench' });
const child = app.task('child', (n) => n);
app.task('parent', async ({ calls }, job) => {
  let sum = 0;
  for (let n = 0; n < calls; n++) sum += await job.call(`c${n}`, child.with(n), { timeout: '1h' });
  return sum;
});
app.work();
"""
SHELL = """
set -e
for ((n = 0; n < $1; n++)); do
    value=$("$0" call "c$n" --within 1h -- echo "$n")
    sum=$((sum + value))
done
echo "$sum"
"""


def start_worker(cluster: Cluster, language: str, packages: Path) -> int:
    """Returns the worker's process id."""
    if language == "python":
        (cluster.folder / "bench.py").write_text(PYTHON)
        command = [sys.executable, "-m", "raftq", "worker", "bench:app"]
        return cluster.spawn("worker", command, {"PYTHONPATH": str(packages / "python")}).pid
    if language == "node":
        env = {"PACKAGE": str(packages / "node")}
        return cluster.spawn("worker", ["node", "-e", NODE], env).pid
    return cluster.spawn("worker", [cluster.binary, "worker", "--commands"], {}).pid


def run_parent(cluster: Cluster, language: str, calls: int) -> None:
    job: list[object] = ["--queue", "tasks", "--meta", "task=parent"]
    job += ["--payload", f'{{"calls":{calls}}}']
    if language == "shell":
        job = ["--", "bash", "-c", SHELL, cluster.binary, calls]
    id = cluster.cli("submit", *job)
    cluster.cli("wait", id, timeout=900)
    if (result := cluster.cli("result", id)) != str(sum(range(calls))):
        sys.exit(f"a parent of {calls} calls returned {result!r}")


def measure(options: argparse.Namespace, language: str) -> tuple[float, float]:
    """Returns the CPU seconds of a parent of each size. The small ones make as many calls."""
    with Cluster(str(options.raftq), 1, flags=["--slots", 0]) as cluster:
        cluster.start_nodes()
        roots = [cluster.nodes[1].pid, start_worker(cluster, language, options.packages.resolve())]

        def used_s() -> float:
            return total_s(pid for root in roots for pid in process_tree(root))

        def cost_s(calls: int) -> float:
            before, parents = used_s(), MANY // calls
            for _ in range(parents):
                run_parent(cluster, language, calls)
            return (used_s() - before) / parents

        run_parent(cluster, language, FEW)  # The worker's start must not count.
        return cost_s(FEW), cost_s(MANY)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("--only", action="append", choices=LANGUAGES, help="default: all")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--packages", type=Path, default=ROOT / "clients", help="default: clients/")
    options = parser.parse_args()
    end_on_signals()
    ratios = []
    print(f"| language | CPU s, {FEW} calls | CPU s, {MANY} calls | ratio |\n|---|---|---|---|")
    for language in options.only or LANGUAGES:
        rounds = [measure(options, language) for _ in range(options.rounds)]
        few, many = map(statistics.median, zip(*rounds))
        ratios.append(many / few)
        print(f"| {language} | {few:.3f} | {many:.3f} | {ratios[-1]:.1f} |", flush=True)
    return int(max(ratios) > RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
