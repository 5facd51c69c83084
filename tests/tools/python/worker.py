"""A worker made with scripts/raftq.py, for the tests that kill, freeze and stop it: worker.py ADDRS NAME."""

import ctypes
import logging
import os
import sys
import threading
import time

import raftq

logging.basicConfig(level=logging.INFO, format="%(message)s")
addrs, name = sys.argv[1:]
worker = raftq.Worker(addrs, slots=4, name=name, tags=["python"])
held = set()


def say(what, job):
    sys.stdout.write(f"{what} {job.id.hex()} {job.attempt} {job.fence}\n")  # in one piece: four threads say something
    sys.stdout.flush()


@worker.task("work")
def work(job):
    time.sleep(int(job.payload) / 1000)
    return f"{job.payload.decode()} ms in {job.queue}"


@worker.task("hold")
def hold(job):
    """Held until it is cancelled by the process named in the payload, when it meets the job first; else done at once."""
    if job.payload.decode() != name or job.id in held:
        return b"done by " + name.encode()
    held.add(job.id)
    say("held", job)
    while not job.cancelled():
        time.sleep(0.005)
    say("cancelled", job)
    return "never"


@worker.task("gate")
def gate(job: raftq.Job) -> None:
    """Runs until the file named in the payload exists."""
    say("gate", job)
    while not (os.path.exists(job.payload) or job.cancelled()):
        time.sleep(0.1)


@worker.task("busy")
def busy(job):
    """In the worker that the payload names, holds the GIL for some seconds or until a FIFO is opened."""
    who, until = job.payload.decode().split(" ", 1)
    if who == name:
        say("busy", job)
        libc = ctypes.PyDLL(None)  # unlike CDLL it keeps the interpreter's lock
        if until.isdigit():
            libc.sleep(int(until))
        else:
            os.close(libc.open(os.fsencode(until), os.O_RDONLY))
        say("free", job)
    return "done by " + name


@worker.task("fork")
def fork(job):
    """Leaves a process behind that has all descriptors of this one."""
    child = os.fork()
    if child == 0:
        time.sleep(60)  # the test ends it sooner
        os._exit(0)
    return str(child)


@worker.task("deaf")
def deaf(job):
    say("deaf", job)
    while not os.path.exists(job.payload):
        time.sleep(0.05)
    assert job.cancelled()
    say("heard", job)


@worker.task("end")
def end(job):
    say("end", job)
    what = job.payload.decode()
    if what == "raise":
        raise ValueError("no such mailbox")
    if what == "exit":
        sys.exit("no more")
    if what == "fail twice" and job.attempt < 3:
        raise LookupError(f"attempt {job.attempt}")
    return {"bytes": b"\x00\xff", "str": "é", "nothing": None, "number": 3, "long": "a" * 20_000 + "z"}.get(what, what)


def stop():
    raftq.Worker.stop(worker)
    os.write(1, b"stopping\n")


worker.stop = stop
worker.run()
assert threading.main_thread().is_alive()
sys.stdout.write(f"finished {worker.finished} abandoned {worker.abandoned}\n")  # in one piece: handlers go on
sys.stdout.flush()
