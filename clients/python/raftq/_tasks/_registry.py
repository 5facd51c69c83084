"""An application's tasks, crons, queue rules, hooks and connection."""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import weakref
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from .._cluster._addresses import find_addresses
from .._cluster._backend import Backend, Cluster, LimitedClient
from .._core import Client, Map, log
from .._job._context import Context
from .._job._query_thread import query_thread
from .._meta import Identity
from ._hooks import AttemptOutcome, Hooks, Submission
from ._task import BaseTask

# Lets a task's process find the task after it has imported the task's module.
apps: weakref.WeakSet[Registry] = weakref.WeakSet()


class Cron(NamedTuple):
    spec: str
    tz: str
    missed: str | None
    job: Map


class Registry:
    """The part of `App` that workers and `apply` use. `App` validates and sets the settings."""

    name: str
    _module: str
    _identity: Identity
    _addrs: list[str] | None
    _token: str | None
    _timeout: float
    _max_jobs_per_process: int | None
    _max_process_memory: int | None
    _unknown_task_advice = ""
    _has_query_threads = False

    def __init__(self) -> None:
        self._tasks: dict[str, BaseTask[..., Any]] = {}
        self._crons: dict[str, Cron] = {}
        self._rules: dict[str, Map] = {}  # by queue
        self._submit_hooks: Hooks[Submission] = Hooks()
        self._run_hooks: Hooks[Context] = Hooks()
        self._process_hooks: Hooks[Any] = Hooks()
        self._after_hooks: list[Callable[[Context, AttemptOutcome], object]] = []
        self._entry_modules: list[str] = []
        self._cluster: Cluster | None = None
        self._memory: Backend | None = None  # the queue of a test
        self._has_warned_test = False
        apps.add(self)

    @property
    def tasks(self) -> Mapping[str, BaseTask[..., Any]]:
        """The tasks by name."""
        return self._tasks

    @property
    def client(self) -> Client:
        """The client that the application uses, for requests that `App` does not offer.

        It always contacts the real cluster. Inside `testing()`, its first request logs a warning.
        """
        return self._connected().client

    def _load(self) -> None:
        """Prepares to run tasks. A subclass first imports those that its module does not."""
        if "django.db" in sys.modules and not self._has_query_threads:
            self._has_query_threads = True
            # A test's tasks use the test's connections.
            self._run_hooks.add(
                lambda job: contextlib.nullcontext() if self._memory else query_thread(job)
            )

    def _find(self, job: Context) -> BaseTask[..., Any] | None:
        """Returns the task that runs a job."""
        return self._tasks.get(job.task)

    def _uses_processes(self) -> bool:
        return any(task._in_process for task in self._tasks.values())

    def _queues(self) -> set[str]:
        """Returns the queues that a worker serves by default."""
        crons = (cron.job["queue"] for cron in self._crons.values())
        return {*(task.queue for task in self._tasks.values()), *crons}

    def _apply_command(self) -> str:
        """Returns the command line that applies the declarations."""
        raise NotImplementedError

    def _addresses(self) -> list[str]:
        return self._addrs or find_addresses()

    def _backend(self) -> Backend:
        return self._memory or self._connected()

    def _connected(self) -> Cluster:
        # A lock could be held during a fork. Threads that race here only create a spare client.
        cluster = self._cluster
        if cluster is None or cluster.pid != os.getpid():
            client = LimitedClient(self._addresses(), self._timeout, token=self._token)
            # A cycle would delay the closing of the client's connections.
            client._before_request = functools.partial(_before_request, weakref.ref(self))
            cluster = self._cluster = Cluster(client)
        return cluster

    def _warn_if_testing(self, caller: str) -> None:
        """Logs once for each test. `warnings.warn` would fail suites that make warnings errors."""
        if self._memory and not self._has_warned_test:
            self._has_warned_test = True
            log.warning("%s uses the real cluster, even inside app.testing()", caller)

    def _modules(self) -> list[str]:
        """Returns the modules that a task process must import to have the tasks and hooks."""
        tasks = [it.function.__module__ for it in list(self._tasks.values()) if it._in_process]
        hooks = [*self._run_hooks.modules, *self._process_hooks.modules]
        names = [*self._entry_modules, self._module, *hooks, *tasks]
        return [name for name in dict.fromkeys(names) if name != "__main__"]


def _before_request(reference: weakref.ref[Registry]) -> None:
    if app := reference():
        app._warn_if_testing("app.client")
