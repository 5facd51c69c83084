"""The scenarios of calls that meet a drain, a full cluster, retention or a limit of size.

The gate runs them at an eighth of their size or less, and the rows under slow/ in full.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from child_calls import (
    PATIENCE_S,
    Child,
    ManualWorker,
    called_id,
    chain,
    expect_runs,
    log_index,
    submit,
    unserved,
)
from child_ends import wide_row
from wait_queues import ClusterJob, ClusterQueue
from waits import SHORT_MS
from world import World, expect, until

# An action of 1 KB that does nothing.
PADDING = "trip:" + "0" * 1000
DEPTH_MAX = 1000


def patiently(job: ClusterJob) -> ClusterJob:
    until("the parent ends", lambda: job.info()["finished_ms"], PATIENCE_S, pause=0.2)
    return job


def in_sequence(queue: ClusterQueue, calls: list[Any], *first: str) -> ClusterJob:
    named = {f"c{n}": call for n, call in enumerate(calls)}
    return submit(queue, " ".join([*first, *(f"call:{it}" for it in named)]), named)


def keep_result(world: World, job: ClusterJob) -> None:
    """Retention spares a job whose dependent has not started."""
    assert "id" in world.post("jobs", {"queue": "unserved", "payload": "", "after": [job.id]})


def exists(world: World, id: str) -> bool:
    return "NOT_FOUND" not in world.fetch(f"/api/v1/jobs/{id}")


def drain_finishes_its_parents(queue: ClusterQueue, calls: int) -> None:
    world, values = queue.world, [str(n) for n in range(calls)]
    children = [Child(queue, f"say:{it}") for it in values]
    parents = [in_sequence(queue, children, "hold:") for _ in range(3)]
    for parent in parents:
        parent.wait_for_event("hold")
    world.raftq("queue", "drain", "tasks")
    assert "code" in world.post("jobs", {"queue": "tasks", "payload": ""})
    for parent in parents:
        parent.release()
    # Each replay of a script starts a process for each earlier call.
    world.cli("queue", "drain", "tasks", "--wait", timeout=PATIENCE_S)
    expect([it.info()["status"] for it in parents], ["completed"] * 3)
    expect([it.result(attempt=None) for it in parents], [values] * 3)
    world.raftq("queue", "resume", "tasks")


def drained_queue_admits_the_children_of_another(queue: ClusterQueue) -> None:
    queue.world.raftq("queue", "drain", "drained")
    parent = submit(queue, "call:c", {"c": Child(queue, "say:a", queue="drained")})
    if not queue.is_shell:  # A command worker serves every queue.
        worker = ManualWorker(queue.world, "drained")
        worker.report(worker.reserve(), output='["a"]')
    expect(parent.result(attempt=2), ["a"])


def purge_spares_the_child_of_a_waiting_parent(queue: ClusterQueue) -> None:
    child = Child(queue, "hold:", "trip:1")
    parent = submit(queue, "rescue:c", {"c": child})
    child.job().wait_for_event("hold")
    with queue.paused():
        child.release()
        child.job().error()
        queue.world.call("dead", "purge", "--all")
        assert exists(queue.world, child.job().id)
    expect(parent.result(attempt=2), ["failed"])


def results_span_pages(queue: ClusterQueue, megabytes: int) -> None:
    children = [Child(queue, "big:1000000") for _ in range(megabytes)]
    parent = patiently(submit(queue, "measure:c", {"c": children}))
    expect(parent.result(attempt=2), [str(megabytes * 1_000_000)])


def repair_outlasts_a_short_retention(queue: ClusterQueue) -> None:
    queue.world.raftq("cluster", "limits", "--finished-keep", 2)
    good, bad = [Child(queue, f"say:{n}") for n in range(9)], Child(queue, "fail:", "say:9")
    parent = submit(queue, "call:c", {"c": chain(queue, [*good, bad], 1)})
    parent.error()
    others = [queue.submit() for _ in range(4)]
    until("retention purges a later job", lambda: not exists(queue.world, others[0].id))
    bad.release()
    with queue.paused():
        parent.retry()
        keep_result(queue.world, parent)
    expect(parent.result(attempt=None), [str(n) for n in range(10)])
    expect_runs(1, *good)


def workflow_cancel_ends_a_growing_tree(queue: ClusterQueue) -> None:
    world, leaf, labels = queue.world, Child(queue), [f"c{n}" for n in range(20)]
    world.raftq("cluster", "limits", "--finished-keep", 2)
    middle = Child(queue, *(f"call:{it}" for it in labels), "need:go")
    middle.calls(**dict.fromkeys(labels, [leaf] * 3))
    parent = submit(queue, "call:c", {"c": [middle] * 4})
    until("the tree grows", lambda: len(leaf.ids()) >= 15)
    world.raftq("workflow", "cancel", parent.id)

    def is_idle() -> bool:
        statuses = ("pending", "running")
        return not any(world.query("list", "--queue", "tasks", "--status", it) for it in statuses)

    until("the tree ends", is_idle)
    assert len(leaf.ids()) < 4 * 3 * len(labels), "every leaf ran"


def element_of_a_purged_array_is_not_retried(queue: ClusterQueue) -> None:
    world, failing, waiting = queue.world, Child(queue, "fail:"), Child(queue, "need:go")
    parent = submit(queue, "call:c", {"c": [failing, waiting]})
    failing.job().error()
    waiting.job().suspended()
    array = called_id(parent)
    world.raftq("workflow", "cancel", parent.id)
    failing.release()
    world.call("dead", "retry", "--all")
    world.raftq("cluster", "limits", "--finished-age", "1s")
    until("retention purges the parent", lambda: log_index(world) and not exists(world, parent.id))
    world.call("dead", "retry", "--all")
    world.post("jobs:purge", {"ids": [array]})
    assert not exists(world, array)
    world.call("dead", "retry", "--all")
    expect(failing.job().info()["status"], "failed")
    expect_runs(1, failing)


def call_waits_for_room_until_its_timeout(queue: ClusterQueue) -> None:
    """Each call is larger than the reserve."""
    world, child = queue.world, Child(queue, PADDING, **unserved(queue))
    world.raftq("cluster", "limits", "--resident-max", "1MiB")
    filler = {"jobs": [{"queue": "filler", "payload": ""}] * 100}
    with queue.paused():
        late = submit(queue, "call:c", {"c": [child] * 300}, ms=SHORT_MS)
        waiting = submit(queue, "call:c", {"c": [child] * 300})
        until("the cluster is full", lambda: "EXHAUSTED" in str(world.post("jobs:batch", filler)))
    assert "--resident-max" in (error := late.error() + world.log_tails("*.error")), error
    waiting.suspended()
    assert not exists(world, called_id(waiting))
    world.raftq("cluster", "limits", "--resident-max", "1GiB")
    until("the call is admitted", lambda: exists(world, called_id(waiting)))
    expect(len(world.get(f"jobs?batch={called_id(waiting)}&limit=1000")["jobs"]), 300)


def parents_that_overfill_the_cluster_complete(queue: ClusterQueue, mib: int, width: int) -> None:
    world = queue.world
    world.raftq("cluster", "limits", "--resident-max", f"{mib}MiB")
    children = [Child(queue, PADDING, f"say:{n}") for n in range(20)]
    with queue.paused():  # Every parent then calls before any child has run.
        parents = [submit(queue, "call:c", {"c": [it] * width}) for it in children]
        for parent in parents:
            keep_result(world, parent)
    for n, parent in enumerate(parents):
        expect(patiently(parent).result(attempt=None), [str(n)] * width)
    expect({(len(it.ids()), len(set(it.ids()))) for it in children}, {(width, width)})
    assert any(it.events().count("start") > 2 for it in parents), "no parent waited for room"


def results_beyond_the_budget_are_kept(queue: ClusterQueue, mib: int, width: int) -> None:
    queue.world.raftq("cluster", "limits", "--resident-max", f"{mib}MiB")
    parent = submit(queue, "measure:c", {"c": [Child(queue, "big:3000")] * width})
    expect(patiently(parent).result(attempt=None), [str(3000 * width)])


def many_calls_lose_no_result(queue: ClusterQueue) -> None:
    """The children outgrow the limit and the reserve, so a call waits until the limit is raised."""
    world = queue.world
    world.raftq("cluster", "limits", "--resident-max", "8MiB")
    children = [Child(queue, f"say:{n}") for n in range(8)]
    parent = in_sequence(queue, [[it] * 1000 for it in children])

    def awaits_room() -> object:
        return (parent.info().get("waiting_for") or {}).get("awaits_room")

    until("a call waits for room", awaits_room, PATIENCE_S, pause=0.2)
    expect(children[-1].ids(), [])
    world.raftq("cluster", "limits", "--resident-max", "1GiB")
    expected = [str(n) for n in range(8) for _ in range(1000)]
    expect(patiently(parent).result(attempt=None), expected)
    expect({len(it.ids()) for it in children}, {1000})


def depth_has_a_limit(queue: ClusterQueue) -> None:
    """The job calls itself."""
    child = Child(queue, "call:c")
    error = patiently(submit(queue, "call:c", {"c": child.calls(c=child)})).error()
    assert str(DEPTH_MAX) in error.replace(",", ""), error
    assert DEPTH_MAX - 1 <= len(set(child.ids())) <= DEPTH_MAX, len(set(child.ids()))


def table(library: str) -> dict[str, Callable[[World], None]]:
    if library not in ("python", "node", "shell", "rust", "http"):
        return {}
    overfill = parents_that_overfill_the_cluster_complete
    budget = results_beyond_the_budget_are_kept
    rows = {
        "children/drain": wide_row(
            partial(drain_finishes_its_parents, calls=4),
            drained_queue_admits_the_children_of_another,
            purge_spares_the_child_of_a_waiting_parent,
            call_waits_for_room_until_its_timeout,
        ),
    }
    if library in ("rust", "http"):
        return rows
    return rows | {
        "children/short-retention": wide_row(
            partial(results_span_pages, megabytes=5),
            repair_outlasts_a_short_retention,
            workflow_cancel_ends_a_growing_tree,
            element_of_a_purged_array_is_not_retried,
        ),
        "children/overfill": wide_row(partial(overfill, mib=1, width=40)),
        "children/budget": wide_row(partial(budget, mib=1, width=125)),
        "slow/children/drain": wide_row(partial(drain_finishes_its_parents, calls=30)),
        "slow/children/overfill": wide_row(partial(overfill, mib=8, width=500)),
        "slow/children/budget": wide_row(partial(budget, mib=8, width=1000)),
        "slow/children/many-calls": wide_row(many_calls_lose_no_result),
        "slow/children/large-results": wide_row(partial(results_span_pages, megabytes=300)),
        "slow/children/depth": wide_row(depth_has_a_limit),
    }
