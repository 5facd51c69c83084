"""The scenarios that run every code block of `docs/children.md`, as it is written."""

import json
import sys
from collections.abc import Callable
from pathlib import Path

from wait_examples import blocks, execute, start, waits_in
from wait_queues import ClusterJob
from world import World, expect

PAGE = Path(__file__).resolve().parents[2] / "docs/children.md"

# A new block on the page fails here, until it has a name and a scenario.
PUBLISH, NODE, SCRIPT, COLLECT, REPAIR, CANCEL = blocks(PAGE.read_text())

APPLICATION = f"""
import os
import raftq

app = raftq.App(name="examples")

def attempt(effect):
    with open("effects", "a") as effects:
        print(effect, file=effects)
    assert not os.path.exists(f"broken-{{effect}}"), f"{{effect}} is broken"
    return effect

@app.task
def render(order: int) -> str: return attempt(f"label-{{order}}")
@app.task
def resize(photo: str) -> str: return attempt(photo)
@app.task
def charge(order: int) -> str: return attempt("charge")
def mail_invoice(order): attempt("invoice")

{PUBLISH}
{COLLECT}
"""

TEST_QUEUE_CHECKS = """
with app.testing():
    assert publish.submit(7, ["a", "b"]).result() == ["label-7", "a", "b"]
    assert collect.submit(7).result() == "charge"
    open("broken-charge", "w").close()
    assert collect.submit(8).result() == "invoiced"
"""


def tasks_in_the_test_queue(world: World) -> None:
    execute(world, sys.executable, "-c", APPLICATION + TEST_QUEUE_CHECKS)


def tasks_and_their_repair(world: World) -> None:
    start(world)
    (world.folder / "examples.py").write_text(APPLICATION)
    for effect in ["b", "charge", "invoice"]:
        (world.folder / f"broken-{effect}").touch()
    command = [sys.executable, "-m", "raftq", "worker", "examples:app", "--slots", "1"]
    world.spawn("examples", command, world.library.env)
    publish = world.submit("publish", {"order": 7, "photos": ["a", "b", "c"]})
    collect = world.submit("collect", {"order": 7})
    error = publish.error()
    assert error.endswith("b is broken"), error
    assert "invoice is broken" in collect.error()
    for path in world.folder.glob("broken-*"):
        path.unlink()
    for job in [publish, collect]:
        execute(world, "sh", "-ec", REPAIR, ID=job.id)
    expect(publish.result(attempt=None), ["label-7", "a", "b", "c"])
    expect(collect.result(attempt=None), "invoiced")
    effects = sorted((world.folder / "effects").read_text().split())
    expect(effects, ["a", "b", "b", "c", "charge", "invoice", "invoice", "label-7"])


def scripts(world: World) -> None:
    start(world)
    for name in ["render", "resize"]:
        (world.folder / name).write_text(f'#!/bin/sh\necho {name} "$@"\n')
        (world.folder / name).chmod(0o755)
    world.worker(slots=1)

    def submit(script: str) -> ClusterJob:
        return ClusterJob(world, world.raftq("submit", "--chdir", ".", "--", "sh", "-c", script))

    expect(submit(SCRIPT).finished()["stdout"], "".join(f"resize {n} render 42\n" for n in "123"))

    parent = submit("raftq call late --within 1d --in 1d -- true")
    waits_in(parent, 1)
    child = ClusterJob(world, parent.info()["waiting_for"]["child"])
    expect(child.info()["status"], "pending")
    execute(world, "sh", "-ec", CANCEL, ID=parent.id)
    expect(child.finished()["status"], "cancelled")


def node(world: World) -> None:
    start(world)
    program = f"""
        const app = new (require(process.env.SCENARIO_NODE_PACKAGE).App)({{ name: 'examples' }});
        const render = app.task('render', (order) => `label-${{order}}`);
        const resize = app.task('resize', (photo) => photo.toUpperCase());
        const publish = app.task('publish', async ({{ order, photos }}, job) => {{
          {NODE}
          return [label, ...parts];
        }});
        app.work();
        publish.submit({{ order: 7, photos: ['a', 'b'] }}).then(async (handle) => {{
          require('fs').writeFileSync('result', JSON.stringify(await handle.result()));
          process.exit();
        }});
    """
    execute(world, "node", "-e", program)
    expect(json.loads((world.folder / "result").read_text()), ["label-7", "A", "B"])


def table(library: str) -> dict[str, Callable[[World], None]]:
    rows = {
        "python-testing": tasks_in_the_test_queue,
        "python": tasks_and_their_repair,
        "shell": scripts,
        "node": node,
    }
    return {"children/examples": rows[library]} if library in rows else {}
