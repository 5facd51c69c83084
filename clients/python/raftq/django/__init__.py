"""raftq in a Django project.

`app` is the project's `App`, configured by the setting `RAFTQ`. `python -m raftq worker
raftq.django` runs the tasks of all installed applications. `raftq.django.backend.RaftqBackend` is
a backend for `django.tasks`.
"""

# mypy: disable-error-code="import-untyped"

from __future__ import annotations

import asyncio
import contextlib
import importlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.apps import apps
from django.conf import settings
from django.db import close_old_connections, reset_queries
from django.utils.module_loading import autodiscover_modules, import_string

from .._app import App
from .._job._context import Context
from .._job._event_loop import EventLoop
from .._meta import Identity
from .._tasks._graph import Graph
from .._tasks._hooks import AttemptOutcome
from .._tasks._workflow import Parallel, Step
from ._commit import on_commit

if TYPE_CHECKING:
    from .._tasks._task import BaseTask

__all__ = ["app", "submit_on_commit"]

T = TypeVar("T")


class _TestLoop(EventLoop):
    """Runs a coroutine so that its queries return to the calling thread, and use its connection."""

    def run(self, coroutine: Awaitable[Any], is_cancelled: Callable[[], bool]) -> Any:
        async def run_here() -> Any:
            loop = EventLoop(asyncio.get_running_loop())
            return await asyncio.to_thread(loop.run, coroutine, is_cancelled)

        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:  # A coroutine has made a blocking call, so this thread cannot make queries.
            return super().run(coroutine, is_cancelled)
        return async_to_sync(run_here)()


class _DjangoApp(App):
    _unknown_task_advice = ' (list a module other than tasks.py in RAFTQ["imports"])'

    def __init__(self, imports: tuple[str, ...] = (), **options: Any) -> None:
        super().__init__(**options)
        if isinstance(imports, str):
            raise TypeError(f"invalid imports {imports!r}: expected a list, not a string")
        self._imports, self._is_loaded = imports, False
        project = (getattr(settings, "SETTINGS_MODULE", None) or "django").partition(".")[0]
        self._identity = Identity(options.get("name"), project)
        self.name = options.get("name") or project

    @property
    def tasks(self) -> Mapping[str, BaseTask[..., Any]]:
        """The tasks by name. Once Django is set up, this imports the modules that define them."""
        if not self._is_loaded and apps.ready:
            self._load()
        return self._tasks

    def _load(self) -> None:
        if self._is_loaded:
            return
        if not apps.ready:
            django.setup()
        autodiscover_modules("tasks")
        for module in self._imports:
            importlib.import_module(module)
        super()._load()
        self._is_loaded = True  # Only now, so that another thread also waits for the imports.

    def _imports_at_start(self, module: str) -> bool:
        """Whether every worker imports a module, or the package of tasks that contains it."""
        packages = tuple(f"{each.name}.tasks." for each in list(apps.app_configs.values()))
        return module in self._imports or f"{module}.".startswith(packages)

    def _task_backends(self) -> dict[str, Any]:
        """Returns the backends of `django.tasks` that submit to this application, by alias."""
        backends = {}
        for alias, params in getattr(settings, "TASKS", {}).items():
            with contextlib.suppress(ImportError):  # Django reports it where the backend is used.
                kind = import_string(params.get("BACKEND", ""))
                if hasattr(kind, "_task_for"):
                    backends[alias] = kind(alias=alias, params=params)
        return backends

    def _listed_queues(self) -> set[str]:
        return {queue for each in self._task_backends().values() for queue in each._listed_queues()}

    def _queues(self) -> set[str]:
        return super()._queues() | self._listed_queues()

    def _serves(self, queue: str) -> bool:
        """Whether every worker serves a queue by default. It may import less than this process."""
        return queue in self._listed_queues() or any(
            task.queue == queue and self._imports_at_start(task.function.__module__)
            for task in list(self._tasks.values())
        )

    def _find(self, job: Context) -> BaseTask[..., Any] | None:
        backends = self._task_backends()
        any_backend = next(iter(backends.values()), None)
        return any_backend and any_backend._task_for(job, backends) or super()._find(job)

    def _uses_processes(self) -> bool:
        options = (backend._worker_options for backend in self._task_backends().values())
        return super()._uses_processes() or any(each.get("process") for each in options)

    def _test_loop(self, borrowed: asyncio.AbstractEventLoop | None = None) -> EventLoop:
        return _TestLoop(borrowed)

    async def _test_thread(self, function: Callable[[], T]) -> T:
        return await sync_to_async(function)()


app = _DjangoApp(**getattr(settings, "RAFTQ", {}))


def submit_on_commit(step: Step[Any] | Parallel[Any], using: str | None = None) -> None:
    """Submits `task.prepare(...)` or a workflow when the current transaction commits, or at once
    outside a transaction. After a rollback, nothing is submitted.

    A failed submit is logged, and the transaction's other submits are still tried, for 1 s each
    during an outage. The end of the transaction then raises the first error.
    """
    if not isinstance(step, (Step, Parallel)):
        raise TypeError(f"invalid step {step!r}: expected task.prepare(...)")
    steps = [step] if isinstance(step, Step) else step._steps
    if steps:
        Graph(steps[-1]._task.app).add(steps)  # An invalid workflow must fail before the commit.
    on_commit(step.submit, steps, using)


@app.around_run
def _manage_connections(job: Context) -> Iterator[None]:
    if app._memory:  # The connections belong to the test.
        yield
        return
    reset_queries()
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


@app.after_run
def _prepare_for_later_hooks(job: Context, outcome: AttemptOutcome) -> None:
    """The hooks of a process task run in a thread that `_manage_connections` never sees."""
    if not app._memory:
        close_old_connections()
