"""The scenarios in which a call ends, and its children must end with it.

`children.py` specifies their actions.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Any

from child_calls import (
    PATIENCE_S,
    SNAPSHOT_FLAGS,
    Child,
    called_id,
    chain,
    change_calls,
    expect_call_ended,
    expect_runs,
    expect_status,
    kill_leader,
    submit,
    unserved,
    write_snapshot,
)
from wait_queues import LONG_MS, ClusterJob, ClusterQueue
from waits import SHORT_MS, Queue, row
from world import World, expect, until

FALLBACK = "rescue:c step:invoice"
# A child must start before its timeout. On a busy machine, a case starts over with the next one.
TIMEOUTS_MS = (1000, 4000, 16_000)
# A retry has a short timeout too, which a busy machine may miss.
RETRIES_MAX = 10
# Only its release stops such a child.
PATIENT = {"kill_after": 600_000}
# For the cases that kill nodes.
RESILIENT = {"retries": 100}


def overdue(
    queue: Queue, event: str, *actions: str, depth: int = 1, **options: Any
) -> tuple[ClusterJob, Child]:
    """Returns a parent with a fallback, and a leaf that recorded `event` and was then cancelled."""
    for ms in TIMEOUTS_MS:
        leaf = Child(queue, *actions, **options)
        parent = submit(queue, FALLBACK, {"c": chain(queue, leaf, depth - 1)}, ms=ms)
        until("the leaf starts", lambda a=leaf, b=parent: event in a.events() or b.steps())
        if event in leaf.events():
            if not isinstance(queue, ClusterQueue):
                queue.let_pass(ms)
            leaf.job().wait_for("the cancel", lambda it: it["status"] == "cancelled")
            return parent, leaf
    raise AssertionError("no leaf started before its timeout")


def retry_until_completed(parent: ClusterJob) -> None:
    for _ in range(RETRIES_MAX):
        parent.retry()
        if parent.finished()["status"] == "completed":
            return


def expect_fallback(parent: ClusterJob) -> None:
    expect((parent.result(attempt=2), parent.steps()), (["timeout"], ["invoice"]))


def expect_held(queue: ClusterQueue, job: ClusterJob, starts: int = 1) -> None:
    expect(queue.submit().result(), [])  # A released job would have started before this one.
    expect((job.info()["status"], job.events().count("start")), ("pending", starts))


def timeout_cancels_a_queued_child(queue: ClusterQueue) -> None:
    for wrap in (lambda it: it, lambda it: [it]):
        call = wrap(Child(queue, **unserved(queue)))
        expect_fallback(parent := submit(queue, FALLBACK, {"c": call}, ms=SHORT_MS))
        child = queue.unknown_job(called_id(parent))
        expect(child.info()["status"], "cancelled")
        queue.world.call("dead", "retry", child.id, "--cancelled")
        expect(queue.world.query("list", "--status", "pending"), [])


def timeout_cancels_a_child_in_its_backoff(queue: ClusterQueue) -> None:
    parent, child = overdue(queue, "finally", "fail:", "step:card", retries=100)
    expect_fallback(parent)
    child.release()
    expect_call_ended(child.job())
    expect((child.job().info()["status"], child.job().steps()), ("cancelled", []))


def timeout_cancels_a_waiting_grandchild(queue: Queue) -> None:
    parent, leaf = overdue(queue, "finally", "need:go", "step:card", depth=2)
    expect_fallback(parent)
    expect_call_ended(leaf.job())
    expect_runs(1, leaf)


def retry_reopens_an_unhandled_timeout(queue: Queue) -> None:
    done, slow = Child(queue, "say:a"), Child(queue, "need:go")
    for ms in TIMEOUTS_MS:
        parent = submit(queue, "call:c", {"c": [done, slow]}, retries=3, ms=ms)
        until("the children start", lambda a=slow, b=parent: a.ids() or b.info()["error"])
        if slow.ids():
            break
        done, slow = Child(queue, "say:a"), Child(queue, "need:go")
    queue.let_pass(ms)
    parent.error()
    expect((parent.info()["attempt"], slow.job().info()["status"]), (2, "cancelled"))
    slow.job().deploy("say:late")
    retry_until_completed(parent)
    expect(parent.result(attempt=None), ["a", "late"])
    expect_runs(1, done)


def cancel_reaches_two_levels_and_a_retry_revives_them(queue: Queue) -> None:
    done, waiting = Child(queue, "say:a"), [Child(queue, "need:go") for _ in range(2)]
    middle = Child(queue, "call:c").calls(c=[done, *waiting])
    parent = submit(queue, "call:c", {"c": middle})
    for child in waiting:
        child.job().suspended()
    parent.cancel()
    jobs = [it.job() for it in (middle, *waiting)]
    expect_status("cancelled", *jobs)
    for job in jobs:
        expect_call_ended(job)
    parent.retry()
    for child, value in zip(waiting, "bc"):
        child.job().wait_for("the revival", lambda it: it["status"] != "cancelled")
        child.job().send("go", value)
    expect(parent.result(attempt=None), ["a", "b", "c"])
    expect_runs(1, done)


def retry_reopens_a_call_whose_first_reader_was_lost(queue: ClusterQueue) -> None:
    failing, late = Child(queue, "fail:", "say:a"), Child(queue, "need:go")
    parents = [
        submit(queue, "rescue:c hold:", {"c": [child]}, lease="3s", ms=ms)
        for child, ms in [(failing, LONG_MS), (late, TIMEOUTS_MS[0])]
    ]
    for parent in parents:
        parent.wait_for_event("hold")
        parent.deploy("call:c")
    queue.worker.kill()
    queue.worker = queue.world.worker()
    failing.release()
    late.name.with_suffix(".actions").write_text("say:a\n")
    for parent in parents:
        parent.error()
        retry_until_completed(parent)
        expect(parent.result(attempt=None), ["a"])


def restart_ends_the_old_call(queue: Queue) -> None:
    old, new = Child(queue, "need:go"), Child(queue, "need:go")
    parent = submit(queue, "call:c", {"c": [old]})
    old.job().suspended()
    parent.cancel()
    change_calls(queue, parent, c=[new])
    parent.retry(restart=True)
    new.job().suspended()
    expect_call_ended(old.job())
    new.job().send("go", "new")
    expect(parent.result(attempt=None), ["new"])
    expect_runs(1, old)


def chain_is_cancelled_and_revived(queue: ClusterQueue, length: int) -> None:
    leaf, world = Child(queue, "need:go", "step:card"), queue.world
    parent = submit(queue, "call:c", {"c": chain(queue, leaf, length - 2)})
    until("the leaf starts", leaf.ids, PATIENCE_S)
    leaf.job().suspended()
    parent.cancel()
    expect_status("cancelled", leaf.job())
    expect(len(world.query("list", "--status", "cancelled", "--limit", 1000)), length)
    parent.retry()
    leaf.job().wait_for("the revival", lambda it: it["status"] != "cancelled")
    leaf.job().send("go", "a")
    until("the parent ends", lambda: parent.info()["finished_ms"], PATIENCE_S)
    expect((parent.result(attempt=None), leaf.job().steps()), (["a"], ["card"]))


def repair(queue: ClusterQueue, command: str) -> None:
    """Two of 20 leaves fail, two levels down."""
    bad, world = (3, 17), queue.world
    leaves = [Child(queue, *["fail:"] * (n in bad), f"say:{n}") for n in range(20)]
    middles = [Child(queue, "call:c").calls(c=leaves[n : n + 5]) for n in range(0, 20, 5)]
    parent = submit(queue, "call:c", {"c": middles})
    parent.error()
    old = leaves[bad[0]].job()
    assert f"dead retry {parent.id}" in (reason := expect_call_ended(old)), reason
    for n in bad:
        leaves[n].release()
    done = world.call(*command.format(parent=parent.id, child=old.id).split())
    assert done.returncode == 0 or "{child}" in command, done
    expect(parent.result(attempt=None), [str(n) for n in range(20)])
    if "--restart" in command:
        expect({(len(it.ids()), len(set(it.ids()))) for it in leaves}, {(2, 2)})
        expect_call_ended(old)
    else:
        expect([len(it.ids()) for it in leaves], [1 + (n in bad) for n in range(20)])


REPAIRS = [
    "dead retry {parent}",
    "dead retry --all",
    "workflow retry {parent}",
    "dead retry {child} {parent}",
    "dead retry --all --restart",
]


def unique_key_is_held_until_a_grandchild_has_stopped(queue: ClusterQueue) -> None:
    leaf = Child(queue, "ignore:", **PATIENT)
    first = submit(queue, "call:c", {"c": chain(queue, leaf, 1)}, unique="import")
    leaf.job().wait_for_event("hold")
    first.cancel()
    second = queue.submit("say:again", unique="import")
    expect_held(queue, second, starts=0)
    leaf.release()
    expect(second.result(), ["again"])


def child_that_saw_the_cancel_has_no_result(queue: ClusterQueue) -> None:
    parent, child = overdue(queue, "hold", "poll:", "say:half", **PATIENT)
    child.job().wait_for_event("hold", 2)
    expect_held(queue, parent)
    child.release()
    expect_fallback(parent)
    expect(child.job().info()["status"], "cancelled")


def child_that_never_saw_the_cancel_keeps_its_result(queue: ClusterQueue) -> None:
    """A command has seen the cancel once its worker has signalled it."""
    parent, child = overdue(queue, "hold", "ignore:", "say:charged", **PATIENT)
    if queue.is_shell:
        child.job().wait_for_event("sigterm")
    expect_held(queue, parent)
    child.release()
    expect(parent.result(attempt=2), ["timeout" if queue.is_shell else "charged"])
    expect(child.job().info()["status"], "cancelled" if queue.is_shell else "completed")


def timeout_arrives_after_a_grandchild_has_stopped(queue: ClusterQueue) -> None:
    parent, leaf = overdue(queue, "hold", "ignore:", depth=2, **PATIENT)
    expect_held(queue, parent)
    leaf.release()
    expect_fallback(parent)


def child_that_cannot_stop_delays_the_timeout_briefly(queue: ClusterQueue) -> None:
    parent, child = overdue(queue, "hold", "ignore:", kill_after=100, lease=3000)
    expect_fallback(parent)
    child.release()
    expect((queue.submit().result(), child.job().info()["status"]), ([], "cancelled"))


def frozen_worker_delays_the_timeout_by_its_lease(queue: ClusterQueue, lease_s: int) -> None:
    parent, _ = overdue(queue, "hold", "ignore:", lease=lease_s * 1000, **PATIENT)
    queue.worker.freeze()
    frozen = time.monotonic()
    queue.world.worker()
    until("the fallback", parent.steps, lease_s + 40)
    # The worker's last renewal was at most a third of the lease ago.
    assert (seconds := time.monotonic() - frozen) > lease_s / 2, seconds
    expect_fallback(parent)
    queue.worker.thaw()


def stopping_parent_outlasts_a_snapshot_and_a_crash(world: World) -> None:
    world.flags = [*world.flags, *SNAPSHOT_FLAGS]
    queue = ClusterQueue(world, slots=4)
    parent, leaf = overdue(queue, "hold", "ignore:", depth=2, **PATIENT)
    write_snapshot(world)
    world.kill()
    world.start_nodes(1)
    expect_held(queue, parent)
    leaf.release()
    expect_fallback(parent)


def cascades_outlast_their_leaders(world: World, width: int) -> None:
    world.cluster(3)
    queue = ClusterQueue(world, slots=8)
    leaves = [Child(queue, f"say:{n}", **RESILIENT) for n in range(3 * width)]
    lists = [leaves[n : n + width] for n in range(0, len(leaves), width)]
    middles = [Child(queue, "hold:", "call:c", **RESILIENT).calls(c=it) for it in lists]
    parent = submit(queue, "call:c", {"c": middles}, **RESILIENT)
    for middle in middles:
        middle.job().wait_for_event("hold")
    world.raftq("queue", "pause", "tasks")
    for middle in middles:
        middle.release()
        middle.job().suspended()
    parent.cancel()
    kill_leader(world)
    world.raftq("queue", "resume", "tasks")
    until("the cascade ends", lambda: not world.query("list", "--status", "pending"), PATIENCE_S)
    expect_runs(0, *leaves)

    # A paused queue keeps the crashes from interrupting a leaf, which would then run twice.
    with queue.paused():
        parent.retry()
        kill_leader(world)
        world.kill()
        world.start_nodes(1, 2, 3)
    until("the parent ends", lambda: parent.info()["finished_ms"], PATIENCE_S, pause=0.2)
    expect(parent.result(attempt=None), [str(n) for n in range(len(leaves))])
    expect_runs(1, *leaves)


def wide_row(*cases: Callable[[ClusterQueue], None]) -> Callable[[World], None]:
    """Has spare slots, for the cases in which a child holds one."""

    def run(world: World) -> None:
        queue = ClusterQueue(world, slots=4)
        for case in cases:
            case(queue)

    return run


def table(library: str) -> dict[str, Callable[[World], None]]:
    ends: list[Callable] = [
        cancel_reaches_two_levels_and_a_retry_revives_them,
        timeout_cancels_a_waiting_grandchild,
        retry_reopens_an_unhandled_timeout,
        restart_ends_the_old_call,
    ]
    if "testing" in library:
        return {"children/ends": row(*ends)}
    ends = [timeout_cancels_a_queued_child, timeout_cancels_a_child_in_its_backoff, *ends]
    if library in ("python-async", "python-process"):
        return {"slow/children/ends": row(*ends)}
    repairs = [partial(repair, command=it) for it in REPAIRS]
    rows = {
        "children/ends": row(*ends),
        "children/lost-reader": wide_row(retry_reopens_a_call_whose_first_reader_was_lost),
        "children/revivals": wide_row(
            partial(chain_is_cancelled_and_revived, length=12), *repairs
        ),
    }
    stops = [
        unique_key_is_held_until_a_grandchild_has_stopped,
        child_that_never_saw_the_cancel_keeps_its_result,
        timeout_arrives_after_a_grandchild_has_stopped,
    ]
    if library == "http":
        rows["children/stops"] = wide_row(*stops)
    if library in ("python", "node", "shell"):
        frozen = frozen_worker_delays_the_timeout_by_its_lease
        rows |= {
            "children/stops": wide_row(*stops, child_that_saw_the_cancel_has_no_result),
            "children/stuck": wide_row(
                child_that_cannot_stop_delays_the_timeout_briefly, partial(frozen, lease_s=3)
            ),
            "children/stopping-crash": stopping_parent_outlasts_a_snapshot_and_a_crash,
            "children/cascades": partial(cascades_outlast_their_leaders, width=20),
            "slow/children/cascades": partial(cascades_outlast_their_leaders, width=1000),
            "slow/children/chain": row(partial(chain_is_cancelled_and_revived, length=202)),
            "slow/children/frozen": wide_row(partial(frozen, lease_s=30)),
        }
    return rows
