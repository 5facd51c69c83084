"""Hosts that are network and mount namespaces, on which the Debian package can be installed.

The caller must be in its own network and PID namespaces. The first becomes the switch, and the
second ends every process at the exit.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/support"))

from cluster import LOG_LINES_MAX, Failure

ROOT = Path(__file__).resolve().parents[3]
SYSTEMCTL = ROOT / "tests/shims/systemctl.py"

NAMES = ["queue-a", "queue-b", "queue-c", "queue-d", "laptop", "worker-a"]
ADDRESSES = {name: f"10.69.0.{number}" for number, name in enumerate(NAMES, 1)}
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SCRIPT_TIMEOUT_S = 300

# Like the real one, it joins its arguments into a shell command, and passes no environment.
SSH = """#!/bin/sh
pid=$(cat "{folder}/$1.pid") || exit 255
shift
exec nsenter -t "$pid" --mount --net --uts env -i HOME=/root PATH={path} sh -c "cd && $*"
"""

# Installs a package, which here is a link to a directory with its files.
APT = """#!/bin/sh -e
[ "$1" = install ] && [ $# = 2 ]
installed=$([ ! -e /usr/bin/raftq ] || echo earlier)
cp -r --remove-destination "$2/usr" /
mkdir -p /etc/raftq
sh "$2/postinst" configure "$installed"
"""

# Gives a host its own writable directories, and holds the namespaces.
BOOT = """
host=$1 name=$2 base=$3
hostname "$name"
mkdir -p "$host"/layers "$host"/root "$host"/mnt "$host"/var/lib "$host"/var/log
mount -t tmpfs tmpfs "$host/layers"
for dir in etc usr; do
    upper=$host/layers/$dir
    mkdir "$upper" "$upper.work"
    mount -t overlay overlay -o "lowerdir=/$dir,upperdir=$upper,workdir=$upper.work" "/$dir"
done
for dir in root mnt var; do mount --bind "$host/$dir" "/$dir"; done
mount -t tmpfs -o mode=755 tmpfs /run
rm -rf /etc/raftq /etc/profile.d/* /etc/systemd/system/raftq* /usr/bin/raftq /usr/local/bin/raftq
cp -r --remove-destination "$base/etc" "$base/usr" /
echo booted
exec cat
"""


def system(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True)


def read_source(path: str, commit: str = "") -> str:
    """Returns a file of the repository, as it is now or at a commit."""
    if not commit:
        return (ROOT / path).read_text()
    return subprocess.check_output(["git", "-C", ROOT, "show", f"{commit}:{path}"], text=True)


def put(file: Path, text: str, mode: int = 0o644) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(mode)


def assemble_package(folder: Path, binary: Path, commit: str = "") -> Path:
    files = {"postinst": "debian/postinst"}
    for name in ["raftq", "raftq-commands"]:
        files[f"usr/lib/systemd/system/{name}.service"] = f"{name}.service"
    for name in ["raftq", "commands", "worker"]:
        files[f"usr/share/raftq/{name}.toml"] = f"debian/{name}.toml"
    if not commit:
        files["usr/lib/raftq/prepare-commands"] = "debian/prepare-commands"
    for path, source in files.items():
        put(folder / path, read_source(f"scripts/package/{source}", commit), 0o755)
    (folder / "usr/bin").mkdir()
    shutil.copy(binary, folder / "usr/bin/raftq")
    return folder


class Hosts:
    def __init__(self, folder: Path) -> None:
        self._folder, self._base = folder, folder / "base"
        self._holders: dict[str, subprocess.Popen[bytes]] = {}
        self.extra_time_s = 0
        programs = self._base / "usr/local/bin"
        put(programs / "apt", APT, 0o755)
        put(programs / "systemctl", SYSTEMCTL.read_text(), 0o755)
        put(programs / "ssh", SSH.format(folder=folder, path=PATH), 0o755)
        names = "".join(f"{addr} {name} {name}.internal\n" for name, addr in ADDRESSES.items())
        put(self._base / "etc/hosts", f"127.0.0.1 localhost\n{names}")
        system("ip", "link", "add", "br0", "up", "type", "bridge")
        system("ip", "addr", "add", "10.69.0.254/24", "dev", "br0")

    def download(self, name: str, package: Path) -> None:
        """Puts a package into root's home directory, in the place of any earlier one."""
        link = self.home(name) / "raftq_VERSION.deb"
        link.unlink(missing_ok=True)
        link.symlink_to(package)

    def destroy_all(self) -> None:
        for name in list(self._holders):
            self.destroy(name)

    def boot(self, name: str) -> None:
        """Creates a host without raftq."""
        unshare = ["unshare", "--net", "--mount", "--uts", "sh", "-ec", BOOT, "boot"]
        holder = subprocess.Popen(
            [*unshare, str(self._folder / name), name, str(self._base)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={"PATH": PATH},
        )
        if not holder.stdout or holder.stdout.readline() != b"booted\n":
            raise Failure(f"{name} did not boot")
        self._holders[name] = holder
        (self._folder / f"{name}.pid").write_text(str(holder.pid))
        # A successor gets the same hardware address, so that no neighbour cache is outdated.
        peer = ["name", "eth0", "address", f"02:00:00:00:00:0{NAMES.index(name)}"]
        system("ip", "link", "add", name, "type", "veth", "peer", *peer, "netns", holder.pid)
        system("ip", "link", "set", name, "master", "br0", "up")
        self.run(name, f"ip addr add {ADDRESSES[name]}/24 dev eth0")
        self.run(name, "ip link set eth0 up; ip link set lo up")

    def destroy(self, name: str) -> None:
        """Kills a host's processes, and deletes all its files."""
        holder = self._holders.pop(name)
        system("ip", "link", "delete", name)
        namespace = Path(f"/proc/{holder.pid}/ns/net").readlink()
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if (process / "ns/net").readlink() == namespace:
                    os.kill(int(process.name), signal.SIGKILL)
            except (FileNotFoundError, ProcessLookupError):
                continue
        holder.communicate()
        (self._folder / f"{name}.pid").unlink()
        shutil.rmtree(self._folder / name)

    def home(self, name: str) -> Path:
        """Returns root's home directory on a host."""
        return self._folder / name / "root"

    def try_run(self, name: str, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a script in a login shell of root, which stops at the first failure."""
        (self.home(name) / ".script").write_text(script)
        ssh = self._base / "usr/local/bin/ssh"
        return subprocess.run(
            [str(ssh), name, "bash --login -e -o pipefail .script"],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=SCRIPT_TIMEOUT_S + self.extra_time_s,
            check=False,
        )

    def run(self, name: str, script: str, stdin: str = "") -> str:
        result = self.try_run(name, script, stdin)
        if result.returncode != 0:
            output = result.stdout + result.stderr
            raise Failure(f"exit code {result.returncode} on {name}:\n{script}\n{output}")
        return result.stdout.strip()

    def log_tails(self) -> str:
        return "".join(
            f"  {path.parents[2].name} {path.stem}: {line:.300}\n"
            for path in sorted(self._folder.glob("*/var/log/raftq*.log"))
            for line in path.read_text(errors="replace").splitlines()[-LOG_LINES_MAX:]
        )
