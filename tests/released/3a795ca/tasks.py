"""A user's program for the Python package of 0.8.0: tasks.py work|submit.

`submit` runs rounds of tasks until stdin is closed, and prints a line after each round.
"""

import select
import sys

import raftq

WAIT_S = 90

app = raftq.App(queue="python")


@app.task(group=lambda number: number % 2, limit_per_group=2)
def square(number: int) -> int:
    raftq.current().progress(50, "squaring")
    return number * number


@app.task
def join(numbers: list[int]) -> str:
    return " ".join(map(str, numbers))


@app.task(retries=3, backoff="50ms")
def fail_once() -> str:
    if raftq.current().attempt == 1:
        raise RuntimeError("first attempt")
    return raftq.current().meta["trace"] * 10_000


@app.task(retries=3)
def reject() -> None:
    print("checking the address")
    raise raftq.Final("no such address")


@app.task(retries=3, backoff="50ms", lease="2m")
def resume() -> list[int]:
    job = raftq.current()
    saved_by = job.step("attempt", lambda: job.attempt)
    rows = job.cursor("rows", 0)
    if rows.value == 0:
        rows.save(5)
        raise RuntimeError("interrupted")
    return [job.attempt - saved_by, rows.value]


@app.task(retries=1)
def throttled() -> None:
    raise raftq.RetryAfter("200ms", "too many requests", counts=True)


@app.task
def approve() -> list[bool]:
    job = raftq.current()
    job.sleep("cool-off", "50ms")
    try:
        job.wait_for("objection", str, timeout="50ms")
    except raftq.WaitTimeout:
        return [job.wait_for("approval", bool, timeout="1h")]
    return []


@app.task
def converse() -> list[str]:
    job = raftq.current()
    return [job.wait_for(f"turn-{n}", str, signal="message", timeout="1h") for n in range(2)]


@app.task
def delegate() -> list[int]:
    job = raftq.current()
    first = job.call("first", square.prepare(2), timeout="1h")
    return job.call_all("rest", [square.prepare(first + n) for n in range(2)], timeout="1h")


def failure(job):
    try:
        job.result(timeout=WAIT_S)
    except raftq.JobFailed as error:
        return error
    raise AssertionError(f"job {job.id} completed")


def run_round():
    joined = square.map([3, 1, 2]).then(join).submit()
    retried = fail_once.options(meta={"trace": "ab"}).submit()
    rejected = reject.submit()
    resumed = resume.submit()
    exhausted = throttled.submit()
    approved = approve.submit()
    approved.send("approval", True)
    conversation = converse.submit()
    for text in ("hello", "hello", "bye"):
        conversation.send("message", text, key=text)
    parent = delegate.submit()
    delayed = square.options(delay="1h", unique="later")
    first = delayed.submit(4)
    assert delayed.submit(4).id == first.id
    first.cancel()
    assert isinstance(failure(first), raftq.JobCancelled)
    assert joined.result(timeout=WAIT_S) == "9 1 4"
    assert retried.result(timeout=WAIT_S) == "ab" * 10_000
    attempts_since_step, rows = resumed.result(timeout=WAIT_S)
    assert attempts_since_step > 0 and rows == 5, (attempts_since_step, rows)
    error = failure(rejected)
    assert "no such address" in error.error and "checking the address" in error.logs, error
    assert "too many requests" in failure(exhausted).error
    assert approved.result(timeout=WAIT_S) == [True]
    assert conversation.result(timeout=WAIT_S) == ["hello", "bye"]
    assert parent.result(timeout=WAIT_S) == [16, 25]
    print("round passed", flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "work":
        app.work()
    else:
        app.apply()
        run_round()
        while not select.select([sys.stdin], [], [], 0.2)[0]:
            run_round()
