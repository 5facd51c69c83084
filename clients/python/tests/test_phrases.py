"""The package's phrases are those of the table that all languages share."""

import unittest
from pathlib import Path

from raftq._core import _phrases

TABLE = Path(__file__).resolve().parents[3] / "tests/support/phrases.txt"
ROWS = [line.split("|") for line in TABLE.read_text().splitlines() if not line.startswith("#")]
EXAMPLES = {row[0]: row[-1] for row in ROWS}


class Phrases(unittest.TestCase):
    def test_phrases_are_those_of_the_table(self):
        own = {name[1:]: it for name, it in vars(_phrases).items() if type(it) is _phrases._Phrase}
        rows = [row for row in ROWS if "python" in row[1].split()]
        self.assertEqual(sorted(own), sorted(row[0] for row in rows))
        for name, _, place, text, example in rows:
            with self.subTest(name):
                phrase, written = own[name], own[name].with_value(7)
                self.assertEqual((phrase.place, f"{phrase}"), (place, text))
                self.assertTrue(phrase.is_in(example) and phrase.is_in(written))
                self.assertFalse(phrase.is_in(written[:-1]))
                self.assertEqual(phrase.is_in(f"~{written}"), place != "Start")
                self.assertEqual(phrase.is_in(f"{written}~"), place != "End")

    def test_own_declines_are_those_of_the_table(self):
        for _, users, _, _, example in ROWS:
            is_own = {"python", "declined"} <= set(users.split())
            self.assertEqual(_phrases._is_own_decline(example), is_own, example)

    def test_a_task_error_that_quotes_a_decline_is_not_one(self):
        for error in [
            f"ValueError: {EXAMPLES['NOT_UNDERSTOOD']}",
            "this worker does not like Mondays",
            f"{EXAMPLES['AWAITS_VERSION']} of the file",
        ]:
            self.assertFalse(_phrases._is_own_decline(error), error)

    def test_composite_predicates_accept_the_examples(self):
        consequences = [name for name, it in EXAMPLES.items() if _phrases._is_consequence(it)]
        self.assertEqual(consequences, ["PREREQUISITE", "PURGED_INPUT", "BATCH_FAILED"])
        self.assertEqual(_phrases._failed_prerequisite(EXAMPLES["PREREQUISITE"]), bytes(range(16)))
        self.assertIsNone(_phrases._failed_prerequisite(EXAMPLES["BATCH_FAILED"]))
        self.assertTrue(_phrases._is_postponement(EXAMPLES["RETRY_AFTER"]))
        self.assertFalse(_phrases._is_postponement("retry after lunch"))
