"""The errors of real libraries take the same branch after a wake-up in another process."""

import http.server
import json
import os
import threading
import unittest
from unittest import mock

import raftq
from support import DEADLINE_S, Cluster, require, until


class Gateway(http.server.BaseHTTPRequestHandler):
    """Declines every payment, and repeats the request's secrets in its response."""

    def do_POST(self):
        sent = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if "hang-up" in self.path:
            return
        error = {"type": "card_error", "code": "card_declined", "decline_code": "no_funds"}
        error.update(message="Your card was declined.", sent=sent, by=self.headers["Authorization"])
        body = json.dumps({"error": error}).encode()
        self.send_response(402)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Libraries(unittest.TestCase):
    def test_branch_is_the_same_or_the_job_fails_with_the_remedy(self):
        require("stripe", "requests", "httpx", "django")
        import library_tasks as tasks

        cluster = Cluster(os.environ["RAFTQ"])
        self.addCleanup(cluster.close)
        gateway = cluster.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Gateway))
        threading.Thread(target=gateway.serve_forever, daemon=True).start()
        cluster.callback(gateway.shutdown)
        cluster.enter_context(mock.patch.dict(os.environ, cluster.env, clear=True))
        cluster.callback(tasks.app.client.close)

        url = f"http://127.0.0.1:{gateway.server_port}"
        jobs = {case: tasks.decides.submit(case, url) for case in tasks.CASES}
        worker = cluster.start_worker("first", "library_tasks", "--slots", "1", NO_PROXY="*")
        for case, job in jobs.items():
            until(lambda it=job: it.info().waiting_for or it.info().finished_at, case)
            self.assertEqual(job.info().waiting_for, "go", job.info().logs)
        worker.stop()
        cluster.start_worker("second", "library_tasks", "--slots", "1", NO_PROXY="*")
        for case, job in jobs.items():
            with self.subTest(case):
                (stored,) = tasks.app._backend().failures(bytes.fromhex(job.id))
                for secret in "planted", tasks.CARD[:8]:
                    self.assertNotIn(secret, stored["error"] + stored["value"].decode())
                job.send("go")
                if case.endswith("-body"):
                    remedy = r"needs \w+\.(http_body|response\.(json|text)), .*inside the step"
                    self.assertRaisesRegex(raftq.JobFailed, remedy, job.result, DEADLINE_S)
                else:
                    (first, reading), (second, replayed) = job.result(DEADLINE_S)
                    self.assertNotEqual(first, second)
                    self.assertEqual(replayed, reading)
