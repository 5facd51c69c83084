"""Attempts that outlive a loss of contact, and attempts that are cut short."""

import os
import signal
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from unittest import mock

import long_tasks as tasks
import raftq
from support import DEADLINE_S, Cluster, until

KINDS = (tasks.in_thread, tasks.in_loop, tasks.in_process)


def descendants(pid):
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(child) for each in lists for child in each.read_text().split()]
    return [each for child in children for each in (child, *descendants(child))]


class Case(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(self.cluster.close)
        self.cluster.enter_context(mock.patch.dict(os.environ, self.cluster.env, clear=True))
        self.cluster.enter_context(mock.patch.object(tasks.app, "_cluster", None))
        self.client = self.cluster.enter_context(tasks.app.client)
        self.paths = {}

    def start_worker(self, *flags, **env):
        return self.cluster.start_worker("worker", "long_tasks", *flags, **env)

    def start(self, *kinds, **options):
        """Submits one job of each kind, and waits until they have started."""
        jobs = []
        for task in kinds:
            path = self.cluster.folder / f"job-{len(self.paths)}"
            path.touch()
            jobs.append(task.options(**options).submit(path))
            self.paths[jobs[-1].id] = path
        until(lambda: all(map(self.events, jobs)), "the jobs to start")
        return jobs

    def events(self, job):
        return self.paths[job.id].read_text().split()

    def release(self, *jobs):
        for job in jobs:
            self.paths[job.id].with_suffix(".release").touch()

    def get(self, job):
        return self.client.get(bytes.fromhex(job.id))

    def until_logged(self, text):
        until(lambda: text in self.cluster.log("worker"), f"the worker to log {text!r}")

    def until_worker_is(self, state):
        def states():
            return [each["state"] for each in self.client.workers() if each["id"] == "worker"]

        until(lambda: states() == [state], f"the worker to be {state}")

    def kill_node(self):
        self.cluster.kill(1)

    def lose_contact(self, until_logged="no heartbeat response"):
        self.kill_node()
        self.until_logged(until_logged)
        self.cluster.start_node(1)

    def assert_ran_once(self, jobs):
        self.release(*jobs)
        for job in jobs:
            job.result(DEADLINE_S)
            self.assertEqual((self.events(job), job.info().attempt), (["started"], 1))


class Leases(Case):
    def test_leased_jobs_survive_a_restart_and_ordinary_jobs_run_again(self):
        self.start_worker()
        leased, (ordinary,) = self.start(*KINDS, lease="2m"), self.start(tasks.in_thread, lease=3)
        self.lose_contact()
        self.until_logged("3 running jobs continue")
        until(lambda: self.events(ordinary) == ["started", "cleaned", "started"], "the rerun")
        self.assertIn("its lease of 3s expired", str(self.get(ordinary)["past"]))
        self.assert_ran_once(leased)

    def test_a_result_waits_for_the_cluster(self):
        self.start_worker()
        jobs = self.start(tasks.ignore_cancellation, lease="2m")
        self.kill_node()
        self.until_logged("no heartbeat response")
        self.release(*jobs)
        until(lambda: "returned" in self.events(jobs[0]), "the task to return")
        self.cluster.start_node(1)
        jobs[0].result(DEADLINE_S)
        self.assertEqual(self.events(jobs[0]), ["started", "returned"])

    def test_leased_jobs_survive_a_freeze_and_a_cancelled_one_stops(self):
        worker = self.start_worker()
        cancelled, *jobs = self.start(tasks.in_thread, *KINDS, lease="2m")
        pids = [worker.pid, *descendants(worker.pid)]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            self.until_worker_is("lost")
            cancelled.cancel()
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
        self.until_logged("3 running jobs continue")
        until(lambda: "cleaned" in cancelled.info().logs, "the log of the cancelled job")
        self.assert_ran_once(jobs)

    def test_leased_jobs_survive_with_heartbeats_from_a_thread(self):
        worker = self.start_worker()
        jobs = self.start(tasks.in_thread, lease="2m")
        (heartbeats,) = (
            pid
            for pid in descendants(worker.pid)
            if "heartbeats of" in Path(f"/proc/{pid}/cmdline").read_text()
        )
        os.kill(heartbeats, signal.SIGKILL)
        self.until_logged("so a thread sends them")
        self.lose_contact()
        self.until_logged("1 running jobs continue")
        self.assert_ran_once(jobs)

    def change_token(self):
        """Starts jobs, and then replaces the worker's token. Returns the old token and the jobs."""
        file = self.cluster.folder / "worker-token"
        file.touch(0o600)
        old = self.cluster.token("worker")
        file.write_text(old)
        self.start_worker(RAFTQ_TOKEN_FILE=str(file))
        jobs = self.start(tasks.in_thread, *KINDS, lease="2m")
        file.write_text(self.cluster.cli("token", "add", "new", "--role", "worker"))
        return old, jobs

    def test_leased_jobs_survive_a_token_change(self):
        old, (early, *jobs) = self.change_token()
        self.cluster.cli("token", "revoke", old[3:11])
        self.assert_ran_once([early])  # Its report precedes the new registration.
        self.until_logged("running jobs continue")
        self.assert_ran_once(jobs)

    def test_a_new_token_works_before_the_old_one_is_revoked(self):
        self.assert_ran_once(self.change_token()[1])

    def test_a_stopping_worker_keeps_its_leases_during_the_grace_period(self):
        worker = self.start_worker("--grace", "2m")
        jobs = self.start(tasks.in_thread, lease="2m")
        worker.terminate()
        self.lose_contact()
        self.until_logged("1 running jobs continue")
        self.assert_ran_once(jobs)
        self.assertEqual(worker.wait(DEADLINE_S), 0)

    def test_an_expired_lease_cancels_the_task_and_keeps_its_log(self):
        self.start_worker()
        (again,) = self.start(tasks.in_loop, lease="7s")
        (once,) = self.start(tasks.in_thread, lease="7s", at_most_once=True)
        self.lose_contact(f"job {once.id}: its lease of 7s expired")
        self.assertRaisesRegex(raftq.JobFailed, "outcome unknown", once.result, DEADLINE_S)
        until(lambda: "started\ncleaned\n" in once.info().logs, "the log")
        until(lambda: self.events(again) == ["started", "cleaned", "started"], "the rerun")
        self.assertEqual(self.events(once), ["started", "cleaned"])

    def test_a_lease_grows_with_the_heartbeats(self):
        worker = raftq.Worker(self.cluster.addrs)
        sent = {"id": bytes(16), "queue": "q", "body": {}, "attempt": 1, "fence": 7}
        job = raftq.Job(worker, sent)
        news = {"incarnation": worker._incarnation, "sent": 100.0, "leases": [(7, 30_000)]}
        worker._beats.board.show(raftq.NEWS, news)
        for now, is_cancelled in ((124.1, False), (124.3, True), (100.0, True)):
            with mock.patch.object(raftq, "clock", return_value=now):
                self.assertEqual(job.cancelled(), is_cancelled)


class Interruptions(Case):
    def test_a_cancelled_task_keeps_its_log(self):
        self.start_worker()
        jobs = self.start(*KINDS) + self.start(tasks.ignore_cancellation, kill_after=0)
        for job in jobs:
            job.cancel()
        until(lambda: all("started" in job.info().logs for job in jobs), "the logs")

    def test_a_job_does_not_start_beside_its_earlier_attempt(self):
        self.start_worker(OVERLAP_S="0.5")
        (job,) = self.start(tasks.ignore_cancellation, kill_after=0)
        self.lose_contact()
        fences = set()
        until(lambda: fences.add(self.get(job)["fence"]) or len(fences - {None}) > 2, "a requeue")
        self.assertEqual(self.events(job), ["started"])
        self.release(job)
        job.result(DEADLINE_S)
        self.assertEqual(self.events(job), ["started", "returned"] * 2)

    def test_tasks_clean_up_after_the_grace_period(self):
        worker = self.start_worker("--grace", "0")
        jobs = self.start(tasks.in_thread, tasks.in_loop)
        self.assertEqual(worker.stop(DEADLINE_S), 0)
        for job in jobs:
            self.assertEqual((self.events(job), job.status), (["started", "cleaned"], "pending"))

    def test_a_second_signal_ends_the_wait_for_a_task(self):
        worker = self.start_worker("--grace", "0")
        polite, job = self.start(tasks.in_thread, tasks.ignore_cancellation, kill_after="1h")
        worker.terminate()
        until(lambda: polite.status == "pending", "the first requeue")
        self.assertEqual((worker.poll(), job.status), (None, "running"))
        self.assertEqual((worker.stop(DEADLINE_S), job.status), (0, "pending"))

    def test_an_executor_does_not_keep_a_stopped_worker_alive(self):
        worker = self.start_worker("--grace", "0")
        (job,) = self.start(tasks.in_executor, kill_after=0)
        self.assertEqual((worker.stop(DEADLINE_S), job.status), (0, "pending"))

    def test_a_stop_fails_an_at_most_once_job_and_keeps_its_log(self):
        worker = self.start_worker("--grace", "0")
        (job,) = self.start(tasks.in_thread, at_most_once=True)
        worker.terminate()
        self.assertRaisesRegex(raftq.JobFailed, "outcome unknown", job.result, DEADLINE_S)
        self.assertIn("started\ncleaned\n", job.info().logs)

    def test_a_stop_requeues_an_at_most_once_job_that_is_in_transit(self):
        worker = raftq.Worker(self.cluster.addrs)
        worker.task("tasks")(lambda job: None)
        job = tasks.healthy.options(at_most_once=True).submit()
        with mock.patch.object(worker, "_start_poller"), ThreadPoolExecutor(1) as pool:
            run = pool.submit(worker.run)
            try:
                until(lambda: job.status == "running", "the assignment")
            finally:
                worker.stop()
            run.result()
        self.assertEqual(job.status, "pending")

    def test_a_counted_delay_of_a_low_level_handler_uses_up_a_retry(self):
        def handle(job):
            raise raftq.RetryAfter(0, counts=job.attempt > 1)

        worker = raftq.Worker(self.cluster.addrs)
        worker.task("counted")(handle)
        with raftq.Client(self.cluster.addrs) as client, ThreadPoolExecutor(1) as pool:
            jobs = [client.submit(payload=b"", queue="counted", retries=n) for n in (0, 1)]
            pool.submit(worker.run)
            try:
                ended = client.wait(jobs, 60).values()
            finally:
                worker.stop()
        self.assertEqual(
            [(job["status"], job["attempt"]) for job in ended], [("failed", 2), ("failed", 3)]
        )

    def test_a_task_that_ends_its_worker_fails_alone(self):
        jobs = [tasks.healthy.submit() for _ in range(4)]
        culprit = tasks.exit_worker.submit()
        jobs += [tasks.healthy.submit() for _ in range(4)]
        workers = [self.start_worker("--slots", "9")]

        def supervise():
            if workers[-1].poll() is not None:
                workers.append(self.start_worker("--slots", "9"))
            time.sleep(0.1)
            return all(job.status in raftq.FINAL for job in (culprit, *jobs))

        until(supervise, "the jobs to finish")
        self.assertEqual([job.status for job in (culprit, *jobs)], ["failed"] + ["completed"] * 8)


class Options(Case):
    def setup_of(self, job_id):
        return self.client.get(job_id)["options"]["setup"]

    def test_the_options_reach_the_cluster(self):
        job_id = self.client.submit(payload=b"", lease=timedelta(days=1), kill_after="1h")
        self.assertEqual(self.setup_of(job_id), {"lease": 86_400_000, "kill_after_ms": 3_600_000})
        task = tasks.healthy.options(lease=3, kill_after=0, at_most_once=True)
        expected = {"lease": 3000, "kill_after_ms": 0, "at_most_once": True}
        self.assertEqual(self.get(task.submit())["options"]["setup"], expected)
        job = task.options(lease="auto", kill_after=None, at_most_once=False).submit()
        self.assertEqual(self.get(job)["options"]["setup"], {"lease": "auto"})
        flags = ["--payload=x", "--lease=60", "--at-most-once"]
        job_id = bytes.fromhex(self.cluster.run(sys.executable, "-m", "raftq", "submit", *flags))
        self.assertEqual(self.setup_of(job_id), {"lease": 60_000, "at_most_once": True})

    def test_a_cron_with_the_options_is_applied_once(self):
        for lease in ("auto", "10m"):
            app = raftq.App(name="crons")
            self.addCleanup(app.client.close)
            app.cron("@daily", name="a", lease=lease, kill_after=9, at_most_once=True)(lambda: None)
            self.assertEqual((len(app.apply()), app.apply()), (1, []))

    def test_the_client_rejects_invalid_values(self):
        for options, message in [
            ({"lease": "2999ms"}, "invalid lease"),
            ({"lease": "24h 1ms"}, "invalid lease"),
            ({"lease_ms": "auto"}, "invalid lease_ms"),
            ({"lease": 5, "lease_ms": 5000}, "cannot be combined"),
            ({"kill_after": "61m"}, "at most 1 h"),
            ({"at_most_once": 1}, "True or False"),
            ({"at_most_once": True, "retries": 1}, "at_most_once and retries"),
        ]:
            with self.subTest(options), self.assertRaisesRegex(ValueError, message):
                self.client.submit(payload=b"", **options)
