"""The task `steps` of the scenarios, in a worker that uses only the HTTP API."""

import contextlib
import json
import os
import threading
import time
from http.client import HTTPConnection, HTTPException
from itertools import cycle

SLOTS = 8
HEADERS = {"Content-Type": "application/json"}
WORKER = f"workers/http-{os.getpid()}"


class Rejected(Exception):
    pass


def call(path, body=None):
    """Repeats a request on every node until one decides it."""
    for address in cycle(os.environ["RAFTQ_ADDRS"].split(",")):
        connection = HTTPConnection(address, timeout=3)
        with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
            method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
            connection.request(method, f"/api/v1/{path}", text, HEADERS)
            response = connection.getresponse()
            if response.status == 200:
                return json.load(response)
            if response.status < 429:
                raise Rejected(response.read())
        time.sleep(0.05)


def run(job):
    path, fence, task = f"jobs/{job['id']}", job["fence"], json.loads(job["payload"])
    with contextlib.suppress(Rejected):
        saved = {}
        if job.get("has_checkpoints"):
            checkpoints = call(f"{path}/checkpoints?fence={fence}")["checkpoints"]
            saved = {each["name"]: each["value"] for each in checkpoints}
        for name in map(str, range(task["count"])):
            if name not in saved:
                with open(f"{task['name']}.events", "a") as file:
                    file.write(f"run:{name}:{fence}\n")
                time.sleep(task["pause_ms"] / 1000)
                saved[name] = json.dumps(f"{name}:{fence}")
                call(f"{path}:save-step", {"fence": fence, "name": name, "value": saved[name]})
        result = {"id": job["id"], "fence": fence, "output": f"[{','.join(saved.values())}]"}
        call(f"{WORKER}:report", {"jobs": [result]})


while True:
    registered = call(f"{WORKER}:register", {"queues": ["tasks"], "slots": SLOTS})
    poll = {"incarnation": registered["incarnation"], "after": 0, "max": SLOTS, "wait": "1s"}
    with contextlib.suppress(Rejected):  # The worker was lost, and must register again.
        while True:
            for job in call(f"{WORKER}:reserve", poll)["jobs"]:
                poll["after"] = job["fence"]
                threading.Thread(target=run, args=[job], daemon=True).start()
