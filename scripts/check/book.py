#!/usr/bin/env python3
"""Builds the manual into target/book with mdBook, and checks the built pages.

It fails on a broken link, anchor or image, on a page that docs/SUMMARY.md omits, and on any warning
from mdBook. Links to other sites are not followed. Exit code 77 means that mdbook is not on PATH.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
PAGES_OUTSIDE_DOCS = [
    "README.md",
    "CHANGELOG.md",
    "wire-spec.md",
    "tests/README.md",
    "scripts/README.md",
]
LINK = re.compile(r"\]\(([^)\s]+)\)")
CANNOT_RUN = 77


class Page(HTMLParser):
    """The anchors and the references of a built page."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.references: list[str] = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                self.references.append(value)


def local_target(page: Path, reference: str) -> Path | None:
    """Returns the file that a page refers to, or None for another site."""
    url = urlsplit(reference)
    if url.scheme or url.netloc:
        return None
    return (page.parent / unquote(url.path)).resolve() if url.path else page


def linked_files(page: Path) -> list[Path]:
    references = LINK.findall(page.read_text(encoding="utf-8"))
    return [target for it in references if (target := local_target(page, it))]


def check_summary(listed: list[Path]) -> list[str]:
    pages = {*DOCS.rglob("*.md"), *(ROOT / name for name in PAGES_OUTSIDE_DOCS)} - {SUMMARY}
    omitted = sorted(pages - set(listed))
    return [f"docs/SUMMARY.md omits {page.relative_to(ROOT)}" for page in omitted]


def copy_sources(pages: list[Path], folder: Path) -> None:
    """Copies the pages and the files that they link to, keeping the repository's layout."""
    source = folder / "src"
    linked = {it for page in pages if page.is_file() for it in linked_files(page)}
    for file in [SUMMARY, *pages, *(it for it in linked if it.suffix != ".md")]:
        if file.is_file() and file.is_relative_to(ROOT):
            copy = source / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
    summary = SUMMARY.read_text(encoding="utf-8")
    summary = LINK.sub(lambda link: f"]({os.path.normpath('docs/' + link[1])})", summary)
    # Other pages link to the table of contents, so it is also the last page.
    summary += "\n---\n\n[Contents](docs/SUMMARY.md)\n"
    (source / "SUMMARY.md").write_text(summary, encoding="utf-8")
    for name in ("book.toml", "book.css"):
        shutil.copyfile(DOCS / name, folder / name)


def build(pages: list[Path], book: Path) -> list[str]:
    """Runs mdBook, and returns its warnings and errors."""
    with tempfile.TemporaryDirectory(prefix="raftq-book-") as folder:
        copy_sources(pages, Path(folder))
        result = subprocess.run(
            ["mdbook", "build", folder, "--dest-dir", str(book)],
            env={**os.environ, "MDBOOK_LOG": "warn"},
            capture_output=True,
            text=True,
            check=False,
        )
    faults = [f"mdbook: {line.strip()}" for line in result.stderr.splitlines() if line.strip()]
    if result.returncode != 0:
        faults.append(f"mdbook exited with code {result.returncode}")
    elif not any(book.glob("searchindex*.js")):
        faults.append("mdbook wrote no search index")
    return faults


def check_references(book: Path) -> tuple[int, list[str]]:
    """Returns the number of references within the book, and the broken ones."""
    # The links of the error page are relative to the root of a web server.
    pages = {path: Page(path) for path in sorted(book.rglob("*.html")) if path.name != "404.html"}
    count, faults = 0, []
    for path, page in pages.items():
        for reference in page.references:
            target = local_target(path, reference)
            if target is None:
                continue
            count += 1
            anchor = unquote(urlsplit(reference).fragment)
            if not target.is_file() or not target.is_relative_to(book):
                faults.append(f"{path.relative_to(book)}: no such file: {reference}")
            elif anchor and target in pages and anchor not in pages[target].anchors:
                faults.append(f"{path.relative_to(book)}: no such anchor: {reference}")
    return count, faults


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    if not shutil.which("mdbook"):
        print("CANNOT RUN: mdbook is not on PATH; see docs/contributing.md", file=sys.stderr)
        return CANNOT_RUN
    book = (Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "book").resolve()
    pages = linked_files(SUMMARY)
    shutil.rmtree(book, ignore_errors=True)
    faults = check_summary(pages) + build(pages, book)
    count, broken = check_references(book)
    faults += broken
    for fault in faults:
        print(fault, file=sys.stderr)
    print(f"{len(pages)} pages, {count} references, {len(faults)} faults: {book / 'index.html'}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
