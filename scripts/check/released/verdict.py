"""Judges the results of a release's tests by the list of exceptions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

ENTRY = re.compile(
    r"(?P<suite>\S+ \S+) (?P<test>.+)\n"
    r"  fails with: (?P<message>\S.*)\n"
    r"  (?P<kind>internal|correction|regression): \S.*(\n    .+)*"
)


@dataclass(frozen=True)
class Result:
    name: str
    # One message for each failed subtest.
    failures: Sequence[str] = ()
    skipped: str | None = None


@dataclass(frozen=True)
class ExpectedFailure:
    """An entry of exceptions.txt. `suite` is a language and a release."""

    suite: str
    test: str
    message: str
    kind: str


def parse_exceptions(text: str, suites: Sequence[str]) -> list[ExpectedFailure]:
    entries = []
    for block in filter(None, re.sub(r"(?m)^#.*\n", "", text).strip().split("\n\n")):
        match = ENTRY.fullmatch(block)
        if not match or match["suite"] not in suites:
            raise ValueError(f"invalid entry in exceptions.txt:\n{block}")
        entries.append(ExpectedFailure(**match.groupdict()))
    return entries


def problems(
    results: Sequence[Result], count: int, exceptions: Sequence[ExpectedFailure]
) -> Iterator[str]:
    """Yields each reason why a suite of `count` tests does not pass."""
    if len(results) != count:
        yield f"{len(results)} tests ran, but the release has {count}"
    for result in results:
        accepted = [entry.message for entry in exceptions if entry.test == result.name]
        for failure in result.failures:
            if not any(message in failure for message in accepted):
                yield f"{result.name} failed:\n{failure}"
        # The other skips depend on the version of the interpreter.
        if result.skipped and "missing" in result.skipped:
            yield f"{result.name} was skipped: {result.skipped}"
    for entry in exceptions:
        tests = [result for result in results if result.name == entry.test]
        if not tests:
            yield f"{entry.test} is in exceptions.txt, but no such test ran"
        elif not any(entry.message in failure for test in tests for failure in test.failures):
            yield f"{entry.test} no longer fails with `{entry.message}`: update exceptions.txt"
