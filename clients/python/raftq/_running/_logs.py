"""Copies what a task logs and prints into its job's stderr."""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, TextIO

from .._core import _redact

# A long log keeps its start, and its end with the traceback.
HEAD_BYTES, TAIL_BYTES = 4 << 10, 12 << 10

FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"

# Receives the text of the attempt that is running in this context.
sink: ContextVar[Callable[[str], None] | None] = ContextVar("raftq.log", default=None)


class JobLog:
    """The bounded log of one attempt."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._omitted = 0
        self._lock = threading.RLock()  # A finalizer may print while its thread holds the lock.
        self._pid = os.getpid()

    def write(self, text: str) -> None:
        if os.getpid() != self._pid:  # Nothing reads a forked copy, and its lock may be held.
            return
        with self._lock:
            self._data += text.encode(errors="backslashreplace")
            excess = len(self._data) - HEAD_BYTES - TAIL_BYTES
            if excess > 0:
                del self._data[HEAD_BYTES : HEAD_BYTES + excess]
                self._omitted += excess

    def since(self, offset: int) -> tuple[int, bytes]:
        """Returns the first unbroken text that is left at or after an offset, and its offset."""
        with self._lock:
            if self._omitted and offset < HEAD_BYTES:
                return offset, bytes(self._data[offset:HEAD_BYTES])
            start = max(offset - self._omitted, HEAD_BYTES if self._omitted else 0)
            return start + self._omitted, bytes(self._data[start:])

    def contents(self) -> bytes:
        if not self._omitted:
            return bytes(self._data)
        head, tail = self._data[:HEAD_BYTES], self._data[HEAD_BYTES:]
        notice = f"\n[raftq: {self._omitted} bytes of stderr left out]\n"
        return (head.decode(errors="ignore") + notice + tail.decode(errors="ignore")).encode()


def _has_exception(record: logging.LogRecord) -> bool:
    args = record.args.values() if isinstance(record.args, dict) else record.args or ()
    return bool(record.exc_info) or any(isinstance(it, BaseException) for it in (record.msg, *args))


class _Handler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if write := sink.get():
            try:
                text = self.format(record) + "\n"
                write(_redact(text) if _has_exception(record) else text)
            except Exception:
                self.handleError(record)


class _Tee:
    """Stands in for stdout or stderr."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        count = self._stream.write(text)
        if write := sink.get():
            write(text)
        return count

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextlib.contextmanager
def capturing() -> Iterator[None]:
    """Captures logging records, stdout and stderr. They also reach their usual destinations."""
    handler, root = _Handler(), logging.getLogger()
    handler.setFormatter(logging.Formatter(FORMAT))
    streams = sys.stdout, sys.stderr
    root.addHandler(handler)
    sys.stdout, sys.stderr = (stream and _Tee(stream) for stream in streams)
    try:
        yield
    finally:
        sys.stdout, sys.stderr = streams
        root.removeHandler(handler)
