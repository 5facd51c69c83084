"""The tasks `steps` and `waits` of the scenarios, in a worker that uses only the HTTP API."""

import contextlib
import json
import os
import sys
import threading
import time
from http.client import HTTPConnection, HTTPException
from itertools import cycle
from pathlib import Path
from signal import SIGTERM, signal
from typing import Any

SLOTS = int(sys.argv[2]) if sys.argv[1:2] == ["--slots"] else 8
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
            if response.status < 300:
                return json.load(response)
            if response.status < 429:
                raise Rejected(response.read())
        time.sleep(0.05)


def record(task, event):
    with open(f"{task['name']}.events", "a") as file:
        file.write(f"{event}\n")


def steps(task, path, fence, saved, _failed):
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


def count(task: dict[str, Any], event: str) -> int:
    return Path(f"{task['name']}.events").read_text().split().count(event)


def run_slow_step(task: dict[str, Any], verb: str) -> dict[str, Any] | None:
    """Returns the report of a failure."""
    hold(task)
    if verb == "ask":
        record(task, "run:slow")
        if count(task, "run:slow") == 1:
            return {"error": "declined", "step_failed": True}
    elif os.path.exists(f"{task['name']}.fail"):
        return {"error": "slow failed", "final": True}
    return None


def child_job(argument: dict[str, Any], options: list[dict[str, Any]]) -> dict[str, Any]:
    job = {name.replace("_", "-"): value for option in options for name, value in option.items()}
    job |= {name: f"{job[name]}ms" for name in ("ttl", "lease", "kill-after") if name in job}
    job |= {"after": [job["after"]]} if "after" in job else {}
    return {"queue": "tasks", "meta": {"task": "waits"}, "payload": json.dumps(argument), **job}


def call_child(task: dict[str, Any], path: str, fence: str, name: str) -> dict:
    """Returns the state of the wait, with the `results` of its children once they have ended."""
    spec = json.loads(Path(f"{task['name']}.{name}.call").read_text())
    jobs = [child_job(**each) for each in spec["children"]]
    body = {"fence": fence, "name": name, "timeout_ms": task["ms"], "is_array": spec["is_list"]}
    response = call(f"{path}:call", body | {"jobs": jobs})
    results = [it for each in response.get("calls", []) for it in each["results"]]
    while response["wait"]["state"] == "received" and len(results) < len(jobs):
        page = call(f"{path}/calls?fence={fence}&name={name}&from={len(results)}")
        results += page["calls"][0]["results"]
    return response["wait"] | {"results": results}


def run_call(task: dict[str, Any], verb: str, state: dict, values: list[str]) -> dict | None:
    """Adds the call's values, or returns the report that ends the attempt."""
    status, results = state.get("child_status"), state["results"]
    if state["state"] == "open" and verb == "call-catch":
        hold(task)
        return {"output": '["caught"]'}
    if state["state"] == "open":
        return {"error": "waiting"}
    if "purged" in [status, *(it["status"] for it in results)]:
        return {"error": "the child was purged: use --restart", "final": True}
    if status == "completed" or (status and verb == "settle"):
        lists = [
            json.loads(it["stdout"]) if it["status"] == "completed" else [it["status"]]
            for it in results
        ]
        produced = sum(lists, [])
        values += [str(sum(map(len, produced)))] if verb == "measure" else produced
    elif verb == "rescue":
        error = f"child {state.get('child')} is {status}: {state.get('child_error')}"
        Path(f"{task['name']}.error").write_text(error)
        values.append("failed" if status else "timeout")
    else:
        return {"error": "the call has no result", "final": True}  # The cluster adds the cause.
    return None


def call_if_supported(path: str, body: dict[str, Any]) -> None:
    with contextlib.suppress(Rejected):  # The cluster is below level 14.
        call(path, body)


def run_actions(task, path, fence, saved, failed):
    values, unsaved, deployed = [], None, Path(f"{task['name']}.actions")
    actions = deployed.read_text().split() if deployed.exists() else task["actions"]
    for verb, name in (action.split(":") for action in actions):
        if unsaved and verb not in ("hold", "fail", "trip", "say", "big"):
            failure = {"fence": fence, "name": unsaved, "next": name, "error": "declined"}
            call_if_supported(f"{path}:save-failure", failure)
            unsaved = None
        if verb in ("step", "work") and name not in saved:
            record(task, f"run:{name}")
            if verb == "work":
                hold(task)
            call(f"{path}:save-step", {"fence": fence, "name": name, "value": "null"})
        elif verb == "try" and name not in failed:
            record(task, f"run:{name}")
            if count(task, f"run:{name}") > 1 and not name.startswith("down"):
                return {"output": json.dumps([name])}
            unsaved = name
        elif verb in ("hold", "ignore"):
            hold(task)
        elif verb == "fail" and not os.path.exists(f"{task['name']}.release"):
            return {"error": "not released"}
        elif verb in ("bill", "deny") and name not in saved:
            if verb == "deny":
                call_if_supported(f"{path}:go-on", {"fence": fence, "name": name})
            record(task, f"run:{name}")
            if not os.path.exists(f"{task['name']}.release"):
                return {"error": "not released", "final" if verb == "deny" else "step_failed": True}
            call(f"{path}:save-step", {"fence": fence, "name": name, "value": "null"})
        elif verb == "trip" and count(task, "start") == int(name):
            return {"error": "tripped"}
        elif verb in ("say", "big"):
            values.append(name if verb == "say" else "x" * int(name))
        elif verb in ("call", "call-catch", "rescue", "settle", "measure"):
            if report := run_call(task, verb, call_child(task, path, fence, name), values):
                return report
        elif verb in ("sleep", "wait", "need", "catch", "round", "peek", "beside", "ask"):
            is_sleep = verb == "sleep" or (verb, name) == ("ask", "nap")
            wait = {"name": name, "timeout_ms": task["ms"], "sleep": is_sleep}
            if verb in ("round", "peek"):
                wait |= {"signal": "message", "timeout_ms": task["ms"] if verb == "round" else 0}
            state = call(f"{path}:wait-for", {"fence": fence, **wait})
            if verb in ("beside", "ask") and "slow" not in saved:
                if report := run_slow_step(task, verb):
                    return report
                call(f"{path}:save-step", {"fence": fence, "name": "slow", "value": "null"})
            if state["state"] == "open" and verb == "catch":
                hold(task)
                return {"output": '["caught"]'}  # The cluster must discard this success.
            if state["state"] == "open":
                return {"error": "waiting", "output": "started"}
            if state["state"] == "timed_out" and verb in ("need", "catch", "beside", "ask"):
                return {"error": f"no signal {name}", "final": True}
            if not is_sleep:
                values.append(json.loads(state.get("value", '"timeout"')))
    return {"output": json.dumps(values)}


def waits(task, *attempt):
    with open(f"{task['name']}.ids", "a") as file:
        file.write(attempt[0].removeprefix("jobs/") + "\n")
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
        saved, failed = {}, set()
        if job.get("has_checkpoints"):
            listing = call(f"{path}/checkpoints?fence={fence}")
            saved = {each["name"]: each["value"] for each in listing["checkpoints"]}
            failed = {each["name"] for each in listing.get("failures", [])}
        outcome = (waits if "actions" in task else steps)(task, path, fence, saved, failed)
        if job.get("is_child") and "error" not in outcome:
            outcome["undisturbed"] = True  # No handler here learns of a cancel.
        call(f"{WORKER}:report", {"jobs": [{"id": job["id"], "fence": fence, **outcome}]})


def leave(*_: object) -> None:
    """Ends a deploy whose grace period is zero."""
    with contextlib.suppress(Rejected):
        call(f"{WORKER}:release", {"incarnation": poll["incarnation"], "leaving": True})
    os._exit(0)


while True:
    registered = call(f"{WORKER}:register", {"queues": ["tasks"], "slots": SLOTS})
    poll = {"incarnation": registered["incarnation"], "after": 0, "max": SLOTS, "wait": "1s"}
    signal(SIGTERM, leave)
    with contextlib.suppress(Rejected):  # The worker was lost, and must register again.
        while True:
            for job in call(f"{WORKER}:reserve", poll)["jobs"]:
                poll["after"] = job["fence"]
                threading.Thread(target=run, args=[job], daemon=True).start()
