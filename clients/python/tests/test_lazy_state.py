"""An attempt creates its objects at first use, and shares none with another attempt."""

import contextlib
import dataclasses
import threading
import unittest
from unittest import mock

import raftq
from raftq._job import _context
from raftq._running._worker import TaskWorker
from support import DEADLINE_S

ASSIGNMENT = {"id": bytes(16), "queue": "q", "body": {}, "attempt": 1, "fence": 1}


def new_attempt():
    job = raftq.Job(raftq.Worker("127.0.0.1:1"), ASSIGNMENT)
    return job, TaskWorker._context_of(mock.Mock(), job, mock.Mock())


class LazyState(unittest.TestCase):
    def test_attempts_share_no_mutable_value(self):
        for first, second in zip(new_attempt(), new_attempt()):
            for name in (it for it in dir(first) if not it.startswith("__")):
                if isinstance(value := getattr(first, name), (list, dict, set, bytearray)):
                    self.assertIsNot(value, getattr(second, name), name)

    def test_context_of_a_worker_has_every_field(self):
        context = new_attempt()[1]
        self.assertEqual(dataclasses.replace(context), context)
        for field in dataclasses.fields(context):
            if not field.name.startswith("_") or callable(field.default):
                self.assertIn(field.name, vars(context))

    def test_threads_that_start_their_first_steps_together_share_a_ledger(self):
        context, both, ledgers = new_attempt()[1], threading.Barrier(2, timeout=DEADLINE_S), []
        create = _context.Ledger

        def create_together(context):
            both.wait()
            return create(context)

        with mock.patch.object(_context, "Ledger", create_together):
            other = threading.Thread(target=lambda: ledgers.append(context._ledger))
            other.start()
            ledger = context._ledger
            other.join()
        self.assertEqual(ledgers, [ledger])

    def test_subclass_of_worker_may_have_its_own_lock(self):
        worker = raftq.Worker("127.0.0.1:1")
        worker._lock = worker._Worker__lock = None  # A subclass may be named `Worker` too.
        worker._is_over = True
        worker._report(mock.Mock())
        self.assertEqual(worker._reports, [])

    def test_report_copies_a_buffer(self):
        report = raftq.Report()
        report.stdout = bytearray(b"first")
        body = raftq.report_body(bytes(16), 1, report, 100)
        report.stdout[:] = b"second"
        self.assertEqual(body["output"], b"first")

    def test_steps_end_in_the_process_that_a_hook_has_forked(self):
        app, ended = raftq.App(), []

        @app.around_run
        @contextlib.contextmanager
        def fork(job):
            with mock.patch("os.getpid", return_value=0):
                yield
            ended.append(job._has_returned)

        task = app.task(lambda: None, name="empty")
        with app.testing() as jobs:
            task.submit()
            jobs.run()
        self.assertEqual(ended, [True])

    def test_plain_report_equals_a_general_one(self):
        for size in 0, 4:
            report = raftq.report_body(bytes(16), 1, raftq.Report(b"x" * size), 4)
            self.assertEqual(report, raftq.update_body(bytes(16), 1, b"x" * size, None))
        self.assertTrue(raftq.report_body(bytes(16), 1, raftq.Report(b"x" * 5), 4)["output_cut"])
