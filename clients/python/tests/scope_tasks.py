"""The application of test_scope.py. Its tasks record their effects in files."""

import asyncio
import builtins
import contextlib
import decimal
import gc
import multiprocessing
import os
import signal
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from pathlib import Path
from typing import Any, Optional

import raftq
from raftq._core import _worker
from raftq._job import _scope
from support import DEADLINE_S, until

# A stall must not end the wait for a step. The worker scenarios check the real limit.
vars(_worker)["_STEP_WAIT_SECONDS_MAX"] = 3600

app = raftq.App(defaults={"backoff": "1ms", "kill_after": "1m", "lease": "5m"})
user: ContextVar[Optional[str]] = ContextVar("user", default=None)
ballasts: "weakref.WeakSet[Ballast]" = weakref.WeakSet()
late_writers: list[tuple[threading.Event, threading.Thread]] = []
region: ContextVar[Optional[str]] = ContextVar("region", default=None)


class Ballast:
    pass


def note(path: Path, word: object) -> None:
    with path.open("a") as file:
        file.write(f"{word}\n")


def wait_for(path: Path, suffix: str) -> None:
    until(path.with_suffix(suffix).exists, f"the file {suffix}")


async def await_file(path: Path, suffix: str) -> None:
    while not path.with_suffix(suffix).exists():
        await asyncio.sleep(0.01)


def everywhere(*functions: Any, **options: Any) -> list[Any]:
    """Declares tasks that run in the worker, and tasks that run in a process."""
    return [
        app.task(function, name=function.__name__ + suffix, process=bool(suffix), **options)
        for function in functions
        for suffix in ("", "_in_process")
    ]


@app.around_run
def pass_through(job: raftq.Context) -> Iterator[None]:
    yield


@app.around_process
def connect(app: raftq.App) -> Iterator[None]:
    outage = os.environ.get("OUTAGE")
    if outage and multiprocessing.parent_process() and Path(outage).exists():
        raise ConnectionError("the database is restarting")
    set_up()
    yield


def set_up() -> None:
    region.set("north")
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP


def price() -> tuple[Optional[str], str]:
    seen = region.get(), str(decimal.Decimal("2.665").quantize(decimal.Decimal("0.01")))
    region.set("south")
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    return seen


async def aprice() -> tuple[Optional[str], str]:
    return price()


def log_in(name: str) -> tuple[Optional[str], int]:
    seen = user.get(), decimal.getcontext().prec
    user.set(name)
    decimal.getcontext().prec = 3
    return seen


async def alog_in(name: str) -> tuple[Optional[str], int]:
    return log_in(name)


def pay(path: Path) -> None:
    note(path, "paying")
    wait_for(path, ".failed")
    time.sleep(0.3)
    note(path, "paid")


async def apay(path: Path) -> None:
    await asyncio.to_thread(pay, path)


def fail_once(path: Path, attempt: int) -> None:
    until(path.exists, "the other step")
    path.with_suffix(".failed").touch()
    assert attempt > 1


def sibling_fails(path: Path) -> None:
    job = raftq.current()
    paying = ThreadPoolExecutor(1).submit(job.step, "pay", pay, path)
    fail_once(path, job.attempt)
    paying.result()


async def asibling_fails(path: Path) -> None:
    job = raftq.current()
    other = job.astep("other", asyncio.to_thread, fail_once, path, job.attempt)
    await asyncio.gather(job.astep("pay", apay, path), other)


async def cancels_a_thread(path: Path) -> None:
    job = raftq.current()
    paying = asyncio.ensure_future(job.astep("pay", asyncio.to_thread, pay, path))
    try:
        await asyncio.to_thread(fail_once, path, job.attempt)
        await paying
    finally:
        paying.cancel()


async def times_out_threads() -> list[str]:
    """Returns the timeouts that fired: one inside a step, and one around a step."""
    job, release, fired = raftq.current(), threading.Event(), []

    async def block() -> None:
        await asyncio.to_thread(release.wait)

    async def inside() -> None:
        await asyncio.wait_for(block(), 0.01)

    for name, function, seconds in ("inside", inside, None), ("outside", block, 0.01):
        try:
            await asyncio.wait_for(job.astep(name, function), seconds)
        except asyncio.TimeoutError:
            fired.append(name)
    release.set()
    return fired


async def fail_late(error: BaseException) -> None:
    job, has_failed = raftq.current(), asyncio.Event()

    async def charge() -> None:
        await has_failed.wait()
        while not job._has_returned:
            await asyncio.sleep(0.01)
        raise error

    async def mail() -> None:
        has_failed.set()
        raise OSError

    await asyncio.gather(job.astep("charge", charge), job.astep("mail", mail))


async def is_declined_late() -> None:
    await fail_late(raftq.Final("declined"))


async def fails_late_in_a_group() -> None:
    error: Exception = raftq.Final("declined")
    if sys.version_info >= (3, 11):
        error = builtins.ExceptionGroup("charges", [OSError(), error])
    await fail_late(error)


async def has_a_late_key_error() -> None:
    await fail_late(KeyError("declined"))


async def is_postponed_late() -> None:
    await fail_late(raftq.RetryAfter(1))


async def is_cancelled_late() -> None:
    await fail_late(asyncio.CancelledError())


async def leaves_a_step(path: Path) -> None:
    async def hang() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            note(path, "unwound")

    _scope.UNWIND_S = DEADLINE_S  # A stall must not cut the `finally` block short.
    step = asyncio.ensure_future(raftq.current().astep("hang", hang))
    await asyncio.wait([step], timeout=0.05)


async def hedges(path: Path, seconds: float = 0) -> str:
    """Returns while a step runs."""
    job = raftq.current()

    async def slow() -> None:
        await asyncio.to_thread(until, lambda: job._has_returned, "the return")
        await job.astep("nested", asyncio.sleep, 0)  # The worker has then received the return.
        note(path, "left")
        await (asyncio.sleep(seconds) if seconds else await_file(path, ".go"))

    await job.acursor("read", 0)  # In a retry, the step then starts at once.
    await asyncio.wait([asyncio.ensure_future(job.astep("slow", slow))], timeout=0)
    return "done"


async def gives_up_on_a_step(path: Path) -> None:
    """Takes a step that the shutdown holds back for a slow one."""
    job, gave_up = raftq.current(), asyncio.Event()
    running = asyncio.ensure_future(job.astep("running", gave_up.wait))
    await asyncio.sleep(0)
    note(path, "started")
    await asyncio.to_thread(until, job._is_stopping, "the end of the grace period")
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(job.astep("held", asyncio.sleep, 0), 0.01)
    gave_up.set()
    await running


def effect(path: Path, number: int) -> None:
    note(path, number)
    if number == 1:
        wait_for(path, ".go")


async def aeffect(path: Path, number: int) -> None:
    note(path, number)
    if number == 1:
        await await_file(path, ".go")


def in_steps(path: Path) -> None:
    for number in range(3):
        with contextlib.suppress(BaseException):  # This must not complete the job early.
            raftq.current().step(str(number), effect, path, number)


async def in_asteps(path: Path) -> None:
    for number in range(3):
        await raftq.current().astep(str(number), aeffect, path, number)


def with_cursor(path: Path) -> None:
    done = raftq.current().cursor("done", 0)
    for number in range(done.value, 3):
        effect(path, number)
        done.save(number + 1)


async def with_acursor(path: Path) -> None:
    done = await raftq.current().acursor("done", 0)
    for number in range(done.value, 3):
        await aeffect(path, number)
        await done.asave(number + 1)


def nested(path: Path) -> None:
    job = raftq.current()

    def outer() -> None:
        effect(path, 0)
        effect(path, 1)
        job.step("inner", int)
        ThreadPoolExecutor(1).submit(job.step, "in a thread", int).result()

    job.step("outer", outer)
    job.step("last", effect, path, 2)


@contextlib.contextmanager
def refunding(path: Path) -> Iterator[None]:
    try:
        yield
    except Exception:
        note(path, "refunded")
        raise


def in_a_transaction(path: Path) -> list[int]:
    """Loses rows if it is interrupted, because they are not the values of its steps."""
    job = raftq.current()
    rows: list[int] = []

    def insert(number: int) -> None:
        effect(path, number)
        rows.append(number)

    with refunding(path), ThreadPoolExecutor(1) as pool:
        for number in range(3):
            pool.submit(job.step, str(number), insert, number).result()
    return rows


async def aship(path: Path, name: str) -> None:
    """One branch reaches its next step after the grace period, while the other is in a step."""
    job = raftq.current()
    with refunding(path):
        if name == "ship":
            await in_asteps(path)
        else:
            await job.astep("wait", await_file, path, ".early")
            path.with_suffix(".waiting").touch()
            await job.astep("after", asyncio.sleep, 0)


async def refunds_after_gather(path: Path) -> None:
    if any(await asyncio.gather(aship(path, "ship"), aship(path, "mail"), return_exceptions=True)):
        note(path, "refunded")


async def refunds_after_group(path: Path) -> None:
    if sys.version_info >= (3, 11):
        with refunding(path):
            async with asyncio.TaskGroup() as group:
                for name in ("ship", "mail"):
                    group.create_task(aship(path, name))
    else:
        await refunds_after_gather(path)


@app.task
def notices_the_stop(path: Path) -> None:
    is_over: Any = raftq.current()._is_over
    note(path, "started")
    until(lambda: is_over.__self__._worker._stops, "the stop")
    note(path, "ended")


def scan(path: Path, should_stop: Callable[[], bool]) -> str:
    """The first call lasts until it is stopped."""
    if path.exists():
        return "whole"
    note(path, "scanning")
    until(should_stop, "the abort")
    return "partial"


def scans(path: Path) -> str:
    job = raftq.current()
    try:
        return job.step("scan", scan, path, job._is_cancelled)
    finally:
        note(path, "cleaned")


async def scans_until_a_flag(path: Path) -> str:
    stop = threading.Event()
    try:
        return await raftq.current().astep("scan", asyncio.to_thread, scan, path, stop.is_set)
    finally:
        stop.set()
        note(path, "cleaned")


@app.task
def never_returns(path: Path) -> None:
    """Notes how long after the grace period its abort and its report are."""
    job = raftq.current()

    def watch() -> None:
        note(path, "started")
        until(job.cancelled, "the abort")
        is_over: Any = job._is_over
        attempt = is_over.__self__
        for moment in (attempt._dropped_at, attempt._due):
            note(path, moment - attempt._worker._stop_at)
        threading.Event().wait()

    job.step("watch", watch)


def progresses(path: Path) -> None:
    job = raftq.current()
    job.progress(30)
    time.sleep(0.1)
    job.progress(60)
    job.cursor("relayed", 0).save(1)  # The worker has then received a process's reports.
    if not job.cancelled():
        note(path, "reported")
    until(job.cancelled, "the timeout")
    job.progress(100)


def cleans_up(path: Path) -> None:
    try:
        note(path, "started")
        until(raftq.current().cancelled, "the cancellation")
    finally:
        note(path, "cleaned")


async def acleans_up(path: Path) -> None:
    try:
        note(path, "started")
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.1)
        note(path, "cleaned")


async def meets_the_abort(path: Path, call: str) -> None:
    """Blocks the event loop, so that `call` notices the abort before the task is cancelled."""
    job = raftq.current()

    async def block() -> None:
        note(path, "started")
        until(job.cancelled, "the abort")

    try:
        await job.acursor("loaded", 0)
        if call != "return":
            await block()
        await (job.acursor("late", 0) if call == "cursor" else job.astep("late", block))
    finally:
        await asyncio.sleep(0.1)
        note(path, "cleaned")


async def has_two_effects(path: Path) -> None:
    job = raftq.current()

    def first() -> None:
        note(path, "first")
        wait_for(path, ".go")

    async def work() -> None:
        try:
            await asyncio.to_thread(first)
        except asyncio.CancelledError:
            note(path, "cancelled")
            raise
        note(path, "second")

    step = asyncio.ensure_future(job.astep("work", work))
    try:
        await asyncio.shield(step)
    finally:
        step.cancel()  # The test can then release the thread.
        path.with_suffix(".ended").touch()


async def races() -> list[str]:
    """Returns the order in which the steps return in the second attempt."""
    job, has_won = raftq.current(), asyncio.Event()

    async def slow() -> str:
        await has_won.wait()
        return "slow"

    async def fast() -> str:
        return "fast"

    steps = [asyncio.ensure_future(job.astep(each.__name__, each)) for each in (slow, fast)]
    first, rest = await asyncio.wait(steps, return_when=asyncio.FIRST_COMPLETED)
    has_won.set()
    order = [await step for step in (*first, *rest)]
    assert job.attempt > 1
    return [*order, f"{len(first)} first"]


def work_until_frozen(path: Path) -> str:
    note(path, "working")
    wait_for(path, ".frozen")
    return "value"


def saves_in_an_outage(path: Path) -> None:
    try:
        raftq.current().step("work", work_until_frozen, path)
    finally:
        note(path, "cleaned")


def is_saving(job: raftq.Context) -> bool:
    return any(run.is_saving for run in job._ledger.scope._runs)


async def times_out_a_save(path: Path) -> str:
    job = raftq.current()
    step = asyncio.ensure_future(job.astep("call", asyncio.to_thread, work_until_frozen, path))
    while not is_saving(job):
        await asyncio.sleep(0.01)
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(step, 0.01)
    note(path, "interrupted")
    return await job.astep("call", asyncio.to_thread, work_until_frozen, path)


@app.task(process=True)
def alarms_a_save(path: Path) -> str:
    job = raftq.current()

    def ring(*_: object) -> None:
        if is_saving(job):
            signal.setitimer(signal.ITIMER_REAL, 0)
            raise TimeoutError

    def work() -> str:
        value = work_until_frozen(path)
        signal.setitimer(signal.ITIMER_REAL, 0.5, 0.5)
        return value

    signal.signal(signal.SIGALRM, ring)
    with contextlib.suppress(TimeoutError):
        job.step("call", work)
    note(path, "interrupted")
    return job.step("call", work)


@app.task(process=True)
def writes_late() -> int:
    """Lets the thread of the previous job write, and leaves such a thread itself."""
    for go, thread in late_writers:
        go.set()
        thread.join()
    job, go = raftq.current(), threading.Event()

    def write() -> None:
        go.wait()
        print("late")
        job.progress(50)

    thread = threading.Thread(target=copy_context().run, args=(write,), daemon=True)
    thread.start()
    late_writers.append((go, thread))
    return len(late_writers)


def hoards(fails: bool) -> int:
    gc.disable()
    if not fails:
        return len(ballasts)
    ballasts.add(ballast := Ballast())
    try:
        raise KeyError(id(ballast))
    except KeyError as error:
        raise OSError("no connection") from error


async def ahoards(fails: bool) -> int:
    return hoards(fails)


LOGGING_IN = everywhere(log_in, alog_in)
PRICING = everywhere(price, aprice)
FAILING_SIBLINGS = everywhere(sibling_fails, asibling_fails, retries=1)
CANCELLING = everywhere(cancels_a_thread, retries=1)
TIMING_OUT = everywhere(times_out_threads)
DECLINED = everywhere(is_declined_late, fails_late_in_a_group, retries=3)
DECLINED += everywhere(has_a_late_key_error, retries=3, retry_on=OSError)
STOPPED_LATE = everywhere(is_postponed_late, is_cancelled_late, retries=1, retry_on=OSError)
LEAVING = everywhere(leaves_a_step, kill_after="100ms")
HEDGING = everywhere(hedges)
GIVING_UP = everywhere(gives_up_on_a_step)
RESUMING = everywhere(in_steps, in_asteps, nested)
LOOPING = [app.task(with_cursor), app.task(with_acursor)]
TRANSACTING = everywhere(in_a_transaction)
REFUNDING = everywhere(refunds_after_gather, refunds_after_group)
SCANNING = everywhere(scans, scans_until_a_flag)
MEETING_THE_ABORT = everywhere(meets_the_abort)
SAVING_IN_AN_OUTAGE = everywhere(saves_in_an_outage)
PROGRESSING = everywhere(progresses)
CLEANING = everywhere(cleans_up, acleans_up)
TWO_EFFECTS = everywhere(has_two_effects)
RACING = everywhere(races, retries=1)
INTERRUPTING = [*everywhere(times_out_a_save), alarms_a_save]
HOARDING = everywhere(hoards, ahoards)
