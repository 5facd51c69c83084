"""Publishes the records of long runs in tests/results.json, and as a table in tests/README.md."""

from __future__ import annotations

import json
import re
from pathlib import Path

from records import INTERRUPTED, SKIPPED, Record, Records
from table import Part

RESULTS = "tests/results.json"
PAGE = "tests/README.md"
TABLE = re.compile(r"(?<=<!-- results -->\n).*?(?=<!-- end of results -->)", re.DOTALL)

Results = dict[str, dict[str, str]]


def read(root: Path) -> Results:
    results: Results = json.loads((root / RESULTS).read_text())
    return results


def oldest_first(parts: list[Part], results: Results) -> list[Part]:
    """Rotates the parts, so that runs with a time limit cover all of them in turn."""
    return sorted(parts, key=lambda it: results.get(it.name, {}).get("date", ""))


def publish(root: Path, parts: list[Part], records: Records) -> list[str]:
    """Publishes each newer result on committed source. Returns the names of those parts."""
    results = read(root)
    updated = []
    for part in parts:
        record = records.get(part.name)
        if record and _replaces(record, results.get(part.name)):
            results[part.name] = {
                "outcome": record.outcome,
                "version": record.source.version,
                "commit": record.source.commit,
                "date": record.date,
                "detail": record.detail,
            }
            updated.append(part.name)
    (root / RESULTS).write_text(json.dumps(results, indent=2, sort_keys=True) + "\n")
    (root / PAGE).write_text(render((root / PAGE).read_text(), parts, results))
    return updated


def _replaces(record: Record, result: dict[str, str] | None) -> bool:
    if record.outcome == INTERRUPTED or not record.source.is_committed:
        return False
    if not result:
        return True
    # A machine that cannot run a part says nothing about its result on another machine.
    hides_result = record.outcome == SKIPPED and result["outcome"] != SKIPPED
    return record.date > result["date"] and not hides_result


def render(page: str, parts: list[Part], results: Results) -> str:
    """Returns the page with a row for each outcome and commit. Totals are only in `RESULTS`."""
    groups: dict[tuple[str, str], list[str]] = {}
    for part in reversed(oldest_first(parts, results)):
        groups.setdefault(_cells(results.get(part.name)), []).append(f"`{part.name}`")
    rows = ["| result | on | parts |", "|---|---|---|"]
    rows += [f"| {it[0]} | {it[1]} | {', '.join(sorted(names))} |" for it, names in groups.items()]
    page, count = TABLE.subn(lambda _: "\n" + "\n".join(rows) + "\n\n", page)
    assert count == 1, f"{PAGE} has one table of results"
    return page


def _cells(result: dict[str, str] | None) -> tuple[str, str]:
    if not result:
        return "no result", ""
    outcome = result["outcome"]
    if outcome == SKIPPED:
        outcome += ": " + result["detail"].replace("|", r"\|")
    return outcome, f"{result['version']}, {result['commit']}"
