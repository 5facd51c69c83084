"""The cause of a failed attempt."""

import unittest
from pathlib import Path

import raftq
from raftq._cluster._causes import cause_of, cause_of_error

SAMPLES = Path(__file__).resolve().parents[3] / "tests/support/causes.txt"


class Causes(unittest.TestCase):
    def test_errors_are_classified_as_by_the_server(self):
        for line in SAMPLES.read_text().splitlines()[1:]:
            cause, code, error = line.split(" ", 2)
            self.assertEqual(cause_of_error(error, None if code == "-" else int(code)), cause, line)

    def test_an_unfinished_job_has_the_cause_of_its_last_attempt(self):
        past = [{"error": "exited with code 3", "exit_code": 3}, {"error": "timed out after 1s"}]
        self.assertEqual(cause_of({"status": "running", "past": past}), "timeout")
        self.assertIsNone(cause_of({"status": "completed", "past": past}))
        self.assertIsNone(cause_of({"status": "pending"}))

    def test_job_info_has_the_cause(self):
        app = raftq.App("127.0.0.1:1")

        @app.task(name="divide", retries=0)
        def divide(number: int) -> float:
            return 1 / number

        with app.testing():
            failed, cancelled = divide.submit(0), divide.options(delay="1h").submit(1)
            self.assertRaises(raftq.JobFailed, failed.result)
            cancelled.cancel()
            self.assertEqual([failed.info().cause, cancelled.info().cause], ["error", "cancelled"])
