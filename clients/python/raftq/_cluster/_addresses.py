"""Finds the nodes to contact, in the same places as the command line."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from .._core import addresses, log

DEFAULT_ADDRESS = "127.0.0.1:7101"
FILE_BYTES_MAX = 16 << 10


def checked_addresses(source: str, addrs: str | Sequence[str]) -> list[str]:
    nodes = addresses(addrs)
    if not nodes or not all(re.fullmatch(r"[^/\s]+:[0-9]{1,5}", node) for node in nodes):
        raise ValueError(f"invalid {source} {addrs!r}: expected HOST:PORT,HOST:PORT,...")
    return nodes


def find_addresses() -> list[str]:
    """Tries RAFTQ_ADDRS, CLUSTER_DIR, the nearest `.cluster` directory, and the default."""
    if addrs := os.environ.get("RAFTQ_ADDRS"):
        return checked_addresses("RAFTQ_ADDRS", addrs)
    if directory := os.environ.get("CLUSTER_DIR"):
        if nodes := _read_addresses(Path(directory)):
            return nodes
        raise ValueError(
            f"CLUSTER_DIR is {directory}, but no cluster was started there: set RAFTQ_ADDRS"
        )
    current = Path.cwd()
    for parent in (current, *current.parents):
        state = parent / ".cluster"
        if _has_own_addresses(state) and (nodes := _read_addresses(state)):
            return nodes
    return [DEFAULT_ADDRESS]


def _has_own_addresses(directory: Path) -> bool:
    """Rejects another user's file or link, because its nodes would receive the caller's token."""
    path = directory / "addrs"
    trusted = (0, os.geteuid()) if hasattr(os, "geteuid") else (0,)
    try:
        if path.lstat().st_uid in trusted and path.stat().st_uid in trusted:
            return True
    except OSError:
        return False
    text = "ignoring %s, which belongs to another user. To use it, set CLUSTER_DIR=%s"
    log.warning(text, path, directory)
    return False


def _read_addresses(directory: Path) -> list[str] | None:
    """Reads the addresses that `scripts/cluster.sh` has written to its state directory."""
    path = directory / "addrs"
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError:
        return None
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"{path} has more than {FILE_BYTES_MAX} bytes: set RAFTQ_ADDRS instead")
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise ValueError(f"{path} is not valid UTF-8: save it as UTF-8") from None
    return checked_addresses(str(path), text.strip())
