"""Checks of raftq.Client against the cluster in RAFTQ_ADDRS: client_checks.py CHECK [ARGUMENT]."""

import contextlib
import itertools
import multiprocessing
import os
import pickle
import random
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

sys.path.append(str(Path(__file__).resolve().parents[2] / "support"))

import cluster
import raftq

ADDRS = os.environ["RAFTQ_ADDRS"]
PATIENCE = 20
FORK = multiprocessing.get_context("fork")

until = partial(cluster.until, seconds=PATIENCE)


def socket_count():
    count = 0
    for fd in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            count += int(fd) > 2 and os.readlink(f"/proc/self/fd/{fd}").startswith("socket:")
    return count


def round_trip(client):
    """Makes two requests, and checks that each gets its own response."""
    job_id, payload = raftq.new_job_id(), os.urandom(16)
    assert client.submit(payload=payload, queue="idle", job_id=job_id) == job_id
    job = client.get(job_id)
    assert (job["id"], job["body"]["payload"]) == (job_id, payload), job


def join(child):
    child.join(PATIENCE)
    child.kill()
    assert child.exitcode == 0, f"the child hung or failed: {child}"


def leader_kill(leader_pid):
    """16 threads and 4 forked processes share a client while the leader is killed."""
    trips = int(os.environ.get("RAFTQ_TEST_PYTHON_REQUESTS", "1200")) // (2 * 20)
    client = raftq.Client(ADDRS)
    started, halfway = threading.Barrier(17), FORK.Barrier(20)
    matched = FORK.Array("i", 20, lock=False)

    def run(index):
        for trip in range(trips):
            round_trip(client)
            matched[index] += 2
            if trip == 0 and index < 16:
                started.wait(PATIENCE)
            if trip == trips // 2:
                halfway.wait(PATIENCE * 10)
            if trip == trips // 2 + 1 and index == 0:  # the others are in mid-request
                os.kill(int(leader_pid), signal.SIGKILL)

    with ThreadPoolExecutor(16) as executor:
        threads = [executor.submit(run, index) for index in range(16)]
        started.wait(PATIENCE)

        def run_child(index):
            run(index)
            os._exit(0)  # the exit handlers would join the parent's executor

        children = [FORK.Process(target=run_child, args=(n,), daemon=True) for n in range(16, 20)]
        for child in children:
            child.start()
        for thread in threads:
            thread.result()
    for child in children:
        join(child)
    assert socket_count() <= 16 * 3
    assert len(client.list(queue="idle", limit=sys.maxsize)) == 20 * trips
    assert sum(matched) == 40 * trips
    print(f"{sum(matched)} requests matched")


def fork_while_busy():
    """Children are forked while other threads connect, and while every connection is in use."""
    client, is_over = raftq.Client(ADDRS, max_connections=2), threading.Event()

    def reconnect():
        while not is_over.is_set():
            client.status()
            client.close()

    def child():
        round_trip(client)
        os._exit(0)

    with ThreadPoolExecutor(4) as executor:
        threads = [executor.submit(reconnect) for _ in range(4)]
        try:
            for _ in range(int(os.environ.get("RAFTQ_TEST_PYTHON_FORKS", "20"))):
                process = FORK.Process(target=child)
                process.start()
                join(process)
        finally:
            is_over.set()
    for thread in threads:
        thread.result()
    round_trip(client)
    round_trip(pickle.loads(pickle.dumps(client)))


def long_polls():
    """More threads wait than there are connections, and nobody is starved."""
    client = raftq.Client(ADDRS, timeout=5, max_connections=4)
    ids = [client.submit(payload=b"", queue="idle") for _ in range(12)]
    printed = client.submit(["echo", "hello"])
    outputs = [client.output(printed) for _ in range(8)]
    assert [next(output) for output in outputs] == [b"hello\n"] * 8  # they stay suspended

    asked, request = set(), raftq.Connection.request

    def note(connection, kind, body, deadline):
        asked.update(body["ids"] if kind == raftq.WAIT_JOBS else ())
        return request(connection, kind, body, deadline)

    with mock.patch.object(raftq.Connection, "request", note), ThreadPoolExecutor(12) as executor:
        waits = [executor.submit(client.wait, [job_id], PATIENCE) for job_id in ids]
        until("all threads wait", lambda: len(asked) == 12)
        # The last ones are polling. Each must finish long before a long poll of 10 s does.
        for job_id, wait in reversed(list(zip(ids, waits))):
            round_trip(client)
            assert socket_count() <= 4
            client.cancel([job_id])
            assert wait.result(5)[job_id]["status"] == "cancelled"
    client.close()
    assert socket_count() == 0


def exhausted_pool():
    """A request that gets no connection fails at its timeout, and `close` spares one in use."""
    client = raftq.Client(ADDRS, max_connections=1)
    entered, proceed, request = threading.Event(), threading.Event(), raftq.Connection.request

    def stall(*arguments):
        entered.set()
        proceed.wait(PATIENCE)
        return request(*arguments)

    with mock.patch.object(raftq.Connection, "request", stall), ThreadPoolExecutor(1) as executor:
        stalled = executor.submit(client.status)
        assert entered.wait(PATIENCE)
        try:
            client.call(raftq.CANCEL_JOBS, {"ids": []}, timeout=0.1)
            raise AssertionError("a second connection was opened")
        except raftq.RaftqError as error:
            assert (error.name, error.unknown) == ("RESOURCE_EXHAUSTED", False), error
        client.close()
        proceed.set()
        assert stalled.result()["leader"]
    assert socket_count() == 0


def interrupts():
    """KeyboardInterrupt neither leaves half a response behind nor uses up the pool."""
    client = raftq.Client(ADDRS, timeout=5, max_connections=1)
    job_id = client.submit(payload=b"interrupted", queue="idle")
    read, calls = raftq.Connection._read, itertools.count()

    def read_header_only(*arguments):
        if next(calls) == 1:
            raise KeyboardInterrupt
        return read(*arguments)

    with mock.patch.object(raftq.Connection, "_read", read_header_only):
        with contextlib.suppress(KeyboardInterrupt):
            client.get(job_id)
    assert socket_count() == 0, "the connection has half a response, and is still open"

    signal.signal(signal.SIGALRM, signal.default_int_handler)
    for _ in range(200):
        try:
            signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, 5e-4))
            for _ in range(1000):  # Python discards an exception that is raised in a finalizer
                assert client.get(job_id)["id"] == job_id
        except KeyboardInterrupt:
            pass
        assert "leader" in client.status()


def closed_by_node(node_pid):
    """A change is not written to a connection that its node has closed, so it fails definitely."""
    client = raftq.Client(ADDRS)
    job_id = client.submit(payload=b"", queue="idle")
    with mock.patch.object(raftq, "Connection", side_effect=ConnectionRefusedError):
        os.kill(int(node_pid), signal.SIGKILL)

        def is_closed():
            with open("/proc/net/tcp") as table:
                port = f":{int(ADDRS.rpartition(':')[2]):04X}"
                return not any(row[2].endswith(port) and row[3] == "01"
                               for row in map(str.split, table))

        until("the connection is closed", is_closed)
        try:
            client.call(raftq.RETRY_JOBS, {"ids": [job_id]}, timeout=0.2)
            raise AssertionError("a dead node responded")
        except raftq.RaftqError as error:
            assert (error.name, error.unknown) == ("UNAVAILABLE", False), error


def purged_results():
    """`wait` returns a job that finished early and was purged, wherever it is in the list."""
    client = raftq.Client(ADDRS)
    client.change_queue("brief", {"retain": {"age_ms": 1}})
    jobs = client.submit_batch([{"payload": b"", "queue": "idle"}] * raftq.WAIT_JOBS_MAX)
    slow = [job["id"] for job in jobs]
    first, last = (client.submit(payload=b"", queue="brief") for _ in range(2))
    ids = [first, *slow, last]
    assert all(job["status"] == "pending" for job in client.wait(ids, 0).values())

    def is_purged():
        client.change_queue("clock", "resume")  # a log entry advances the cluster's clock
        return not client.list(queue="brief")

    with ThreadPoolExecutor(1) as executor:
        waiting = executor.submit(raftq.Client(ADDRS).wait, ids, PATIENCE)
        client.cancel([first, last])
        until("the early jobs are purged", is_purged, pause=0.2)
        client.cancel(slow)
        results = waiting.result()
    assert list(results) == ids
    assert all(isinstance(job, dict) and job["status"] == "cancelled" for job in results.values())

    class FailsLater(raftq.Client):
        calls = itertools.count()

        def call(self, *arguments):
            if next(self.calls) == 1:
                raise raftq.RaftqError("no leader")
            return super().call(*arguments)

    try:
        FailsLater(ADDRS).wait([*slow, last])
        raise AssertionError("the failure was hidden")
    except raftq.RaftqError as error:
        assert error.results[slow[0]]["status"] == "cancelled"


def ignored_input():
    """Input that a node would ignore, or that would be misread, is an error."""
    client = raftq.Client(ADDRS)
    job_id = client.submit(payload=b"text", queue="idle", tags=["gpu"])
    listed = client.list(tag="gpu", text="text", since_ms=1, until_ms=2**42, newest=True,
                         id_part=job_id.hex()[:8], previews=True, consistency="linearizable")
    assert [job["id"] for job in listed] == [job_id]
    for text, action in [
        ("unknown filter queu", lambda: client.list(queu="nothing")),
        ("unknown filter btach", lambda: client.list(btach=job_id)),
        ("key of retain age", lambda: client.change_queue("q", {"retain": {"count": 1, "age": 1}})),
        ("key of rate burst",
         lambda: client.change_queue("q", {"rate": {"count": 1, "per_ms": 1, "burst": 9}})),
        ("id is empty", lambda: client.submit(payload=b"", job_id=b"")),
        ("id is empty", lambda: client.submit_batch([{"payload": b"", "job_id": b""}])),
        ("tags=['gpu']", lambda: raftq.Worker(ADDRS, tags="gpu")),
        ("max_connections", lambda: raftq.Client(ADDRS, max_connections=0)),
        ("stuck_timeout", lambda: raftq.Worker(ADDRS, stuck_timeout=0)),
    ]:
        try:
            action()
            raise AssertionError(f"accepted: {text}")
        except ValueError as error:
            assert text in str(error), error


def batch_order():
    """No job of a batch overtakes an earlier job of its group that has to be submitted again."""
    class FailsOnce(raftq.Client):
        def call(self, *arguments):
            if failures:
                raise failures.pop()
            return super().call(*arguments)

    size = raftq.BATCH_JOBS_MAX
    for queue, failure, name in [
        ("full", raftq.Refused("full", raftq.RESOURCE_EXHAUSTED, "RESOURCE_EXHAUSTED"),
         "RESOURCE_EXHAUSTED"),
        ("lost", raftq.OutcomeUnknown("no response", unknown=True), "UNAVAILABLE"),
    ]:
        failures = [failure]
        job = {"payload": b"", "queue": queue, "group": "a"}
        others = [{**job, "group": "b"}, {**job, "queue": "other"},
                  {"payload": b"", "queue": queue}]
        with FailsOnce(ADDRS) as client:
            results = client.submit_batch([job] * (2 * size + 1) + others + [job])
            assert results[:size] == [failure] * size
            for error in results[size:-4] + results[-1:]:
                assert (error.name, error.unknown, error.is_final()) == (name, False, False), error
            assert [result["created"] for result in results[-4:-1]] == [True] * 3
            assert len(client.list(queue=queue)) == 2


def ignore_after():
    """A retry waits for a cancelled prerequisite unless it is told not to."""
    with raftq.Client(ADDRS) as client:
        first = client.submit(payload=b"", queue="nobody")
        second = client.submit(command=["true"], after=[first])
        client.cancel([first])
        assert client.wait([second], PATIENCE)[second]["status"] == "failed"
        assert client.retry([second]) == {second: {}}
        assert client.get(second)["status"] == "pending"
        assert client.retry([second], ignore_after=True) == {second: {}}
        assert client.wait([second], PATIENCE)[second]["status"] == "completed"


def costly_retry():
    """A few jobs are retried although their searches for cycles do not fit in one log entry."""
    with raftq.Client(ADDRS) as client:
        job = {"payload": b"", "queue": "nobody"}
        first = client.submit(**job)
        batches = [client.submit(**job, hold=True) for _ in range(4)]
        members = [client.submit(**job, batch=batch, after=[first]) for batch in batches]
        client.submit_batch([{**job, "after": batches}] * 3000)
        client.cancel(members)
        assert client.retry(members) == {member: {} for member in members}
        assert all(client.get(member)["status"] == "pending" for member in members)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
