"""Where a program runs: on a real node, as a task or a script, or in a library's test queue."""

from __future__ import annotations

import json
import os
import select
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, Union

from cluster import DEADLINE_S, Failure, until
from language import Program
from run import SILENCE_S
from table import Retry
from waits import Site

import scripts

POLL_S, TEST_POLLS_MAX = 0.1, 200


class State(NamedTuple):
    status: str
    error: str | None
    # The name of the awaited signal, sleep or call.
    waiting_for: str | None
    # Whether the job and all its children have ended.
    is_idle: bool

    @property
    def has_ended(self) -> bool:
        return self.status not in ("pending", "running")


class Refused(Failure):
    """A queue has rejected what the operator asked for."""


class Node(Site):
    """A real node with a worker, whose jobs are tasks."""

    drivers = 8

    def submit(self, program: Program, journal: Path) -> str:
        id, payload = os.urandom(16).hex(), json.dumps(program.argument(str(journal)))
        job = {"queue": "programs", "meta": {"task": program.task}, "payload": payload}
        options = {"retries": program.retries, "backoff": "0s", "lease": "10m"}
        self.api("PUT", f"jobs/{id}", job | options)
        return id

    def state(self, id: str) -> State:
        info = self.api("GET", f"jobs/{id}")
        wait = info.get("waiting_for") or {}
        name = wait.get("signal") or wait.get("name") if info["status"] == "pending" else None
        state = State(info["status"], info.get("error"), name, False)
        if not state.has_ended:
            return state
        counts = self.api("GET", f"workflows/{id}")["counts"]
        return state._replace(is_idle=not counts["pending"] + counts["running"])

    def until(self, what: str, probe: Callable[[], State | None]) -> State:
        return until(what, probe, SILENCE_S, POLL_S)

    def why(self, id: str) -> str:
        return self.cli("why", id)

    def operate(self, *words: str) -> None:
        if (done := self.call(*words)).returncode:
            raise Refused(done.stderr.strip())

    def send(self, id: str, signal: str) -> None:
        self.operate("send", id, signal, "true")

    def cancel(self, id: str) -> None:
        self.operate("cancel", id)

    def retry(self, id: str, how: Retry) -> None:
        if how.workflow:
            return self.operate("workflow", "retry", id)
        flags = ["--redo", how.redo] if how.redo else how.restart * ["--restart"]
        self.operate("dead", "retry", id, "--cancelled", *flags)


class ScriptNode(Node):
    """A real node that runs each program as a script."""

    def start_nodes(self, *nodes: int) -> None:
        (self.folder / "raftq").symlink_to(self.binary)
        self.env["PATH"] = f"{self.folder}:{self.env['PATH']}"
        self.flags = ["--slots", 2 * self.drivers, "--segment", "1MiB"]
        super().start_nodes(*nodes)

    def start_worker(self) -> None:
        """The node is the worker."""

    def submit(self, program: Program, journal: Path) -> str:
        script = journal.with_suffix(".sh")
        script.write_text(scripts.translate(program, str(journal)))
        flags = ["--retries", program.retries, "--backoff", "0s", "--lease", "10m"]
        flags += ["--final-codes", scripts.final_codes(program)]
        return self.cli("submit", *flags, "--", "sh", script)


class TestQueue(Site):
    """An interpreter that has one job at a time in its library's test queue, and no node.

    A request is a line with a `method` and its arguments. `state` also advances the queue's clock.
    """

    drivers = 1

    def start_nodes(self, *nodes: int) -> None:
        """Nothing listens at the address that the interpreter has."""

    def start_worker(self) -> None:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self.worker = self.spawn("test-queue", self.runtime.submitter, {}, **pipes)

    def ask(self, method: str, **arguments: Any) -> Any:
        self.worker.stdin.write(json.dumps({"method": method, **arguments}).encode() + b"\n")
        is_ready = select.select([self.worker.stdout], [], [], DEADLINE_S)[0]
        if not (line := is_ready and self.worker.stdout.readline()):
            self.worker.kill()
            self.start_worker()
            raise Failure(f"the test queue does not respond to `{method}`")
        response = json.loads(line)
        if "refusal" in response:
            raise Refused(response["refusal"])
        return response["result"]

    def submit(self, program: Program, journal: Path) -> str:
        argument = program.argument(str(journal))
        self.ask("submit", task=program.task, argument=argument, retries=program.retries)
        return ""

    def state(self, _id: str) -> State:
        return State(**self.ask("state"))

    def until(self, what: str, probe: Callable[[], State | None]) -> State:
        for _ in range(TEST_POLLS_MAX):
            if state := probe():
                return state
        raise Failure(f"not within {TEST_POLLS_MAX} steps of the test queue's clock: {what}")

    def why(self, id: str) -> str:
        return str(self.state(id))

    def send(self, _id: str, signal: str) -> None:
        self.ask("send", signal=signal)

    def cancel(self, _id: str) -> None:
        self.ask("cancel")

    def retry(self, _id: str, how: Retry) -> None:
        self.ask("retry", **how._asdict())


Queue = Union[Node, TestQueue]
