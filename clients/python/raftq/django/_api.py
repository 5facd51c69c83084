"""The two packages that define Django's tasks: `django.tasks`, and its backport `django_tasks`.

A project on Django 6 can use both, and each has its own classes, exceptions and signals.
"""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import functools
import importlib
import inspect
import sys
from typing import Any

import django

_PACKAGES = ("django.tasks", "django_tasks")


class Api:
    """The modules of one package."""

    def __init__(self, package: str) -> None:
        self.base: Any = importlib.import_module(f"{package}.base")
        self.signals: Any = importlib.import_module(f"{package}.signals")
        self.exceptions: Any = importlib.import_module(f"{package}.exceptions")
        self.backend: Any = importlib.import_module(f"{package}.backends.base").BaseTaskBackend

    def invalid_task(self, message: str) -> Exception:
        kind = getattr(self.exceptions, "InvalidTask", None) or self.exceptions.InvalidTaskError
        error: Exception = kind(message)
        return error


_api = functools.cache(Api)

DEFAULT = _api("django.tasks" if django.VERSION >= (6,) else "django_tasks")


def api_of(task: object) -> Api:
    return _api(_package_of(task) or "")


def is_task(value: object) -> bool:
    return _package_of(value) is not None


def _package_of(value: object) -> str | None:
    for package in _PACKAGES:
        kind = getattr(sys.modules.get(f"{package}.base"), "Task", ())
        if issubclass(type(value), kind):  # `isinstance` would evaluate a lazy object.
            return package
    return None


def calling_api() -> Api:
    """Returns the package that is creating a backend. Both read the setting `TASKS`, and pass the
    same arguments, so only the stack tells them apart."""
    frame = inspect.currentframe()
    while frame and frame.f_code.co_name != "create_connection":
        frame = frame.f_back
    package = frame.f_globals.get("__name__") if frame else None
    return _api(package) if package in _PACKAGES else DEFAULT
