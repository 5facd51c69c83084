"""Evaluates type hints, including those whose names are imported only for type checkers."""

from __future__ import annotations

import inspect
import sys
import types
import typing
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    import annotationlib

    def signature(function: Callable[..., Any]) -> inspect.Signature:
        """Like `inspect.signature`, but a hint may name a class that is defined later."""
        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)

    def _annotations(owner: Any) -> dict[str, Any]:
        return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)

else:
    signature = inspect.signature

    def _annotations(owner: Any) -> dict[str, Any]:
        annotations: dict[str, Any] = getattr(owner, "__annotations__", {})
        return vars(owner).get("__annotations__", {}) if isinstance(owner, type) else annotations


class Unresolved:
    """The base of a class that stands in for a hint that cannot be evaluated at run time."""

    reason: str


def type_hints(owner: Any, include_extras: bool = False) -> dict[str, Any]:
    """Like `typing.get_type_hints`, but an undefined name affects only the hints that use it."""
    try:
        return typing.get_type_hints(owner, include_extras=include_extras)
    except NameError:
        pass
    hints: dict[str, Any] = {}
    for each in reversed(owner.__mro__) if isinstance(owner, type) else [inspect.unwrap(owner)]:
        module = sys.modules.get(each.__module__)
        names = getattr(each, "__globals__", None) or {
            **vars(each),
            **getattr(module, "__dict__", {}),
        }
        for name, annotation in _annotations(each).items():
            holder: Any = types.SimpleNamespace(__annotations__={name: annotation})
            if isinstance(owner, type):  # ClassVar is valid only in a class.
                holder = type("Holder", (), vars(holder))
            try:
                hints.update(typing.get_type_hints(holder, names, include_extras=include_extras))
            except NameError as error:
                hints[name] = type("Unresolved", (Unresolved,), {"reason": str(error)})
    return hints
