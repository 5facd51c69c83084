"""Publishes the records of long runs in tests/results.json, and as a table in tests/README.md."""

from __future__ import annotations

import json
import re
import textwrap
from pathlib import Path

from records import PASSED, Records
from table import Part

RESULTS = "tests/results.json"
PAGE = "tests/README.md"
COLUMNS_MAX = 100
TABLE = re.compile(r"(?<=<!-- results -->\n).*?(?=<!-- end of results -->)", re.DOTALL)

Results = dict[str, dict[str, str]]


def read(root: Path) -> Results:
    results: Results = json.loads((root / RESULTS).read_text())
    return results


def oldest_first(parts: list[Part], results: Results) -> list[Part]:
    """Rotates the published parts, so that runs with a time limit cover all of them in turn."""
    return sorted(
        parts, key=lambda it: (bool(it.publish), results.get(it.name, {}).get("date", ""))
    )


def publish(root: Path, parts: list[Part], records: Records) -> list[str]:
    """Publishes each pass on committed source that is newer. Returns the names of those parts."""
    results = read(root)
    updated = []
    for part in parts:
        record = records.get(part.name)
        if not (
            part.publish and record and record.outcome == PASSED and record.source.is_committed
        ):
            continue
        if record.date > results.get(part.name, {}).get("date", ""):
            results[part.name] = {
                "version": record.source.version,
                "commit": record.source.commit,
                "date": record.date,
                "totals": record.detail,
            }
            updated.append(part.name)
    (root / RESULTS).write_text(json.dumps(results, indent=2, sort_keys=True) + "\n")
    (root / PAGE).write_text(render((root / PAGE).read_text(), parts, results))
    return updated


def render(page: str, parts: list[Part], results: Results) -> str:
    """Returns the page with a table of the last passes. Their totals are only in `RESULTS`."""
    rows = ["| test | part | last passed on |", "|---|---|---|"]
    missing = []
    for part in (part for part in parts if part.publish):
        if result := results.get(part.name):
            source = f"{result['version']}, {result['commit']}"
            rows.append(f"| {part.publish} | `{part.name}` | {source} |")
        else:
            missing.append(f"`{part.name}`")
    if missing:
        sentence = f"No pass is recorded for {', '.join(missing)}."
        rows += ["", textwrap.fill(sentence, COLUMNS_MAX, break_on_hyphens=False)]
    page, count = TABLE.subn(lambda _: "\n" + "\n".join(rows) + "\n\n", page)
    assert count == 1, f"{PAGE} has one table of results"
    return page
