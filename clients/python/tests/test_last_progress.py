"""An attempt's report carries its last progress."""

import os
import threading
import unittest
from unittest import mock

import raftq
from raftq._running._progress import ProgressReporter
from raftq._running._worker import TaskWorker
from support import DEADLINE_S, Cluster, until


class LastProgress(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cls.cluster.close)

    def setUp(self):
        self.app = raftq.App(self.cluster.addrs, queue=os.urandom(8).hex(), timeout=DEADLINE_S)
        self.addCleanup(self.app.client.close)
        self.sent, self.has_sent, self.gate = [], threading.Event(), threading.Event()
        self.addCleanup(self.gate.set)
        # A report waits this long for a held request, and `sample_tasks` raises the value.
        brief = mock.patch("raftq._running._progress.TIMEOUT_S", 0.01)
        brief.start()
        self.addCleanup(brief.stop)

    def call(self, client, kind, body, *args, send=raftq.Client.call, **kwargs):
        """Holds every request for progress until the gate opens."""
        if kind == raftq.REPORT_PROGRESS:
            self.sent.append(body["percent"])
            self.has_sent.set()
            self.gate.wait()
            return send(client, kind, body, DEADLINE_S)
        return send(client, kind, body, *args, **kwargs)

    def finish(self, last=None, error=None):
        @self.app.task(name="reports", lease="5m", retries=1)
        def reports():
            raftq.current().progress(1)
            self.has_sent.wait(DEADLINE_S)
            if last:
                raftq.current().progress(*last)
            if error:
                raise error

        worker, job = TaskWorker(self.app, None), reports.submit()
        self.addCleanup(worker._client.close)
        thread = threading.Thread(target=worker._worker.run)
        with mock.patch.object(raftq.Client, "call", autospec=True, side_effect=self.call):
            thread.start()
            try:
                self.app.client.wait([bytes.fromhex(job.id)], DEADLINE_S)
                return job.info()
            finally:
                self.gate.set()
                worker._worker.stop()
                thread.join()

    def test_last_value_needs_no_request_and_its_note_is_truncated(self):
        info = self.finish((100, "x" + "é" * 200))
        self.assertEqual((info.progress, self.sent), ((100, "x" + "é" * 127), [1]))

    def test_report_does_not_overtake_an_earlier_value(self):
        def send(_id, _fence, percent, _note, timeout):
            self.has_sent.set()
            until(lambda: job._last_progress, "the end of the task")
            self.sent.append(percent)

        job = mock.Mock(_is_over=bool, _last_progress=None, _is_withdrawn=False)
        reporter = ProgressReporter(mock.Mock(progress=send), job)
        with mock.patch("raftq._running._progress.TIMEOUT_S", DEADLINE_S):
            reporter.report(1, None)
            self.has_sent.wait(DEADLINE_S)
            reporter.report(100, None)
            reporter.close(bool)
        self.assertEqual((self.sent, job._last_progress["percent"]), ([1], 100))

    def test_failure_carries_a_value_that_is_still_in_flight(self):
        with self.assertLogs("raftq"):
            info = self.finish(error=raftq.Final("no"))
        self.assertEqual((info.status, info.progress), ("failed", (1, None)))

    def test_after_run_hook_can_read_the_last_value(self):
        seen = []
        self.app.after_run(lambda job, _: seen.append(self.app.job(job.id).progress))
        self.gate.set()
        self.finish((100,))
        self.assertEqual(seen, [(100, None)])
