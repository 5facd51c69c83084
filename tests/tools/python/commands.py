"""Streams, options and exceptions through scripts/raftq.py, at the cluster in RAFTQ_ADDRS."""

import os
import sys
import threading

import raftq

client = raftq.Client(os.environ["RAFTQ_ADDRS"])


def ended(*command, **options):
    job_id = client.submit(command or None, **options)
    return client.wait([job_id])[job_id]


job = ended("sh", "-c", "pwd; seq 99 >&2; echo $A; cat; exit 3", chdir="/", env={"A": "a"}, stdin=b"\xff", ok_codes=[3],
            kill_after_ms=100)
assert (job["status"], job["stdout"], job["stderr"][-3:]) == ("completed", b"/\na\n\xff", b"99\n"), job
assert client.get(job["id"])["stdout"] == client.list()[0]["stdout"] == job["stdout"]

wrong_id = client.submit(["echo", "wrong"], unique="k", delay_ms=3_600_000)
assert ended("echo", "right", unique="k", replace=True)["stdout"] == b"right\n"
assert client.get(raftq.parse_job_id(f" {wrong_id.hex().upper()}\r\n"))["status"] == "cancelled"
assert client.list(newest=True, previews=True)[::-1] == client.list(previews=True)

# What Python holds back is lost when it ends like this.
abrupt = (sys.executable, "-c", "import os; print('line'); os._exit(0)")
assert ended(*abrupt)["stdout"] == b"line\n"
assert ended(*abrupt, env={"PYTHONUNBUFFERED": ""})["stdout"] == b""

for wrong, why in [({"payload": b"x", "env": {"A": "1"}}, "are for commands"),
                   ({"command": ["true"], "env": {"A=": "1"}}, "name of a variable"),
                   ({"command": ["true"], "setup": {"umask": 0}}, "umask")]:
    try:
        client.submit(**wrong)
        raise AssertionError(f"taken: {wrong}")
    except raftq.Refused as refusal:
        assert why in str(refusal), refusal

CASES = [
    (ValueError("no mailbox"), ["while sending to mx1"], "ValueError: no mailbox; while sending to mx1"),
    (KeyError(), ["one", "two\n  three"], "KeyError; one; two three"),
    (SyntaxError("bad", ("file", 1, 1, "x y")), ["in a rule"], "SyntaxError: bad; in a rule"),
    (OSError("x" * 5000), ["kept"], "OSError: " + "x" * 1009 + "; kept"),
]
worker = raftq.Worker(os.environ["RAFTQ_ADDRS"])


@worker.task("raises")
def raises(job):
    error, notes, _ = CASES[job.payload[0]]
    error.__notes__ = notes  # add_note, also before Python 3.11
    raise error


thread = threading.Thread(target=worker.run, daemon=True)
thread.start()
for number, (_, _, expected) in enumerate(CASES):
    job = ended(payload=bytes([number]), queue="raises")
    assert job["error"] == expected, job
worker.stop()
thread.join()
