"""The metadata that this package adds to a job, and hides from the application."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ._core import Map, _warn

# The server's limits.
COUNT_MAX, BYTES_MAX = 16, 2048

# "python", which says that the arguments matched the submitter's hints. In the shared queue, the
# application's label follows after a space.
ORIGIN = "task_origin"

# The number of positional arguments of a call, if the task has a decorator.
POSITIONAL = "task_positional"

# The queue of every application that has not chosen one.
SHARED_QUEUE = "tasks"

# W3C Trace Context and Baggage allow these to be dropped.
_EXPENDABLE = ("baggage", "tracestate")


def visible(meta: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in meta.items() if name not in (ORIGIN, POSITIONAL)}


def fitted(meta: Mapping[str, str]) -> dict[str, str]:
    """Drops the entries that a job can do without, until the cluster accepts the metadata."""
    kept = dict(meta)
    for name in (*_EXPENDABLE, POSITIONAL, ORIGIN):
        size = len("".join([*kept, *kept.values()]).encode(errors="replace"))
        if len(kept) <= COUNT_MAX and size <= BYTES_MAX:
            break
        if kept.pop(name, None) is not None:
            limits = f"{COUNT_MAX} entries and {BYTES_MAX} bytes"
            _warn(
                name, f"{meta['task']} is submitted without {name}: metadata is limited to {limits}"
            )
    return kept


@dataclass(frozen=True)
class Identity:
    """Tells applications apart. A module's name cannot, because most are called `tasks`, and a
    directory cannot, because it changes between releases."""

    name: str | None
    project: str | None

    @property
    def labels(self) -> list[str]:
        """The first goes into new jobs. Queued jobs can have the other."""
        labels = {"name": self.name, "project": self.project}
        return [f"{kind}={value}" for kind, value in labels.items() if value]

    def origin(self, is_shared: bool) -> str:
        return " ".join(["python", *self.labels[:1]]) if is_shared else "python"

    def is_foreign(self, label: str) -> bool:
        if not self.labels:  # The worker may be deployed without its pyproject.toml.
            return label.startswith("name=")
        return bool(label) and label not in self.labels


def label_of(meta: Mapping[str, str]) -> str:
    """Returns the label of the application that submitted a job, or an empty string."""
    return meta.get(ORIGIN, "").partition(" ")[2]


def project_of(module: Map) -> str | None:
    """Returns the name in the pyproject.toml next to a module's top-level package, or to `src`."""
    if not module.get("__file__"):
        return None
    root = Path(module["__file__"]).resolve().parent
    for _ in filter(None, (module.get("__package__") or "").split(".")):
        root = root.parent
    try:
        text = ((root.parent if root.name == "src" else root) / "pyproject.toml").read_bytes()
    except OSError:
        return None
    table = rb"^\[(?:project|tool\.poetry)\].*\n(?:(?!\[).*\n)*?"
    match = re.search(table + rb"""name *= *["']([\w.-]{1,64})["']""", text, re.MULTILINE)
    return match[1].decode() if match else None
