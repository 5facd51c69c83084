#!/usr/bin/env python3
"""Runs the tests of the released Python and Node.js packages against today's packages and server.

exceptions.txt lists the tests that must fail. The Python tests use RAFTQ_PYTHON or this
interpreter, and need the packages of .ci/requirements.txt and PostgreSQL.

Exit codes: 0 passed, 1 failed, 2 the tests could not run.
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

from verdict import ExpectedFailure, Result, parse_exceptions, problems

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PYTHON = os.environ.get("RAFTQ_PYTHON") or sys.executable

RELEASES = {
    "0.2.0": "8e84b4f",
    "0.3.0": "4c6ec0e",
    "0.4.0": "87a25dc",
    "0.5.0": "e30625d",
    "0.6.0": "26f3862",
}

# Includes the type check. A test file that crashes can otherwise lose its later tests unnoticed.
TEST_COUNTS = {
    "python 0.2.0": 44,
    "python 0.3.0": 212,
    "python 0.4.0": 308,
    "python 0.5.0": 339,
    "python 0.6.0": 377,
    "nodejs 0.2.0": 58,
    "nodejs 0.3.0": 199,
    "nodejs 0.4.0": 263,
    "nodejs 0.5.0": 292,
    "nodejs 0.6.0": 369,
}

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

    def __init__(self, root: Path, release: str, program: Path) -> None:
        self.root, self.release = root, release
        self.report = root / "report.jsonl"
        self.env = {name: it for name, it in os.environ.items() if not name.startswith("RAFTQ_")}
        self.env.update(RAFTQ=str(program), RAFTQ_REQUIRE_TOOLS="1", XDG_CONFIG_HOME=str(root))
        for file in CURRENT_FILES:
            (root / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / file, root / file)

    def python(self) -> list[Result]:
        package = self.root / "clients/python"
        shutil.copytree(ROOT / "clients/python/raftq", package / "raftq")
        self._unpack_tests()
        self.env["PYTHONPATH"] = str(package)
        mypy = [PYTHON, "-m", "mypy", "--strict", "--follow-imports", "silent"]
        types = self._check("mypy", package, *mypy, "tests/typing_checks.py")
        return [types, *self._test(package, PYTHON, HERE / "reporter.py", "tests", self.report)]

    def nodejs(self) -> list[Result]:
        package = self.root / "clients/node"
        subprocess.run([ROOT / "scripts/check/build_nodejs.sh", package], check=True)
        self._unpack_tests()
        # tsc writes its output even if it finds errors.
        types = self._check("tsc", package, "node_modules/.bin/tsc", "-p", "tsconfig.test.json")
        flags = [f"--test-reporter={HERE}/reporter.mjs", "--test-concurrency=2"]
        flags += [f"--test-reporter-destination={self.report}", "--test-timeout=300000"]
        files = sorted(package.glob("build/test/*.test.mjs"))
        return [types, *self._test(package, "node", "--test", *flags, *files)]

    def _unpack_tests(self) -> None:
        archive = ROOT / "tests/released" / RELEASES[self.release] / "tests.tar.gz"
        subprocess.run(["tar", "xzf", archive, "-C", self.root], check=True)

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


def run_suite(suite: str, program: Path, exceptions: list[ExpectedFailure]) -> bool:
    language, release = suite.split()
    start = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="raftq-released-") as folder:
        tree = Tree(Path(folder), release, program)
        results = tree.python() if language == "python" else tree.nodejs()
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
    parser.add_argument("--language", choices=("python", "nodejs"), help="default: both")
    parser.add_argument("--release", choices=RELEASES, help="default: all")
    args = parser.parse_args()
    if not (args.program.is_file() and os.access(args.program, os.X_OK)):
        parser.error(f"{args.program} is not an executable file")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    selected = {args.language, args.release} - {None}
    try:
        entries = parse_exceptions((HERE / "exceptions.txt").read_text(), list(TEST_COUNTS))
        passed = [
            run_suite(suite, args.program.resolve(), [it for it in entries if it.suite == suite])
            for suite in TEST_COUNTS
            if selected <= set(suite.split())
        ]
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        print(f"cannot run the released tests: {error}", file=sys.stderr)
        return 2
    return 0 if passed and all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
