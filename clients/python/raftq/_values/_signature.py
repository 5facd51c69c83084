"""Converts a function's arguments and result to and from JSON."""

from __future__ import annotations

import inspect
import itertools
import json
import typing
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from typing import Any

from .._core import Map
from . import _unset
from ._codec import Codec, Mismatch, UnknownField, dumps
from ._hints import signature, type_hints

_Parameter = inspect.Parameter
_POSITIONAL = (_Parameter.POSITIONAL_ONLY, _Parameter.POSITIONAL_OR_KEYWORD)
_KEYWORD = (_Parameter.POSITIONAL_OR_KEYWORD, _Parameter.KEYWORD_ONLY)
_VARIADIC = (_Parameter.VAR_POSITIONAL, _Parameter.VAR_KEYWORD)

_parse_json = json.JSONDecoder().decode

# Starts the payload of a job that runs only if a prerequisite has failed. Metadata would not do:
# a worker that lacks the feature must postpone the job, as it does for an unknown parameter.
ON_FAILURE = b'{"$on_failure":true'


class Signature:
    """The parameters and result of a task. A payload is an object of the arguments by name."""

    def __init__(
        self,
        task: str,
        function: Callable[..., Any],
        injected: Collection[str] = (),
        uses_hints: bool = True,
        ignores_result: bool = False,
    ) -> None:
        self._task, self._function = task, function
        self._uses_hints, self._ignores_result = uses_hints, ignores_result
        declared = signature(function).parameters
        for name in injected:
            if name not in declared:
                raise ValueError(f"invalid injected: {task} has no parameter {name!r}")
        self._signature = inspect.Signature([p for n, p in declared.items() if n not in injected])
        self.parameters = self._signature.parameters
        kinds = {name: each.kind for name, each in self.parameters.items()}
        self._positional = [name for name, kind in kinds.items() if kind in _POSITIONAL]
        self._keywords = {name for name, kind in kinds.items() if kind in _KEYWORD}
        self._takes_all_by_name = len(self._keywords) == len(self.parameters)
        self._extras = next((n for n, k in kinds.items() if k is _Parameter.VAR_KEYWORD), None)
        # The parameter that receives the result of a previous step.
        self.input = next(iter(self._positional), None)
        self.is_decorated = hasattr(function, "__wrapped__")
        self._required = [
            name
            for name, each in self.parameters.items()
            if each.default is each.empty and each.kind not in _VARIADIC
        ]

    @cached_property
    def _codecs(self) -> dict[str, Codec]:
        """Built at first use, because a hint may name a class that is defined after the task."""
        try:
            hints = type_hints(self._function) if self._uses_hints else {}
            codecs = {n: Codec(self._task, n, self._hint(n, hints)) for n in self.parameters}
            hint = Any if self._ignores_result else hints.get("return", Any)
            return {**codecs, "return": Codec(self._task, "result", hint, is_result=True)}
        except (NameError, TypeError) as error:
            raise TypeError(f"cannot evaluate the type hints of {self._task}: {error}") from error

    @cached_property
    def _with_models(self) -> set[str]:
        return {name for name in self.parameters if self._codecs[name].has_models}

    def _hint(self, name: str, hints: Map) -> Any:
        hint, parameter = hints.get(name, Any), self.parameters[name]
        if parameter.kind is _Parameter.VAR_POSITIONAL:
            return tuple[hint, ...]  # type: ignore[valid-type]
        if parameter.kind is _Parameter.VAR_KEYWORD:
            return dict[str, hint]  # type: ignore[valid-type]
        return typing.Optional[hint] if parameter.default is None else hint

    def check_hints(self) -> None:
        """Raises TypeError if a job could fail after its work, because of its result's hint."""
        for hint in self._codecs["return"].unsupported:
            raise TypeError(
                f"invalid type hint for the result of {self._task}: JSON cannot represent "
                f"{hint!r}. Return an id, or set ignore_result=True"
            )

    def bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Map:
        """Returns the given arguments by name."""
        if not kwargs and len(args) == len(self._positional) == len(self.parameters):
            return dict(zip(self._positional, args))
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            advice = ". If a decorator supplies it, set injected=" if self.is_decorated else ""
            advice = advice if "missing" in str(error) else ""
            raise TypeError(f"invalid call of {self._task}: {error}{advice}") from None

    def with_defaults(self, arguments: Map) -> Map:
        defaults = {n: p.default for n, p in self.parameters.items() if p.default is not p.empty}
        return {**defaults, **arguments}

    def encode_arguments(self, arguments: Map) -> tuple[bytes, str | None]:
        """Returns the payload, and a description of the unset fields of its models."""
        self.check_hints()
        codecs = self._codecs
        try:
            data = {name: codecs[name].encode(value) for name, value in arguments.items()}
        except Mismatch as error:
            raise TypeError(f"invalid argument of {self._task}: {error}") from None
        models = self._with_models and {n: v for n, v in data.items() if n in self._with_models}
        unset = models and _unset.describe(models)
        return dumps(data), json.dumps(unset, separators=(",", ":")) if unset else None

    def decode_arguments(self, payload: bytes, unset: str | None, is_strict: bool) -> Map:
        values = parse_arguments(payload)
        if unset:
            _unset.restore(values, json.loads(unset))
        if self._extras or not values.keys() <= self._keywords:
            values = self._regroup(values)
        return {name: self._codecs[name].decode(value, is_strict) for name, value in values.items()}

    def _regroup(self, values: Map) -> Map:
        """Moves keywords into or out of `**kwargs`, which a payload has as one object. The version
        that submitted the job may have had other parameters."""
        extras = values.pop(self._extras, {}) if self._extras else {}
        if not isinstance(extras, dict):
            extras = {self._extras: extras}
        for name in [name for name in extras if name in self._keywords and name not in values]:
            values[name] = extras.pop(name)
        for name in [name for name in values if name not in self.parameters]:
            if self._extras is None:
                raise UnknownField("the task has no such parameter").at(name)
            extras[name] = values.pop(name)
        return {**values, self._extras: extras} if self._extras and extras else values

    def decode_input(self, value: object) -> Map:
        """Returns the argument for the result, or the results, of the previous step."""
        if self.input is None:
            raise Mismatch("the task has no parameter for the previous result").at("input")
        return {self.input: self._codecs[self.input].decode_known(value)}

    def check_complete(self, names: Collection[str | None]) -> None:
        for name in self._required:
            if name not in names:
                raise Mismatch("the argument is missing").at(name)

    def to_call(self, arguments: Map, positional: int) -> tuple[Sequence[object], Map]:
        """Returns `args` and `kwargs`. The submit passed `positional` arguments by position."""
        if self._takes_all_by_name:
            if not positional:
                return (), arguments
            kwargs = dict(arguments)
            names = itertools.takewhile(arguments.__contains__, self._positional[:positional])
            return [kwargs.pop(name) for name in names], kwargs
        bound = self._signature.bind_partial()
        bound.arguments.update(arguments)
        bound.apply_defaults()
        return bound.args, bound.kwargs

    def encode_result(self, value: object) -> bytes:
        data = None if self._ignores_result else self._codecs["return"].encode(value)
        return b"null" if data is None else dumps(data)

    def decode_result(self, value: object) -> Any:
        return self._codecs["return"].decode_known(value)


def parse_arguments(payload: bytes) -> Map:
    """Returns the arguments by name, as JSON values."""
    try:
        values = _parse_json(payload.decode("utf-8-sig") or "{}")
    except (ValueError, RecursionError) as error:
        raise Mismatch(f"not JSON: {error}").at("payload") from None
    if values is None:  # Node.js and Rust submit a job without arguments as `null`.
        return {}
    if not isinstance(values, dict):
        raise Mismatch("expected a JSON object of the arguments by name").at("payload")
    values.pop("$on_failure", None)
    return values


def arguments_of(payload: bytes) -> Map:
    """Like `parse_arguments`, but a payload in another format has no arguments."""
    try:
        return parse_arguments(payload)
    except Mismatch:
        return {}
