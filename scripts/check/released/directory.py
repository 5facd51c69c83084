"""Writes a one-node data directory with one of everything, and what a reader must find in it.

tests/released/directory.rs opens the result. Before a release, add its new stored state here.
"""

from __future__ import annotations

import json
import shlex
import shutil
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from cluster import Cluster, Failure, request, until

# Small segments, so that the directory has a snapshot and a log. Nothing expires for ten years.
FLAGS = (
    "--slots 3 --tag zone=a --log-keep 1MiB --segment 64KiB --snapshot-at 1MiB "
    "--finished-age 3650d --dead-age 3650d"
)

LISTINGS = {
    "jobs": "list --limit 1000000",
    "queues": "queue list",
    "crons": "cron list",
    "dead": "dead list",
    "tokens": "token list",
}

BULK_JOBS = 4000
TEN_YEARS_MS = 3650 * 86_400_000


class Node(Cluster):
    """A node on a given port. The queue `night` is paused, so its jobs stay pending."""

    def __init__(self, binary: Path, port: int) -> None:
        super().__init__(str(binary), 1, flags=FLAGS.split())
        self.addrs = [f"127.0.0.1:{port}"]
        self.peers = {1: self.addr(1)}
        self.cwd = Path("/usr")
        # Some jobs store their submitter's environment, so it has nothing of this machine.
        self.env = {"PATH": "/usr/bin:/bin", "XDG_CONFIG_HOME": "/nonexistent"}
        self.env["RAFTQ_TRUST_SOCKET_OWNER"] = "true"
        # The jobs whose whole record is compared, and not only their row in a list.
        self.large_jobs: list[str] = []

    def run(self, line: str, **options: Any) -> str:
        return self.cli(*shlex.split(line), **options)

    def keep(self, line: str, **options: Any) -> str:
        """Submits a job whose whole record is compared."""
        self.large_jobs.append(self.run(f"submit {line}", **options))
        return self.large_jobs[-1]

    def script(self, text: str) -> str:
        """Submits a script in which `$r` is raftq: the parent of a command is raftq's guard."""
        return self.keep("-- sh -ec " + shlex.quote(f"r=/proc/$PPID/exe; {text}"))

    def post(self, path: str, body: object) -> Any:
        if (response := request(self.addr(1), "POST", path, body)) is None:
            raise Failure(f"POST {path} failed")
        return response

    def has_highest_level(self) -> bool:
        state = self.query("cluster", "level")[0]
        return bool(state["level"] == state["level_max"])

    def get(self, job: str) -> Any:
        return self.query("get", job)[0]

    def expect(self, status: str, job: str) -> None:
        until(f"job {job} is {status}", lambda: self.get(job)["status"] == status)

    def finish(self, status: str, line: str, **options: Any) -> None:
        self.expect(status, self.run(f"submit {line}", **options))

    def expect_wait(self, name: str, job: str) -> None:
        def is_waiting() -> bool:
            record = self.get(job)
            wait = record.get("waiting_for") or {}
            return record["status"] == "pending" and name in (wait.get("wait"), wait.get("name"))

        until(f"job {job} waits for {name}", is_waiting)


def add_rules(node: Node) -> None:
    node.run("queue limit mail 2")
    node.run("queue rate mail 50/1m")
    node.run("queue retain mail --count 50 --age 3650d")
    node.run("queue pause night")
    node.run("queue limit orders 1 --per-group --ordered")
    node.run("queue rate orders 10/1m --per-group")
    node.run("queue limit orders 3 --group 'Kunde 1 ü'")
    node.run("queue rate orders 5/1m --group 'Kunde 2 ü'")
    node.run("token add web --queue 'mail*'")
    node.run("token add mailer --role worker --queue mail")
    node.run("cluster limits --finished-keep 90001")


def add_finished_jobs(node: Node) -> None:
    node.finish("completed", "-- echo grüße")
    node.finish("completed", r"-- printf '\377\376 raw'")
    node.finish("failed", "-- sh -c 'echo broken; exit 3'")
    node.finish("completed", "--retries 2 --backoff 50ms -- sh -c 'test $RAFTQ_ATTEMPT -ge 2'")
    node.finish("failed", "--retries 5 --final-codes 65 -- sh -c 'exit 65'")
    setup = "--chdir /usr --env A=1 --ok-codes 0,4 --kill-after 9s --stdin -"
    node.finish("completed", f"{setup} -- sh -c 'cat; echo $A >&2; seq 9000; exit 4'", input="in\n")
    node.expect("failed", node.keep("--job-timeout 1s -- sleep 30"))
    node.expect("failed", node.script("$r step größe -- echo saved; $r cursor rows 5000; exit 7"))
    node.run("cancel " + node.run("submit --queue night --payload never"))
    node.run("run -- echo here")


def add_pending_jobs(node: Node) -> None:
    retried = node.run("submit --retries 3 --backoff 3650d --backoff-max 3650d -- sh -c 'exit 9'")
    until("the first attempt fails", lambda: node.get(retried)["attempt"] == 2)
    node.run("submit --in 3650d --priority 9 --ttl 3650d -- echo later")
    node.run("submit --at 2037-01-05T09:00:00Z --job-timeout 2h -- echo then")
    node.run("submit --tag gpu --tag zone=b -- ./train")
    node.run("submit --slots 2 --need gpu=1 --need mem=3GiB -- ./train")
    node.run("submit --queue night --unique day --unique-for 3650d --payload x")
    node.run("submit --queue night --unique sync --unique-until started --payload x")
    node.run("submit --queue night --unique swap --payload first")
    node.run("submit --queue night --unique swap --replace --payload second")
    node.run("submit --queue night --lease 10m --at-most-once --payload once")
    for n in range(6):
        node.run(f"submit --queue orders --group 'Kunde {n % 3} ü' --meta trace={n} --payload {n}")
    node.run(f"update {node.keep('--queue night -- ./train')} --need mem=2GiB --priority 3")
    node.keep("--queue night " + " ".join(f"--env V{n}=x" for n in range(500)) + " -- env")


def add_workflows(node: Node) -> None:
    held = node.run("submit --queue night --unique 'a key' --payload 'größer als nichts'")
    node.run(f"submit --after {held} --after-failed cancel -- echo after")
    source = node.keep("--keep-output 1MiB -- seq 30000")
    node.expect("completed", source)
    node.run(f"submit --after {source},{held} -- true")
    batch = node.run("batch open -- echo stays open")
    node.run(f"submit --in-batch {batch} --queue night --payload member")
    batch = node.run("batch open -- echo closed")
    node.run(f"submit --in-batch {batch} -- true")
    node.run(f"batch close {batch}")
    node.expect("completed", batch)


def add_arrays(node: Node) -> None:
    sweep = node.keep("--array 1-4 --chdir /usr --stdout /dev/null -- sh -c 'test {index} != 2'")
    node.expect("failed", sweep)
    node.keep(f"--queue night --after {sweep} --after-failed run -- ./merge")
    node.keep("--queue night --each-line - -- echo {line}", input="a b\ngröße\n")
    node.keep("--here --queue night --array 1-9%2 -- ./train", env={"SHARED": "größe"})
    node.expect("completed", node.keep("--array 1-3 -- echo 'kept {index}'"))


def add_crons(node: Node) -> None:
    node.run("cron add leap '0 0 29 2 *' --tz Europe/Berlin --missed once -- echo leap day")
    node.run("cron add alert '0 0 29 2 *' --group ops --on-failure 'cat >/dev/null' -- false")
    node.run("cron add heavy '0 0 29 2 *' --lease 2h --slots 2 --need licence=1 -- ./report")
    node.run("cron add off '*/5 * * * *' --payload tick --queue night")
    node.run("cron pause off")
    crontab = "CRON_TZ=Asia/Tokyo\nA=1\n# name: imported\n0 22-6 L * * date +\\%F\n"
    node.run("cron import -", input=crontab)
    node.run("cron pause imported")


def add_owners(node: Node) -> None:
    node.run("auth owners on")
    token = node.run("token add alice --commands")
    node.keep("--queue night -- ./mine", env={"RAFTQ_TOKEN": token})


def add_waits(node: Node) -> None:
    wait = "$r wait-for --within 3650d"
    job = node.script(f"$r sleep nap 1s; {wait} first; {wait} größe")
    node.run(f"send {job} first ja")
    node.run(f"send {job} unread early")
    node.expect_wait("größe", job)

    job = node.script(
        "$r wait-for quiet --signal message --within 1s --default none; "
        f"for n in 1 2; do {wait} turn-$n --signal message; done; {wait} last --signal end"
    )
    node.expect_wait("turn-1", job)
    # Two of them stay unread.
    for n in range(4):
        node.run(f"send {job} message 'größe {n}' --key event-{n}")
    node.expect_wait("last", job)

    job = node.script(f'$r step one -- true; test "$({wait} answer)" = yes')
    node.run(f"send {job} answer no")
    node.expect("failed", job)
    node.run(f"send {job} answer yes --replace")


def add_failures(node: Node) -> None:
    card = "$r step größe -- sh -c 'echo declined; exit 3'"
    job = node.script(f"{card} || $r step invoice -- true; $r wait-for --within 3650d transfer")
    node.expect_wait("transfer", job)

    # The first redo leaves a forgotten failure, and the second saves it again.
    job = node.script(
        "$r wait-for --within 1s late --default none; "
        "$r step once -- test $RAFTQ_ATTEMPT -gt 2 || :; $r step always -- false || :; "
        "$r step alert-$RAFTQ_ATTEMPT -- true; exit 1"
    )
    for name in ("once", "always"):
        node.expect("failed", job)
        node.run(f"dead retry {job} --redo {name}")
    node.expect("failed", job)


def add_repeats(node: Node) -> None:
    # Its worker leaves beside the open wait, and no other worker repeats the attempt.
    job = node.keep("--queue repeats --payload x")
    worker = node.post("workers/leaver:register", {"queues": ["repeats"], "slots": 1})
    own = {"incarnation": worker["incarnation"]}
    reserved = node.post("workers/leaver:reserve", own | {"after": 0, "max": 1, "wait": "5s"})
    beside = {"fence": reserved["jobs"][0]["fence"], "name": "beside", "timeout_ms": TEN_YEARS_MS}
    node.post(f"jobs/{job}:wait-for", beside)
    node.post("workers/leaver:release", own | {"leaving": True})
    node.expect("pending", job)


def add_children(node: Node) -> None:
    call = "$r call --within 3650d"
    job = node.script(f"{call} label -- echo größe; {call} held --queue night -- ./render")
    node.expect_wait("held", job)
    job = node.script(f"{call} parts --queue night --array 1-3 -- ./resize {{index}}")
    node.expect_wait("parts", job)
    node.expect("completed", node.script(f"{call} parts --array 1-2 -- echo {{index}}"))
    node.expect("failed", node.script(f"{call} card -- sh -c 'echo declined >&2; exit 3'"))
    # This parent gives up on its first child.
    job = node.script(f"{call} card -- false || {call} invoice --queue night -- ./invoice")
    node.expect_wait("invoice", job)


def add_snapshot(node: Node) -> None:
    """Fills the log until the node takes a snapshot, with a payload on disk before and after it."""
    payload = "".join(f"{n}\n" for n in range(9000))
    node.keep("--queue large --payload -", input=f"before\n{payload}")
    jobs = (
        {"queue": f"bulk{n % 7}", "payload": f"{n:0300}", "priority": n % 10}
        for n in range(BULK_JOBS)
    )
    node.run("submit --batch -", input="".join(json.dumps(job) + "\n" for job in jobs))
    until("a snapshot", lambda: [it for it in node.data(1).glob("snap-*") if not it.suffix])
    node.keep("--queue large --payload -", input=f"after\n{payload}")
    node.run("worker quiet node-1")
    node.run("worker resume node-1")


def save_expected(node: Node, folder: Path) -> None:
    folder.mkdir()
    for name, line in LISTINGS.items():
        (folder / f"{name}.jsonl").write_text(node.run(f"{line} --json") + "\n")
    records = (node.run(f"get --json {job}") + "\n" for job in node.large_jobs)
    (folder / "large.jsonl").write_text("".join(records))


def write(binary: Path, port: int, folder: Path) -> dict[str, object]:
    """Writes `data`, `backup`, `node.args` and `expected`. Returns their part of counts.json."""
    with Node(binary, port) as node:
        node.start_nodes()
        until("the highest level", node.has_highest_level)
        add_rules(node)
        add_finished_jobs(node)
        add_pending_jobs(node)
        add_workflows(node)
        add_crons(node)
        add_owners(node)
        add_arrays(node)
        add_waits(node)
        add_failures(node)
        add_repeats(node)
        add_children(node)
        add_snapshot(node)
        if running := node.query("list", "--status", "running"):
            raise Failure(f"job {running[0]['id']} still runs, so its record would change")
        save_expected(node, folder / "expected")
        node.cli("backup", "save", folder / "backup")
        if code := node.nodes[1].stop():
            raise Failure(f"the node exited with {code}")
        shutil.copytree(node.data(1), folder / "data", ignore=shutil.ignore_patterns("log.tmp-*"))
        arguments = f"--id 1 --listen {node.addr(1)} --peers 1={node.addr(1)} {FLAGS}"
        (folder / "node.args").write_text("\n".join(arguments.split()) + "\n")
        log = node.query("doctor", "--data", folder / "data")[0]
        backup = node.query("backup", "inspect", folder / "backup")[0]
    return {
        "first_index": log["first_index"],
        "last_index": log["last_index"],
        "backup": {key: backup[key] for key in ("index", "level", "jobs", "crons", "tokens")},
        "large_jobs": len(node.large_jobs),
    }
