#!/usr/bin/env python3
"""Commands under faults: the options of commands.py, and what it says of a run."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

# Before the imports below, which older interpreters cannot load.
if sys.version_info < (3, 10) or subprocess.run('bash -c "((BASH_VERSINFO >= 5))"', shell=True).returncode != 0:
    print("commands.py: CANNOT RUN: it needs Python 3.10 and bash 5", file=sys.stderr)
    sys.exit(77)

from commands_faults import OF_HOSTS, STOPS
from commands_judge import EXCUSES, judge
from commands_record import Record
from commands_run import run
from commands_selftest import cases, mistakes
from commands_world import Stuck, end_on_signals

ROOT = Path(__file__).resolve().parent.parent.parent
FAULTS = OF_HOSTS + STOPS

# A longer run would outgrow the history that nodes keep.
MINUTES_MAX = 30

# Findings of one check that are printed, at most; the others are counted.
SHOWN_MAX = 12

HELP = """
Real nodes and two `raftq worker --exec` run commands of 0.05 to 8 s while they, their guards, their commands and the whole
cluster are killed, frozen and stopped. No command may run beside its successor, lose output, run again after it has
completed, or pay an attempt for a stop in order; every job must end, and nothing may be left running. Exit code 1: one of
these promises is broken, and the run's directory is kept. Exit code 77: Python 3.10 or bash 5 is missing.
"""


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="commands.py", description=HELP)
    parser.add_argument("--minutes", type=float, default=1, help="how long faults go on (default 1)")
    parser.add_argument("--nodes", type=int, choices=(3, 5, 7), default=3, help="nodes of the cluster (default 3)")
    parser.add_argument("--seed", type=int, default=1, help="which faults hit whom (default 1)")
    parser.add_argument("--bin", default=os.environ.get("RAFTQ"), help="the program (default: $RAFTQ, or a release built now)")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS, metavar="FAULT", help="only some of: %(choices)s")
    parser.add_argument("--lease", metavar="DUR", help="the lease of every job (default: the cluster's)")
    parser.add_argument("--at-most-once", action="store_true", help="submit at-most-once jobs, none of which may start twice")
    parser.add_argument("--keep", action="store_true", help="keep the directory of a green run too")
    parser.add_argument("--judge", type=Path, metavar="DIR", help="only judge a directory that was kept")
    parser.add_argument("--self-test", action="store_true", help="only try the judge on doctored records, as each run does first")
    options = parser.parse_args()
    if not 0 < options.minutes <= MINUTES_MAX:
        parser.error(f"--minutes is above 0, and at most {MINUTES_MAX}")
    if options.bin and not shutil.which(options.bin):
        parser.error(f"there is no program {options.bin}")
    if options.judge and not (options.judge / "record.json").is_file():
        parser.error(f"there is no record.json in {options.judge}")
    return options


def build() -> str:
    if subprocess.run(["cargo", "build", "--release", "--locked", "--quiet"], cwd=ROOT).returncode != 0:
        sys.exit("commands.py: the program does not build")
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release" / "raftq")


def report(record: Record) -> bool:
    """Prints the verdict, with the summary last; returns whether it is green."""
    verdict = judge(record)
    if not any(job.status == "completed" for job in record.jobs.values()):
        verdict.broken.append(("no end", "not one job has completed"))
    counts: Counter[str] = Counter()
    for check, text in sorted(verdict.broken):
        counts[check] += 1
        if counts[check] <= SHOWN_MAX:
            print(f"{check.upper()}: {text}")
    for name, text in EXCUSES.items():
        print(f"excused as {name}: {verdict.excused[name]} {text}")
    faults = sum(fault.name in FAULTS for fault in record.faults)
    begun = sum(sign.what == "begin" for job in record.jobs.values() for sign in job.signs)
    broken = ", ".join(f"{count} {check}" for check, count in counts.items()) or "0 violations"
    excused = ", ".join(f"{count} {name}" for name, count in sorted(verdict.excused.items())) or "nothing"
    print(f"commands: {faults} faults, {len(record.jobs)} jobs, {begun} commands begun, {broken}; excused: {excused}")
    return not counts


def main() -> int:
    options = parse()
    if wrong := list(mistakes()):
        print("\n".join(wrong))
        return 1
    if options.self_test:
        print(f"commands: {len(list(cases()))} doctored records, each judged as it should be")
        return 0
    if options.judge:
        return 0 if report(Record.load(options.judge / "record.json")) else 1
    program = options.bin or build()
    end_on_signals()
    folder = Path(tempfile.mkdtemp(prefix="raftq-commands-")).resolve()
    try:
        record = run(program, options.nodes, options.minutes * 60, options.seed, options.faults, folder, options.lease, options.at_most_once)
        record.save(folder / "record.json")
        is_green = report(record)
    except (Stuck, subprocess.TimeoutExpired) as why:
        print(f"commands: {why}")
        is_green = False
    except KeyboardInterrupt:
        shutil.rmtree(folder)
        return 130
    if is_green and not options.keep:
        shutil.rmtree(folder)
    else:
        print(f"commands.py: the files of --nodes {options.nodes} --seed {options.seed} are in {folder}", file=sys.stderr)
    return 0 if is_green else 1


if __name__ == "__main__":
    sys.exit(main())
