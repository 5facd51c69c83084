#!/usr/bin/env python3
"""Runs Celery's integration tests and kombu's shared tests, unmodified, on raftq and on Redis.

Redis stores the results in both runs. The script needs redis-server and the packages of
.ci/celery-requirements.txt. pip downloads the source distributions once, into $TOOLS or
target/ci/tools. differences.txt lists the tests that may pass only on Redis.

Exit codes: 0 passed, 1 failed, 2 the tests could not run.
"""

from __future__ import annotations

import argparse
import collections
import hashlib
import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from servers import ROOT, TRANSPORT, Servers

from cluster import end_on_signals, free_ports  # isort: skip

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 3600


class Suite(NamedTuple):
    version: str
    sha256: str
    modules: tuple[str, ...]
    # Fewer passes on Redis mean that the run was broken, and would excuse failures on raftq.
    passes_min: int


class Outcome(NamedTuple):
    kind: str
    message: str


SUITES = {
    "kombu": Suite(
        "5.7.0",
        "31e62fdfd2381caa3422f8e02b84a491d9a2180ddda74507b57f4cb1e1c2c2c9",
        ("test_kombu_adapter",),
        20,
    ),
    "celery": Suite(
        "5.7.0",
        "6a5dfcf6662287204f009a02002b9e66c83d4105e47ebabdc7079108772fc6f0",
        ("test_tasks", "test_canvas", "test_inspect"),
        290,
    ),
}


def download(name: str) -> Path:
    """Returns the source distribution, from the cache if that has the right one."""
    suite = SUITES[name]
    cache = Path(os.environ.get("TOOLS") or ROOT / "target/ci/tools") / "celery-source"
    archive = cache / f"{name}-{suite.version}.tar.gz"
    if not archive.is_file():
        cache.mkdir(parents=True, exist_ok=True)
        # pip runs the archive's build system, so it must check the hash first.
        requirement = cache / "requirement.txt"
        requirement.write_text(f"{name}=={suite.version} --hash=sha256:{suite.sha256}\n")
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"]
        flags = ["--no-deps", "--no-binary", name, "--dest", str(cache)]
        subprocess.run([*pip, *flags, "-r", str(requirement)], check=True)
    if hashlib.sha256(archive.read_bytes()).hexdigest() != suite.sha256:
        raise ValueError(f"{archive} does not have the SHA-256 {suite.sha256}: delete it")
    return archive


def unpack_tests(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as tar:
        for member in tar:
            parts = Path(member.name).parts[1:]
            if parts[:1] == ("t",) and (file := tar.extractfile(member)):
                folder.joinpath(*parts).parent.mkdir(parents=True, exist_ok=True)
                folder.joinpath(*parts).write_bytes(file.read())
    shutil.copy(HERE / "test_kombu_adapter.py", folder / "t/integration")
    (folder / "pytest.ini").write_text("[pytest]\npython_classes = test_*\n")


def start_tests(servers: Servers, name: str, broker: str) -> subprocess.Popen[bytes]:
    """Overrides every default address of the tests."""
    folder = servers.folder / broker
    unpack_tests(download(name), folder)
    port = servers.start_redis()
    redis = f"redis://127.0.0.1:{port}"
    url = redis if broker == "redis" else servers.url
    if broker == "raftq":
        settings = json.dumps({"broker_transport": TRANSPORT})
        (folder / "integration-tests-config.json").write_text(settings)
    env = {
        "TEST_BROKER": url,
        "CELERY_BROKER_URL": url,
        "TEST_DEAD_BROKER": f"{broker}://127.0.0.1:{free_ports(1)[0]}",
        "TEST_BACKEND": redis,
        "REDIS_HOST": "127.0.0.1",
        "REDIS_PORT": str(port),
        "WORKER_LOGLEVEL": "INFO",
    }
    files = [f"t/integration/{module}.py" for module in SUITES[name].modules]
    flags = ["-v", "-p", "celery.contrib.pytest", "--show-capture=no", "--junitxml=report.xml"]
    command = [sys.executable, "-m", "pytest", *flags, *files]
    return servers.spawn(f"tests-{broker}", command, env, cwd=folder)


def read_report(path: Path) -> dict[str, Outcome]:
    outcomes = {}
    for case in ElementTree.parse(path).iter("testcase"):
        test = f"{case.get('classname', '').removeprefix('t.integration.')}.{case.get('name')}"
        outcomes[test] = Outcome("passed", "")
        for tag, kind in (("skipped", "skipped"), ("error", "failed"), ("failure", "failed")):
            if (element := case.find(tag)) is not None:
                outcomes[test] = Outcome(kind, element.get("message", ""))
    return outcomes


def run_suite(program: str, name: str) -> dict[str, dict[str, Outcome]]:
    """The tests mostly sleep, so both brokers run at the same time."""
    if (installed := importlib.metadata.version(name)) != SUITES[name].version:
        raise ValueError(f"{name} is {installed}: use `.ci/long celery-suites`")
    with Servers(program, 1) as servers:
        runs = {broker: start_tests(servers, name, broker) for broker in ("raftq", "redis")}
        for broker, process in runs.items():
            if process.wait(TIMEOUT_S) not in (0, 1):
                raise ValueError(f"pytest exited with {process.returncode} on {broker}")
        return {broker: read_report(servers.folder / broker / "report.xml") for broker in runs}


def problems(
    suite: Suite, raftq: Mapping[str, Outcome], redis: Mapping[str, Outcome]
) -> Iterator[str]:
    entries = re.findall(r"(?m)^([^#\s].*)\n  \S", (HERE / "differences.txt").read_text())
    listed = {test for test in entries if test.split(".")[0] in suite.modules}
    passes = [test for test, outcome in redis.items() if outcome.kind == "passed"]
    if len(passes) < suite.passes_min:
        yield f"only {len(passes)} tests passed on Redis"
    for test in passes:
        outcome = raftq.get(test, Outcome("did not run", ""))
        if outcome.kind != "passed" and test not in listed:
            yield f"{test} passed on Redis, but {outcome.kind} on raftq: {outcome.message:.500}"
    for test in sorted(listed):
        if test not in raftq or raftq[test].kind == "passed":
            yield f"{test} no longer fails: update differences.txt"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the raftq binary")
    parser.add_argument("--suite", choices=SUITES, help="default: both")
    args = parser.parse_args()
    end_on_signals()
    count = 0
    for name in [args.suite] if args.suite else SUITES:
        try:
            runs = run_suite(args.program, name)
        except (OSError, ImportError, ValueError, subprocess.SubprocessError) as error:
            print(f"cannot run the tests of {name}: {error}", file=sys.stderr)
            return 2
        for broker, outcomes in runs.items():
            kinds = collections.Counter(outcome.kind for outcome in outcomes.values())
            totals = ", ".join(f"{kinds[it]} {it}" for it in ("passed", "skipped", "failed"))
            print(f"{name} {SUITES[name].version} on {broker}: {totals}")
            for test, outcome in outcomes.items():
                if outcome.kind == "failed":
                    print(f"  failed: {test}")
        for problem in problems(SUITES[name], runs["raftq"], runs["redis"]):
            print(problem)
            count += 1
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
