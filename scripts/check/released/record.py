#!/usr/bin/env python3
"""Records a release: writes its folder in tests/released/, and its row in releases.txt.

It takes the source from the commit, and ignores uncommitted changes. It needs Cargo, Node.js, npm,
PostgreSQL, and the packages of .ci/requirements.txt in this interpreter or in RAFTQ_PYTHON.

Finished steps are kept in target/released/, so the same command resumes after a failure. Nothing
in tests/released/ changes until all steps have passed.

Exit codes: 0 recorded, 1 a step failed, 2 a usage error, 77 the history is missing.
"""

from __future__ import annotations

import argparse
import gzip
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import directory
from history import CANNOT_RUN, ROOT, NoHistory, extract, git, resolve
from run import LANGUAGES, run_tests
from verdict import problems

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from cluster import Failure, end_on_signals
from releases import ALL, NEWEST, TABLE, Release

TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "released").resolve()

# A data directory records its node's port. Each release gets its own, above those of the tests.
FIRST_PORT = 22_000

EXIT_CODES: dict[type[Exception], int] = {
    Failure: 1,
    OSError: 1,
    subprocess.SubprocessError: 1,
    ValueError: 2,
    NoHistory: CANNOT_RUN,
}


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


def cargo_env() -> dict[str, str]:
    """Keeps the builds of a release apart from today's, which they would replace."""
    return {**os.environ, "CARGO_TARGET_DIR": str(TARGET / "build")}


def build_program(source: Path, out: Path) -> None:
    command = ["cargo", "build", "--release", "--locked", "--quiet", "--bin", "raftq"]
    subprocess.run(command, cwd=source, env=cargo_env(), check=True)
    shutil.copy(TARGET / "build/release/raftq", out)


def pack(folder: Path, archive: Path) -> None:
    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    with gzip.GzipFile(archive, "wb", mtime=0) as file, tarfile.TarFile(None, "w", file) as tar:
        for path in sorted(folder.iterdir()):
            tar.add(path, path.name, filter=anonymous)


def write_directory(program: Path, out: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raftq-record-") as folder:
        counts = directory.write(program, FIRST_PORT + len(ALL), Path(folder))
        pack(Path(folder), out / "directory.tar.gz")
    (out / "counts.json").write_text(json.dumps(counts))


def write_packages(source: Path, out: Path) -> None:
    single_file = (source / "scripts/raftq.py").read_bytes()
    (out / "raftq.py.gz").write_bytes(gzip.compress(single_file, mtime=0))
    with tempfile.TemporaryDirectory(prefix="raftq-record-") as folder:
        built, packages = Path(folder, "built"), Path(folder, "packages")
        for marker in source.glob("clients/python/*/__init__.py"):
            shutil.copytree(marker.parent, packages / "python" / marker.parent.name)
        subprocess.run([source / "scripts/check/build_nodejs.sh", built], check=True)
        shutil.copytree(built / "dist", packages / "node_modules/raftq/dist")
        for name in ("package.json", "README.md"):
            shutil.copy(source / "clients/node" / name, packages / "node_modules/raftq")
        pack(packages, out / "packages.tar.gz")


def write_api(source: Path, out: Path) -> None:
    command = [sys.executable, ROOT / "scripts/check/api/check.py", "--source", source]
    subprocess.run([*map(str, command), "--record", out], env=cargo_env(), check=True)


def count_tests(language: str, commit: str, program: Path, out: Path) -> None:
    """Runs a package's tests as run.py will. A failed run may have lost some, so it is an error."""
    results = run_tests(language, commit, program)
    if found := list(problems(results, len(results), [])):
        raise Failure("\n".join([f"{len(results)} tests ran, with these problems:", *found]))
    (out / "count").write_text(str(len(results)))


def step(work: Path, name: str, write: Callable[[Path], None]) -> Path:
    """Returns the directory that `write` has filled, now or in an earlier run."""
    done, unfinished = work / name, work / "unfinished"
    print(f"{name}: kept from an earlier run" if done.exists() else name, flush=True)
    if not done.exists():
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True)
        write(unfinished)
        unfinished.rename(done)
    return done


def install(release: Release, parts: list[Path], tests: dict[str, int]) -> None:
    """Writes the folder, and then the row. The task programs start as the previous release's."""
    for part in parts:
        shutil.copytree(part, release.folder, dirs_exist_ok=True)
    counts = json.loads((release.folder / "counts.json").read_text()) | {"tests": tests}
    (release.folder / "counts.json").write_text(json.dumps(counts, indent=2) + "\n")
    for name in ("tasks.py", "tasks.cjs", "package.json"):
        text = (NEWEST.folder / name).read_text()
        (release.folder / name).write_text(text.replace(NEWEST.version, release.version, 1))
    with TABLE.open("a") as table:
        table.write(release.row())


def record(revision: str, program: Path | None, test_counts: list[int] | None) -> Release:
    commit = resolve(revision)
    version = version_at(commit)
    work = TARGET / f"record-{commit}"
    source = step(work, "source", partial(extract, commit))
    program = program or step(work, "binary", partial(build_program, source)) / "raftq"
    release = Release(version, commit[:7], level_of(program, version))
    parts = [
        step(work, "directory", partial(write_directory, program)),
        step(work, "packages", partial(write_packages, source)),
        step(work, "api", partial(write_api, source)),
    ]
    tests = dict(zip(LANGUAGES, test_counts or ()))
    for language in () if tests else LANGUAGES:
        counted = step(work, f"{language}-tests", partial(count_tests, language, commit, program))
        tests[language] = int((counted / "count").read_text())
    install(release, parts, tests)
    shutil.rmtree(work)
    return release


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("commit", help="the commit of the release, such as HEAD")
    add("--program", type=Path, metavar="FILE", help="its binary (default: build it)")
    add(
        "--test-counts",
        type=int,
        nargs=2,
        metavar=("PYTHON", "NODEJS"),
        help="each package's number of tests, plus 1 for its type check (default: run them)",
    )
    args = parser.parse_args()
    end_on_signals()
    try:
        release = record(args.commit, args.program and args.program.resolve(), args.test_counts)
    except tuple(EXIT_CODES) as error:
        print(f"cannot record {args.commit}: {error}", file=sys.stderr)
        return next(code for kind, code in EXIT_CODES.items() if isinstance(error, kind))
    print(f"Recorded {release.version} (level {release.level}) in {release.folder}.")
    print("Add its new features to tasks.py and tasks.cjs there, run .ci/run, and commit.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
