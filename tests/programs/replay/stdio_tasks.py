"""Interprets the programs of `language.py` as an application of `worker --stdio`.

Usage: stdio_tasks.py RAFTQ SLOTS GRACE_MS
"""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
import threading
import time
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from language import RETRIED, SHORT_MS, Op, Ops

Line = dict[str, Any]

RAFTQ, SLOTS, GRACE_MS = sys.argv[1:]
FLAGS = ["--stdio", "--queue=programs", f"--slots={SLOTS}", f"--grace={GRACE_MS}ms"]
WORKER = subprocess.Popen([RAFTQ, "worker", *FLAGS], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
REPLIES: dict[int, SimpleQueue[Line]] = {}
ASKS = itertools.count(1)


class Failure(Exception):
    """Has the keys of the line that passes it on."""

    def __init__(self, error: str, kind: str = "", **keys: Any) -> None:
        self.keys = {"error": error, **keys}
        self.kind = kind or (error.removeprefix("planned ") if "planned " in error else "")


def write(**line: Any) -> None:
    WORKER.stdin.write(json.dumps(line).encode() + b"\n")
    WORKER.stdin.flush()


class Attempt:
    """Each method that runs ops returns whether they leave their loop."""

    def __init__(self, job: Line) -> None:
        self.job, self.program = job, json.loads(job["payload"])
        self.journal, self.fails = Path(self.program["journal"]), self.program["fails"]
        self.cursors: dict[str, int] = {}
        self.errors: list[Failure] = []
        self.inside = 0

    def ask(self, work: Any = None, **request: Any) -> Any:
        ask, outer = next(ASKS), self.inside
        replies = REPLIES[ask] = SimpleQueue()
        write(run=self.job["run"], ask=ask, inside=outer, **request)
        if "go" in (reply := replies.get()):
            self.inside = ask
            self.finish(work, "save", ask)
            self.inside, reply = outer, replies.get()
        del REPLIES[ask]
        if "value" in reply:
            return reply["value"]
        kind = "timeout" if "timed_out" in reply else "child" if "child" in reply else ""
        raise Failure(reply.get("error", "unwinding"), kind, cause=ask)

    def finish(self, work: Any, key: str, ask: int = 0) -> None:
        try:
            outcome = {key: work()}
        except Failure as failure:
            outcome = failure.keys
        write(run=self.job["run"], ask=ask, **outcome)

    def count(self, event: str) -> int:
        return self.journal.read_text().split().count(event)

    def record(self, event: str) -> None:
        with self.journal.open("a") as file:
            file.write(f"{event}\n")

    def do(self, name: str) -> None:
        plan = self.fails.get(name, {"times": 0})
        times = plan["times"]
        if not self.count(RETRIED) if times is None else self.count(f"{name}!") < times:
            self.record(f"{name}!")
            final = ["final", *["declined"] * (self.job["meta"]["task"] != "replay")]
            raise Failure(f"planned {plan['kind']}", final=plan["kind"] in final)
        self.record(name)

    def step(self, op: Op) -> bool:
        def work() -> bool:
            try:
                self.run(op["body"])
            except Failure:
                if not op["fallback"]:
                    raise
                return False
            return True

        return not self.ask(work, step=op["name"]) and self.run(op["fallback"])

    def try_(self, op: Op, caught: Any) -> bool:
        try:
            has_left = self.run(op["body"], caught)
        except Failure as error:
            if error.kind.replace("expired", "declined") not in op["catch"]:
                raise
            self.errors.append(error)
            return self.run(op["handler"], error)
        else:
            return has_left or self.run(op["otherwise"], caught)
        finally:
            self.run(op["cleanup"], caught)

    def raised(self, op: Op, caught: Any) -> Failure:
        delay = {"retry_after_ms": SHORT_MS, "counts": op["counts"]}
        causes = [it.keys["cause"] for it in self.errors if "cause" in it.keys]
        return {
            "rethrow": caught,
            "error": Failure("the program has failed"),
            "final": Failure("the program has given up", final=True),
            "retry": Failure("the program must wait", **delay),
            "retry-from": Failure("the program must wait", **delay, cause=causes),
        }[op["how"]]

    def holds(self, op: Op, caught: Any) -> bool:
        name = op["name"]
        return {
            "seen": lambda: self.count(name) + self.count(f"{name}!") > 0,
            "attempt": lambda: self.job["attempt"] >= op["least"],
            "cursor": lambda: self.cursors[name] >= op["least"],
            "caught": lambda: bool(self.errors),
        }.get(op["test"], lambda: caught.kind == name)()

    def apply(self, op: Op, caught: Any) -> bool:
        kind, name, timeout = op["op"], op.get("name", ""), f"{op.get('ms')}ms"
        if kind == "do":
            self.do(name)
        elif kind == "pause":
            time.sleep(op["ms"] / 1000)
        elif kind == "crash" and not self.count(name):
            self.record(name)
            threading.Event().wait()
        elif kind == "step":
            return self.step(op)
        elif kind == "try":
            return self.try_(op, caught)
        elif kind == "raise":
            raise self.raised(op, caught)
        elif kind == "wait":
            self.ask(wait_for=name, signal=op["signal"], timeout=timeout)
        elif kind == "sleep":
            self.ask(sleep=name, timeout=timeout)
        elif kind == "send":
            send = [RAFTQ, "send", self.job["id"], name, "true"]
            subprocess.run(send, check=True, capture_output=True)
        elif kind == "call":
            payloads = [self.program | {"ops": ops} for ops in op["branches"]]
            jobs = [{"meta": {"task": "replay"}, "payload": it, "lease": "2m"} for it in payloads]
            children = {"jobs": jobs} if op["is_array"] else {"job": jobs[0]}
            self.ask(call=name, timeout=timeout, **children)
        elif kind == "cursor":
            self.cursors[name] = self.ask(cursor=name) or 0
        elif kind == "save":
            self.cursors[name] = self.ask(cursor=name, save=op["value"] or self.cursors[name] + 1)
        elif kind == "if":
            return self.run(op["body" if self.holds(op, caught) else "otherwise"], caught)
        elif kind == "block":
            self.run(op["body"], caught)
        return kind == "break"

    def run(self, ops: Ops, caught: Any = None) -> bool:
        return any(self.apply(op, caught) for op in ops)

    def handle(self) -> None:
        self.finish(lambda: self.run(self.program["ops"]) and None, "result")


for text in WORKER.stdout:
    if "ask" in (line := json.loads(text)):
        REPLIES[line["ask"]].put(line)
    elif "id" in line:
        threading.Thread(target=Attempt(line).handle, daemon=True).start()
