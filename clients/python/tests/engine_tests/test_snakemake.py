"""`snakemake --executor raftq`."""

import os
import re
import signal
import unittest
from types import SimpleNamespace
from unittest import mock

from engine_support import RESOURCES, Lab, until
from snakemake_executor_plugin_raftq import Executor, _is_gpu

HELLO = 'rule hello:\n    output: "out"\n    shell: "touch out"\n'

# Snakemake polls every 10 s, and starts itself again for each job, which is slow on a busy host.
RUN_S = 120


class Snakemake(unittest.TestCase):
    def start(self, snakefile, *flags, node=RESOURCES, **env):
        lab = self.lab = self.enterContext(Lab(*node))
        (lab.work / "Snakefile").write_text(snakefile)
        return self.snakemake(*flags, **env)

    def snakemake(self, *flags, **env):
        flags = ["--executor", "raftq", "--jobs", "4", "--scheduler", "greedy", *flags]
        return self.lab.python("-m", "snakemake", *flags, **env)

    def test_rule_gets_its_resources_variables_and_log(self):
        snakefile = """
rule train:
    output: "model"
    threads: 2
    resources: mem_mib=600, gpu=2, runtime="2h"
    shell: "echo $CUDA_VISIBLE_DEVICES $COLOR $A_TOKEN ${{B_TOKEN:-none}} >{output}; echo noted >&2"
"""
        flags = ["--raftq-queue", "lab", "--envvars", "A_TOKEN"]
        snakemake = self.start(snakefile, *flags, COLOR="red", A_TOKEN="a", B_TOKEN="b")
        self.assertEqual(snakemake.exit_code(RUN_S), 0, snakemake.log())
        self.assertEqual((self.lab.work / "model").read_text(), "3,5 red a none\n")
        (job,) = self.lab.jobs("train")
        setup = job["options"]["setup"]
        self.assertEqual((setup["slots"], setup["need"]), (2, {"gpu": 2, "mem": 600 << 20}))
        self.assertEqual((job["queue"], job["options"]["timeout_ms"]), ("lab", 7_200_000))
        log = self.lab.work / f".snakemake/raftq_logs/train/{job['id'].hex()}.log"
        self.assertIn("\nnoted\n", log.read_text())
        self.assertRegex(snakemake.log(), "left out as likely secrets: .*B_TOKEN")

    def test_ignored_gpu_request_warns_once_and_changes_no_job(self):
        snakefile = """
rule all:
    input: "a.ported", "b.ported", "both"
rule ported:
    output: "{name}.ported"
    resources: gres="gpu:1", mem_mib=600
    shell: "touch {output}"
rule both:
    output: "both"
    resources: gres="gpu:2", gpu=1
    shell: "touch {output}"
"""
        snakemake = self.start(snakefile)
        self.assertEqual(snakemake.exit_code(RUN_S), 0, snakemake.log())
        warnings = re.findall("raftq ignores .* without a GPU", snakemake.log())
        self.assertEqual(warnings, ["raftq ignores gres='gpu:1', so ported runs without a GPU"])
        needs = [job["options"]["setup"]["need"] for job in self.lab.jobs("ported")]
        self.assertEqual(needs, [{"mem": 600 << 20}] * 2)

    def test_gpu_requests_of_other_executors_are_recognized(self):
        for expected, resources in [
            (True, {"gres": "gpu:a100:2", "slurm_extra": "'--gpus=1'", "lsf_extra": "-gpu num=1"}),
            (True, {"gres": "shard:1", "slurm_partition": "GPU", "gpu_model": "t4", "ngpus": 1}),
            (False, {"gres": "lscratch:10", "slurm_extra": "--qos=long", "ngpus": 0}),
            (False, {"gres": "gpu:0", "slurm_partition": "nogpu", "cpus_per_gpu": 4}),
            (False, {"tmpdir": "/gpu/tmp", "raftq_queue": "gpu", "raftq_tags": "gpu", "gpu": 0}),
        ]:
            for name, value in resources.items():
                self.assertEqual(_is_gpu(name, value), expected, f"{name}={value}")

    def test_retry_gets_more_memory_after_a_kill(self):
        snakefile = """
rule grow:
    output: "done"
    resources: mem_mib=lambda wildcards, attempt: 5 if attempt == 1 else 2000
    run:
        import time
        ballast = b"x" * (600 << 20) if resources.mem_mib < 1000 else b""
        time.sleep(600 if ballast else 0)
        open(output[0], "w").close()
"""
        snakemake = self.start(snakefile, "--retries", "1")
        self.assertEqual(snakemake.exit_code(RUN_S), 0, snakemake.log())
        self.assertIn("ended as OUT_OF_MEMORY: out of memory", snakemake.log())
        self.assertIn("raise the rule's mem", snakemake.log())
        self.assertNotIn("dead retry", snakemake.log())
        amounts = [job["options"]["setup"]["need"]["mem"] >> 20 for job in self.lab.jobs("grow")]
        self.assertEqual(amounts, [512, 2000])

    def test_workdir_applies_once(self):
        lab = self.lab = self.enterContext(Lab())
        (lab.work / "config.yaml").write_text("folder: results")
        directives = 'configfile: "config.yaml"\nworkdir: config["folder"]\n'
        (lab.work / "Snakefile").write_text(directives + HELLO)
        (lab.work / "other").mkdir()
        (lab.work / "other/config.yaml").write_text("folder: ignored")
        for folder, flags in [
            ("results", []),
            ("results", ["--shared-fs-usage", "input-output", "software-deployment"]),
            ("other", ["--directory", "other"]),
        ]:
            snakemake = self.snakemake(*flags)
            self.assertEqual(snakemake.exit_code(RUN_S), 0, snakemake.log())
            self.assertEqual(list(lab.work.rglob("out")), [lab.work / folder / "out"])
            (lab.work / folder / "out").unlink()

    def test_rule_memory_wins_over_the_default(self):
        snakefile = """
rule all:
    input: "a", "b", "c", "d"
rule plain:
    output: "a"
    shell: "touch a"
rule sized:
    output: "b"
    resources: mem="4GB"
    shell: "touch b"
rule binary:
    output: "c"
    resources: mem_mib=700
    shell: "touch c"
rule per_cpu:
    output: "d"
    threads: 2
    resources: mem_mb_per_cpu=1500
    shell: "touch d"
"""
        snakemake = self.start(snakefile, "--default-resources", "mem_mb=1000")
        expected = {"plain": 954, "sized": 3815, "binary": 700, "per_cpu": 2862}
        self.assertEqual(snakemake.exit_code(RUN_S), 0, snakemake.log())
        for rule, mib in expected.items():
            (job,) = self.lab.jobs(rule)
            self.assertEqual(job["options"]["setup"]["need"], {"mem": mib << 20}, rule)

    def test_memory_of_versions_with_inconsistent_amounts(self):
        """These are the resources that Snakemake 9.13.7 computes."""
        for defaults, resources, mib in [
            ([], {"mem_mb": 4000, "mem_mib": 954, "mem": "4GB"}, 3815),
            ([], {"mem_mb": 700, "mem_mib": 7630, "mem": "700MB"}, 668),
            ([], {"mem_mb": 1000, "mem_mib": 4000}, 4000),
            ([], {"mem_mb": 1000, "mem_mib": 600}, 600),
            (["mem"], {"mem_mb": 2000, "mem_mib": 954, "mem": "2GB"}, 1908),
            (["mem"], {"mem_mb": 2000, "mem_mib": 7630, "mem": "2GB"}, 7630),
        ]:
            executor = Executor.__new__(Executor)
            executor.workflow, executor.executor_settings = mock.Mock(), None
            executor.workflow.resource_settings.default_resources.parsed = defaults
            placement = executor._placement(SimpleNamespace(resources=resources, threads=1))
            self.assertEqual(placement["need"], {"mem": mib << 20}, resources)

    def test_failure_of_a_rule_does_not_blame_the_user(self):
        snakemake = self.start(HELLO.replace("touch out", "echo Permission denied; false"))
        self.assertEqual(snakemake.exit_code(RUN_S), 1)
        self.assertIn("ended as FAILED", snakemake.log())
        self.assertNotIn("another user", snakemake.log())

    @unittest.skipUnless(os.geteuid() == 0, "--run-as needs root")
    def test_failure_as_another_user_names_a_remedy_that_works(self):
        lab = self.lab = self.enterContext(Lab("--run-as", "nobody", "--command-dir", "/"))
        (lab.work / "Snakefile").write_text(HELLO)
        self.addCleanup(os.umask, os.umask(0))
        # The job can first not start, and then not read Snakemake's cache.
        for mode, finding in [(0o700, "cannot use your files"), (0o777, "ran as another user (")]:
            lab.folder.chmod(mode)
            lab.work.chmod(mode)
            snakemake = self.snakemake("--retries", "1")
            self.assertEqual(snakemake.exit_code(RUN_S), 1)
            self.assertIn(f"{lab.jobs('hello')[-2]['id'].hex()} {finding}", snakemake.log())
            self.assertNotIn(f"{lab.jobs('hello')[-1]['id'].hex()} {finding}", snakemake.log())
        worker, flags = re.search("Start `raftq (.*?)`.*?`(.*?)`", snakemake.log()).groups()
        lab.start("worker", *lab.command(*worker.split()))
        snakemake = self.snakemake(*flags.split())
        self.assertEqual(snakemake.exit_code(RUN_S), 0, snakemake.log())
        self.assertNotIn("another user", snakemake.log())

    def test_ctrl_c_cancels_jobs_on_a_default_cluster(self):
        snakefile = """
rule all:
    input: "a.out", "b.out"
rule hold:
    output: "{name}.out"
    resources: mem_mb=1000
    shell: "touch started; sleep 600"
"""
        snakemake = self.start(snakefile, node=["--slots", "1"])
        until(lambda: len(self.lab.jobs("hold")) == 2, "both jobs are submitted")
        until((self.lab.work / "started").exists, "a job starts")
        snakemake.send_signal(signal.SIGINT)
        self.assertEqual(snakemake.exit_code(RUN_S), 1)
        self.assertEqual(self.lab.statuses("hold"), ["cancelled", "cancelled"])
        self.assertIn("--resource mem=auto", snakemake.log())

    def test_invalid_resource_fails_the_workflow(self):
        snakefile = 'rule a:\n    output: "a"\n    resources: gpu="a100"\n    shell: "touch a"\n'
        snakemake = self.start(snakefile)
        self.assertEqual(snakemake.exit_code(RUN_S), 1)
        self.assertIn("invalid resource gpu='a100'", snakemake.log())
        self.assertEqual(self.lab.jobs("a"), [])
