"""The log of a running task."""

import unittest

import step_tasks as tasks
from raftq._running._logs import HEAD_BYTES, TAIL_BYTES, JobLog
from step_support import ClusterCase
from support import DEADLINE_S, until


class Offsets(unittest.TestCase):
    def test_a_reader_skips_only_what_was_dropped(self):
        log = JobLog()
        log.write("h" * HEAD_BYTES)
        self.assertEqual(log.since(HEAD_BYTES - 1), (HEAD_BYTES - 1, b"h"))
        log.write("dropped" + "t" * TAIL_BYTES)
        end = HEAD_BYTES + 7 + TAIL_BYTES
        self.assertEqual(log.since(HEAD_BYTES - 1), (HEAD_BYTES - 1, b"h"))
        self.assertEqual(log.since(HEAD_BYTES), (HEAD_BYTES + 7, b"t" * TAIL_BYTES))
        self.assertEqual([log.since(end - 1), log.since(end)], [(end - 1, b"t"), (end, b"")])


class Live(ClusterCase):
    nodes = 3

    def logs(self, job, text):
        name = f"logs-{job.id}"

        def has_text():
            self.cluster.start(name, self.cluster.binary, "logs", job.id).wait(DEADLINE_S)
            return text in self.cluster.log(name)

        until(has_text, "the log of the running job")

    def test_following_prints_each_line_and_the_result_once(self):
        for task in tasks.CHATTING:
            path = self.new_path()
            job = task.submit(path)
            self.logs(job, "one\n")
            follower = self.cluster.start(job.id, self.cluster.binary, "logs", "-f", job.id)
            for word in ("one", "two"):
                until(lambda job=job, word=word: f"{word}\n" in self.cluster.log(job.id), word)
                path.with_suffix(f".{word}").touch()
            self.assertEqual(follower.wait(DEADLINE_S), 0)
            lines = self.cluster.log(job.id).splitlines()
            printed = [line for line in lines if not line.startswith("raftq")]
            self.assertEqual(printed, ["one", "two", "three", '"the result"'])

    def test_the_worker_follows_a_new_leader(self):
        path = self.new_path()
        job = tasks.CHATTING[0].submit(path)
        self.logs(job, "one\n")
        leader = self.cluster.nodes[self.cluster.leader()]
        leader.freeze()
        self.addCleanup(leader.thaw)
        path.with_suffix(".one").touch()
        self.logs(job, "two\n")
        path.with_suffix(".two").touch()
