"""One run of commands.py: load and faults, then calm, and a record of everything that the judge needs."""

import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from signal import SIGTERM

from commands_faults import Faults, aim, wait_stopped
from commands_load import Load
from commands_record import Change, Record
from commands_world import PATIENCE_S, Process, Stuck, World, comes_true, descendants, kill_descendants, send

# How long a process may outlast the last job: a cancelled command has 5 s to clean up.
CLEANUP_S = 15

# Nodes keep so many finished jobs, which bounds the length of a run.
JOBS_MAX = 100_000


def run(
    program: str, nodes: int, seconds: float, seed: int, names: list[str], folder: Path, lease: str | None, at_most_once: bool
) -> Record:
    load = Load(folder, seed, lease, at_most_once)
    record = Record(load.jobs)
    try:
        world = World(program, nodes, folder, load.command)
        world.wait_whole()
        with ThreadPoolExecutor(1) as pool:
            loading, began = pool.submit(load.run, world), time.monotonic()
            try:
                for faults in Faults(world, load, seed, names).rounds():
                    record.faults += faults
                    took = time.monotonic() - began
                    print(f"{took:4.0f} s, {len(load.jobs)} jobs:", ", ".join(f"{it.worker} {it.name}" for it in faults), flush=True)
                    if took >= seconds or loading.done():
                        break
            except BaseException:
                world.is_given_up = True
                raise
            finally:
                load.enough.set()
        loading.result()
        read_ends(world, record)
        read_history(world, record)
        record.left_running = shut_down(world)
    finally:
        kill_descendants()
    for name, job in record.jobs.items():
        job.signs = load.signs(name)
    return record


def read_ends(world: World, record: Record) -> None:
    """Waits for all jobs to end; those that do not are for the judge."""
    comes_true(lambda: not any(queue["pending"] or queue["running"] for queue in world.insist("queue", "list")))
    for told in world.insist("list", "--limit", str(JOBS_MAX)):
        job = record.jobs[told["id"]]
        if told.get("output_cut"):
            [told] = world.insist("get", told["id"])
        job.status, job.output = told["status"], told["output"]


def read_history(world: World, record: Record) -> None:
    """Reads every change from the first entry on, up to a job that marks the end."""
    world.insist("submit", "--queue", "the-end", "--payload", "x")
    with subprocess.Popen(world.command("watch", "--json", "--from", "1"), stdout=subprocess.PIPE) as watch:
        patience = threading.Timer(PATIENCE_S, watch.kill)
        patience.start()
        try:
            for told in map(json.loads, watch.stdout or []):
                if told.get("queue") == "the-end":
                    return
                if job := record.jobs.get(told.get("job")):
                    rest = {key: told[key] for key in ("worker", "error", "exit_code") if key in told}
                    job.changes.append(Change(told["what"], int(told["now_ms"]) / 1000, int(told.get("fence", 0)), **rest))
        finally:
            patience.cancel()
            watch.kill()
    raise Stuck("raftq watch does not tell the whole history")


def shut_down(world: World) -> list[str]:
    """Stops everything in order; returns what outlived the last job, or else the stop."""
    left = survivors(aim("both", world.hosts))
    for hosts in (world.workers, world.node_hosts):
        send(SIGTERM, aim("itself", hosts))
        wait_stopped(hosts)
    return left or survivors([])


def survivors(expected: list[Process]) -> list[str]:
    def others() -> list[Process]:
        return [it for it in descendants(os.getpid()) if it not in expected]

    comes_true(lambda: not others(), CLEANUP_S)
    return [f"process {it.pid}: {' '.join(it.words())}" for it in others()]
