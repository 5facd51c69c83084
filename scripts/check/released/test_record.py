"""Tests record.py, and run.py without history, in small temporary repositories."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from history import ROOT
from record import NEWEST

COPIED = (
    "scripts/check/released/*.*",
    "tests/support/*.py",
    "tests/released/releases.txt",
    "tests/released/*/counts.json",
    f"tests/released/{NEWEST.commit}/tasks.*",
    f"tests/released/{NEWEST.commit}/package.json",
)


class Repository(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.folder / "repository"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.folder)}
        for path in (it for pattern in COPIED for it in ROOT.glob(pattern)):
            copy = self.root / path.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
        self.git("init", "--quiet")
        self.previous = self.commit_version(NEWEST.version)
        self.commit = self.commit_version("100.0.0")

    def git(self, *arguments):
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *arguments]
        return subprocess.check_output(command, cwd=self.root, env=self.env, text=True).strip()

    def commit_version(self, version):
        (self.root / "Cargo.toml").write_text(f'[package]\nversion = "{version}"\n')
        self.git("add", ".")
        self.git("commit", "--quiet", "--message", version)
        return self.git("rev-parse", "HEAD")

    def program(self, version):
        path = self.folder / "raftq"
        path.write_text(f"#!/bin/sh\necho 'raftq {version} (highest level 200)'\n")
        path.chmod(0o755)
        return path

    def check(self, code, text, script, *arguments):
        command = [sys.executable, "-B", self.root / "scripts/check/released" / script, *arguments]
        done = subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=120)
        self.assertIn(text, done.stdout + done.stderr)
        self.assertEqual(done.returncode, code)

    def finish_steps(self, files):
        for name, text in files.items():
            path = self.root / f"target/released/record-{self.commit}" / name
            path.parent.mkdir(parents=True)
            path.write_text(text)

    def test_a_resumed_run_adds_one_row_and_one_folder(self):
        self.finish_steps(
            {
                "directory/counts.json": '{"large_jobs": 3}',
                "packages/packages.tar.gz": "",
                "api/api-client.jsonl.gz": "",
                "python-tests/count": "5",
                "nodejs-tests/count": "6",
            }
        )
        record = ["record.py", "HEAD", "--program", self.program("100.0.0")]
        self.check(0, "Recorded 100.0.0 (level 200)", *record)
        folder = f"tests/released/{self.commit[:7]}/"
        changes = self.git("status", "--porcelain").splitlines()
        self.assertEqual(changes, ["M tests/released/releases.txt", f"?? {folder}"])
        rows = (self.root / "tests/released/releases.txt").read_text().splitlines()
        self.assertEqual(rows[-1].split(), ["100.0.0", self.commit[:7], "200"])
        counts = json.loads((self.root / folder / "counts.json").read_text())
        self.assertEqual(counts, {"large_jobs": 3, "tests": {"python": 5, "nodejs": 6}})
        self.assertIn("package of 100.0.0", (self.root / folder / "tasks.py").read_text())
        self.check(0, ",100.0.0}", "run.py", "--help")
        self.check(2, "100.0.0 is already recorded", *record)

    def test_a_failed_step_records_nothing(self):
        # The commit has no packages.
        self.finish_steps({"directory/counts.json": "{}"})
        self.check(1, "raftq.py", "record.py", "HEAD", "--program", self.program("100.0.0"))
        self.assertEqual(self.git("status", "--porcelain", "tests"), "")

    def test_wrong_commits_and_binaries_are_rejected(self):
        self.check(2, "is already recorded", "record.py", self.previous)
        self.check(2, "cannot find the commit", "record.py", "0123abc")
        other = self.program("99.0.0")
        self.check(2, "pass the binary of 100.0.0", "record.py", "HEAD", "--program", other)
        self.git("reset", "--quiet", "--hard", self.previous)
        self.check(2, "is not in this branch", "record.py", self.commit)

    def test_released_tests_are_skipped_only_without_history(self):
        run = ["run.py", self.program("100.0.0"), "--release", NEWEST.version]
        self.check(2, "cannot find the commit", *run)
        self.git("clone", "--quiet", "--depth=1", self.root.as_uri(), self.folder / "shallow")
        self.root = self.folder / "shallow"
        self.check(77, "git fetch --unshallow", *run)
        shutil.rmtree(self.root / ".git")
        self.check(77, "has no history", *run)
        self.env["PATH"] = str(self.folder)
        self.check(77, "git is missing", *run)


if __name__ == "__main__":
    unittest.main()
