#!/usr/bin/env python3
"""Runs Django's own `tests/tasks`, unmodified, against raftq's backend, a node and a worker.

It needs the packages of .ci/django-requirements.txt. pip downloads Django's source distribution
once, into $TOOLS or target/ci/tools. differences.txt lists the tests that must fail.

Exit codes: 0 passed, 1 failed, 2 the tests could not run.
"""

from __future__ import annotations

import argparse
import hashlib
import importlib
import importlib.metadata
import json
import os
import re
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]

VERSION = "6.1.4"
SHA256 = "15426d60693e8d1cdeb73cbbb776a2222a6953cf9e16de32e303bd9581e3cbef"
# Nine of them define their own backends, and do not use raftq's.
TEST_COUNT = 85

TIMEOUT_S = 300

ENTRY = re.compile(
    r"(?P<test>\S+)\n"
    r"  fails with: (?P<message>\S.*)\n"
    r"  (?P<kind>documented|inapplicable): (?P<reason>\S.*)"
)


class Difference(NamedTuple):
    """An entry of differences.txt."""

    test: str
    message: str
    kind: str
    reason: str


def parse_differences(text: str, manual: str) -> list[Difference]:
    entries = []
    for block in filter(None, re.sub(r"(?m)^#.*\n", "", text).strip().split("\n\n")):
        if not (match := ENTRY.fullmatch(block)):
            raise ValueError(f"invalid entry in differences.txt:\n{block}")
        entry = Difference(**match.groupdict())
        if entry.kind == "documented" and entry.reason not in " ".join(manual.split()):
            raise ValueError(f"docs/django.md does not say `{entry.reason}`")
        entries.append(entry)
    return entries


def problems(
    failures: Mapping[str, Sequence[str]], differences: Sequence[Difference], count: int
) -> Iterator[str]:
    """Yields each reason why the suite does not pass. `failures` has a list for every test."""
    if len(failures) != count:
        yield f"{len(failures)} tests ran, but the suite has {count}"
    expected = {entry.test: entry.message for entry in differences}
    for test, texts in failures.items():
        for text in texts:
            if test not in expected or expected[test] not in text:
                yield f"{test} failed:\n{text}"
    for test in expected:
        if not failures.get(test):
            yield f"{test} no longer fails: update differences.txt"


def download() -> Path:
    """Returns the source distribution, from the cache if that has the right one."""
    cache = Path(os.environ.get("TOOLS") or ROOT / "target/ci/tools") / "django-source"
    archive = cache / f"django-{VERSION}.tar.gz"
    if not _is_intact(archive):
        cache.mkdir(parents=True, exist_ok=True)
        archive.unlink(missing_ok=True)
        # pip runs the archive's build system, so it must check the hash first.
        requirement = cache / "requirement.txt"
        requirement.write_text(f"django=={VERSION} --hash=sha256:{SHA256}\n")
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"]
        flags = ["--no-deps", "--no-binary", "django", "--dest", str(cache)]
        subprocess.run([*pip, *flags, "-r", str(requirement)], check=True)
        if not _is_intact(archive):
            raise ValueError(f"{archive} is missing or does not have the SHA-256 {SHA256}")
    return archive


def _is_intact(archive: Path) -> bool:
    return archive.is_file() and hashlib.sha256(archive.read_bytes()).hexdigest() == SHA256


def unpack_tests(archive: Path, package: Path) -> None:
    package.mkdir()
    with tarfile.open(archive) as tar:
        for member in tar:
            path = Path(member.name)
            if path.parts[1:-1] == ("tests", "tasks") and (file := tar.extractfile(member)):
                (package / path.name).write_bytes(file.read())


def run_suite(program: Path, archive: Path) -> dict[str, list[str]]:
    sys.path.append(str(ROOT / "tests/support"))
    support = importlib.import_module("cluster")
    support.end_on_signals()
    with tempfile.TemporaryDirectory(prefix="raftq-django-") as name:
        folder, report = Path(name), Path(name, "report.json")
        unpack_tests(archive, folder / "tasks")
        with support.Cluster(str(program), 1) as cluster:
            cluster.start_nodes()
            path = os.pathsep.join([name, str(ROOT / "clients/python")])
            command = [sys.executable, HERE / "django_adapter.py", report]
            if code := cluster.start("suite", *command, PYTHONPATH=path).wait(TIMEOUT_S):
                raise ValueError(f"django_adapter.py exited with {code}")
        failures: dict[str, list[str]] = json.loads(report.read_text())
        return failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("program", nargs="?", type=Path, help="the raftq binary")
    choice.add_argument("--download", action="store_true", help="only fill the cache")
    args = parser.parse_args()
    try:
        if (installed := importlib.metadata.version("django")) != VERSION:
            raise ValueError(f"Django is {installed}, not {VERSION}: use `.ci/run django`")
        archive = download()
        if args.download:
            return 0
        manual = (ROOT / "docs/django.md").read_text()
        differences = parse_differences((HERE / "differences.txt").read_text(), manual)
        failures = run_suite(args.program, archive)
    except (OSError, ImportError, ValueError, AssertionError, subprocess.SubprocessError) as error:
        print(f"cannot run Django's tests: {error}", file=sys.stderr)
        return 2
    found = list(problems(failures, differences, TEST_COUNT))
    for problem in found:
        print(problem)
    kinds = [entry.kind for entry in differences]
    print(
        f"Django {VERSION}: {sum(not texts for texts in failures.values())} passed, "
        f"{kinds.count('documented')} documented differences, "
        f"{kinds.count('inapplicable')} inapplicable, {len(found)} problems"
    )
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
