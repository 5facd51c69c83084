"""Runs the unittest tests of a directory, and writes one JSON object for each. See run.py.

Usage: reporter.py DIRECTORY REPORT
"""

from __future__ import annotations

import json
import sys
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path


class _Result(unittest.TestResult):
    def __init__(self) -> None:
        super().__init__()
        self.started: list[str] = []

    def startTest(self, test: unittest.TestCase) -> None:
        super().startTest(test)
        self.started.append(test.id())

    def rows(self) -> Iterator[dict[str, object]]:
        failures: dict[str, list[str]] = {name: [] for name in self.started}
        for test, trace in self.errors + self.failures:
            # The id lets an exception apply to only some subtests.
            failures.setdefault(_name(test), []).append(f"{test.id()}\n{trace}")
        for test in self.unexpectedSuccesses:
            failures[_name(test)].append("unexpected success")
        skipped = {_name(test): reason for test, reason in self.skipped}
        for name in {**failures, **skipped}:
            yield {"name": name, "failures": failures.get(name, []), "skipped": skipped.get(name)}


def _name(test: unittest.TestCase) -> str:
    """A subtest has the name of its test."""
    return getattr(test, "test_case", test).id()


def _keep_test_folders(root: Path) -> None:
    """Up to 0.6.0, a test removes its folder while its class's worker may still write there.
    Moves those folders to `root`, which run.py removes after the workers have exited. Later
    releases wait for the workers themselves, and their `test_support` checks that."""
    if (support := sys.modules.get("step_support")) and "test_support" not in sys.modules:
        support.Case.new_path = lambda _: Path(tempfile.mkdtemp(dir=root), "effects")


if __name__ == "__main__":
    # The tests must not import the modules next to this file.
    del sys.path[0]
    result = _Result()
    tests = unittest.defaultTestLoader.discover(sys.argv[1])
    _keep_test_folders(Path(sys.argv[2]).resolve().parent)
    tests.run(result)
    Path(sys.argv[2]).write_text("".join(json.dumps(row) + "\n" for row in result.rows()))
