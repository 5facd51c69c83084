"""raftq in a Django project.

`app` is the project's `App`, configured by the setting `RAFTQ`. `python -m raftq worker
raftq.django` runs the tasks of all installed applications. `raftq.django.backend.RaftqBackend` is
a backend for `django.tasks`.
"""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import asyncio
import importlib
import inspect
from collections.abc import Iterator
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.apps import apps
from django.conf import settings
from django.db import close_old_connections, transaction
from django.utils.module_loading import autodiscover_modules

from .._app import App
from .._context import Context
from .._hooks import AttemptOutcome
from .._meta import Identity
from .._workflow import Parallel, Step

__all__ = ["app", "submit_on_commit"]


class _DjangoApp(App):
    def __init__(self, imports: tuple[str, ...] = (), **options: Any) -> None:
        super().__init__(**options)
        if isinstance(imports, str):
            raise TypeError(f"invalid imports {imports!r}: expected a list, not a string")
        self._imports, self._is_loaded = imports, False
        self._backend_queues: set[str] = set()
        project = (getattr(settings, "SETTINGS_MODULE", None) or "django").partition(".")[0]
        self._identity = Identity(options.get("name"), project)
        self.name = options.get("name") or project

    def _load(self) -> None:
        if self._is_loaded:
            return
        self._is_loaded = True
        if not apps.ready:
            django.setup()
        autodiscover_modules("tasks")
        for module in self._imports:
            importlib.import_module(module)

    def _queues(self) -> set[str]:
        return super()._queues() | self._backend_queues


app = _DjangoApp(**getattr(settings, "RAFTQ", {}))


def submit_on_commit(step: Step[Any] | Parallel[Any], using: str | None = None) -> None:
    """Submits `task.prepare(...)` or a workflow when the current transaction commits, or at once
    outside a transaction. After a rollback, nothing is submitted."""
    if not isinstance(step, (Step, Parallel)):
        raise TypeError(f"invalid step {step!r}: expected task.prepare(...)")
    transaction.on_commit(step.submit, using)


def _close_old_async_connections() -> None:
    """Django runs the queries of all coroutines in one further thread."""
    asyncio.run(sync_to_async(close_old_connections)())


@app.around_run
def _manage_connections(job: Context) -> Iterator[None]:
    if app._memory:  # The connections belong to the test.
        yield
        return
    is_async = inspect.iscoroutinefunction(app.tasks[job.task].function)
    close = _close_old_async_connections if is_async else close_old_connections
    close()
    try:
        yield
    finally:
        close()


@app.after_run
def _prepare_for_later_hooks(job: Context, outcome: AttemptOutcome) -> None:
    """The hooks of a process task run in a thread that `_manage_connections` never sees."""
    if not app._memory:
        close_old_connections()
