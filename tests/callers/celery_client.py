"""The Celery client of `scripts/faults/links_clients.py`, which has its usage.

Celery's results do not pass through its broker, so `fetch` sends a large argument instead.
"""

import os
import sys
import time
import uuid
from pathlib import Path

from alarm import call_repeatedly
from celery import Celery

NODES = ";raftq://".join(os.environ["RAFTQ_ADDRS"].split(","))

app = Celery("links", broker=f"raftq://:{os.environ['SUBMITTER_TOKEN']}@{NODES}")
app.conf.broker_transport = "raftq.celery:Transport"


def wait_for(path: str) -> None:
    while not Path(path).exists():
        time.sleep(0.1)


def measure(text: str, name: str) -> None:
    Path(f"{name}-{len(text)}").touch()


hold = app.task(name="hold")(wait_for)
send = app.task(name="send")(measure)


def main(mode: str, argument: str) -> None:
    if mode == "hold":
        hold.delay(argument)
    elif mode == "fetch":
        name = uuid.uuid4().hex
        send.delay("x" * int(argument), name)
        wait_for(f"{name}-{argument}")
    else:
        call_repeatedly(lambda: send.delay("", "repeated"))


if __name__ == "__main__":
    main(*sys.argv[1:])
