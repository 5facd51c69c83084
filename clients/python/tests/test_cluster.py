"""The package with a real node and real workers, whose tokens are not those of an admin."""

import asyncio
import multiprocessing
import os
import sys
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import raftq
import sample_tasks as tasks
from support import DEADLINE_S, Cluster, until


def setUpModule():
    global cluster, tokens
    cluster = Cluster(os.environ["RAFTQ"])
    unittest.addModuleCleanup(cluster.close)
    tokens = {"RAFTQ_TOKEN": cluster.token("worker"), "SUBMIT_TOKEN": cluster.token("submitter")}
    worker = cluster.start_worker("worker", "sample_tasks:app", **tokens)
    until(lambda: worker.poll() is not None or "serves" in cluster.log("worker"), "the worker")
    assert worker.poll() is None, cluster.log("worker")
    cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))
    cluster.callback(tasks.app.client.close)


def result(job):
    return job.result(DEADLINE_S)


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def check_square(number):
    assert result(tasks.square.submit(number)) == number * number


class Submitting(unittest.TestCase):
    def test_an_empty_fan_in_from_python_or_node_js(self):
        self.assertEqual(result(tasks.negate.map([]).then(tasks.collect).submit()), [])
        flags = ["--queue=tasks", "--meta=task=collect", "--meta=task_input=results"]
        job_id = cluster.cli("submit", *flags, "--payload=null")
        self.assertEqual(result(tasks.collect.job(job_id)), [])

    def test_threads_coroutines_and_forked_children_get_their_own_results(self):
        async def negate(number):
            return await (await tasks.negate.asubmit(number)).aresult(DEADLINE_S)

        async def negate_all():
            return await asyncio.gather(*map(negate, range(50)))

        self.assertEqual(asyncio.run(negate_all()), [-number for number in range(50)])
        with ThreadPoolExecutor(12) as pool:
            list(pool.map(check_square, range(24)))
        child = multiprocessing.get_context("fork").Process(target=check_square, args=(7,))
        child.start()
        check_square(8)
        child.join()
        self.assertEqual(child.exitcode, 0)

    def test_workflows_pass_results_in_order(self):
        chain = tasks.square.prepare(3).then(tasks.negate).submit()
        fan_ins = {n: tasks.negate.map(range(n)).then(tasks.collect).submit() for n in (64, 600)}
        self.assertEqual(result(chain), -9)
        for count, job in fan_ins.items():
            self.assertEqual(result(job), [-number for number in range(count)])

    def test_a_failed_member_fails_a_fan_in(self):
        for count in (1, 65):
            steps = [tasks.fail.prepare(True), *map(tasks.square.prepare, range(count))]
            job = raftq.gather(*steps).then(tasks.collect).submit()
            self.assertRaises(raftq.JobFailed, result, job)

    def test_a_rejected_workflow_leaves_only_jobs_with_a_given_id(self):
        cluster.cli("queue", "drain", "closed")
        steps = map(tasks.square.options(queue="unserved").prepare, range(600))
        rejected = tasks.square.options(queue="closed").prepare(0)
        kept = tasks.square.options(queue="kept", job_id="2" * 32).prepare(0)
        self.assertRaises(raftq.Refused, raftq.gather(kept, *steps, rejected).submit)
        self.assertEqual(tasks.square.job("2" * 32).status, "pending")
        (queue,) = (each for each in tasks.app.client.queues() if each["name"] == "unserved")
        self.assertEqual(queue["pending"], 0)
        self.assertGreater(queue["cancelled"], 0)

    def test_waiting_cancelling_and_unique_keys(self):
        later = tasks.square.options(delay="1h", unique="key")
        job = later.submit(1)
        self.assertEqual(later.submit(2).id, job.id)
        self.assertRaises(raftq.ResultTimeout, job.result, 0)
        self.assertTrue(job.cancel())
        self.assertRaises(raftq.JobCancelled, result, job)
        self.assertRaisesRegex(raftq.Refused, "NOT_FOUND", result, tasks.app.job("0" * 32))

    def test_the_jobs_of_different_tasks_stay_apart(self):
        self.check_tasks_stay_apart()
        with tasks.app.testing():
            self.check_tasks_stay_apart()

    def check_tasks_stay_apart(self):
        square, negate = (task.options(delay="1h") for task in (tasks.square, tasks.negate))
        first, second = (task.options(unique=7).submit(1) for task in (square, negate))
        self.assertNotEqual(first.id, second.id)

        square, negate = (task.options(job_id="1" * 32) for task in (square, negate))
        job = square.submit(1)
        self.assertEqual(square.submit(1).id, job.id)
        for step in (negate.prepare(1), raftq.gather(negate.prepare(1), tasks.square.prepare(1))):
            self.assertRaisesRegex(raftq.Refused, "exists for another task", step.submit)

        other = negate.job(job.id)
        for call in (other.info, other.cancel, other.result, lambda: asyncio.run(other.aresult())):
            self.assertRaisesRegex(raftq.Refused, "NOT_FOUND.*not a job of task negate", call)
        self.assertEqual(square.job(job.id).status, "pending")

    def test_a_unique_key_is_stored_with_the_name_of_its_task(self):
        key = "k" * 191
        job = tasks.square.options(delay="1h", unique=key).submit(1)
        words = ["submit", "--queue", "tasks", "--payload", "{}", "--unique", f"square:{key}"]
        self.assertEqual(cluster.cli(*words), job.id)
        self.assertRaisesRegex(ValueError, "191", tasks.square.options(unique=key + "k").submit, 1)

    def test_the_nodes_are_found_as_by_the_command_line(self):
        state = cluster.folder / "project/.cluster"
        (source := state.parent / "src").mkdir(parents=True)
        state.mkdir()
        (state / "addrs").write_text(cluster.addrs[0] + "\n")
        program = [sys.executable, "-c", "import raftq; print(*raftq.App().client.nodes)"]
        for where in ({"cwd": source, "CLUSTER_DIR": ""}, {"CLUSTER_DIR": str(state)}):
            self.assertEqual(cluster.run(*program, RAFTQ_ADDRS="", **where).split(), cluster.addrs)
        error = cluster.run(*program, code=1, RAFTQ_ADDRS="", CLUSTER_DIR=str(source))
        self.assertIn("no cluster was started there", error)

    def test_a_task_submits_with_the_token_of_the_app(self):
        job = tasks.delegate.submit(5)
        self.assertEqual(result(tasks.square.job(result(job))), 25)
        self.assertFalse(job.cancel())


class Running(unittest.TestCase):
    def test_a_failure_keeps_its_log_traceback_and_progress(self):
        for is_final, attempts, left in ((True, 1, 3), (False, 4, 0)):
            job = tasks.fail.submit(is_final)
            self.assertRaises(raftq.JobFailed, result, job)
            self.assertEqual((job.info().attempt, job.progress), (attempts, (40, "almost")))
            logs = cluster.cli("logs", job.id)
            self.assertRegex(logs, f"INFO sample: {left} retries left\nprinted\nTraceback")

    def test_a_result_may_have_one_mebibyte_whatever_the_log(self):
        length = (1 << 20) - 2
        jobs = tasks.text.map([1, length - 100, length, length, length]).submit()
        self.assertEqual([len(text) for text in result(jobs)], [1, length - 100, *[length] * 3])
        self.assertIn("bytes of stderr left out", jobs[0].info().logs)
        self.assertRaisesRegex(raftq.JobFailed, "the limit", result, tasks.text.submit(length + 1))

    def test_other_languages_submit_json_and_metadata(self):
        def submit(payload, *flags):
            words = ["submit", "--queue", "tasks", "--retries", "9", "--payload", payload, *flags]
            return tasks.app.job(cluster.cli(*words))

        self.assertEqual(result(submit('{"number": 4}', "--meta", "task=square")), 16)
        for job, message in [
            (submit("{}"), "names no task"),
            (submit("{}", "--meta", "task=square"), "number: the argument is missing"),
            (submit("[4", "--meta", "task=square"), "not JSON"),
            (submit('{"length": 20000}', "--meta", "task=text"), "--keep-output"),
        ]:
            self.assertRaisesRegex(raftq.JobFailed, message, result, job)
        newer = submit('{"number": 4, "base": 2}', "--meta", "task=square")
        until(lambda: "base: the task has no such" in str(newer.info().error), "the postponement")
        self.assertTrue(newer.cancel())

    def test_hooks_carry_context_into_coroutines_and_processes(self):
        self.addCleanup(tasks.trace.reset, tasks.trace.set("00-trace"))
        self.assertEqual(result(tasks.traced.submit()), "00-trace")
        job = tasks.in_process.submit()
        self.assertEqual(result(job)[1], "00-trace")
        self.assertEqual((job.info().logs, job.progress), ("printed in a process\n", (100, None)))

    def test_a_timeout_cancels_a_coroutine(self):
        def is_interrupted():
            job = tasks.hang.options(timeout="100ms").submit()
            self.assertRaisesRegex(raftq.JobFailed, "timed out", result, job)
            return "await asyncio.Event().wait()" in job.info().logs

        # On a loaded machine, the timeout can expire before the coroutine starts.
        until(is_interrupted, "a timeout inside the coroutine")

    def test_a_crashed_process_fails_only_its_job(self):
        self.assertRaisesRegex(raftq.JobFailed, "signal 9", result, tasks.crash.submit())

    def spin(self, task):
        path = cluster.folder / self.id()
        job = task.submit(path)
        until(lambda: path.exists() and path.read_text().endswith("\n"), "the task to start")
        return job, path.read_text().split()

    def test_a_cancellation_kills_a_process_and_its_children(self):
        job, pids = self.spin(tasks.spin)
        job.cancel()
        until(lambda: not any(map(is_running, pids)), "the processes to exit")

    def test_processes_die_with_their_worker(self):
        worker = cluster.start_worker("killed", "sample_tasks", "--queue", "killed", **tokens)
        _, pids = self.spin(tasks.spin.options(queue="killed"))
        worker.kill()
        until(lambda: not any(map(is_running, pids)), "the processes to exit")

    def test_a_deploy_finishes_running_jobs_and_postpones_unknown_tasks(self):
        flags, path = ["sample_tasks:app", "--queue", "deploy"], cluster.folder / "release"
        old = cluster.start_worker("old", *flags, "--grace", "1m", VERSION="old", **tokens)
        running = tasks.wait_for.options(queue="deploy").submit(path)
        unknown = tasks.app.tasks["added_later"].options(queue="deploy", retries=0).submit(1)
        until(lambda: running.progress and unknown.info().error, "both jobs to start")
        self.assertIn("does not know the task 'added_later'", unknown.info().error)
        old.terminate()
        cluster.start_worker("new", *flags, **tokens)
        path.touch()
        self.assertEqual((result(running), old.wait(DEADLINE_S)), (1, 0))
        tasks.app.client.run_now([bytes.fromhex(unknown.id)])
        self.assertEqual(result(unknown), 2)


class Applying(unittest.TestCase):
    def app(self, name, crons, **rules):
        app = raftq.App(name=name, queue="ruled")
        self.addCleanup(app.client.close)
        app.task(lambda: None, name="limited", queue="ruled", **rules)
        for cron, schedule in crons.items():
            app.cron(schedule, name=cron, retries=0, tags=["b", "a"])(lambda: None)
        return app

    def test_apply_changes_only_what_the_application_owns(self):
        rules = {"limit": 9, "rate": "5/s", "limit_per_group": 1, "rate_per_group": "100/1m"}
        first = self.app("one", {"a": "@daily", "b": "@daily"}, ordered=True, **rules)
        planned = first.apply(dry_run=True)
        self.assertEqual((len(planned), first.apply(), first.apply()), (6, planned, []))
        with self.assertRaisesRegex(ValueError, "cron a belongs to"):
            self.app("two", {"c": "@daily", "a": "@daily"}).apply()
        self.app("two", {"c": "@daily"}).apply()

        second = self.app("one", {"a": "@hourly"}, limit_per_group=1)
        self.assertEqual(len(second.apply()), 3)
        crons = {cron["name"]: cron["spec"] for cron in second.client.crons()}
        self.assertEqual(crons, {"a": "@hourly", "c": "@daily"})
        self.assertEqual((len(second.apply(prune=True)), second.apply(prune=True)), (3, []))

    def test_real_requests_inside_a_test_are_logged(self):
        app = raftq.App()
        earlier = app.client
        self.addCleanup(earlier.close)
        with mock.patch.object(raftq.log, "warning") as warning, warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)
            for count, client in enumerate([lambda: earlier, lambda: app.client], 1):
                with app.testing() as jobs:
                    client()
                    app.task(lambda: 1, name=f"one{count}").submit().result()
                    self.assertEqual(warning.call_count, count - 1)
                    job_id = client().submit(payload=b"x", queue="from-a-test")
                    self.assertEqual(client().get(job_id)["queue"], "from-a-test")
                    self.assertEqual((warning.call_count, len(jobs.submitted)), (count, 1))
            earlier.cancel([job_id])
        self.assertEqual(warning.call_count, 2)
        self.assertIn("real cluster", warning.call_args.args[0])

    def test_the_command_line_explains_mistakes_and_has_the_old_commands(self):
        program = [sys.executable, "-m", "raftq"]
        self.assertIn(
            "use sample_tasks:app", cluster.run(*program, "apply", "sample_tasks:x", code=2)
        )
        self.assertIn("cannot import absent", cluster.run(*program, "worker", "absent:app", code=2))
        self.assertIn("leader", cluster.run(*program, "status"))
