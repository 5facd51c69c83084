#!/usr/bin/env python3
"""Compares raftq with Redis for every set-up of an exchange, a queue and a consumer.

raftq must deliver Redis's messages, or log a warning. What worked in 0.5.0 must also work if only
the publisher or only the consumer has that release. It needs redis-server and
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

from celery_exchanges import CASES, Case, import_released, run, unpack_released  # noqa: E402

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
        released = import_released(unpack_released(servers.folder))
        new, old = (
            partial(kombu.Connection, servers.url, transport=it, connect_timeout=60)
            for it in (TRANSPORT, released)
        )

        def problems(case: Case) -> Iterator[str]:
            expected = case.on_redis()
            if on_redis[case] != expected:
                yield f"Redis delivers {on_redis[case]}"
            queue, seen = run(case, new, new, len(case.on_raftq()))
            is_warned = any(queue in it.getMessage() for it in list(warnings.buffer))
            if not case.allows(seen) or case.is_lost() and not is_warned:
                yield f"raftq delivers {seen}"
            if not case.works_in_0_5_0():
                if not case.is_lost() and run(case, old, old, 0)[1] == expected:
                    yield "it worked in 0.5.0: correct `works_in_0_5_0`"
                return
            for side, pair in (("publisher", (old, new)), ("consumer", (new, old))):
                _, seen = run(case, pair[0], pair[1], len(expected))
                if not case.allows(seen, is_old_consumer=pair[1] is old):
                    yield f"raftq delivers {seen} with a {side} of 0.5.0"

        found = list(pool.map(lambda case: [f"{case}: {it}" for it in problems(case)], CASES))
    for lines in filter(None, found):
        print(*lines, sep="\n")
    lost, before = sum(map(Case.is_lost, CASES)), sum(map(Case.works_in_0_5_0, CASES))
    failed = sum(map(bool, found))
    print(f"{len(CASES)} set-ups: {failed} failed, {lost} only warn, {before} worked in 0.5.0")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
