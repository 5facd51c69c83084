"""Converts the values of steps and cursors to and from JSON, according to their types."""

from __future__ import annotations

import asyncio
import collections.abc as abc
import functools
import inspect
import json
import typing
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from .._cluster._checkpoints import VALUE_BYTES_MAX, Kind
from .._core import Final
from .._values._codec import Codec, dumps
from .._values._hints import type_hints

# The number of type hints whose conversions are kept.
CODECS_MAX = 256

_PLAIN = (type(None), bool, int, float, str, list, dict)

_result_hints: weakref.WeakKeyDictionary[Callable[..., Any], Any] = weakref.WeakKeyDictionary()


def hint_of_initial(initial: object) -> Any:
    """A cursor that starts as plain JSON accepts any plain JSON, so `None` can become a string."""
    return Any if type(initial) in _PLAIN else type(initial)


def hint_of_result(function: Any, args: Sequence[object]) -> Any:
    """Returns the type that a call returns or, if that is awaitable, that awaiting it returns."""
    if function is asyncio.to_thread and args:
        return hint_of_result(args[0], args[1:])
    if isinstance(function, type):
        return function
    if isinstance(function, functools.partial):
        return hint_of_result(function.func, (*function.args, *args))
    if inspect.ismethod(function):
        return hint_of_result(function.__func__, args)
    if not inspect.isfunction(function):
        if hasattr(function, "__wrapped__"):  # a task, or Django's `sync_to_async`
            return hint_of_result(function.__wrapped__, args)
        call = type(function).__call__
        return hint_of_result(call, args) if inspect.isfunction(call) else Any
    if function not in _result_hints:
        hint = type_hints(function).get("return", Any)
        if typing.get_origin(hint) in (abc.Awaitable, abc.Coroutine, asyncio.Future, asyncio.Task):
            hint = (Any, *typing.get_args(hint))[-1]
        _result_hints[function] = hint
    return _result_hints[function]


@functools.lru_cache(CODECS_MAX)
def _codec(hint: Any) -> Codec:
    return Codec("a step or cursor", "value", hint)


class ValueCodec:
    """The conversions of one step or cursor. Its errors are final, because a retry cannot help."""

    def __init__(self, kind: Kind, name: str, hint: Any) -> None:
        self._kind, self.name, self._codec = kind, name, _codec(hint)
        for unsupported in self._codec.unsupported:  # A step must fail before it has an effect.
            raise Final(
                f"invalid type of {kind} {name!r}: JSON cannot represent {unsupported!r}. Use an "
                "id or a dataclass, or raftq.register_type"
            )

    def encode(self, value: object) -> bytes:
        try:
            data = dumps(self._codec.encode(value))
        except (TypeError, ValueError) as error:
            raise Final(f"cannot save {self._kind} {self.name!r}: {error}") from error.__cause__
        if len(data) > VALUE_BYTES_MAX:
            raise Final(
                f"{self._kind} {self.name!r} has a value of {len(data)} bytes, and the limit is "
                f"{VALUE_BYTES_MAX}: store the data elsewhere, and save a reference to it"
            )
        return data

    def decode(self, data: bytes) -> Any:
        try:
            return self._codec.decode_known(json.loads(data.decode("utf-8-sig")))
        except (TypeError, ValueError) as error:
            raise Final(
                f"the saved value of {self._kind} {self.name!r} does not match its type: {error}. "
                "If the type has changed, run `raftq dead retry --restart`"
            ) from error.__cause__
