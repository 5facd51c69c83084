"""The tasks `steps` and `waits` of the scenarios, in a worker that uses only the HTTP API."""

import contextlib
import json
import os
import threading
import time
from http.client import HTTPConnection, HTTPException
from itertools import cycle
from pathlib import Path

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


def record(task, event):
    with open(f"{task['name']}.events", "a") as file:
        file.write(f"{event}\n")


def steps(task, path, fence, saved):
    for name in map(str, range(task["count"])):
        if name not in saved:
            record(task, f"run:{name}:{fence}")
            time.sleep(task["pause_ms"] / 1000)
            saved[name] = json.dumps(f"{name}:{fence}")
            call(f"{path}:save-step", {"fence": fence, "name": name, "value": saved[name]})
    return {"output": f"[{','.join(saved.values())}]"}


def hold(task):
    record(task, "hold")
    while not os.path.exists(f"{task['name']}.release"):
        time.sleep(0.02)


def run_actions(task, path, fence, saved):
    values, deployed = [], Path(f"{task['name']}.actions")
    actions = deployed.read_text().split() if deployed.exists() else task["actions"]
    for verb, name in (action.split(":") for action in actions):
        if verb == "step" and name not in saved:
            record(task, f"run:{name}")
            call(f"{path}:save-step", {"fence": fence, "name": name, "value": "null"})
        elif verb == "try":
            is_repeated = f"run:{name}" in Path(f"{task['name']}.events").read_text().split()
            record(task, f"run:{name}")
            if is_repeated and not name.startswith("down"):
                return {"output": json.dumps([name])}
        elif verb == "hold":
            hold(task)
        elif verb == "fail" and not os.path.exists(f"{task['name']}.release"):
            return {"error": "not released"}
        elif verb in ("sleep", "wait", "need", "catch", "round", "peek"):
            wait = {"name": name, "timeout_ms": task["ms"], "sleep": verb == "sleep"}
            if verb in ("round", "peek"):
                wait |= {"signal": "message", "timeout_ms": task["ms"] if verb == "round" else 0}
            signal = call(f"{path}:wait-for", {"fence": fence, **wait})
            if signal["state"] == "open" and verb == "catch":
                hold(task)
                return {"output": '["caught"]'}  # The cluster must discard this success.
            if signal["state"] == "open":
                return {"error": "waiting", "output": "started"}
            if signal["state"] == "timed_out" and verb in ("need", "catch"):
                return {"error": f"no signal {name}", "final": True}
            if verb != "sleep":
                values.append(json.loads(signal.get("value", '"timeout"')))
    return {"output": json.dumps(values)}


def waits(task, *attempt):
    record(task, "start")
    try:
        return run_actions(task, *attempt)
    except Rejected as error:
        return {"error": str(error), "final": True}
    finally:
        record(task, "finally")


def run(job):
    path, fence, task = f"jobs/{job['id']}", job["fence"], json.loads(job["payload"])
    with contextlib.suppress(Rejected):
        saved = {}
        if job.get("has_checkpoints"):
            checkpoints = call(f"{path}/checkpoints?fence={fence}")["checkpoints"]
            saved = {each["name"]: each["value"] for each in checkpoints}
        outcome = (waits if "actions" in task else steps)(task, path, fence, saved)
        call(f"{WORKER}:report", {"jobs": [{"id": job["id"], "fence": fence, **outcome}]})


while True:
    registered = call(f"{WORKER}:register", {"queues": ["tasks"], "slots": SLOTS})
    poll = {"incarnation": registered["incarnation"], "after": 0, "max": SLOTS, "wait": "1s"}
    with contextlib.suppress(Rejected):  # The worker was lost, and must register again.
        while True:
            for job in call(f"{WORKER}:reserve", poll)["jobs"]:
                poll["after"] = job["fence"]
                threading.Thread(target=run, args=[job], daemon=True).start()
