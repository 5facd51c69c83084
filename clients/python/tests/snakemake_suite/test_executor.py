"""Snakemake's own tests of an executor, which need pytest."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import snakemake.common.tests
from raftq import Client

sys.path.append(str(Path(__file__).resolve().parents[1]))

from support import Cluster, until  # noqa: E402


@pytest.fixture
def cluster(monkeypatch):
    with Cluster(os.environ["RAFTQ"], 3) as started:
        monkeypatch.setenv("RAFTQ_ADDRS", ",".join(started.addrs))
        monkeypatch.setenv("XDG_CACHE_HOME", str(started.folder / "cache"))
        yield started


@pytest.fixture
def leader_kill(cluster):
    def kill_once_a_job_runs():
        with Client(cluster.addrs) as client:
            until(lambda: client.list("running"), "a job runs")
        cluster.kill(cluster.leader())

    with ThreadPoolExecutor() as pool:
        killed = pool.submit(kill_once_a_job_runs)
        yield
        killed.result()


@pytest.mark.usefixtures("cluster")
class TestWorkflows(snakemake.common.tests.TestWorkflowsLocalStorageBase):
    __test__ = True

    def get_executor(self):
        return "raftq"

    def get_executor_settings(self):
        return None


@pytest.mark.usefixtures("leader_kill")
class TestWorkflowsThroughLeaderKill(TestWorkflows):
    pass
