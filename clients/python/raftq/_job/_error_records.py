"""Describes an exception as JSON: its classes, its redacted text and its plain attributes.

A value is saved exactly or not at all, because a changed one could choose another branch. In a
record, a JSON object with one key stands for a value that JSON lacks.
"""

from __future__ import annotations

import contextlib
import enum
import json
import re
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any

from .._core import Map, _excerpt, error_text
from .._errors import GROUP

# A job's steps and failures share 1 MiB, which must hold 1,000 small records and their summaries.
RECORD_BYTES_MAX, SMALL_RECORD_BYTES = 32 << 10, 640
TEXT_CHARS_MAX, SUMMARY_CHARS_MAX, WORD_CHARS_MAX = 4096, 200, 64
SMALL_TEXT_CHARS = 100
ITEMS_MAX, DEPTH_MAX, ERRORS_MAX = 32, 3, 128

LOST: Map = {"lost": None}

# Inside an attribute, only fields with such names are saved. The rest may be a user's data.
_CODE_NAME = re.compile(r"(?i)code|status|type|reason|kind|errno")
_SECRET_NAME = re.compile(
    r"(?i)auth|cookie|pass|pwd|secret|token|signature|key|credential|session|security|verif|access"
    r"|card|iban|ssn|cv[cv]|(?<![a-z])(pin|pan|otp|pw|jwt|sig|dsn)(?![a-z])"
)
_REQUEST_NAME = re.compile(r"(?i)_*(request|config|headers|params|connection|env|environ)")
# Output, input and bodies can hold any secret. Only the codes inside them are saved.
_DATA_NAME = re.compile(
    r"(?i)(output|stdout|stderr|stdin|input|body|content|payload|data|text|doc|document|source|line"
    r"|object|value|raw|buffer|response|cmd|command|query|sql|statement)s?$"
)
_WORDS = re.compile(r"(?i)(?!basic |bearer )[\w .,:/'()+-]*")
_CARD = re.compile(r"(?<![0-9])[2-6](?:[ -]?[0-9]){12,18}(?![0-9])")
_LONG_WORD = re.compile(r"[A-Za-z0-9_+=-]{20,}")
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_API_KEY = re.compile(r"\b(?:[sr]k_(?:live|test)_|whsec_|gh[opsu]_|xox[a-z]-|AKIA)[\w-]+")


def record_of(error: BaseException, room: int = RECORD_BYTES_MAX) -> Map | None:
    """Shortens the texts, and then omits attributes and causes, if the record exceeds `room` bytes.
    Returns None if even that is too large, or the exception is broken."""
    room = min(max(room, SMALL_RECORD_BYTES), RECORD_BYTES_MAX)
    forms = (TEXT_CHARS_MAX, False), (SMALL_TEXT_CHARS, False), (WORD_CHARS_MAX, True)
    for chars, is_bare in forms:
        with contextlib.suppress(Exception):
            recorder = _Recorder(chars, is_bare)
            record = recorder.error(error, DEPTH_MAX if is_bare else 0)
            if recorder.lacks:
                record["lacks"] = recorder.lacks
            if len(json_of(record)) <= (RECORD_BYTES_MAX if is_bare else room):
                return record
    return None


def summary_of(error: BaseException, room: int) -> str:
    """Returns the line that `raftq show` prints."""
    text = " ".join(_scrubbed(error_text(error)).split())
    line = "".join(filter(str.isprintable, text[:SUMMARY_CHARS_MAX]))
    return line.encode()[: max(room, SMALL_TEXT_CHARS)].decode(errors="ignore")


def json_of(value: Map) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def name_of(cls: type) -> str:
    return f"{cls.__module__}.{cls.__qualname__}".replace("__mp_main__", "__main__")


def _scrubbed(text: str) -> str:
    """Hides what a job's error hides, and also what looks like a token or a card number."""

    def hide(match: re.Match[str]) -> str:
        word = match[0]
        is_random = re.search("[0-9]", word) and re.search("[A-Za-z]", word)
        return "(hidden)" if is_random and not _UUID.fullmatch(word) else word

    return _CARD.sub("(hidden)", _LONG_WORD.sub(hide, _API_KEY.sub("(hidden)", _excerpt(text))))


class _Recorder:
    def __init__(self, chars_max: int, is_bare: bool) -> None:
        self._chars_max, self._is_bare = chars_max, is_bare
        self.lacks = ""  # a part whose change no read of the copy reveals
        self._path: list[BaseException] = []
        self._text = ""  # of the innermost exception
        self._count = 0

    def error(self, error: BaseException, depth: int) -> Map:
        self._count += 1
        if self._count > ERRORS_MAX:
            raise ValueError("too many exceptions")
        classes = [name_of(it) for it in type(error).__mro__ if issubclass(it, BaseException)]
        outer, self._text = self._text, self._kept(str(error))
        record: Map = {"classes": classes, "text": self._text}
        self._path.append(error)
        fields = _fields(error)
        if isinstance(error, GROUP):
            members, _ = fields.pop("exceptions"), fields.pop("args")
            record["message"] = self._kept(fields.pop("message"))
            record["members"] = [self.error(it, depth) for it in members]
        record["fields"] = {name: self._attribute(name, it, depth) for name, it in fields.items()}
        if record["fields"].get("args") == LOST:
            record["fields"]["args"] = self._arguments(error.args, fields, record["fields"])
        if notes := [it for it in vars(error).get("__notes__", ()) if isinstance(it, str)]:
            record["notes"] = [self._kept(it) for it in notes[:ITEMS_MAX]]
        cause = error.__cause__
        if cause is not None and self._is_bare:
            self.lacks = self.lacks or "__cause__"
        elif isinstance(cause, Exception) and not any(cause is it for it in self._path):
            record["cause"] = self.error(cause, depth + 1)
        if error.__context__ is not None:
            self.lacks = self.lacks or "__context__"
        self._path.pop()
        self._text = outer
        return record

    def _kept(self, text: str) -> str:
        if (kept := _scrubbed(text)[: self._chars_max]) != text:
            self.lacks = "exact text"
        return kept

    def _attribute(self, name: str, value: Any, depth: int) -> Any:
        if value is None or type(value) is bool:
            return value
        if type(value) in (str, int, float) and self._is_shown(value):
            if type(value) is str and len(value) > WORD_CHARS_MAX:  # The text is stored once.
                return {"span": [start := self._text.index(value), start + len(value)]}
            return value
        if type(value) in (str, int, float, list, tuple) and _DATA_NAME.search(name):
            return LOST
        if depth >= DEPTH_MAX or _SECRET_NAME.search(name) or _REQUEST_NAME.fullmatch(name):
            return LOST
        if value is self._path[-1]:
            return {"self": None}
        if isinstance(value, Exception):
            return LOST if any(value is it for it in self._path) else self._nested(value, depth)
        if type(value) in (list, tuple) and len(value) <= ITEMS_MAX:
            if any(type(it) is str and _SECRET_NAME.search(it) for it in value[:-1]):
                return LOST  # The next item may be the value of a header or an option.
            items = [self._attribute(name, it, depth + 1) for it in value]
            return LOST if LOST in items else {type(value).__name__: items}
        return LOST if name == "args" else _part(name, value, depth)

    def _nested(self, error: Exception, depth: int) -> Map:
        return {"error": self.error(error, depth + 1)} if self._count < ITEMS_MAX else LOST

    def _is_shown(self, value: str | float) -> bool:
        """Whether the saved text already has this value."""
        return str(value) in self._text and _scrubbed(str(value)) == str(value)

    def _arguments(self, args: tuple[Any, ...], fields: Map, saved: Map) -> Map:
        """An argument has no name that could tell a secret, unless it is also an attribute."""
        known = {id(it): saved[name] for name, it in fields.items()}
        items = [
            known[id(it)] if id(it) in known else self._attribute("args", it, DEPTH_MAX)
            for it in args[:ITEMS_MAX]
        ]
        return LOST if LOST in items or len(args) > ITEMS_MAX else {"tuple": items}


def _fields(error: BaseException) -> Map:
    """Returns the attributes of an exception, including those of slots and of C classes."""
    fields = dict(vars(error))
    for cls in type(error).__mro__:
        for name, member in vars(cls).items():
            if isinstance(member, (MemberDescriptorType, GetSetDescriptorType)):
                with contextlib.suppress(AttributeError):  # The slot is empty.
                    fields.setdefault(name, member.__get__(error))
    return {name: it for name, it in fields.items() if not name.startswith(("_raftq", "__"))}


def _part(name: str, value: Any, depth: int) -> Any:
    """Copies a short value, or the codes in an object such as a response."""
    if value is None or type(value) is bool:
        return value
    if isinstance(value, enum.Enum):
        is_member = type(value).__members__.get(value.name) is value
        return {"enum": [name_of(type(value)), value.name]} if is_member else LOST
    if type(value) in (str, int, float):
        return value if _is_plain(str(value)) else LOST
    if depth + 1 >= DEPTH_MAX or _REQUEST_NAME.fullmatch(name):
        return LOST
    parts: Map = {}
    for key, inner in _contents(value):
        if type(key) is not str or _SECRET_NAME.search(key) or not _is_plain(key):
            continue
        if _CODE_NAME.search(key) or _contents(inner) and not isinstance(inner, enum.Enum):
            if (part := _part(key, inner, depth + 1)) != LOST and len(parts) < ITEMS_MAX:
                parts[key] = part
    return {"parts": parts} if parts else LOST


def _contents(value: Any) -> list[tuple[Any, Any]]:
    """Reads no property, which could make a request. Stripe's objects keep fields in `_data`."""
    if isinstance(value, dict):
        return list(dict.items(value))[: ITEMS_MAX * 8]
    try:
        fields = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return []
    return _contents(fields.get("_data")) or _contents(fields)


def _is_plain(text: str) -> bool:
    return len(text) <= WORD_CHARS_MAX and bool(_WORDS.fullmatch(text)) and _scrubbed(text) == text
