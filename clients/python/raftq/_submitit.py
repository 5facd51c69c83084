"""The plugin for `submitit.AutoExecutor(folder, cluster="raftq")`. See docs/engines.md.

submitit finds it through the package's entry points, so nothing else imports submitit.
"""

from __future__ import annotations

import atexit
import functools
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from submitit import helpers
from submitit.core import core, job_environment, utils

from . import _here
from ._core import EXIT_TRY_LATER, Map, RaftqError, new_job_id, parse_job_id
from ._engines import Commands

# How long before its time limit a job is asked for a checkpoint.
DEFAULT_CHECKPOINT_S = 30
POLL_S = 2
NAME_CHARS_MAX = 160
# The option `stdout` would truncate the log at each attempt, and a checkpointed job has several.
APPEND_LOGS = 'out=$1 err=$2; shift 2; exec "$@" >>"$out" 2>>"$err"'
# Tells a job when to save its checkpoint, in seconds from its start.
CHECKPOINT_AFTER = "SUBMITIT_RAFTQ_CHECKPOINT_AFTER_S"
# The host's uptime when the attempt started. Python itself can take long to start.
STARTED_AT = "SUBMITIT_RAFTQ_STARTED_AT_S"
NOTE_START = f"read -r {STARTED_AT} _ </proc/uptime; export {STARTED_AT}"
# Tells a job how long it may clean up after its checkpoint, in seconds.
CLEANUP = "SUBMITIT_RAFTQ_CLEANUP_S"
# A large process needs time to exit, and raftq ignores its exit code after the time limit.
EXIT_S = 5
CUDA = "CUDA_VISIBLE_DEVICES"

_IMPORTED_AT = time.monotonic()


@functools.lru_cache(maxsize=1)
def _commands_of(pid: int) -> Commands:
    commands = Commands()

    def cancel_after_ctrl_c() -> None:
        # In an interactive session, Ctrl-C has not ended the program.
        is_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)
        if is_interrupted and os.getpid() == pid and not hasattr(sys, "ps1"):
            commands.abandon()

    atexit.register(cancel_after_ctrl_c)
    return commands


def _commands() -> Commands:
    """A forked child gets its own, so that it never cancels the jobs of its parent."""
    return _commands_of(os.getpid())


class RaftqWatcher(core.InfoWatcher):  # type: ignore[misc]
    """Checks all unfinished jobs together. submitit decides when."""

    def get_state(self, job_id: str, mode: str = "standard") -> str:
        return str(self.get_info(job_id, mode).get("State", "UNKNOWN"))

    def update(self) -> None:
        unfinished = {parse_job_id(each): each for each in self._registered - self._finished}
        self._num_calls += 1
        for job_id, (state, error) in _commands().states(unfinished).items():
            self._info_dict[unfinished[job_id]] = {"State": state, "Error": error}
            if state not in ("PENDING", "RUNNING"):
                self._finished.add(unfinished[job_id])
        self._last_status_check = time.time()


class RaftqJob(core.Job):  # type: ignore[misc]
    """`job_id` is raftq's id, and `get_info()["Error"]` says why a job has failed."""

    watcher = RaftqWatcher(delay_s=POLL_S)

    @property
    def _results_timeout_s(self) -> int:
        """Waits for a slow file system only if the job can have written a result."""
        return 15 if self.state in ("COMPLETED", "FAILED") else 0

    def cancel(self, check: bool = True) -> None:
        try:
            _commands().cancel([parse_job_id(self.job_id)])
        except RaftqError:
            if check:
                raise


class RaftqExecutor(core.Executor):  # type: ignore[misc]
    """Runs each function as a command, with this interpreter, directory and environment."""

    job_class = RaftqJob

    def __init__(self, folder: str | Path, max_num_timeout: int = 3) -> None:
        super().__init__(folder)
        self.max_num_timeout = max_num_timeout

    @classmethod
    def affinity(cls) -> int:
        return 0  # Installing raftq must not change what `AutoExecutor` chooses.

    @classmethod
    def _valid_parameters(cls) -> set[str]:
        # A name that the Slurm executor also has would take over its unprefixed form.
        return {"queue", "tags", "priority", "need", "env", "checkpoint_s"}

    def _internal_update_parameters(self, **parameters: Any) -> None:
        for name in ("nodes", "tasks_per_node"):
            if parameters.get(name, 1) != 1:
                raise ValueError(f"a raftq job is one process on one host: set {name}=1")
        super()._internal_update_parameters(**parameters)

    def _internal_process_submissions(self, submissions: list[Any]) -> list[RaftqJob]:
        options = self._options()
        jobs = [self._prepare(submission, options) for submission in submissions]
        try:
            _commands().submit(jobs)
        except BaseException as error:
            # The caller gets no handle for the jobs that were accepted.
            _commands().abandon(job["job_id"] for job in jobs)
            if isinstance(error, RaftqError):
                raise utils.FailedSubmissionError(f"raftq: {error}") from error
            raise
        return [RaftqJob(self.folder, job["job_id"].hex()) for job in jobs]

    def _options(self) -> Map:
        given = {name: value for name, value in self.parameters.items() if value is not None}
        need = {"gpu": given.get("gpus_per_node"), "mem": math.ceil(given.get("mem_gb", 0) * 2**30)}
        env = _here.variables(given.get("env", {}), "raftq_env")
        env.pop(CHECKPOINT_AFTER, None)  # This process may itself be a job.
        checkpoint_s = given.get("checkpoint_s", DEFAULT_CHECKPOINT_S)
        options = {
            "queue": given.get("queue", "default"),
            "tags": given.get("tags", []),
            "slots": given.get("cpus_per_task", 1),
            "need": {**{name: it for name, it in need.items() if it}, **given.get("need", {})},
            "chdir": os.getcwd(),
            "env": {**env, "SUBMITIT_EXECUTOR": self.name(), CLEANUP: str(checkpoint_s)},
            "kill_after": checkpoint_s,
            "meta": {"task": given.get("name", "submitit")[:NAME_CHARS_MAX]},
        }
        if "priority" in given:
            options["priority"] = given["priority"]
        if timeout_s := given.get("timeout_min", 0) * 60:
            options["timeout_ms"] = math.ceil(timeout_s * 1000)
            options["env"][CHECKPOINT_AFTER] = str(max(timeout_s - checkpoint_s, timeout_s / 2))
        return options

    def _prepare(self, submission: Any, options: Map) -> Map:
        """Writes the function to the file in which the job with a new id will look for it."""
        job_id = new_job_id()
        paths = utils.JobPaths(self.folder, job_id.hex())
        paths.folder.mkdir(parents=True, exist_ok=True)
        # submitit counts a checkpoint as a timeout only near this limit.
        submission.set_timeout(self.parameters.get("timeout_min") or math.inf, self.max_num_timeout)
        submission.dump(paths.submitted_pickle)
        stderr = paths.stdout if self.parameters.get("stderr_to_stdout") else paths.stderr
        logs = ["/bin/sh", "-c", f"{NOTE_START}; {APPEND_LOGS}", "submitit", paths.stdout, stderr]
        program = [sys.executable, "-u", "-m", "submitit.core._submit", self.folder]
        return {**options, "job_id": job_id, "command": [*map(str, logs + program)]}


class RaftqJobEnvironment(job_environment.JobEnvironment):  # type: ignore[misc]
    """The side of the plugin that runs inside a job."""

    # submitit needs an entry for each of these, and has defaults for the variables that are unset.
    _env = {
        "job_id": "RAFTQ_JOB_ID",
        **{
            name: f"SUBMITIT_RAFTQ_{name.upper()}"
            for name in ("num_tasks", "num_nodes", "node", "global_rank", "local_rank")
        },
    }

    def _handle_signals(self, paths: Any, submission: Any) -> None:
        """submitit ignores SIGTERM, but raftq stops a command with it."""
        super()._handle_signals(paths, submission)
        handler = self._handler = _SignalHandler(self, paths, submission)
        signal.signal(self._usr_sig(), handler.checkpoint_and_try_requeue)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if not hasattr(submission.function, "checkpoint"):
            return
        signal.signal(signal.SIGTERM, handler.checkpoint_and_exit)
        # The job's descendants get the signal too, and must not overwrite its checkpoint.
        os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
        if after_s := os.environ.get(CHECKPOINT_AFTER):
            delay_s = float(after_s) - _attempt_age_s()
            if delay_s < 0:  # After such a slow start, a checkpoint now would save no progress.
                delay_s = min(float(after_s), handler.remaining_s() / 2)
            _call_later(delay_s, os.kill, os.getpid(), self._usr_sig())

    def _requeue(self, countdown: int) -> None:
        self._handler.requeue()


class _SignalHandler(job_environment.SignalHandler):  # type: ignore[misc]
    """Ends the attempt after a checkpoint, whatever the function does with `SystemExit`.

    Slurm requeues a job on request, and then kills it. raftq requeues it by its exit code.
    """

    def __init__(self, env: Any, paths: Any, submission: Any) -> None:
        super().__init__(env, paths, submission)
        self._deadline = time.monotonic() - _attempt_age_s() + float(submission._timeout_min) * 60
        self._exit_code: int | None = None
        submission.result = functools.partial(self._run, submission.result)

    def _run(self, function: Callable[[], object]) -> object:
        try:
            return function()
        except Exception:
            if self._exit_code is not None:
                self._logger.exception("Ignoring an exception after the checkpoint.")
            raise
        finally:
            # The outcome of an interrupted function must not become the job's result.
            if self._exit_code is not None:
                sys.exit(self._exit_code)

    def remaining_s(self) -> float:
        return self._deadline - time.monotonic()

    def requeue(self) -> None:
        self._exit_code = EXIT_TRY_LATER
        # Cleanup runs, but threads, pools or an `except:` can keep the process alive.
        remaining_s = self.remaining_s()
        wait_s = max(remaining_s - EXIT_S, remaining_s / 2)
        cleanup_s = float(os.environ.get(CLEANUP, DEFAULT_CHECKPOINT_S))
        _call_later(min(wait_s, cleanup_s), os._exit, EXIT_TRY_LATER)

    def _exit(self) -> None:
        self._logger.info("Exiting after the checkpoint.")
        self._exit_code = self._exit_code or -1  # As submitit does.
        sys.exit(self._exit_code)


def _attempt_age_s() -> float:
    if started_at := os.environ.get(STARTED_AT):
        return float(Path("/proc/uptime").read_text().split()[0]) - float(started_at)
    # An earlier version has submitted the job, or the worker hides that file.
    return time.monotonic() - _IMPORTED_AT


def _call_later(delay_s: float, function: Callable[..., object], *arguments: object) -> None:
    timer = threading.Timer(delay_s, function, arguments)
    timer.daemon = True
    timer.start()


def _keep_devices(export: Callable[..., object]) -> Callable[..., object]:
    """Makes `export` choose the first of the job's GPUs, instead of the host's GPU 0.

    On Slurm these are the same, because a cgroup hides the other devices.
    """

    @functools.wraps(export)
    def export_within_grant(*arguments: object, **options: object) -> object:
        visible = os.environ.get(CUDA)
        exported = export(*arguments, **options)
        if visible is not None and os.environ[CUDA] != visible:
            os.environ[CUDA] = visible.split(",")[0]
        return exported

    return export_within_grant


# Each process of a job imports this module when it first creates a `JobEnvironment`, as the
# helper's constructor does.
if RaftqJobEnvironment().activated():
    _torch = helpers.TorchDistributedEnvironment
    _torch.export = _keep_devices(_torch.export)
