"""The calls of the task `waits`, in Python. `children.py` specifies them."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import raftq

# The task `waits` by the folder of its files, because one process has many test queues.
TASKS: dict[Path, Any] = {}


class Calls:
    def __init__(self, name: str, timeout: str) -> None:
        self._name, self._timeout, self._job = name, timeout, raftq.current()

    def _prepare_child(self, argument: dict[str, Any], options: list[dict[str, Any]]) -> Any:
        task = TASKS[Path(self._name).resolve().parent]
        named = {name: value for option in options for name, value in option.items()}
        named |= {it: f"{named[it]}ms" for it in named.keys() & {"ttl", "lease", "kill_after"}}
        if "id" in named:
            named["job_id"] = named.pop("id")
        named.pop("keep_output", None)  # A task keeps its whole result.
        is_chain = named.pop("after", None)
        prepared = task.options(**named).prepare(**argument)
        return prepared.then(task.prepare(**argument)) if is_chain else prepared

    def _prepare(self, label: str) -> Any:
        call = json.loads(Path(f"{self._name}.{label}.call").read_text())
        children = [self._prepare_child(**child) for child in call["children"]]
        return children if call["is_list"] else children[0]

    def call(self, label: str) -> list[str]:
        if not isinstance(prepared := self._prepare(label), list):
            return self._job.call(label, prepared, timeout=self._timeout)
        return sum(self._job.call_all(label, prepared, timeout=self._timeout), [])

    async def acall(self, label: str) -> list[str]:
        if not isinstance(prepared := self._prepare(label), list):
            return await self._job.acall(label, prepared, timeout=self._timeout)
        return sum(await self._job.acall_all(label, prepared, timeout=self._timeout), [])

    def settle(self, label: str) -> list[str]:
        prepared = self._prepare(label)
        results = self._job.call_all(label, prepared, timeout=self._timeout, return_exceptions=True)
        return sum(([it.status] if isinstance(it, raftq.ChildFailed) else it for it in results), [])

    @contextlib.contextmanager
    def handling_errors(self, verb: str, values: list[str]) -> Iterator[None]:
        try:
            yield
        except (raftq.WaitTimeout, raftq.ChildFailed) as error:
            if verb != "rescue":
                raise
            if isinstance(error, raftq.ChildFailed):
                text = f"child {error.job_id} is {error.status}: {error.error}"
                Path(f"{self._name}.error").write_text(text)
            values.append("failed" if isinstance(error, raftq.ChildFailed) else "timeout")
