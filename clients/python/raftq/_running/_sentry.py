"""Reports failures to Sentry, if the application uses it."""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Iterator
from typing import Any

from .._core import log


def _sdk() -> Any:
    """Returns the SDK if it is initialized and has scopes, which version 2 introduced."""
    sentry = sys.modules.get("sentry_sdk")
    return sentry if sentry and hasattr(sentry, "new_scope") and sentry.is_initialized() else None


def attempt_scope() -> contextlib.AbstractContextManager[object]:
    """Gives an attempt its own user and tags, which its coroutine shares with its thread."""
    sentry = _sdk()
    return sentry.isolation_scope() if sentry else contextlib.nullcontext()


def capture(error: BaseException, tags: dict[str, str]) -> bool:
    """Returns whether Sentry has received the exception."""
    if sentry := _sdk():
        sentry.capture_exception(error, tags=tags)
    return bool(sentry)


@contextlib.contextmanager
def muted() -> Iterator[None]:
    """Drops all events, so that a failure that is already reported can be logged."""
    with contextlib.ExitStack() as stack:
        if sentry := _sdk():
            stack.enter_context(sentry.new_scope()).add_event_processor(lambda event, hint: None)
        yield


def _capture_record(record: logging.LogRecord) -> bool:
    """Reports a final failure. From version 3, Sentry does not take events from the log by default.
    Where it does, it drops the second event for an exception."""
    sentry = sys.modules.get("sentry_sdk")
    if sentry and record.levelno >= logging.ERROR and record.exc_info:
        tags = {name: value for name, value in vars(record).items() if name.startswith("raftq_")}
        sentry.capture_exception(record.exc_info, tags=tags)
    return True


log.addFilter(_capture_record)
