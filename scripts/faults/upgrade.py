#!/usr/bin/env python3
"""Rolling upgrades: nodes of a cluster under load run a newer program, one after the other, and go back to the older."""

from __future__ import annotations

import argparse
import hashlib
import itertools
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Dict, Iterator, List, Optional, Sequence, Tuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

from cluster import free_ports
from disk_world import CANNOT_RUN, HERE, CannotLook, Cluster, Lost, die, end_on_signals, held_by, program, say, until
from releases import NEWEST
from upgrade_packages import ROUND_S, Packages, missing_tool

NODES = 3
ORDERS = list(itertools.permutations(range(1, NODES + 1)))

# The log is cut so early that a node which was away while much was written has to be sent a snapshot.
FLAGS = ["--slots", "4", "--log-keep", "1MiB", "--snapshot-at", "1MiB"]
BULK_JOBS, BULK_BYTES = 96, 32 << 10

# Threads that submit, by the older and the newer program in turn, and the pause of each between two submits.
LANES = 4
PAUSE_S = 0.02

# Jobs of which all but one wait for that one, and submits acknowledged between two replacements.
FAMILY_JOBS = 8
ACKS_BETWEEN = 50

# How long a replaced node may take until it serves, and the jobs until all have ended.
READY_S = 60
ENDED_S = 90

# The level rises 10 s after the last member runs the newer program. When it is held, it is watched for so long.
HELD_S = 13

# Both followers stand still for so long before the leader is killed, in every other run: what it appends then is on
# its disk alone. Shorter than an election's timeout.
FROZEN_S = 0.12

# The moment of the kill is sought by steps, each shorter than the one before.
STEP_FIRST_S, STEP_LAST_S = 0.2, 0.02

# The exit code of a node that meets what a newer release wrote.
TOO_NEW = 9

# The exit code of a client whose token is rejected.
DENIED = 7

HELP = """
Three real nodes run the older program under load, and are replaced by the newer one, in each of the six orders, and
then go back. Everything that was acknowledged must be there and must have ended as it should, and the digests of all
nodes must be equal at all times. Then the newer program stays, and the level of the cluster rises; the leader is killed
in the middle of that, at another moment in each run. In the end the older program must refuse the data directories, and
leave them as they are. If both programs have the same highest level, nothing can rise: --kills is ignored, and one run
checks that the newer program works at that level.

Clients and workers of both versions run throughout, with tokens. So do the Python and Node.js packages of the newest
release, which need Node.js and msgpack (RAFTQ_PYTHON selects the interpreter). Exit code 77: one of these is missing.

The older binary is the one given with --old, or else that of the newest release: from the environment variable
RAFTQ_OLD_<COMMIT>, or built from its commit.
"""


@dataclass(frozen=True)
class End:
    """How a job stands when all is over, as `raftq list --json` has it."""

    status: str
    exit_code: Optional[int] = None
    output: str = ""


# Of a job that is there, and of which nobody knows how it ends.
ANY = End("any")


@dataclass(frozen=True)
class Figures:
    """What a run came to."""

    replaced: int
    acked: int
    gap_s: float

    def __str__(self) -> str:
        return f"{self.acked} jobs acknowledged, 0 lost, longest gap {self.gap_s * 1000:.0f} ms"


def with_token(token: Optional[str]) -> Dict[str, str]:
    """Returns the variables of a client or worker that presents this token."""
    return {"RAFTQ_TOKEN": token} if token else {}


class Nodes(Cluster):
    """Three nodes, each of which runs the program that it was given last."""

    def __init__(self, older: str, newer: str, folder: Path) -> None:
        super().__init__(older, NODES, folder, [])
        self.flags = FLAGS
        self.older, self.newer = older, newer
        self.programs: Dict[int, str] = dict.fromkeys(self.ids, older)

    def node_command(self, node: int) -> List[object]:
        return [self.programs[node], *super().node_command(node)[1:], "--tag", f"node{node}"]

    def ask(
        self, client: str, *words: str, nodes: Optional[Sequence[int]] = None, token: Optional[str] = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs a verb of one of the two programs: each must be a client of any node."""
        command = self.command(*words, at=[self.addr(node) for node in nodes or self.ids], binary=client)
        return self.execute(command, with_token(token), timeout=READY_S + 30)

    def done(self, client: str, *words: str, nodes: Optional[Sequence[int]] = None, token: Optional[str] = None) -> str:
        """Does the same, and returns what it prints; it must succeed."""
        answer = self.ask(client, *words, nodes=nodes, token=token)
        if answer.returncode != 0:
            raise Lost(f"raftq {' '.join(words)} ends with {answer.returncode}: {answer.stderr.strip()[-400:]}{self.last_words()}")
        return answer.stdout

    def last_words(self) -> str:
        """Returns the end of the log of each node that has ended by itself."""
        return "".join(f"\nnode {node} has ended: {self.log_since(node, 0)[-600:]}" for node in self.exited())

    def name(self, node: int) -> str:
        return "newer" if self.programs[node] == self.newer else "older"

    def level(self) -> Optional[Dict[str, Any]]:
        """Returns what `cluster level` says; nothing without a leader."""
        answer = self.ask(self.newer, "--timeout", "2s", "cluster", "level", "--json")
        return json.loads(answer.stdout) if answer.returncode == 0 else None

    def start_worker(self, client: str, name: str, token: Optional[str]) -> subprocess.Popen[bytes]:
        """Starts a worker that gives back each payload of the queue `mail`."""
        words = ["worker", "--queue", "mail", "--name", name, "--tag", name, "--exec", "cat"]
        return self.spawn(f"worker-{name}", self.command(*words, binary=client), with_token(token))

    def add_token(self, name: str, *options: str) -> str:
        """Creates a token with the older client."""
        return self.done(self.older, "token", "add", name, *options).strip()

    def stop(self, node: int) -> None:
        """Ends a node as a service manager does."""
        self.nodes[node].terminate()
        code = self.ended(node, READY_S)
        if code != 0:
            raise Lost(f"node {node}, told to stop, ends with {code}: {self.log_since(node, 0)[-600:]}")


class Witness:
    """Looks at every node all the time: two digests of one index that differ, or two leaders of a term, are a fault."""

    def __init__(self, cluster: Nodes) -> None:
        self.cluster = cluster
        self.digests: Dict[int, Tuple[str, str]] = {}
        self.fault: Optional[str] = None
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        while not self.stopping.wait(0.05) and not self.fault:
            for node in self.cluster.ids:
                try:
                    self._look(node)
                except (OSError, KeyError):
                    continue  # It is being replaced, and has answered in part or not at all.
                except Lost as broken:
                    self.fault = str(broken)

    def _look(self, node: int) -> None:
        who = f"node {node} ({self.cluster.name(node)})"
        answer = self.cluster.text(node, ["nodes"])
        own = re.search(rf"^{node}\*? .* self +([0-9a-f]+)@(\d+)$", answer, re.M)
        if own:
            digest, index = own[1], int(own[2])
            other, whose = self.digests.setdefault(index, (digest, who))
            if other != digest:
                raise Lost(f"digests differ at {index}: {whose} has {other}, {who} has {digest}")
        self.cluster.note_leaders([node])

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join(20)


@dataclass
class Load:
    """Submits jobs of every kind from several threads, and notes when each was acknowledged and how it is to end."""

    cluster: Nodes
    seed: str
    # Half of the threads submit with this token.
    token: Optional[str]
    ends: Dict[str, End] = field(default_factory=dict)
    unsure: Dict[str, End] = field(default_factory=dict)
    acks: List[float] = field(default_factory=list)
    fault: Optional[str] = None

    def __post_init__(self) -> None:
        self.lock, self.stopping = threading.Lock(), threading.Event()
        self.threads = [threading.Thread(target=self._lane, args=(lane,), daemon=True) for lane in range(LANES)]
        for thread in self.threads:
            thread.start()

    def _lane(self, lane: int) -> None:
        dice = random.Random(f"{self.seed} {lane}")
        client = (self.cluster.older, self.cluster.newer)[lane % 2]
        token = self.token if lane >= LANES // 2 else None
        former: Optional[str] = None
        for number in itertools.count():
            if self.stopping.wait(PAUSE_S) or self.fault:
                return
            job = f"{dice.getrandbits(128):032x}"
            options, command, end = kind(number, job, former)
            words = ["submit", "--id", job, *options, *command]
            try:
                answer = self.cluster.ask(client, *words, token=token)
            except subprocess.TimeoutExpired:
                self.fault = f"a submit of {READY_S} s: raftq {' '.join(words)}"
                return
            self._note(job, end, answer, words)
            if answer.returncode == 0 and end.status == "completed":
                former = job
            if answer.returncode == 0 and end.status == "cancelled":
                self._cancel(client, job, end, token)

    def _note(self, job: str, end: End, answer: subprocess.CompletedProcess[str], words: List[str]) -> None:
        with self.lock:
            if answer.returncode == 0 and answer.stdout.strip() == job:
                self.acks.append(time.monotonic())
                self.ends[job] = end
            elif answer.returncode == 6:
                self.unsure[job] = end
            elif answer.returncode != 4:
                self.fault = f"raftq {' '.join(words)} ends with {answer.returncode}: {answer.stdout}{answer.stderr[-400:]}"

    def _cancel(self, client: str, job: str, end: End, token: Optional[str]) -> None:
        """Cancels a job. Until that is acknowledged nobody knows how it ends."""
        with self.lock:
            self.ends[job] = ANY
        if self.cluster.ask(client, "cancel", job, token=token).returncode == 0:
            with self.lock:
                self.ends[job] = end

    def bulk(self, jobs: int) -> None:
        """Submits more than the log keeps."""
        ids = [f"{random.getrandbits(128):032x}" for _ in range(jobs)]
        lines = [json.dumps({"queue": "kept", "id": job, "payload": job * (BULK_BYTES // 32)}) for job in ids]
        answer = self.cluster.call("submit", "--batch", "-", input="\n".join(lines))
        with self.lock:
            self.ends.update(dict.fromkeys(answer.stdout.split(), End("pending")))

    def family(self) -> None:
        """Submits jobs that wait for each other, all or none of them, and one that is run when they have ended."""
        cluster, completed = self.cluster, End("completed", 0, "x\n")
        last = cluster.done(cluster.newer, "batch", "open", "--", "echo", "x").strip()
        first, *others = ids = [f"{random.getrandbits(128):032x}" for _ in range(FAMILY_JOBS)]
        lines: List[Dict[str, Any]] = [{"id": first, "in": "300ms"}, *({"id": job, "after": [first]} for job in others)]
        given = "".join(json.dumps({**line, "in-batch": last, "command": ["echo", "x"]}) + "\n" for line in lines)
        answer = cluster.call("submit", "--atomic", "--batch", "-", input=given)
        if answer.stdout.split() != ids:
            raise Lost(f"an atomic batch was not taken ({answer.returncode}): {answer.stderr[-400:]}")
        cluster.done(cluster.older, "batch", "close", last)
        with self.lock:
            self.ends.update(dict.fromkeys([last, *ids], completed))

    def count(self) -> int:
        with self.lock:
            return len(self.acks)

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join(READY_S + 30)

    def gap_s(self) -> float:
        """Returns the longest time in which nothing was acknowledged."""
        with self.lock:
            acks = sorted(self.acks)
        return max((after - before for before, after in zip(acks, acks[1:])), default=0.0)


def kind(number: int, job: str, former: Optional[str]) -> Tuple[List[str], List[str], End]:
    """Returns the options, the command and the end of the `number`-th job of a thread. Half of them are payloads that
    nobody fetches: they wait. Nodes run the others, and two workers those of the queue `mail`."""
    echo = ["--", "echo", job]
    completed = End("completed", 0, f"{job}\n")
    kinds: List[Tuple[List[str], List[str], End]] = [
        ([], echo, completed),
        (["--in", "500ms", "--priority", "9"], echo, completed),
        (["--retries", "1", "--backoff", "100ms"], ["--", "sh", "-c", "exit 7"], End("failed", 7)),
        (["--job-timeout", "30s"], ["--", "sh", "-c", f"sleep 1; echo {job}"], completed),
        (["--after", former] if former else [], echo, completed),
        (["--in", "1h"], echo, End("cancelled")),
        (["--tag", f"node{number % NODES + 1}"], echo, completed),
        (["--queue", "mail"], ["--payload", job], End("completed", 0, job)),
    ]
    if number % 2:
        return ["--queue", "kept"], ["--payload", job], End("pending")
    return kinds[number // 2 % len(kinds)]


class Run:
    """One cluster with its load, from three nodes of the older program to the checks at the end."""

    def __init__(self, older: str, newer: str, folder: Path, seed: str) -> None:
        self.cluster = Nodes(older, newer, folder)
        self.older, self.newer = older, newer
        self.load: Optional[Load] = None
        self.witness: Optional[Witness] = None
        self.workers: Dict[str, subprocess.Popen[bytes]] = {}
        self.packages = Packages(self.cluster)
        self.replaced = 0
        self.seed = seed
        self.first_level = level_max(older)
        self.token: Optional[str] = None
        self.revoked_token: Optional[str] = None

    def begin(self) -> None:
        for node in self.cluster.ids:
            self.cluster.start_node(node)
        self.cluster.wait_leader()
        until("the older version's highest level", lambda: (self.cluster.level() or {}).get("level") == self.first_level)
        self.token = self.cluster.add_token("load", "--commands", "--queue", "default", "--queue", "kept", "--queue", "mail")
        self.revoked_token = self.add_revoked_token("revoked-before")
        self.cluster.done(self.older, "cron", "add", "tick", "@every 1s", "--queue", "ticks", "--", "true")
        self.holder = self.submit_unique(self.older)
        for client, name in ((self.older, "older"), (self.newer, "newer")):
            token = self.cluster.add_token(name, "--role", "worker", "--queue", "mail")
            self.workers[name] = self.cluster.start_worker(client, name, token)
        self.packages.start(NEWEST.commit)
        self.wait_for_tasks(1)
        self.load, self.witness = Load(self.cluster, self.seed, self.token), Witness(self.cluster)

    def wait_for_tasks(self, rounds: int) -> None:
        """Waits until each released package has completed this many more rounds."""
        before = self.packages.rounds()

        def has_advanced() -> bool:
            self.packages.check()
            return all(now >= then + rounds for then, now in zip(before, self.packages.rounds()))

        until("tasks of the released packages", has_advanced, ROUND_S)

    def add_revoked_token(self, name: str) -> str:
        """Returns a token that the older client has created and revoked."""
        token = self.cluster.add_token(name)
        tokens = map(json.loads, self.cluster.done(self.older, "token", "list", "--json").splitlines())
        self.cluster.done(self.older, "token", "revoke", *(each["id"] for each in tokens if each["name"] == name))
        return token

    def check_clients(self) -> None:
        """Checks clients and workers of both versions against a cluster that has the newer program's level."""
        cluster = self.cluster
        # The current round may have started below the new level.
        self.wait_for_tasks(2)
        revoked = [self.revoked_token, self.add_revoked_token("revoked-after")]
        for client, worker in itertools.product((self.older, self.newer), self.workers):
            submit = ["submit", "--wait", "--queue", "mail", "--tag", worker, "--payload", worker]
            output = cluster.done(client, "--timeout", f"{READY_S}s", *submit, token=self.token)
            if output.strip() != worker:
                raise Lost(f"the {worker} worker returned {output!r} instead of its payload")
        attempts = [("a token for other queues", self.token), *(("a revoked token", token) for token in revoked)]
        for client, (what, token) in itertools.product((self.older, self.newer), attempts):
            answer = cluster.ask(client, "submit", "--queue", "forbidden", "--payload", "x", token=token)
            if answer.returncode != DENIED:
                raise Lost(f"{client} with {what} exits with {answer.returncode}, not {DENIED}: {answer.stderr[-400:]}")

    def submit_unique(self, client: str) -> str:
        """Returns the job that has the key, for an hour: the first one that was submitted with it."""
        words = ["submit", "--queue", "kept", "--unique", "once", "--unique-for", "1h", "--payload", "x"]
        return self.cluster.done(client, *words).strip()

    def tend(self) -> None:
        """Raises what a thread has found, or a node or worker that has ended by itself."""
        assert self.load and self.witness
        self.packages.check()
        for name, worker in self.workers.items():
            if worker.poll() is not None:
                raise Lost(f"the worker of the {name} program has ended with {worker.returncode}")
        fault = self.load.fault or self.witness.fault or self.cluster.last_words()
        if fault:
            raise Lost(fault)

    def replace(self, node: int, newer: bool) -> None:
        """Has a node run the other program; returns when it serves, everybody sees it, and the load has gone on."""
        assert self.load
        began = time.monotonic()
        self.swap(node, newer)
        self.wait_served(node)
        cluster, took_s = self.cluster, time.monotonic() - began
        if self.submit_unique(cluster.programs[node]) != self.holder:
            raise Lost(f"the unique key of {self.holder} was given away once more")
        how = ", with a snapshot" if int(cluster.values(node, "raft").get("snapshots_received", 0)) else ""
        say(f"  node {node} runs the {cluster.name(node)} program after {took_s:.1f} s{how}")
        enough = self.load.count() + ACKS_BETWEEN
        until("jobs acknowledged after a node was replaced", lambda: self.has_acked(enough))
        self.wait_for_tasks(1)

    def swap(self, node: int, newer: bool) -> None:
        """Ends a node, and starts a program on its data directory."""
        assert self.load
        self.cluster.stop(node)
        # The second one that goes there, and the second one that goes back, miss more than the others keep. The log is
        # cut when it has outgrown the last snapshot.
        if self.replaced % NODES == 1:
            self.load.bulk(BULK_JOBS * (1 + self.replaced // NODES))
        self.load.family()
        self.cluster.programs[node] = self.newer if newer else self.older
        self.cluster.start_node(node)
        self.replaced += 1

    def wait_served(self, node: int) -> None:
        """Waits as an operator does."""
        wait = ["--timeout", f"{READY_S}s", "cluster"]
        self.cluster.done(self.cluster.programs[node], *wait, "ready", "--wait", nodes=[node])
        self.cluster.done(self.cluster.programs[node], *wait, "status", "--wait")
        self.tend()

    def has_acked(self, enough: int) -> bool:
        assert self.load
        self.tend()
        return self.load.count() >= enough

    def hold(self) -> None:
        """Keeps the level where it is. That needs a leader of the newer program."""
        cluster = self.cluster
        newer = [node for node in cluster.ids if cluster.programs[node] == self.newer]
        leader = int(cluster.done(self.newer, "cluster", "leader"))
        if leader not in newer:
            cluster.done(self.newer, "cluster", "transfer", "--to", str(newer[0]))
        older = [node for node in cluster.ids if node not in newer]
        until(f"`cluster level` waits for {older} alone", lambda: (cluster.level() or {}).get("waits_for") == older)
        cluster.done(self.newer, "cluster", "level", "--hold")

    def check_held(self) -> None:
        """Looks for longer than a rise takes that the level stays where it is, whoever leads."""
        end = time.monotonic() + HELD_S
        self.cluster.done(self.newer, "cluster", "transfer")
        while True:
            level = until("a leader that tells the level", self.cluster.level)
            if level["level"] != self.first_level or not level["held"]:
                raise Lost(f"the level was held, and now cluster level says {level}")
            self.tend()
            if time.monotonic() > end:
                return
            time.sleep(0.5)

    def has_risen(self) -> bool:
        self.tend()
        answer = self.cluster.ask(self.newer, "--timeout", "2s", "cluster", "status", "--json")
        return answer.returncode == 0 and json.loads(answer.stdout)["level"] > self.first_level

    def finish(self) -> Figures:
        """Ends the load and checks everything: all is there, all has ended as it should, all nodes are alike."""
        assert self.load and self.witness
        cluster, load = self.cluster, self.load
        load.stop()
        self.packages.finish()
        cluster.done(self.older, "cron", "pause", "tick")
        until("the end of all jobs", self._are_ended, ENDED_S)
        cluster.settle(self.tend)
        self._check_ends()
        self._check_cron()
        for node in cluster.ids:
            missing = held_by(cluster, node, list(load.ends))
            if missing:
                raise Lost(f"node {node} lacks {len(missing)} of {len(load.ends)} acknowledged jobs, {missing[0]} is one")
        self.tend()
        return Figures(self.replaced, len(load.ends), load.gap_s())

    def end(self) -> None:
        """Ends everything that runs."""
        for thread in (self.load, self.witness):
            if thread:
                thread.stopping.set()
        self.cluster.close()
        for thread in (self.load, self.witness):
            if thread:
                thread.stop()

    def _are_ended(self) -> bool:
        """Tells whether no job is left that a node can run: those of `kept` wait for ever."""
        self.tend()
        rows = [self._rows("--status", status) for status in ("pending", "running")]
        return all(row["queue"] in ("kept", "filler") for row in itertools.chain(*rows))

    def _rows(self, *words: str) -> List[Dict[str, Any]]:
        answer = self.cluster.ask(self.older, "--timeout", f"{READY_S}s", "list", "--json", "--limit", "100000000", *words)
        if answer.returncode != 0:
            raise CannotLook(f"the list of jobs broke off: {answer.stderr[-300:]}")
        return [json.loads(line) for line in answer.stdout.splitlines()]

    def _check_ends(self) -> None:
        assert self.load
        ends = {str(row["id"]): End(str(row["status"]), row["exit_code"], str(row["output"])) for row in self._rows()}
        for job, end in self.load.ends.items():
            if job not in ends:
                raise Lost(f"job {job} was acknowledged, and is gone")
            if end not in (ANY, ends[job]):
                raise Lost(f"job {job} was to end as {end}, and is {ends[job]}: {self.cluster.done(self.older, 'show', job)}")
        for job, end in self.load.unsure.items():
            # Who does not know that a job was taken does not cancel it.
            if job in ends and end.status != "cancelled" and ends[job] != end:
                raise Lost(f"job {job}, which may or may not have been taken, was to end as {end}, and is {ends[job]}")

    def _check_cron(self) -> None:
        """Each slot of the cron became one job, whoever led."""
        cron = json.loads(self.cluster.done(self.newer, "cron", "show", "tick", "--json"))
        slots = (cron["last_slot_ms"] - cron["created_ms"]) // 1000
        jobs = len(self._rows("--queue", "ticks"))
        if not slots == cron["fired"] == jobs:
            raise Lost(f"a cron had {slots} slots, fired {cron['fired']} times, and made {jobs} jobs")


def there_and_back(run: Run, order: Sequence[int], can_rise: bool) -> Figures:
    """Replaces all nodes by the newer program and, before the level rises, by the older one again."""
    run.begin()
    for node in order[:-1]:
        run.replace(node, newer=True)
    if can_rise:
        run.hold()
    run.replace(order[-1], newer=True)
    for node in order:
        run.replace(node, newer=False)
    return run.finish()


def keep_level(run: Run, order: Sequence[int]) -> Figures:
    """Replaces all nodes by a newer program that adds no level."""
    run.begin()
    for node in order:
        run.replace(node, newer=True)
    run.check_clients()
    level = until("a leader that tells the level", run.cluster.level)
    if not level["level"] == level["level_max"] == run.first_level:
        raise Lost(f"both programs have level {run.first_level}, and cluster level says {level}")
    return run.finish()


def release_level(run: Run, order: Sequence[int]) -> Figures:
    """Replaces all nodes by the newer program while the level is held, and then lets it rise."""
    run.begin()
    for node in order[:-1]:
        run.replace(node, newer=True)
    run.hold()
    run.replace(order[-1], newer=True)
    run.check_held()
    run.cluster.done(run.newer, "cluster", "level", "--release")
    until("the level rises once it is released", run.has_risen, READY_S)
    run.check_clients()
    return run.finish()


class Moment:
    """When the leader is killed, in seconds after the last member was started: sought by steps, so that some leaders die
    just before the level has risen and some just after."""

    def __init__(self, risen_s: float) -> None:
        self.at_s, self.step_s = risen_s, STEP_FIRST_S

    def learn(self, had_risen: bool) -> None:
        self.at_s += -self.step_s if had_risen else self.step_s
        self.step_s = max(self.step_s / 2, STEP_LAST_S)


def raise_level(run: Run, order: Sequence[int], moment: Optional[Moment], is_frozen: bool) -> Tuple[Figures, float]:
    """Replaces all nodes by the newer program and kills the leader when the level is about to rise, if there is a moment
    for it. Returns also after how many seconds the level was seen to have risen."""
    run.begin()
    cluster = run.cluster
    for node in order[:-1]:
        run.replace(node, newer=True)
    # From here on time counts: whoever waits until the last one serves may see too late that the level has risen.
    run.swap(order[-1], newer=True)
    began = time.monotonic()
    if moment:
        kill_leader(run, began, moment, is_frozen)
    until("the level rises", run.has_risen, READY_S)
    risen_s = time.monotonic() - began
    say(f"  the level rose after {risen_s:.1f} s")
    run.wait_served(order[-1])
    run.check_clients()
    return run.finish(), risen_s


def kill_leader(run: Run, began: float, moment: Moment, is_frozen: bool) -> None:
    """Kills the leader at the moment, starts it again, and tells the moment what the next leader found."""
    cluster = run.cluster
    leader = cluster.wait_leader()
    others = [node for node in cluster.ids if node != leader] if is_frozen else []
    time.sleep(max(0.0, began + moment.at_s - time.monotonic() - (FROZEN_S if is_frozen else 0)))
    for node in others:
        cluster.nodes[node].freeze()
    time.sleep(FROZEN_S if is_frozen else 0)
    cluster.kill(leader)
    killed_s = time.monotonic() - began
    for node in others:
        cluster.nodes[node].thaw()
    cluster.wait_leader([node for node in cluster.ids if node != leader])
    level = until("a leader that tells the level", cluster.level)["level"]
    how = ", when the others had stood still" if is_frozen else ""
    say(f"  leader {leader} killed after {killed_s:.2f} s{how}: the next one finds level {level}")
    moment.learn(level > run.first_level)
    cluster.start_node(leader)
    run.wait_served(leader)


def check_refused(run: Run, node: int) -> str:
    """Starts the older program on a copy of a node's directory, which it must refuse and leave as it is. Returns what it
    says."""
    cluster = run.cluster
    copy = cluster.folder / "copy"
    shutil.copytree(cluster.data(node), copy)
    before = hashes(copy)
    addrs = [f"127.0.0.1:{port}" for port in free_ports(NODES)]
    peers = ",".join(f"{n}={addr}" for n, addr in enumerate(addrs, 1))
    command = [run.older, "node", "--id", str(node), "--listen", addrs[node - 1], "--peers", peers, "--data", str(copy)]
    try:
        ended = cluster.execute(command, timeout=20)
    except subprocess.TimeoutExpired:
        raise Lost("the older program runs on a directory of a higher level") from None
    after = hashes(copy)
    changed = sorted(name for name in {*before, *after} if before.get(name) != after.get(name))
    said = ended.stderr.strip().replace("\n", " | ")
    if changed:
        raise Lost(f"the older program has changed {changed} in a directory of a higher level, and says: {said}")
    if ended.returncode != TOO_NEW or "written by a newer raftq" not in said:
        raise Lost(f"the older program ends with {ended.returncode} on a directory of a higher level, and says: {said}")
    shutil.rmtree(copy)
    return f"exit code {ended.returncode}: {said}"


def hashes(folder: Path) -> Dict[str, str]:
    """Returns the hash of every file but `lock`."""
    files = (path for path in folder.rglob("*") if path.is_file() and path.name != "lock")
    return {str(path.relative_to(folder)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def level_max(raftq: str) -> int:
    """Returns a binary's highest level."""
    level = re.search(r"highest level (\d+)", subprocess.check_output([raftq, "--version"], text=True))
    return int(level[1]) if level else die(2, f"upgrade.py: {raftq} is too old for a rolling upgrade")


def released_binary(commit: str) -> str:
    """Returns the binary of a release: the one in RAFTQ_OLD_<COMMIT>, or one that is built from the commit."""
    given = os.environ.get(f"RAFTQ_OLD_{commit}")
    return raftq_at(given) if given else released(commit)


def released(commit: str, profile: str = "release") -> str:
    """Returns the program of a commit. It is built once, in a directory of its own: a release with other settings shares
    no dependencies with target/release, and would replace the program there."""
    found = git("rev-parse", "--verify", "--quiet", "--short=7", f"{commit}^{{commit}}")
    if found.returncode != 0:
        code, what_to_do = missing(commit)
        die(code, f"upgrade.py: {what_to_do}")
    name = found.stdout.strip()
    target = Path(os.environ.get("CARGO_TARGET_DIR", HERE / "target")).resolve() / "released"
    kept, source = target / name / f"raftq-{profile}", target / name / "source"
    if kept.exists():
        return str(kept)
    say(f"building the program of {name}, once, as {kept}")
    settings = {"CODEGEN_UNITS": "16", "LTO": "off", "DEBUG": "0"}
    env = {**os.environ, **{f"CARGO_PROFILE_RELEASE_{key}": value for key, value in settings.items()}}
    env["CARGO_TARGET_DIR"] = str(target / "build")
    remove_source(source)
    try:
        subprocess.run(["git", "worktree", "add", "--quiet", "--force", "--detach", str(source), name], cwd=HERE, check=True)
        subprocess.run(["cargo", "build", "--profile", profile, "--locked", "--quiet", "--bin", "raftq"], cwd=source, env=env, check=True)
        aside = kept.with_suffix(".new")
        shutil.copy2(target / "build" / profile / "raftq", aside)
        aside.rename(kept)
    finally:
        remove_source(source)
    return str(kept)


def git(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *words], cwd=HERE, capture_output=True, text=True)


def remove_source(source: Path) -> None:
    """Removes a worktree, also one that an interrupted build has left."""
    git("worktree", "remove", "--force", "--force", str(source))
    shutil.rmtree(source, ignore_errors=True)


def missing(commit: str) -> Tuple[int, str]:
    """Returns the exit code and what to do when the commit of the older program is not here."""
    inside = git("rev-parse", "--is-shallow-repository")
    if inside.returncode != 0:
        return CANNOT_RUN, "CANNOT RUN: there is no history here; give the older program itself: --old FILE"
    if inside.stdout.strip() == "true":
        return CANNOT_RUN, f"CANNOT RUN: {commit} is not in this shallow clone: git fetch --unshallow, or --old FILE"
    return 2, f"there is no commit {commit} here: git fetch, or give the program itself: --old FILE"


def number(text: str) -> int:
    if not text.isdigit():
        raise argparse.ArgumentTypeError(f"{text}: a number from 0 on")
    return int(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="upgrade.py", description=HELP, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--old", metavar="FILE", help=f"the older program (default: that of {NEWEST.version})")
    add("--new", metavar="FILE", help="the newer program (default: built now, as target/release/raftq)")
    add("--orders", metavar="N", type=number, default=6, help="runs there and back, by turns in each of the six orders (default 6)")
    add("--kills", metavar="N", type=number, default=3, help="leaders killed while the level rises, each in a run of its own (default 3)")
    add("--seed", metavar="N", type=number, default=1, help="which ids the jobs have (default 1)")
    add("--dir", help="where the data is kept while it runs (default: a temporary directory)")
    return parser.parse_args()


def raftq_at(path: str) -> str:
    """Returns the absolute path of a program that was given."""
    found = shutil.which(path) or die(2, f"upgrade.py: {path} is no program")
    return str(Path(found).absolute())


@contextmanager
def cluster_of(older: str, newer: str, folder: Path, seed: str) -> Iterator[Run]:
    """A run in a directory of its own, which stays if something was found."""
    run = Run(older, newer, folder / seed, seed)
    try:
        yield run
    finally:
        run.end()
    shutil.rmtree(folder / seed)


def play(options: argparse.Namespace, older: str, newer: str, folder: Path) -> str:
    """Plays all runs, and returns what they came to."""
    can_rise = level_max(older) < level_max(newer)
    figures: List[Figures] = []
    for turn in range(options.orders):
        order = ORDERS[turn % len(ORDERS)]
        say(f"there and back, nodes {order}")
        with cluster_of(older, newer, folder, f"{options.seed}-order{turn}") as run:
            figures.append(there_and_back(run, order, can_rise))
        say(f"  {figures[-1]}")
    gap_s = max((some.gap_s for some in figures), default=0.0)
    ending = f"{options.kills} leaders killed at the raise"
    if not can_rise:
        say(f"the level stays, nodes {ORDERS[-1]}")
        with cluster_of(older, newer, folder, f"{options.seed}-same") as run:
            figures.append(keep_level(run, ORDERS[-1]))
        say(f"  {figures[-1]}")
        ending = f"no raise, because both programs have level {run.first_level}"
    moment: Optional[Moment] = None
    # The first two kill nobody: one holds the level, and the next one shows when it rises.
    for turn in range(options.kills + 2 if can_rise else 0):
        order = ORDERS[turn % len(ORDERS)]
        say(f"the level rises, nodes {order}")
        with cluster_of(older, newer, folder, f"{options.seed}-level{turn}") as run:
            if turn == 0:
                some = release_level(run, order)
            else:
                some, risen_s = raise_level(run, order, moment, is_frozen=turn % 2 == 1)
                moment = moment or Moment(risen_s)
            for node in run.cluster.ids:
                run.cluster.stop(node)
            refusal = check_refused(run, order[0])
        figures.append(some)
        say(f"  {some}; then the older program ends with {refusal}")
    return (
        f"upgrade: {options.orders} times there and back, {sum(some.replaced for some in figures)} nodes replaced, "
        f"{sum(some.acked for some in figures)} jobs acknowledged, 0 lost, longest gap {gap_s * 1000:.0f} ms; {ending}"
    )


def main() -> None:
    options = parse()
    end_on_signals()
    older = raftq_at(options.old) if options.old else released_binary(NEWEST.commit)
    newer = raftq_at(options.new or program())
    if tool := missing_tool():
        die(CANNOT_RUN, f"upgrade.py: CANNOT RUN: the released packages need {tool}")
    folder = Path(tempfile.mkdtemp(prefix="raftq-upgrade-", dir=options.dir))
    try:
        came_to = play(options, older, newer, folder)
    except Lost as broken:
        die(1, f"upgrade.py: {broken}\ndata in {folder}")
    except (CannotLook, subprocess.SubprocessError) as unknown:
        shutil.rmtree(folder, ignore_errors=True)
        die(2, f"upgrade.py: nobody knows whether all is well: {unknown}")
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        die(130, "upgrade.py: interrupted")
    shutil.rmtree(folder, ignore_errors=True)
    say(came_to)


if __name__ == "__main__":
    main()
