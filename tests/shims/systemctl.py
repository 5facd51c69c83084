#!/usr/bin/python3
"""Stands in for systemctl in check_deployment.py: runs the packaged services.

It follows User, Environment, StateDirectory, WorkingDirectory, NoNewPrivileges, ExecStartPre,
Type=notify, the links in NAME.service.wants and the timeout of a stop. Unlike systemd, it never
restarts a service, so that a crash fails the check.
"""

from __future__ import annotations

import fcntl
import os
import pwd
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

LINKS = Path("/etc/systemd/system")
START_TIMEOUT_S = 90


class Service:
    def __init__(self, name: str) -> None:
        self.name = name.removesuffix(".service")
        self.unit = Path(f"/usr/lib/systemd/system/{self.name}.service")
        self.pid_file = Path(f"/run/{self.name}.pid")

    def settings(self, key: str) -> list[str]:
        lines = self.unit.read_text().splitlines()
        return [line.partition("=")[2] for line in lines if line.startswith(f"{key}=")]

    def is_active(self) -> bool:
        try:
            return ") Z " not in Path(f"/proc/{self.pid_file.read_text()}/stat").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return False

    def enable(self) -> None:
        for target in self.settings("WantedBy")[0].split():
            link = LINKS / f"{target}.wants" / self.unit.name
            link.parent.mkdir(parents=True, exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to(self.unit)

    def start(self) -> None:
        with Path(f"/run/{self.name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not self.is_active():
                self.launch()
        # Like systemd, do not wait for the services that this one wants.
        for link in (LINKS / f"{self.unit.name}.wants").glob("*"):
            start, null = [sys.argv[0], "start", link.name], subprocess.DEVNULL
            subprocess.Popen(start, stdin=null, stdout=null, stderr=null)

    def launch(self) -> None:
        user = pwd.getpwnam(self.settings("User")[0])
        identity = [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--init-groups"]
        notify_socket = Path(f"/run/{self.name}.notify")
        env = {"PATH": os.environ["PATH"], "HOME": user.pw_dir}
        env |= dict(setting.split("=", 1) for setting in self.settings("Environment"))
        notify_socket.unlink(missing_ok=True)
        state = [f"/var/lib/{name}" for name in self.settings("StateDirectory")[0].split()]
        subprocess.run(["setpriv", *identity, "mkdir", "-p", *state], check=True)
        with (
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices,
            Path(f"/var/log/{self.name}.log").open("ab") as log,
        ):

            def spawn(command: list[str]) -> subprocess.Popen[bytes]:
                return subprocess.Popen(
                    command,
                    cwd=self.settings("WorkingDirectory")[0],
                    env=env,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )

            for command in self.settings("ExecStartPre"):
                as_user = [] if command.startswith("+") else ["setpriv", *identity]
                if spawn([*as_user, *command.removeprefix("+").split()]).wait() != 0:
                    sys.exit(f"{command} failed")
            notices.bind(str(notify_socket))
            notify_socket.chmod(0o666)
            env["NOTIFY_SOCKET"] = str(notify_socket)
            command = self.settings("ExecStart")[0]
            service = spawn(["setpriv", *identity, "--no-new-privs", *command.split()])
            self.pid_file.write_text(str(service.pid))
            events = [notices.fileno(), os.pidfd_open(service.pid)]
            while notices.fileno() in select.select(events, [], [], START_TIMEOUT_S)[0]:
                if b"READY=1" in notices.recv(4096):
                    return
            sys.exit(f"{self.unit.name} did not start; its exit code is {service.poll()}")

    def stop(self) -> None:
        if self.is_active():
            service = os.pidfd_open(int(self.pid_file.read_text()))
            signal.pidfd_send_signal(service, signal.SIGTERM)
            if not select.select([service], [], [], int(self.settings("TimeoutStopSec")[0]))[0]:
                sys.exit(f"{self.unit.name} did not stop")
        self.pid_file.unlink(missing_ok=True)

    def print_state(self) -> None:
        is_active = self.is_active()
        print("active" if is_active else "inactive")
        sys.exit(0 if is_active else 3)


def main() -> None:
    steps = {
        "enable --now": [Service.enable, Service.start],
        "start": [Service.start],
        "stop": [Service.stop],
        "restart": [Service.stop, Service.start],
        "is-active": [Service.print_state],
    }
    names = [word for word in sys.argv[1:] if word.startswith("raftq")]
    for step in steps[" ".join(word for word in sys.argv[1:] if word not in names)]:
        for name in names:
            step(Service(name))


if __name__ == "__main__":
    main()
