"""The verdict of check_django.py."""

import unittest

from check_django import parse_differences, problems

ENTRY = "a\n  fails with: not None\n  documented: submits after the commit\n"
LISTED = parse_differences(ENTRY, "It submits after\nthe commit.")


class Verdict(unittest.TestCase):
    def test_a_listed_failure_passes(self):
        self.assertEqual(list(problems({"a": ["x is not None"], "b": []}, LISTED, 2)), [])

    def test_every_other_outcome_is_a_problem(self):
        for message, failures in {
            "b failed": {"a": ["not None"], "b": ["not None"]},
            "a failed": {"a": ["not None", "KeyError"], "b": []},
            "a no longer fails": {"a": [], "b": []},
            "1 tests ran": {"a": ["not None"]},
        }.items():
            (problem,) = problems(failures, LISTED, 2)
            self.assertIn(message, problem)

    def test_a_difference_must_be_in_the_manual(self):
        self.assertRaisesRegex(ValueError, "does not say", parse_differences, ENTRY, "")


if __name__ == "__main__":
    unittest.main()
