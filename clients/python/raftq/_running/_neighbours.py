"""Keeps the applications in the shared queue from running each other's jobs.

Two explicit names settle that. A project, a directory and the code can all differ between two
releases of one application, so without names only a running worker shows that a job has another
place to go.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Sequence
from typing import Any

from .._core import Map, RaftqError, _warn
from .._meta import NAME
from .._tasks._registry import Registry
from .._tasks._task import BaseTask

# The server's limit.
_TAGS_MAX = 16

# How long the list of workers is used.
_FRESH_S = 1.0


def _tag(label: str) -> str:
    return f"app={zlib.crc32(label.encode()):08x}"


def with_label(tags: Sequence[str], label: str) -> Sequence[str]:
    """Adds the tag by which other workers recognize this one."""
    has_room = not isinstance(tags, str) and len(tags) < _TAGS_MAX
    return [*tags, _tag(label)] if label and has_room else tags


class Neighbours:
    def __init__(self, app: Registry, tags: Sequence[str]) -> None:
        self._app, self._tags = app, set(tags)
        self._workers: list[Map] = []
        self._stale_at = 0.0

    def should_leave(self, task: BaseTask[..., Any], label: str, implementation: str) -> bool:
        """Whether a job is for the workers of the application that submitted it."""
        identity = self._app._identity
        if not implementation or label in (identity.label, *identity.labels):
            return False
        if identity.name and label.startswith(NAME):
            return True
        if implementation == task._implementation():
            return False
        if self._has_worker(label):
            return True
        _warn(
            f"{task.name} of {label}",
            f"this worker runs {task.name} for another release or application ({label}), of which "
            "it sees no worker: give each application its own App(name=..., queue=...)",
        )
        return False

    def _has_worker(self, label: str) -> bool:
        if time.monotonic() >= self._stale_at:
            try:
                self._workers = self._app.client.workers()
            except RaftqError:  # A token with the role `worker` cannot list them.
                self._workers = []
            self._stale_at = time.monotonic() + _FRESH_S
        return any(
            (worker["state"], worker.get("intake", "open")) == ("live", "open")
            and self._tags | {_tag(label)} <= set(worker.get("tags", ()))
            for worker in self._workers
        )
