#!/usr/bin/env python3
"""Checks the Rust library against each release since 0.2.0. docs/contributing.md has the rules.

Exit codes: 0 compatible, 1 a rule is violated, 2 the check could not run.
"""

from __future__ import annotations

import argparse
import gzip
import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

from rules import violations
from signatures import Json, UnknownFormat
from surface import Item, read_items

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from releases import WITH_PACKAGES as RELEASES

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
FEATURES = ("default", "client")


def document(feature: str, source: Path = ROOT) -> Json:
    """Runs rustdoc on the library of a checkout, with only this feature."""
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    output = target / "doc/raftq.json"
    # Cargo skips rustdoc if the HTML is up to date.
    for stale in (output, target / "doc/raftq/index.html"):
        stale.unlink(missing_ok=True)
    command = ["cargo", "rustdoc", "--locked", "--quiet", "--lib", "--target-dir", str(target)]
    command += ["--no-default-features", "--features", feature]
    env = {**os.environ, "RUSTDOC": str(HERE / "rustdoc-json")}
    subprocess.run(command, cwd=source, env=env, check=True)
    return json.loads(output.read_bytes())


def baseline_path(folder: Path, feature: str) -> Path:
    return folder / f"api-{feature}.jsonl.gz"


def record(source: Path, folder: Path) -> None:
    for feature in FEATURES:
        items = map(asdict, read_items(document(feature, source)))
        lines = (json.dumps({key: it for key, it in item.items() if it}) + "\n" for item in items)
        with baseline_path(folder, feature).open("xb") as file:
            file.write(gzip.compress("".join(lines).encode(), mtime=0))


def exceptions(kind: str) -> set[str]:
    lines = (HERE / "exceptions.txt").read_text().splitlines()
    return {line.split()[1] for line in lines if line.startswith(f"{kind} ")}


def check() -> bool:
    """Prints each violation once, and returns whether there are none."""
    reported: set[str] = set()
    for feature in FEATURES:
        crate = document(feature)
        for version, release in RELEASES.items():
            with gzip.open(baseline_path(release.folder, feature)) as file:
                released = [Item(**json.loads(line)) for line in file]
            current = read_items(crate, released)
            new_paths = exceptions("restored") | exceptions("added")
            found = violations(released, current, exceptions("extensible"), new_paths)
            print(f"feature {feature}: {len(released)} items of {version}, {len(found)} violations")
            for message in found:
                if message not in reported:
                    print(f"  {message}")
            reported.update(found)
    if reported:
        print('See "Compatibility" in docs/contributing.md.')
    return not reported


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", type=Path, metavar="DIR", help="write a new release's baseline")
    parser.add_argument("--source", type=Path, default=ROOT, help="the checkout for --record")
    args = parser.parse_args()
    try:
        if args.record:
            record(args.source, args.record)
            return 0
        return 0 if check() else 1
    except UnknownFormat as error:
        advice = "Extend scripts/check/api, or for a new version set RUSTUP_TOOLCHAIN=1.95.0."
        print(f"cannot read rustdoc's JSON: {error}.\n{advice}", file=sys.stderr)
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"cannot check the API: {error}", file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main())
