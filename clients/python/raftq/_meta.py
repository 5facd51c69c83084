"""The metadata that this package adds to a job, and hides from the application."""

from __future__ import annotations

import ast
import dis
import inspect
import re
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from ._core import Map, _warn

# The server's limits.
COUNT_MAX, BYTES_MAX = 16, 2048

# "python", which says that the arguments matched the submitter's hints. In the shared queue, the
# application's label and the checksum of its implementation follow after spaces, unless the task is
# a stub. A cron always has the label.
ORIGIN = "task_origin"

# The counterpart of `ORIGIN` in Node.js: "node:", the application's name, and after a space its
# implementation, if it has one.
_NODE_APP = "raftq.app"

# The number of positional arguments of a call, if the task has the option `positional`.
POSITIONAL = "task_positional"

# The unset fields of the arguments: see `_unset`.
UNSET = "task_unset"

# What `enqueue` of `django.tasks` records about a job: see `django._results.Enqueued`.
DJANGO = "task_django"

# The queue of every application that has not chosen one.
SHARED_QUEUE = "tasks"

# The built-in task that returns the result of its prerequisite. Node.js has it too.
RELAY_TASK = "raftq.relay"

# Start the label of an application with an explicit name, and of one without a name or a project.
NAME, DIRECTORY = "name=", "dir="

# W3C Trace Context and Baggage allow these to be dropped.
_EXPENDABLE = ("baggage", "tracestate")


def is_checked(meta: Mapping[str, str]) -> bool:
    """Whether this package has set `ORIGIN`. An application may use that name for itself."""
    return ORIGIN in meta and (meta[ORIGIN] == "python" or meta[ORIGIN][:7] == "python ")


def visible(meta: Mapping[str, str]) -> dict[str, str]:
    hidden = (POSITIONAL, UNSET, ORIGIN, DJANGO) if is_checked(meta) else (POSITIONAL, UNSET)
    return {name: value for name, value in meta.items() if name not in hidden}


def fitted(meta: dict[str, str]) -> dict[str, str]:
    """Drops the entries that a job can do without, until the cluster accepts the metadata. The
    entries of this package never displace those of the application."""
    if _fits(meta):
        return meta
    kept = visible(meta)
    for name in _EXPENDABLE:
        if not _fits(kept):
            kept.pop(name, None)
    for name in (POSITIONAL, UNSET, ORIGIN, DJANGO):
        if name in meta and _fits({**kept, name: meta[name]}):
            kept[name] = meta[name]
    for name in meta.keys() - kept.keys():
        text = f"{meta['task']} is submitted without {name}"
        _warn(text, f"{text}: metadata is limited to {COUNT_MAX} entries and {BYTES_MAX} bytes")
    return kept


def _fits(meta: Mapping[str, str]) -> bool:
    size = len("".join([*meta, *meta.values()]).encode(errors="replace"))
    return len(meta) <= COUNT_MAX and size <= BYTES_MAX


@dataclass(frozen=True)
class Identity:
    """Tells applications apart. A module's name cannot, because most are called `tasks`, and a
    directory cannot, because it changes between releases."""

    name: str | None
    project: str | None
    root: Path | None = None

    @cached_property
    def label(self) -> str:
        """The label of new jobs and crons."""
        if self.labels:
            return self.labels[0]
        return f"{DIRECTORY}{zlib.crc32(bytes(self.root)):08x}" if self.root else ""

    @cached_property
    def labels(self) -> list[str]:
        """The labels that stay the same in a new directory."""
        labels = {"name": self.name, "project": self.project}
        return [f"{kind}={value}" for kind, value in labels.items() if value]

    def origin(self, implementation: str) -> str:
        return f"python {self.label} {implementation}".rstrip() if self.label else "python"

    def is_foreign(self, label: str) -> bool:
        """Whether `apply` must leave a cron with this label alone."""
        if not self.labels:  # The application may be deployed without its pyproject.toml.
            return label.startswith(NAME)
        return bool(label) and not label.startswith(DIRECTORY) and label not in self.labels


def owner_of(meta: Mapping[str, str]) -> tuple[str, str]:
    """Returns the submitter's label and the checksum of its implementation. Each may be empty."""
    owner = ""
    if is_checked(meta):
        owner = meta[ORIGIN].partition(" ")[2]
    elif meta.get(_NODE_APP, "").startswith("node:"):
        owner = NAME + meta[_NODE_APP].removeprefix("node:")
    label, _, implementation = owner.partition(" ")
    return label, implementation


def root_of(module: Map) -> Path | None:
    """Returns the directory that holds a module's top-level package."""
    if not module.get("__file__"):
        return None
    root = Path(module["__file__"]).resolve().parent
    for _ in filter(None, (module.get("__package__") or "").split(".")):
        root = root.parent
    return root


def project_of(root: Path | None) -> str | None:
    """Returns the name in the pyproject.toml in this directory, or next to it if it is `src`."""
    if not root:
        return None
    path = (root.parent if root.name == "src" else root) / "pyproject.toml"
    try:
        # Only the name matters, so an invalid byte in a comment must not hide it.
        text = path.read_text(encoding="utf-8-sig", errors="replace")
    except OSError:
        return None
    table = r"^\[(?:project|tool\.poetry)\].*\n(?:(?!\[).*\n)*?"
    match = re.search(table + r"""name *= *["']([A-Za-z0-9_.-]{1,64})["']""", text, re.MULTILINE)
    return match[1] if match else None


def implementation_of(function: Callable[..., Any]) -> str:
    """Returns a checksum of the function's file, or "" if the function is a stub."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if not code:
        return ""
    instructions = list(dis.get_instructions(code))
    if all(it.argval is None for it in instructions if re.search("LOAD_|_CONST", it.opname)):
        return ""  # It only returns None.
    checksum, stub_lines = _read(code.co_filename)
    if checksum:
        return "" if code.co_firstlineno in stub_lines else checksum
    # There is no source, as in a zip file or with `python -c`. A stub that raises never returns.
    can_return = any(it.opname in ("RETURN_VALUE", "RETURN_CONST") for it in instructions)
    return "compiled" if can_return else ""


@cache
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
