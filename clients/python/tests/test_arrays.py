"""Cancel and retry of an array's id."""

import os
import unittest
from unittest import mock

import raftq
from support import DEADLINE_S, Cluster


class Arrays(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(self.cluster.close)
        self.cluster.enter_context(mock.patch.dict(os.environ, self.cluster.env, clear=True))
        self.app = raftq.App()
        self.addCleanup(self.app.client.close)

    def test_cancel_and_retry_reach_the_elements(self):
        for size in (3, 1100):  # one request, and a bulk operation
            flags = ("--array", f"1-{size}", "--tag", "absent")
            job = self.app.job(self.cluster.cli("submit", *flags, "--", "true"))
            self.assertTrue(job.cancel())
            members = self.app.client.get(bytes.fromhex(job.id))["members"]
            self.assertEqual((job.status, members["cancelled"]), ("cancelled", size))
            self.assertTrue(job.retry())
            members = self.app.client.get(bytes.fromhex(job.id))["members"]
            self.assertEqual((job.status, members["open"]), ("pending", size))

    def test_retry_repeats_the_failed_elements_and_the_other_jobs(self):
        client = self.app.client
        command = ("--", "test", "{index}", "=", "1")
        array = bytes.fromhex(self.cluster.cli("submit", "--array", "1-2", *command))
        other = client.submit(command=["false"])
        client.wait([array, other], DEADLINE_S)
        results = client.retry([other, array, bytes(16)])
        self.assertEqual(results.pop(bytes(16)).name, "NOT_FOUND")
        self.assertEqual(results, {other: {}, array: {}})
        self.assertEqual(client.wait([array, other], DEADLINE_S)[other]["attempt"], 2)
        elements = client.list(batch=array)
        self.assertEqual([element["attempt"] for element in elements], [1, 2])
        client.purge([elements[1]["id"]])
        self.assertIn("no failed element", str(client.retry([array])[array]))

    def test_bulk_retry_reaches_the_elements(self):
        client = self.app.client
        flags = ("--array", "1-3", "--tag", "absent")
        array = bytes.fromhex(self.cluster.cli("submit", *flags, "--", "true"))
        client.cancel([array])
        unknown = [number.to_bytes(16, "big") for number in range(1, 1025)]
        results = client.retry(iter([*unknown, array]))
        self.assertEqual(list(results), [*unknown, array])
        self.assertEqual(results.pop(array), {})
        self.assertEqual({result.name for result in results.values()}, {"NOT_FOUND"})
        self.assertEqual(client.get(array)["members"]["open"], 3)

    def test_only_a_workflow_retry_repeats_the_dependents(self):
        cli, fixed = self.cluster.cli, self.cluster.folder / "fixed"
        array = cli("submit", "--array", "1-2", "--", "test", "-e", str(fixed))
        merge = cli("submit", "--after", array, "--", "true")
        self.assertEqual(self.cluster.call("wait", merge).returncode, 8)
        fixed.touch()
        cli("dead", "retry", array)
        cli("wait", array)
        self.assertEqual(cli("status", merge), "failed")
        cli("workflow", "retry", array)
        cli("wait", merge)
