"""Chains and fan-ins: jobs that receive the results of other jobs."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from ._core import Map, new_job_id
from ._handles import JobHandle, JobList
from ._hooks import Submission
from ._meta import fitted, visible
from ._options import checked_meta
from ._signature import ON_FAILURE

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec

    from ._task import BaseTask

    P = ParamSpec("P")

R = TypeVar("R", covariant=True)
S = TypeVar("S")

# The protocol's limit on prerequisites. A larger fan-in uses a batch.
AFTER_MAX = 64


class Step(Generic[R]):
    """A call of a task that has not been submitted, together with the steps before it."""

    def __init__(
        self, task: BaseTask[..., R], job: Map, source: Step[Any] | Parallel[Any] | None
    ) -> None:
        self._task, self._job, self._source = task, job, source
        self._takes_input = True
        self._failure_handlers: tuple[Map, ...] = ()

    @overload
    def then(self, task: Step[S], /) -> Step[S]: ...
    @overload
    def then(
        self,
        task: Callable[Concatenate[R, P], Coroutine[Any, Any, S]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Step[S]: ...
    @overload
    def then(
        self, task: Callable[Concatenate[R, P], S], /, *args: P.args, **kwargs: P.kwargs
    ) -> Step[S]: ...
    def then(self, task: Any, /, *args: Any, **kwargs: Any) -> Step[Any]:
        """Adds a task whose first argument is this step's result, or a prepared step as it is."""
        return _follow(self, task, args, kwargs)

    def on_failure(self, handler: Step[Any], /) -> Step[R]:
        """Adds a step that runs only if this step, or one before it, fails or is cancelled."""
        _check_single(handler, "on_failure")
        if handler._task.app is not self._task.app:
            raise ValueError(f"task {handler._task.name} belongs to another App")
        if handler._failure_handlers:
            raise TypeError("a failure handler cannot have a failure handler")
        arguments = handler._job["payload"][1:]
        payload = ON_FAILURE + (b"" if arguments == b"}" else b",") + arguments
        step = copy.copy(self)
        step._failure_handlers += ({**handler._job, "payload": payload, "after_failed": "run"},)
        return step

    def submit(self) -> JobHandle[R]:
        """Submits all steps, and returns the handle of the last."""
        return _Request([self]).send()[0]

    async def asubmit(self) -> JobHandle[R]:
        return (await _Request([self]).asend())[0]


class Parallel(Generic[R]):
    """Steps that run in parallel."""

    def __init__(self, steps: Sequence[Step[R]]) -> None:
        self._steps = steps

    @overload
    def then(self, task: Step[S], /) -> Step[S]: ...
    @overload
    def then(
        self,
        task: Callable[Concatenate[list[R], P], Coroutine[Any, Any, S]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Step[S]: ...
    @overload
    def then(
        self, task: Callable[Concatenate[list[R], P], S], /, *args: P.args, **kwargs: P.kwargs
    ) -> Step[S]: ...
    def then(self, task: Any, /, *args: Any, **kwargs: Any) -> Step[Any]:
        """Adds a task whose first argument is the list of the results, or a prepared step."""
        return _follow(self, task, args, kwargs)

    def submit(self) -> JobList[R]:
        return JobList(_Request(self._steps).send() if self._steps else [])

    async def asubmit(self) -> JobList[R]:
        return JobList(await _Request(self._steps).asend() if self._steps else [])


def gather(*steps: Step[S]) -> Parallel[S]:
    """Runs steps of different tasks in parallel."""
    for step in steps:
        if not isinstance(step, Step):
            raise TypeError(f"invalid step {step!r}: expected task.prepare(...)")
    return Parallel(steps)


def _check_single(step: object, method: str) -> None:
    if not isinstance(step, Step) or step._source:
        raise TypeError(f"invalid step for {method}: expected one task.prepare(...)")


def _follow(source: Step[Any] | Parallel[Any], task: Any, args: Any, kwargs: Any) -> Step[Any]:
    if isinstance(task, Step):
        _check_single(task, "then")
        if args or kwargs:
            raise TypeError("a prepared step already has its arguments: pass them to prepare")
        prepared: Step[Any] = copy.copy(task)
        prepared._source, prepared._takes_input = source, False
        return prepared
    if not hasattr(task, "_step"):
        raise TypeError(f"invalid task {task!r}: expected a function decorated with @app.task")
    step: Step[Any] = task._step(args, kwargs, source)
    return step


class _Request:
    """The jobs of one submit, with new ids. Each job follows the jobs that it refers to."""

    def __init__(self, steps: Sequence[Step[Any]]) -> None:
        self._steps, self._app = steps, steps[-1]._task.app
        self._jobs: list[Map] = []
        self._given_ids: set[bytes] = set()
        self._positions = [self._add(step) for step in steps]
        if len({job["job_id"] for job in self._jobs}) < len(self._jobs):
            raise ValueError("invalid job_id: several jobs of the workflow have the same id")

    def _add(self, last: Step[Any]) -> int:
        """Adds the jobs of a step, and returns the position of its own job. It keeps its own stack,
        because a chain can be longer than the recursion limit."""
        stack = [self._add_step(last, None)]
        position: Any = None
        while stack:
            try:
                stack.append(self._add_step(*stack[-1].send(position)))
                position = None
            except StopIteration as finished:
                stack.pop()
                position = finished.value
        return int(position)

    def _new_job(self, options: Map) -> Map:
        if "job_id" in options:
            self._given_ids.add(options["job_id"])
        return {"job_id": new_job_id(), **options}

    def _add_step(
        self, step: Step[Any], batch: bytes | None
    ) -> Generator[tuple[Step[Any], bytes | None], int, int]:
        """Yields each step that must be added, with its batch, and receives its position."""
        if step._task.app is not self._app:
            raise ValueError(f"task {step._task.name} belongs to another App")
        job, source, first = self._new_job(step._job), step._source, len(self._jobs)
        members: Sequence[Step[Any]] = ()
        if batch:
            job["batch"] = batch
        if source:
            is_chain = isinstance(source, Step)
            inputs = [source] if isinstance(source, Step) else source._steps
            if step._takes_input:
                job["meta"] = {**job["meta"], "task_input": "result" if is_chain else "results"}
            if len(inputs) <= AFTER_MAX:
                job["after"] = []
                for each in inputs:
                    job["after"].append(self._jobs[(yield each, None)]["job_id"])
            elif "job_id" in step._job and any("job_id" not in each._job for each in inputs):
                raise ValueError(
                    f"invalid job_id: repeating a fan-in of more than {AFTER_MAX} jobs would "
                    "duplicate them; give every job a job_id, or remove it from the last step"
                )
            else:
                job["hold"], job["after_failed"], members = True, "fail", inputs
        position = len(self._jobs)
        self._jobs.append(job)
        for member in members:
            yield member, job["job_id"]
        for handler in step._failure_handlers:
            # Only this job decides. The others let the handler read the original error.
            steps = [each for each in self._jobs[first:] if each.get("after_failed") != "run"]
            others = [each["job_id"] for each in steps if each is not job][1 - AFTER_MAX :]
            self._jobs.append({**self._new_job(handler), "after": [*others, job["job_id"]]})
        return position

    def send(self) -> list[JobHandle[Any]]:
        with self._hooked():
            return self._handles(self._app._backend().submit(self._jobs, self._given_ids))

    async def asend(self) -> list[JobHandle[Any]]:
        backend = self._app._backend()
        with self._hooked():
            return self._handles(await backend.asubmit(self._jobs, self._given_ids))

    @contextlib.contextmanager
    def _hooked(self) -> Iterator[None]:
        last, ids = self._steps[-1], [job["job_id"].hex() for job in self._jobs]
        submission = Submission(last._task.name, last._job["queue"], ids, {}, last._job["payload"])
        with self._app._submit_hooks.around(submission):
            meta = checked_meta("meta", submission.meta)
            for job in self._jobs:
                own = job["meta"]
                job["meta"] = fitted({**own, **meta, **visible(own)} if meta else dict(own))
            yield

    def _handles(self, ids: list[bytes]) -> list[JobHandle[Any]]:
        return [
            JobHandle(self._app, ids[position], step._task._signature.decode_result)
            for step, position in zip(self._steps, self._positions)
        ]
