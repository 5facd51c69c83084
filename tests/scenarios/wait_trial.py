#!/usr/bin/env python3
"""Tries waits in large numbers, on three nodes. It needs what `run.py` needs.

`signals` sends each job a signal at a random moment around its wait, through leader kills and
deploys. Every job must return its own value.

`conversations` sends each job 20 keyed messages, each twice, through the same faults. Every job
must receive its own messages once, in order.

`sleepers` measures what sleeping jobs cost. Their deadlines must survive a restart of all nodes, a
backup and restore, and a jump of the clocks, which needs libfaketime.
"""

import argparse
import json
import os
import random
import statistics
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from run import CLIENTS, add_library_options, existing, library
from world import World, expect, until

sys.path.insert(0, str(CLIENTS / "python"))

import raftq  # noqa: E402

LIBRARIES = ["python", "python-async", "python-process", "node", "rust"]
DAY_MS = 86_400_000
PATIENCE_S = 120
SENDERS = 32
FAULT_S = 2.0
MESSAGES, PEEKS = 20, 3

IDLE_S = 5
SUBMITS = 300
SAMPLE = 100
# Sleepers may add this share of a core to a node, and multiply the time of a submit by this.
IDLE_CPU_ADDED_MAX, SUBMIT_FACTOR_MAX = 0.02, 2


def job_of(name, *actions):
    payload = json.dumps({"name": name, "actions": actions, "ms": DAY_MS}).encode()
    return {"payload": payload, "queue": "tasks", "meta": {"task": "waits"}, "lease": "5m"}


def result_of(client, id):
    job = client.wait([id], PATIENCE_S)[id]
    assert job["status"] == "completed", f"job {id.hex()} is {job['status']}: {client.why(id)}"
    return json.loads(job["stdout"]), job["attempt"]


def signal_one(world, client, seed):
    """Runs one job, and returns the moment at which its signal arrived."""
    rng, id = random.Random(seed), raftq.new_job_id()
    client.submit(job_id=id, **job_of(id.hex(), "step:a", "wait:go"))
    events = world.folder / f"{id.hex()}.events"
    if event := rng.choice([None, "start", "run:a", "finally", "finally"]):
        events.touch()
        until(event, lambda: event in events.read_text(), PATIENCE_S, pause=0.01)
    time.sleep(rng.choice([0, 0.02, 0.2]) * rng.random())
    receipt = client.send(id, "go", json.dumps(id.hex()))
    if rng.random() < 0.1:
        assert client.send(id, "go", json.dumps(id.hex()))["duplicate"]
    result, attempt = result_of(client, id)
    expect(result, [id.hex()])
    if attempt == 1:
        return "before the wait"
    return "while the attempt was ending" if receipt["status"] == "running" else "during the wait"


def converse(world: World, client: raftq.Client, seed: str) -> Counter[str]:
    """Runs one conversation, and counts the job's statuses at the first sends of its messages."""
    rng, id, counts = random.Random(seed), raftq.new_job_id(), Counter()
    # A peek times out unless its message is early, so values also arrive between rounds.
    turns = [action for n in range(MESSAGES) for action in (f"round:{n}", f"step:{n}")]
    for n in rng.sample(range(MESSAGES), PEEKS):
        turns.insert(2 * n, f"peek:peek-{n}")
    client.submit(job_id=id, **job_of(id.hex(), *turns, "wait:end"))
    # Texts repeat, so that only the keys tell some messages apart.
    texts = [f"{id.hex()}/{rng.randrange(MESSAGES)}" for _ in range(MESSAGES)]
    events, unrepeated = world.folder / f"{id.hex()}.events", []
    events.touch()

    def send(n: int) -> dict[str, object]:
        return client.send(id, "message", json.dumps(texts[n]), key=f"event-{MESSAGES - n}")

    def is_idle() -> bool:
        return events.read_text().endswith("finally\n")

    for n in range(MESSAGES):
        time.sleep(rng.choice([0, 0.02, 0.2]) * rng.random())
        if rng.random() < 0.3:
            until("an attempt ends", is_idle, PATIENCE_S)
        counts[f"sent to a {send(n)['status']} job"] += 1
        unrepeated.append(n)
        while unrepeated and rng.random() < 0.5:
            assert send(unrepeated.pop(rng.randrange(len(unrepeated))))["duplicate"]
    for n in range(PEEKS):  # for the rounds whose messages the peeks have taken
        client.send(id, "message", '"spare"', key=f"spare-{n}")
    client.send(id, "end", '"end"')
    values, counts["attempts"] = result_of(client, id)
    counts["timeouts"] = values.count("timeout")
    spares = ["spare"] * (PEEKS - counts["timeouts"])
    expect([it for it in values if it != "timeout"], [*texts, *spares, "end"])
    assert all(send(n)["duplicate"] for n in unrepeated)
    return counts


def inject_faults(world, is_done):
    workers, counts = [world.worker(grace=grace, slots=8) for grace in (0, 1)], Counter()
    while not is_done.wait(FAULT_S):
        if counts.total() % 2:
            counts["deploys"] += 1
            workers.append(world.worker(grace=counts["deploys"] % 2, slots=8))
            workers.pop(0).stop()
        else:
            counts["leader kills"] += 1
            leader = until("a leader", lambda: (world.get("cluster") or {}).get("leader"))
            world.kill(leader)
            world.start_node(leader)
    return counts


def through_faults(world: World, options: argparse.Namespace, run_job: Callable) -> list:
    """Returns the result of `run_job` for each job."""
    world.cluster(3)
    client = world.enter_context(raftq.Client(world.addrs, PATIENCE_S, 2 * SENDERS))
    seeds, is_done = [f"{options.seed}/{it}" for it in range(options.jobs)], threading.Event()
    with ThreadPoolExecutor(SENDERS + 1) as pool:
        faults = pool.submit(inject_faults, world, is_done)
        try:
            results = list(pool.map(lambda seed: run_job(world, client, seed), seeds))
        finally:
            is_done.set()
    print(f"faults: {dict(faults.result())}")
    assert len(faults.result()) == 2, "a fault did not occur: use more jobs"
    return results


def signals(world, options):
    moments = Counter(through_faults(world, options, signal_one))
    print(f"{options.jobs} jobs got their own values: {dict(moments)}")
    assert len(moments) == 3, "a case did not occur: use more jobs"


def conversations(world: World, options: argparse.Namespace) -> None:
    counts = sum(through_faults(world, options, converse), Counter())
    print(f"{options.jobs} jobs got their {MESSAGES} messages once, in order: {dict(counts)}")
    assert len(counts) == 4, "a case did not occur: use more jobs"


def usage(node):
    """Returns a process's seconds of CPU, and its resident bytes."""
    fields = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
    ticks, pages = int(fields[11]) + int(fields[12]), int(fields[21])
    return ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE")


def measure(world, client, what):
    """Returns the highest idle CPU and memory of the nodes, and the median time of a submit."""
    time.sleep(IDLE_S)  # A snapshot may still be under way.
    before = {node: usage(node)[0] for node in world.nodes.values()}
    time.sleep(IDLE_S)
    cpu = max(usage(node)[0] - used for node, used in before.items()) / IDLE_S
    memory, times, ids = max(usage(node)[1] for node in before), [], []
    for _ in range(SUBMITS):
        started = time.monotonic()
        ids.append(client.submit(**job_of("other")))
        times.append(time.monotonic() - started)
        result_of(client, ids[-1])
    submit_s = statistics.median(times)
    print(f"{what}: {cpu:.1%} of a core, {memory >> 20} MiB, {submit_s * 1000:.2f} ms per submit")
    return cpu, memory, submit_s


def deadlines(client):
    jobs = client.list("pending", "tasks", limit=sys.maxsize)
    return {job["id"]: job["held_ms"] for job in jobs if job["attempt"] == 2 and job.get("held_ms")}


def check_asleep(client, expected, event, shift_ms=0):
    """Compares all deadlines, and then wakes a sample, which leaves `expected`."""
    actual = deadlines(client)
    expect(actual.keys() ^ expected.keys(), set())
    error_ms = max(abs(actual[id] - shift_ms - ms) for id, ms in expected.items())
    assert error_ms < 5000, f"{event} moved a deadline by {error_ms} ms"
    print(f"{len(actual)} sleepers survived {event}; deadlines are within {error_ms} ms")
    for id in random.sample(list(expected), min(SAMPLE, len(expected) // 2)):
        del expected[id]
        client.send(id, "nap")
        expect(result_of(client, id), ([], 2))


def start_with_clock(world, clock):
    """Starts the nodes with a wall clock that is offset by the contents of a file."""
    found = sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    assert found, "libfaketime is missing: install it"
    clock.write_text("+0")
    env = {"LD_PRELOAD": str(found[0]), "FAKETIME_TIMESTAMP_FILE": str(clock)}
    env |= {"FAKETIME_CACHE_DURATION": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    for node in world.peers:
        pid = world.start_node(node, **env).pid
        for name in (f"faketime_shm_{pid}", f"sem.faketime_sem_{pid}"):
            world.callback(Path("/dev/shm", name).unlink, missing_ok=True)
    world.wait_until_ready(PATIENCE_S)


def check_restore(backup, expected, source):
    with World(source.binary, source.library) as world:
        world.reserve()
        place = ["--data", world.data(1), "--advertise", world.addr(1)]
        world.raftq("backup", "restore", backup, "--paused=false", *place)
        world.start("node-1", world.binary, "node", *place[:2], "--listen", world.addr(1))
        world.worker()
        with raftq.Client(world.addrs, PATIENCE_S) as client:
            check_asleep(client, dict(expected), "a backup and restore")


def sleepers(world, options):
    world.flags = ["--slots", "0"]
    world.cluster(3)
    client, count = world.enter_context(raftq.Client(world.addrs, PATIENCE_S)), options.jobs
    world.worker(slots=64)
    before = measure(world, client, "no sleepers")
    for result in client.submit_batch([job_of("sleeper", "sleep:nap")] * count):
        assert isinstance(result, dict), result

    def are_asleep():
        return any(queue["held"] == count for queue in client.queues())

    until("all jobs sleep", are_asleep, PATIENCE_S + count / 10, pause=0.5)
    after = measure(world, client, f"{count} sleepers")
    print(f"a node's memory grew by {(after[1] - before[1]) // count} bytes per sleeper")
    expect(len(expected := deadlines(client)), count)

    world.kill()
    start_with_clock(world, clock := world.folder / "clock")
    check_asleep(client, expected, "a restart of all nodes")
    world.raftq("backup", "save", backup := world.folder / "backup")
    check_restore(backup, expected, world)
    for days in (2, 0):  # The first jump passes every deadline.
        clock.with_suffix(".new").write_text(f"+{days}d")
        clock.with_suffix(".new").replace(clock)

        def has_followed(days=days):
            created_ms = client.get(client.submit(**job_of("other")))["created_ms"]
            return round((created_ms - time.time() * 1000) / DAY_MS) == days

        until("the cluster's dates follow the clocks", has_followed, PATIENCE_S, pause=0.5)
        check_asleep(client, expected, f"a jump of the clocks to +{days}d", days * DAY_MS)
    assert after[0] <= before[0] + IDLE_CPU_ADDED_MAX, "the nodes are not idle"
    assert after[2] <= before[2] * SUBMIT_FACTOR_MAX, "the sleepers slow a submit"


def main():
    trials = {
        "signals": (signals, 10_000),
        "conversations": (conversations, 1000),
        "sleepers": (sleepers, 100_000),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftq", type=Path, help="the server's binary")
    parser.add_argument("trial", choices=trials)
    parser.add_argument("--jobs", type=int, help="default: 10,000, 1,000 or 100,000, by trial")
    parser.add_argument("--library", choices=LIBRARIES, default="python")
    parser.add_argument("--seed", type=int, default=1)
    add_library_options(parser)
    options = parser.parse_args()
    trial, default_jobs = trials[options.trial]
    options.jobs = options.jobs or default_jobs
    sys.stdout.reconfigure(line_buffering=True)
    with World(existing(options.raftq), library(options.library, options)) as world:
        trial(world, options)


if __name__ == "__main__":
    main()
