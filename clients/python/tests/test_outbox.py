"""The recipe of docs/outbox.md, on PostgreSQL."""

import logging
import os
import re
import unittest
from unittest import mock
from uuid import uuid4

import raftq
from postgres import postgres
from support import TESTS, Cluster, require, until

require("psycopg")

import psycopg  # noqa: E402

PAGE = (TESTS.parents[2] / "docs/outbox.md").read_text()
SCHEMA, INSERT, RELAY = re.findall(r"```(?:sql|python)\n(.*?)```", PAGE, re.DOTALL)


class Outbox(unittest.TestCase):
    def test_each_committed_row_becomes_one_job(self):
        cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(cluster.close)
        url = f"postgresql://postgres@127.0.0.1:{cluster.enter_context(postgres())}"
        db, slow = (cluster.enter_context(psycopg.connect(url, autocommit=True)) for _ in range(2))
        app, names = raftq.App(cluster.addrs), {"logging": logging}
        client = cluster.enter_context(app.client)
        app.task(lambda a, b: a + b, name="add")
        exec(RELAY, names)

        def relay():
            return names["relay"](app, db), len(client.list(queue="tasks"))

        db.execute(SCHEMA)
        with db.transaction(force_rollback=True):
            db.execute(INSERT)
        with slow.transaction():  # Its row has the lower number, and commits later.
            slow.execute(INSERT)
            db.execute(INSERT)
            self.assertEqual(relay(), (1, 1))
        self.assertEqual(relay(), (1, 2))

        db.execute(INSERT.replace("add", "absent"))
        db.execute(INSERT)
        with self.assertLogs(level="ERROR"), db.transaction(force_rollback=True):  # The relay dies.
            self.assertEqual(relay(), (2, 3))
        with self.assertLogs(level="ERROR"), db.transaction(force_rollback=True):
            self.assertEqual(relay(), (2, 3))

        (row_id,) = db.execute("SELECT id FROM outbox WHERE task = 'add'").fetchone()
        client.cancel([row_id.bytes])
        client.change_queue("tasks", {"retain": {"count": 0}})
        until(lambda: len(client.list(queue="tasks")) == 2, "the job to be purged")
        # The cluster forgets the id 60 s later. A submit with another id behaves like that now.
        submit = client.submit

        def submit_forgotten(**job):
            return submit(**{**job, "job_id": uuid4().bytes})

        with self.assertLogs(level="ERROR"), mock.patch.object(client, "submit", submit_forgotten):
            self.assertEqual(relay(), (2, 2))
        self.assertEqual(
            db.execute("SELECT error FROM outbox").fetchall(), [("KeyError('absent')",)]
        )
