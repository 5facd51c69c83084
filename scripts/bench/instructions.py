"""Counts the instructions per job on the leader and on a follower, with valgrind's callgrind.

Three replicas exchange frames in one thread, without disks or sockets, so the counts do not depend
on the host's load. They cover the replica and the codecs, but not the node's threads and channels.
src/bench/workloads/mod.rs describes the workloads.

Exit codes: 1 if --check finds a count that has grown, and 77 if this host cannot count.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RECORDED = Path(__file__).with_suffix(".txt")
WORKLOADS = ("idle", "submit", "submits", "cycle", "task", "command", "here")
NODES_BY_ROLE = {"leader": 1, "follower": 2}
GROWTH_PERCENT_MAX = 3
FUNCTIONS_SHOWN = 15

Counts = dict[tuple[str, str], int]


def count(binary: Path, profile: Path) -> Counts:
    """Runs the workload after which the profile is named, and returns its counts."""
    callgrind = ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={profile}"]
    callgrind += ["--compress-strings=no", "--toggle-collect=*::Node::counted_*"]
    run = subprocess.run(
        [*callgrind, binary, "sim", "--workload", profile.name],
        env={"PATH": os.environ["PATH"]},
        stdout=subprocess.PIPE,
        check=False,
    )
    if run.returncode != 0:
        sys.exit(f"the workload {profile.name} failed with exit code {run.returncode}")
    text, counts = profile.read_text(), {}
    for role, nodes in NODES_BY_ROLE.items():
        # Each call site has the callee, the number of calls, and their position and cost.
        calls = re.findall(rf"^cfn=.*::counted_{role}\ncalls=.*\n\S+ (\d+)", text, re.MULTILINE)
        counts[profile.name, role] = sum(map(int, calls)) // (int(run.stdout) * nodes)
    if not all(counts.values()):
        sys.exit(f"{binary} lacks the counted functions: use a binary that is not stripped")
    return counts


def print_functions(profile: Path) -> None:
    text = subprocess.check_output(["callgrind_annotate", "--auto=no", profile], text=True)
    print(f"\n{profile.name}:")
    for share, name in re.findall(r"\(([ \d.]+%)\)  \S*?:(.*) \[", text)[:FUNCTIONS_SHOWN]:
        print(f"{share:>8}  {name}")


def read_recorded() -> Counts:
    rows = (line.split() for line in RECORDED.read_text().splitlines() if line[:1] != "#")
    return {(workload, role): int(number) for workload, role, number in rows}


def record(counts: Counts) -> None:
    compiler = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    rows = [f"{name:<9}{role:<9}{number:>8}\n" for (name, role), number in counts.items()]
    RECORDED.write_text(
        f"# Instructions per job: the release profile, Rust {compiler}, x86-64. Written by\n"
        "# `instructions.sh --record`. A commit that raises a count must say why.\n" + "".join(rows)
    )


def grown(counts: Counts, recorded: Counts) -> list[tuple[str, str]]:
    """Returns the counts that exceed their limit, or have none."""
    limits = {key: number * (100 + GROWTH_PERCENT_MAX) // 100 for key, number in recorded.items()}
    return [key for key, number in counts.items() if number > limits.get(key, 0)]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="instructions.sh", description=__doc__)
    release = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target") / "release/raftq"
    parser.add_argument("--binary", type=Path, default=release, help="default: the release build")
    parser.add_argument("--where", action="store_true", help="list the most expensive functions")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep callgrind's profiles there")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--check", action="store_true", help=f"fail if a count grew by over {GROWTH_PERCENT_MAX}%%"
    )
    mode.add_argument("--record", action="store_true", help=f"write the counts to {RECORDED.name}")
    parser.add_argument("submits", nargs="?", type=int, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.submits:
        print("The workloads have a fixed size, so the number is ignored.", file=sys.stderr)
    if not arguments.binary.is_file():
        parser.error(f"{arguments.binary} does not exist: run `cargo build --release`")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    if not shutil.which("valgrind"):
        print("It needs valgrind.", file=sys.stderr)
        return 77
    if (arguments.check or arguments.record) and platform.machine() != "x86_64":
        print("The recorded counts need an x86-64 host.", file=sys.stderr)
        return 77
    binary, recorded = arguments.binary.resolve(), read_recorded()
    counts: Counts = {}
    with tempfile.TemporaryDirectory() as scratch, ThreadPoolExecutor(os.cpu_count()) as pool:
        profiles = arguments.keep or Path(scratch)
        profiles.mkdir(parents=True, exist_ok=True)
        print("WORKLOAD ROLE      PER JOB  AGAINST RECORDED")
        for more in pool.map(lambda name: count(binary, profiles / name), WORKLOADS):
            counts.update(more)
            for key, number in more.items():
                change = f"{number / recorded[key] - 1:+.1%}" if key in recorded else "new"
                print(f"{key[0]:<9}{key[1]:<9}{number:>8}  {change}")
        for name in WORKLOADS if arguments.where else ():
            print_functions(profiles / name)
    if arguments.record:
        record(counts)
    if arguments.check and (failed := grown(counts, recorded)):
        names = ", ".join(map(" on the ".join, failed))
        print(f"Grown by more than {GROWTH_PERCENT_MAX}%: {names}.")
        print(f"The counts also depend on the compiler, whose version {RECORDED.name} names.")
        print("Find the cause with --where. If the cost is needed, use --record and say why.")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
