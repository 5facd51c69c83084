#!/usr/bin/env python3
"""Compares raftq with Redis for every set-up of an exchange, a queue and a consumer.

raftq must deliver Redis's messages, or log a warning. It needs redis-server and
.ci/celery-requirements.txt.
"""

from __future__ import annotations

import argparse
import logging
import logging.handlers
import multiprocessing
import sys
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial

import kombu
from servers import ROOT, TRANSPORT, Servers

from cluster import end_on_signals  # isort: skip

sys.path[:0] = [str(ROOT / "clients/python"), str(ROOT / "clients/python/tests/celery_tests")]

from celery_exchanges import CASES, Case, run  # noqa: E402

THREADS = 12


def run_on_redis(port: int, case: Case) -> list[int]:
    connect = partial(kombu.Connection, f"redis://127.0.0.1:{port}")
    return run(case, connect, connect, len(case.on_redis()))[1]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the raftq binary")
    args = parser.parse_args()
    end_on_signals()
    warnings = logging.handlers.BufferingHandler(sys.maxsize)
    logging.getLogger("raftq").addHandler(warnings)
    with Servers(args.program, 1) as servers, ThreadPoolExecutor(THREADS) as pool:
        # kombu's Redis channels share a dictionary, without a lock.
        with ProcessPoolExecutor(THREADS, multiprocessing.get_context("spawn")) as processes:
            port = servers.start_redis()
            on_redis = dict(zip(CASES, processes.map(partial(run_on_redis, port), CASES)))
        connect = partial(kombu.Connection, servers.url, transport=TRANSPORT, connect_timeout=60)

        def problems(case: Case) -> Iterator[str]:
            if on_redis[case] != case.on_redis():
                yield f"Redis delivers {on_redis[case]}"
            queue, seen = run(case, connect, connect, len(case.on_raftq()))
            is_warned = any(queue in it.getMessage() for it in list(warnings.buffer))
            if seen != case.on_raftq() or case.is_lost() and not is_warned:
                yield f"raftq delivers {seen}"

        found = list(pool.map(lambda case: [f"{case}: {it}" for it in problems(case)], CASES))
    for lines in filter(None, found):
        print(*lines, sep="\n")
    lost, failed = sum(map(Case.is_lost, CASES)), sum(map(bool, found))
    print(f"{len(CASES)} set-ups: {failed} failed, {lost} only warn")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
