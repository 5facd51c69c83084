"""The scenarios of child jobs that concern a library. `child_rules.py` has those of the cluster.

`child_ends.py` covers cancels and timeouts, and `child_limits.py` drains and full clusters.

The children are jobs of the task `waits` too, which `waits.py` specifies. `call_tasks.py`,
`tasks.mjs`, `calls.rs`, `waits.sh` and `http_worker.py` implement these further actions:

    call         makes the call LABEL that the file NAME.LABEL.call describes, and produces the
                 values of its children. A failed child and a timeout are not handled.
    rescue       is like `call`, but produces "failed" or "timeout". It writes the id, the status
                 and the error of a failed child to NAME.error.
    call-catch   is to `call` what `catch` is to `need`
    call-inside  does `call` inside the step "outer". The HTTP worker lacks it.
    call-both    does `call` for LABEL and for "other" at the same time. Only libraries have it.
    settle       is like `call` for a list, but produces the status of a child that has not
                 completed. Scripts lack it.

Rust lacks these:

    measure      is like `call`, but produces only the total length of the values
    ignore       is like `hold`, but never learns of a cancel. A script only records `sigterm`.
    poll         records `hold`, waits for a cancel, and then does `ignore`. The HTTP worker lacks
                 it.
"""

import json
import os
import re
import shlex
import time
from collections.abc import Callable
from dataclasses import replace

from child_calls import (
    Call,
    Child,
    ManualWorker,
    called_id,
    chain,
    change_calls,
    expect_call_ended,
    expect_runs,
    submit,
    unserved,
)
from repeats import LONG_BACKOFF
from replays import NO_BACKOFF
from wait_queues import SCRIPT, ClusterJob, ClusterQueue
from waits import SHORT_MS, Queue, row
from world import World, expect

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
    parent.retry()
    final_error(parent, 3)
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
    for runs in (1, 2):
        error = final_error(parent, 2) if runs == 1 else parent.error()
        assert child.job().id in error and child.job().error() in error, error
        expect_runs(runs, child)
        if runs == 2:
            child.release()
        parent.retry()
    expect(parent.result(attempt=None), ["done"])
    expect_runs(3, child)


def error_ends_with_the_innermost_cause(queue: Queue) -> None:
    leaf = Child(queue, "fail:")
    error = submit(queue, "call:c", {"c": chain(queue, [leaf], 5)}).error()
    assert leaf.job().id in error and error.endswith(leaf.job().error()), error


def settled_call_has_every_outcome(queue: Queue) -> None:
    failing, waiting = Child(queue, "fail:", "say:b"), Child(queue, "need:go")
    children = [Child(queue, "say:a"), failing, waiting, Child(queue, "say:d")]
    parent = submit(queue, "settle:c step:next fail:", {"c": children})
    waiting.job().suspended()
    waiting.job().cancel()
    parent.error()
    failing.release()
    parent.release()
    parent.retry()
    expect(parent.result(attempt=3), ["a", "failed", "cancelled", "d"])
    expect_runs(1, *children)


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
    parent = submit(queue, "rescue:c", {"c": Child(queue, ttl=SHORT_MS, **unserved(queue))})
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
    failing.release()
    parent.retry()
    expect(parent.result(attempt=None), ["a", "b"])
    expect_runs(2, slow, failing)


def saved_fallback_outlasts_a_repair(queue: Queue) -> None:
    child = Child(queue, "fail:", "say:done")
    parent = submit(queue, "rescue:c step:fallback fail:", {"c": child})
    parent.error()
    child.release()
    expect_call_ended(child.job())
    parent.release()
    parent.retry()
    expect((parent.result(attempt=3), parent.steps()), (["failed"], ["fallback"]))
    expect_runs(1, child)


def parent_with_a_failed_fallback(queue: Queue) -> tuple[ClusterJob, Child]:
    """Its child and its fallback would succeed now."""
    child = Child(queue, "fail:", "say:done")
    parent = submit(queue, "rescue:c bill:fallback", {"c": child})
    parent.error()
    child.release()
    parent.release()
    return parent, child


def retry_after_a_failed_fallback_keeps_the_branch(queue: Queue) -> None:
    parent, child = parent_with_a_failed_fallback(queue)
    parent.retry()
    expect((parent.result(attempt=3), parent.steps()), (["failed"], ["fallback"] * 2))
    expect_runs(1, child)


def refusal_prints_the_redo_that_reopens_a_handled_call(queue: ClusterQueue) -> None:
    parent, child = parent_with_a_failed_fallback(queue)
    advice = re.search(r"`raftq (.*? --redo .*?)`", reason := expect_call_ended(child.job()))
    assert advice, reason
    queue.world.raftq(*shlex.split(advice[1]))
    expect((parent.result(attempt=None), parent.steps()), (["done"], ["fallback"] * 2))
    expect_runs(2, child)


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


def results_follow_a_list_that_changes_its_order(queue: Queue) -> None:
    """A script compares only its words, and keeps the first order."""
    slow, twin = Child(queue, "need:go"), Child(queue, "say:b")
    children = [slow, twin, Child(queue, "say:c"), twin]
    parent = submit(queue, "call:c sleep:one sleep:two", {"c": children})
    slow.job().suspended()
    parent.suspended()
    change_calls(queue, parent, c=children[::-1])
    slow.job().send("go", "a")
    parent.suspended(2)
    change_calls(queue, parent, c=children[2:] + children[:2])
    parent.send("one", None)
    parent.suspended(3)
    parent.send("two", None)
    is_shell = queue.world.library.name == "shell"
    expect(parent.result(attempt=4), list("abcb" if is_shell else "cbab"))


def replay_with(queue: Queue, change: Callable[[Child, Child, Child], tuple[Call, Call]]) -> str:
    """`change` returns the first call and its replay. Returns the parent's error."""
    slow, extra = Child(queue, "need:go"), Child(queue, "say:extra")
    first, second = change(slow, Child(queue, "say:b"), extra)
    parent = submit(queue, "call:parts step:next", {"parts": first}, retries=3)
    slow.job().suspended()
    parent.suspended()
    change_calls(queue, parent, parts=second)
    slow.job().send("go", "a")
    assert "parts" in (error := final_error(parent, 2)), error
    expect((parent.steps(), extra.ids()), ([], []))
    return error


def replay_with_another_child_is_final(queue: Queue) -> None:
    replay_with(queue, lambda a, _, extra: (a, extra))
    replay_with(queue, lambda a, _, extra: (a, [a]))


def replay_with_another_list_is_final(queue: Queue) -> None:
    replay_with(queue, lambda a, b, extra: ([a, b], [a, b, extra]))
    replay_with(queue, lambda a, b, _: ([a, b, b], [a, a, b]))
    error = replay_with(queue, lambda a, b, extra: ([a, *[b] * 7], [a, *[b] * 6, extra]))
    assert re.search(r"\b7\b", error), error


def replay_of_a_script_ignores_its_input(queue: ClusterQueue) -> None:
    folder = queue.world.folder
    for name, source in [("piped", "ls in | {call} -"), ("listed", "ls in >list; {call} list")]:
        for path in ("in", "out"):
            (folder / name / path).mkdir(parents=True)
        for file in "ab":
            (folder / name / "in" / file).touch()
        call = '"$0" call parts --within 1h --chdir . --each-line'
        script = f"set -o pipefail; {source.format(call=call)} -- mv -v in/{{line}} out/"
        command = ["bash", "-c", script, queue.world.binary]
        id = queue.world.raftq("submit", "--chdir", folder / name, "--", *command)
        info = queue.unknown_job(id).finished()
        expect((info["error"], re.findall(r"out/(\w)", info["stdout"])), (None, ["a", "b"]))


def refusal_is_the_error_of_a_bare_call(queue: ClusterQueue) -> None:
    call = [queue.world.binary, "call", "c", "--within", "1h", "--unique", "key", "--", "true"]
    error = queue.unknown_job(queue.world.raftq("submit", "--", *call)).error()
    assert "unique" in error, error


def waiting_parent_shows_the_progress_of_its_children(queue: ClusterQueue) -> None:
    children = [Child(queue, "need:go") for _ in range(4)]
    parent = submit(queue, "call:c", {"c": children})
    for done, child in enumerate(children):
        parent.wait_for(
            f"the parent shows {done} of 4",
            lambda it, done=done: (it.get("progress") or {}).get("percent") == 25 * done,
        )
        child.job().send("go", "a")
    expect(parent.result(attempt=2), ["a"] * 4)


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
    remedies = {"python": "unique=None", "node": "unique: null"}
    options = [({"unique": "key"}, remedies.get(queue.world.library.name, "unique"))]
    options.append(({"after": earlier}, "prerequisite|chain|without then|after"))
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


def parent_with_a_partial_call(
    queue: ClusterQueue, call: Call, submitted: Call | None, **options: object
) -> tuple[ClusterJob, str]:
    """Starts a call with separate requests, as 0.8.0 does. Returns the parent and the child's id.

    The parent holds. Once it is released, its attempt fails, and the next one makes `call`.
    """
    world, id = queue.world, os.urandom(16).hex()
    parent = submit(queue, "hold: trip:1 call:c", {"c": call}, retries=1, **options or NO_BACKOFF)
    parent.wait_for_event("hold")
    value = {"child": id} | ({"count": len(call)} if isinstance(call, list) else {})
    step = {"fence": parent.info()["fence"], "name": "c", "value": json.dumps(value)}
    responses = [world.post(f"jobs/{parent.id}:save-step", step)]

    def job(child: Child) -> dict[str, object]:
        name, actions, ms = child.argument.values()
        if queue.is_shell:
            return {"queue": "tasks", "command": ["bash", str(SCRIPT), name, str(ms), *actions]}
        return {"queue": "tasks", "meta": {"task": "waits"}, "payload": json.dumps(child.argument)}

    link = {"id": id, "parent": parent.id}
    if isinstance(submitted, list):
        array = {"jobs": list(map(job, submitted)), "array": link}
        responses.append(world.post("jobs:batch", array))
    elif submitted:
        responses.append(world.post("jobs", job(submitted) | link))
    assert not any("code" in it for it in responses), responses
    return parent, id


def call_follows_a_saved_id_without_a_child(queue: ClusterQueue) -> None:
    parent, _ = parent_with_a_partial_call(queue, child := Child(queue, "say:new"), None)
    parent.release()
    expect((parent.result(attempt=None), child.ids()), (["new"], [called_id(parent)]))


def call_adopts_a_submitted_child(queue: ClusterQueue) -> None:
    for wrap in (lambda it: it, lambda it: [it]):
        old, new = Child(queue, "say:old"), Child(queue, "say:new")
        parent, _ = parent_with_a_partial_call(queue, wrap(new), wrap(old))
        parent.release()
        expect(parent.result(attempt=None), ["old"])
        expect_runs(1, old)
        expect_runs(0, new)


def retention_keeps_a_child_whose_wait_has_not_begun(queue: ClusterQueue) -> None:
    world, started = queue.world, []
    world.raftq("cluster", "limits", "--finished-keep", 1)
    for wrap in (lambda it: it, lambda it: [it]):
        call = wrap(child := Child(queue, "say:a"))
        parent, _ = parent_with_a_partial_call(queue, call, call, **LONG_BACKOFF)
        parent.release()
        child.job().result()
        started.append((parent, child))
    for _ in range(FORGOTTEN_S // 5):
        queue.submit()
        time.sleep(5)
    for parent, child in started:
        world.raftq("run-now", parent.id)
        expect(parent.result(attempt=2), ["a"])
        expect_runs(1, child)


def worker_token_can_call(world: World) -> None:
    world.cluster()
    token = world.raftq("token", "add", "worker", "--role", "worker", "--commands")
    world.library = replace(world.library, env=world.library.env | {"RAFTQ_TOKEN": token})
    queue = ClusterQueue(world)
    # Without the token, a script would act as the node's user.
    env = {"env": f"RAFTQ_TOKEN={token}"} if queue.is_shell else {}
    middle = Child(queue, "call:c", **env).calls(c=[Child(queue, "say:a")])
    expect(submit(queue, "call:c", {"c": middle}, **env).result(attempt=2), ["a"])


def child_belongs_to_the_owner_of_its_parent(world: World) -> None:
    world.cluster()
    world.raftq("auth", "owners", "on")
    alice = {"RAFTQ_TOKEN": world.raftq("token", "add", "alice", "--commands")}
    queue = ClusterQueue(world)
    leaf = Child(queue, "need:go")
    middle = Child(queue, "call:c").calls(c=[leaf])
    parent = submit(queue, "call:c", {"c": middle}, owner="alice")
    leaf.job().suspended()
    jobs = [parent, middle.job(), leaf.job()]
    mine = {it["id"] for it in world.query("list", "--mine", env=alice)}
    assert mine >= {it.id for it in jobs}, mine
    world.cli("workflow", "cancel", parent.id, env=alice)
    expect([it.finished()["status"] for it in jobs], ["cancelled"] * 3)


def purge(world: World, id: str) -> None:
    response = world.post("jobs:purge", {"ids": [id]})
    expect([it["status"] for it in response["jobs"]], ["purged"])


def purged_child_runs_again_only_after_a_restart(queue: ClusterQueue) -> None:
    for was_read in (False, True):
        child = Child(queue, "hold:")
        parent = submit(queue, "call:c fail:", {"c": child})
        child.job().wait_for_event("hold")
        with queue.paused():
            child.release()
            child.job().result()
            if not was_read:
                parent.cancel()
        parent.finished()
        purge(queue.world, child.job().id)
        parent.release()
        for _ in range(2):
            parent.retry()
            assert "--restart" in parent.error(), parent.error()
        expect_runs(1, child)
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
        results_follow_a_list_that_changes_its_order,
        error_ends_with_the_innermost_cause,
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
    misuse += [oversized_list_is_final, replay_with_another_child_is_final]
    crashes: list[Callable] = []
    if library != "http":  # This is a check of a library.
        misuse.append(call_inside_a_step_is_final)
    if library != "shell":
        calls.append(settled_call_has_every_outcome)
        misuse.append(replay_with_another_list_is_final)
    if library not in ("http", "shell"):
        misuse += [concurrent_calls_are_final, empty_list_returns_at_once]
    if library == "shell":
        calls.append(replay_of_a_script_ignores_its_input)
        misuse += [usage_error_kills_the_script, refusal_is_the_error_of_a_bare_call]
    if "testing" not in library:
        calls += [expired_child_is_a_failure, child_that_ends_before_the_attempt_wakes_its_parent]
        calls.append(waiting_parent_shows_the_progress_of_its_children)
        repairs.append(refusal_prints_the_redo_that_reopens_a_handled_call)
        misuse += [truncated_result_is_final] * (library != "http")
        misuse.append(child_cannot_join_its_parents_ordered_group)
        crashes += [
            call_follows_a_saved_id_without_a_child,
            call_adopts_a_submitted_child,
            purged_child_runs_again_only_after_a_restart,
        ]
    return {"calls": calls, "repairs": repairs, "misuse": misuse, "crashes": crashes}


def table(library: str) -> dict[str, Callable[[World], None]]:
    tier = "slow/" if library in ("python-async", "python-process") else ""
    rows = {f"{tier}children/{name}": row(*it) for name, it in cases(library).items() if it}
    if "testing" not in library:
        rows["slow/children/retention"] = row(retention_keeps_a_child_whose_wait_has_not_begun)
    if "testing" not in library and library != "http":
        rows[f"{tier}children/worker-token"] = worker_token_can_call
    if library == "shell":  # Only commands have owners.
        rows["children/owner"] = child_belongs_to_the_owner_of_its_parent
    return rows
