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
from pathlib import Path
from typing import Any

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

# A job imports this module before its function, whose own imports may be slow.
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
            "env": {**env, "SUBMITIT_EXECUTOR": self.name()},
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
        logs = ["/bin/sh", "-c", APPEND_LOGS, "submitit", paths.stdout, paths.stderr]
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
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if not hasattr(submission.function, "checkpoint"):
            return
        handler = job_environment.SignalHandler(self, paths, submission)
        signal.signal(signal.SIGTERM, handler.checkpoint_and_exit)
        # The job's descendants get the signal too, and must not overwrite its checkpoint.
        os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
        if after_s := os.environ.get(CHECKPOINT_AFTER):
            delay_s = _IMPORTED_AT + float(after_s) - time.monotonic()
            timer = threading.Timer(delay_s, os.kill, (os.getpid(), self._usr_sig()))
            timer.daemon = True
            timer.start()

    def _requeue(self, countdown: int) -> None:
        sys.exit(EXIT_TRY_LATER)
