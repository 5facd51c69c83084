"""Random trees of calls, through leader kills, worker kills, cancels, timeouts and retries.

All jobs of a tree record their steps in one file, its ledger. The gate runs a few trees, and
`child_trial.py trees` runs 300.
"""

from __future__ import annotations

import itertools
import os
import random
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from child_calls import PATIENCE_S, SNAPSHOT_FLAGS, Child, kill_leader, submit
from wait_queues import LONG_MS, ClusterJob, ClusterQueue
from world import World, expect, until

FAULTS = ["leader kills", "worker kills", "deploys"]
FAULT_S, TREES_PER_FAULT = 2.0, 4
CONCURRENT_PARENTS = 16
# Worker kills must not use up a job's attempts.
RESILIENT = {"retries": 100, "lease": 3000}

# Leaves sleep before their effect, so that cancels and timeouts find some of them unfinished.
NAP_MS, TIMEOUT_MS = (1, 4000), (1500, 4000)
RETRIES_MAX = 30
# What happens to a tree. A fallback follows a handled failure or timeout.
PLOTS = [
    "cancel",
    "cancel and retry",
    "timeout and fallback",
    "timeout and retry",
    "failure and fallback",
    "failure and retry",
]


def inject_faults(
    queue: ClusterQueue, counts: Counter[str], is_done: threading.Event, is_due: Callable[[], bool]
) -> None:
    """`is_due` lets a slow machine make progress between the faults."""
    world = queue.world
    workers = [queue.worker, world.worker(grace=1, slots=8)]
    for fault in itertools.cycle(FAULTS):
        while not is_done.wait(FAULT_S) and not is_due():
            pass
        if is_done.is_set():
            break
        counts[fault] += 1
        if fault == "leader kills":
            kill_leader(world)
        else:
            workers.append(world.worker(grace=counts[fault] % 2, slots=8))
            workers.pop(0).stop() if fault == "deploys" else workers.pop(0).kill()


class Tree:
    """A root, two or three middle jobs, and two or three leaves below each."""

    def __init__(self, queue: ClusterQueue, plot: str, seed: str) -> None:
        self.queue, self.plot, self.seed = queue, plot, seed
        self.rng, self.ledger = random.Random(seed), queue.world.folder / f"{seed}.ledger"
        self.ledger.touch()
        self.leaves: dict[str, Child] = {}
        # The leaves that had completed at a retry, and their number of attempts.
        self.completed: dict[str, int] = {}
        # The start of the names of those leaves whose parent has the fallback, if any has.
        self.scope = self.rng.choice(["", "0."]) if "fallback" in plot else None
        self.root = self.start()

    def job(self, *actions: str, ms: int) -> Child:
        child = Child(self.queue, *actions, ms=ms, **RESILIENT)
        child.name.with_suffix(".events").symlink_to(self.ledger)
        return child

    def leaf(self, name: str) -> Child:
        verb = "deny" if name == "0.1" and "failure" in self.plot else "step"
        actions = ["sleep:nap", f"{verb}:{name}", f"say:{name}"]
        self.leaves[name] = self.job(*actions, ms=self.rng.randint(*NAP_MS))
        return self.leaves[name]

    def caller(self, prefix: str) -> tuple[list[str], int]:
        """Returns the actions and the timeout of the job above the leaves with this prefix."""
        is_hasty = "timeout" in self.plot and prefix == (self.scope or "")
        actions = ["rescue:c", "step:fallback"] if prefix == self.scope else ["call:c"]
        return actions, self.rng.randint(*TIMEOUT_MS) if is_hasty else LONG_MS

    def submit(self, actions: str, calls: dict[str, Any], **options: Any) -> ClusterJob:
        id = os.urandom(16).hex()
        (self.ledger.parent / f"{id}.events").symlink_to(self.ledger)
        return submit(self.queue, actions, calls, id=id, retries=100, lease="3s", **options)

    def start(self) -> ClusterJob:
        middles = []
        for n in range(self.rng.randint(2, 3)):
            actions, ms = self.caller(f"{n}.")
            leaves = [self.leaf(f"{n}.{it}") for it in range(self.rng.randint(2, 3))]
            middles.append(self.job(*actions, ms=ms).calls(c=leaves))
        actions, ms = self.caller("")
        # The scripts of a list share one timeout, so the first middle job has its own call.
        calls = {"c": middles} if self.scope != "0." else {"a": middles[0], "c": middles[1:]}
        return self.submit(" ".join(["call:a"] * ("a" in calls) + actions), calls, ms=ms)

    def effects(self) -> list[str]:
        return [it[4:] for it in self.ledger.read_text().split() if it.startswith("run:")]

    def wait_until_stopped(self) -> str:
        """A dependent of the root records the stop. Returns the root's status."""
        witness = self.submit("step:stopped", {}, after=self.root.id, after_failed="run")
        until(f"tree {self.seed} stops", lambda: witness.info()["finished_ms"], PATIENCE_S)
        expect(witness.info()["status"], "completed")
        return self.root.info()["status"]

    def retry(self) -> None:
        for name, leaf in self.leaves.items():
            if leaf.ids() and leaf.job().info()["status"] == "completed":
                self.completed.setdefault(name, len(leaf.ids()))
        with self.ledger.open("a") as file:
            file.write("run:retried\n")
        # A request that a dying leader has accepted is refused when the client repeats it.
        self.queue.world.call("--timeout", "40s", "dead", "retry", self.root.id, "--cancelled")

    def run(self) -> Tree:
        if "cancel" in self.plot:
            count = self.rng.randrange(len(self.leaves))
            until("some effects", lambda: len(self.effects()) >= count, PATIENCE_S)
            self.queue.world.call("--timeout", "40s", "cancel", self.root.id)
        for _ in range(RETRIES_MAX):
            if self.wait_until_stopped() == "completed" or "retry" not in self.plot:
                break
            self.leaves["0.1"].release()
            self.retry()
        return self

    def check(self) -> str:
        """Returns how the tree has ended."""
        effects, info = self.effects(), self.root.info()
        story = f"tree {self.seed} ({self.plot}) is {info['status']}: {info['error']}: {effects}"
        is_stopped = has_fallen_back = False
        for effect in effects:
            if effect in self.leaves:
                assert not is_stopped, f"{effect} ran after its root had stopped: {story}"
                is_late = has_fallen_back and effect.startswith(self.scope)
                assert not is_late, f"{effect} ran after the fallback: {story}"
            is_stopped = effect == "stopped" or (is_stopped and effect != "retried")
            has_fallen_back |= effect == "fallback"
        for name, leaf in self.leaves.items():
            assert len(set(leaf.ids())) <= 1, f"{name} was submitted twice: {story}"
            runs = len(leaf.ids())
            assert self.completed.get(name, runs) == runs, f"{name} ran again: {story}"
        if (self.plot, info["status"]) == ("cancel", "cancelled"):
            return "cancelled"
        assert info["status"] == "completed", story
        values, names = self.root.result(attempt=None), list(self.leaves)
        if self.plot == "failure and fallback" or "timeout" in values:
            outcome = "failed" if "failure" in self.plot else "timeout"
            expect(values, [outcome, *(it for it in names if not it.startswith(self.scope))])
            return f"fallbacks after {'a failure' if outcome == 'failed' else 'a timeout'}"
        expect(values, names)
        assert set(effects) >= set(names), story
        return f"retried after a {self.plot.split()[0]}" if "retried" in effects else "plain"


def run_trees(world: World, count: int, seed: int = 1) -> str:
    """Runs at least `count` trees, and more until every fault has occurred. Returns a summary."""
    world.flags = [*world.flags, *SNAPSHOT_FLAGS]
    world.cluster(3)
    queue, is_done = ClusterQueue(world, grace=0, slots=8), threading.Event()
    numbers, faults, finished = itertools.count(), Counter[str](), list[Tree]()

    def is_due() -> bool:
        return sum(faults.values()) < len(FAULTS) + len(finished) // TREES_PER_FAULT

    def run_lane(_: int) -> None:
        while (n := next(numbers)) < count or (len(faults) < len(FAULTS) and not injector.done()):
            finished.append(Tree(queue, PLOTS[n % len(PLOTS)], f"{seed}-{n}").run())

    with ThreadPoolExecutor(CONCURRENT_PARENTS + 1) as pool:
        injector = pool.submit(inject_faults, queue, faults, is_done, is_due)
        try:
            list(pool.map(run_lane, range(min(count, CONCURRENT_PARENTS))))
        finally:
            is_done.set()
    injector.result()

    def is_idle() -> bool:
        return not any(world.query("list", "--status", it) for it in ("pending", "running"))

    until("every job ends", is_idle)
    endings = Counter(it.check() for it in finished)
    effects = sum(len(it.effects()) for it in finished)
    return f"{len(finished)} trees had {effects} effects in order: {dict(endings)}, {dict(faults)}"


def few_trees(world: World) -> None:
    run_trees(world, len(PLOTS))


def table(library: str) -> dict[str, Callable[[World], None]]:
    return {"children/trees": few_trees} if library in ("python", "node", "shell") else {}
