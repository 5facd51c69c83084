"""Runs the example application and the other programs of docs/python.md."""

import json
import os
import re
import socket
import sys
import threading
import unittest
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from support import DEADLINE_S, TESTS, Cluster, free_ports, require, until

EXAMPLE = TESTS.parent / "example"
MANUAL = (TESTS.parents[2] / "docs/python.md").read_text()
PROGRAMS = re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL)


class Gateway(ThreadingHTTPServer):
    """Responds to each customer's first charge with 429, and declines the customer `broke`."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), GatewayHandler)
        self.lock, self.requests = threading.Lock(), Counter()


class GatewayHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        customer = body.get("customer", self.path)
        with self.server.lock:
            self.server.requests[customer] += 1
            is_first = "customer" in body and self.server.requests[customer] == 1
        self.send_response(402 if customer == "broke" else 429 if is_first else 200)
        self.send_header("Retry-After", "1")
        self.end_headers()
        self.wfile.write(json.dumps({"number": f"R{body.get('cents')}"}).encode())

    def log_message(self, *_arguments):
        pass


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def request(url, body=None):
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(url, data, {"Content-Type": "application/json"}), timeout=DEADLINE_S) as r:
        return json.load(r)


class Example(unittest.TestCase):
    def test_the_page_shows_the_example(self):
        for name in ("shop.py", "web.py"):
            self.assertIn((EXAMPLE / name).read_text(), PROGRAMS)

    def test_the_first_task_and_its_unit_test(self):
        first, scope = PROGRAMS[0], {"__name__": "tasks"}
        self.assertLessEqual(len(first.splitlines()), 10)
        exec(first + next(text for text in PROGRAMS if "def test_add" in text), scope)
        scope["test_add"]()

    def test_the_shop(self):
        require("fastapi", "uvicorn")
        with Cluster(os.environ["RAFTQ"]) as cluster, Gateway() as gateway:
            threading.Thread(target=gateway.serve_forever, args=(0.02,)).start()
            try:
                self.run_shop(cluster, gateway)
            finally:
                gateway.shutdown()

    def run_shop(self, cluster, gateway):
        worker, web = (cluster.token(role, "tasks", "payments") for role in ("worker", "submitter"))
        (port,), url = free_ports(1), f"http://127.0.0.1:{gateway.server_port}"
        uvicorn = [sys.executable, "-m", "uvicorn", "web:api", "--port", str(port)]
        cluster.start("web", *uvicorn, cwd=EXAMPLE, RAFTQ_TOKEN=web)
        apply = [sys.executable, "-m", "raftq", "apply", "shop:app"]
        self.assertIn(
            "PERMISSION_DENIED", cluster.run(*apply, cwd=EXAMPLE, code=1, RAFTQ_TOKEN=web)
        )
        self.assertIn("limit_per_group", cluster.run(*apply, cwd=EXAMPLE))
        cluster.start_worker("worker", "shop:app", cwd=EXAMPLE, RAFTQ_TOKEN=worker, GATEWAY_URL=url)
        until(lambda: is_listening(port), "the web server")

        def order(customer, prices):
            job = request(f"http://127.0.0.1:{port}/customers/{customer}/orders", prices)
            status = f"http://127.0.0.1:{port}/orders/{job['id']}"
            until(lambda: request(status)["status"] != "pending", "the order")
            return request(status)

        self.assertEqual(order("ada", [3, 1, 2])["invoice"], "ada paid 6 cents (R3, R1, R2)")
        self.assertEqual(
            order("broke", [5]), {"status": "failed", "error": "shop.CardDeclined: broke"}
        )
        with self.assertRaises(HTTPError) as caught:
            request(f"http://127.0.0.1:{port}/orders/{'1' * 32}")
        with caught.exception as response:
            self.assertEqual(response.code, 404)
        cluster.cli("wait", cluster.cli("cron", "trigger", "settle").strip())
        self.assertEqual(gateway.requests, {"ada": 4, "broke": 1, "/settlements": 1})

        jobs = cluster.query("list", "--queue", "payments", "--group", "ada")
        runs = sorted((job["started_ms"], job["finished_ms"]) for job in jobs)
        self.assertEqual(len(runs), 3)
        for (_, finished), (started, _) in zip(runs, runs[1:]):
            self.assertLessEqual(finished, started)
