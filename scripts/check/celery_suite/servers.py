"""Starts Redis beside a raftq cluster, for Celery's suites and for the benchmark."""

from __future__ import annotations

import contextlib
import os
import socket
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "tests/support"))

from cluster import Cluster, free_ports, until  # noqa: E402

TRANSPORT = "raftq.celery:Transport"


class Servers(Cluster):
    """A started cluster. Its children import this checkout's package, and no Celery settings."""

    has_process_groups = True

    def __init__(self, binary: str, size: int) -> None:
        super().__init__(binary, size)
        self.env = {name: it for name, it in self.env.items() if not name.startswith("CELERY")}
        self.env["PYTHONPATH"] = os.pathsep.join([str(ROOT / "clients/python"), str(self.folder)])
        self.env["C_FORCE_ROOT"] = "1"
        self.url = ";".join(f"raftq://{addr}" for addr in self.addrs)
        self.start_nodes()

    def start_redis(self, *flags: str) -> int:
        """Returns the port of a new, empty server."""
        (port,) = free_ports(1)
        folder = self.folder / f"redis-{port}"
        folder.mkdir()
        place = ["--bind", "127.0.0.1", "--port", port, "--dir", folder, "--save", ""]
        self.start(folder.name, "redis-server", *place, *flags)

        def is_listening() -> bool:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
                return True
            return False

        until("Redis listens", is_listening)
        return port
