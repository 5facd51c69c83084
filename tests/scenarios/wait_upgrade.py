#!/usr/bin/env python3
"""Takes waiting jobs from 0.6.0 through an upgrade and a deploy. It needs what `run.py` needs.

On the way, old and new nodes, workers and senders must work together, or give a clear error. The
binary of 0.6.0 is RAFTQ_OLD_26f3862, or is built from Git. Rust has only today's library.

With `--release 0.7.0`, it checks the features of level 13 instead, with RAFTQ_OLD_e5aee3b.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import repeats
import replays
from child_calls import Child, submit
from run import HERE, add_library_options, existing, library
from wait_queues import ClusterJob, ClusterQueue
from world import Library, World, expect, until

# isort: split
from releases import WITH_PACKAGES

LIBRARIES = ["python", "python-async", "node", "shell", "rust", "http"]

ORIGINAL = ("step:a", "step:b", "need:x", "step:c", "need:message", "step:d")
# What the jobs run after the upgrade. Each gives the same values, and adds only the step "d".
DEPLOYS = [
    ORIGINAL,
    ("need:x", "need:message", "step:d"),
    ("step:c", "need:x", "step:b", "need:message", "step:d", "step:a"),
    ("step:a", "need:x", "round:0", "step:d"),
]

PYTHON_SENDER = """import json, sys, raftq
id, value, options = json.loads(sys.argv[1])
raftq.App(name="sender").job(id).send("message", value, **options)"""
NODE_SENDER = """const { App } = require(process.env.SCENARIO_NODE_PACKAGE);
const [id, ...rest] = JSON.parse(process.argv[1]);
new App({ name: 'sender' }).job(id).send('message', ...rest)
  .catch((error) => { console.error(error.message); process.exitCode = 1; });"""


def expect_clear(what: str, error: str) -> None:
    """An error must name the remedy, or the option that is not supported."""
    lines = re.findall(r".*(?:level \d|[Uu]pgrade|(?:unknown|unexpected).*signal).*", error)
    assert lines, f"{what}: {error}"
    print(f"  {what}: {lines[-1]}")


class Trial:
    OLD_LEVEL = 11

    def __init__(self, world: World, new_binary: str, new: Library) -> None:
        self.world, self.old_binary, self.new_binary = world, world.binary, new_binary
        self.old, self.new = world.library, new
        world.cluster(3)
        world.env["RAFTQ_ADDRS"] = ",".join(world.addrs)
        world.wait_until_ready(world.ready_s)
        # Scripts call this link, which a deploy replaces, as it would a host's binary.
        self.link = world.folder / "bin/raftq"
        self.link.parent.mkdir()
        self.link.symlink_to(self.old_binary)
        world.binary = str(self.link)
        self.queue = ClusterQueue(world)

    def deploy(self, is_new: bool, grace: int = 60) -> None:
        self.queue.worker.stop()
        self.link.unlink()
        self.link.symlink_to(self.new_binary if is_new else self.old_binary)
        self.world.library = self.new if is_new else self.old
        self.queue.worker = self.world.worker(grace=grace, slots=1)

    def send(self, is_new: bool, job: ClusterJob, value: str, **options: str) -> str:
        """Sends "message" with one version's package or command line. Returns any error."""
        used, argument = self.new if is_new else self.old, json.dumps([job.id, value, options])
        if used.name.startswith("python"):
            command = [sys.executable, "-c", PYTHON_SENDER, argument]
        elif used.name == "node":
            command = ["node", "-e", NODE_SENDER, argument]
        else:
            command = [self.new_binary if is_new else self.old_binary, "send", job.id, "message"]
            command.append(value if used.name == "shell" else json.dumps(value))
            command += [f"--{name}={each}" for name, each in options.items()]
        done = self.world.execute(command, used.env)
        return (done.stderr or "failed silently") if done.returncode else ""

    def waiting_job(self) -> ClusterJob:
        job = self.queue.submit(*ORIGINAL)
        job.suspended()
        job.send("x", "1")
        job.suspended(2)
        return job

    def expect_finished(self, job: ClusterJob) -> None:
        expect((job.result(attempt=None), job.steps()), (["1", "2"], list("abcd")))

    def try_new_clients(self, nodes: str) -> None:
        """Below the new level, plain waits work as before, and nothing new is ignored."""
        job = self.waiting_job()
        expect_clear(f"a key, {nodes}", self.send(True, job, "lost", key="k") or "accepted")
        expect(self.send(True, job, "2"), "")
        self.expect_finished(job)
        self.expect_no_round(f"a round, {nodes}")
        if self.new.name not in ("shell", "http"):
            job = replays.fail_beside(self.queue, "go", retries=1, **replays.NO_BACKOFF)
            job.suspended()
            job.send("go", "yes")
            expect(job.result(attempt=2), ["yes"])

    def expect_no_round(self, what: str) -> None:
        job = self.queue.submit("round:0", "step:a")
        error = job.error()
        expect_clear(what, job.logs() + "\n" + error)
        expect((job.steps(), job.signals()), ([], []))

    def upgrade(self, node: int) -> None:
        self.world.nodes[node].stop()
        self.world.start_nodes(node)

    def lead(self, node: int) -> None:
        def leads() -> bool:
            self.world.call("cluster", "transfer", "--to", node)
            return self.world.leader() == node

        until(f"node {node} leads", leads)

    def level(self) -> int:
        return self.world.query("cluster", "level")[0]["level"]

    def run(self) -> None:
        world, queue = self.world, self.queue
        until("the old level", lambda: self.level() == self.OLD_LEVEL)
        jobs = [self.waiting_job() for _ in DEPLOYS]
        deadlines = [job.deadline("message") for job in jobs]
        for_old_worker, sleeper = self.waiting_job(), queue.submit("sleep:nap", "need:message")
        sleeper.suspended()
        expect(self.send(False, sleeper, "early"), "")
        failed = queue.submit("need:message", "fail:")
        failed.send("message", "typo")
        failed.error()

        self.deploy(is_new=True)
        self.try_new_clients("old nodes")
        self.upgrade(1)
        self.lead(2)
        self.try_new_clients("an old leader")
        self.lead(1)
        self.try_new_clients("a new leader")
        for node in (2, 3):
            self.upgrade(node)
        until("the level rises", lambda: self.level() > self.OLD_LEVEL, pause=0.5)
        # The leader shows a level before its entry has committed. This write follows that entry.
        expect(self.send(True, sleeper, "keyed", key="k"), "")
        world.kill()
        world.start_nodes(1, 2, 3)

        expect([job.deadline("message") for job in jobs], deadlines)
        listed = {it["id"] for it in world.query("list", "--status", "waiting")}
        expect(listed, {job.id for job in [*jobs, for_old_worker]})
        expect(failed.send("message", "right", replace=True), "FAILED_PRECONDITION")
        for job, actions in zip(jobs, DEPLOYS):
            job.deploy(*actions)
            expect(self.send(False, job, "2"), "")
            self.expect_finished(job)
        sleeper.deploy("sleep:nap", "round:0", "round:1")
        sleeper.send("nap", None)
        expect(sleeper.result(attempt=None), ["early", "keyed"])
        job = queue.submit("peek:0", "round:1")
        job.suspended()
        expect((self.send(False, job, "old"), job.result(attempt=None)), ("", ["timeout", "old"]))
        self.try_old_worker(for_old_worker, self.waiting_job())

    def try_old_worker(self, *jobs: ClusterJob) -> None:
        self.deploy(is_new=False)
        for job in jobs:
            expect(self.send(True, job, "2", key="k"), "")
            self.expect_finished(job)
        with self.queue.paused():  # The unread value has the name of a wait that is replayed.
            job = self.queue.submit("need:message", "sleep:nap")
            expect([job.send("message", key, key=key) for key in "12"], ["pending"] * 2)
        job.suspended()
        assert job.id in self.world.raftq("show", job.id)
        job.send("nap", None)
        expect(job.result(attempt=2), ["1"])
        if self.new.name not in ("rust", "http"):
            self.expect_no_round("a round, an old worker")
        if self.new.name == "shell":
            self.world.binary = self.new_binary
            self.expect_no_round("a round, a new binary under an old worker")


class Level13Trial(Trial):
    OLD_LEVEL = 12

    def try_new_clients(self, nodes: str) -> None:
        world, queue = self.world, self.queue
        job = repeats.failed_after_timeout(queue)
        for command in (["dead", "retry", job.id], ["dead", "retry", "--all"]):
            self.expect_rejected(f"--keep-waits, {nodes}", *command, "--keep-waits")
        self.expect_rejected(f"a workflow, {nodes}", "workflow", "retry", job.id, "--keep-waits")
        for path, body in [("jobs", {"ids": [job.id]}), (f"workflows/{job.id}", {})]:
            response = world.post(f"{path}:retry", body | {"keep_waits": True})
            assert "code" in json.dumps(response), response
        expect((job.info()["status"], job.events().count("start")), ("failed", 2))
        world.raftq("dead", "retry", job.id)
        expect(job.result(attempt=4), ["timeout"])

        for call in (Child(queue), [Child(queue)]):
            before = len(world.query("list"))
            parent = submit(queue, "call:c step:next", {"c": call})
            error = parent.error() + "\n" + parent.logs() + world.log_tails(f"{parent.id}.error")
            if self.new.name != "http":  # An old node rejects the field `parent` as unknown.
                expect_clear(f"a call, {nodes}", error)
            expect((parent.steps(), len(world.query("list"))), ([], before + 1))
            world.raftq("dead", "purge", parent.id)

    def expect_rejected(self, what: str, *command: str) -> None:
        done = self.world.call(*command)
        expect_clear(what, done.stderr if done.returncode else "accepted")

    def interrupt_beside_wait(self) -> ClusterJob:
        job = self.queue.submit("beside:go", kill_after="100ms")
        job.holds_beside("go")
        self.queue.worker.stop()
        job.release()
        self.queue.worker = self.world.worker(grace=0, slots=1)
        job.wait_until_waiting("go")
        return job

    def run(self) -> None:
        world, has_parallel_steps = self.world, self.new.name != "shell"
        until("the old level", lambda: self.level() == self.OLD_LEVEL)
        failed = repeats.failed_after_timeout(self.queue)
        self.deploy(is_new=True, grace=0)
        self.try_new_clients("old nodes")
        self.upgrade(1)
        self.lead(2)
        self.try_new_clients("an old leader")
        self.lead(1)
        self.try_new_clients("a new leader")
        world.raftq("cluster", "level", "--hold")
        for node in (2, 3):
            self.upgrade(node)
        self.try_new_clients("a held level")
        if has_parallel_steps:
            expect(self.interrupt_beside_wait().saved(), [])
        world.raftq("cluster", "level", "--release")
        until("the level rises", lambda: self.level() > self.OLD_LEVEL, pause=0.5)
        self.queue.submit().result()  # This write follows the entry that raises the level.
        if has_parallel_steps:
            expect(self.interrupt_beside_wait().saved(), ["slow"])
        world.raftq("dead", "retry", failed.id, "--keep-waits")
        repeats.expect_kept_timeout(failed)
        parent = submit(self.queue, "call:c", {"c": [Child(self.queue, "say:a")]})
        expect(parent.result(attempt=None), ["a"])


TRIALS = {"0.6.0": Trial, "0.7.0": Level13Trial}


def released_binary(commit: str) -> str:
    if binary := os.environ.get(f"RAFTQ_OLD_{commit}"):
        return binary
    sys.path.append(str(HERE.parents[1] / "scripts/faults"))
    import upgrade

    return upgrade.released(commit)


def unpack_release(version: str, folder: str) -> argparse.Namespace:
    """Returns the options of `library` for a release. They lack a Rust worker."""
    release = WITH_PACKAGES[version]
    subprocess.run(["tar", "-xzf", release.folder / "packages.tar.gz", "-C", folder], check=True)
    return argparse.Namespace(
        raftq=Path(released_binary(release.commit)),
        python_package=Path(folder, "python"),
        node_package=Path(folder, "node_modules/raftq"),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("--only", action="append", choices=LIBRARIES, help="default: all")
    parser.add_argument("--release", choices=TRIALS, default="0.6.0")
    add_library_options(parser)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    with tempfile.TemporaryDirectory(prefix="raftq-") as folder:
        released = unpack_release(options.release, folder)
        old_binary, trial = str(released.raftq), TRIALS[options.release]
        for name in options.only or LIBRARIES:
            with World(old_binary, library(name, options if name == "rust" else released)) as world:
                trial(world, existing(options.raftq), library(name, options)).run()
            print(f"{name}: waiting jobs finished after the upgrade")


if __name__ == "__main__":
    main()
