"""Converts a function's arguments and result to and from JSON."""

from __future__ import annotations

import inspect
import json
import typing
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

from ._codec import Convert, Mismatch, Mode, UnknownField, convert_at, converter, dumps
from ._core import Map

_Parameter = inspect.Parameter
_POSITIONAL = (_Parameter.POSITIONAL_ONLY, _Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC = (_Parameter.VAR_POSITIONAL, _Parameter.VAR_KEYWORD)


class Signature:
    """The parameters and result of a task. A payload is an object of the arguments by name."""

    def __init__(self, task: str, function: Callable[..., Any]) -> None:
        self._task, self._function = task, function
        self._signature = inspect.signature(function)
        self.parameters = self._signature.parameters
        kinds = [each.kind for each in self.parameters.values()]
        # The parameter that receives the result of a previous step.
        self.input = next(iter(self.parameters)) if kinds and kinds[0] in _POSITIONAL else None
        self._takes_keywords = not {_Parameter.POSITIONAL_ONLY, *_VARIADIC} & set(kinds)
        self._required = [
            name
            for name, each in self.parameters.items()
            if each.default is each.empty and each.kind not in _VARIADIC
        ]

    @cached_property
    def _converters(self) -> dict[tuple[str, Mode], Convert]:
        """Built at first use, because a hint may name a class that is defined after the task."""
        try:
            hints = typing.get_type_hints(self._function)
        except (NameError, TypeError) as error:
            raise TypeError(f"cannot evaluate the type hints of {self._task}: {error}") from error
        converters = {}
        modes: tuple[Mode, ...] = ("encode", "decode", "decode_known")
        for name in (*self.parameters, "return"):
            hint, parameter = hints.get(name, Any), self.parameters.get(name)
            if parameter and parameter.kind is _Parameter.VAR_POSITIONAL:
                hint = tuple[hint, ...]  # type: ignore[valid-type]
            elif parameter and parameter.kind is _Parameter.VAR_KEYWORD:
                hint = dict[str, hint]  # type: ignore[valid-type]
            elif parameter and parameter.default is None:
                hint = typing.Optional[hint]
            try:
                converters.update({(name, mode): converter(hint, mode) for mode in modes})
            except (NameError, TypeError) as error:
                raise TypeError(f"invalid type hint for {name} of {self._task}: {error}") from None
        return converters

    def check_hints(self) -> None:
        """Raises TypeError if JSON cannot represent a parameter or the result."""
        _ = self._converters

    def bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Map:
        """Returns the given arguments by name."""
        try:
            return self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"invalid call of {self._task}: {error}") from None

    def with_defaults(self, arguments: Map) -> Map:
        defaults = {n: p.default for n, p in self.parameters.items() if p.default is not p.empty}
        return {**defaults, **arguments}

    def encode_arguments(self, arguments: Map) -> bytes:
        try:
            return dumps({name: self._convert(name, "encode", v) for name, v in arguments.items()})
        except Mismatch as error:
            raise TypeError(f"invalid argument of {self._task}: {error}") from None

    def decode_arguments(self, payload: bytes) -> Map:
        try:
            values = json.loads(payload.decode("utf-8-sig") or "{}")
        except (ValueError, RecursionError) as error:
            raise Mismatch(f"not JSON: {error}").at("payload") from None
        if values is None:  # Node.js and Rust submit a job without arguments as `null`.
            return {}
        if not isinstance(values, dict):
            raise Mismatch("expected a JSON object of the arguments by name").at("payload")
        for name in values:
            if name not in self.parameters:
                raise UnknownField("the task has no such parameter").at(name)
        return {name: self._convert(name, "decode", value) for name, value in values.items()}

    def decode_input(self, value: object) -> Map:
        """Returns the argument for the result, or the results, of the previous step."""
        if self.input is None:
            raise Mismatch("the task has no parameter for the previous result").at("input")
        return {self.input: self._convert(self.input, "decode_known", value)}

    def to_call(self, arguments: Map) -> tuple[Sequence[object], Map]:
        """Returns the positional and keyword arguments."""
        for name in self._required:
            if name not in arguments:
                raise Mismatch("the argument is missing").at(name)
        if self._takes_keywords:
            return (), arguments
        bound = self._signature.bind_partial()
        bound.arguments.update(arguments)
        bound.apply_defaults()
        return bound.args, bound.kwargs

    def encode_result(self, value: object) -> bytes:
        return dumps(convert_at("result", self._converters["return", "encode"], value))

    def decode_result(self, value: object) -> Any:
        return convert_at("result", self._converters["return", "decode_known"], value)

    def _convert(self, name: str, mode: Mode, value: object) -> Any:
        return convert_at(name, self._converters[name, mode], value)
