"""The plugin for `snakemake --executor raftq`. See docs/engines.md.

Snakemake finds a plugin by the name of its top-level package.
"""

# Snakemake reads the settings' annotations at run time, so they must not be postponed.

import math
import os
import re
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from raftq import _here
from raftq._core import Map, RaftqError, new_job_id, parse_job_id
from raftq._engines import Commands
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, ExecutorSettingsBase

__all__ = ["Executor", "ExecutorSettings", "common_settings"]

LOG_FOLDER = ".snakemake/raftq_logs"
# Each job also runs Snakemake itself, which a rule's amount does not allow for.
MEMORY_MIB_MIN = 512
GPU_RESOURCES = ("gpu", "gpus", "nvidia_gpu")
# Other executors' resources whose text can ask for a GPU, as in slurm_extra="--gres=gpu:1".
FREE_FORM_RESOURCE = re.compile(r"(.*_)?(gres|extra|partition)|slurm")
GPU_REQUEST = re.compile(r"gpu|(?<![a-z])(mps|shard):", re.IGNORECASE)
NO_GPU_REQUEST = re.compile(r"non?[-_]?gpu|per[-_]gpu|gpus?[:=]0\b|--exclude[= ]\S+", re.IGNORECASE)
NAME_CHARS_MAX = 160
# Checks are cheap, so they are more frequent than Snakemake's default, unless there are many jobs.
POLL_S_MIN = 0.5
POLL_PAUSE_FACTOR = 10
# Snakemake would not know of a job that raftq runs again.
RETRY_ADVICE = re.compile(r"; [^;]*`raftq dead retry [^`]*`")

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    # They become the job's variables, which keeps them out of the lists of jobs and processes.
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)


@dataclass
class ExecutorSettings(ExecutorSettingsBase):  # type: ignore[misc]
    queue: str = field(
        default="default",
        metadata={"help": "The queue of the jobs. The resource raftq_queue overrides it."},
    )


class Executor(RemoteExecutor):  # type: ignore[misc]
    """Runs each job or group as a command, with this directory and environment."""

    def __post_init__(self) -> None:
        if self.workflow.remote_execution_settings.immediate_submit:
            raise WorkflowError("raftq does not support --immediate-submit: omit it")
        try:
            self._commands = Commands()
        except ValueError as error:
            raise WorkflowError(f"raftq: {error}") from error
        self._run_id = new_job_id().hex()
        self._env = _here.variables(self.envvars(), "--envvars NAME")
        self._has_explained_user = False
        self._rules_warned_about_gpu: set[str] = set()
        # The base class can make it relative to `workdir:`, which is not where a job starts.
        self.snakefile = self.workflow.main_snakefile

    def additional_general_args(self) -> str:
        """`--directory` overrides `workdir:`, but Snakemake does not pass that on to the job."""
        return "--directory ." if self.workflow.overwrite_workdir else ""

    def run_job(self, job: Any) -> None:
        job_id, name = new_job_id(), job.name[:NAME_CHARS_MAX]
        log = Path(LOG_FOLDER, name, f"{job_id.hex()}.log").absolute()
        log.parent.mkdir(parents=True, exist_ok=True)
        log_template = str(log).replace("{", "{{").replace("}", "}}")
        try:
            request = {
                **self._placement(job),
                "job_id": job_id,
                "command": ["/bin/sh", "-c", self.format_job_exec(job)],
                # The job reads the Snakefile again, and applies its `workdir:` itself.
                "chdir": str(self.workflow.workdir_init),
                "env": self._env,
                "stdout": log_template,
                "stderr": log_template,
                "meta": {"task": name, "snakemake_run": self._run_id},
            }
            self._warn_of_ignored_gpu_request(job)
            self._commands.submit([request])
        except (RaftqError, ValueError) as error:
            raise WorkflowError(f"raftq cannot submit a job of {name}: {error}") from error
        self.logger.info(f"Job {job.jobid} is raftq job {job_id.hex()}, with the log {log}")
        self.report_job_submission(SubmittedJobInfo(job, job_id.hex(), {"log": str(log)}))

    def _placement(self, job: Any) -> Map:
        """Translates the job's threads and resources."""
        resources, need = job.resources, {}
        if mem_mib := self._memory_mib(job):
            need["mem"] = max(math.ceil(mem_mib), MEMORY_MIB_MIN) << 20
        if gpus := max(_amount(resources, name) for name in GPU_RESOURCES):
            need["gpu"] = math.ceil(gpus)
        settings = self.executor_settings or ExecutorSettings()
        options = {
            "queue": str(resources.get("raftq_queue") or settings.queue),
            "tags": str(resources.get("raftq_tags") or "").replace(",", " ").split(),
            "slots": max(job.threads, 1),
            "need": need,
        }
        if minutes := _amount(resources, "runtime"):
            options["timeout_ms"] = math.ceil(minutes * 60_000)
        return options

    def _warn_of_ignored_gpu_request(self, job: Any) -> None:
        """Warns once for each rule that asks for a GPU only in another executor's terms."""
        resources = job.resources
        if any(_amount(resources, name) for name in GPU_RESOURCES):
            return
        ignored = [f"{name}={value!r}" for name, value in resources.items() if _is_gpu(name, value)]
        if ignored and job.name not in self._rules_warned_about_gpu:
            self._rules_warned_about_gpu.add(job.name)
            self.logger.warning(
                f"raftq ignores {', '.join(ignored)}, so {job.name} runs without a GPU. "
                "To request one, add gpu=1 to the rule's resources."
            )

    def _memory_mib(self, job: Any) -> float:
        resources = job.resources
        mib, mb = _amount(resources, "mem_mib"), _amount(resources, "mem_mb")
        # Before Snakemake 9.16.3, `mem` replaces `mem_mb` but leaves `mem_mib` as it was. If `mem`
        # is only a default, that may be the rule's own amount.
        defaults = getattr(self.workflow.resource_settings.default_resources, "parsed", ())
        if mb and resources.get("mem") and "mem" not in defaults:
            mib = 0
        elif mib and not resources.get("mem"):
            mb = 0
        # Slurm's plugin also prefers this to the `mem_mb` that every job has by default.
        mb = max(mb, _amount(resources, "mem_mb_per_cpu") * max(int(job.threads), 1))
        return max(mib, mb * 1e6 / 2**20)

    async def check_active_jobs(self, active_jobs: list[Any]) -> AsyncIterator[Any]:
        began = time.monotonic()
        jobs = {parse_job_id(info.external_jobid): info for info in active_jobs}
        # The first check can precede `__post_init__`.
        states = self._commands.states(jobs) if jobs else {}
        pause_s = POLL_PAUSE_FACTOR * (time.monotonic() - began)
        longest_s = self.workflow.remote_execution_settings.seconds_between_status_checks
        self.next_seconds_between_status_checks = max(POLL_S_MIN, min(pause_s, longest_s))
        for job_id, info in jobs.items():
            state, error = states.get(job_id, ("RUNNING", ""))
            if state in ("PENDING", "RUNNING"):
                yield info
            elif state == "COMPLETED":
                # Snakemake is about to set the outputs' times, and would end with a traceback.
                if any(map(_is_read_only, info.job.output)) and (advice := self._user_advice(info)):
                    self.logger.warning(advice)
                self.report_job_success(info)
            else:
                error = RETRY_ADVICE.sub("; raise the rule's mem or mem_mb", error)
                message = f"raftq job {info.external_jobid} ended as {state}: {error}. "
                if state == "FAILED":
                    message += self._user_advice(info, error)
                self.report_job_error(info, msg=message, aux_logs=[info.aux["log"]])

    def _user_advice(self, info: Any, error: str = "") -> str:
        """Returns the remedy for the first job that ran as another user, and otherwise ""."""
        if self._has_explained_user:
            return ""
        try:
            # The job's user creates the log. File systems can map owners, so compare two files.
            if (owner := os.stat(info.aux["log"]).st_uid) == os.stat(self.tmpdir).st_uid:
                return ""
            finding = f"ran as another user (uid {owner})"
        except OSError:
            if "Permission denied" not in error:
                return ""
            finding = "cannot use your files, so it probably ran as another user"
        self._has_explained_user = True
        name = f"uid{os.geteuid()}"
        return (
            f"raftq job {info.external_jobid} {finding}, but Snakemake needs jobs that run as you. "
            f"Start `raftq worker --commands --queue {name} --tag {name}` from your account, and "
            f"give Snakemake `--raftq-queue {name} --default-resources raftq_tags={name}`. "
        )

    def cancel_jobs(self, active_jobs: list[Any]) -> None:
        """`active_jobs` lacks the jobs that are being checked or submitted at this moment."""
        self._commands.abandon()


def _is_read_only(path: str) -> bool:
    return os.path.exists(path) and not os.access(path, os.W_OK)


def _is_gpu(name: str, value: object) -> bool:
    """Returns whether a resource looks like a request for a GPU."""
    text = str(value) if FREE_FORM_RESOURCE.fullmatch(name) else name
    return bool(value and GPU_REQUEST.search(NO_GPU_REQUEST.sub("", text)))


def _amount(resources: Any, name: str) -> float:
    value = resources.get(name) or 0
    if not isinstance(value, (int, float)) or value < 0:
        raise ValueError(f"invalid resource {name}={value!r}: expected a number of at least 0")
    return value
