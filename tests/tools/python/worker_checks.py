"""Checks of raftq.Worker against the cluster in RAFTQ_ADDRS: worker_checks.py CHECK [ARG]."""

import contextvars
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import raftq
from client_checks import ADDRS, FORK, PATIENCE, join, round_trip, until

client = raftq.Client(ADDRS)


def finish(queue, payloads=(b"",), **options):
    ids = [client.submit(payload=payload, queue=queue, **options) for payload in payloads]
    return list(client.wait(ids, PATIENCE).values())


def run_beside(worker, check):
    """Runs the worker in the main thread, where it handles signals, until the check returns."""
    with ThreadPoolExecutor(1) as executor:
        result = executor.submit(check)
        result.add_done_callback(lambda _: worker.stop())
        worker.run()
    result.result()


def child_processes():
    """Handlers use multiprocessing, fork, and the program's client."""
    worker = raftq.Worker(ADDRS, slots=2, grace=0)

    @worker.task("terminate")
    def terminate(job):
        child = FORK.Process(target=time.sleep, args=(PATIENCE,))
        child.start()
        child.terminate()  # it may not have run a single instruction yet
        child.join()
        return str(child.exitcode)

    @worker.task("pool")
    def pool(job):
        with FORK.Pool(2) as processes:
            processes.apply_async(time.sleep, (PATIENCE,))
            return str(sum(processes.map(abs, range(100))))

    @worker.task("fork")
    def fork(job):
        child = os.fork()
        round_trip(client)
        if child == 0:
            sys.exit(7)
        return str(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

    def check():
        for queue, count, output in [("terminate", 8, b"-15"), ("pool", 1, b"4950"),
                                     ("fork", 4, b"7")]:
            jobs = finish(queue, [b""] * count, timeout_ms=PATIENCE * 500)
            assert [job["output"] for job in jobs] == [output] * count, jobs

    run_beside(worker, check)


def forked_workers():
    """Copies of a worker that was created before the fork are separate workers."""
    worker = raftq.Worker(ADDRS)
    worker.task("mail")(lambda job: None)
    children = [FORK.Process(target=worker.run, daemon=True) for _ in range(2)]
    for child in children:
        child.start()
    until("both are registered", lambda: len(client.workers()) == 2)
    for child in children:
        child.terminate()
    for child in children:
        join(child)


def doubled_sigterm():
    """Two SIGTERMs in quick succession, as GNU timeout sends them, are one graceful stop."""
    worker = raftq.Worker(ADDRS)

    def send_twice(*_arguments):
        # Pending signals would merge. In the main thread, each is handled before the call returns.
        # The clock stands still, because this thread may be preempted between the two.
        with mock.patch.object(time, "monotonic", return_value=time.monotonic()):
            signal.raise_signal(signal.SIGTERM)
            signal.raise_signal(signal.SIGTERM)

    signal.signal(signal.SIGUSR1, send_twice)

    @worker.task("mail")
    def mail(job):
        os.kill(os.getpid(), signal.SIGUSR1)
        time.sleep(0.5)  # the work, which a second stop would abandon

    job_id = client.submit(payload=b"", queue="mail")
    worker.run()
    assert (client.get(job_id)["status"], worker.abandoned) == ("completed", 0)


def withdrawn_job():
    """A cancelled job is reported once its handler has returned, and not before."""
    worker = raftq.Worker(ADDRS)
    started, cancelled, may_return = threading.Event(), threading.Event(), threading.Event()
    reports, request = [], raftq.Connection.request

    def note(connection, kind, body, deadline):
        response = request(connection, kind, body, deadline)
        reports.extend(body.get("updates", ()))
        return response

    @worker.task("slow")
    def slow(job):
        started.set()
        until("the job is cancelled", job.cancelled)
        cancelled.set()
        may_return.wait(PATIENCE)
        return "half a result"

    worker.task("quick")(lambda job: None)

    def check():
        job_id = client.submit(payload=b"", queue="slow")

        def own_reports():
            return [(it["completed"], it["output"]) for it in reports if it["job"] == job_id]

        assert started.wait(PATIENCE)
        client.cancel([job_id])
        assert cancelled.wait(PATIENCE)
        finish("quick")  # reports are sent in order
        assert own_reports() == []
        may_return.set()
        until("it is reported", own_reports)
        assert own_reports() == [(False, b"")]
        assert client.get(job_id)["status"] == "cancelled"

    with mock.patch.object(raftq.Connection, "request", note):
        run_beside(worker, check)
    assert (worker.finished, worker.abandoned) == (1, 1)


def timed_out_handler():
    """A handler that runs past its timeout keeps its place in the queue's limit."""
    worker, events = raftq.Worker(ADDRS, slots=2), []

    @worker.task("limited")
    def handle(job):
        events.append(b"start " + job.payload)
        if job.payload == b"first":
            until("the timeout", job.cancelled)
            time.sleep(0.5)  # time for the second job to start by mistake
        events.append(b"end " + job.payload)

    client.change_queue("limited", {"limit": 1})
    first = client.submit(payload=b"first", queue="limited", timeout_ms=50, kill_after_ms=60_000)
    run_beside(worker, lambda: finish("limited", [b"second"]))
    assert events == [b"start first", b"end first", b"start second", b"end second"], events
    assert client.get(first)["error"] == "timed out after 0.05 s"


def job_behind_a_stuck_handler():
    """A job that waits behind a stuck handler is given back, and can be cancelled."""
    worker = raftq.Worker(ADDRS, slots=1)
    release, started = threading.Event(), []

    @worker.task("behind")
    def handle(job):
        started.append(job.payload)
        release.wait(PATIENCE)

    # The leader does not hear that the worker is blocked, so it assigns the second job.
    show, second_was_assigned = raftq.Board.show, threading.Event()

    def hide_draining(board: raftq.Board, place: int, value: Any) -> None:
        if place == raftq.ORDERS and value and not second_was_assigned.is_set():
            value = {**value, "draining": False}
        show(board, place, value)

    client.submit(payload=b"first", queue="behind", timeout_ms=50, kill_after_ms=0)
    second = client.submit(payload=b"second", queue="behind")

    def check():
        until("the job is given back", lambda: client.get(second).get("past"))
        # The leader keeps assigning the job, and an assignment in transit would outlive the cancel.
        client.change_queue("behind", "pause")
        second_was_assigned.set()
        until("the job stays pending", lambda: client.get(second)["status"] == "pending")
        assert client.cancel([second]) == {second: {"status": "cancelled"}}
        release.set()
        client.change_queue("behind", "resume")
        assert finish("behind", [b"third"])[0]["status"] == "completed"

    with mock.patch.object(raftq.Board, "show", hide_draining):
        run_beside(worker, check)
    assert started == [b"first", b"third"], started


def reused_threads() -> None:
    """All slots run at once, with empty context variables, and never in a failed job's thread."""
    worker, together = raftq.Worker(ADDRS, slots=4), threading.Barrier(4)
    variable, local = contextvars.ContextVar("variable", default=False), threading.local()

    @worker.task("together")
    def handle(job: raftq.Job) -> str:
        inherited = variable.get() or getattr(local, "has_failed", False)
        variable.set(True)
        together.wait(PATIENCE)
        if job.payload == b"fail":
            local.has_failed = True
            raise ValueError("as requested")
        return str(inherited)

    def check() -> None:
        jobs = finish("together", [b"", b"", b"", b"fail"] * 4)
        assert [job["output"] for job in jobs] == [b"False", b"False", b"False", b""] * 4, jobs

    run_beside(worker, check)


def no_polling() -> None:
    """A worker starts, finishes its job and stops without waiting for its next regular turn."""
    worker = raftq.Worker(ADDRS)
    worker.task("last")(lambda job: worker.stop())
    client.submit(payload=b"", queue="last")
    with mock.patch.object(raftq, "TURN_SECONDS", 3600):
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        thread.join(PATIENCE)
    assert (thread.is_alive(), worker.finished) == (False, 1)


def frozen_leader(*node_pids: str) -> None:
    """A worker whose poll waits at a frozen leader gets jobs from the new leader."""
    worker = raftq.Worker(ADDRS)
    worker.task("mail")(lambda job: None)

    def check() -> None:
        finish("mail")
        status = client.status()
        others = [node["addr"] for node in status["nodes"] if node["id"] != status["leader"]]
        leader_pid = int(node_pids[status["leader"] - 1])
        os.kill(leader_pid, signal.SIGSTOP)
        followers = [raftq.Client(address) for address in others]
        until("there is a new leader", lambda: all(
            each.status(local=True).get("leader") not in (None, status["leader"])
            for each in followers))
        job_id = followers[0].submit(payload=b"", queue="mail")
        assert followers[0].wait([job_id], PATIENCE)[job_id]["status"] == "completed"
        os.kill(leader_pid, signal.SIGCONT)

    with mock.patch.object(raftq, "RESERVE_MS", 30_000):
        run_beside(worker, check)


def stuck_handlers():
    """Runs a worker whose handlers hang in an executor, which also blocks Python's shutdown."""
    worker = raftq.Worker(ADDRS, slots=2, stuck_timeout=0.5)
    raftq.STUCK_WARNING_SECONDS = raftq.EXIT_SECONDS = 0.1

    @worker.task("hang")
    def read_without_timeout(job):
        ThreadPoolExecutor(1).submit(threading.Event().wait).result()

    for _ in range(2):
        client.submit(payload=b"", queue="hang", timeout_ms=50, kill_after_ms=0)
    worker.run()


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
