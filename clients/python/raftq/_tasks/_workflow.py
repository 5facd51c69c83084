"""Chains and fan-ins: jobs that receive the results of other jobs."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from .._core import Map, new_job_id
from .._meta import fitted, visible
from .._options import checked_meta
from ._graph import Graph
from ._handles import JobHandle, JobList
from ._hooks import Submission

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec

    from ._task import BaseTask

    P = ParamSpec("P")

R = TypeVar("R", covariant=True)
S = TypeVar("S")

_NO_HOOKS = contextlib.nullcontext()


class Step(Generic[R]):
    """A call of a task that has not been submitted, together with the steps before it.

    Unlike a step of `Context.step`, it becomes a whole job. Within a submit it runs once, however
    many branches use it. Where a fan-in cannot take such a shared job directly, a job of the
    built-in task `raftq.relay` passes its result on.
    """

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
        """Adds a task whose first argument is this step's result, or a prepared step as it is.
        After different steps, one prepared step becomes different jobs.

        A Node.js or Rust task takes no further arguments, and fails without a retry if it gets any.
        """
        return _follow(self, task, args, kwargs)

    def on_failure(self, handler: Step[Any], /) -> Step[R]:
        """Adds a step that runs only if this step, or one before it, fails or is cancelled.

        Its task finds the error in `raftq.current().failure`. If nothing fails, its job completes
        with `null`, without calling the task. `cancel_workflow` cancels that job too.
        """
        _check_single(handler, "on_failure")
        if handler._task.app is not self._task.app:
            raise ValueError(f"task {handler._task.name} belongs to another App")
        if handler._failure_handlers:
            raise TypeError("a failure handler cannot have a failure handler")
        step = copy.copy(self)
        step._failure_handlers += (handler._job,)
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
        """Adds a task whose first argument is the list of the results, or a prepared step.

        After more than 64 steps, the task can have a `job_id` only if they all have one. Its
        default id then derives from theirs, so that the submit can be repeated.
        """
        return _follow(self, task, args, kwargs)

    def submit(self) -> JobList[R]:
        return JobList(_Request(self._steps).send() if self._steps else [])

    async def asubmit(self) -> JobList[R]:
        return JobList(await _Request(self._steps).asend() if self._steps else [])


def gather(*steps: Step[S]) -> Parallel[S]:
    """Runs steps of different tasks in parallel. The submit raises ValueError if the same step is
    listed twice, unless it has a `job_id`."""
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
        step = steps[0]
        if len(steps) == 1 and not (step._source or step._failure_handlers):
            self._jobs = [{"job_id": new_job_id(), **step._job}]
            self._ids: list[bytes] = [self._jobs[0]["job_id"]]
            self._given_ids = set(self._ids if "job_id" in step._job else ())
            return
        graph = Graph(self._app)
        self._ids = graph.add(steps)
        self._jobs, self._given_ids = list(graph.jobs.values()), graph.given_ids

    def send(self) -> list[JobHandle[Any]]:
        with self._hooked():
            return self._handles(self._app._backend().submit(self._jobs, self._given_ids))

    async def asend(self) -> list[JobHandle[Any]]:
        backend = self._app._backend()
        with self._hooked():
            return self._handles(await backend.asubmit(self._jobs, self._given_ids))

    def _hooked(self) -> contextlib.AbstractContextManager[None]:
        if self._app._submit_hooks:
            return self._in_hooks()
        for job in self._jobs:
            job["meta"] = fitted(dict(job["meta"]))
        return _NO_HOOKS

    @contextlib.contextmanager
    def _in_hooks(self) -> Iterator[None]:
        last, ids = self._steps[-1], [job["job_id"].hex() for job in self._jobs if "job_id" in job]
        submission = Submission(last._task.name, last._job["queue"], ids, {}, last._job["payload"])
        with self._app._submit_hooks.around(submission):
            meta = checked_meta("meta", submission.meta)
            for job in self._jobs:
                own = job["meta"]
                job["meta"] = fitted({**own, **meta, **visible(own)} if meta else dict(own))
            yield

    def _handles(self, ids: list[bytes]) -> list[JobHandle[Any]]:
        accepted = {job["job_id"]: job_id for job, job_id in zip(self._jobs, ids)}
        return [
            JobHandle(self._app, accepted[job_id], step._task._signature.decode_result)
            for step, job_id in zip(self._steps, self._ids)
        ]
