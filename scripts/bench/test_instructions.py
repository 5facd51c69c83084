"""Tests the rule by which the gate compares instruction counts."""

import unittest

from instructions import NODES_BY_ROLE, WORKLOADS, grown, read_recorded

KEY = ("submit", "leader")


class Guard(unittest.TestCase):
    def test_allows_three_percent(self):
        self.assertEqual(grown({KEY: 1030}, {KEY: 1000}), [])
        self.assertEqual(grown({KEY: 1031}, {KEY: 1000}), [KEY])

    def test_rejects_a_count_without_a_record(self):
        self.assertEqual(grown({KEY: 1}, {}), [KEY])

    def test_every_record_is_still_counted(self):
        counted = {(workload, role) for workload in WORKLOADS for role in NODES_BY_ROLE}
        self.assertEqual(set(read_recorded()), counted)


if __name__ == "__main__":
    unittest.main()
