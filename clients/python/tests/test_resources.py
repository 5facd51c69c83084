"""Jobs that take several slots, or a worker's resources."""

import contextlib
import os
import sys
import threading
import time
import unittest
from unittest import mock

import raftq
from raftq._running._grant import gpu_warning
from resource_tasks import app, environment, granted, hold
from support import DEADLINE_S, Cluster, until


class Options(unittest.TestCase):
    def test_amounts_are_read_as_the_server_reads_them(self):
        for text in ("1536MiB", "1536m", "1536Mi", " 1.5 GiB ", "1.5g", "1610612736.0"):
            options = raftq.checked_options({"need": {"mem": text}})
            self.assertEqual(options, {"setup": {"need": {"mem": 1536 << 20}}})
        self.assertEqual(raftq._parse_amount("2GB"), 2_000_000_000)
        self.assertEqual(raftq._checked_need("need", {"gpu_mem": "500m"}), {"gpu_mem": 500 << 20})
        with self.assertLogs("raftq", "WARNING") as logs:
            self.assertEqual(raftq._checked_need("need", {"cpu": "500m"}), {"cpu": 500 << 20})
        self.assertIn("m stands for MiB", logs.output[0])

    def test_only_other_sizes_than_the_default_are_sent(self):
        self.assertEqual(raftq.checked_options({"slots": 1, "need": {}}), {})
        for options in {"slots": 4096}, {"need": {"a" * 32: 2**53 - 1, "mem": 1 << 20}}:
            self.assertEqual(raftq.checked_options(options), {"setup": options})

    def test_invalid_options_are_rejected(self):
        amounts = [0, 2**53, True, 1.5, "0.5", "", "GiB", "1e3", "-1", ["0"]]
        needs = [{"gpu": amount} for amount in amounts] + [{"mem": (1 << 20) - 1}, "gpu=1"]
        needs += [{name: 1} for name in ("GPU", "1a", "a" * 33, "slots")]
        needs += [dict.fromkeys("abcdefghi", 1)]
        for options in [{"slots": 0}, {"slots": 4097}, *({"need": need} for need in needs)]:
            with self.subTest(options):
                self.assertRaisesRegex(ValueError, "invalid", granted.options, **options)
                self.assertRaisesRegex(ValueError, "invalid", raftq.checked_options, options)

    def test_invalid_resources_are_rejected(self):
        raftq.Worker("127.0.0.1:1", resources={"gpu": ["0"] * 64})
        offers = [{"gpu": offer} for offer in (0, [], ["0"] * 65, [0], ["a b"], "0,1")]
        for resources in [*offers, {"mem": ["a"]}]:
            with self.subTest(resources), self.assertRaisesRegex(ValueError, "invalid resources"):
                raftq.Worker("127.0.0.1:1", resources=resources)

    def test_gpus_that_cuda_cannot_read_cause_a_warning(self):
        for valid in {}, {"gpu": ["0", "0"]}, {"gpu": ["GPU-8a2f"]}:
            self.assertIsNone(gpu_warning(valid))
        for slip in {"gpu": 2}, {"gpu": ["all"]}, {"gpu": ["0-1", "4-5"]}, {"gpus": ["0"]}:
            self.assertIn("gpu=0,1", gpu_warning(slip))

    def test_the_test_queue_grants_amounts_or_the_first_devices(self):
        with app.testing():
            self.assertEqual(granted.submit().result(), [2, {"gpu": 1, "mem": 1536 << 20}, []])
            self.assertEqual(granted.options(slots=1, need=None).submit().result(), [1, {}, []])
        with app.testing(resources={"gpu": ["a", "b"]}):
            self.assertEqual(granted.options(need={"gpu": 2}).submit().result()[2], ["a", "b"])
            self.assertRaisesRegex(ValueError, "gpu=3", granted.options(need={"gpu": 3}).submit)


class Mocked(unittest.TestCase):
    def test_checks_are_bounded_and_neither_fail_nor_delay_a_submit(self):
        client, checks, release = raftq.Client("127.0.0.1:1"), [], threading.Event()
        self.addCleanup(release.set)

        def call(kind, body, timeout=None):
            if kind != raftq.CHECK_NEEDS:
                return {"id": body["id"]}
            checks.append(body)
            if body["queue"] == "frozen":
                release.wait()
                raise raftq.RaftqError("no response")
            return {}

        client.call = call
        with mock.patch.object(raftq, "NEEDS_WAIT_SECONDS", DEADLINE_S):
            for amount in [1, *range(1, 300)]:
                client.submit(payload=b"", need={"a": amount})
        self.assertEqual([body["need"]["a"] for body in checks], list(range(1, 257)))
        with mock.patch.object(raftq, "WARNING_SECONDS", 0):
            client.submit(payload=b"", queue="frozen", slots=2)
        until(lambda: len(checks) == 257, "the check after a minute")


class Workers(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(self.cluster.close)
        app._addrs, app._cluster = self.cluster.addrs, None
        self.cluster.enter_context(app.client)

    def start(self, gpu):
        flags = ["--slots", "4", "--resource", f"gpu={gpu}", "--resource", "mem=2GiB"]
        app.apply()
        self.cluster.start_worker("worker", "resource_tasks", *flags)
        until(lambda: any("worker" in each.values() for each in app.client.workers()), "the worker")

    def test_a_task_and_a_cron_get_their_slots_and_resources(self):
        self.start("7,")
        expected = [2, {"gpu": ["7"], "mem": 1536 << 20}, ["7"]]
        self.assertEqual(granted.submit().result(DEADLINE_S), expected)
        self.assertEqual(app.apply(), [])
        job_id = raftq.new_job_id()
        app.client.change_cron("nightly", {"trigger": job_id})
        self.assertEqual(app.job(job_id.hex()).result(DEADLINE_S), expected)

    def test_a_process_has_the_variables_before_its_import(self):
        def run(**options):
            return environment.options(**options).submit().result(DEADLINE_S)

        self.start("0,0,1")
        self.assertEqual(run()[1], ["1", None, None, ""])
        first = run(need={"gpu": 1})
        self.assertEqual(first[1], ["1", "0", None, "0"])
        self.assertEqual(run(need={"gpu": 1}), first)
        variables = run(slots=3, need={"gpu": 3, "mem": "1M"})[1]
        self.assertEqual(sorted(variables.pop(1).split(",")), ["0", "0", "1"])
        self.assertEqual(variables, ["3", "1048576", "0,1"])
        self.assertRaises(ProcessLookupError, os.kill, first[0], 0)

    def test_a_job_waits_for_the_abandoned_handlers_that_have_its_device(self):
        self.start("0,0")
        release = self.cluster.folder / "release"
        for _ in range(2):  # The second shares the device with the first.
            job = hold.submit(str(release))
            self.assertRaisesRegex(raftq.JobFailed, "timed out", job.result, DEADLINE_S)
        job = granted.submit()
        until(lambda: job.status == "running", "the assignment")
        self.assertEqual(granted.options(need=None).submit().result(DEADLINE_S), [2, {}, []])
        self.assertRaises(raftq.ResultTimeout, job.result, 0.3)
        release.touch()
        released = time.monotonic()
        self.assertEqual(job.result(DEADLINE_S)[2], ["0"])
        self.assertLess(time.monotonic() - released, raftq.OVERLAP_SECONDS / 2)

    def test_a_submit_warns_once_if_no_worker_is_large_enough(self):
        self.start("0,1")
        with contextlib.ExitStack() as stack:
            logs = stack.enter_context(self.assertLogs("raftq"))
            stack.enter_context(mock.patch.object(raftq, "NEEDS_WAIT_SECONDS", DEADLINE_S))
            for task in (granted, *[granted.options(slots=1, need={"gpus": 1})] * 2):
                task.submit()
            raftq.gather(granted.prepare(), granted.options(slots=5).prepare()).submit()
        misspelled, large = logs.output
        self.assertIn("none declares the resource `gpus` (only gpu, mem)", misspelled)
        self.assertIn("5 slots", large)

    def test_invalid_flags_are_usage_errors(self):
        command = [sys.executable, "-m", "raftq", "worker", "resource_tasks", "--resource"]
        for flags, message in [
            (["gpu=0"], '"gpu=0,"'),
            (["gpu"], "expected for example"),
            (["a=1", "--resource", "a=2"], "twice"),
        ]:
            self.assertIn(message, self.cluster.run(*command, *flags, code=2))
