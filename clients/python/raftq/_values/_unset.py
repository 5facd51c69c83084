"""Tells a worker which fields of a Pydantic argument were not set.

The payload has every field, because a task in another language, or of another version, may lack
the default. The job's metadata therefore describes the unset ones as a tree that follows the
payload: a field, an index or `*` for all items leads to a subtree, and 0 marks an unset field.
"""

from __future__ import annotations

from typing import Any


class UnsetKey(str):
    """The JSON key of a field that was not set."""


def mark(data: dict[str, Any], keys: set[str]) -> None:
    """Marks keys of an object in place, and keeps their order."""
    items = [(UnsetKey(key) if key in keys else key, item) for key, item in data.items()]
    data.clear()
    data.update(items)


def describe(data: Any) -> dict[str, Any]:
    """Returns the tree of the marked keys. It is empty if there are none."""
    if isinstance(data, dict):
        tree = {k: 0 if isinstance(k, UnsetKey) else describe(item) for k, item in data.items()}
    elif isinstance(data, (list, tuple)) and data:
        items = [describe(item) for item in data]
        is_uniform = all(item == items[0] for item in items)
        tree = {"*": items[0]} if is_uniform else {str(i): item for i, item in enumerate(items)}
    else:
        return {}
    return {key: subtree for key, subtree in tree.items() if subtree != {}}


def restore(data: Any, tree: Any) -> None:
    """Marks the keys that `describe` has found."""
    if not isinstance(tree, dict):
        return
    if isinstance(data, dict):
        mark(data, {key for key, subtree in tree.items() if subtree == 0})
        for key, subtree in tree.items():
            restore(data.get(key), subtree)
    elif isinstance(data, list):
        for index, item in enumerate(data):
            restore(item, tree.get("*") or tree.get(str(index)))
