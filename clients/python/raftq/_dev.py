"""`python -m raftq dev`: a node, and a worker that restarts when a source file changes."""

from __future__ import annotations

import contextlib
import importlib.metadata
import importlib.util
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from ._core import USAGE

POLL_S = 0.3

# Directories without the application's source, apart from hidden ones and virtual environments.
_SKIPPED = {"__pycache__", "node_modules", "site-packages"}


def find_server() -> str:
    """Returns the server binary. Raises ValueError if there is none."""
    if binary := os.environ.get("RAFTQ_BINARY"):
        if found := shutil.which(binary):
            return found
        raise ValueError(f"RAFTQ_BINARY is {binary}, which is not an executable file")
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("raftq-server") or ():
            if file.name == "raftq":
                return str(file.locate())
    if found := shutil.which("raftq"):
        return found
    if sys.platform != "linux":
        raise ValueError("the raftq server needs Linux: use the Compose file in docs/install.md")
    raise ValueError(
        "no raftq server found: install the raftq-server package (see docs/install.md) or set "
        "RAFTQ_BINARY"
    )


def start(node_flags: Sequence[str], target: str, worker_flags: Sequence[str]) -> NoReturn:
    """Replaces this process with the server, which runs `_Reloader` once its node is ready."""
    server = find_server()
    program = "import sys; from raftq._dev import reload; sys.exit(reload(*sys.argv[1:]))"
    reloader = [sys.executable, "-c", program, target, *worker_flags]
    os.execv(server, [server, "dev", *node_flags, "--", *reloader])


def reload(target: str, *worker_flags: str) -> int:
    return _Reloader(target, worker_flags).run()


class _Reloader:
    """Runs `apply` and then a worker, again after every change. It never imports the application,
    so it outlives a syntax error."""

    def __init__(self, target: str, worker_flags: Sequence[str]) -> None:
        self._commands = [["apply", target, "--prune"], ["worker", target, *worker_flags]]
        self._child: subprocess.Popen[bytes] | None = None
        self._is_stopping = False
        self._sources = _sources()

    def run(self) -> int:
        for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            signal.signal(each, self._stop)
        code = self._run_commands()
        if code == USAGE:  # An edit is unlikely to correct the command line.
            return code
        while not self._is_stopping:
            if code is not None:
                _say(f"the worker is not running (exit code {code}); waiting for a change")
                while not self._is_stopping and not self._has_changed():
                    time.sleep(POLL_S)
            code = self._run_commands()
        return 0

    def _stop(self, *_arguments: object) -> None:
        self._is_stopping = True
        if self._child:
            self._child.terminate()

    def _run_commands(self) -> int | None:
        """Returns the exit code of the last command, or None after a change or a stop signal."""
        for command in self._commands:
            if self._is_stopping:
                return None
            # In its own session, it gets Ctrl-C only once. A second one ends the grace period.
            line = [sys.executable, "-m", "raftq", *command]
            child = self._child = subprocess.Popen(line, start_new_session=True)
            if self._is_stopping:
                child.terminate()
            while child.poll() is None:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    child.wait(POLL_S)
                if not self._is_stopping and self._has_changed():
                    child.terminate()
                    child.wait()
                    return None
            if child.returncode:
                break
        return None if self._is_stopping else child.returncode

    def _has_changed(self) -> bool:
        old, self._sources = self._sources, _sources()
        changed = sorted({path for path, _ in old.items() ^ self._sources.items()})
        for path in changed:
            # Bytecode counts as current after an edit that keeps the size and the second.
            with contextlib.suppress(OSError):
                os.remove(importlib.util.cache_from_source(path))
        if changed:
            _say(f"{os.path.relpath(changed[0])} has changed; restarting the worker")
        return bool(changed)


def _sources() -> dict[str, tuple[int, int]]:
    """Returns the time and size of each Python file below the working directory."""
    sources = {}
    for folder, folders, files in os.walk(Path.cwd()):
        is_environment = "pyvenv.cfg" in files
        folders[:] = [f for f in folders if not (is_environment or f[0] == "." or f in _SKIPPED)]
        for path in (os.path.join(folder, name) for name in files if name.endswith(".py")):
            with contextlib.suppress(OSError):  # An editor is replacing it.
                status = os.stat(path)
                sources[path] = status.st_mtime_ns, status.st_size
    return sources


def _say(text: str) -> None:
    print(f"raftq: {text}", file=sys.stderr, flush=True)
