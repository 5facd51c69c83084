"""Checked by `mypy --strict`, which fails if a line marked `type: ignore` is accepted."""

from __future__ import annotations

from collections.abc import Iterator

import raftq
from typing_extensions import assert_type

app = raftq.App()


@app.task
def length(text: str, extra: int = 0) -> int:
    return len(text) + extra


@app.task(retries=3, group=lambda unit: unit)
async def describe(count: int, unit: str) -> str:
    return f"{count} {unit}"


@app.task
def total(counts: list[int]) -> float:
    return sum(counts)


@app.around_run
def hook(job: raftq.Context) -> Iterator[None]:
    yield


async def accepted() -> None:
    assert_type(length("a"), int)
    assert_type(await describe(1, "m"), str)
    assert_type(length.submit("a", extra=1).result(), int)
    assert_type(await (await describe.options(delay="1m").asubmit(1, "m")).aresult(), str)
    assert_type(length.prepare("a").then(describe, "m").then(length).submit().result(), int)
    assert_type(length.map(["a"], extra=1).submit().result(), list[int])
    assert_type(describe.map([1], "m").submit().result(), list[str])
    assert_type(length.map(["a"]).then(total).submit().result(), float)
    assert_type(raftq.gather(length.prepare("a")).then(total), raftq.Step[float])
    assert_type(length.prepare("a").then(total.prepare([1])), raftq.Step[float])
    assert_type(length.prepare("a").on_failure(total.prepare([])), raftq.Step[int])
    assert_type(raftq.Client("host:1").submit(payload=b""), bytes)
    job = raftq.current()
    assert_type(job.step("a", length, "a", extra=1), int)
    assert_type(await job.astep("b", describe, 1, unit="m"), str)
    assert_type(job.cursor("c", 0).value, int)
    assert_type(await job.acursor("d", ""), raftq.Cursor[str])
    last: raftq.Cursor[str | None] = job.cursor("e", None)
    await last.asave("a")
    assert_type(job.wait_for("f", bool, timeout="3d"), bool)
    assert_type(await job.await_for("g", list[int], timeout=60), list[int])
    assert_type(job.call("h", length.prepare("a"), timeout="1h"), int)
    assert_type(await job.acall("i", describe.prepare(1, "m"), timeout=60), str)
    assert_type(job.call_all("j", [length.prepare("a")], timeout="1h"), list[int])
    assert_type(await job.acall_all("k", length.map(["a"]), timeout="1h"), list[int])
    settled = job.call_all("l", length.map(["a"]), timeout="1h", return_exceptions=True)
    assert_type(settled, list[int | raftq.ChildFailed])
    settled = await job.acall_all("m", [length.prepare("a")], timeout=1, return_exceptions=True)
    assert_type(job.call_all("n", length.map([]), timeout=1, return_exceptions=False), list[int])
    raise raftq.RetryAfter("1m", hold_group=True)


def rejected() -> None:
    length.submit(1)  # type: ignore[arg-type]
    length.submit()  # type: ignore[call-arg]
    length.options(delay="1m").submit("a", extr=1)  # type: ignore[call-arg]
    length.options(retrys=3)  # type: ignore[call-arg]
    length.options(priority="high")  # type: ignore[arg-type]
    length.map([1])  # type: ignore[list-item]
    length.prepare("a").then(total)  # type: ignore[call-overload]
    length.prepare("a").then(describe, 1)  # type: ignore[call-overload]
    describe.map([1], "m").then(total)  # type: ignore[call-overload]
    raftq.App(defaults={"retries": "3"})  # type: ignore[arg-type]
    app.task(retrys=3)  # type: ignore[call-overload]
    raftq.current().step("a", length, 1)  # type: ignore[arg-type]
    raftq.current().cursor("b", 0).save("1")  # type: ignore[arg-type]
    raftq.current().wait_for("c", bool)  # type: ignore[call-overload]
    raftq.current().call("d", length.prepare("a"))  # type: ignore[call-arg]
    raftq.current().call("e", length, timeout=1)  # type: ignore[arg-type]
    raftq.Ap()  # type: ignore[attr-defined]
