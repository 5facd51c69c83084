"""Installs the tools that the selected parts need."""

from __future__ import annotations

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

from table import Tool

APT = ["apt-get", "-qq", "-o", "Acquire::Retries=3", "-o", "DPkg::Lock::Timeout=300"]
CONCURRENT_SCRIPTS_MAX = 2


def install(tools: list[Tool]) -> list[Tool]:
    """Installs the missing tools, and returns those that are still missing."""
    missing = [tool for tool in tools if not _is_present(tool)]
    packages = sorted({tool.debian for tool in missing if tool.debian})
    if packages and _can_use_apt():
        print(f"installing {' '.join(packages)}", flush=True)
        subprocess.run([*APT, "update"], check=False)
        subprocess.run(
            [*APT, "install", "-y", "--no-install-recommends", *packages],
            env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
            stdout=subprocess.DEVNULL,
            check=False,
        )
    with ThreadPoolExecutor(CONCURRENT_SCRIPTS_MAX) as pool:
        list(pool.map(_run_script, [tool for tool in missing if tool.install]))
    return [tool for tool in missing if not _is_present(tool)]


def is_installable(tool: Tool) -> bool:
    """Returns whether `install` tries to install the tool on this machine."""
    return bool(tool.install or (tool.debian and _can_use_apt()))


def describe_missing(tool: Tool) -> str:
    if is_installable(tool):
        return f"{tool.name} (its installation failed)"
    if tool.debian:
        return f"{tool.name} (install Debian's {tool.debian}, or its equivalent)"
    return tool.name


def _run_script(tool: Tool) -> None:
    print(f"installing {tool.name}\n", end="", flush=True)
    subprocess.run(["bash", "-euo", "pipefail", "-c", tool.install], check=False)


def _can_use_apt() -> bool:
    return os.geteuid() == 0 and shutil.which("apt-get") is not None


def _is_present(tool: Tool) -> bool:
    if not tool.test:
        return shutil.which(tool.name) is not None
    return subprocess.run(["bash", "-c", tool.test], capture_output=True).returncode == 0
