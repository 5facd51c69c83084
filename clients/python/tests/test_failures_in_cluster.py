"""Saved failures on a real node, in threads and processes, and below level 14."""

import os
import unittest
from unittest import mock

import failing_tasks as tasks
import raftq
from raftq._cluster._checkpoints import ClusterStore
from raftq._cluster._failures import FailureWrite
from step_support import Case, words
from support import DEADLINE_S, TESTS, Cluster, free_ports, until

# A cluster whose level is held, so that it rises only to 13.
HELD = TESTS.parents[2] / "tests/released/e5aee3b/held.backup"


class ClusterCase(Case):
    @staticmethod
    def start_worker(cluster):
        cluster.start_worker("worker", "failing_tasks")
        cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))
        tasks.app._cluster = None
        cluster.callback(tasks.app.client.close)

    def start(self, kinds, *args):
        for task in kinds:
            yield task.submit(path := self.new_path(), *args), path

    def fails(self, job, text):
        self.assertRaisesRegex(raftq.JobFailed, text, job.result, DEADLINE_S)


class AtLevel14(ClusterCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cls.cluster.close)
        cls.start_worker(cls.cluster)

    def test_saved_failure_is_final_until_it_is_redone(self):
        for job, path in self.start(tasks.ALERTING, False):
            self.fails(job, f"ConnectionError: store; .* --redo store {job.id}")
            (saved,) = job.failures()
            self.assertEqual((saved.name, saved.next, saved.attempt), ("store", "alert", 1))
            self.assertRaises(raftq.Refused, job.retry, redo="alert")
            self.assertRaises(raftq.Refused, job.retry, redo=["store", "typo"])
            job.retry()
            self.fails(job, "ConnectionError: store; this is final")
            self.assertEqual(job.retry_workflow(redo=["s*", "store"]), 1)
            job.result(DEADLINE_S)
            self.assertEqual((words(path), job.failures()), (["store", "alert", "store"], []))

    def test_redo_reaches_more_jobs_than_one_request_holds(self):
        jobs = [tasks.ALERTING[0].submit(self.new_path(), False) for _ in range(129)]
        ids, client = [bytes.fromhex(it.id) for it in jobs], tasks.app.client
        client.wait(ids, DEADLINE_S)
        self.assertEqual(client.retry(ids, redo="store"), dict.fromkeys(ids, {}))
        self.assertEqual({it["status"] for it in client.wait(ids).values()}, {"completed"})

    def test_retry_after_forgets_its_cause(self):
        for job, path in self.start(tasks.ALERTING, True):
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["store", "alert", "store"])

    def test_branch_uses_its_retry_and_then_keeps_its_failure(self):
        for job, path in self.start(tasks.BRANCHING):
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["card", "card", "invoice"])

    def test_timeout_stays_after_a_final_step_until_it_is_redone(self):
        for job, path in self.start(tasks.GIVING_UP):
            self.fails(job, "no seat")
            job.retry()
            self.fails(job, "no seat")
            self.cluster.cli("queue", "pause", "tasks")
            job.retry(redo="paid")
            job.send("paid")
            self.cluster.cli("queue", "resume", "tasks")
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["release"] * 2)

    def test_failure_without_room_is_final(self):
        for job, path in self.start(tasks.FILLING_UP):
            self.fails(job, "bytes")
            self.assertEqual((job.info().attempt, words(path)), (1, []))


class BelowLevel14(ClusterCase):
    def test_job_goes_on_without_its_failure_until_the_level_rises(self):
        cluster = self.cluster = Cluster(os.environ["RAFTQ"], nodes=0)
        self.addCleanup(cluster.close)
        address, data = f"127.0.0.1:{free_ports(1)[0]}", ("--data", cluster.data(1))
        cluster.addrs.append(address)
        cluster.env["RAFTQ_ADDRS"] = address
        cluster.cli("backup", "restore", HELD, *data, "--advertise", address, "--paused=false")
        cluster.start("node-1", cluster.binary, "node", *data, "--listen", address)
        cluster.wait_until_ready(DEADLINE_S)
        self.start_worker(cluster)
        for job, path in self.start(tasks.ALERTING, False):
            job.result(DEADLINE_S)
            self.assertEqual((words(path), job.failures()), (["store", "alert", "store"], []))
        for job, path in self.start(tasks.BRANCHING):
            job.result(DEADLINE_S)
            self.assertEqual(words(path), ["card", "invoice", "card"])
        for job, _ in self.start(tasks.GIVING_UP):
            self.fails(job, "no seat")
        self.assertEqual(cluster.log("worker").count("below level 14"), 1)

        cluster.cli("cluster", "level", "--release")
        until(lambda: cluster.query("cluster", "level")[0]["level"] >= 14, "level 14")
        for job, _ in self.start(tasks.ALERTING, False):
            self.fails(job, "this is final")


class OldNode(unittest.TestCase):
    """A 0.8.0 node rejects every request about a failure as invalid."""

    def write(self, *responses):
        client = mock.Mock(**{"call.side_effect": responses})
        with mock.patch("raftq._cluster._checkpoints._warn_of_level"):
            return ClusterStore(client, mock.Mock()).write_failure(FailureWrite("save", "a"))

    def test_only_a_node_that_knows_the_request_makes_it_final(self):
        invalid = raftq.Refused("no", raftq.INVALID_ARGUMENT)
        self.assertFalse(self.write(invalid, invalid))
        self.assertTrue(self.write(invalid, {}, {}))
        self.assertRaises(raftq.Final, self.write, invalid, {}, invalid)
