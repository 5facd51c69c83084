"""Tests the reporters and the verdict. Run: python3 scripts/check/released/test_run.py"""

import json
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from run import HERE, TEST_COUNTS
from verdict import Result, parse_exceptions, problems

ENTRY = """# A comment.

python 0.2.0 old > name
  fails with: lifted
  correction: a reason
    on two lines.
"""

PYTHON_TESTS = """
import unittest

class A(unittest.TestCase):
    def test_passes(self): ...
    def test_skips(self): self.skipTest("why")
    def test_subtests(self):
        for word in ("first", "second"):
            with self.subTest(word): self.fail(word)

class B(unittest.TestCase):
    @classmethod
    def setUpClass(cls): raise OSError("setup")
    def test_never_runs(self): ...
"""

NODEJS_TESTS = """
import { after, describe, test } from 'node:test';
test('passes', () => {});
test('skips', { skip: 'why' }, () => {});
describe('suite', () => test('fails', () => { throw new Error('first'); }));
describe('hook', () => {
  after(() => { throw new Error('cleanup'); });
  test('passes', () => {});
});
"""


class Verdict(unittest.TestCase):
    def problems(self, *results, count=2):
        return "\n".join(problems(results, count, parse_exceptions(ENTRY, list(TEST_COUNTS))))

    def test_only_the_listed_failure_is_accepted(self):
        listed = Result("old > name", ["it was lifted"])
        self.assertEqual(self.problems(listed, Result("other")), "")
        self.assertIn("other failed", self.problems(listed, Result("other", ["lifted"])))
        twice = Result("old > name", ["lifted", "broken"])
        self.assertIn("old > name failed:\nbroken", self.problems(twice, Result("other")))

    def test_an_unused_exception_is_an_error(self):
        self.assertIn("no longer fails", self.problems(Result("old > name"), count=1))
        self.assertIn("no such test", self.problems(Result("other"), count=1))

    def test_every_test_must_run(self):
        for count in TEST_COUNTS.values():
            self.assertIn("0 tests ran", next(problems([], count, [])))
        self.assertIn("1 tests ran", self.problems(Result("old > name", ["lifted"])))
        self.assertIn("was skipped", self.problems(Result("a", skipped="fastapi is missing")))

    def test_an_entry_needs_a_suite_a_message_and_a_reason(self):
        for old, new in [("0.2.0", "0.9.0"), (" lifted", ""), ("correction", "flaky")]:
            with self.subTest(old), self.assertRaises(ValueError):
                parse_exceptions(ENTRY.replace(old, new), list(TEST_COUNTS))


class Reporters(unittest.TestCase):
    def check(self, files, command, expected):
        """`expected` maps each name to a word of each failure, or to the reason for a skip."""
        with tempfile.TemporaryDirectory() as folder:
            for name, source in files.items():
                Path(folder, name).write_text(source)
            subprocess.run(command, cwd=folder, timeout=120)
            lines = Path(folder, "report").read_text().replace(f"{folder}/", "").splitlines()
        results = {it.name: it for it in (Result(**json.loads(line)) for line in lines)}
        self.assertCountEqual(results, expected)
        for name, words in expected.items():
            skipped, words = (words, []) if isinstance(words, str) else (None, words)
            self.assertEqual(results[name].skipped, skipped)
            self.assertEqual(len(results[name].failures), len(words), name)
            for word, failure in zip(words, results[name].failures):
                self.assertIn(word, failure)

    def test_python(self):
        files = {"test_a.py": PYTHON_TESTS, "test_b.py": "import verdict"}
        expected = {
            "test_a.A.test_passes": [],
            "test_a.A.test_skips": "why",
            "test_a.A.test_subtests": ["[first]", "[second]"],
            "setUpClass (test_a.B)": ["setup"],
            "unittest.loader._FailedTest.test_b": ["No module named"],
        }
        self.check(files, [sys.executable, "-B", HERE / "reporter.py", ".", "report"], expected)

    def test_nodejs(self):
        files = {"a.mjs": NODEJS_TESTS, "b.mjs": "process.exit(3);"}
        flags = [f"--test-reporter={HERE}/reporter.mjs", "--test-reporter-destination=report"]
        expected = {
            "a.mjs > passes": [],
            "a.mjs > skips": "why",
            "a.mjs > suite > fails": ["first"],
            "a.mjs > hook > passes": [],
            "a.mjs > hook": ["cleanup"],
            "b.mjs > b.mjs": ["failed"],
        }
        self.check(files, ["node", "--test", *flags, *files], expected)


if __name__ == "__main__":
    unittest.main()
