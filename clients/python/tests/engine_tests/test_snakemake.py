"""`snakemake --executor raftq`."""

import signal
import unittest

from engine_support import RESOURCES, Lab, until


class Snakemake(unittest.TestCase):
    def start(self, snakefile, *flags, node=RESOURCES, **env):
        lab = self.lab = self.enterContext(Lab(*node))
        (lab.work / "Snakefile").write_text(snakefile)
        flags = ["--executor", "raftq", "--jobs", "4", "--scheduler", "greedy", *flags]
        return lab.python("-m", "snakemake", *flags, **env)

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
        self.assertEqual(snakemake.exit_code(), 0, snakemake.log())
        self.assertEqual((self.lab.work / "model").read_text(), "3,5 red a none\n")
        (job,) = self.lab.jobs("train")
        setup = job["options"]["setup"]
        self.assertEqual((setup["slots"], setup["need"]), (2, {"gpu": 2, "mem": 600 << 20}))
        self.assertEqual((job["queue"], job["options"]["timeout_ms"]), ("lab", 7_200_000))
        log = self.lab.work / f".snakemake/raftq_logs/train/{job['id'].hex()}.log"
        self.assertIn("\nnoted\n", log.read_text())
        self.assertRegex(snakemake.log(), "left out as likely secrets: .*B_TOKEN")
        self.assertIn("can read A_TOKEN", snakemake.log())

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
        self.assertEqual(snakemake.exit_code(), 0, snakemake.log())
        self.assertIn("ended as OUT_OF_MEMORY: out of memory", snakemake.log())
        amounts = [job["options"]["setup"]["need"]["mem"] >> 20 for job in self.lab.jobs("grow")]
        self.assertEqual(amounts, [512, 2000])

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
        self.assertEqual(snakemake.exit_code(), 1)
        self.assertEqual(self.lab.statuses("hold"), ["cancelled", "cancelled"])
        self.assertIn("--resource mem=auto", snakemake.log())

    def test_invalid_resource_fails_the_workflow(self):
        snakefile = 'rule a:\n    output: "a"\n    resources: gpu="a100"\n    shell: "touch a"\n'
        snakemake = self.start(snakefile)
        self.assertEqual(snakemake.exit_code(), 1)
        self.assertIn("invalid resource gpu='a100'", snakemake.log())
        self.assertEqual(self.lab.jobs("a"), [])
