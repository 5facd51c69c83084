"""No step or cursor stays saved after a rollback of Django, on PostgreSQL and SQLite."""

import json
import os
import sys
import unittest

from postgres import postgres
from support import DEADLINE_S, Cluster, require

require("django", "psycopg")

WRITE = "step 'write' writes to the database '{}' inside .*: open the transaction inside the step"
CURSOR = "cursor 'rows' is saved inside .*: save it after the commit of the database '{}'"

# The programs of transaction_tasks.py, each with its error.
PROGRAMS = {
    "under_hook": WRITE,
    "in_atomic": WRITE,
    "in_process": WRITE,
    "own_savepoint": WRITE,
    "hidden_in_cte": WRITE,
    "hidden_in_select": WRITE,
    "on_commit": "step 'write' adds an on_commit callback to the database '{}'",
    "caught_by_task": WRITE,
    "caught_by_step": WRITE,
    "caught_by_outer_step": WRITE,
    "cursor_inside": CURSOR,
    "cursor_in_own_loop": CURSOR,
    "without_autocommit": WRITE,
    "cursor_without_autocommit": CURSOR,
    "async_step": WRITE,
    "async_cursor": CURSOR,
    "async_step_in_sync_task": WRITE,
    "fulfil": None,
    "transaction_in_step": None,
    "parallel_transactions": None,
    "lock_then_step": None,
    "other_database": None,
    "cursor_after_commit": None,
    "commit_in_step": None,
}
ONLY_POSTGRESQL = {"under_hook", "hidden_in_select"}

# Django forbids `set_autocommit` inside a test's transaction.
MANUAL = {"without_autocommit", "cursor_without_autocommit", "commit_in_step"}


class Transactions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cluster = Cluster(os.environ["RAFTQ"])
        cls.addClassCleanup(cluster.close)
        cluster.cli("cluster", "limits", "--lease", "5m")  # A starved worker keeps its attempts.
        port = cluster.enter_context(postgres())
        cluster.env.update(PGPORT=str(port), SQLITE_FILE=str(cluster.folder / "db.sqlite"))
        cluster.start_worker("worker", "transaction_tasks:app")

    def check(self, mode, skipped=()):
        runs = [(name, "default") for name in PROGRAMS if name not in skipped]
        runs += [(name, "sqlite") for name, _ in runs if name not in ONLY_POSTGRESQL]
        command = [sys.executable, "transaction_tasks.py", mode, json.dumps(runs)]
        done = self.cluster.execute(command, timeout=10 * DEADLINE_S)  # It runs dozens of jobs.
        self.assertEqual(done.returncode, 0, done.stderr)
        outcomes = json.loads(done.stdout)
        self.assertEqual(len(outcomes), len(runs))
        for (name, using), (status, error, rows, attempt, saves) in zip(runs, outcomes):
            with self.subTest(name, using=using):
                if expected := PROGRAMS[name]:
                    self.assertEqual((status, rows, attempt, saves), ("failed", 0, 1, 0), error)
                    self.assertRegex(error, expected.format(using))
                else:
                    self.assertEqual((status, rows), ("completed", 1), error)

    def test_on_a_node(self):
        self.check("node")

    def test_in_the_test_queue(self):
        self.check("memory")

    def test_under_a_test_case(self):
        self.check("TestCase", MANUAL)

    def test_under_a_fixture_with_a_transaction(self):
        self.check("fixture", MANUAL)
