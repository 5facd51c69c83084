"""The application of test_workflows.py."""

from typing import Optional

import raftq

app = raftq.App()


@app.task
def invert(number: float) -> float:
    return 1 / number


@app.task
def total(numbers: list[float]) -> float:
    return sum(numbers)


@app.task
def echo(numbers: list[float]) -> list[float]:
    return numbers


@app.task
def report(prefix: str) -> Optional[str]:
    return f"{prefix}: {raftq.current().failure}"
