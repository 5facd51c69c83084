"""Tests of compare.py that start no server. Run: python3 scripts/bench/test_compare.py"""

import tempfile
import unittest
from pathlib import Path
from unittest import mock

import compare
import compare_paths
import compare_python
import compare_steps
from compare_clusters import Failed, Rabbit, Raftq, marked
from compare_paths import expect_completed, expect_output_files, initial_rate, timed
from compare_paths_report import paths_section
from compare_report import Results, engine_sections


def record(system, cell, repeat=0, **figures):
    result = {"other_cores": 0, **figures}
    return {"system": system, "cell": cell, "repeat": repeat, "result": result}


def rows(section):
    """Returns the body of a section's table, without the titles of the rows."""
    lines = section[1].splitlines()[2:]
    return [[text.strip() for text in line.split("|")[2:-1]] for line in lines]


def cluster_with(counts):
    return mock.Mock(job_counts=lambda: counts)


class Report(unittest.TestCase):
    def test_ratios_are_taken_within_each_repeat(self):
        rates = {"before": (100, 400), "raftq": (600, 1200), "xargs": (1000, 2000)}
        records = [
            record(system, "commands", repeat, jobs_per_s=rate)
            for system in rates
            for repeat, rate in enumerate(rates[system])
        ]
        expected = ["4.50 [3.00 - 6.00]", "0.60 [0.60 - 0.60]"]
        self.assertEqual(rows(paths_section(Results(records)))[0][-2:], expected)

    def test_every_engine_cell_is_reported(self):
        for cell in compare.CELLS:
            results = Results([record("raftq", cell, server_us_per_job=777)])
            self.assertIn("777", "\n".join(engine_sections(results, {"cores": 2})), cell)

    def test_one_failed_repeat_hides_the_figures_of_the_others(self):
        for failing, figures in (("raftq", ["FAILED", "900"]), ("xargs", ["700", "FAILED"])):
            records = [
                record("raftq", "commands", jobs_per_s=700),
                record("xargs", "commands", jobs_per_s=900),
                {"system": failing, "cell": "commands", "repeat": 1, "error": "lost"},
            ]
            results = Results(records)
            self.assertEqual(rows(paths_section(results)), [[*figures, "-"]])

    def test_failed_requests_hide_the_rate_of_the_engine(self):
        results = Results([record("raftq", "batch", jobs_per_s=777, failed=1)])
        text = "\n".join(engine_sections(results, {"cores": 2}))
        self.assertIn("FAILED", text)
        self.assertNotIn("777", text)


class Verification(unittest.TestCase):
    def test_every_job_must_be_completed(self):
        expect_completed(cluster_with({"completed": 3}), 3)
        for counts in ({}, {"completed": 2}, {"completed": 4}, {"completed": 3, "failed": 1}):
            with self.assertRaises(Failed):
                expect_completed(cluster_with(counts), 3)

    def test_the_cluster_must_have_the_jobs_that_the_driver_counted(self):
        Raftq.verify(cluster_with({"pending": 3}), "submit", 3)
        for verb, counts in (("submit", {"pending": 2}), ("cycle", {"pending": 3})):
            with self.assertRaises(Failed):
                Raftq.verify(cluster_with(counts), verb, 3)

    def test_the_first_completions_count_in_any_listed_order(self):
        jobs = [{"started_ms": end - 250, "finished_ms": end} for end in (9000, 1500, 1250)]
        self.assertEqual(initial_rate(jobs, 2), 4)
        with self.assertRaises(Failed):
            initial_rate(jobs, 4)

    def test_a_failed_command_has_no_duration(self):
        with tempfile.TemporaryDirectory() as folder:
            with self.assertRaisesRegex(Failed, "exited with 8: broken"):
                timed(Path(folder), ["sh", "-c", "echo broken >&2; exit 8"])

    def test_every_element_must_write_its_own_file(self):
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "out").mkdir()
            Path(folder, "out/0").write_text("0\n")
            expect_output_files(Path(folder), 1)
            self.assertRaises(Failed, expect_output_files, Path(folder), 2)
            Path(folder, "out/1").write_text("")
            self.assertRaises(Failed, expect_output_files, Path(folder), 2)

    def test_the_handler_must_run_once_per_job(self):
        for calls in ([1, 2], [1, 2, 3, 4]):
            with mock.patch.object(compare_python, "calls", calls), self.assertRaises(SystemExit):
                compare_python.work_rate(lambda _jobs: None, 3)

    def test_every_step_must_run_and_every_result_be_right(self):
        for run, message in ((lambda n: n + 10, "0 steps ran"), (lambda n: n, "returned")):
            with self.assertRaisesRegex(SystemExit, message):
                compare_steps.measure(run)


class Cleanup(unittest.TestCase):
    def test_the_version_query_leaves_no_daemon(self):
        with tempfile.TemporaryDirectory() as folder:
            control = Path(folder, "rabbitmqctl")
            control.write_text(
                "#!/bin/sh\n"
                f"export RAFTQ_COMPARE=${{RAFTQ_COMPARE:-{folder}}}\n"
                "sleep 30 >/dev/null 2>&1 &\n"
                'echo "$RAFTQ_COMPARE"\n'
            )
            control.chmod(0o755)
            with mock.patch.object(Rabbit, "program", return_value=str(control)):
                mark = Rabbit.version({}).removeprefix("RabbitMQ ").partition(",")[0]
        self.assertNotEqual(mark, "")
        self.assertEqual(marked(mark), [])


class Selection(unittest.TestCase):
    def test_every_cell_measures_the_latest_release_by_default(self):
        with mock.patch("sys.argv", ["compare.sh"]), mock.patch.dict("os.environ", RAFTQ=""):
            plan = compare.parse().plan
        self.assertEqual(list(plan), [*compare.PATHS, *compare.CELLS])
        for systems in plan.values():
            self.assertEqual(systems[:2], ["before", "raftq"])

    def test_a_peer_needs_waitaof_only_with_replicas(self):
        for version, peers in (("7.0.15", []), ("7.2.0", ["bullmq"]), ("10.0.1", ["bullmq"])):
            plan = compare.plan(["raftq", "bullmq"], ["node-1", "node-3"])
            with (
                mock.patch.object(compare_paths.Valkey, "program", return_value="redis-server"),
                mock.patch.object(compare_paths, "said", return_value=f"Redis server v={version}"),
                mock.patch.object(compare, "tell") as tell,
            ):
                compare.omit_peers_without_waitaof(plan)
            self.assertEqual(plan, {"node-1": ["raftq", "bullmq"], "node-3": ["raftq", *peers]})
            self.assertEqual(tell.called, not peers)

    def test_cells_that_no_selected_system_supports_are_omitted(self):
        expected = dict.fromkeys(("run", "commands", "array"), ["xargs"])
        self.assertEqual(compare.plan(["xargs"], ["paths", "engine"]), expected)


if __name__ == "__main__":
    unittest.main()
