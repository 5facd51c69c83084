"""Reads the CPU time of processes and of the machine from /proc."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


class Meter:
    """Measures the CPU that anything but this process and its descendants uses."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._foreign_s = _foreign_s()

    def other_cores(self) -> float:
        """Returns the mean number of cores used since the meter was created."""
        return max(0.0, _foreign_s() - self._foreign_s) / (time.monotonic() - self._started)


def process_tree(root: int) -> list[int]:
    """Returns a process and all its descendants."""
    children: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit() and (fields := _stat(int(name))):
            children.setdefault(int(fields[1]), []).append(int(name))
    tree = [root]
    for pid in tree:
        tree.extend(children.pop(pid, []))
    return tree


def thread_times_ns(pids: Iterable[int]) -> dict[int, int]:
    """Returns the CPU time of each thread. Clock ticks would be too coarse for an idle process."""
    times = {}
    for pid in pids:
        for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
            try:
                times[int(path.parent.name)] = int(path.read_text().split()[0])
            except (FileNotFoundError, ProcessLookupError):
                continue  # The thread has exited.
    return times


def total_s(pids: Iterable[int]) -> float:
    """Returns the CPU time of these processes, and of their children that have exited."""
    # utime, stime, cutime and cstime
    return sum(int(ticks) for pid in pids for ticks in _stat(pid)[11:15]) / TICKS_PER_S


def _stat(pid: int) -> list[str]:
    """Returns the fields of /proc/PID/stat from the state on, or none if the process is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return []


def _foreign_s() -> float:
    own_s = total_s(process_tree(os.getpid()))
    fields = Path("/proc/stat").read_text().split(maxsplit=9)[1:9]
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, fields)
    return (user + nice + system + irq + softirq + steal) / TICKS_PER_S - own_s
