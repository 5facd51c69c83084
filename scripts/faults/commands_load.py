"""The jobs of commands.py: the command that they run, and the client that keeps every slot busy with them."""

import json
import os
import random
import shutil
import threading
from pathlib import Path

from commands_record import EXIT_FAILS, Job, Kind, Sign
from commands_world import EXEC_QUEUE, SLOTS, World

# A command takes 1 to 160 steps, 0.05 to 8 s, with a sign of life and a line of output in each.
STEP_S = 0.05
STEPS_MAX = 160

# The last steps of a command of the kind "child", at most, which are left to the child.
TAIL_STEPS_MAX = 20

# Of a hundred jobs, so many are of each kind.
KINDS: dict[Kind, int] = {"plain": 35, "stderr": 22, "child": 25, "stubborn": 10, "fails": 5, "daemon": 3}

# How often the queues are filled up, and in which part of these turns a running job is cancelled.
TURN_S = 0.4
CANCEL_CHANCE = 0.25

# It uses builtins only: a pause is a read from a pipe to which nobody writes.
SCRIPT = rf"""
folder=$1 kind=$2 steps=$3
[ -n "$kind" ] || read -r kind steps || exit 64
exec 3>>"$folder/signs/$RAFTQ_JOB_ID" 4<>"$folder/silence"
sign() {{ echo "$RAFTQ_FENCE $1 ${{EPOCHREALTIME/,/.}} $BASHPID" >&3; }}
live() {{ read -r -t {STEP_S} -u 4; sign "$1"; }}
work() {{
    for ((step = $2; step < $3; step++)); do
        live "$1"
        echo "out $RAFTQ_FENCE $step"
        [ "$kind" != stderr ] || echo "err $RAFTQ_FENCE $step" >&2
    done
}}
finish() {{ echo "out $RAFTQ_FENCE end" && sign end; }}
sign begin
case $kind in
stubborn) trap 'sign term' TERM ;;
daemon) while [ -d /proc/{os.getpid()} ]; do live child; done & ;;
child)
    # The child is silent until the shell has ended, which closes the pipe between them, and then prints the rest.
    head=$((steps > 2 * {TAIL_STEPS_MAX} ? steps - {TAIL_STEPS_MAX} : steps / 2))
    exec 5> >(
        for ((step = 0; step < head; step++)); do live child; done
        read -r
        work child "$head" "$steps"
        finish
    )
    work shell 0 "$head"
    exit 0
    ;;
esac
work shell 0 "$steps"
finish
[ "$kind" != fails ] || exit {EXIT_FAILS}
"""


class Load:
    """The jobs that were acknowledged, and the files that their commands write."""

    def __init__(self, folder: Path, seed: int, lease: str | None, at_most_once: bool) -> None:
        self.lease, self.at_most_once = lease, at_most_once
        self.folder, self.dice = folder, random.Random(seed)
        self.jobs: dict[str, Job] = {}
        self.enough = threading.Event()
        (folder / "signs").mkdir()
        os.mkfifo(folder / "silence")
        (folder / "job.sh").write_text(SCRIPT)
        self.command = [shutil.which("bash") or "/bin/bash", "--norc", str(folder / "job.sh"), str(folder)]

    def run(self, world: World) -> None:
        while not self.enough.wait(TURN_S):
            waiting = [job["queue"] for job in world.insist("list", "--status", "pending")]
            queues = [queue for queue in ("default", EXEC_QUEUE) for _ in range(SLOTS - waiting.count(queue))]
            if queues:
                self.submit(world, queues)
            if self.dice.random() < CANCEL_CHANCE and (running := world.insist("list", "--status", "running")):
                name = self.dice.choice(running)["id"]
                self.jobs[name].is_cancelled = True
                world.ask("cancel", name)

    def submit(self, world: World, queues: list[str]) -> None:
        new, lines = {}, []
        for queue in queues:
            name = f"{self.dice.getrandbits(128):032x}"
            [kind] = self.dice.choices(list(KINDS), list(KINDS.values()))
            steps = round(STEPS_MAX ** self.dice.random())
            body = {"payload": f"{kind} {steps}\n"} if queue == EXEC_QUEUE else {"command": [*self.command, kind, str(steps)]}
            retries = {} if kind == "fails" else {"retries": 5, "backoff": "100ms"}
            options = {"at-most-once": True} if self.at_most_once else retries
            lease = {"lease": self.lease} if self.lease else {}
            lines.append(json.dumps({"id": name, "queue": queue, **body, **options, **lease}) + "\n")
            new[name] = Job(kind, steps, at_most_once=self.at_most_once)
        world.insist("submit", "--batch", "-", given="".join(lines))
        self.jobs.update(new)

    def signs(self, name: str) -> list[Sign]:
        path = self.folder / "signs" / name
        rows = [line.split() for line in path.read_text().split("\n")[:-1]] if path.exists() else []
        return [Sign(int(fence), what, float(at), int(pid)) for fence, what, at, pid in rows]
