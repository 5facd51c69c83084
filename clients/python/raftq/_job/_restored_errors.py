"""Rebuilds an exception from its record, with classes that the process has already imported.

Reading a part that was not saved fails the job, because a default could choose another branch.
"""

from __future__ import annotations

import contextlib
import enum
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, NoReturn

from .._core import Final, Map
from ._error_records import LOST, name_of

# These only display an exception, so for them an unsaved part is simply absent.
_REPORTERS = ("traceback", "logging", "sentry_sdk", "opentelemetry", "pprint")

# A function or a client can define a class many times. A copy belongs to the newest of them.
NAMESAKES_MAX = 64

_COPY = "_raftq_copy"

# What the `__new__` of a native class requires. Its methods would report these as the details.
_PLACEHOLDERS: dict[str, tuple[Any, ...]] = {
    "pydantic_core._pydantic_core.ValidationError": ("", []),
}

_READ_INSIDE = "read it inside the step, and return or raise the decision"


class Restorer:
    """Restores the error of one step."""

    def __init__(
        self, step: str, fail: Callable[[Exception], NoReturn], is_live: Callable[[], bool]
    ) -> None:
        self._step, self._fail, self._is_live = step, fail, is_live
        self._errors = _subclasses(BaseException)
        self.doubt = ""
        """Why the copy may choose another branch than the original, and the remedy."""

    def restore(self, record: Any) -> Exception:
        try:
            error = self._error(record, is_needed=True)
            if "lacks" in record and not self.doubt:
                self.doubt = f"its error's {record['lacks']} was not saved: {_READ_INSIDE}"
            return error
        except Exception:
            classes = record.get("classes") if isinstance(record, dict) else None
            self._needs(f"its error of class {classes[0]}" if classes else "its error")

    def note_read(self, path: str) -> None:
        """Returns only if the reader is not the task."""
        frame: FrameType | None = sys._getframe()
        while frame and frame.f_globals.get("__name__") in (__name__, "abc"):
            frame = frame.f_back
        package = str(frame.f_globals.get("__name__")).partition(".")[0] if frame else ""
        if self._is_live() and package not in _REPORTERS:
            self._needs(path)

    def read_unsaved(self, path: str) -> NoReturn:
        self.note_read(path)
        raise AttributeError(f"{path} was not saved with the failure of step {self._step!r}")

    def _needs(self, what: str) -> NoReturn:
        self._fail(
            Final(
                f"step {self._step!r} failed in an earlier attempt, and the task now needs {what}, "
                f"which was not saved: {_READ_INSIDE}"
            )
        )

    def _error(self, record: Map, is_needed: bool = False) -> Exception:
        """A cause whose class cannot be copied becomes one of its base classes."""
        for name in filter(self._errors.__contains__, record["classes"]):
            try:
                error = self._instance(self._errors[name], name == record["classes"][0], record)
            except Exception:
                if is_needed:
                    raise
                continue
            if name != record["classes"][0]:
                self.doubt = self.doubt or (
                    f"this worker has not imported {record['classes'][0]}: import it at the top of "
                    "the task's module"
                )
            if "notes" in record:
                vars(error)["__notes__"] = list(record["notes"])
            if "cause" in record:
                object.__setattr__(error, "__cause__", self._error(record["cause"]))
            return error
        raise TypeError("not an exception")

    def _instance(self, classes: list[Any], is_own: bool, record: Map) -> Exception:
        """Uses the class itself if that loses nothing, and otherwise a subclass of that name."""
        members = [self._error(it, is_needed=True) for it in record.get("members", ())]
        arguments = (record["message"], members) if members else ()
        native = _native_base(classes[-1])
        if name_of(native) in _PLACEHOLDERS:
            copy = self._subclass(classes, is_own, record)
            for name in vars(native).keys() - record["fields"].keys():
                if not name.startswith("_"):
                    setattr(copy, name, _Unsaved(self, f"{copy.__name__}.{name}"))
            return self._filled(copy, _PLACEHOLDERS[name_of(native)], record)
        if is_own and len(classes) == 1 and LOST not in record["fields"].values():
            with contextlib.suppress(Exception):
                error = self._filled(classes[0], arguments, record)
                if str(error) == record["text"] and hasattr(error, "args"):
                    return error
        return self._filled(self._subclass(classes, is_own, record), arguments, record)

    def _subclass(self, classes: list[Any], is_own: bool, record: Map) -> Any:
        cls, text = classes[-1], record["text"]
        module, _, name = record["classes"][0].rpartition(".")
        body: Map = {
            "__module__": cls.__module__ if is_own else module,
            "__qualname__": cls.__qualname__ if is_own else name,
            "__str__": lambda _: text,
            "__repr__": lambda _: f"{name}({text!r})",
            "__reduce__": lambda _: (Exception, (f"{name}: {text}",)),
            _COPY: True,
        }
        for field, value in record["fields"].items():  # None hides a slot that may be read-only.
            body[field] = _Unsaved(self, f"{name}.{field}") if value == LOST else None
        if not is_own or hasattr(cls, "__getattr__"):
            body["__getattr__"] = lambda _, field: self.read_unknown(name, field)
        return type(name, tuple(reversed(classes[-NAMESAKES_MAX:])), body)

    def read_unknown(self, path: str, field: str) -> NoReturn:
        if field.startswith("__"):
            raise AttributeError(field)
        self.read_unsaved(f"{path}.{field}")

    def _filled(self, cls: Any, arguments: tuple[Any, ...], record: Map) -> Exception:
        """Calls no constructor of the application, whose parameters are unknown."""
        native = _native_base(cls)
        error: Exception = native.__new__(cls, *arguments)
        for name, saved in record["fields"].items():
            # An OSError shows a `filename` that was set to None.
            is_default = saved is None and name in dir(native)
            if saved != LOST and not is_default:
                value = self.value(saved, f"{cls.__name__}.{name}", error, record["text"])
                object.__setattr__(error, name, value)
        return error

    def value(self, saved: Any, path: str, owner: object = None, text: str = "") -> Any:
        if type(saved) is not dict:
            return saved
        ((kind, inside),) = saved.items()
        if kind in ("list", "tuple"):
            items = [self.value(it, path, owner, text) for it in inside]
            return items if kind == "list" else tuple(items)
        if kind == "span":
            return text[slice(*inside)]
        if kind == "self":
            return owner
        if kind == "error":
            return self._error(inside)
        if kind == "enum" and (classes := _subclasses(enum.Enum).get(inside[0])):
            return classes[-1][inside[1]]
        return _Parts(self, path, inside if kind == "parts" else {})


class _Unsaved:
    """An attribute that the original exception had."""

    def __init__(self, restorer: Restorer, path: str) -> None:
        self._restorer, self._path = restorer, path

    def __get__(self, error: object, cls: object = None) -> Any:
        if error is None:
            return self
        self._restorer.note_read(self._path)
        return () if self._path.endswith(".args") else None


class _Parts:
    """The saved fields of an object or a dict, such as the status of a response."""

    def __init__(self, restorer: Restorer, path: str, parts: Map) -> None:
        self.__restorer, self.__path, self.__parts = restorer, path, parts

    def __repr__(self) -> str:
        return f"<saved parts of {self.__path}>"

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_Parts__"):  # `copy` makes an empty instance.
            raise AttributeError(name)
        if name not in self.__parts:
            self.__restorer.read_unknown(self.__path, name)
        return self[name]

    def __getitem__(self, name: Any) -> Any:
        if name not in self.__parts:
            self.__restorer.read_unsaved(f"{self.__path}[{name!r}]")
        return self.__restorer.value(self.__parts[name], f"{self.__path}.{name}")

    def get(self, name: Any, default: object = None) -> Any:
        return self[name]

    def __contains__(self, name: object) -> bool:
        return name in self.__parts or self.__whole(False)

    def __whole(self, default: Any) -> Any:
        self.__restorer.note_read(f"all of {self.__path}")
        return default

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        """`isinstance` reads this."""
        return self.__whole(_Parts)

    def __bool__(self) -> bool:
        return bool(self.__whole(False))

    def __eq__(self, other: object) -> bool:
        return other is not None and self.__whole(self is other)

    def __hash__(self) -> int:
        return int(self.__whole(id(self)))

    def __len__(self) -> int:
        return int(self.__whole(0))

    def __iter__(self) -> Any:
        return self.__whole(iter(()))

    def __str__(self) -> str:
        return str(self.__whole(repr(self)))


def _native_base(cls: type) -> Any:
    return next(it for it in cls.__mro__ if type(vars(it).get("__new__")) is type(len))


def _subclasses(root: type) -> dict[str, list[Any]]:
    """Returns the imported classes by name, oldest first, without those of restored errors."""
    found: dict[str, list[Any]] = {}
    classes, seen = [root], {id(root)}
    for cls in classes:
        found.setdefault(name_of(cls), []).append(cls)
        children: list[type] = type.__subclasses__(cls)
        for each in children:
            if id(each) not in seen and _COPY not in vars(each):
                seen.add(id(each))
                classes.append(each)
    return found
