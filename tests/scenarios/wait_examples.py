"""The scenarios that run every code block of `docs/waits.md`, as it is written.

They also run the blocks of `docs/steps.md` about a failed step.
"""

import json
import os
import re
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

from wait_queues import ClusterJob
from world import World, expect

HERE = Path(__file__).resolve().parent
WAITS = (HERE.parents[1] / "docs/waits.md").read_text()
STEPS = (HERE.parents[1] / "docs/steps.md").read_text()
FAILED_STEPS = STEPS.partition("\n## When a step fails\n")[2].partition("\n## ")[0]


def blocks(page: str) -> list[str]:
    return re.findall(r"^```\S+\n(.*?)^```", page, re.MULTILINE | re.DOTALL)


# A new block on the page fails here, until it has a name and a scenario.
REFUND, ANSWER, REPLACE, UNIT_TEST, LOOP, CHECK, POLL, KEYS, CHAT, NODE, RUST = blocks(WAITS)
FALLBACK, SHELL_FALLBACK, ALERT, REDO, RACE = blocks(FAILED_STEPS)

APPLICATION = f"""
import contextlib
import raftq

app, effects = raftq.App(name="examples"), []

class Declined(Exception): pass
def ask_manager(order): effects.append(f"ask {{order}}"); open("asked", "a").write("x")
def pay_back(order): effects.append(f"pay {{order}}")
def render_scene(n):
    effects.append(f"scene {{n}}")
    if n == 1: handle.send("stop", True, key="late")
def reply(text): effects.append(text)
def archive(ticket):
    try: handle.send("message", "too late", key="late")
    except raftq.Refused: effects.append("rejected")
def mail_invoice(order): effects.append("invoice")
def charge(order): effects.append("charge"); raise Declined
def ship(order): effects.append("ship")
def page_operator(order): effects.append("page")
def sync(order):
    effects.append("sync")
    if effects.count("sync") < 3: raise ConnectionError
def is_ready(export): effects.append("poll"); return len(effects) == 1100

{REFUND}
{POLL}
{FALLBACK}
{CHECK}
{CHAT}
@app.task
def synchronize(order: int) -> None:
    job = raftq.current()
{textwrap.indent(ALERT, "    ")}
"""

PYTHON_CHECKS = f"""
{UNIT_TEST}
assert sorted(effects) == ["ask 1"] * 2 + ["ask 2"] * 3 + ["pay 1"], effects
with app.testing() as jobs:
    effects.clear()
    watch.options(retries=0).submit("report").result()
    assert len(effects) == 1100
    effects.clear()
    handle = collect.submit(1)
    jobs.run("1d")
    handle.send("transfer", True)
    handle.result()
    assert effects == ["charge", "invoice", "ship"], effects
    effects.clear()
    synchronize.submit(1).result()
    assert effects == ["sync", "page", "sync", "sync"], effects

    effects.clear()
    handle = render.submit(5)
    handle.send("stop", False)
    assert handle.result() == "stopped" and effects == ["scene 0", "scene 1"], effects
    effects.clear()
    handle = chat.submit(1)
    handle.send("message", "hello", key="first")
    handle.result()
    assert effects == ["hello", "rejected"], effects
"""


def start(world: World) -> None:
    """Starts a node, and prepares the environment that the examples assume."""
    world.cluster()
    (world.folder / "bin").mkdir()
    (world.folder / "bin/raftq").symlink_to(world.binary)
    world.env |= {
        "PATH": f"{world.folder}/bin:{os.environ['PATH']}",
        "RAFTQ_ADDRS": world.addr(1),
        "API": f"http://{world.addr(1)}/api/v1",
    }
    world.raftq("cluster", "limits", "--lease", "5m")  # A stall must not repeat a step.


def execute(world: World, *command: str, **env: str) -> str:
    done = world.execute(command, world.library.env | env)
    assert done.returncode == 0, done.stderr
    return done.stdout


def waits_in(job: ClusterJob, attempt: int) -> None:
    state = ("pending", attempt + 1)
    job.wait_for("the job waits", lambda it: (it["status"], it["attempt"]) == state)


def tasks_in_the_test_queue(world: World) -> None:
    execute(world, sys.executable, "-c", APPLICATION + PYTHON_CHECKS)


def approval_and_conversation(world: World) -> None:
    start(world)
    (world.folder / "examples.py").write_text(APPLICATION)
    command = [sys.executable, "-m", "raftq", "worker", "examples:app"]
    worker = world.spawn("examples", command, world.library.env)
    submit = "from examples import refund; print(refund.submit(1).id, refund.submit(2).id)"
    ids = execute(world, sys.executable, "-c", submit).split()
    answered, mistyped = jobs = [ClusterJob(world, id) for id in ids]
    for job in jobs:
        waits_in(job, 1)
    assert mistyped.id[-8:] in execute(world, "sh", "-ec", ANSWER, ID=answered.id)
    mistyped.send("approval", "yes")
    mistyped.error()
    execute(world, "sh", "-ec", REPLACE, ID=mistyped.id)
    for job in jobs:
        job.deadline("cool-off")
        world.raftq("send", job.id, "cool-off")
        expect(job.result(attempt=None), "paid")
    expect((world.folder / "asked").read_text(), "xx")
    worker.stop()

    chat = world.submit(
        "waits", {"name": "chat", "actions": ["peek:0", "peek:1", "peek:2"], "ms": 0}
    )
    execute(world, "sh", "-ec", KEYS * 2, ID=chat.id)
    world.worker()
    expect(chat.result(), ["hello", "bye", "timeout"])


def reminder_after_a_plain_retry(world: World) -> None:
    """The second mail fails, and the plain retry must send it instead of waiting again."""
    start(world)
    code = APPLICATION.replace('timeout="1d")', 'timeout=0 if job.attempt == 1 else "1d")', 1)
    code += "def ask_manager(order): effects.append('ask'); assert len(effects) != 2"
    (world.folder / "examples.py").write_text(code)
    command = [sys.executable, "-m", "raftq", "worker", "examples:app"]
    world.spawn("examples", command, world.library.env)
    job = ClusterJob(world, world.submit("refund", {"order": 1}).id)
    job.error()
    job.retry()
    waits_in(job, 2)
    expect(job.info()["waiting_for"]["wait"], "round-1")


def scripts(world: World) -> None:
    start(world)
    for name, end in [("bill", "[ ! -e broken-$1 ]"), ("charge", "false"), ("mail-invoice", ":")]:
        (world.folder / name).write_text(f'#!/bin/sh\necho "${{1:-x}}" >>{name}.calls\n{end}')
        (world.folder / name).chmod(0o755)
    world.worker(slots=1)

    def submit(script: str) -> ClusterJob:
        return ClusterJob(world, world.raftq("submit", "--chdir", ".", "--", "sh", "-c", script))

    def calls(job: ClusterJob, program: str) -> list[str]:
        assert job.finished()["status"] == "completed", job.logs()
        return (world.folder / f"{program}.calls").read_text().split()

    job = submit(LOOP)
    waits_in(job, 1)
    job.send("cancel", "no")
    job.error()
    job.send("cancel", "yes", replace=True)
    job.retry()
    expect(calls(job, "bill"), ["0"])

    (world.folder / "broken-1").touch()
    job = submit(LOOP.replace("30d", "0s"))
    job.error()
    (world.folder / "broken-1").unlink()
    job.retry()
    expect(calls(job, "bill"), ["0", "0", "1", *map(str, range(1, 12))])

    job = submit(f"{SHELL_FALLBACK}raftq sleep nap 50ms")
    expect((calls(job, "charge"), calls(job, "mail-invoice")), (["x"], ["x"]))

    job = submit("raftq step sync -- test -e fixed || { raftq step alert -- true; exit 1; }")
    job.error()
    (world.folder / "fixed").touch()
    job.retry()
    job.error()
    execute(world, "sh", "-ec", REDO, ID=job.id)
    expect(job.finished()["status"], "completed")


def node(world: World) -> None:
    start(world)
    handler, sender = NODE.split("\n\n")
    program = f"""
        const app = new (require(process.env.SCENARIO_NODE_PACKAGE).App)({{ name: 'examples' }});
        const task = app.task('example', async (_, job) => {{
          const [order, fromA, fromB] = [1, () => new Promise(() => {{}}), async () => 'B'];
          {RACE}
          {handler}
          return [quote, ok, text];
        }});
        app.work();
        task.submit(null).then(async (handle) => {{
          const [id, eventId] = [handle.id, 'event-1'];
          {sender}
          await handle.send('cool-off');
          require('fs').writeFileSync('result', JSON.stringify(await handle.result()));
          process.exit();
        }});
    """
    execute(world, "node", "-e", program)
    expect(json.loads((world.folder / "result").read_text()), ["B", True, "hello"])


def rust(world: World) -> None:
    source = (HERE / "worker.rs").read_text()
    expect([it for it in RUST.splitlines() if it.partition(" //")[0] not in source], [])
    start(world)
    world.worker()
    job = ClusterJob(world, world.submit("example", None).id)
    waits_in(job, 1)
    job.send("cool-off", None)
    expect(job.result(attempt=2), [True, "hello"])


def table(library: str) -> dict[str, Callable[[World], None]]:
    rows = {
        "python-testing": tasks_in_the_test_queue,
        "python": approval_and_conversation,
        "shell": scripts,
        "node": node,
        "rust": rust,
    }
    found = {"waits/examples": rows[library]} if library in rows else {}
    if library == "python":
        found["waits/examples-retried"] = reminder_after_a_plain_retry
    return found
