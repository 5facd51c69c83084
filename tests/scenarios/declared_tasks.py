"""The application of `declarations.py`, in Python."""

import json
import os
import time

import raftq

RELEASE = json.loads(os.environ["SCENARIO_RELEASE"])
app = raftq.App(name=RELEASE["name"], queue="mail")


def record(*words: object) -> None:
    with open("ledger.events", "a") as file:
        file.write(" ".join(map(str, words)) + "\n")


@app.task(queue="mail", **RELEASE["rules"])
def send(limit: int) -> str:
    record("start", RELEASE["version"], limit)
    time.sleep(0.2)
    record("end", RELEASE["version"], limit)
    return str(RELEASE["version"])


for name in RELEASE["crons"]:
    app.cron("0 6 29 2 *", name=name)(lambda: None)
