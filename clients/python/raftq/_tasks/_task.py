"""A function that can be submitted as a job."""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, cast
from uuid import UUID

from .._core import JOB_BYTES_MAX, Map, _check_at_most_once, new_job_id
from .._job._context import Context, activated, active
from .._meta import ORIGIN, POSITIONAL, SHARED_QUEUE, UNSET, implementation_of
from .._options import BACKOFF_MAX_MS, BACKOFF_MS, JobOptions, binary_id, convert_options, label
from .._values._signature import Signature
from ._handles import JobHandle
from ._workflow import Parallel, Step

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Self, Unpack

    from .._app import App

    P = ParamSpec("P")
    Q = ParamSpec("Q")
    Item = TypeVar("Item", contravariant=True)
    Result = TypeVar("Result", covariant=True)

    class _Mappable(Protocol[Item, Q, Result]):
        """Separates the type of a task's first parameter from the others."""

        def prepare(self, item: Item, /, *args: Q.args, **kwargs: Q.kwargs) -> Step[Result]: ...

else:
    import typing

    P = getattr(typing, "ParamSpec", TypeVar)("P")  # Python 3.9 has no ParamSpec.

R = TypeVar("R", covariant=True)
T = TypeVar("T")
S = TypeVar("S")

# The output that a job keeps: its result and its log.
KEEP_OUTPUT_BYTES = 1 << 20

# The cluster allows 256 bytes, of which the task's name and a colon take up to 65.
UNIQUE_BYTES_MAX = 191

_NEEDS_UNIQUE = {
    "unique_for_ms": "unique_for",
    "unique_until": "unique_until",
    "replace": "replace",
}


class BaseTask(Generic[P, R]):
    """What sync and async tasks have in common."""

    def __init__(self, app: App, function: Callable[..., Any], name: str, options: Map) -> None:
        functools.update_wrapper(cast(Any, self), function, updated=())
        self.app, self.name, self.function = app, name, function
        self._signature = Signature(
            name,
            function,
            injected=options.pop("injected", ()),
            uses_hints=options.pop("hints", True),
            ignores_result=options.pop("ignore_result", False),
        )
        self._retry_on: tuple[type[BaseException], ...] = options.pop("retry_on", (BaseException,))
        self._final_on: tuple[type[BaseException], ...] = options.pop("final_on", ())
        self._keeps_positions: bool = options.pop("positional", False)
        self._in_process: bool = options.pop("process", False)
        self._options: Map = {"queue": app._queue}
        self._set_options(options)
        self._declared_queue = self.queue
        # The copies that `options` makes share the cache.
        self._implementation = functools.cache(functools.partial(implementation_of, function))
        for option in ("group", "unique"):
            value = options.get(option)
            if isinstance(value, str) and value in self._signature.parameters:
                raise ValueError(
                    f"{option}={value!r} is the same for every job of {name}: to use the "
                    f"argument, write {option}=lambda {value}: {value}"
                )

    def __repr__(self) -> str:
        return f"<task {self.name} of queue {self.queue}>"

    @property
    def queue(self) -> str:
        return str(self._options["queue"])

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Submits a job, and returns once a quorum has stored it.

        Within a group or unique key, concurrent submits through one `App` keep the order of their
        calls, unless an outcome is unknown.

        Raises TypeError unless each argument decodes to an equal value. That rejects a `SecretStr`,
        an excluded field, a subclass that adds fields, a `date` in a field of type `Any`, and a
        validator that changes its own output. Equal values can still differ:

        - A `datetime` keeps its instant and UTC offset, but not its `ZoneInfo`.
        - The hint decides the class of a collection or model. Without one, a tuple becomes a list.
        - A model's private attributes are not sent, nor is a dataclass's field with `init=False`
          and `compare=False`. An `InitVar` gets its default, with a warning if that changes an
          attribute.
        - `__post_init__` and validators run again, here and in the worker. If they have side
          effects, use `register_type`.
        - If the list of a model's unset fields does not fit into the job's metadata, all fields
          arrive as set, with a warning.
        """
        return self._step(args, kwargs, None).submit()

    async def asubmit(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Like `submit`, without blocking the event loop."""
        return await self._step(args, kwargs, None).asubmit()

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[R]:
        """Returns the first step of a workflow, without submitting it."""
        return self._step(args, kwargs, None)

    def map(
        self: _Mappable[T, Q, S],
        items: Iterable[T],
        /,
        *args: Q.args,
        **kwargs: Q.kwargs,
    ) -> Parallel[S]:
        """Returns one step for each item, which becomes the first argument."""
        if isinstance(items, (str, bytes)):
            raise TypeError(f"invalid items {items!r}: expected a list, not a string")
        return Parallel([self.prepare(item, *args, **kwargs) for item in items])

    def options(self, **options: Unpack[JobOptions]) -> Self:
        """Returns a copy of the task that submits with these options."""
        task = copy.copy(self)
        task._set_options(convert_options(options, JobOptions.__annotations__))
        return task

    def job(self, job_id: str | UUID) -> JobHandle[R]:
        """Returns the handle of a job of this task. Another task's job is NOT_FOUND."""
        decode = self._signature.decode_result
        return JobHandle(self.app, binary_id("job_id", job_id), decode, self.name)

    def _origin(self) -> str:
        """A job in the shared queue is for another application if this one does not serve that."""
        is_served = self.queue == SHARED_QUEUE and (
            self._declared_queue == SHARED_QUEUE or SHARED_QUEUE in self.app._queues()
        )
        implementation = is_served and self._implementation()
        return self.app._identity.origin(implementation) if implementation else "python"

    def _is_final(self, *errors: BaseException) -> bool:
        """`errors` are an exception and its group. An option can name the class of either."""
        if any(isinstance(error, self._final_on) for error in errors):
            return True
        return not any(isinstance(error, self._retry_on) for error in errors)

    def _set_options(self, changes: Map) -> None:
        meta = {**self._options.get("meta", {}), **changes.get("meta", {}), "task": self.name}
        options = {**self._options, **changes, "meta": meta, "keep_output": KEEP_OUTPUT_BYTES}
        options = {k: v for k, v in options.items() if v is not None and v is not False}
        for option in ("group", "unique"):
            if callable(changes.get(option)):
                options[option] = _LabelFunction(option, changes[option], self._signature)
        if "delay_ms" in options and "at_ms" in options:
            raise ValueError("delay and at cannot be combined: specify one of them")
        if "unique_for_ms" in options and "unique_until" in options:
            raise ValueError("unique_for and unique_until cannot be combined: specify one of them")
        if options.get("backoff_ms", BACKOFF_MS) > options.get("backoff_max_ms", BACKOFF_MAX_MS):
            raise ValueError("backoff (default 1s) must not exceed backoff_max (default 10m)")
        _check_at_most_once(options.get("at_most_once", False), options.get("retries"))
        self._options = options

    def _step(
        self,
        args: Sequence[object],
        kwargs: Mapping[str, object],
        source: Step[Any] | Parallel[Any] | None,
    ) -> Step[R]:
        signature = self._signature
        if source and signature.input is None:
            raise TypeError(f"{self.name} needs a first parameter for the previous result")
        arguments = signature.bind((None, *args) if source else args, kwargs)
        supplied_later = signature.input if source else None
        arguments.pop(supplied_later or "", None)
        payload, unset = signature.encode_arguments(arguments)
        meta = {ORIGIN: self._origin(), **self._options["meta"]}
        if unset:
            meta[UNSET] = unset
        if self._keeps_positions and (args or source):
            meta[POSITIONAL] = str(len(args) + bool(source))
        job = {**self._options, "payload": payload, "meta": meta}
        if len(job["payload"]) > JOB_BYTES_MAX:
            raise ValueError(
                f"the arguments of {self.name} have {len(job['payload'])} bytes, and the limit is "
                f"{JOB_BYTES_MAX}: store the data elsewhere and pass a reference"
            )
        for name, option in _NEEDS_UNIQUE.items():
            if name in job and "unique" not in job:
                raise ValueError(f"{option} needs the option unique")
        for option in ("group", "unique"):
            if callable(job.get(option)):
                job[option] = job[option](signature.with_defaults(arguments), supplied_later)
                if job[option] is None:
                    for name in (option, *(_NEEDS_UNIQUE if option == "unique" else ())):
                        job.pop(name, None)
        if "unique" in job:
            job["unique"] = self._stored_key(job["unique"])
        return Step(self, job, source)

    def _stored_key(self, key: str) -> str:
        """Adds the task's name, because a key belongs to a queue, which unrelated tasks share."""
        if (size := len(key.encode())) > UNIQUE_BYTES_MAX:
            raise ValueError(
                f"invalid unique: the key has {size} bytes, and the limit is {UNIQUE_BYTES_MAX}"
            )
        return f"{self.name}:{key}"

    @contextlib.contextmanager
    def _direct_call(self) -> Iterator[None]:
        """Lets `raftq.current()` work in a task that is called as a function."""
        caller = active.get()
        with activated(context := caller or Context(new_job_id().hex(), self.name, self.queue)):
            try:
                yield
            finally:
                if context._wait_error and not caller:
                    raise context._wait_error


class Task(BaseTask[P, R]):
    """A task defined with `def`. Calling it runs the function here and now."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._direct_call():
            result: R = self.function(*args, **kwargs)
        return result


class AsyncTask(BaseTask[P, R]):
    """A task defined with `async def`. Awaiting a call runs the function here and now."""

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._direct_call():
            result: R = await self.function(*args, **kwargs)
        return result


class _LabelFunction:
    """Computes a group or a unique key from the arguments that the function names."""

    def __init__(self, option: str, function: Callable[..., object], task: Signature) -> None:
        self._option, self._function = option, function
        self._names, self._takes_all = [], False
        for name, parameter in inspect.signature(function).parameters.items():
            if parameter.kind is parameter.VAR_KEYWORD:
                self._takes_all = True
            elif name in task.parameters:
                self._names.append(name)
            elif (
                parameter.default is parameter.empty and parameter.kind != parameter.VAR_POSITIONAL
            ):
                raise TypeError(
                    f"invalid {option}: its parameter {name!r} is not among the task's "
                    f"({', '.join(task.parameters)})"
                )

    def __call__(self, arguments: Map, supplied_later: str | None) -> str | None:
        if supplied_later in self._names:
            raise TypeError(
                f"{self._option} needs {supplied_later}, which is the previous step's result: "
                f"set it with .options({self._option}=...)"
            )
        if not self._takes_all:
            arguments = {name: arguments[name] for name in self._names if name in arguments}
        value = self._function(**arguments)
        return None if value is None else label(self._option, value)
