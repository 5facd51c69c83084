"""Finds and locates the part of a value that would not arrive as it was sent."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

_REMEDY = "remove what hides, excludes or converts it, or use a plain value"


class Mismatch(TypeError):
    """A value does not match its hint. `path` locates it, as in `order.lines[2]`."""

    path = ""

    def at(self, step: str) -> Mismatch:
        self.path = step + self.path
        return self

    def __str__(self) -> str:
        return f"{self.path}: {self.args[0]}"


class UnknownField(Mismatch):
    """A value has a field or a member that its type lacks, so it may come from a newer version."""


def is_model(value: object) -> bool:
    """Whether a value is an instance of a Pydantic model."""
    return hasattr(type(value), "model_validate_json")


def model_class(cls: Any) -> Any:
    """Returns a class without the parameters of a generic Pydantic model."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def check_equal(sent: Any, received: Any, as_own_class: Callable[[Any], Any] | None = None) -> None:
    """Raises Mismatch unless two values are equal. The message shows neither, as one may be secret.

    The hint decides the kind of a collection, so a tuple may arrive as a list. Of a model, only the
    fields count, and neither its private attributes nor its exact class.

    With `as_own_class`, a model may have more fields than its hint, if they survive that function.
    Every field is then compared, because a class's own `==` can overlook a masked secret.
    """
    is_trusted = not as_own_class or not (isinstance(sent, (list, tuple, Mapping)) or _fields(sent))
    if is_trusted and _is_equal(sent, received):
        return
    parts: dict[Any, Any]
    others: dict[Any, Any]
    if is_model(received) and isinstance(sent, model_class(type(received))):
        parts, others, step = _fields(sent), _fields(received), ".{}"
        # Pydantic does not validate a default, so `path: Path = "."` has always arrived as a Path.
        for name, field in type(sent).model_fields.items():
            if name in others and not field.exclude and name not in sent.model_fields_set:
                if parts[name] is field.default and type(parts[name]) is not type(others[name]):
                    parts[name] = others[name]
        if as_own_class and type(sent) is not type(received) and parts.keys() - others.keys():
            check_equal(sent, as_own_class(sent), as_own_class)
            parts = {name: parts[name] for name in parts if name in others}
    elif type(sent) is type(received) and (fields := _fields(sent)):
        parts, others, step = fields, _fields(received), ".{}"
    elif isinstance(sent, Mapping) and isinstance(received, Mapping):
        parts, others, step = dict(sent.items()), dict(received), "[{!r}]"
    elif isinstance(sent, (list, tuple, range)) and isinstance(received, (list, tuple)):
        parts, others, step = dict(enumerate(sent)), dict(enumerate(received)), "[{}]"
    elif not is_trusted and _is_equal(sent, received) or _is_equivalent(sent, received):
        return
    elif type(sent) is type(received):
        raise Mismatch(f"this {type(sent).__name__} would arrive with another value: {_REMEDY}")
    else:
        kinds = f"{type(sent).__name__} would arrive as {type(received).__name__}"
        raise Mismatch(f"this {kinds}: {_REMEDY}")
    if parts.keys() != others.keys():
        raise Mismatch(f"this {type(sent).__name__} would arrive with other items")
    for key, part in parts.items():
        try:
            check_equal(part, others[key], as_own_class)
        except Mismatch as error:
            raise error.at(step.format(key)) from None


def _is_equal(sent: Any, received: Any) -> bool:
    try:
        return (sent == received) is True
    except AttributeError:  # A field with `init=False` may not be set.
        return False


def _fields(value: Any) -> dict[str, Any]:
    if is_model(value):
        fields = {name: vars(value).get(name) for name in type(value).model_fields}
        return {**fields, **(value.__pydantic_extra__ or {})}
    if dataclasses.is_dataclass(value):
        names = [each.name for each in dataclasses.fields(value) if each.init or each.compare]
        return {name: getattr(value, name, None) for name in names}
    return {}


def _is_equivalent(sent: Any, received: Any) -> bool:
    """Recognizes the values that are the same although `==` does not say so."""
    if isinstance(sent, (set, frozenset)) or isinstance(received, (set, frozenset)):
        try:
            return set(sent) == set(received)
        except TypeError:
            return False
    if isinstance(sent, datetime) and isinstance(received, datetime):
        # During a clock change, times of different zones are never equal.
        return sent.isoformat() == received.isoformat()
    if isinstance(sent, float) and isinstance(received, float):
        return float(sent) == received  # NumPy's `==` returns no bool.
    if type(sent) is not type(received) or isinstance(sent, enum.Enum):
        return False
    if isinstance(sent, Decimal):  # NaN
        return str(sent) == str(received)
    # A lock or a client has no equality, and that of an array is not a truth value.
    cls: Any = type(sent)
    return cls.__eq__ is object.__eq__ or not isinstance(sent == received, bool)
