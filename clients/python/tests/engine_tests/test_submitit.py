"""`submitit.AutoExecutor(cluster="raftq")`."""

import json
import signal
import textwrap
import unittest

from engine_support import RESOURCES, Lab, until

PRELUDE = """
import json, os, sys, time, submitit
from pathlib import Path

executor = submitit.AutoExecutor("logs/%j", cluster="raftq")
executor.update_parameters(name="test")

def hold(name):
    Path(name).touch()
    time.sleep(600)

class Resumes(submitit.helpers.Checkpointable):
    runs = 0

    def __call__(self):
        self.runs += 1
        print("run", self.runs)
        return "resumed" if self.runs == 2 else hold("started")

def report(*values):
    Path("report").write_text(json.dumps(values))
"""


class Submitit(unittest.TestCase):
    def setUp(self):
        self.lab = self.enterContext(Lab(*RESOURCES))

    def start(self, program):
        return self.lab.python("-c", PRELUDE + textwrap.dedent(program))

    def report(self, process):
        self.assertEqual(process.exit_code(), 0, process.log())
        return json.loads((self.lab.work / "report").read_text())

    def test_sweep_shares_devices_and_returns_results_and_exceptions(self):
        program = """
        def train(number):
            lock = Path("gpu" + os.environ["CUDA_VISIBLE_DEVICES"])
            lock.touch(exist_ok=False)
            while number < 2 and len(list(Path().glob("met*"))) < 2:
                Path(f"met{number}").touch()
                time.sleep(0.02)
            lock.unlink()
            print("trained by", submitit.JobEnvironment().job_id)
            return lock.name, 6 // (3 - number)

        executor.update_parameters(gpus_per_node=1, cpus_per_task=2, mem_gb=1, timeout_min=90)
        executor.update_parameters(slurm_partition="ignored", raftq_queue="lab", raftq_priority=7)
        *good, bad = executor.map_array(train, range(4))
        has_log = lambda job: f"trained by {job.job_id}" in job.stdout()
        report([job.result() for job in good], str(bad.exception()), list(map(has_log, good)))
        """
        results, error, has_logs = self.report(self.start(program))
        self.assertEqual([value for _, value in results], [2, 3, 6])
        self.assertEqual({device for device, _ in results}, {"gpu3", "gpu5"})
        self.assertIn("ZeroDivisionError", error)
        self.assertEqual(has_logs, [True] * 3)
        job = self.lab.jobs("test")[0]
        options, setup = job["options"], job["options"]["setup"]
        self.assertEqual((setup["slots"], setup["need"]), (2, {"gpu": 1, "mem": 1 << 30}))
        self.assertEqual((options["timeout_ms"], options["priority"]), (5_400_000, 7))
        self.assertEqual(job["queue"], "lab")

    def test_time_limit_and_cancel_end_a_job(self):
        program = """
        cancelled = executor.submit(hold, "started")
        while not Path("started").exists():
            time.sleep(0.02)
        cancelled.cancel()
        executor._executor.update_parameters(timeout_min=0.01)  # AutoExecutor needs whole minutes.
        late = executor.submit(hold, "late")
        report(str(cancelled.exception()), str(late.exception()), late.get_info()["Error"])
        """
        cancelled, late, error = self.report(self.start(program))
        self.assertIn("(state: CANCELLED)", cancelled)
        self.assertIn("(state: TIMEOUT)", late)
        self.assertIn("timed out", error)
        self.assertNotIn("Bypassing signal SIGTERM", cancelled)

    def test_function_resumes_from_a_checkpoint_before_its_time_limit(self):
        program = """
        from raftq._submitit import CHECKPOINT_AFTER

        class Hurries(Resumes):
            def __setstate__(self, state):
                vars(self).update(state)
                if not self.runs:  # Skips the wait of the first attempt.
                    assert os.environ[CHECKPOINT_AFTER] == "90"
                    os.environ[CHECKPOINT_AFTER] = "0"

            def checkpoint(self):
                self.runs = 1
                return super().checkpoint()

        executor.update_parameters(timeout_min=2)
        function = Hurries()
        function.runs = 0
        job = executor.submit(function)
        report(job.result(), job.stdout())
        """
        result, log = self.report(self.start(program))
        self.assertEqual(result, "resumed")
        self.assertIn("Job has timed out", log)

    def test_checkpoint_requeues_whatever_keeps_the_process_alive(self):
        program = """
        import atexit, signal, threading
        from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

        def warn():
            os.kill(os.getpid(), signal.SIGUSR2)
            time.sleep(600)

        def thread():
            threading.Thread(target=time.sleep, args=[600]).start()
            warn()

        def pool(kind):
            with kind(1) as executor:
                future = executor.submit(time.sleep, 600)
                while not future.running():
                    time.sleep(0.02)
                warn()

        def swallow(then):
            try:
                warn()
            except:
                return then()

        def cleans_up():
            atexit.register(print, "at exit")
            try:
                warn()
            finally:
                print("finally")

        class Stubborn(Resumes):
            def __call__(self, function, *arguments):
                self.runs += 1
                return "resumed" if self.runs == 2 else function(*arguments)

        executor.update_parameters(raftq_checkpoint_s=2)
        cases = [[cleans_up], [thread], [pool, ThreadPoolExecutor], [pool, ProcessPoolExecutor]]
        for then in (lambda: time.sleep(600), lambda: "partial", lambda: 1 / 0, sys.exit):
            cases.append([swallow, then])
        jobs = [executor.submit(Stubborn(), *case) for case in cases]
        report([job.result() for job in jobs], jobs[0].stdout())
        """
        results, log = self.report(self.start(program))
        self.assertEqual(results, ["resumed"] * 8)
        self.assertIn("finally\nat exit\n", log)

    def test_slow_start_and_a_thread_leave_time_for_the_requeue(self):
        program = """
        import threading

        class Threaded(Resumes):
            def __call__(self):
                if not self.runs:
                    threading.Thread(target=time.sleep, args=[600]).start()
                return super().__call__()

        # The first start takes longer than the warning.
        Path("python").write_text(f'#!/bin/sh\\nmkdir slow && sleep 5\\nexec {sys.executable} "$@"')
        Path("python").chmod(0o755)
        sys.executable = os.path.abspath("python")
        executor._executor.update_parameters(timeout_min=0.2, checkpoint_s=4)
        report(executor.submit(Threaded()).result())
        """
        self.assertEqual(self.report(self.start(program)), ["resumed"])

    def test_torch_helper_stays_on_the_granted_devices(self):
        program = """
        def export(*arguments):
            granted = os.environ["CUDA_VISIBLE_DEVICES"]
            submitit.helpers.TorchDistributedEnvironment().export(*arguments)
            return granted, os.environ["CUDA_VISIBLE_DEVICES"], os.environ["LOCAL_RANK"]

        jobs = []
        for gpus, *arguments in [[0], [2], [2, False], [1]]:
            executor.update_parameters(gpus_per_node=gpus)
            jobs.append(executor.submit(export, *arguments))
        report(*(job.result() for job in jobs))
        """
        *results, (granted, kept, _) = self.report(self.start(program))
        self.assertEqual(results, [["", "", "0"], ["3,5", "3", "0"], ["3,5", "3,5", "0"]])
        self.assertEqual(kept, granted)

    def test_stderr_can_go_to_stdout(self):
        program = """
        executor.update_parameters(stderr_to_stdout=True)
        job = executor.submit(lambda: print("noted", file=sys.stderr))
        report(job.result(), job.stdout(), job.stderr())
        """
        _, stdout, stderr = self.report(self.start(program))
        self.assertIn("\nnoted\n", stdout)
        self.assertIsNone(stderr)

    def test_function_resumes_from_a_checkpoint_after_its_node_stops(self):
        program = """
        class Swallows(Resumes):
            def __call__(self):
                try:
                    return super().__call__()
                except:
                    return "partial"

        job = executor.submit(Swallows())
        report(job.result(), job.stdout())
        """
        process = self.start(program)
        until((self.lab.work / "started").exists, "the job starts")
        self.lab.nodes[1].stop()
        self.lab.start_nodes()
        result, log = self.report(process)
        self.assertEqual(result, "resumed")
        self.assertRegex(log, "(?s)run 1.*run 2")

    def test_ctrl_c_cancels_jobs_but_an_ordinary_exit_does_not(self):
        self.report(self.start("executor.submit(hold, 'kept'); report()"))
        process = self.start("executor.submit(hold, 'started').result()")
        until((self.lab.work / "started").exists, "the job starts")
        process.send_signal(signal.SIGINT)
        process.exit_code()
        self.assertEqual(self.lab.statuses("test"), ["cancelled", "running"])

    def test_plugin_rejects_several_tasks_and_leaves_other_executors_alone(self):
        program = """
        try:
            executor.update_parameters(tasks_per_node=2)
        except ValueError as error:
            ours = executor._executor._valid_parameters()
            shared = ours & submitit.SlurmExecutor._valid_parameters()
            report(str(error), submitit.AutoExecutor.which(), list(shared))
        """
        error, default, shared = self.report(self.start(program))
        self.assertIn("set tasks_per_node=1", error)
        self.assertNotEqual(default, "raftq")
        self.assertEqual(shared, [])
