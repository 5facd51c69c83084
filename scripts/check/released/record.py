#!/usr/bin/env python3
"""Records a release: writes its folder in tests/released/, and its row in releases.txt.

It takes the source from the commit, and ignores uncommitted changes. It needs Node.js and npm, and
without --program also Cargo. Nothing in tests/released/ changes until all steps have passed.

Exit codes: 0 recorded, 1 a step failed, 2 a usage error.
"""

from __future__ import annotations

import argparse
import gzip
import json
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import directory
import tails

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from cluster import Failure, end_on_signals
from releases import ALL, NEWEST, TABLE, Release

ROOT = Path(__file__).resolve().parents[3]

# A data directory records its nodes' ports. Each release gets its own, above those of the tests.
DIRECTORY_PORT = 22_000 + len(ALL)
FIRST_TAILS_PORT = 22_100 + tails.NODES * len(ALL)


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True)


def resolve(revision: str) -> str:
    found = git("rev-parse", "--verify", "--end-of-options", f"{revision}^{{commit}}")
    if found.returncode != 0:
        raise ValueError(f"cannot find the commit {revision}: {found.stderr.strip()}")
    return found.stdout.strip()


def version_at(commit: str) -> str:
    """Returns the version of a commit that may be recorded, or raises ValueError."""
    if git("merge-base", "--is-ancestor", commit, "HEAD").returncode != 0:
        raise ValueError(f"{commit:.7} is not in this branch, so clones would lack it: merge it")
    manifest = git("show", f"{commit}:Cargo.toml").stdout
    if not (found := re.search(r'(?m)^version = "(\d+\.\d+\.\d+)"$', manifest)):
        raise ValueError(f"Cargo.toml of {commit:.7} has no version such as 1.2.3")
    if [*map(int, found[1].split("."))] <= [*map(int, NEWEST.version.split("."))]:
        raise ValueError(
            f"{commit:.7} has version {found[1]}, but {NEWEST.version} is already recorded: "
            "raise the version, and commit"
        )
    return found[1]


def level_of(program: Path, version: str) -> int:
    """Returns the highest level of a binary, which must have this version."""
    output = subprocess.check_output([program, "--version"], text=True).strip()
    found = re.fullmatch(rf"raftq {re.escape(version)} \(highest level (\d+)\)", output)
    if not found:
        raise ValueError(f"{program} reports `{output}`: pass the binary of {version}")
    return int(found[1])


def extract(commit: str, folder: Path) -> None:
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "--no-same-owner"], input=archive, cwd=folder, check=True)


def build_program(source: Path) -> Path:
    command = ["cargo", "build", "--release", "--locked", "--quiet", "--bin", "raftq"]
    subprocess.run([*command, "--target-dir", "target"], cwd=source, check=True)
    return source / "target/release/raftq"


def pack(folder: Path, archive: Path) -> None:
    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    with gzip.GzipFile(archive, "wb", mtime=0) as file, tarfile.TarFile(None, "w", file) as tar:
        for path in sorted(folder.iterdir()):
            tar.add(path, path.name, filter=anonymous)


def write_data(program: Path, out: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raftq-record-") as folder:
        counts = directory.write(program, DIRECTORY_PORT, Path(folder))
        pack(Path(folder), out / "directory.tar.gz")
    (out / "counts.json").write_text(json.dumps(counts, indent=2) + "\n")
    with tempfile.TemporaryDirectory(prefix="raftq-record-") as folder:
        tails.write(program, FIRST_TAILS_PORT, Path(folder))
        pack(Path(folder), out / "tails.tar.gz")


def write_packages(source: Path, out: Path) -> None:
    single_file = (source / "scripts/raftq.py").read_bytes()
    (out / "raftq.py.gz").write_bytes(gzip.compress(single_file, mtime=0))
    node = source / "clients/node"
    install = ["npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"]
    subprocess.run(install, cwd=node, check=True)
    subprocess.run(["npm", "run", "--silent", "build"], cwd=node, check=True)
    with tempfile.TemporaryDirectory(prefix="raftq-record-") as folder:
        packages = Path(folder)
        for marker in source.glob("clients/python/*/__init__.py"):
            shutil.copytree(marker.parent, packages / "python" / marker.parent.name)
        shutil.copytree(node / "dist", packages / "node_modules/raftq/dist")
        for name in ("package.json", "README.md"):
            shutil.copy(node / name, packages / "node_modules/raftq")
        pack(packages, out / "packages.tar.gz")


def install(release: Release, files: Path) -> None:
    """Writes the folder, and then the row. The task programs start as the previous release's."""
    for name in ("tasks.py", "tasks.cjs", "package.json"):
        text = (NEWEST.folder / name).read_text()
        (files / name).write_text(text.replace(NEWEST.version, release.version, 1))
    shutil.copytree(files, release.folder)
    with TABLE.open("a") as table:
        table.write(release.row())


def record(revision: str, program: Path | None) -> Release:
    commit = resolve(revision)
    version = version_at(commit)
    with tempfile.TemporaryDirectory(prefix="raftq-record-") as folder:
        source, files = Path(folder, "source"), Path(folder, "files")
        source.mkdir()
        files.mkdir()
        extract(commit, source)
        program = program or build_program(source)
        release = Release(version, commit[:7], level_of(program, version))
        write_packages(source, files)
        write_data(program, files)
        install(release, files)
    return release


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("commit", help="the commit of the release, such as HEAD")
    add("--program", type=Path, metavar="FILE", help="its binary (default: build it)")
    args = parser.parse_args()
    end_on_signals()
    try:
        release = record(args.commit, args.program and args.program.resolve())
    except (Failure, OSError, ValueError, subprocess.SubprocessError) as error:
        print(f"cannot record {args.commit}: {error}", file=sys.stderr)
        return 2 if isinstance(error, ValueError) else 1
    print(f"Recorded {release.version} (level {release.level}) in {release.folder}.")
    print("Add its new features to tasks.py and tasks.cjs there, run .ci/run, and commit.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
