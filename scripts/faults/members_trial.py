#!/usr/bin/env python3
"""Types the commands that change members at a real cluster under a steady load, and prints what came of them:

  blank     two of three come back empty with their old command lines, and what they advise is done
  replace   one of three directories is deleted and replaced; the old one is put back
  resize    3 -> 5 -> 3 nodes, with the leader among the removed
  moments   each verb without a quorum, during another change, twice, and with a wrong id

Exit code 1: something acknowledged was lost, or a command did not do what it should. Times are printed, not judged.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))

import cluster as kit
from cluster import Failure as Broken

PATIENCE_S = 60.0  # for anything that is waited for
LOOK_S = 0.1  # from one look to the next
SUBMIT_PAUSE_S, COMMAND_PAUSE_S = 0.02, 0.25  # of the two submitters
CALM_S = 3.0  # of load without a change, for comparison
RETIRED = 10  # the exit code of a node that was removed or replaced
NOBODY = "99"  # an id that no node has
VOTER = ("follower", "leader")

until = partial(kit.until, seconds=PATIENCE_S, pause=LOOK_S)


class Node:
    """One start of `raftq node`."""

    def __init__(self, cluster: "Cluster", addr: str, data: Path, flags: tuple[str, ...]) -> None:
        self.addr, self.data, self.flags = addr, data, flags
        words = [cluster.binary, "node", "--slots", "2", "--listen", addr, "--data", data, *flags]
        self.process = cluster.start(f"start-{len(cluster.starts)}", *words)
        self.log, self.kill = self.process.log_path, self.process.kill

    def runs(self) -> bool:
        return not self.process.has_exited()

    def says(self, words: str) -> str:
        """Waits for a line of its log with these words, and returns it."""
        until(f"{words!r} in {self.log}", lambda: not self.runs() or words in self.process.log())
        lines = [line for line in self.process.log().splitlines() if words in line]
        if not lines:
            raise Broken(f"a node has ended without {words!r}: {self.log}")
        return re.sub(r"^\[.*?\] ", "", lines[-1])

    def ends(self, code: int, words: str) -> str:
        if self.process.exit_code(PATIENCE_S) != code:
            raise Broken(f"exit code {self.process.returncode}, not {code}: {self.log}")
        return f"exit {code}: {self.says(words)}"


class Cluster(kit.Cluster):
    """Nodes that join and leave, and so have no fixed number or address."""

    timeout_s = 2 * PATIENCE_S

    def __init__(self, program: str, folder: Path) -> None:
        super().__init__(program, 3, folder)
        self.starts: list[Node] = []

    def found(self) -> None:
        peers = ",".join(f"{id}={addr}" for id, addr in self.peers.items())
        for node in [self.launch("--id", str(id), "--peers", peers, addr=addr) for id, addr in self.peers.items()]:
            self.wait_role(node, *VOTER)

    def launch(self, *flags: str, addr: str = "", data: Path | None = None) -> Node:
        """Starts a node, at a new address and with a new directory unless they are given."""
        addr = addr or f"127.0.0.1:{kit.free_ports(1)[0]}"
        self.starts.append(Node(self, addr, data or self.data(len(self.starts)), flags))
        return self.starts[-1]

    def join(self, *flags: str, addr: str = "", data: Path | None = None) -> Node:
        return self.launch("--join", ",".join(self.seeds()), *flags, addr=addr, data=data)

    def again(self, node: Node) -> Node:
        return self.launch(*node.flags, addr=node.addr, data=node.data)

    def seeds(self) -> list[str]:
        return list(dict.fromkeys(node.addr for node in self.starts if node.runs())) or self.addrs[:1]

    def verb(self, code: int, *words: str) -> str:
        """Runs a verb of `cluster`, which must exit so; returns what it said."""
        done = self.call("cluster", *words)
        said = f"exit {done.returncode}: " + "; ".join((done.stdout + done.stderr).replace("raftq: ", "").splitlines())
        if done.returncode != code:
            raise Broken(f"cluster {' '.join(words)} should exit with {code}; {said}")
        return said

    def members(self) -> list[dict[str, Any]]:
        """The members as the leader sees them; none if there is no leader."""
        done = self.call("cluster", "status", "--json", "--timeout", "2s")
        return list(json.loads(done.stdout)["nodes"]) if done.returncode == 0 else []

    def find(self, *roles: str, addr: str = "") -> tuple[str, Node]:
        """Waits for a member that runs in one of these roles; returns its id and its process."""
        found: list[tuple[str, Node]] = []

        def look() -> bool:
            fit = [it for it in self.members() if it["role"] in roles and it["is_alive"] and addr in ("", it["addr"])]
            found.extend((str(it["id"]), node) for it in fit for node in self.starts if node.addr == it["addr"] and node.runs())
            return bool(found)
        until(f"a {' or '.join(roles)} {addr}", look)
        return found[0]

    def wait_role(self, node: Node, *roles: str) -> str:
        """Waits until a node is ready in one of these roles; returns its id."""
        node.says("listens on")
        until(f"{node.addr} is ready", lambda: self.call("cluster", "ready", at=[node.addr]).returncode == 0)
        return self.find(*roles, addr=node.addr)[0]

    def remove(self, id: str, node: Node) -> str:
        said = self.verb(0, "remove", id)
        node.ends(RETIRED, "was removed")
        return said


class Load:
    """One submitter of payloads and one of commands, each with one `raftq submit` after the other."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.over = cluster, threading.Event()
        self.effects = cluster.folder / "effects"
        self.payloads: list[tuple[float, str]] = []  # when each was acknowledged, and its id
        self.commands: list[tuple[float, str]] = []
        self.unacknowledged = 0
        command = ["--", "sh", "-c", 'sleep 0.2; echo "$RAFTQ_JOB_ID" >>"$0"', str(self.effects)]
        pool = ThreadPoolExecutor()
        self.lanes = [pool.submit(self.submit, ["--queue", "kept", "--payload", "x"], SUBMIT_PAUSE_S, self.payloads),
                      pool.submit(self.submit, command, COMMAND_PAUSE_S, self.commands)]

    def submit(self, words: list[str], pause_s: float, acknowledged: list[tuple[float, str]]) -> None:
        while not self.over.wait(pause_s):
            done = self.cluster.call("submit", *words)
            if done.returncode == 0:
                acknowledged.append((time.monotonic(), done.stdout.strip()))
            else:
                self.unacknowledged += 1

    def next_payload(self) -> int:
        count = len(self.payloads)
        until("an acknowledged submit", lambda: len(self.payloads) > count)
        return len(self.payloads) - 1

    @contextmanager
    def step(self, what: str) -> Iterator[None]:
        """Prints how long something took, and the longest time between two acknowledged payloads meanwhile."""
        first = self.next_payload()
        began, failed = time.monotonic(), self.unacknowledged
        yield
        took = time.monotonic() - began
        times = [at for at, _ in self.payloads[first:self.next_payload() + 1]]
        gap = max(later - at for at, later in zip(times, times[1:]))
        print(f"| {what} | {took:.1f} s | {gap * 1000:.0f} ms | {self.unacknowledged - failed} |", flush=True)

    def end(self) -> None:
        self.over.set()
        for lane in self.lanes:
            lane.result()

    def check(self) -> str:
        """Every member must hold every acknowledged job, and every command must have run."""
        self.end()
        commands = {id for _, id in self.commands}
        wanted = {id: "pending" for _, id in self.payloads} | dict.fromkeys(commands, "completed")
        self.cluster.find("leader")
        members = self.cluster.members()
        if not members or not commands:
            raise Broken("there is nothing to check: no leader, or no command was acknowledged")

        def has_all(addr: str) -> bool:
            listed = self.cluster.call("list", "--stale", "--json", "--limit", "1000000", at=[addr]).stdout.splitlines()
            return wanted.items() <= {job["id"]: job["status"] for job in map(json.loads, listed)}.items()
        until("every member has every acknowledged job", lambda: all(has_all(member["addr"]) for member in members))
        if idle := commands - set(self.effects.read_text().split()):
            raise Broken(f"completed, and never run: {sorted(idle)}")
        return f"{len(self.payloads)} payloads and {len(commands)} commands acknowledged, all on {len(members)} nodes: 0 lost"


def blank(cluster: Cluster, load: Load) -> None:
    """The leader survives: a follower may lack the last acknowledged entries, as `recover` says."""
    id, survivor = cluster.find("leader")
    name = json.loads(cluster.call("cluster", "status", "--json").stdout)["cluster_id"]
    lost = [node for node in cluster.starts if node is not survivor]
    with load.step("two of three come back empty; recover on the third, --join on both, until they vote"):
        for node in lost:
            node.kill()
            shutil.rmtree(node.data)
        empty = [cluster.again(node) for node in lost]
        for node in empty:
            node.says(f"raftq recover DIR  on node {id}")
        for node in [*empty, survivor]:
            node.kill()
        cluster.cli("recover", survivor.data, "--confirm", name, "--paused=false", at=[survivor.addr])
        cluster.again(survivor)
        for node in [cluster.join(*node.flags, addr=node.addr, data=node.data) for node in lost]:
            cluster.wait_role(node, *VOTER)


def replace(cluster: Cluster, load: Load) -> None:
    (id, old), kept = cluster.find("follower"), cluster.folder / "old disk"
    with load.step(f"node {id} loses its directory and is replaced at once, until it votes"):
        old.kill()
        old.data.rename(kept)
        new = cluster.join("--id", id, "--replace", addr=old.addr, data=old.data)
        new.says("has finished healing")
    new.kill()
    with load.step(f"the old directory is put back with its old command line, until it exits with {RETIRED}"):
        cluster.launch(*old.flags, addr=old.addr, data=kept).ends(RETIRED, "was replaced")
    shutil.rmtree(new.data)
    until(f"node {id} is missed", lambda: any(not member["is_alive"] for member in cluster.members()))
    with load.step(f"node {id} is replaced after the leader has missed it, until it votes"):
        new = cluster.again(new)
        new.says("has finished healing")
    cluster.wait_role(new, *VOTER)


def resize(cluster: Cluster, load: Load) -> None:
    for count in (4, 5):
        with load.step(f"{count - 1} -> {count}: a node joins, until it votes"):
            cluster.wait_role(cluster.join(), *VOTER)
    for count, role in ((4, "leader"), (3, "follower")):
        id, node = cluster.find(role)
        with load.step(f"{count + 1} -> {count}: node {id} ({role}) is removed, until it exits"):
            cluster.remove(id, node)


Rows = Iterator[tuple[str, str]]  # a verb, and what it did


def wrong_id(cluster: Cluster) -> Rows:
    id, _ = cluster.find("follower")
    yield "join", cluster.join("--id", id).ends(1, "already")
    yield "observer", cluster.join("--id", id, "--observer").ends(1, "already")
    yield "replace", cluster.join("--id", id, "--replace").ends(1, "is running")
    yield "replace", cluster.join("--id", NOBODY, "--replace").ends(1, "there is no node")
    yield "remove", cluster.verb(3, "remove", NOBODY)
    yield "may-stop", cluster.verb(3, "may-stop", NOBODY)


def twice(cluster: Cluster) -> Rows:
    lost, old = cluster.find("follower")
    cluster.verb(0, "may-stop", lost, "--wait")
    yield "may-stop", "it reserves nothing; " + cluster.verb(0, "may-stop", lost)
    old.kill()
    for verb, flags in (("replace", ["--id", lost, "--replace"]), ("observer", ["--observer"]), ("join", [])):
        node = cluster.join(*flags)
        id = cluster.wait_role(node, "learner", "observer", *VOTER)
        yield verb, "while it runs, " + cluster.again(node).ends(1, str(node.data))
        node.kill()
        node = cluster.again(node)
        yield verb, "after it has ended: " + node.says(f"node {id} listens")
        cluster.wait_role(node, "learner", "observer", *VOTER)
        if verb != "replace":
            cluster.remove(id, node)
    yield "remove", cluster.verb(0, "remove", id)


def another_change(cluster: Cluster) -> Rows:
    """The other change is a join that cannot finish: its node is down, and so stays a learner."""
    learner = cluster.join()
    learner_id = cluster.wait_role(learner, "learner")
    learner.kill()
    lost, old = cluster.find("follower")
    yield "may-stop", cluster.verb(0, "may-stop", lost, "--wait")
    old.kill()
    yield "may-stop", "with a voter down too, " + cluster.verb(5, "may-stop", cluster.find("follower")[0])
    yield "remove", "with a voter down too, " + cluster.verb(1, "remove", cluster.find("follower")[0])
    new, joiner, observer = cluster.join("--id", lost, "--replace"), cluster.join(), cluster.join("--observer")
    yield "replace", "typed together with join and observer: " + new.says("has finished healing")
    yield "join", joiner.says("has joined")
    yield "observer", observer.says("has joined")
    ids = [cluster.wait_role(node, "learner", "observer", *VOTER) for node in (joiner, observer)]
    with ThreadPoolExecutor() as pool:
        for said in pool.map(cluster.remove, ids, (joiner, observer)):
            yield "remove", "two typed together, " + said
    cluster.verb(0, "remove", learner_id)


def no_quorum(cluster: Cluster) -> Rows:
    (lost, old), (_, leader) = cluster.find("follower"), cluster.find("leader")
    leader.kill()
    old.kill()
    asking = {"replace": cluster.join("--id", lost, "--replace"), "join": cluster.join(), "observer": cluster.join("--observer")}
    yield "remove", cluster.verb(4, "remove", lost, "--timeout", "2s")
    yield "may-stop", cluster.verb(4, "may-stop", lost, "--timeout", "2s")
    for verb, node in asking.items():
        yield verb, "waits: " + node.says("will retry")
    cluster.again(leader)
    for verb, node in asking.items():
        yield verb, "once there is one: " + node.says("has finished healing" if verb == "replace" else "has joined")


def moments(cluster: Cluster, _load: Load) -> None:
    print("\n| moment | verb | what it did |\n|---|---|---|")
    for moment in (wrong_id, twice, another_change, no_quorum):
        for verb, said in moment(cluster):
            said = said.replace(f"{cluster.folder}/", "")
            print(f"| {moment.__name__.replace('_', ' ')} | {verb} | {said} |", flush=True)


def main() -> int:
    parts = {"blank": blank, "replace": replace, "resize": resize, "moments": moments}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="the raftq to run, such as target/release/raftq")
    parser.add_argument("--only", choices=list(parts), help="one part instead of all")
    args = parser.parse_args()
    if not shutil.which(args.program):
        parser.error(f"{args.program} is no program; build one: cargo build --release")
    kit.end_on_signals()
    cluster, load = Cluster(args.program, Path(tempfile.mkdtemp(prefix="raftq-members-"))), None
    try:
        cluster.found()
        load = Load(cluster)
        print("| step | took | longest gap of acknowledged submits | submits that failed |\n|---|---|---|---|")
        with load.step("no change"):
            time.sleep(CALM_S)
        for name in [args.only] if args.only else parts:
            parts[name](cluster, load)
        print(f"\n{load.check()}")
    except (Broken, subprocess.TimeoutExpired, KeyboardInterrupt) as why:
        print(f"FAILED: {str(why) or 'interrupted'}. Logs and data are in {cluster.folder}", file=sys.stderr)
        return 1
    finally:
        if load:
            load.over.set()
        cluster.close()
    shutil.rmtree(cluster.folder, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
