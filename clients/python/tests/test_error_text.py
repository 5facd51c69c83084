"""What a job's error, its log and the worker's log show of an exception."""

import logging
import re
import unittest
from pathlib import Path

import raftq
import support  # noqa: F401 (hides the developer's cluster)

CASES = Path(__file__).parents[3] / "tests/support/redaction.txt"
SECRET = "hunter2"


class HttpError(Exception):
    def __init__(self):
        super().__init__(f"502 for https://api.test/?api_key={SECRET}")
        self.headers = {"X-Custom": SECRET}


class ErrorText(unittest.TestCase):
    def failure(self, error):
        app = raftq.App()

        @app.task(retries=0)
        def fail() -> None:
            logging.getLogger("shop").error("failed: %r", error)
            logging.getLogger("shop").error("failed", exc_info=error)
            raise error from HttpError()

        with app.testing(), self.assertRaises(raftq.JobFailed) as caught:
            fail.submit().result()
        return caught.exception

    def test_credentials_in_a_message_are_hidden(self):
        for line in CASES.read_text(encoding="utf-8").splitlines():
            failed = self.failure(raftq.Final(re.sub("[«»]", "", line)))
            self.assertEqual(failed.error, re.sub("«.*?»", "(hidden)", line))

    def test_the_log_has_no_credentials_or_attributes(self):
        failed = self.failure(HttpError())
        self.assertIn("api_key=(hidden)", failed.logs)
        self.assertNotIn(SECRET, failed.error + failed.logs)

    def test_the_worker_log_has_no_credentials(self):
        with self.assertLogs("raftq") as logs:
            logging.getLogger("raftq").warning("failed", exc_info=HttpError())
        self.assertIn("api_key=(hidden)", logs.output[0])

    def test_a_long_message_is_cut_without_exposing_a_credential(self):
        for padding in range(16_350, 16_385, 5):
            error = ValueError(f"{'x' * padding} db://ann:{SECRET}@host {'y' * 100_000}")
            with self.assertLogs("raftq") as logs:
                logging.getLogger("raftq").warning("failed", exc_info=error)
            text = logging.Formatter().format(logs.records[0])
            self.assertLess(len(text), 20_000)
            self.assertNotIn("ann:", text + self.failure(error).logs)
