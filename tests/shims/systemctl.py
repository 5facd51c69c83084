#!/usr/bin/python3
"""Stands in for systemctl in check_deployment.py: runs the ExecStart of raftq.service.

It follows User, WorkingDirectory, NoNewPrivileges, Type=notify and the timeout of a stop. Unlike
systemd, it never restarts a service, so that a crash fails the check.
"""

from __future__ import annotations

import os
import pwd
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

UNIT = Path("/usr/lib/systemd/system/raftq.service")
PID_FILE = Path("/run/raftq.pid")
NOTIFY_SOCKET = Path("/run/notify")
START_TIMEOUT_S = 90


def setting(key: str) -> str:
    lines = UNIT.read_text().splitlines()
    return next(line.partition("=")[2] for line in lines if line.startswith(f"{key}="))


def start() -> None:
    if PID_FILE.exists():
        return
    user = pwd.getpwnam(setting("User"))
    identity = [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--init-groups"]
    env = {"PATH": os.environ["PATH"], "HOME": user.pw_dir, "NOTIFY_SOCKET": str(NOTIFY_SOCKET)}
    NOTIFY_SOCKET.unlink(missing_ok=True)
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices,
        Path("/var/log/raftq.log").open("ab") as log,
    ):
        notices.bind(str(NOTIFY_SOCKET))
        NOTIFY_SOCKET.chmod(0o666)
        service = subprocess.Popen(
            ["setpriv", *identity, "--no-new-privs", *setting("ExecStart").split()],
            cwd=setting("WorkingDirectory"),
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        PID_FILE.write_text(str(service.pid))
        events = [notices.fileno(), os.pidfd_open(service.pid)]
        while notices.fileno() in select.select(events, [], [], START_TIMEOUT_S)[0]:
            if b"READY=1" in notices.recv(4096):
                return
        sys.exit(f"raftq.service did not start; its exit code is {service.poll()}")


def stop() -> None:
    if not PID_FILE.exists():
        return
    service = os.pidfd_open(int(PID_FILE.read_text()))
    signal.pidfd_send_signal(service, signal.SIGTERM)
    if not select.select([service], [], [], int(setting("TimeoutStopSec")))[0]:
        sys.exit("raftq.service did not stop")
    PID_FILE.unlink()


def main() -> None:
    steps = {
        "enable --now raftq": [start],
        "start raftq": [start],
        "stop raftq": [stop],
        "restart raftq": [stop, start],
    }
    for step in steps[" ".join(sys.argv[1:])]:
        step()


if __name__ == "__main__":
    main()
