#!/usr/bin/env python3
"""Tries child jobs in large numbers. It needs what `run.py` needs.

`faults` runs parents of 20 children, some nested, through leader kills, worker kills and deploys,
while the cluster keeps only 100 finished jobs. Each child must exist once, and each parent must get
its own results, in order.

`trees` adds cancels, timeouts and retries. No child may have an effect after its parent's fallback
or end, no completed child may run again, and every job must end.

`costs` checks that a call of 1,000 children takes two attempts, and that waiting parents write no
log entry.

`recovery` takes waiting parents through a restart, a snapshot, a backup and a restore. The workers
of the newest release then resume parents and children. It finds that binary as `wait_upgrade.py`
does.
"""

import argparse
import itertools
import json
import os
import random
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from child_calls import (
    PATIENCE_S,
    SNAPSHOT_FLAGS,
    Child,
    called_id,
    describe_calls,
    expect_runs,
    gauge,
    log_index,
    submit,
    write_snapshot,
)
from child_trees import CONCURRENT_PARENTS, RESILIENT, inject_faults, run_trees
from children import CHILDREN_MAX
from run import add_library_options, existing, library
from upgrades import unpack_release
from wait_queues import LONG_MS, ClusterJob, ClusterQueue
from world import World, expect, request, until

# isort: split
from releases import NEWEST

LIBRARIES = ["python", "python-async", "python-process", "node", "rust", "shell", "http"]
IDLE_S = 10
BATCH = 1000

CHILDREN, NESTED_SHARE = 20, 0.1


def post(world: World, path: str, body: object) -> Any:
    """Repeats an idempotent request until some node accepts it."""
    responses = (request(addr, "POST", path, body) for addr in itertools.cycle(world.addrs))
    return until(f"a node accepts {path}", lambda: next(responses), PATIENCE_S)


def run_family(queue: ClusterQueue, seed: str) -> int:
    """Runs one parent, and returns the number of its descendants."""
    rng, everyone, values = random.Random(seed), [], []

    def child(depth: int) -> Child:
        if depth < 2 and rng.random() < NESTED_SHARE:
            call = [child(depth + 1) for _ in range(3)] if rng.random() < 0.5 else child(depth + 1)
            everyone.append(Child(queue, "call:c", **RESILIENT).calls(c=call))
        else:
            values.append(f"{seed}/{len(values)}")
            everyone.append(Child(queue, f"say:{values[-1]}", **RESILIENT))
        return everyone[-1]

    world, id = queue.world, os.urandom(16).hex()
    describe_calls(world, world.folder / id, {"c": [child(0) for _ in range(CHILDREN)]})
    payload = json.dumps({"name": id, "actions": ["call:c"], "ms": LONG_MS})
    job = {"id": id, "queue": "tasks", "meta": {"task": "waits"}, "payload": payload}
    # A dependent that never starts keeps the parent's result from retention.
    reader = {"id": os.urandom(16).hex(), "queue": "unserved", "payload": "", "after": [id]}
    post(world, "jobs:batch", {"jobs": [job | RESILIENT | {"lease": "3s"}, reader], "atomic": True})

    def finished() -> dict[str, Any] | None:
        info = world.get(f"jobs/{id}?wait=5s")
        return info if info and info["finished_ms"] else None

    info = until(f"job {id} ends", finished, PATIENCE_S)
    expect((info["status"], info["error"]), ("completed", None))
    expect(json.loads(info["stdout"]), values)
    expect([len(set(it.ids())) for it in everyone], [1] * len(everyone))
    post(world, "jobs:cancel", {"ids": [reader["id"]]})
    return len(everyone)


def faults(world: World, options: argparse.Namespace) -> None:
    world.flags = [*world.flags, "--finished-keep", 100]
    world.cluster(3)
    queue, is_done = ClusterQueue(world, grace=0, slots=8), threading.Event()
    seeds = [f"{options.seed}/{it}" for it in range(options.parents or 300)]
    counts = Counter[str]()
    with ThreadPoolExecutor(CONCURRENT_PARENTS + 1) as pool:
        injector = pool.submit(inject_faults, queue, counts, is_done, lambda: True)
        try:
            descendants = sum(pool.map(lambda seed: run_family(queue, seed), seeds))
        finally:
            is_done.set()
    injector.result()
    print(f"{len(seeds)} parents got the results of {descendants} descendants: {dict(counts)}")
    assert len(counts) == 3, "a fault did not occur: use more parents"


def trees(world: World, options: argparse.Namespace) -> None:
    print(run_trees(world, options.parents or 300, options.seed))


def costs(world: World, options: argparse.Namespace) -> None:
    queue, count = ClusterQueue(world, slots=16), options.parents or 10_000
    children = [Child(queue, f"say:{n}") for n in range(CHILDREN_MAX)]
    first, parent = log_index(world), submit(queue, "call:c", {"c": children})
    until("the parent ends", lambda: parent.info()["finished_ms"], PATIENCE_S, pause=0.5)
    expect(parent.result(attempt=2), [str(n) for n in range(CHILDREN_MAX)])
    expect(parent.events().count("start"), 2)
    expect_runs(1, *children)
    print(f"{CHILDREN_MAX} children took 2 attempts, and {log_index(world) - first} log entries")

    describe_calls(world, world.folder / "idle", {"c": Child(queue, queue="unserved")})
    payload = json.dumps({"name": "idle", "actions": ["call:c"], "ms": LONG_MS})
    job = {"queue": "tasks", "meta": {"task": "waits"}, "payload": payload, "lease": "5m"}
    for start in range(0, count, BATCH):
        world.post("jobs:batch", {"jobs": [job] * min(BATCH, count - start)})
    waiting = 'raftq_jobs_waiting{kind="child"}'
    until("all parents wait", lambda: gauge(world, waiting) == count, PATIENCE_S, pause=1)
    # A stall could expire the worker's lease, which takes an entry.
    queue.worker.stop()
    first = log_index(world)
    time.sleep(IDLE_S)
    expect(log_index(world) - first - 1, 0)
    print(f"{count} waiting parents wrote no log entry in {IDLE_S} s")


class Family:
    """A waiting parent, whose children wait for the signal "go" and then produce its value."""

    def __init__(self, queue: ClusterQueue, is_list: bool) -> None:
        self.children = [Child(queue, "need:go") for _ in range(1 + 2 * is_list)]
        self.parent = submit(queue, "call:c", {"c": self.children if is_list else self.children[0]})
        for job in [self.parent, *(it.job() for it in self.children)]:
            job.suspended()
        self.deadline = self.parent.deadline("c")

    def finish(self, world: World, event: str) -> None:
        parent, ids = ClusterJob(world, self.parent.id), [it.ids()[0] for it in self.children]
        assert abs(parent.info()["held_ms"] - self.deadline) < 5000, f"{event} moved a deadline"
        for id in ids:
            expect(world.get(f"jobs/{id}")["parent"], parent.id)
            ClusterJob(world, id).send("go", id)
        expect(parent.result(attempt=2), ids)
        expect_runs(2, *self.children)


def restore(source: World, families: list[Family]) -> None:
    source.raftq("backup", "save", backup := source.folder / "backup")
    with World(source.binary, source.library) as world:
        world.cwd = source.folder  # for the files of the tasks
        world.reserve()
        place = ["--data", world.data(1), "--advertise", world.addr(1)]
        world.raftq("backup", "restore", backup, "--paused=false", *place)
        node = ["node", *place[:2], "--listen", world.addr(1), "--slots", 0]
        world.start("node-1", world.binary, *node)
        world.worker()
        for family in families:
            family.finish(world, "a restore")


def run_children_on_old_workers(queue: ClusterQueue) -> None:
    world, own = queue.world, queue.world.library
    with tempfile.TemporaryDirectory(prefix="raftq-") as folder:
        released = unpack_release(NEWEST, folder)
        for name in ["shell"] if queue.is_shell else ["python", "node"]:
            one, many = Child(queue, "need:go"), [Child(queue, "need:go") for _ in range(2)]
            parents = [submit(queue, "call:c", {"c": call}) for call in (one, many)]
            jobs = [it.job() for it in (one, *many)]
            for job in parents + jobs:
                job.suspended()
            for id in [it.id for it in parents + jobs] + [called_id(parents[1])]:
                for words in (["show", id], ["why", id]):
                    done = world.execute(world.command(*words, binary=str(released.raftq)))
                    assert done.returncode == 0, done
            command = world.command("list", "--status", "waiting", binary=str(released.raftq))
            assert parents[0].id[-8:] in world.execute(command).stdout

            queue.worker.stop()
            world.library = library(name, released)
            queue.worker = world.worker()
            for job in jobs:
                job.send("go", name)
            for parent, count in zip(parents, (1, 2)):
                expect(parent.result(attempt=2), [name] * count)
            queue.worker.stop()
            world.library = own
            queue.worker = world.worker()
            print(f"the {name} worker of the newest release resumed parents and children")


def recovery(world: World, options: argparse.Namespace) -> None:
    world.flags = [*world.flags, *SNAPSHOT_FLAGS]
    queue = ClusterQueue(world)
    events = ["a restart", "a snapshot", "a restore"]
    families = {it: [Family(queue, is_list) for is_list in (False, True)] for it in events}
    for event in events[:2]:
        if event == "a snapshot":
            write_snapshot(world)
        world.kill()
        world.start_nodes(1)
        for family in families[event]:
            family.finish(world, event)
    restore(world, families["a restore"])
    print(f"waiting parents survived {', '.join(events)}")
    for family in families["a restore"]:
        world.raftq("workflow", "cancel", family.parent.id)
    run_children_on_old_workers(queue)


def main() -> None:
    trials = {"faults": faults, "trees": trees, "costs": costs, "recovery": recovery}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("trial", choices=trials)
    parser.add_argument("--parents", type=int, help="default: 300 or 10,000, by trial")
    parser.add_argument("--library", choices=LIBRARIES, default="python")
    parser.add_argument("--seed", type=int, default=1)
    add_library_options(parser)
    options = parser.parse_args()
    if options.library == "shell" and options.trial in ("faults", "costs"):
        parser.error("only `trees` and `recovery` support shell scripts")
    sys.stdout.reconfigure(line_buffering=True)
    with World(existing(options.raftq), library(options.library, options)) as world:
        trials[options.trial](world, options)


if __name__ == "__main__":
    main()
