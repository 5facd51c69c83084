"""The scenarios of child jobs that concern only the cluster, and so run with one worker."""

import json
import os
import time
from collections.abc import Callable
from typing import Any

from child_calls import Child, ManualWorker, called_id, change_calls, expect_runs, submit
from children import FORGOTTEN_S, parent_with_a_partial_call, purge
from replays import NO_BACKOFF
from wait_queues import LONG_MS, ClusterJob, ClusterQueue
from waits import SHORT_MS, row
from world import World, expect, until

DENIED = "PERMISSION_DENIED"


def workflow_retry_repairs_all_levels(queue: ClusterQueue) -> None:
    good, leaf = Child(queue, "say:a"), Child(queue, "fail:", "say:b")
    parent = submit(queue, "call:c", {"c": [good, Child(queue, "call:c").calls(c=leaf)]})
    parent.error()
    leaf.job().release()
    queue.world.raftq("workflow", "retry", good.job().id)
    expect(parent.result(attempt=None), ["a", "b"])
    expect_runs(1, good)
    expect_runs(2, leaf)


def repair_skips_a_child_whose_call_has_ended(queue: ClusterQueue) -> None:
    world = queue.world
    for actions in ["rescue:c", "rescue:c step:fallback fail:", "rescue:c need:go", "call:c"]:
        leaf = Child(queue, "fail:")
        middle = Child(queue, "call:c").calls(c=[leaf])
        parent = submit(queue, actions, {"c": middle})
        parent.suspended(2) if "need" in actions else parent.finished()
        if actions == "call:c":
            change_calls(queue, parent, c=Child(queue, "need:go"))
            parent.retry(restart=True)
            parent.wait_for("the new call", lambda it: it.get("held_ms"))
        leaf.job().release()
        for command in (["workflow", "retry", leaf.job().id], ["dead", "retry", "--all"]):
            notice = world.call(*command).stderr
            assert f"skipped job {middle.job().id}" in notice, notice
        assert leaf.job().id in world.post(f"workflows/{parent.id}:retry", {})["ended_children"]
        expect(queue.submit().result(), [])
        expect([it.job().info()["status"] for it in (middle, leaf)], ["failed"] * 2)
        expect_runs(1, leaf)


def repair_skips_a_handled_child_unless_it_is_redone(queue: ClusterQueue) -> None:
    for flags, result in [([], "failed"), (["--redo", "c"], "done")]:
        child = Child(queue, "fail:", "say:done")
        parent = submit(queue, "rescue:c bill:fallback", {"c": child})
        parent.error()
        parent.release()
        child.job().release()
        notice = queue.world.call("workflow", "retry", parent.id, *flags).stderr
        assert (f"skipped job {child.job().id}" in notice) != bool(flags), notice
        expect(parent.result(attempt=None), [result])
        expect(child.job().info()["status"], "completed" if flags else "failed")


def workflow_cancel_reaches_all_descendants(queue: ClusterQueue) -> None:
    leaves = [Child(queue, "need:go") for _ in range(2)]
    middle = Child(queue, "call:c").calls(c=leaves)
    parent = submit(queue, "call:c", {"c": middle})
    jobs = [parent, *(it.job() for it in [middle, *leaves])]
    for job in jobs:
        job.suspended()
    queue.world.raftq("workflow", "cancel", parent.id)
    expect([job.info()["status"] for job in jobs], ["cancelled"] * 4)
    late = queue.world.post("jobs", {"payload": "", "parent": middle.job().id})
    expect(late["code"], "FAILED_PRECONDITION")


def longer_cycle_is_named_and_ends_at_the_timeout(queue: ClusterQueue) -> None:
    queue.world.raftq("queue", "limit", "tasks", 1, "--per-group", "--ordered")

    def start_cycle(group: str, ms: int) -> tuple[ClusterJob, Child]:
        middle = Child(queue, "call:c").calls(c=Child(queue, "say:a", group=group))
        return submit(queue, "rescue:c", {"c": middle}, group=group, ms=ms), middle

    parent, middle = start_cycle("long", LONG_MS)
    middle.job().suspended()
    why = queue.world.raftq("why", parent.id)
    assert "its child" in why and "ordered group" in why and called_id(middle.job()) in why, why
    parent, middle = start_cycle("short", SHORT_MS)
    expect(parent.result(attempt=2), ["timeout"])
    expect(queue.unknown_job(called_id(parent)).info()["status"], "cancelled")


def views_link_both_ways(queue: ClusterQueue) -> None:
    world = queue.world
    for wrap in (lambda it: it, lambda it: [it]):
        child = Child(queue, "need:go")
        parent = submit(queue, "call:c", {"c": wrap(child)})
        child.job().suspended()
        parent.suspended()
        for start, end in [(parent.id, called_id(parent)), (child.job().id, parent.id)]:
            for command in ("why", "show"):
                assert end in (text := world.raftq(command, start)), text
            assert end in world.fetch(f"/jobs/{start}")
        forms = [">Yes<" in world.fetch(f"/jobs/{it.id}") for it in (parent, child.job())]
        expect(forms, [False, True])
        waiting = ["list", "--status", "waiting"]
        expect({it["id"] for it in world.query(*waiting)}, {parent.id, child.job().id})
        expect(world.query(*waiting, "--signal", "c"), [])
        metrics = world.fetch("/metrics").splitlines()
        for kind in ("child", "signal"):
            assert f'raftq_jobs_waiting{{kind="{kind}"}} 1' in metrics
        child.job().send("go", "a")
        parent.result(attempt=2)


def woken_parent_has_all_its_retries(queue: ClusterQueue) -> None:
    child = Child(queue, "need:go")
    parent = submit(queue, "trip:1 trip:3 call:c", {"c": child}, retries=1, **NO_BACKOFF)
    parent.wait_for("the call", lambda it: it["attempt"] == 3)
    child.job().send("go", "a")
    expect(parent.result(attempt=4), ["a"])


def only_the_awaited_child_wakes_its_parent(queue: ClusterQueue) -> None:
    child = Child(queue, "need:go")
    parent = submit(queue, "call:c", {"c": child})
    parent.suspended()
    stray = queue.world.post("jobs", {"queue": "unserved", "payload": "", "parent": parent.id})
    queue.world.raftq("cancel", stray["id"])
    expect(queue.submit().result(), [])
    parent.suspended()
    child.job().send("go", "a")
    expect(parent.result(attempt=2), ["a"])


def parent_wakes_only_once_its_child_has_stopped(queue: ClusterQueue) -> None:
    worker = ManualWorker(queue.world, "stopping")
    parent = submit(queue, "rescue:c", {"c": Child(queue, queue="stopping")})
    child = worker.reserve()
    parent.suspended()
    queue.world.raftq("cancel", child["id"])
    expect(queue.submit().result(), [])
    parent.suspended()
    worker.report(child, error="stopped")
    expect(parent.result(attempt=2), ["failed"])


def child_cannot_be_purged_before_the_wait(queue: ClusterQueue) -> None:
    child = Child(queue)
    parent, id = parent_with_a_partial_call(queue, child, child)
    queue.world.raftq("cancel", id)
    [refusal] = queue.world.post("jobs:purge", {"ids": [id]})["jobs"]
    assert "until its parent has finished" in refusal["error"], refusal
    parent.release()
    assert id in parent.error() and "cancelled" in parent.error(), parent.error()
    expect_runs(0, child)


def retention_keeps_the_children_that_a_parent_needs(queue: ClusterQueue) -> None:
    world, worker = queue.world, ManualWorker(queue.world, "brief")
    world.raftq("queue", "retain", "brief", "--count", 1)

    def start(actions: str) -> tuple[ClusterJob, str]:
        parent = submit(queue, actions, {"c": [Child(queue, queue="brief")]})
        parent.suspended()
        worker.report(child := worker.reserve(), output='["a"]')
        parent.wait_for_event("finally", 2)
        return parent, child["id"]

    def is_purged(id: str) -> bool:
        world.post("jobs", {"queue": "brief", "payload": ""})
        worker.report(worker.reserve(), output="")
        return "NOT_FOUND" in world.fetch(f"/api/v1/jobs/{id}")

    (waiting, _), (failed, _) = start("call:c sleep:nap"), start("call:c fail:")
    (cancelled, _), (deleted, child) = start("call:c sleep:nap"), start("call:c fail:")
    cancelled.cancel()
    deleted.error()
    purge(world, deleted.id)
    until("retention purges the child", lambda: is_purged(child))
    failed.release()
    for parent in (failed, cancelled):
        parent.retry()
    for parent in (waiting, cancelled):
        parent.send("nap", None)
    expect([it.result(attempt=None) for it in (waiting, failed, cancelled)], [["a"]] * 3)


def wait_for(world: World, job: dict[str, Any], name: str, child: str, token: str = "") -> dict:
    wait = {"fence": job["fence"], "name": name, "timeout_ms": LONG_MS, "child": child}
    return world.post(f"jobs/{job['id']}:wait-for", wait, token)


def wait_reads_only_its_own_child(queue: ClusterQueue) -> None:
    world, child = queue.world, Child(queue, "fail:")
    other = submit(queue, "call:c", {"c": child})
    other.error()
    worker = ManualWorker(world, "curious")
    world.post("jobs", {"queue": "curious", "payload": ""})
    job = worker.reserve()
    for name, id in enumerate([other.id, child.job().id, job["id"], os.urandom(16).hex()]):
        state = wait_for(world, job, str(name), id)
        expect((state["child_status"], state.get("child_error") or ""), ("purged", ""))
    stranger = world.raftq("token", "add", "stranger", "--role", "worker")
    assert "code" in wait_for(world, job, "stolen", other.id, stranger)
    expect(len(world.get(f"jobs/{job['id']}/checkpoints")["signals"]), 4)


def link_does_not_pass_to_a_reused_id(queue: ClusterQueue) -> None:
    world, child = queue.world, Child(queue, "fail:")
    old = submit(queue, "call:c", {"c": child})
    old.error()
    purge(world, old.id)
    time.sleep(FORGOTTEN_S)
    worker, reuse = ManualWorker(world, "reused"), {"id": old.id, "queue": "reused", "payload": ""}
    expect(world.post("jobs", reuse)["id"], old.id)
    expect(wait_for(world, worker.reserve(), "c", child.job().id)["child_status"], "purged")
    expect(len(world.get(f"workflows/{old.id}")["stages"]), 1)


def only_an_array_has_a_parent(queue: ClusterQueue) -> None:
    parent = queue.submit("need:go")
    job, link = {"queue": "unserved", "payload": ""}, {"parent": parent.id}
    for option in [link, {"after": [parent.id]}, {"unique": "key"}]:
        array = {"id": os.urandom(16).hex(), **link}
        response = queue.world.post("jobs:batch", {"jobs": [job, job | option], "array": array})
        expect((response.get("code"), option), ("INVALID_ARGUMENT", option))
    expect(len(queue.world.get(f"workflows/{parent.id}")["stages"]), 1)


def link_needs_the_right_to_change_the_parent(queue: ClusterQueue) -> None:
    world = queue.world
    world.raftq("auth", "owners", "on")
    tokens = {
        name: world.raftq("token", "add", name, *flags.split())
        for name, flags in {
            "alice": "--commands",
            "bob": "--commands",
            "app": "--role submitter",
            "worker": "--role worker",
            "limited": "--queue other",
        }.items()
    }
    command = world.post("jobs", {"queue": "unserved", "command": ["true"]}, tokens["alice"])["id"]
    task = world.post("jobs", {"queue": "unserved", "payload": ""})["id"]
    for name, parent, code in [
        ("worker", task, DENIED),
        ("limited", task, "NOT_FOUND"),
        ("app", command, DENIED),
        ("bob", command, DENIED),
        ("app", task, None),
        ("alice", command, None),
    ]:
        job = {"queue": "other", "payload": ""}
        link = {"id": os.urandom(16).hex(), "parent": parent}
        responses = [
            world.post("jobs", job | {"parent": parent}, tokens[name]),
            world.post("jobs:batch", {"jobs": [job], "array": link}, tokens[name]),
        ]
        expect((name, [it.get("code") for it in responses]), (name, [code] * 2))


def views_hide_a_link_from_a_limited_token(queue: ClusterQueue) -> None:
    world = queue.world
    parent = submit(queue, "call:c", {"c": Child(queue, queue="secret")})
    parent.suspended()
    child, leaks = called_id(parent), []
    for name, own, other in [("tasks", parent.id, child), ("secret", child, parent.id)]:
        env = {"RAFTQ_TOKEN": (token := world.raftq("token", "add", name, "--queue", name))}
        for words in [["why"], ["show"], ["--json", "why"], ["--json", "show"]]:
            leaks += [(name, words)] * (other in world.cli(*words, own, env=env))
        paths = [f"/{own}{view}" for view in ("", "/why", "/checkpoints")]
        for path in [*paths, f"?queue={name}", f"?queue={name}&status=waiting"]:
            text = world.fetch(f"/api/v1/jobs{path}", token=token)
            assert "code" not in json.loads(text), text
            leaks += [(name, path)] * (other in text)
    expect(leaks, [])


ROWS = {
    "children/workflows": row(
        views_link_both_ways,
        workflow_retry_repairs_all_levels,
        repair_skips_a_child_whose_call_has_ended,
        repair_skips_a_handled_child_unless_it_is_redone,
        workflow_cancel_reaches_all_descendants,
        longer_cycle_is_named_and_ends_at_the_timeout,
    ),
    "children/rules": row(
        woken_parent_has_all_its_retries,
        only_the_awaited_child_wakes_its_parent,
        parent_wakes_only_once_its_child_has_stopped,
        child_cannot_be_purged_before_the_wait,
        retention_keeps_the_children_that_a_parent_needs,
        only_an_array_has_a_parent,
        wait_reads_only_its_own_child,
        link_needs_the_right_to_change_the_parent,
        views_hide_a_link_from_a_limited_token,
    ),
    "slow/children/reused-id": row(link_does_not_pass_to_a_reused_id),
}


def table(library: str) -> dict[str, Callable[[World], None]]:
    return ROWS if library == "http" else {}
