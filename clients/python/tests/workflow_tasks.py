"""The application of test_workflows.py."""

import secrets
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


@app.task
def token(number: int) -> int:
    """Returns a different value in every run."""
    return secrets.randbits(52)


@app.task
def three_tokens() -> list[int]:
    return raftq.current().call_all("tokens", [token.prepare(0)] * 3, timeout="5m")
