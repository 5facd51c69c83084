"""Tests record.py in small temporary repositories."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from record import NEWEST, ROOT

COPIED = (
    "scripts/check/released/*.*",
    "tests/support/*.py",
    "tests/released/releases.txt",
    f"tests/released/{NEWEST.commit}/tasks.*",
    f"tests/released/{NEWEST.commit}/package.json",
)

# The archives need a real binary and real packages.
WITHOUT_ARCHIVES = """
import record
record.write_data = record.write_packages = lambda *_: None
raise SystemExit(record.main())
"""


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

    def python(self, *arguments):
        folder = self.root / "scripts/check/released"
        options = {"cwd": folder, "env": self.env, "capture_output": True, "text": True}
        return subprocess.run([sys.executable, "-B", *arguments], timeout=120, **options)

    def check(self, code, text, *arguments):
        done = self.python(*arguments)
        self.assertIn(text, done.stdout + done.stderr)
        self.assertEqual(done.returncode, code)

    def test_recording_adds_one_row_and_one_folder(self):
        record = ["HEAD", "--program", self.program("100.0.0")]
        self.check(0, "Recorded 100.0.0 (level 200)", "-c", WITHOUT_ARCHIVES, *record)
        folder = f"tests/released/{self.commit[:7]}/"
        changes = self.git("status", "--porcelain").splitlines()
        self.assertEqual(changes, ["M tests/released/releases.txt", f"?? {folder}"])
        rows = (self.root / "tests/released/releases.txt").read_text().splitlines()
        self.assertEqual(rows[-1].split(), ["100.0.0", self.commit[:7], "200"])
        self.assertIn("package of 100.0.0", (self.root / folder / "tasks.py").read_text())
        self.check(2, "100.0.0 is already recorded", "record.py", *record)

    def test_a_failed_step_records_nothing(self):
        # The commit has no packages.
        self.check(1, "raftq.py", "record.py", "HEAD", "--program", self.program("100.0.0"))
        self.assertEqual(self.git("status", "--porcelain", "tests"), "")

    def test_wrong_commits_and_binaries_are_rejected(self):
        self.check(2, "is already recorded", "record.py", self.previous)
        self.check(2, "cannot find the commit", "record.py", "0123abc")
        other = self.program("99.0.0")
        self.check(2, "pass the binary of 100.0.0", "record.py", "HEAD", "--program", other)
        self.git("reset", "--quiet", "--hard", self.previous)
        self.check(2, "is not in this branch", "record.py", self.commit)


if __name__ == "__main__":
    unittest.main()
