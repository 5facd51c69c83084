"""Keeps the applications in the shared queue from running each other's jobs.

A name, a directory and the code can all differ between two releases of one application, and a
submitter need not have a worker. Only a running worker shows that a job has another place to go.
"""

from __future__ import annotations

import ast
import functools
import inspect
import time
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ._core import Map, RaftqError, _warn

if TYPE_CHECKING:
    from ._app import App

# The server's limit.
_TAGS_MAX = 16

# How long the list of workers is used.
_FRESH_S = 1.0


def implementation_of(function: Callable[..., Any]) -> str:
    """Returns a checksum of the function's file, or "" if it is a stub or has no source."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if not code:
        return ""
    checksum, stub_lines = _read(code.co_filename)
    return "" if code.co_firstlineno in stub_lines else checksum


@functools.cache
def _read(path: str) -> tuple[str, set[int]]:
    try:
        source = Path(path).read_bytes()
        tree = ast.parse(source)
    except (OSError, SyntaxError, ValueError):
        return "", set()
    stub_lines = {
        min(each.lineno for each in (node, *node.decorator_list))
        for node in ast.walk(tree)
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))
        and all(map(_is_placeholder, node.body))
    }
    return f"{zlib.crc32(source):08x}", stub_lines


def _is_placeholder(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Expr):
        return isinstance(statement.value, ast.Constant)
    return isinstance(statement, (ast.Pass, ast.Raise))


def _tag(label: str) -> str:
    return f"app={zlib.crc32(label.encode()):08x}"


def with_label(tags: Sequence[str], label: str) -> Sequence[str]:
    """Adds the tag by which other workers recognize this one."""
    has_room = not isinstance(tags, str) and len(tags) < _TAGS_MAX
    return [*tags, _tag(label)] if label and has_room else tags


class Neighbours:
    def __init__(self, app: App, tags: Sequence[str]) -> None:
        self._app, self._tags = app, set(tags)
        self._workers: list[Map] = []
        self._stale_at = 0.0

    def should_leave(self, task: str, label: str, implementation: str) -> bool:
        """Whether a job is for the workers of the application that submitted it."""
        identity, own = self._app._identity, self._app.tasks.get(task)
        if not own or label in (identity.label, *identity.labels):
            return False
        if implementation in ("", own._implementation):
            return False
        if self._has_worker(label):
            return True
        _warn(
            f"{task} of {label}",
            f"this worker runs {task} for another release or application ({label}), of which it "
            "sees no worker: give each application its own App(name=..., queue=...)",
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
