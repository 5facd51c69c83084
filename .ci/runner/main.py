"""Runs one tier of the checks in .ci/checks.toml: `.ci/run` the gate, and `.ci/long` the others.
`.ci/run quick` runs the checks for daily work, which need no root and no release build.

Missing tools are installed: Debian's packages as root, and the rest in target/ci/tools. A part that
has passed on the same source is not repeated, so an interrupted run resumes. If CI is set, no
earlier result is used.

The exit code is 1 if a part failed, or if the gate skipped one; 2 for a usage error; and 130 after
an interruption.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import results
import table
import tools
from execution import Execution
from records import FAILED, INTERRUPTED, PASSED, SKIPPED, Record, Records, Source
from table import Part, Table, UsageError

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = {"quick": ".ci/run quick", "gate": ".ci/run", "long": ".ci/long"}


def parse_arguments(tier: str, words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=PROGRAMS[tier], description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="PART", help="run only these parts")
    add("--list", action="store_true", help="print the names of the parts, one a line")
    add("--fresh", action="store_true", help="use no earlier result")
    if tier == "long":
        add("--publish", action="store_true", help=f"copy the recorded results to {results.PAGE}")
    return parser.parse_intermixed_args(words, argparse.Namespace(publish=False))


def set_environment(target: Path) -> None:
    """Sets the variables that .ci/checks.toml describes."""
    own = target / "ci/tools"
    directories = [own / "python/bin", own / "node/node_modules/.bin", own / "bin"]
    own.mkdir(parents=True, exist_ok=True)
    os.environ.update(
        CARGO_TARGET_DIR=str(target),
        TOOLS=str(own),
        RELEASE_BINARY=str(target / "release/raftq"),
        NEMESIS=str(target / "debug/examples/nemesis"),
        PATH=os.pathsep.join([*map(str, directories), os.environ["PATH"], "/usr/sbin", "/sbin"]),
        PYTHONDONTWRITEBYTECODE="1",
        RAFTQ_PYTHON=str(own / "python/bin/python"),
        # A test whose tool is missing fails instead of being skipped.
        RAFTQ_REQUIRE_TOOLS="1",
    )
    if os.environ.get("CI"):
        # Everything is built once, so incremental compilation would only cost time.
        os.environ["CARGO_INCREMENTAL"] = "0"


def run(checks: Table, parts: list[Part], execution: Execution, earlier: dict[str, Record]) -> None:
    """Runs the parts that have not passed earlier, with their tools and their setup."""
    outcomes = {name: record.outcome for name, record in earlier.items()}
    parts = checks.with_setup([part for part in parts if outcomes.get(part.name) != PASSED])
    needed = {tool.name: tool for part in parts for tool in checks.tools_of(part)}
    missing = tools.install(list(needed.values()))

    def interrupt(*_: object) -> None:
        execution.is_interrupted = True

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        is_nohup = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
        if not is_nohup:
            signal.signal(number, interrupt)
    try:
        for part in parts:
            if lacks := [tool for tool in checks.tools_of(part) if tool in missing]:
                outcome = FAILED if all(map(tools.is_installable, lacks)) else SKIPPED
                names = ", ".join(map(tools.describe_missing, lacks))
                execution.omit(part, outcome, f"it needs {names}")
            else:
                execution.start(part, resumes=outcomes.get(part.name) == INTERRUPTED)
        execution.wait()
    finally:
        execution.abandon()


def lock(directory: Path) -> None:
    """Keeps other runs out of the directory until this process exits."""
    try:
        fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise UsageError(f"another run is using {directory}: wait for it, or stop it") from None


def report(tier: str, parts: list[Part], execution: Execution, earlier: dict[str, Record]) -> int:
    """Prints the time of each part, and a last line that names each one that did not pass."""
    by_outcome: dict[str, list[str]] = {PASSED: [], FAILED: [], SKIPPED: [], INTERRUPTED: []}
    print(f"\n{'PART':<22}{'TIME':>8}{'CPU':>8}{'MEMORY':>10}  OUTCOME")
    for part in parts:
        if record := execution.finished.get(part.name):
            outcome, note = record.outcome, ""
        elif (record := earlier.get(part.name)) and record.outcome == PASSED:
            outcome, note = PASSED, f" earlier, at {record.date}"
        else:
            if part.tier != "setup":
                by_outcome[INTERRUPTED].append(part.name)
            continue
        if part.tier != "setup" or outcome != PASSED:
            by_outcome[outcome].append(part.name)
        usage = f"{record.seconds:>6.0f} s{record.cpu_seconds:>6.0f} s{record.peak_mib:>6} MiB"
        print(f"{part.name:<22}{usage}  {outcome}{note}")
    # The whole output has thousands of lines, and a CI service may show only its end.
    for name, lines in execution.excerpts.items():
        print(f"\nFrom the output of {name}:", *lines, sep="\n    ")
    passed = by_outcome.pop(PASSED)
    others = "".join(f"; {it}: {', '.join(names)}" for it, names in by_outcome.items() if names)
    print(f"\n{PROGRAMS[tier]}: {len(passed)} passed{others}")
    if by_outcome[INTERRUPTED]:
        return 130
    return 1 if by_outcome[FAILED] or (by_outcome[SKIPPED] and tier != "long") else 0


def main(tier: str, words: list[str]) -> int:
    arguments = parse_arguments(tier, words)
    if tier == "gate" and arguments.names[:1] == ["quick"]:
        tier = arguments.names.pop(0)
    checks = table.load(ROOT / ".ci/checks.toml")
    parts = checks.select(tier, arguments.names)
    if arguments.list:
        print("\n".join(part.name for part in parts))
        return 0

    target = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
    os.chdir(ROOT)
    records = Records(target / "ci/records")
    if arguments.publish:
        if arguments.names:
            raise UsageError("--publish takes no parts: it publishes every recorded result")
        print(f"published: {', '.join(results.publish(ROOT, parts, records)) or 'nothing new'}")
        return 0

    lock(target / "ci")
    set_environment(target)
    try:
        source = Source.read(ROOT)
    except (subprocess.CalledProcessError, FileNotFoundError):
        raise UsageError("the checks need git, and a checkout that you own") from None
    earlier = {}
    if not arguments.fresh and not os.environ.get("CI"):
        found = {part.name: records.get(part.name) for part in parts}
        earlier = {
            name: it for name, it in found.items() if it and it.source.digest == source.digest
        }
    if tier == "long":
        parts = results.oldest_first(parts, results.read(ROOT))
    execution, started = Execution(source, records, target / "ci"), time.monotonic()
    run(checks, parts, execution, earlier)
    print(f"\nThe run took {(time.monotonic() - started) / 60:.1f} minutes.")
    return report(tier, checks.with_setup(parts), execution, earlier)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1], sys.argv[2:]))
    except UsageError as error:
        print(error, file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
