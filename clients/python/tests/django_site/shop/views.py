"""Tasks that a worker does not import when it starts."""

# mypy: disable-error-code="untyped-decorator"

import os

from .tasks import tasks


@tasks.task
def process_id() -> int:
    return os.getpid()


def held() -> str:
    return "held"


by_name = {"held": tasks.task(held)}
renamed = tasks.task(lambda: "first")
namesake = tasks.task(lambda: "second")
