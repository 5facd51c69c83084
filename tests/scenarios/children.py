"""The scenarios of child jobs that concern a library. `child_rules.py` has those of the cluster.

The children are jobs of the task `waits` too, which `waits.py` specifies. `call_tasks.py`,
`tasks.mjs`, `calls.rs`, `waits.sh` and `http_worker.py` implement these further actions:

    call         makes the call LABEL that the file NAME.LABEL.call describes, and produces the
                 values of its children. A failed child and a timeout are not handled.
    rescue       is like `call`, but produces "failed" or "timeout". It writes the id, the status
                 and the error of a failed child to NAME.error.
    call-catch   is to `call` what `catch` is to `need`
    call-inside  does `call` inside the step "outer". The HTTP worker lacks it.
    call-both    does `call` for LABEL and for "other" at the same time. Only libraries have it.
"""

import json
import os
import re
import time
from collections.abc import Callable
from dataclasses import replace

from child_calls import Call, Child, ManualWorker, called_id, change_calls, expect_runs, submit
from repeats import LONG_BACKOFF
from replays import NO_BACKOFF
from wait_queues import SCRIPT, ClusterJob, ClusterQueue
from waits import SHORT_MS, Queue, row
from world import World, expect, until

CHILDREN_MAX = 1000
# Longer than the cluster remembers the id of a purged job.
FORGOTTEN_S = 75


def final_error(parent: ClusterJob, attempt: int) -> str:
    """Returns the error of a parent that has retries, and must not have used one."""
    error = parent.error()
    expect((parent.info()["attempt"], error), (attempt, error))
    return error


def results_return_in_order(queue: Queue) -> None:
    one, slow = Child(queue, "say:é"), Child(queue, "need:go")
    others = [Child(queue, f"say:{n}") for n in range(3)]
    parent = submit(queue, "call:one step:a call:all", {"one": one, "all": [slow, *others]})
    for child in others:
        child.job().result()
    slow.job().suspended()
    slow.job().send("go", "last")
    expect((parent.result(attempt=3), parent.steps()), (["é", "last", "0", "1", "2"], ["a"]))
    expect_runs(1, one, *others)


def three_levels_need_one_slot(queue: Queue) -> None:
    leaves = [Child(queue, f"say:{n}") for n in range(2)]
    middle = Child(queue, "call:c", "say:middle").calls(c=leaves)
    if isinstance(queue, ClusterQueue):
        queue.world.raftq("queue", "limit", "tasks", 1)
    parent = submit(queue, "call:c", {"c": Child(queue, "call:c").calls(c=middle)})
    expect(parent.result(attempt=2), ["0", "1", "middle"])
    if isinstance(queue, ClusterQueue):
        queue.world.raftq("queue", "limit", "tasks", 100)


def retry_keeps_a_result_and_restart_calls_again(queue: Queue) -> None:
    old, new = Child(queue, "say:old"), Child(queue, "say:new")
    parent = submit(queue, "call:c fail:", {"c": old})
    parent.error()
    change_calls(queue, parent, c=new)
    parent.retry()
    expect((final_error(parent, 3) and new.ids()), [])
    parent.release()
    parent.retry()
    expect(parent.result(attempt=4), ["old"])

    parent = submit(queue, "call:c fail:", {"c": [first := Child(queue, "say:old")]})
    parent.error()
    change_calls(queue, parent, c=[new, second := Child(queue, "say:second")])
    parent.release()
    parent.retry(restart=True)
    expect((parent.result(attempt=None), first.job().result()), (["new", "second"], ["old"]))
    expect_runs(1, old, first, new, second)


def failed_child_fails_its_parent_until_it_is_repaired(queue: Queue) -> None:
    child = Child(queue, "fail:", "say:done")
    parent = submit(queue, "call:c", {"c": child}, retries=3)
    for attempt in (2, 3):  # The second time, only the parent was retried.
        error = final_error(parent, attempt)
        assert child.job().id in error and child.job().error() in error, error
        expect_runs(1, child)
        if attempt == 3:
            child.job().release()
            child.job().retry()
        parent.retry()
    expect(parent.result(attempt=None), ["done"])
    expect_runs(2, child)


def handled_failure(queue: Queue, parent: ClusterJob) -> str:
    expect(parent.result(attempt=None), ["failed"])
    return (queue.world.folder / f"{parent.id}.error").read_text()


def failure_has_an_id_a_status_and_an_error(queue: Queue) -> None:
    failing, waiting = Child(queue, "fail:"), Child(queue, "need:go")
    error = handled_failure(queue, submit(queue, "rescue:c", {"c": failing}))
    assert failing.job().id in error and f"failed: {failing.job().error()}" in error, error
    parent = submit(queue, "rescue:c", {"c": waiting})
    waiting.job().suspended()
    waiting.job().cancel()
    error = handled_failure(queue, parent)
    assert waiting.job().id in error and "cancelled:" in error, error


def expired_child_is_a_failure(queue: ClusterQueue) -> None:
    unserved = {"tag" if queue.is_shell else "queue": "unserved"}
    parent = submit(queue, "rescue:c", {"c": Child(queue, ttl=SHORT_MS, **unserved)})
    assert "ttl" in (error := handled_failure(queue, parent)), error


def list_fails_once_all_have_finished(queue: Queue) -> None:
    slow, failing = Child(queue, "need:go"), Child(queue, "fail:", "say:b")
    parent = submit(queue, "call:c", {"c": [slow, failing]}, retries=3)
    failing.job().error()
    slow.job().suspended()
    expect(queue.submit().result(), [])  # A woken parent would have run before this job.
    parent.suspended()
    slow.job().send("go", "a")
    assert failing.job().id in final_error(parent, 2), parent.error()
    failing.job().release()
    failing.job().retry()
    parent.retry()
    expect(parent.result(attempt=None), ["a", "b"])
    expect_runs(2, slow, failing)


def saved_fallback_outlasts_a_repair(queue: Queue) -> None:
    child = Child(queue, "fail:", "say:done")
    parent = submit(queue, "rescue:c step:fallback fail:", {"c": child})
    parent.error()
    child.job().release()
    child.job().retry()
    child.job().result(attempt=2)
    parent.release()
    parent.retry()
    expect((parent.result(attempt=3), parent.steps()), (["failed"], ["fallback"]))


def parent_with_a_failed_fallback(queue: Queue) -> ClusterJob:
    """Its child has completed since, and its fallback would succeed now."""
    child = Child(queue, "fail:", "say:done")
    parent = submit(queue, "rescue:c bill:fallback", {"c": child})
    parent.error()
    child.job().release()
    child.job().retry()
    child.job().result(attempt=2)
    parent.release()
    return parent


def retry_after_a_failed_fallback_keeps_the_branch(queue: Queue) -> None:
    parent = parent_with_a_failed_fallback(queue)
    parent.retry()
    expect((parent.result(attempt=3), parent.steps()), (["failed"], ["fallback"] * 2))


def redo_after_a_failed_fallback_waits_again(queue: ClusterQueue) -> None:
    parent = parent_with_a_failed_fallback(queue)
    queue.world.raftq("dead", "retry", parent.id, "--redo", "c")
    expect((parent.result(attempt=3), parent.steps()), (["done"], ["fallback"] * 2))


def child_may_be_retried_before_its_parent_reads_it(queue: Queue) -> None:
    child = Child(queue, "need:go")
    parent = submit(queue, "call:c", {"c": child})
    child.job().suspended()
    parent.suspended()
    deadline = parent.info().get("held_ms")
    with queue.paused():
        child.job().cancel()
        child.job().retry()
    parent.suspended(2)
    if isinstance(queue, ClusterQueue):
        expect(parent.info()["held_ms"], deadline)
    child.job().send("go", "done")
    expect(parent.result(attempt=3), ["done"])


def child_outlasts_a_timeout_and_a_cancellation(queue: Queue) -> None:
    for is_cancelled in (False, True):
        child, duration = Child(queue, "need:go"), {} if is_cancelled else {"ms": SHORT_MS}
        parent = submit(queue, "call:c", {"c": child}, retries=3, **duration)
        child.job().suspended()
        if is_cancelled:
            parent.cancel()
        else:
            queue.let_pass(SHORT_MS)
            assert child.job().id in final_error(parent, 2), parent.error()
        child.job().send("go", "late")
        child.job().result(attempt=2)
        parent.retry()
        expect(parent.result(attempt=None), ["late"])


def signal_does_not_end_a_call(queue: Queue) -> None:
    child = Child(queue, "need:go")
    parent = submit(queue, "call:c", {"c": child})
    parent.suspended()
    parent.send("c", ["forged"])
    child.job().suspended()
    expect(queue.submit().result(), [])
    parent.suspended()
    child.job().send("go", "real")
    expect(parent.result(attempt=2), ["real"])


def large_result_is_intact_in_a_replay(queue: Queue) -> None:
    parent = submit(queue, "call:c sleep:nap", {"c": Child(queue, "big:1000000")})
    parent.suspended(2)
    parent.send("nap", None)
    expect(parent.result(attempt=3), ["x" * 1_000_000])


def list_of_another_length_is_final(queue: Queue) -> None:
    children, extra = [Child(queue, "need:go"), Child(queue)], Child(queue)
    parent = submit(queue, "call:parts", {"parts": children}, retries=3)
    parent.suspended()
    change_calls(queue, parent, parts=[*children, extra])
    children[0].job().send("go", "a")
    assert "parts" in final_error(parent, 2), parent.error()
    expect_runs(0, extra)


def empty_list_returns_at_once(queue: Queue) -> None:
    expect(submit(queue, "call:c say:end", {"c": []}).result(), ["end"])


def expect_rejected(queue: Queue, action: str, call: Call, **options: object) -> str:
    """Checks that a call fails its job at once, and that the script does not go on."""
    parent = submit(queue, f"{action}:c step:next", {"c": call}, **options or {"retries": 3})
    error = final_error(parent, 1)
    expect((queue.submit().result(), parent.steps()), ([], []))
    expect_runs(0, *call if isinstance(call, list) else [call])
    if isinstance(queue, ClusterQueue):
        expect(len(queue.world.get(f"workflows/{parent.id}")["stages"]), 1)
    return error


def unfit_child_is_final(queue: Queue) -> None:
    earlier = queue.submit().id
    options = [({"unique": "key"}, "unique")]
    options.append(({"after": earlier}, "prerequisite|chain|without then|--after"))
    if queue.world.library.name != "http":  # There, the caller chooses the id.
        options.append(({"id": os.urandom(16).hex()}, r"(\b|_)id\b"))
    for option, reason in options:
        for call in (Child(queue, **option), [Child(queue, **option), Child(queue)]):
            error = expect_rejected(queue, "call", call)
            assert re.search(reason, error), error


def at_most_once_job_cannot_call(queue: Queue) -> None:
    error = expect_rejected(queue, "call", Child(queue), at_most_once=True)
    assert "once" in error.lower(), error


def call_inside_a_step_is_final(queue: Queue) -> None:
    assert "step" in expect_rejected(queue, "call-inside", Child(queue))


def concurrent_calls_are_final(queue: Queue) -> None:
    children = {"c": Child(queue), "other": Child(queue)}
    error = final_error(submit(queue, "call-both:c", children, retries=3), 1)
    assert "other" in error, error
    expect(queue.submit().result(), [])
    assert not all(it.ids() for it in children.values()), "both children were submitted"


def oversized_list_is_final(queue: Queue) -> None:
    error = expect_rejected(queue, "call", [Child(queue)] * (CHILDREN_MAX + 1))
    assert "1000" in error.replace(",", ""), error
    error = expect_rejected(queue, "call", [Child(queue, "say:" + "x" * 30_000)] * 71)
    assert "bytes" in error or "MiB" in error, error


def child_cannot_join_its_parents_ordered_group(queue: ClusterQueue) -> None:
    queue.world.raftq("queue", "limit", "tasks", 1, "--per-group", "--ordered")
    for group, wrap in [("a", lambda it: it), ("b", lambda it: [it])]:
        call = wrap(Child(queue, group=group))
        assert "ordered" in expect_rejected(queue, "call", call, group=group, retries=3)
    parent = submit(queue, "call:c", {"c": Child(queue, "say:a", group="other")}, group="c")
    expect(parent.result(attempt=2), ["a"])


def child_that_ends_before_the_attempt_wakes_its_parent(queue: ClusterQueue) -> None:
    second = queue.world.worker(slots=1)
    child = Child(queue, "hold:", "say:b")
    parent = submit(queue, "call-catch:c", {"c": child})
    parent.wait_for_event("hold")
    child.job().release()
    child.job().result()
    parent.release()
    expect((parent.result(attempt=2), parent.steps()), (["b"], []))
    second.stop()


def parent_before_its_submit(queue: ClusterQueue, call: Call) -> ClusterJob:
    """Returns a parent that has saved the id of its child, whose queue was draining."""
    with queue.paused():
        parent = submit(queue, "call:c step:next", {"c": call}, retries=1, **NO_BACKOFF)
        queue.world.raftq("queue", "drain", "drained")
    error = final_error(parent, 2)
    assert "drain" in error + parent.logs() + "".join(queue.world.log_tails("*.error")), error
    expect(parent.steps(), [])
    queue.world.raftq("queue", "resume", "drained")
    return parent


def submit_as_lost_attempt(queue: ClusterQueue, parent: ClusterJob, call: Call, **options) -> None:
    """Submits what an attempt of a pending parent would have, before it died."""

    def job(child: Child) -> dict[str, object]:
        name, actions, ms = child.argument.values()
        if queue.is_shell:
            return {"queue": "tasks", "command": ["bash", str(SCRIPT), name, str(ms), *actions]}
        return {"queue": "tasks", "meta": {"task": "waits"}, "payload": json.dumps(child.argument)}

    link = {"id": called_id(parent), "parent": parent.id}
    if isinstance(call, list):
        response = queue.world.post("jobs:batch", {"jobs": list(map(job, call)), "array": link})
    else:
        response = queue.world.post("jobs", job(call) | link | options)
    assert "code" not in response, response


def retry_of_a_rejected_submit_uses_the_same_id(queue: ClusterQueue) -> None:
    parent = parent_before_its_submit(queue, Child(queue, queue="drained"))
    id, child = called_id(parent), Child(queue, "say:new")
    change_calls(queue, parent, c=child)
    parent.retry()
    expect((parent.result(attempt=None), child.ids()), (["new"], [id]))


def crash_after_the_submit_keeps_the_first_child(queue: ClusterQueue) -> None:
    for wrap in (lambda it: it, lambda it: [it]):
        parent = parent_before_its_submit(queue, wrap(Child(queue, queue="drained")))
        old, new = Child(queue, "say:old"), Child(queue, "say:new")
        change_calls(queue, parent, c=wrap(new))
        with queue.paused():
            parent.retry()
            submit_as_lost_attempt(queue, parent, wrap(old))
        expect(parent.result(attempt=None), ["old"])
        expect_runs(1, old)
        expect_runs(0, new)


def retention_keeps_a_child_whose_wait_has_not_begun(queue: ClusterQueue) -> None:
    world, started = queue.world, []
    world.raftq("cluster", "limits", "--finished-keep", 1)
    world.raftq("queue", "drain", "drained")
    for wrap in (lambda it: it, lambda it: [it]):
        call, child = wrap(Child(queue, queue="drained")), Child(queue, "say:a")
        parent = submit(queue, "call:c", {"c": call}, retries=1, **LONG_BACKOFF)
        parent.wait_for("the backoff", lambda it: it["attempt"] == 2)
        change_calls(queue, parent, c=wrap(child))
        submit_as_lost_attempt(queue, parent, wrap(child))
        child.job().result()
        started.append((parent, child))
    for _ in range(FORGOTTEN_S // 5):
        queue.submit()
        time.sleep(5)
    for parent, child in started:
        world.raftq("run-now", parent.id)
        expect(parent.result(attempt=2), ["a"])
        expect_runs(1, child)


def full_cluster_fails_the_attempt(queue: ClusterQueue) -> None:
    world, child = queue.world, Child(queue, "say:a")
    world.raftq("cluster", "limits", "--resident-max", "1MiB")
    filler = {"jobs": [{"queue": "unserved", "payload": ""}] * 500}
    world.raftq("queue", "pause", "unserved")
    with queue.paused():
        parent = submit(queue, "call:c", {"c": child}, retries=1, **NO_BACKOFF)
        until("the cluster is full", lambda: "EXHAUSTED" in str(world.post("jobs:batch", filler)))
    error = final_error(parent, 2) + world.log_tails("*.error")
    assert "resident" in error, error
    id = called_id(parent)
    world.raftq("cluster", "limits", "--resident-max", "1GiB")
    parent.retry()
    expect((parent.result(attempt=None), child.ids()), (["a"], [id]))


def worker_token_cannot_call(world: World) -> None:
    world.cluster()
    token = world.raftq("token", "add", "worker", "--role", "worker", "--commands")
    world.library = replace(world.library, env=world.library.env | {"RAFTQ_TOKEN": token})
    queue = ClusterQueue(world)
    child = Child(queue)
    options = {"env": f"RAFTQ_TOKEN={token}"} if queue.is_shell else {}
    parent = submit(queue, "call:c step:next", {"c": child}, **options)
    error = parent.error() + world.log_tails("*.error")
    assert "role submitter" in error, error
    expect((queue.submit().result(), parent.steps(), child.ids()), ([], [], []))


def purge(world: World, id: str) -> None:
    response = world.post("jobs:purge", {"ids": [id]})
    assert "code" not in json.dumps(response), response


def purged_child_runs_again_only_after_a_restart(queue: ClusterQueue) -> None:
    for was_read in (False, True):
        child = Child(queue, "need:go")
        parent = submit(queue, "call:c fail:", {"c": child})
        child.job().suspended()
        if not was_read:
            parent.cancel()
        child.job().send("go", "a")
        child.job().result(attempt=2)
        parent.finished()
        purge(queue.world, child.job().id)
        parent.release()
        for _ in range(2):
            parent.retry()
            assert "--restart" in parent.error(), parent.error()
        expect_runs(2, child)
        change_calls(queue, parent, c=Child(queue, "say:new"))
        parent.retry(restart=True)
        expect(parent.result(attempt=None), ["new"])


def truncated_result_is_final(queue: ClusterQueue) -> None:
    child = Child(queue, "big:2000", queue="manual", keep_output=1024)
    parent = submit(queue, "call:c step:next", {"c": child}, retries=3)
    if not queue.is_shell:  # A library would fail the child instead of truncating its result.
        parent.suspended()
        worker = ManualWorker(queue.world, "manual")
        # The end of this output is valid JSON.
        worker.report(worker.reserve(), output=" " * (1 << 20) + '["a"]')
    assert called_id(parent) in final_error(parent, 2), parent.error()
    expect(parent.steps(), [])


def usage_error_kills_the_script(queue: ClusterQueue) -> None:
    # An empty input is an error, as for `submit`, because its producer has often failed.
    for call in (Child(queue, no_such_option=1), Child(queue, retries="many"), []):
        parent = submit(queue, "call:c step:next", {"c": call})
        assert "killed" in parent.error(), parent.error()
        expect(parent.events(), ["start"])


def cases(library: str) -> dict[str, list[Callable]]:
    calls: list[Callable] = [
        results_return_in_order,
        three_levels_need_one_slot,
        signal_does_not_end_a_call,
        large_result_is_intact_in_a_replay,
        child_outlasts_a_timeout_and_a_cancellation,
        failure_has_an_id_a_status_and_an_error,
    ]
    repairs: list[Callable] = [
        retry_keeps_a_result_and_restart_calls_again,
        failed_child_fails_its_parent_until_it_is_repaired,
        list_fails_once_all_have_finished,
        saved_fallback_outlasts_a_repair,
        retry_after_a_failed_fallback_keeps_the_branch,
        child_may_be_retried_before_its_parent_reads_it,
    ]
    misuse: list[Callable] = [unfit_child_is_final, at_most_once_job_cannot_call]
    misuse.append(oversized_list_is_final)
    crashes: list[Callable] = []
    if library != "http":  # These are checks of a library.
        misuse += [list_of_another_length_is_final, call_inside_a_step_is_final]
    if library not in ("http", "shell"):
        misuse += [concurrent_calls_are_final, empty_list_returns_at_once]
    if library == "shell":
        misuse.append(usage_error_kills_the_script)
    if "testing" not in library:
        calls += [expired_child_is_a_failure, child_that_ends_before_the_attempt_wakes_its_parent]
        repairs.append(redo_after_a_failed_fallback_waits_again)
        misuse += [truncated_result_is_final] * (library != "http")
        misuse.append(child_cannot_join_its_parents_ordered_group)
        crashes += [
            retry_of_a_rejected_submit_uses_the_same_id,
            crash_after_the_submit_keeps_the_first_child,
            purged_child_runs_again_only_after_a_restart,
        ]
    return {"calls": calls, "repairs": repairs, "misuse": misuse, "crashes": crashes}


def table(library: str) -> dict[str, Callable[[World], None]]:
    tier = "slow/" if library in ("python-async", "python-process") else ""
    rows = {f"{tier}children/{name}": row(*it) for name, it in cases(library).items() if it}
    if "testing" not in library:
        rows["slow/children/retention"] = row(retention_keeps_a_child_whose_wait_has_not_begun)
    if "testing" not in library and library != "http":
        rows["slow/children/full"] = row(full_cluster_fails_the_attempt)
        rows[f"{tier}children/worker-token"] = worker_token_cannot_call
    return rows
