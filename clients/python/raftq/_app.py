"""`App`, with which a program declares its tasks, and runs, applies or tests them."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import inspect
import re
import shlex
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeVar, overload
from uuid import UUID

from ._cluster._addresses import checked_addresses
from ._core import Map, _checked_resources
from ._job._context import Context
from ._job._event_loop import EventLoop
from ._meta import ORIGIN, SHARED_QUEUE, Identity, fitted, is_checked, owner_of, project_of, root_of
from ._options import (
    Duration,
    Resources,
    TaskOptions,
    _flag,
    binary_id,
    checked_name,
    convert_options,
    milliseconds,
    positive_or_none,
)
from ._running._worker import TaskWorker
from ._tasks._apply import RULES, apply
from ._tasks._handles import JobHandle
from ._tasks._hooks import AttemptOutcome, Hook, Submission
from ._tasks._registry import Cron, Registry
from ._tasks._task import AsyncTask, BaseTask, Task
from ._tasks._workflow import Step
from ._testing import MemoryQueue

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")

R = TypeVar("R")
SubmitHook = TypeVar("SubmitHook", bound=Hook[Submission])
RunHook = TypeVar("RunHook", bound=Hook[Context])
ProcessHook = TypeVar("ProcessHook", bound=Hook["App"])
AfterHook = TypeVar("AfterHook", bound=Callable[[Context, AttemptOutcome], object])

# The options that make sense for all tasks at once.
_DEFAULTABLE = [
    option
    for option in TaskOptions.__annotations__
    if option not in ("name", "queue", "injected", *RULES)
]


class _Decorator(Protocol):
    @overload
    def __call__(  # type: ignore[overload-overlap]
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> AsyncTask[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class App(Registry):
    """An application's tasks. It connects at first use, and works with threads, fork and asyncio.

    Without `addrs`, it finds the nodes as the command line does. `name` tells its jobs and crons
    from those of other applications. `queue` (default `tasks`) and `defaults` apply to the tasks
    that do not set those options. `timeout` bounds each request with its retries. `token` replaces
    the process's token for submits and results, but not for running jobs, so that a worker can
    submit further jobs. A task process is replaced after `max_jobs_per_process` jobs, or once it
    uses more than `max_process_memory` bytes. With `qualified_names`, a task's default name starts
    with its module, as in `shop.tasks.charge`.

    Without `name`, an application is identified by the project in the `pyproject.toml` next to its
    package or `src`, or else by its directory. In the shared queue `tasks`, a worker leaves a job
    to the application that submitted it, in Python or Node.js, if they have different names and the
    submitter implements the task: its body is more than `...`, `pass`, a docstring, `return None`
    or a `raise`. If either has no `name`, these must hold too:

    - The applications differ, and so do the files that define the task.
    - A worker of the submitter is running, which its tag `app=...` shows. Listing the workers needs
      a `token` that can read.

    A job that is left is offered again for about three hours, and then fails. With `at_most_once`,
    it fails at once. Before you change `name`, let the jobs in `tasks` finish.
    """

    _memory: MemoryQueue | None
    _command_arguments: Sequence[str] = ()  # what told the command line its application and nodes

    def __init__(
        self,
        addrs: str | Sequence[str] | None = None,
        *,
        name: str | None = None,
        queue: str | None = None,
        timeout: Duration = 15,
        token: str | None = None,
        defaults: TaskOptions | None = None,
        max_jobs_per_process: int | None = None,
        max_process_memory: int | None = None,
        qualified_names: bool = False,
    ) -> None:
        caller = sys._getframe(1).f_globals
        self._module = str(caller.get("__name__", "__main__"))
        self.name = _default_name(caller) if name is None else checked_name("name", name)
        self._addrs = None if addrs is None else checked_addresses("addrs", addrs)
        root = root_of(caller)
        self._identity = Identity(name, project_of(root), root)
        self._token = token
        self._qualifies_names = _flag("qualified_names", qualified_names)
        self._queue = SHARED_QUEUE if queue is None else checked_name("queue", queue)
        self._defaults = convert_options(defaults or {}, _DEFAULTABLE)
        self._max_jobs_per_process = positive_or_none("max_jobs_per_process", max_jobs_per_process)
        self._max_process_memory = positive_or_none("max_process_memory", max_process_memory)
        self._timeout = milliseconds("timeout", timeout) / 1000
        super().__init__()

    @overload
    def task(  # type: ignore[overload-overlap]
        self, function: Callable[P, Coroutine[Any, Any, R]], /, **options: Unpack[TaskOptions]
    ) -> AsyncTask[P, R]: ...
    @overload
    def task(self, function: Callable[P, R], /, **options: Unpack[TaskOptions]) -> Task[P, R]: ...
    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> _Decorator: ...
    def task(self, function: Any = None, /, **options: Any) -> Any:
        """Makes a function a task. Use it as `@app.task` or as `@app.task(retries=3)`.

        Arguments and results are JSON. Type hints restore dataclasses, Pydantic models and types,
        `TypedDict`, `NamedTuple`, enums, unions, lists, tuples, sets, dicts, dates and times,
        `UUID`, `Decimal`, `Path`, `bytes` and the classes of `register_type`. For a `deque`,
        `Counter` or `defaultdict`, pass a list or a dict. A value must be plain JSON if it has no
        hint, or one that is imported only under `TYPE_CHECKING`. On Python 3.9, write
        `Optional[int]`, not `int | None`. A task's `submit` describes how arguments are checked.

        A result that does not match its hint, or that would arrive changed, fails the job without a
        retry. A reader ignores unknown fields in a result.

        A worker returns a job with an unknown parameter, field or enum member, so that a newer
        worker can run it. A model ignores an unknown field that the submitter left unset. In a job
        from another language, it ignores any, with a warning, unless it has `extra="forbid"`.

        If a task raises an `ExceptionGroup`, a final error outranks an ordinary one, which outranks
        the longest delay. A parallel step's final error counts even if the task failed first.
        """
        converted = convert_options(options, TaskOptions.__annotations__)
        if function is None:
            return lambda function: self._add_task(function, dict(converted))
        return self._add_task(function, converted)

    def cron(
        self,
        schedule: str,
        /,
        *,
        tz: str = "UTC",
        missed: Literal["skip", "once", "all"] | None = None,
        **options: Unpack[TaskOptions],
    ) -> _Decorator:
        """Makes a function without required arguments a task that runs on a schedule.

        Write the schedule as cron fields or with `@`, as in `@every 1h`, not as `5pm`.

        `missed` decides about the slots that pass during an outage: "once" runs the latest, "all"
        runs each, and "skip" none. The default is "once", but a stored cron keeps its "skip".
        """
        _check_schedule(schedule, missed)
        converted = convert_options(options, TaskOptions.__annotations__)

        def decorate(function: Any) -> Any:
            task = self._add_task(function, dict(converted))
            self.schedule(task.name, schedule, task.prepare(), tz=tz, missed=missed)
            return task

        return decorate

    def schedule(
        self,
        name: str,
        schedule: str,
        step: Step[Any],
        *,
        tz: str = "UTC",
        missed: Literal["skip", "once", "all"] | None = None,
    ) -> None:
        """Declares a cron that submits `task.prepare(...)` of an existing task."""
        _check_schedule(schedule, missed)
        if not isinstance(step, Step) or step._source or step._failure_handlers:
            raise TypeError(f"invalid step of the cron {name}: expected one task.prepare(...)")
        if step._task.app is not self:
            raise ValueError(f"task {step._task.name} belongs to another App")
        if step._job.keys() & {"job_id", "at_ms", "replace"}:
            raise ValueError(f"the cron {name} cannot have the options job_id, at and replace")
        if checked_name("cron name", name) in self._crons:
            raise ValueError(f"the application already has a cron named {name}")
        meta = dict(step._job["meta"])
        if is_checked(meta):  # `apply` needs the label in any queue.
            meta[ORIGIN] = self._identity.origin(owner_of(meta)[1])
        job = {**step._job, "meta": fitted(meta)}
        self._crons[name] = Cron(schedule, tz, missed, job)

    def job(self, job_id: str | UUID) -> JobHandle[Any]:
        """Returns the handle of a job of any task, without a request."""
        return JobHandle(self, binary_id("job_id", job_id), None)

    def around_submit(self, hook: SubmitHook) -> SubmitHook:
        """Registers a generator function, or a context manager, that wraps every submit."""
        self._submit_hooks.add(hook)
        return hook

    def around_run(self, hook: RunHook) -> RunHook:
        """Registers a generator function, or a context manager, that wraps every attempt.

        The hook sees the task's exception, or `TimeoutError`. Context variables that it sets reach
        the task, which otherwise starts with none, unless it has `process=True`. The hook runs in
        the task's process, and dies with it. For an async task, it runs in the job's thread, not in
        the event loop.

        If the attempt ends in a sleep or wait, the hook sees a normal return, and `job.waiting_for`
        is set. A hook that opens a transaction must check that to roll it back. With Django, the
        job fails if a step writes through such a transaction, or if a cursor is saved inside it.
        """
        self._run_hooks.add(hook)
        return hook

    def after_run(self, hook: AfterHook) -> AfterHook:
        """Registers a function of a job and its `AttemptOutcome`, which the worker calls after
        every attempt, even if the task's process has died."""
        if inspect.iscoroutinefunction(hook) or inspect.isgeneratorfunction(hook):
            raise TypeError("an after_run hook must be an ordinary function")
        self._after_hooks.append(hook)
        return hook

    def around_process(self, hook: ProcessHook) -> ProcessHook:
        """Registers a generator function, or a context manager, that wraps the life of the worker
        and of each task process. It receives the application.

        Keep its state in globals, because only a `process=True` task sees the context variables
        that it sets. Each attempt gets a copy of those variables, but shares the objects in them.
        """
        self._process_hooks.add(hook)
        return hook

    def work(
        self,
        *,
        slots: int = 8,
        queues: Sequence[str] | None = None,
        tags: Sequence[str] = (),
        name: str | None = None,
        grace: Duration = 10,
        resources: Resources | None = None,
    ) -> None:
        """Runs jobs until SIGTERM or SIGINT, as `python -m raftq worker` does.

        `resources`, such as `{"gpu": ["0", "1"], "mem": "64GiB"}`, is what jobs can `need`.

        Raises RaftqError before the first job if a limit, rate or cron of its queues is not in the
        cluster and was never applied.

        Failures go to the logger `raftq`. To silence it, set its level, because a worker overrides
        `disable_existing_loggers`. After `sentry_sdk.init`, each final failure, including a timeout
        or a crashed task process, is a Sentry event with the tags `raftq_task` and `raftq_job`, and
        the user and tags that the task has set. The event is a `TaskError` with the traceback as
        text if the message may show a credential, or if the task's process has not called `init`.
        """
        self._warn_if_testing("app.work()")
        self._load()
        seconds = milliseconds("grace", grace) / 1000
        TaskWorker(
            self, queues, slots=slots, tags=tags, name=name, grace=seconds, resources=resources
        ).run()

    def apply(self, *, dry_run: bool = False, prune: bool = False) -> list[str]:
        """Installs the queue rules and crons, and returns a description of each change.

        It adds, replaces and removes the application's own crons. `prune` also removes undeclared
        rules of the tasks' queues, and other applications' crons that only a directory identifies.

        The cluster records the declarations, so that workers still start after an operator or a
        later release has changed them.
        """
        return list(apply(self, dry_run, prune))

    @contextlib.contextmanager
    def testing(self, *, resources: Resources | None = None) -> Iterator[MemoryQueue]:
        """Replaces the cluster with a queue in memory, for all threads.

        A job receives the first devices of `resources`, and otherwise the amounts that it needs.

        As in a worker, a task starts with empty context variables. A process task runs in this
        process, with a copy of the variables from the start of the `with` block.

        `client` and `work()` still use the real cluster, and log a warning.
        """
        self._has_warned_test = False
        previous, self._memory = self._memory, MemoryQueue(self, _checked_resources(resources))
        memory = self._memory
        try:
            yield memory
        finally:
            self._memory = previous
            memory._close()

    def _apply_command(self) -> str:
        arguments = self._command_arguments or [self._target()]
        return shlex.join(["python", "-m", "raftq", "apply", *arguments])

    def _target(self) -> str:
        """Returns `MODULE:app`. Only the main module may import the tasks of other modules."""
        is_spread = any(task.function.__module__ != self._module for task in self._tasks.values())
        for name in ("__main__", self._module) if is_spread else (self._module,):
            module = getattr(sys.modules.get(name), "__dict__", {})
            for attribute, value in list(module.items()):
                if value is self:
                    return f"{_import_name(module)}:{attribute}"
        return "MODULE:app"

    def _add_task(self, function: Any, options: Map) -> BaseTask[..., Any]:
        if not callable(function) or not hasattr(function, "__name__"):
            raise TypeError(f"invalid task {function!r}: pass a function, and options by name")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"invalid task {function.__name__}: a task cannot be a generator")
        options = self._with_defaults(options)
        name = options.pop("name", None) or checked_name(
            "task name", _qualified_name(function) if self._qualifies_names else function.__name__
        )
        if name in self._tasks:
            module = self._tasks[name].function.__module__
            raise ValueError(f"{module} already has a task named {name}: pass another with name=")
        if options.get("process") and "<locals>" in function.__qualname__:
            raise ValueError(f"process=True needs a function that can be imported, unlike {name}")
        rules = {rule: options.pop(rule) for rule in RULES if rule in options}
        for rule in {"limit", "rate"} & rules.keys():
            if "queue" not in options:
                raise ValueError(f"{rule} applies to a whole queue: give {name} one with queue=")
        if rules.get("ordered") and "limit_per_group" not in rules:
            raise ValueError("ordered needs the option limit_per_group")
        queue = options.get("queue", self._queue)
        for rule, value in rules.items():
            if self._rules.get(queue, {}).get(rule, value) != value:
                raise ValueError(
                    f"{name} and another task of queue {queue} declare different values of "
                    f"{rule}: use the same value, or separate queues"
                )
        kind = AsyncTask if inspect.iscoroutinefunction(function) else Task
        self._tasks[name] = kind(self, function, name, options)
        self._rules.setdefault(queue, {}).update(rules)
        return self._tasks[name]

    def _with_defaults(self, options: Map) -> Map:
        defaults = dict(self._defaults)
        if options.get("at_most_once"):
            defaults.pop("retries", None)
        return {**defaults, **options, "meta": defaults.get("meta", {}) | options.get("meta", {})}

    def _test_loop(self, borrowed: asyncio.AbstractEventLoop | None = None) -> EventLoop:
        """Returns what runs the async tasks of a test."""
        return EventLoop(borrowed)

    async def _test_thread(self, function: Callable[[], R]) -> R:
        """Runs the blocking work of an async test."""
        return await asyncio.to_thread(function)


def _check_schedule(schedule: object, missed: object) -> None:
    if not isinstance(schedule, str):
        raise TypeError('a cron needs a schedule, as in @app.cron("30 2 * * *")')
    if missed not in (None, "skip", "once", "all"):
        raise ValueError(f'invalid missed {missed!r}: expected "skip", "once" or "all"')


def _default_name(module: Map) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "_", _import_name(module))[-64:]


def _import_name(module: Map) -> str:
    """Returns the name of a module, which must not depend on whether it runs as a script."""
    name: str = module.get("__name__", "app")
    if name in ("__main__", "__mp_main__"):
        spec = module.get("__spec__")
        name = spec.name if spec else Path(module.get("__file__", "app")).stem
    return name


def _qualified_name(function: Any) -> str:
    """Returns the module and name of a function, shortened with a hash if that is not valid."""
    module = getattr(inspect.unwrap(function), "__globals__", {"__name__": function.__module__})
    script = None if module.get("__spec__") else module.get("__file__")
    if script and Path(script).with_name("__init__.py").exists():
        raise ValueError(
            f"cannot name the task {function.__name__}, because {script} is in a package but runs "
            "as a script: start it with `python -m`, or set the task's `name`"
        )
    path = f"{_import_name(module)}.{function.__name__}"
    if re.fullmatch(r"[A-Za-z0-9._]{1,64}", path):
        return path
    tail = re.sub(r"[^A-Za-z0-9._]", "_", path)[-55:]
    return f"{tail}-{hashlib.sha256(path.encode()).hexdigest()[:8]}"
