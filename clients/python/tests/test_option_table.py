"""`Client.submit` accepts the options of the server's table, and sends each in its part."""

import json
import unittest
from pathlib import Path

from raftq._core._base import OPTIONS, SETUP

ROWS = json.loads((Path(__file__).resolve().parents[3] / "tests/support/options.json").read_text())


class OptionTable(unittest.TestCase):
    def test_client_offers_every_option(self):
        for row in ROWS:
            with self.subTest(row["name"]):
                name = row["name"].removesuffix("_path")
                self.assertIn(name, OPTIONS)
                self.assertEqual(name in SETUP, row["in_setup"])
