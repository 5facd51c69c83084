#!/usr/bin/env python3
"""Runs the tests of the released Python and Node.js packages against today's packages and server.

exceptions.txt lists the tests that must fail. The Python tests use RAFTQ_PYTHON or this
interpreter, and need the packages of .ci/requirements.txt and PostgreSQL.

The tests come from each release's commit, so this needs the repository's history.

Exit codes: 0 passed, 1 failed, 2 the tests could not run, 77 the history is missing.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from history import CANNOT_RUN, NoHistory, extract
from verdict import ExpectedFailure, Result, parse_exceptions, problems

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from releases import WITH_PACKAGES

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PYTHON = os.environ.get("RAFTQ_PYTHON") or sys.executable

LANGUAGES = ("python", "nodejs")

# Includes the type check. A test file that crashes can otherwise lose its later tests unnoticed.
TEST_COUNTS: dict[str, int] = {
    f"{language} {version}": json.loads((it.folder / "counts.json").read_text())["tests"][language]
    for language in LANGUAGES
    for version, it in WITH_PACKAGES.items()
}

# The tests, and what they read from their own commit.
RELEASED_PATHS = (
    "clients/node/example",
    "clients/node/test",
    "clients/node/tsconfig.json",
    "clients/node/tsconfig.test.json",
    "clients/python/example",
    "clients/python/tests",
    "docs",
    "tests/support",
    "wire-spec.md",
)

# What the tests read from today's tree, apart from the two packages.
CURRENT_FILES = (
    "package.json",
    "scripts/raftq.py",
    "clients/python/generate.py",
    "tests/released/8e84b4f/packages.tar.gz",
)

COMMAND_TIMEOUT_S = 30 * 60


class Tree:
    """A temporary tree with today's packages, and a release's tests, examples and manual pages."""

    def __init__(self, root: Path, commit: str, program: Path) -> None:
        self.root = root
        self.report = root / "report.jsonl"
        self.env = {name: it for name, it in os.environ.items() if not name.startswith("RAFTQ_")}
        self.env.update(RAFTQ=str(program), RAFTQ_REQUIRE_TOOLS="1", XDG_CONFIG_HOME=str(root))
        extract(commit, root, RELEASED_PATHS)
        for file in CURRENT_FILES:
            (root / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / file, root / file)

    def python(self) -> list[Result]:
        package = self.root / "clients/python"
        shutil.copytree(ROOT / "clients/python/raftq", package / "raftq")
        self.env["PYTHONPATH"] = str(package)
        mypy = [PYTHON, "-m", "mypy", "--strict", "--follow-imports", "silent"]
        types = self._check("mypy", package, *mypy, "tests/typing_checks.py")
        return [types, *self._test(package, PYTHON, HERE / "reporter.py", "tests", self.report)]

    def nodejs(self) -> list[Result]:
        package = self.root / "clients/node"
        subprocess.run([ROOT / "scripts/check/build_nodejs.sh", package], check=True)
        # tsc writes its output even if it finds errors.
        types = self._check("tsc", package, "node_modules/.bin/tsc", "-p", "tsconfig.test.json")
        flags = [f"--test-reporter={HERE}/reporter.mjs", "--test-concurrency=2"]
        flags += [f"--test-reporter-destination={self.report}", "--test-timeout=300000"]
        files = sorted(package.glob("build/test/*.test.mjs"))
        return [types, *self._test(package, "node", "--test", *flags, *files)]

    def _check(self, name: str, cwd: Path, *command: str) -> Result:
        code, output = self._run(cwd, *command)
        return Result(name, (output.splitlines() or [f"exit code {code}"]) if code else [])

    def _test(self, cwd: Path, *command: str | Path) -> list[Result]:
        code, output = self._run(cwd, *command)
        lines = self.report.read_text().splitlines() if self.report.exists() else []
        results = [Result(**json.loads(line)) for line in lines]
        if code and not any(result.failures for result in results):
            results.append(Result("the test runner", [f"{output[-4000:]}exit code {code}"]))
        return results

    def _run(self, cwd: Path, *command: str | Path) -> tuple[int, str]:
        """Returns the exit code and the output. No process of the command's group survives."""
        with tempfile.TemporaryFile() as log:
            process = subprocess.Popen(
                command,
                cwd=cwd,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            try:
                code = process.wait(COMMAND_TIMEOUT_S)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
            log.seek(0)
            return code, log.read().decode(errors="replace")


def run_tests(language: str, commit: str, program: Path) -> list[Result]:
    with tempfile.TemporaryDirectory(prefix="raftq-released-") as folder:
        tree = Tree(Path(folder), commit, program)
        return tree.python() if language == "python" else tree.nodejs()


def run_suite(suite: str, program: Path, exceptions: list[ExpectedFailure]) -> bool:
    language, version = suite.split()
    start = time.monotonic()
    results = run_tests(language, WITH_PACKAGES[version].commit, program)
    found = list(problems(results, TEST_COUNTS[suite], exceptions))
    skipped = [result for result in results if result.skipped]
    passed = sum(not result.failures and not result.skipped for result in results)
    notes = [f"skipped: {result.name}: {result.skipped}" for result in skipped]
    notes += [f"known regression: {it.test}" for it in exceptions if it.kind == "regression"]
    for line in notes + found:
        print(f"{suite}: {line}")
    counts = f"{passed} passed, {len(skipped)} skipped, {len(exceptions)} exceptions"
    print(f"{suite}: {counts}, {len(found)} problems, {time.monotonic() - start:.0f} s", flush=True)
    return not found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the raftq binary")
    parser.add_argument("--language", choices=LANGUAGES, help="default: both")
    parser.add_argument("--release", choices=WITH_PACKAGES, help="default: all")
    parser.add_argument("--state", type=Path, metavar="DIR", help="resume: omit what passed there")
    args = parser.parse_args()
    if not (args.program.is_file() and os.access(args.program, os.X_OK)):
        parser.error(f"{args.program} is not an executable file")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    selected = {args.language, args.release} - {None}
    try:
        entries = parse_exceptions((HERE / "exceptions.txt").read_text(), list(TEST_COUNTS))
        passed = []
        for suite in (it for it in TEST_COUNTS if selected <= set(it.split())):
            mark = args.state and args.state / f"{suite} passed"
            exceptions = [it for it in entries if it.suite == suite]
            has_passed = mark and mark.exists()
            passed.append(has_passed or run_suite(suite, args.program.resolve(), exceptions))
            if mark and passed[-1]:
                mark.touch()
    except NoHistory as error:
        print(f"cannot run the released tests: {error}", file=sys.stderr)
        return CANNOT_RUN
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        print(f"cannot run the released tests: {error}", file=sys.stderr)
        return 2
    return 0 if passed and all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
