"""The scenarios of `worker --stdio` that concern its lines. Each plays the application itself."""

from __future__ import annotations

import base64
import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from signal import SIGKILL, SIGTERM
from typing import Any

import stdio_examples
from world import DEADLINE_S, Job, World, expect, until

Line = dict[str, Any]
MIB = 1 << 20


class Application:
    def __init__(self, world: World, *flags: object, **env: str) -> None:
        if not world.nodes:
            world.cluster()
        self.name = f"worker-{os.urandom(4).hex()}"
        command = world.command("worker", "--stdio", "--queue=q", "--name", self.name, *flags)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.worker = world.spawn(self.name, command, env, **pipes)
        self._unread = bytearray()

    def write(self, text: str) -> None:
        self.worker.stdin.write(f"{text}\n".encode())
        self.worker.stdin.flush()

    def send(self, **keys: object) -> None:
        self.write(json.dumps(keys))

    def read_text(self) -> str:
        while (end := self._unread.find(b"\n")) < 0:
            assert select.select([self.worker.stdout], [], [], DEADLINE_S)[0], "no line"
            data = os.read(self.worker.stdout.fileno(), MIB)
            assert data, "the worker has exited"
            self._unread += data
        text = self._unread[:end].decode()
        del self._unread[: end + 1]
        return text

    def read(self) -> Line:
        return json.loads(self.read_text())

    def next_run(self) -> str:
        line = self.read()
        assert "id" in line, line
        return line["run"]

    def ask(self, **keys: object) -> Line:
        """Sends a line, and returns its reply, which must be the next line."""
        self.send(**{"ask": 1, **keys})
        reply = self.read()
        expect(reply.pop("ask", reply), keys.get("ask", 1))
        return reply

    def peak_mib(self) -> int:
        status = Path(f"/proc/{self.worker.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) >> 10


def submit(world: World, payload: str = "p", **options: object) -> Job:
    job = {"queue": "q", "payload": payload, "lease": "5m", **options}
    return Job(world, until("the submit", lambda: world.post("jobs", job).get("id")))


def forget(world: World, worker: str) -> None:
    """Ends a dead worker's long leases, once the leader has lost contact with it."""
    until("the worker is forgotten", lambda: not world.call("worker", "forget", worker).returncode)


def output(job: Job) -> str:
    info = job.finished()
    expect((info["status"], info["error"]), ("completed", None))
    return info["stdout"]


def run_has_the_job_and_results_are_verbatim(world: World) -> None:
    app = Application(world, "--resource", "gpu=a,")
    job = submit(world, "é\n", meta={"k": "v"}, group="g", retries=2, need={"gpu": 1})
    line = app.read()
    expect(line.pop("run"), str(job.info()["fence"]))
    fields = {"queue": "q", "attempt": 1, "retries_left": 2, "meta": {"k": "v"}, "group": "g"}
    expect(line, {"id": job.id, **fields, "resources": {"gpu": ["a"]}, "payload": "é\n"})
    run = str(job.info()["fence"])
    app.send(run=run, progress=40, note="halfway")
    job.wait_for("the progress", lambda it: "halfway" in str(it.get("progress")))
    app.send(run=run, result="")
    expect(output(job), "")
    number = '{"z":1.10,"a":123456789012345678901234567890}'
    for result, stored in [('"a\\"b"', 'a"b'), (number, number), ("null", "null"), ("0", "0")]:
        job = submit(world)
        app.write(f'{{"result":{result},"error":"","run":"{app.next_run()}"}}')
        expect(output(job), stored)
    binary = base64.b64encode(b"\xff\0").decode()
    world.post("jobs", {"queue": "q", "payload_base64": binary})
    line = app.read()
    expect((line["payload_base64"], "payload" in line), (binary, False))


def values_survive_a_replay_verbatim(world: World) -> None:
    app, number = Application(world), '{"z":1.10,"a":123456789012345678901234567890}'
    job, run = submit(world), app.next_run()
    expect(app.ask(run=run, step="a"), {"go": True})
    app.write(f'{{"run":"{run}","ask":1,"save":{number}}}')
    expect(app.read_text(), f'{{"ask":1,"value":{number}}}')
    expect(app.ask(run=run, wait_for="w", timeout="1h"), {"unwind": True})
    app.send(run=run, result="ignored")
    job.wait_for("the wait", lambda it: it["status"] == "pending")
    world.raftq("send", job.id, "w", "[1.10,\n2]")
    run = app.next_run()
    app.send(run=run, ask=1, step="a")
    expect(app.read_text(), f'{{"ask":1,"value":{number}}}')
    app.send(run=run, ask=1, wait_for="w", timeout="1h")
    expect(app.read_text(), '{"ask":1,"value":[1.10, 2]}')
    expect(app.ask(run=run, wait_for="x", timeout=0)["timed_out"], True)


def oversized_result_fails_only_its_job(world: World) -> None:
    app = Application(world, "--slots=2")
    neighbour, run = submit(world), app.next_run()
    for size, options in [(16385, {}), (MIB + 1, {"keep-output": "1MiB"}), (200 * MIB, {})]:
        job = submit(world, retries=3, **options)
        app.send(result="x" * size, run=app.next_run())
        assert "result" in job.error() and job.info()["attempt"] == 1, job.info()
    assert app.peak_mib() < 150, app.peak_mib()
    app.send(run=run, result="x" * 16384)
    expect(output(neighbour), "x" * 16384)


def invalid_value_fails_only_its_job(world: World) -> None:
    app = Application(world)
    for request, why in [
        ({"sleep": "s", "timeout": "soon"}, "invalid timeout"),
        ({"step": ""}, "name"),
        ({"cursor": "c", "save": 1}, "not open"),
        ({"step": "s", "inside": 9}, "not a running step"),
        ({"call": "c", "timeout": "1h", "job": {"payload": "", "retrys": 1}}, "retrys"),
    ]:
        job, run = submit(world, retries=3), app.next_run()
        reply = app.ask(run=run, **request)
        app.send(run=run, error=reply.get("error", "unwinding"), cause=1)
        assert why in job.error() and job.info()["attempt"] == 1, job.info()


def log_says_that_a_step_delays_a_wait(world: World) -> None:
    app = Application(world)
    job, run = submit(world), app.next_run()
    expect(app.ask(run=run, step="a"), {"go": True})
    app.send(run=run, ask=2, sleep="nap", timeout="1h")
    world.follow(job).wait_for_log("running steps")


def late_lines_do_not_end_the_worker(world: World) -> None:
    app = Application(world)
    job, run = submit(world, **{"kill-after": "100ms"}), app.next_run()
    expect(app.ask(run=run, step="abandoned"), {"go": True})
    app.send(run=run, error="gave up")
    expect(job.error(), "gave up")
    submit(world)
    next_run = app.next_run()
    app.send(run=run, log="late")
    app.send(run=run, progress=5)
    expect(app.ask(run=run, save=1), {"unwind": True})
    expect(app.ask(run=run, step="late"), {"unwind": True})
    expect(app.ask(run=next_run, step="a"), {"go": True})


def invalid_line_ends_the_worker(world: World) -> None:
    lines = {
        "not JSON": "expected a JSON object",
        '{"run":"RUN","output":"x"}': "unknown field `output`",
        '{"run":"RUN0","result":"x"}': "no run",
        '{"run":"RUN","ask":5,"save":1}': "not a step",
        '{"run":"RUN","ask":1,"step":"b"}': "still open",
        '{"run":"DONE","result":"again"}': "already has an answer",
    }
    world.cluster()
    jobs = []
    for number, (line, why) in enumerate(lines.items()):
        app, queue = Application(world, "--queue", number), str(number)
        done = submit(world, queue=queue)
        app.send(run=(done_run := app.next_run()), result="first")
        jobs.append(submit(world, queue=queue))
        expect(app.ask(run=(run := app.next_run()), step="a"), {"go": True})
        app.write(line.replace("RUN", run).replace("DONE", done_run))
        expect(app.worker.exit_code(), 2)
        assert "line 3 " in app.worker.log() and why in app.worker.log(), app.worker.log()
        expect(output(done), "first")
        forget(world, app.name)
    app = Application(world, *(f"--queue={it}" for it in range(len(lines))))
    for _ in jobs:
        line = app.read()
        expect(line["attempt"], 2)
        app.send(run=line["run"], result="second")
    expect([output(it) for it in jobs], ["second"] * len(jobs))


def end_of_input_costs_an_attempt_unless_it_follows_a_drain(world: World) -> None:
    world.cluster()
    job = submit(world)
    for stop in (lambda it: it.send(drain=True), lambda it: it.worker.terminate()):
        app = Application(world, "--grace=1h")
        expect(app.read()["attempt"], 1)
        stop(app)
        app.worker.stdin.close()
        expect(app.worker.exit_code(), 0)
        expect(job.info()["status"], "pending")
    app = Application(world, "--grace=0s")
    line = app.read()
    app.worker.stdin.write(f'{{"run":"{line["run"]}","result":"hal'.encode())
    app.worker.stdin.close()
    expect((line["attempt"], app.worker.exit_code()), (1, 1))
    expect(job.info()["status"], "running")
    forget(world, app.name)
    expect(Application(world).read()["attempt"], 2)


def drain_finishes_jobs_and_submits(world: World) -> None:
    app = Application(world, "--grace=1h")
    job, run = submit(world), app.next_run()
    app.send(drain=True)
    app.send(ask=1, submit={"queue": "other", "payload": {"a": 1}})
    app.send(run=run, result="done")
    submitted = Job(world, app.read()["value"]["id"])
    expect((app.worker.exit_code(), output(job)), (0, "done"))
    expect(submitted.info()["queue"], "other")


def result_counts_after_the_output_has_closed(world: World) -> None:
    app = Application(world, "--grace=1h")
    job, run = submit(world), app.next_run()
    app.worker.stdout.close()
    app.send(drain=True)
    app.send(run=run, ask=1, cursor="its reply cannot be written")
    # The worker needs longer to read this line than to find the broken pipe.
    app.write(" " * MIB + json.dumps({"run": run, "result": "done"}))
    app.worker.stdin.close()
    app.worker.exit_code()
    expect((output(job), job.info()["attempt"]), ("done", 1))


def stop_names_its_reason(world: World) -> None:
    app = Application(world, "--grace=0s")
    for options, reason, act in [
        ({}, "cancelled", lambda job: world.raftq("cancel", job.id)),
        ({"job-timeout": "500ms"}, "timeout", lambda job: None),
        ({"lease": "3s", "at-most-once": True}, "lease", lambda job: world.nodes[1].freeze()),
        ({}, "shutdown", lambda job: app.send(drain=True)),
    ]:
        job, run = submit(world, **options), app.next_run()
        act(job)
        expect(app.read(), {"run": run, "stop": reason})
        expect(app.ask(run=run, step="after"), {"unwind": True})
        app.send(run=run, result="too late")
        world.nodes[1].thaw()
        info = job.wait_for("the attempt ends", lambda it: it["status"] != "running")
        assert info["status"] != "completed", info


def stopped_run_keeps_its_slot(world: World) -> None:
    app = Application(world, "--slots=2")
    submit(world)
    app.next_run()
    first, run = submit(world, **{"job-timeout": "200ms", "kill-after": "100ms"}), app.next_run()
    expect(app.read(), {"run": run, "stop": "timeout"})
    assert "timed out" in first.error()
    second = submit(world)
    until("the worker declines", lambda: "workers_stopping" in world.fetch(why(second)))
    expect(app.ask(run=run, step="no run precedes this reply"), {"unwind": True})
    app.send(run=run, error="stopped")
    line = app.read()
    expect((line["id"], line["attempt"]), (second.id, 1))


def why(job: Job) -> str:
    return f"/api/v1/jobs/{job.id}/why"


def stuck_handlers_end_the_worker(world: World) -> None:
    app = Application(world)
    job = submit(world, **{"job-timeout": "200ms", "kill-after": "100ms"})
    expect(app.worker.exit_code(DEADLINE_S + 60), 1)
    assert "stuck" in app.worker.log() and job.id in app.worker.log(), app.worker.log()


def full_pipe_delays_no_heartbeat(world: World) -> None:
    app = Application(world, "--slots=4")
    jobs = [submit(world, "x" * (MIB // 2)) for _ in range(4)]
    for job in jobs:
        job.wait_for("the job starts", lambda it: it["status"] == "running")
    # Longer than a worker may be silent. Its registration would end, and its attempts be detached.
    before = world.get("workers")["workers"]
    time.sleep(5)
    expect(world.get("workers")["workers"], before)
    # The worker also reads, although it cannot write.
    app.send(run=str(jobs[0].info()["fence"]), log="x" * MIB)
    for run in [app.next_run() for _ in jobs]:
        app.send(run=run, result="ok")
    expect([(output(it), it.info()["attempt"]) for it in jobs], [("ok", 1)] * 4)


def submit_has_its_own_token_and_rejections(world: World) -> None:
    world.cluster()
    worker = world.raftq("token", "add", "w", "--role", "worker", "--queue", "q")
    submitter = world.raftq("token", "add", "s", "--role", "submitter", "--queue", "q")
    job = {"queue": "q", "payload": "p", "id": os.urandom(16).hex()}
    app = Application(world, RAFTQ_TOKEN=worker)
    assert "error" in app.ask(submit=job)
    expect(app.worker.stop(), 0)
    app = Application(world, RAFTQ_TOKEN=worker, RAFTQ_SUBMIT_TOKEN=submitter)
    for wrong in ({"retrys": 1}, {"payload": "x" * (MIB + 1)}, {"wait": True}, {"queue": "r"}):
        assert "error" in app.ask(submit=job | wrong), wrong
    app.send(ask=1, submit=job)
    reply, line = sorted([app.read(), app.read()], key=lambda it: "run" in it)
    expect((reply["value"]["id"], reply["value"]["created"]), (job["id"], True))
    expect(app.ask(submit=job)["value"]["created"], False)
    app.send(run=line["run"], result="x" * MIB)
    expect(len(output(Job(world, job["id"]))), MIB)


def submits_of_a_group_keep_their_order(world: World) -> None:
    app, count = Application(world), 300
    world.raftq("queue", "limit", "q", "1", "--per-group", "--ordered")
    for number in range(count):
        app.send(ask=number + 1, submit={"queue": "q", "group": "g", "payload": str(number)})
    payloads = []
    while len(payloads) < count:
        if "run" in (line := app.read()):
            payloads.append(int(line["payload"]))
            app.send(run=line["run"], result="")
    expect(payloads, list(range(count)))


def chain_passes_the_previous_result(world: World) -> None:
    app = Application(world)
    first = submit(world)
    submit(world, "{}", after=[first.id], meta={"task_input": "result"})
    app.send(run=app.next_run(), result=[1, 2])
    expect(app.read()["payload"], "[1, 2]")


PYTHON_PARENT = """
import raftq
app = raftq.App(name="parent", queue="tasks")

@app.task(name="quotes")
def quotes(count: int) -> str: ...

parents = raftq.App(name="parent", queue="tasks")

@parents.task(name="parent")
def parent() -> str:
    return raftq.current().call("child", quotes.prepare(2), timeout="1h")
"""

NODE_PARENT = """
import { App } from 'PACKAGE/dist/index.js';
const quotes = new App({ name: 'parent' }).task('quotes', () => null);
export const app = new App({ name: 'parent' });
app.task('parent', (_, job) => job.call('child', quotes.with({ count: 2 }), { timeout: '1h' }));
"""


def library_calls_go_in_the_same_queue(world: World) -> None:
    world.cluster()
    go = stdio_examples.example_library("go", world.binary)
    env = {"RAFTQ_ADDRS": world.addr(1), **world.library.env}
    world.spawn("go", [it.replace("{grace}", "1") for it in go.command], go.env | env)
    package = env["SCENARIO_NODE_PACKAGE"]
    (world.folder / "parent.py").write_text(PYTHON_PARENT)
    (world.folder / "parent.mjs").write_text(NODE_PARENT.replace("PACKAGE", package))
    for command in (
        [sys.executable, "-m", "raftq", "worker", "parent:parents"],
        ["node", f"{package}/dist/cli.js", "worker", "parent.mjs"],
    ):
        job = world.submit("parent", {})
        job.wait_for("Go returns the job", lambda it: it["attempt"] > 1)
        worker = world.spawn("parent", command, env)
        expect(job.result(attempt=None), '""')
        expect(worker.stop(), 0)


def examples_run_as_they_are(world: World) -> None:
    world.cluster()
    env = {"RAFTQ_ADDRS": world.addr(1), **stdio_examples.environment(world.binary)}
    for language in stdio_examples.LANGUAGES:
        app = world.spawn(language, stdio_examples.build(language, False), env)
        if language == "go":
            job = submit(world, queue="orders")
            world.raftq("send", job.id, "approval", "true")
            expect(job.result(attempt=None), f"label for receipt {job.id}")
        else:
            expect(submit(world, "Zoë", queue="mail").result(), "sent to Zoë")
        # Only the application gets the signal, and must pass it on.
        os.kill(app.pid, SIGTERM)
        until("no process is left", lambda app=app: not processes_in_group(app.pid))
        assert app.exit_code() in (0, 128 + SIGTERM), app.log()


def processes_in_group(group: int) -> list[int]:
    found = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            state, _parent, own, *_ = path.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        found += [int(path.parent.name)] * (int(own) == group and state != "Z")
    return found


def either_process_ends_with_the_other(world: World) -> None:
    world.cluster()
    for language in stdio_examples.LANGUAGES:
        world.library = stdio_examples.example_library(language, world.binary)
        for victim in range(2):
            app = world.worker()
            job = world.hold("--at-most-once", obeys=False)
            processes = sorted(processes_in_group(app.pid), key=lambda it: it != app.pid)
            expect(len(processes), 2)
            os.kill(processes[victim], SIGKILL)
            until("no process is left", lambda app=app: not processes_in_group(app.pid))
            assert app.exit_code() != 0
            forget(world, job.info()["worker"])
            job.error()


def largest_jobs_need_bounded_memory(world: World, count: int, slots: int) -> None:
    app = Application(world, "--slots", slots)
    for _ in range(count // slots):
        ids = [submit(world, "\1" * MIB, **{"keep-output": "1MiB"}).id for _ in range(slots)]
        for line in [app.read() for _ in ids]:
            app.send(run=line["run"], result=line["payload"])
        world.raftq("wait", *ids)
        expect(world.call("result", ids[0]).stdout, "\1" * MIB)
    # Each control character takes six bytes in a line.
    assert app.peak_mib() < 100 + 16 * slots, app.peak_mib()


TABLE: dict[str, Callable[[World], None]] = {
    "processes/killed": either_process_ends_with_the_other,
    "processes/examples": examples_run_as_they_are,
    "tasks/shared-queue": library_calls_go_in_the_same_queue,
    "tasks/chain": chain_passes_the_previous_result,
    "lines/invalid": invalid_line_ends_the_worker,
    "lines/full-pipe": full_pipe_delays_no_heartbeat,
    "lines/run": run_has_the_job_and_results_are_verbatim,
    "lines/replay": values_survive_a_replay_verbatim,
    "lines/oversized": oversized_result_fails_only_its_job,
    "lines/values": invalid_value_fails_only_its_job,
    "lines/delayed-wait": log_says_that_a_step_delays_a_wait,
    "lines/late": late_lines_do_not_end_the_worker,
    "ends/input": end_of_input_costs_an_attempt_unless_it_follows_a_drain,
    "ends/drain": drain_finishes_jobs_and_submits,
    "ends/output": result_counts_after_the_output_has_closed,
    "ends/stop": stop_names_its_reason,
    "ends/slot": stopped_run_keeps_its_slot,
    "submits/token": submit_has_its_own_token_and_rejections,
    "submits/order": submits_of_a_group_keep_their_order,
    "slow/ends/stuck": stuck_handlers_end_the_worker,
    "slow/lines/largest": lambda world: largest_jobs_need_bounded_memory(world, 640, 64),
}
