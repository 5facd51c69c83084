"""Installs the tools that the selected parts need."""

from __future__ import annotations

import os
import shutil
import subprocess

from table import Tool

APT = ["apt-get", "-qq", "-o", "Acquire::Retries=3", "-o", "DPkg::Lock::Timeout=300"]


def install(tools: list[Tool]) -> dict[str, str]:
    """Installs the missing tools. Returns those that are still missing, each with a remedy."""
    missing = [tool for tool in tools if not _is_present(tool)]
    packages = sorted({tool.debian for tool in missing if tool.debian})
    if packages and os.geteuid() == 0 and shutil.which("apt-get"):
        print(f"installing {' '.join(packages)}", flush=True)
        subprocess.run([*APT, "update"], check=False)
        subprocess.run(
            [*APT, "install", "-y", "--no-install-recommends", *packages],
            env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
            stdout=subprocess.DEVNULL,
            check=False,
        )
    for tool in missing:
        if tool.install:
            print(f"installing {tool.name}", flush=True)
            subprocess.run(["bash", "-euo", "pipefail", "-c", tool.install], check=False)
    return {tool.name: _describe(tool) for tool in missing if not _is_present(tool)}


def _is_present(tool: Tool) -> bool:
    if not tool.test:
        return shutil.which(tool.name) is not None
    return subprocess.run(["bash", "-c", tool.test], capture_output=True).returncode == 0


def _describe(tool: Tool) -> str:
    if tool.debian:
        return f"{tool.name} (install Debian's {tool.debian}, or its equivalent)"
    return f"{tool.name} (its installation failed)" if tool.install else tool.name
