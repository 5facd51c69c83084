"""Converts between Python values and JSON, according to type hints.

An argument or a result is rejected unless the receiver would get an equal value.
"""

from __future__ import annotations

import base64
import collections.abc as abc
import contextlib
import dataclasses
import enum
import functools
import json
import math
import types
import typing
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any, Callable, Literal, TypeVar, Union
from uuid import UUID

from .._core import _redact, _warn
from ._hints import Unresolved, type_hints
from ._mismatch import Mismatch as Mismatch
from ._mismatch import UnknownField as UnknownField
from ._mismatch import check_equal
from ._pydantic import PydanticType, is_pydantic
from ._unset import UnsetKey

T = TypeVar("T")
Convert = Callable[[Any], Any]
Mode = Literal["encode", "decode", "decode_set", "decode_lenient", "decode_known", "decode_exact"]
"""`decode` rejects every unknown field. `decode_set` skips those that were unset in a model, and
`decode_lenient` all those of a model. Results use `decode_known`, which skips those of any class,
because a newer worker may have added them. Signals use `decode_exact`, which also keeps a model
from coercing a value to a number or a boolean."""

# The keys that a model may lack in each mode.
_SKIPPED: dict[Mode, type[str]] = {
    "decode_set": UnsetKey,
    "decode_lenient": str,
    "decode_known": str,
}

_NONE = type(None)
_UNIONS = (Union, getattr(types, "UnionType", Union))
_COLLECTIONS: dict[object, type] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}


_registered: dict[type, tuple[Convert, Convert]] = {}


def register_type(cls: type[T], encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
    """Lets tasks take and return a class. `encode` returns plain JSON, and `decode` reverses it.

    Call this at import time. A submit also calls `decode`, to check that the value survives.

    A parameter of an unregistered class is rejected only when a submit passes a value for it.
    """
    if not isinstance(cls, type) or not callable(encode) or not callable(decode):
        raise TypeError("register_type needs a class and two functions")
    _registered[cls] = encode, decode


class Codec:
    """The conversions of one parameter, or of a result."""

    def __init__(self, task: str, name: str, hint: Any, is_result: bool = False) -> None:
        self._task, self._name, self._hint, self._is_result = task, name, hint, is_result
        compiler = _Compiler("encode")
        self._encode = compiler.compile(hint)
        self._decoders: dict[Mode, Convert] = {}
        # The parts of the hint that JSON cannot represent. Their values are rejected.
        self.unsupported = compiler.unsupported
        self.has_models = compiler.has_models
        self._compares_fields = compiler.has_models or compiler.has_uncompared_fields
        # The classes whose values are the same in JSON, and need neither conversion nor check.
        scalars = (_NONE, bool, int, str)
        matching = scalars if hint is Any else [each for each in scalars if each is hint]
        self._unchanged = {each for each in matching if each not in _registered}

    def encode(self, value: Any) -> Any:
        if type(value) in self._unchanged and (type(value) is not str or value.isascii()):
            return value
        data = convert_at(self._name, self._encode, value)
        check = self._check_result if self._is_result else self._check
        convert_at(self._name, functools.partial(check, value), data)
        return data

    def decode(self, data: object, is_strict: bool) -> Any:
        """Unless `is_strict`, a model drops unknown fields, as Pydantic does by default."""
        if type(data) in self._unchanged:
            return data
        try:
            return convert_at(self._name, self._decoder("decode"), data)
        except UnknownField as error:
            if not self.has_models:
                raise
            mode: Mode = "decode_set" if is_strict else "decode_lenient"
            value = convert_at(self._name, self._decoder(mode), data)
            if not is_strict:
                text = _redact(f"{self._task} ignores a field of a job: {error}")
                _warn(f"{self._name} of {self._task}", text)
            return value

    def decode_known(self, data: object) -> Any:
        return convert_at(self._name, self._decoder("decode_known"), data)

    def decode_exact(self, data: object) -> Any:
        return convert_at(self._name, self._decoder("decode_exact"), data)

    def _decoder(self, mode: Mode) -> Convert:
        if mode not in self._decoders:
            self._decoders[mode] = converter(self._hint, mode)
        return self._decoders[mode]

    def _check(self, value: object, data: Any) -> None:
        check_equal(value, self._decoder("decode")(_through_text(data)))

    def _check_result(self, value: object, data: Any) -> None:
        try:
            received = self._decoder("decode_known")(_through_text(data))
            check_equal(value, received, _as_own_class if self._compares_fields else None)
        except (Mismatch, RecursionError):
            raise
        except Exception as error:  # of a validator. A retry would repeat the work, and the error.
            raise Mismatch(f"reading it would raise {type(error).__name__}") from error


def _through_text(data: Any) -> Any:
    """Only containers and unpaired surrogates can change on the way through JSON text."""
    is_stable = isinstance(data, (int, float)) or isinstance(data, str) and data.isascii()
    return data if is_stable else json.loads(dumps(data))


def _as_own_class(model: Any) -> Any:
    """Returns a model as it reaches a task whose hint names the model's own class."""
    codec = PydanticType(type(model))
    return codec.decode(codec.encode(model, is_argument=False), str)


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
    """Returns the conversion for a type hint."""
    return _Compiler(mode).compile(hint)


def _reject_lazy(value: object) -> None:
    if type(value).__name__ == "__proxy__":  # Django's class, whose name tells a user nothing
        raise Mismatch("a lazy translation cannot be sent: convert it with str()")


def _expect(value: object, classes: type | tuple[type, ...], name: str) -> None:
    if not isinstance(value, classes) or isinstance(value, bool) and classes is not bool:
        _reject_lazy(value)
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
    _reject_lazy(value)
    raise Mismatch(f"{type(value).__name__} is not JSON: convert it, or add a type hint for it")


def _plain_despite(hint: type[Unresolved], value: Any) -> Any:
    try:
        return _plain(value)
    except Mismatch as error:
        error.args = (f"expected plain JSON, because the hint cannot be evaluated: {hint.reason}",)
        raise


def _unsupported(hint: Any, value: Any) -> Any:
    raise Mismatch(
        f"JSON cannot represent {hint!r}: pass an id or a dataclass, or use raftq.register_type"
    )


def _member(cls: Any, value: Any) -> Any:
    try:
        return cls(value)
    except ValueError as error:
        raise UnknownField(str(error)) from None


def _exact_member(cls: Any, value: Any) -> Any:
    member = _member(cls, value)
    if isinstance(value, bool) != isinstance(member.value, bool):  # True equals 1.
        raise Mismatch(f"expected {cls.__name__}, got {type(value).__name__}")
    return member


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


def _time_with_zone(value: time) -> str:
    if value.tzinfo and value.utcoffset() is None:
        raise ValueError("its time zone would be lost: use a datetime or a fixed offset")
    return time.isoformat(value)


def _from_base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


def _has_other_attributes(sent: object, rebuilt: object, fields: abc.Collection[str]) -> bool:
    """Whether two records differ outside their fields, where `==` does not look."""
    try:
        for name in getattr(sent, "__dict__", {}).keys() - set(fields):
            check_equal(getattr(sent, name), getattr(rebuilt, name, None))
    except (TypeError, ValueError):
        return True
    return False


class _Compiler:
    """Builds the conversions of one mode, so that hints are inspected once and not for each job."""

    def __init__(self, mode: Mode) -> None:
        self._mode, self._encodes = mode, mode == "encode"
        self.unsupported: list[Any] = []
        self.has_models = self.has_uncompared_fields = False
        self._records: dict[type, Convert] = {}  # lets a class refer to itself

    def compile(self, hint: Any) -> Convert:
        origin, args = typing.get_origin(hint) or hint, typing.get_args(hint)
        if hint is Any or hint is object or isinstance(hint, typing.TypeVar):
            return _plain if self._encodes else lambda value: value
        if isinstance(origin, type) and issubclass(origin, Unresolved):
            return functools.partial(_plain_despite, hint) if self._encodes else lambda value: value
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
        self.unsupported.append(hint)
        return functools.partial(_unsupported, hint)

    def _class(self, cls: Any) -> Convert | None:
        name = cls.__name__
        if cls in _registered:
            encode, decode = _registered[cls]
            if self._encodes:
                return _checked(cls, name, lambda value: _plain(encode(value)))
            return _guarded(decode, name)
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
            find = _exact_member if self._mode == "decode_exact" else _member
            return _guarded(functools.partial(find, cls), name)
        if cls is time and self._encodes:
            return _checked(cls, name, _time_with_zone)
        if form := _text_form(cls):
            return _checked(cls, name, form[0]) if self._encodes else _checked(str, name, form[1])
        if is_pydantic(cls):
            codec, mode, self.has_models = PydanticType(cls), self._mode, True
            if self._encodes:
                return _guarded(lambda value: _plain(codec.encode(value, mode == "encode")), name)
            if mode == "decode_exact":
                return _guarded(codec.decode_exact, name)
            return _guarded(lambda data: codec.decode(data, _SKIPPED.get(mode)), name)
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
            raise UnknownField(f"expected one of {', '.join(map(repr, allowed))}, got {value!r}")

        return convert

    def _union(self, hints: tuple[Any, ...]) -> Convert:
        if _NONE in hints:
            others = self.compile(Union[tuple(hint for hint in hints if hint is not _NONE)])
            return lambda value: None if value is None else others(value)
        # An integer also matches `float`, so that alternative comes last.
        hints = tuple(sorted(hints, key=lambda hint: hint is float))
        names = " | ".join(getattr(hint, "__name__", str(hint)) for hint in hints)
        decoders = [converter(h, "decode") if self._encodes else self.compile(h) for h in hints]
        if self._mode in _SKIPPED:  # An exact match takes precedence.
            decoders = [converter(hint, "decode") for hint in hints] + decoders
        encoders = [self.compile(hint) for hint in hints] if self._encodes else []

        def first_match(alternatives: list[Convert], value: Any) -> Any:
            unknown = None
            for convert in alternatives:
                try:
                    return convert(value)
                except UnknownField as error:
                    unknown = unknown or error
                except Mismatch:
                    pass
            if unknown and not self._encodes:
                raise unknown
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
        late: list[str] = []  # the fields with `init=False`
        init_vars: list[str] = []
        decoder = functools.cache(lambda: converter(cls, "decode"))

        def convert_fields(value: Any) -> Any:
            unknown = [name for name in value if name not in fields]
            if unknown and self._mode not in ("decode_known", "decode_exact"):
                raise UnknownField(f"{cls.__name__} has no field {unknown[0]!r}")
            if is_dict and (missing := sorted(cls.__required_keys__ - value.keys() - optional)):
                raise Mismatch(f"{cls.__name__} needs the field {missing[0]!r}")
            present = [name for name in fields if name in value]
            return {name: convert_at(f".{name}", fields[name], value[name]) for name in present}

        def encode(value: Any) -> Any:
            if type(value) is not cls:  # A subclass would lose its own fields.
                raise Mismatch(f"expected {cls.__name__}, got {type(value).__name__}")
            data = convert_fields({n: getattr(value, n) for n in fields if n not in late})
            if not late and not init_vars:
                return data
            # Such a field is sent only if the worker would not compute the same value.
            rebuilt = None
            with contextlib.suppress(Exception):  # `Codec` reports this.
                rebuilt = decoder()(json.loads(dumps(data)))
            for name in (n for n in late if cls.__dataclass_fields__[n].compare):
                # The worker creates the field itself if it is, for example, a lock.
                with contextlib.suppress(Mismatch, AttributeError):
                    encoded = fields[name](getattr(value, name))
                    if not hasattr(rebuilt, name) or getattr(rebuilt, name) != getattr(value, name):
                        data[name] = encoded
            if init_vars and rebuilt is not None and _has_other_attributes(value, rebuilt, fields):
                raise Mismatch(f"the InitVar {', '.join(init_vars)} is not sent: make it a field")
            return data

        def build(data: Any) -> Any:
            values = convert_fields(data)
            record = cls(**{name: value for name, value in values.items() if name not in late})
            for name in values.keys() & late:
                object.__setattr__(record, name, values[name])  # The class may be frozen.
            return record

        decode = _checked(dict, cls.__name__, build)
        self._records[cls] = encode if self._encodes and not is_dict else decode
        hints = type_hints(cls)
        # `__required_keys__` overlooks NotRequired in annotations that are strings.
        annotated = type_hints(cls, include_extras=True)
        optional = {n for n, hint in annotated.items() if "NotRequired[" in str(hint)}
        if dataclasses.is_dataclass(cls):
            names = [field.name for field in dataclasses.fields(cls)]
            self.has_uncompared_fields |= not all(it.compare for it in dataclasses.fields(cls))
            late += [field.name for field in dataclasses.fields(cls) if not field.init]
            init_vars += [n for n, hint in hints.items() if isinstance(hint, dataclasses.InitVar)]
        else:
            names = list(getattr(cls, "_fields", hints))
        fields.update({n: self.compile(hints.get(n, Any)) for n in names if n not in late})
        reported = len(self.unsupported)
        fields.update({name: self.compile(hints.get(name, Any)) for name in late})
        del self.unsupported[reported:]
        return self._records[cls]
