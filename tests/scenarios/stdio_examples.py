"""Builds the Go, Java and Ruby examples of `worker --stdio`, with the scenarios' tasks.

They have tasks of their own, for the examples' handling of errors:

    escape {}      leaves a step without a result or an ordinary exception, and fails
    nested {}      sleeps inside a step
    redo {name}    runs the step "store", which records `store`, and fails finally at its first
                   call. It then runs another step, and asks for a delayed retry with that cause.
"""

import atexit
import functools
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from world import Library, World, expect

TASKS = Path(__file__).resolve().parent / "stdio"
EXAMPLES = Path(__file__).resolve().parents[2] / "clients/stdio"
GSON = os.environ.get("GSON_JAR", "/usr/share/java/gson.jar")
LANGUAGES = ("go", "java", "ruby")
TASK_NAMES = "hold fail crash quotes steps phases waits misuse ship escape nested redo"

# The rows need no peak speed, and many JVMs start at once.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp"]


@functools.cache
def folder() -> Path:
    path = Path(tempfile.mkdtemp(prefix="raftq-examples-"))
    atexit.register(shutil.rmtree, path)
    return path


@functools.cache
def environment(binary: str) -> dict[str, str]:
    """The examples find `raftq` on their path."""
    (folder() / "raftq").symlink_to(binary)
    return {"PATH": f"{folder()}:{os.environ['PATH']}"}


@functools.cache
def build(language: str, has_tasks: bool) -> list[str]:
    """Returns the command that runs an example, with the scenarios' tasks or with its own."""
    if language == "ruby":
        return ["ruby", "-w", str(TASKS / "tasks.rb" if has_tasks else EXAMPLES / "worker.rb")]
    target = Path(tempfile.mkdtemp(dir=folder()))
    if language == "java":
        sources = [EXAMPLES / "Worker.java", *TASKS.glob("*.java")]
        options = ["-Xlint:all,-path", "-Werror", "-cp", GSON, "-d", target]
        subprocess.run(["javac", *options, *sources], check=True)
        return [*JAVA, f"{GSON}:{target}", "Tasks" if has_tasks else "Worker"]
    # Go compiles only the files of one directory together.
    sources = [EXAMPLES / "worker.go", *(TASKS.glob("*.go") if has_tasks else ())]
    sources = [shutil.copy(it, target) for it in sources]
    env = os.environ | {"GOCACHE": str(folder() / "go-cache"), "CGO_ENABLED": "0"}
    subprocess.run(["go", "vet", *sources], check=True, env=env)
    subprocess.run(["go", "build", "-o", target / "worker", *sources], check=True, env=env)
    return [str(target / "worker")]


def example_library(language: str, binary: str) -> Library:
    tasks = [f"--task={name}" for name in TASK_NAMES.split()]
    command = [*build(language, True), "--queue=tasks", *tasks, "--grace={grace}s"]
    return Library(language, command, environment(binary), default_slots=4)


def escaped_step_is_not_saved(world: World) -> None:
    world.cluster()
    world.worker()
    job = world.submit("escape", {})
    job.error()
    expect(world.get(f"jobs/{job.id}/checkpoints")["checkpoints"], [])


def wait_inside_a_step_fails_its_job(world: World) -> None:
    world.cluster()
    world.worker()
    job = world.submit("nested", {}, "--retries", "3")
    assert "inside a step" in job.error() and job.info()["attempt"] == 1, job.info()


def delayed_retry_runs_its_cause_again(world: World) -> None:
    world.cluster()
    world.worker()
    id = os.urandom(16).hex()
    job = world.submit("redo", {"name": id}, "--id", id)
    expect((job.result(attempt=2), job.events()), ("stored", ["store", "store"]))


EXAMPLE_TABLE = {
    "examples/escape": escaped_step_is_not_saved,
    "examples/nested": wait_inside_a_step_fails_its_job,
    "examples/redo": delayed_retry_runs_its_cause_again,
}
