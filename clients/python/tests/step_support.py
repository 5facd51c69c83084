"""The base classes of the tests that use step_tasks.py."""

from __future__ import annotations

import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import step_tasks as tasks
from support import Cluster


def words(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


class Case(unittest.TestCase):
    def new_path(self) -> Path:
        if cluster := getattr(self, "cluster", None):  # Its workers can write after the test ends.
            return Path(tempfile.mkdtemp(dir=cluster.folder), "effects")
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return Path(folder.name, "effects")


class MemoryCase(Case):
    def setUp(self) -> None:
        testing = tasks.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)


class ClusterCase(Case):
    """Neither the worker nor the application has an admin's token."""

    nodes = 1
    cluster: Cluster

    @classmethod
    def setUpClass(cls) -> None:
        cluster = cls.cluster = Cluster(os.environ["RAFTQ"], cls.nodes)
        cls.addClassCleanup(cluster.close)
        cluster.cli("cluster", "limits", "--lease", "5m")  # A starved worker keeps its attempts.
        cluster.start_worker("worker", "step_tasks", RAFTQ_TOKEN=cluster.token("worker"))
        environment = {**cluster.env, "RAFTQ_TOKEN": cluster.token("submitter", "tasks")}
        cluster.enter_context(mock.patch.dict(os.environ, environment, clear=True))
        tasks.app._cluster = None
        cluster.callback(tasks.app.client.close)
