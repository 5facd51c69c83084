"""Keeps applications without a name apart while each has a worker.

Their directories are all that differs, but two directories may also hold releases of one
application. A worker therefore leaves a job from another directory only if a worker runs there.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from ._core import Client, Map, RaftqError
from ._meta import DIRECTORY

# The server's limit.
_TAGS_MAX = 16

# How long the list of workers is used.
_FRESH_S = 1.0


def with_directory(tags: Sequence[str], label: str) -> Sequence[str]:
    """Adds the tag by which other workers recognize this one in the shared queue."""
    has_room = not isinstance(tags, str) and len(tags) < _TAGS_MAX
    return [*tags, label] if label and has_room else tags


class Neighbours:
    def __init__(self, client: Client, own_label: str, tags: Sequence[str]) -> None:
        self._client, self._own_label, self._tags = client, own_label, set(tags)
        self._workers: list[Map] = []
        self._stale_at = 0.0

    def has_worker(self, label: str) -> bool:
        """Whether a worker in another directory could run a job that was submitted from there."""
        if not label.startswith(DIRECTORY) or label == self._own_label:
            return False
        if time.monotonic() >= self._stale_at:
            try:
                self._workers = self._client.workers()
            except RaftqError:  # A token with the role `worker` cannot list them.
                self._workers = []
            self._stale_at = time.monotonic() + _FRESH_S
        return any(
            (worker["state"], worker.get("intake", "open")) == ("live", "open")
            and self._tags | {label} <= set(worker.get("tags", ()))
            for worker in self._workers
        )
