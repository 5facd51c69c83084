#!/usr/bin/env python3
"""Checks the Python package, scripts/raftq.py and the Node.js declarations against each release.

The Python check uses RAFTQ_PYTHON or this interpreter, with msgpack, celery, django and
django-tasks.
package_exceptions.txt lists the accepted differences.

Exit codes: 0 compatible, 1 a rule is violated, 2 the check could not run.
"""

from __future__ import annotations

import argparse
import gzip
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import python_rules
from python_surface import Json

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from releases import WITH_PACKAGES as RELEASES

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PYTHON = os.environ.get("RAFTQ_PYTHON") or sys.executable


def unpack(release: str, scratch: Path) -> Path:
    """Returns a directory with the release's `python/raftq`, `nodejs/raftq` and `file/raftq.py`."""
    folder = scratch / release
    if not folder.exists():
        (folder / "file").mkdir(parents=True)
        source = gzip.decompress((RELEASES[release].folder / "raftq.py.gz").read_bytes())
        (folder / "file/raftq.py").write_bytes(source)
        archive = RELEASES[release].folder / "packages.tar.gz"
        subprocess.run(["tar", "xzf", archive, "-C", folder], check=True)
        # TypeScript takes everything below node_modules for another library.
        (folder / "node_modules").rename(folder / "nodejs")
    return folder


def python_surface(search_path: Path) -> Json:
    command = [PYTHON, "-B", str(HERE / "python_surface.py"), str(search_path)]
    return json.loads(subprocess.check_output(command))


def check_python(package: Path, file: Path, scratch: Path) -> list[str]:
    """`package` is the directory that contains `raftq/`, and `file` the one with `raftq.py`."""
    found = []
    for label, folder, path in (("python", "python", package), ("raftq.py", "file", file)):
        current = python_surface(path)
        for release in RELEASES:
            released = python_surface(unpack(release, scratch) / folder)
            messages = python_rules.violations(released, current)
            found += [f"{label} {release} {message}" for message in messages]
    return found


def build_nodejs(scratch: Path) -> Path:
    subprocess.run([HERE.parent / "build_nodejs.sh", scratch / "current"], check=True)
    return scratch / "current"


def compare_declarations(modules: Path, pairs: Sequence[tuple[Path, Path]]) -> list[list[str]]:
    files = [file for pair in pairs for file in pair]
    output = subprocess.check_output(["node", HERE / "declarations.cjs", modules.resolve(), *files])
    return list(json.loads(output))


def check_nodejs(package: Path, scratch: Path) -> list[str]:
    def entry(folder: Path) -> Path:
        return folder / str(json.loads((folder / "package.json").read_text())["types"])

    pairs = [(entry(unpack(it, scratch) / "nodejs/raftq"), entry(package)) for it in RELEASES]
    results = zip(RELEASES, compare_declarations(package / "node_modules", pairs))
    return [f"nodejs {release} {message}" for release, found in results for message in found]


def unexpected(found: Sequence[str], language: str) -> list[str]:
    """Returns the violations that have no exception, and the exceptions without a violation."""
    lines = (HERE / "package_exceptions.txt").read_text().splitlines()
    entries = [line for line in lines if line and not line.startswith("#")]
    accepted = [it for it in entries if it.startswith("nodejs ") == (language == "nodejs")]
    stale = [f"remove from package_exceptions.txt: {it}" for it in accepted if it not in found]
    return [it for it in found if it not in accepted] + stale


def check(language: str, scratch: Path) -> bool:
    if language == "python":
        found = check_python(ROOT / "clients/python", ROOT / "scripts", scratch)
    else:
        found = check_nodejs(build_nodejs(scratch), scratch)
    problems = unexpected(found, language)
    print(f"{language}: compared with {', '.join(RELEASES)}, {len(problems)} violations")
    for message in problems:
        print(f"  {message}")
    return not problems


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("language", nargs="?", choices=("python", "nodejs"), help="default: both")
    language = parser.parse_args().language
    try:
        with tempfile.TemporaryDirectory(prefix="raftq-api-") as scratch:
            languages = [language] if language else ["python", "nodejs"]
            passed = [check(it, Path(scratch)) for it in languages]
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"cannot check the API: {error}", file=sys.stderr)
        return 2
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
