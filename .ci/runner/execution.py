"""Runs parts as process groups, as many at a time as their loads allow."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

from records import FAILED, INTERRUPTED, PASSED, SKIPPED, Record, Records, Source
from table import Part

# The exit code with which a part reports that this machine cannot run it.
CANNOT_RUN = 77
# Light parts mostly wait for timers, so more of them run at once than there are cores.
CONCURRENT_PARTS_MAX = 3
# A part that takes this many times its usual duration, and at least half an hour, has hung.
SLOWDOWN_MAX = 8
TIMEOUT_MIN_S = 1800
# How long a part has to clean up after it is stopped.
CLEANUP_S = 30
POLL_S = 0.05
FAILURE_LINES = 200
EXCERPT_LINES = 12
EXCERPT_COLUMNS = 300


@dataclasses.dataclass
class _Running:
    part: Part
    process: subprocess.Popen[bytes]
    log: Path
    started: float
    # When the part gets its next signal.
    deadline: float
    # The outcome of a part that the runner has stopped, whatever its exit code.
    stopped_as: str = ""

    def send(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def stop(self, outcome: str) -> None:
        if not self.stopped_as:
            self.stopped_as, self.deadline = outcome, time.monotonic() + CLEANUP_S
            # Every check cleans up after Ctrl-C, but Python does not after SIGTERM.
            self.send(signal.SIGINT)
            self.send(signal.SIGCONT)


class Execution:
    """One run. `finished` has the record of each part that has ended."""

    def __init__(self, source: Source, records: Records, directory: Path) -> None:
        self._source, self._records, self._directory = source, records, directory
        self._running: list[_Running] = []
        self.finished: dict[str, Record] = {}
        # The lines that most likely say why a part has failed.
        self.excerpts: dict[str, list[str]] = {}
        self.is_interrupted = False

    def start(self, part: Part, resumes: bool) -> None:
        """Starts a part after its setup, when there is room. If it resumes, it keeps `$STATE`."""
        while any(it.part.name in part.after for it in self._running) or not self._has_room(part):
            self._poll()
        if self.is_interrupted:
            return
        if broken := [name for name in part.after if self.finished[name].outcome != PASSED]:
            return self.omit(part, SKIPPED, f"it needs {', '.join(broken)}")
        state, log = self._directory / "state" / part.name, self._directory / "logs" / part.name
        if not resumes and state.exists():
            shutil.rmtree(state)
        state.mkdir(parents=True, exist_ok=True)
        log.parent.mkdir(exist_ok=True)
        # This record stands if the runner is killed.
        self._records.put(part.name, self._record(INTERRUPTED))
        print(f"== {part.name}: {'resumed' if resumes else 'started'}; output in {log}", flush=True)
        priority = ["nice", "-n", "19"] if part.load == "idle" else []
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*priority, "bash", "-euo", "pipefail", "-c", part.run],
                env={**os.environ, "STATE": str(state)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        now, timeout = time.monotonic(), max(TIMEOUT_MIN_S, SLOWDOWN_MAX * 60 * part.minutes)
        self._running.append(_Running(part, process, log, now, now + timeout))

    def omit(self, part: Part, outcome: str, reason: str) -> None:
        self.finished[part.name] = self._record(outcome, reason)
        self._records.put(part.name, self.finished[part.name])
        print(f"== {part.name}: {outcome}, because {reason}", flush=True)

    def abandon(self) -> None:
        """Stops the running parts after an error in the runner, such as a closed stdout."""
        for running in self._running:
            running.stop(INTERRUPTED)
        for running in self._running:
            with contextlib.suppress(subprocess.TimeoutExpired):
                running.process.wait(max(0, running.deadline - time.monotonic()))
            self._end_group(running)

    def wait(self) -> None:
        while self._running:
            self._poll()

    def _has_room(self, part: Part) -> bool:
        loads = [it.part.load for it in self._running if it.part.load != "idle"]
        if part.load == "heavy":
            return not loads
        if part.load in ("light", "build"):
            return set(loads) <= {part.load} and len(loads) < CONCURRENT_PARTS_MAX
        # An idle part starts with the part after it, so that the table decides what it runs beside.
        return set(loads) <= {"light"}

    def _poll(self) -> None:
        time.sleep(POLL_S)
        for running in list(self._running):
            if self.is_interrupted:
                running.stop(INTERRUPTED)
            if time.monotonic() > running.deadline:
                running.send(signal.SIGKILL) if running.stopped_as else running.stop(FAILED)
            pid, status, usage = os.wait4(running.process.pid, os.WNOHANG)
            if pid:
                running.process.returncode = os.waitstatus_to_exitcode(status)
                self._running.remove(running)
                self._end_group(running)
                self._finish(running, usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10)

    @staticmethod
    def _end_group(running: _Running) -> None:
        """Ends the part's remaining processes. Those of a stopped part get time to clean up."""
        # The background jobs of a script ignore SIGINT.
        running.send(signal.SIGTERM)
        with contextlib.suppress(ProcessLookupError):
            while running.stopped_as and time.monotonic() < running.deadline:
                os.killpg(running.process.pid, 0)
                time.sleep(POLL_S)
        running.send(signal.SIGKILL)

    def _finish(self, running: _Running, cpu_seconds: float, peak_mib: int) -> None:
        part, lines = running.part, running.log.read_text(errors="replace").splitlines()
        outcome, detail = _judge(running, lines)
        record = dataclasses.replace(
            self._record(outcome, detail),
            seconds=time.monotonic() - running.started,
            cpu_seconds=cpu_seconds,
            peak_mib=peak_mib,
        )
        self.finished[part.name] = record
        if outcome == FAILED:
            self.excerpts[part.name] = _excerpt(lines)
        if Source.read(Path.cwd()).digest != self._source.digest:
            # It is unknown which source the part has checked, so no later run may rely on it.
            print(f"== {part.name}: the source has changed, so this result is not recorded")
            self._records.remove(part.name)
        else:
            self._records.put(part.name, record)
        # A CI job keeps only what is printed.
        if os.environ.get("CI") and lines:
            print("\n".join(lines))
        elif outcome == FAILED:
            print("\n".join(lines[-FAILURE_LINES:]))
        print(
            f"== {part.name}: {outcome} after {record.seconds:.0f} s. {detail}".rstrip(), flush=True
        )

    def _record(self, outcome: str, detail: str = "") -> Record:
        return Record(outcome, self._source, time.strftime("%FT%TZ", time.gmtime()), detail)


def _excerpt(lines: list[str]) -> list[str]:
    """Returns the last panics and failures, each with its next lines, or else the last lines."""
    starts = [at for at, line in enumerate(lines) if re.search(r" panicked at | FAILED[: ]", line)]
    chosen = [line for at in starts for line in lines[at : at + 4]] or lines
    return [line[:EXCERPT_COLUMNS] for line in chosen[-EXCERPT_LINES:]]


def _judge(running: _Running, lines: list[str]) -> tuple[str, str]:
    code, pattern = running.process.returncode, running.part.totals
    if running.stopped_as:
        return running.stopped_as, "It timed out." if running.stopped_as == FAILED else ""
    if code == CANNOT_RUN:
        return SKIPPED, lines[-1] if lines else ""
    if code != 0:
        return FAILED, f"Its exit code is {code}."
    matches = [re.search(pattern, line) for line in lines] if pattern else []
    totals = [match[match.lastindex or 0] for match in matches if match]
    if pattern and not totals:
        return FAILED, f"It may have checked nothing: no line of its output matches `{pattern}`."
    return PASSED, "; ".join(totals)
