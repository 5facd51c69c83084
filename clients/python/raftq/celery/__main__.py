"""`python -m raftq.celery apply URL` sets the retention rules of the transport's own queues."""

from __future__ import annotations

import argparse
import sys

from .._core import RaftqError
from ._broadcasts import RETENTION
from ._cluster import Cluster, Settings


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m raftq.celery",
        description="Limits how many of Celery's events and broadcasts the cluster keeps. "
        "It needs an admin token.",
    )
    parser.add_argument("command", choices=["apply"])
    parser.add_argument("url", metavar="URL", help="the application's broker_url")
    try:
        cluster = Cluster(Settings.parse(parser.parse_args().url.split(";"), {}))
    except ValueError as error:
        parser.error(str(error))
    try:
        for queue, rule in RETENTION.items():
            cluster.client.change_queue(queue, {"retain": rule})
            print(f"queue {queue} keeps {rule['count']} finished jobs")
    except RaftqError as error:
        print(f"cannot apply the rules: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
