"""Converts between Python values and JSON, according to type hints.

A conversion fails unless the receiver would get an equivalent value.
"""

from __future__ import annotations

import base64
import collections.abc as abc
import dataclasses
import enum
import json
import math
import types
import typing
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any, Callable, Literal, Union
from uuid import UUID

Convert = Callable[[Any], Any]
Mode = Literal["encode", "decode", "decode_known"]
"""`decode_known` skips unknown fields, which a newer worker may have added to a result."""

_NONE = type(None)
_UNIONS = (Union, getattr(types, "UnionType", Union))
_COLLECTIONS: dict[object, type] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}


class Mismatch(TypeError):
    """A value does not match its hint. `path` locates it, as in `order.lines[2]`."""

    path = ""

    def at(self, step: str) -> Mismatch:
        self.path = step + self.path
        return self

    def __str__(self) -> str:
        return f"{self.path}: {self.args[0]}"


class UnknownField(Mismatch):
    """A value has a field that its class lacks, so it may come from a newer version."""


def dumps(value: object) -> bytes:
    """Serializes an encoded value."""
    try:
        return _ENCODER.encode(value).encode()
    except UnicodeEncodeError:  # UTF-8 cannot represent a lone surrogate, but an escape can.
        return json.dumps(value, separators=(",", ":")).encode()


_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), check_circular=False)


def convert_at(step: str, convert: Convert, value: object) -> Any:
    """Converts a value, and adds `step` to the path of an error."""
    try:
        return convert(value)
    except Mismatch as error:
        raise error.at(step) from error.__cause__
    except RecursionError:
        raise Mismatch("the value contains itself or is nested too deeply").at(step) from None


def converter(hint: Any, mode: Mode) -> Convert:
    """Returns the conversion for a type hint. Raises TypeError if JSON cannot represent it."""
    return _Compiler(mode).compile(hint)


def _expect(value: object, classes: type | tuple[type, ...], name: str) -> None:
    if not isinstance(value, classes) or isinstance(value, bool) and classes is not bool:
        raise Mismatch(f"expected {name}, got {type(value).__name__}")


def _plain(value: Any) -> Any:
    """Checks a value without a hint."""
    if isinstance(value, (list, tuple)):
        return [convert_at(f"[{index}]", _plain, item) for index, item in enumerate(value)]
    if isinstance(value, dict):
        for key in value:
            _expect(key, str, "str keys, or a type hint for the keys")
        return {key: convert_at(f"[{key!r}]", _plain, item) for key, item in value.items()}
    if isinstance(value, float):
        return _float(value)
    if value is None or isinstance(value, (str, int)):
        return value
    raise Mismatch(f"{type(value).__name__} is not JSON: convert it, or add a type hint for it")


def _float(value: Any) -> Any:
    _expect(value, (int, float), "float")
    if isinstance(value, float) and not math.isfinite(value):
        raise Mismatch(f"JSON cannot represent {value}")
    return value


def _guarded(convert: Convert, name: str) -> Convert:
    """Reports the errors of a constructor or a parser as mismatches."""

    def guarded(value: Any) -> Any:
        try:
            return convert(value)
        except Mismatch:
            raise
        except (ValueError, TypeError, ArithmeticError) as error:
            raise Mismatch(f"invalid {name}: {error}") from error

    return guarded


def _checked(classes: type | tuple[type, ...], name: str, convert: Convert | None) -> Convert:
    guarded = convert and _guarded(convert, name)

    def checked(value: Any) -> Any:
        _expect(value, classes, name)
        return guarded(value) if guarded else value

    return checked


def _text_form(cls: Any) -> tuple[Convert, Convert] | None:
    """Returns the encoder and decoder of a class that JSON represents as a string."""
    if cls is datetime or cls is time:
        # JavaScript writes UTC as Z, which Python parses only from 3.11.
        return cls.isoformat, lambda text: cls.fromisoformat(text.replace("Z", "+00:00"))
    if cls is date:
        return lambda day: date.fromisoformat(day.isoformat()).isoformat(), date.fromisoformat
    if cls is bytes:
        return lambda data: base64.b64encode(data).decode(), _from_base64
    return (str, cls) if issubclass(cls, (UUID, Decimal, PurePath)) else None


def _from_base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


class _Compiler:
    """Builds the conversions of one mode, so that hints are inspected once and not for each job."""

    def __init__(self, mode: Mode) -> None:
        self._mode, self._encodes = mode, mode == "encode"
        self._records: dict[type, Convert] = {}  # lets a class refer to itself

    def compile(self, hint: Any) -> Convert:
        origin, args = typing.get_origin(hint) or hint, typing.get_args(hint)
        if hint is Any or hint is object or isinstance(hint, typing.TypeVar):
            return _plain if self._encodes else lambda value: value
        if hint is None or hint is _NONE or hint is typing.NoReturn:
            return _checked(_NONE, "None", None)
        if hasattr(hint, "__supertype__"):  # NewType
            return self.compile(hint.__supertype__)
        if type(hint).__name__ == "TypeAliasType":
            return self._alias(hint)
        if origin in _UNIONS:
            return self._union(args)
        if origin is Literal:
            return self._literal(args)
        if origin is tuple and args and args[-1] is not Ellipsis:
            return self._tuple(args)
        if origin in _COLLECTIONS:
            return self._collection(_COLLECTIONS[origin], args[0] if args else Any)
        if origin in (dict, abc.Mapping, abc.MutableMapping):
            return self._mapping(*(args or (Any, Any)))
        if isinstance(origin, type) and (convert := self._class(origin)):
            return convert
        raise TypeError(f"JSON cannot represent {hint!r}: pass an id or a dataclass instead")

    def _class(self, cls: Any) -> Convert | None:
        name = cls.__name__
        if cls in (bool, int, str):
            return _checked(cls, name, None)
        if cls is float:
            return _float if self._encodes else _checked((int, float), name, float)
        if cls is timedelta:
            if self._encodes:
                return _checked(cls, name, timedelta.total_seconds)
            return _checked((int, float), name, lambda seconds: timedelta(seconds=seconds))
        if issubclass(cls, enum.Enum):
            if self._encodes:
                return _checked(cls, name, lambda member: _plain(member.value))
            return _guarded(cls, name)
        if form := _text_form(cls):
            return _checked(cls, name, form[0]) if self._encodes else _checked(str, name, form[1])
        if hasattr(cls, "model_validate_json"):  # Pydantic
            if self._encodes:
                settings = {"mode": "json", "by_alias": True, "round_trip": True}
                return _checked(cls, name, lambda model: _plain(model.model_dump(**settings)))
            return _guarded(lambda value: cls.model_validate_json(dumps(value)), name)
        if dataclasses.is_dataclass(cls) or hasattr(cls, "_fields") or hasattr(cls, "__total__"):
            return self._records.get(cls) or self._record(cls)
        return None

    def _alias(self, alias: Any) -> Convert:
        if alias not in self._records:
            self._records[alias] = lambda value: target(value)
            target = self.compile(alias.__value__)
        return self._records[alias]

    def _literal(self, allowed: tuple[Any, ...]) -> Convert:
        pairs = [(each, each.value if isinstance(each, enum.Enum) else each) for each in allowed]

        def convert(value: Any) -> Any:
            for pair in pairs:
                source, target = pair if self._encodes else pair[::-1]
                if type(value) is type(source) and value == source:
                    return target
            raise Mismatch(f"expected one of {', '.join(map(repr, allowed))}, got {value!r}")

        return convert

    def _union(self, hints: tuple[Any, ...]) -> Convert:
        if _NONE in hints:
            others = self.compile(Union[tuple(hint for hint in hints if hint is not _NONE)])
            return lambda value: None if value is None else others(value)
        # An integer also matches `float`, so that alternative comes last.
        hints = tuple(sorted(hints, key=lambda hint: hint is float))
        names = " | ".join(getattr(hint, "__name__", str(hint)) for hint in hints)
        decoders = [converter(h, "decode") if self._encodes else self.compile(h) for h in hints]
        if self._mode == "decode_known":  # An exact match takes precedence.
            decoders = [converter(hint, "decode") for hint in hints] + decoders
        encoders = [self.compile(hint) for hint in hints] if self._encodes else []

        def first_match(alternatives: list[Convert], value: Any) -> Any:
            for convert in alternatives:
                try:
                    return convert(value)
                except Mismatch:
                    pass
            raise Mismatch(f"expected {names}, got {type(value).__name__}")

        def encode(value: Any) -> Any:
            encoded = first_match(encoders, value)
            decoded = first_match(decoders, encoded)
            if type(decoded) is not type(value) and decoded != value:
                raise Mismatch(
                    f"{names} is ambiguous in JSON: this {type(value).__name__} would arrive as "
                    f"{type(decoded).__name__}. Use one type, or classes with a Literal field"
                )
            return encoded

        return encode if self._encodes else lambda value: first_match(decoders, value)

    def _tuple(self, hints: tuple[Any, ...]) -> Convert:
        items = [self.compile(hint) for hint in hints]

        def convert(value: Any) -> Any:
            _expect(value, (list, tuple), "tuple")
            if len(value) != len(items):
                raise Mismatch(f"expected {len(items)} items, got {len(value)}")
            return tuple(convert_at(f"[{i}]", item, value[i]) for i, item in enumerate(items))

        return convert

    def _collection(self, cls: type, hint: Any) -> Convert:
        item = self.compile(hint)

        def convert(value: Any) -> Any:
            items = [convert_at(f"[{index}]", item, each) for index, each in enumerate(value)]
            if self._encodes and isinstance(value, (set, frozenset)):
                items.sort(key=dumps)  # A repeated submit must have the same payload.
            return items if self._encodes else cls(items)

        return _checked((list, tuple, set, frozenset, range), cls.__name__, convert)

    def _mapping(self, key_hint: Any, hint: Any) -> Convert:
        key, item = self.compile(str if key_hint is Any else key_hint), self.compile(hint)
        base = getattr(key_hint, "__supertype__", key_hint)
        is_numeric = isinstance(base, type) and issubclass(base, int) and base is not bool

        def convert_key(name: Any) -> Any:
            if not self._encodes:
                return key(int(name) if is_numeric else name)
            encoded = str(int(key(name))) if is_numeric else key(name)
            _expect(encoded, str, "a key that is a string in JSON")
            return encoded

        def convert(value: Any) -> Any:
            return {
                convert_at(f" key {name!r}", convert_key, name): convert_at(f"[{name!r}]", item, v)
                for name, v in value.items()
            }

        return _checked(abc.Mapping, "dict", convert)

    def _record(self, cls: Any) -> Convert:
        """Converts a dataclass, a NamedTuple or a TypedDict to and from an object."""
        is_dict = issubclass(cls, dict)
        fields: dict[str, Convert] = {}

        def convert_fields(value: Any) -> Any:
            unknown = [name for name in value if name not in fields]
            if unknown and self._mode != "decode_known":
                raise UnknownField(f"{cls.__name__} has no field {unknown[0]!r}")
            if is_dict and (missing := sorted(cls.__required_keys__ - value.keys() - optional)):
                raise Mismatch(f"{cls.__name__} needs the field {missing[0]!r}")
            present = [name for name in fields if name in value]
            return {name: convert_at(f".{name}", fields[name], value[name]) for name in present}

        def encode(value: Any) -> Any:
            if type(value) is not cls:  # A subclass would lose its own fields.
                raise Mismatch(f"expected {cls.__name__}, got {type(value).__name__}")
            return convert_fields({name: getattr(value, name) for name in fields})

        decode = _checked(dict, cls.__name__, lambda value: cls(**convert_fields(value)))
        self._records[cls] = encode if self._encodes and not is_dict else decode
        hints = typing.get_type_hints(cls)
        # `__required_keys__` overlooks NotRequired in annotations that are strings.
        annotated = typing.get_type_hints(cls, include_extras=True)
        optional = {n for n, hint in annotated.items() if "NotRequired[" in str(hint)}
        if dataclasses.is_dataclass(cls):
            names = [field.name for field in dataclasses.fields(cls) if field.init]
        else:
            names = list(getattr(cls, "_fields", hints))
        fields.update({name: self.compile(hints.get(name, Any)) for name in names})
        return self._records[cls]
