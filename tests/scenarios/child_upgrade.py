"""Takes parents from 0.8.0 to level 14, the first at which a child ends with its call.

An old worker and a new one stay connected throughout, as in `failure_upgrade.py`.
`wait_upgrade.py` runs it.
"""

import child_ends
import child_limits
import children
from child_calls import Child, called_id, expect_runs, submit, write_snapshot
from failure_upgrade import Deployment, Worker
from wait_queues import ClusterJob
from waits import SHORT_MS
from world import expect

# Calls with separate requests follow these rules too.
OLD_LIBRARY_CASES = [
    children.results_return_in_order,
    children.failed_child_fails_its_parent_until_it_is_repaired,
    children.saved_fallback_outlasts_a_repair,
    child_ends.timeout_cancels_a_waiting_grandchild,
    child_ends.cancel_reaches_two_levels_and_a_retry_revives_them,
    child_ends.restart_ends_the_old_call,
    child_limits.purge_spares_the_child_of_a_waiting_parent,
]


class Family:
    """A parent that has read one call, waits in its second, and has yet to make the third."""

    def __init__(self, trial: Deployment, worker: Worker, is_list: bool) -> None:
        queue = trial.queue
        trial.use(worker)
        self.others = [Child(queue, f"say:{it}") for it in ("a", "b", "d")]
        self.child = Child(queue, "need:go")
        calls = {"first": self.others[:2], "c": [self.child] if is_list else self.child}
        calls["last"] = self.others[2]
        self.parent = submit(queue, "step:a call:first call:c call:last", calls)
        self.child.job().suspended()
        self.parent.wait_until_waiting("c")

    def finish(self) -> None:
        self.child.job().send("go", "c")
        expect((self.parent.result(attempt=None), self.parent.steps()), (list("abcd"), ["a"]))
        expect_runs(1, *self.others)
        expect_runs(2, self.child)


class CallTrial(Deployment):
    def call_is_requeued(self, new: Worker) -> tuple[ClusterJob, Child]:
        """The parent has no retries, and catches everything that it can."""
        self.use(new)
        child = Child(self.queue, "say:a")
        parent = submit(self.queue, "rescue:c step:next", {"c": child})
        info = parent.wait_for("the requeue", lambda it: it["attempt"] > 1 or it["finished_ms"])
        assert not info["finished_ms"], info["error"]
        expect((parent.steps(), child.ids()), ([], []))
        parent.wait_for("the delay", lambda it: it["status"] == "pending")
        assert "level 14" in (why := self.world.raftq("why", parent.id)), why
        return parent, child

    def abandoned_call(self) -> tuple[ClusterJob, Child]:
        """Returns a parent that has failed at its timeout, and its child, which lives on."""
        self.use(self.old)
        child = Child(self.queue, "need:go", "step:card")
        parent = submit(self.queue, "call:c", {"c": [child]}, ms=SHORT_MS)
        parent.error()
        child.job().suspended()
        return parent, child

    def abandoned_child_runs_only_after_a_retry(self, parent: ClusterJob, child: Child) -> None:
        child.job().send("go", "a")
        expect((child.job().finished()["status"], child.job().steps()), ("cancelled", []))
        child_ends.retry_until_completed(parent)
        # A further timeout may interrupt the step, which then runs again.
        expect((parent.result(attempt=None), set(child.job().steps())), (["a"], {"card"}))

    def run(self) -> None:
        world, upgrade, old, new = self.world, self.upgrade, self.old, self.start_new_worker()
        families = [(Family(self, old, it), last) for it in (False, True) for last in (old, new)]
        abandoned = self.abandoned_call()
        write_snapshot(world)

        requeued = []
        for node in (None, 1, 2):  # The leader is old, then old, and then new.
            if node:
                upgrade.install(is_new=True)
                upgrade.restart(node)
                upgrade.lead(3 if node == 1 else 1)
            Family(self, old, is_list=True).finish()
            requeued.append(self.call_is_requeued(new))
            requeued[-1][0].cancel()  # The old worker would make its call.
        requeued.append(self.call_is_requeued(new))
        upgrade.restart(3)
        upgrade.wait_for_highest_level()
        for parent, _ in requeued[:-1]:
            parent.retry()
        for parent, child in requeued:
            expect((parent.result(attempt=None), child.ids()), (["a"], [called_id(parent)]))

        self.abandoned_child_runs_only_after_a_retry(*abandoned)
        families += [(Family(self, new, it), old) for it in (False, True)]
        for family, last in families:
            self.use(last)
            family.finish()
        self.use(old)
        child_limits.drain_finishes_its_parents(self.queue, calls=2)
        # With one slot, no child can finish before its parent waits.
        world.library = self.old_library
        self.use(self.add_worker(world.worker(slots=1), is_new=False))
        for case in OLD_LIBRARY_CASES:
            case(self.queue)
