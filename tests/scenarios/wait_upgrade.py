#!/usr/bin/env python3
"""Takes waiting jobs from the newest release through a rolling upgrade and a deploy.

On the way, old and new nodes, workers and senders must work together. It then runs the trials of
`failure_upgrade.py` and `child_upgrade.py`. It needs what `run.py` needs. The old binary is
RAFTQ_OLD_<COMMIT>, or is built from Git. Rust has only today's library.
"""

import argparse
import json
import sys
import tempfile
from pathlib import Path

import failure_upgrade
from child_calls import SNAPSHOT_FLAGS
from child_upgrade import CallTrial
from run import add_library_options, existing, library
from upgrades import Upgrade, unpack_release
from wait_queues import ClusterJob, ClusterQueue
from world import Library, World, expect

# isort: split
from releases import NEWEST

LIBRARIES = ["python", "python-async", "node", "shell", "rust", "http"]
# The old library beside each new one in `failure_upgrade.py` and `child_upgrade.py`.
OLD_LIBRARIES = {name: name for name in LIBRARIES if name != "http"} | {"rust": "python"}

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


class Trial:
    def __init__(self, world: World, new_binary: str, new: Library) -> None:
        self.world, self.upgrade = world, Upgrade(world, new_binary)
        self.old, self.new = world.library, new
        self.queue = ClusterQueue(world)

    def deploy(self, is_new: bool) -> None:
        self.queue.worker.stop()
        self.upgrade.install(is_new)
        self.world.library = self.new if is_new else self.old
        self.queue.worker = self.world.worker(grace=60, slots=1)

    def send(self, is_new: bool, job: ClusterJob, value: str, **options: str) -> str:
        """Sends "message" with one version's package or command line. Returns any error."""
        used, argument = self.new if is_new else self.old, json.dumps([job.id, value, options])
        if used.name.startswith("python"):
            command = [sys.executable, "-c", PYTHON_SENDER, argument]
        elif used.name == "node":
            command = ["node", "-e", NODE_SENDER, argument]
        else:
            binary = self.upgrade.new_binary if is_new else self.upgrade.old_binary
            command = [binary, "send", job.id, "message"]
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

    def try_waits(self) -> None:
        """Both versions send to the current worker's jobs, which also wait in rounds."""
        for is_new in (False, True):
            job = self.waiting_job()
            expect(self.send(is_new, job, "2", key="k"), "")
            self.expect_finished(job)
        job = self.queue.submit("peek:0", "round:1")
        job.suspended()
        expect((self.send(False, job, "old"), job.result(attempt=None)), ("", ["timeout", "old"]))

    def run(self) -> None:
        world, queue, upgrade = self.world, self.queue, self.upgrade
        jobs = [self.waiting_job() for _ in DEPLOYS]
        deadlines = [job.deadline("message") for job in jobs]
        for_old_worker, sleeper = self.waiting_job(), queue.submit("sleep:nap", "need:message")
        sleeper.suspended()
        expect(self.send(False, sleeper, "early"), "")

        self.deploy(is_new=True)
        self.try_waits()
        upgrade.restart(1)
        for leader in (2, 1):
            upgrade.lead(leader)
            self.try_waits()
        for node in (2, 3):
            upgrade.restart(node)
        upgrade.wait_for_highest_level()
        # The leader shows a level before its entry has committed. This write follows that entry.
        expect(self.send(True, sleeper, "keyed", key="k"), "")
        world.kill()
        world.start_nodes(1, 2, 3)

        expect([job.deadline("message") for job in jobs], deadlines)
        listed = {it["id"] for it in world.query("list", "--status", "waiting")}
        expect(listed, {job.id for job in [*jobs, for_old_worker]})
        for job, actions in zip(jobs, DEPLOYS):
            job.deploy(*actions)
            expect(self.send(False, job, "2"), "")
            self.expect_finished(job)
        sleeper.deploy("sleep:nap", "round:0", "round:1")
        sleeper.send("nap", None)
        expect(sleeper.result(attempt=None), ["early", "keyed"])

        jobs = [for_old_worker, self.waiting_job()]
        self.deploy(is_new=False)
        for job in jobs:
            expect(self.send(True, job, "2", key="k"), "")
            self.expect_finished(job)
        self.try_waits()


def run_waits(options: argparse.Namespace, folder: str) -> None:
    released = unpack_release(NEWEST, folder)
    for name in options.only or LIBRARIES:
        old = library(name, options if name == "rust" else released)
        with World(str(released.raftq), old) as world:
            Trial(world, existing(options.raftq), library(name, options)).run()
        print(f"{name}: waiting jobs finished after the upgrade")


def run_failures(options: argparse.Namespace, folder: str) -> None:
    released = unpack_release(failure_upgrade.RELEASE, folder)
    for name in filter(OLD_LIBRARIES.get, options.only or LIBRARIES):
        with World(str(released.raftq), library(OLD_LIBRARIES[name], released)) as world:
            new = library(name, options)
            failure_upgrade.FailureTrial(world, existing(options.raftq), new).run()
        print(f"{name}: jobs in every state finished after the upgrade from 0.8.0")


def run_calls(options: argparse.Namespace, folder: str) -> None:
    released = unpack_release(failure_upgrade.RELEASE, folder)
    for name in filter(OLD_LIBRARIES.get, options.only or LIBRARIES):
        with World(str(released.raftq), library(OLD_LIBRARIES[name], released)) as world:
            world.flags = [*world.flags, *SNAPSHOT_FLAGS]
            CallTrial(world, existing(options.raftq), library(name, options)).run()
        print(f"{name}: waiting jobs finished their calls after the upgrade from 0.8.0")


TRIALS = {"waits": run_waits, "failures": run_failures, "calls": run_calls}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("--only", action="append", choices=LIBRARIES, help="default: all")
    parser.add_argument("--trial", action="append", choices=TRIALS, help="default: all")
    add_library_options(parser)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    for trial in options.trial or TRIALS:
        with tempfile.TemporaryDirectory(prefix="raftq-") as folder:
            TRIALS[trial](options, folder)


if __name__ == "__main__":
    main()
