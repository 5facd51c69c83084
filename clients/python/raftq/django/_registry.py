"""Registers Django's tasks with the application, and finds them again in another process."""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib
import re
import sys
import threading
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.signing import BadSignature, Signer

from .._core import log
from . import app
from ._api import api_of, is_task
from ._running import wrap

_SALT = "raftq.django.location"

# The number of distinct warnings that a process remembers.
WARNINGS_MAX = 1024

# Django's tasks as they were declared, and their locations, by the name of their raftq task.
_declared: dict[str, Any] = {}
_locations: dict[str, tuple[str, str]] = {}
_lock = threading.Lock()


def name_of(task: Any) -> str:
    """Returns the function's path, shortened with a hash if it is not a valid name."""
    path: str = task.module_path
    if re.fullmatch(r"[A-Za-z0-9._]{1,64}", path):
        return path
    tail = re.sub(r"[^A-Za-z0-9._]", "_", path)[-55:]
    return f"{tail}-{hashlib.sha256(path.encode()).hexdigest()[:8]}"


def register(task: Any) -> None:
    name = name_of(task)
    with _lock:
        if name in _declared:
            return
        # If the module already has the task, it was declared with another kind of backend.
        original = _task_at(task.func.__module__, task.func.__qualname__, name)
        has_queue = original is None and task.queue_name != "default"
        app.task(
            wrap(original or task, name),
            name=name,
            positional=True,
            hints=False,  # Django's tasks take plain JSON.
            injected=["context"] if task.takes_context else [],
            **({"queue": task.queue_name} if has_queue else {}),
        )
        _declared[name] = original or task


def warn_once(message: str) -> None:
    """A test's jobs need no worker, so a test gets no warning."""
    if not app._memory:
        _warn(message)


@functools.lru_cache(WARNINGS_MAX)
def _warn(message: str) -> None:
    log.warning("%s", message)


def location_of(task: Any) -> str:
    """Returns where a worker finds a registered task. Warns if a worker may not find it.

    The location is signed, so that a job from elsewhere cannot make a worker import a module.
    """
    name, invalid = name_of(task), api_of(task).invalid_task
    known = _declared[name]
    if (task.func.__code__, task.takes_context) != (known.func.__code__, known.takes_context):
        raise invalid(f"two different tasks have the path {task.module_path}: rename one function")
    if name not in _locations and (found := _search(task, name)):
        _locations[name] = found
    module, attribute = _locations.get(name, (task.func.__module__, ""))
    signed = None
    if module != "__main__":  # Without an attribute, the import alone may declare the task.
        with contextlib.suppress(ImproperlyConfigured):  # The project has no SECRET_KEY.
            signed = str(Signer(salt=_SALT).sign(f"{module}:{attribute}"))
    if not (signed and attribute or app._imports_at_start(module)):
        warn_once(
            f"jobs of {task.module_path} may wait forever, because workers may not import the "
            'task: declare it in a module tasks.py, or list its module in RAFTQ["imports"]'
        )
    return signed or f"{module}:{attribute}:"


def _search(task: Any, name: str) -> tuple[str, str] | None:
    """Returns the module and the attribute that hold a task."""
    if _task_at(task.func.__module__, task.func.__qualname__, name):
        return task.func.__module__, task.func.__qualname__
    places = [  # It was declared as in `other_name = task(function)`.
        (module, attribute)
        for module, contents in list(sys.modules.items())
        for attribute, value in list(getattr(contents, "__dict__", {}).items())
        if is_task(value) and value.func is task.func
    ]
    return min(places, key=lambda place: place[0] == "__main__", default=None)


def find(name: str, location: str | None) -> Any:
    """Returns the declared task of a job, or None. A job of release 0.3.0 has no location."""
    with _lock:
        if name in _declared or name in app._tasks:
            return _declared.get(name)
    module, _, attribute = name.rpartition(".")
    if location and location.count(":") == 2:
        module, attribute, _ = location.split(":")
        try:
            Signer(salt=_SALT).unsign(location)
            importlib.import_module(module)
        except (BadSignature, ImproperlyConfigured) as error:
            log.warning("cannot import the task %s: %s", name, type(error).__name__)
        except Exception:  # The job waits for a worker of another version.
            log.exception("cannot import the task %s", name)
    if task := _task_at(module, attribute, name):
        register(task)
    return _declared.get(name)


def _task_at(module: str, attribute: str, name: str) -> Any:
    """Returns the task with this name if an imported module has it there, or else None."""
    value: Any = sys.modules.get(module)
    for part in attribute.split("."):
        value = getattr(value, "__dict__", {}).get(part)
    return value if is_task(value) and name_of(value) == name else None
