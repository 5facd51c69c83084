"""Starts PostgreSQL on loopback for the tests."""

from __future__ import annotations

import contextlib
import glob
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from support import DEADLINE_S, free_ports, missing, until


@contextlib.contextmanager
def postgres() -> Iterator[int]:
    """Yields the port of a server that trusts the user `postgres`."""
    found = shutil.which("initdb") or max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default="")
    if not found:
        raise missing("PostgreSQL")
    programs, (port,) = Path(found).resolve().parent, free_ports(1)
    with tempfile.TemporaryDirectory(prefix="raftq-postgres-") as folder:
        how: dict[str, Any] = {"cwd": folder, "stdout": subprocess.DEVNULL}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root.
            shutil.chown(folder, "nobody")
            how["user"] = "nobody"
        init = ["-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync"]
        subprocess.run([programs / "initdb", *init, "--no-locale"], check=True, **how)
        address = ["-h", "127.0.0.1", "-p", str(port)]
        flags = ["-D", "data", "-k", "", "-F", "-c", "log_min_messages=panic", *address]
        with subprocess.Popen([programs / "postgres", *flags], **how) as server:
            try:
                probe = [str(programs / "pg_isready"), "-q", "-U", "postgres", *address]
                until(lambda: subprocess.call(probe) == 0, "PostgreSQL to start")
                yield port
            finally:
                server.send_signal(signal.SIGQUIT)
                server.wait(DEADLINE_S)
