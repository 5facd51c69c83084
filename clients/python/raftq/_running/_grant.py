"""The environment variables that tell a task process its job's slots and resources."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

_PREFIX = "RAFTQ_RESOURCE_"
_CUDA = "CUDA_VISIBLE_DEVICES"

# AMD's runtime prefers this variable to CUDA's, and may take an empty one for unset.
_HIP = "HIP_VISIBLE_DEVICES"


class Grant(NamedTuple):
    """Libraries such as CUDA read the environment once, so a process serves only one grant."""

    variables: dict[str, str]
    devices: frozenset[tuple[str, str]]

    def export(self) -> None:
        for name in [name for name in os.environ if name.startswith(_PREFIX)]:
            del os.environ[name]
        if _CUDA in self.variables:
            os.environ.setdefault("CUDA_DEVICE_ORDER", "PCI_BUS_ID")
            os.environ.pop(_HIP, None)
        os.environ.update(self.variables)


def grant_of(
    slots: int, resources: Mapping[str, int | list[str]], offered: Mapping[str, object]
) -> Grant:
    variables, devices = {"RAFTQ_SLOTS": str(slots)}, []
    for name, part in resources.items():
        variables[_PREFIX + name.upper()] = ",".join(part) if isinstance(part, list) else str(part)
        devices += [(name, device) for device in part] if isinstance(part, list) else []
    if isinstance(offered.get("gpu"), list):
        # CUDA rejects a list that has a device twice.
        gpus = dict.fromkeys(device for name, device in devices if name == "gpu")
        variables[_CUDA] = ",".join(gpus)
        if not gpus:
            variables[_HIP] = "-1"
    return Grant(variables, frozenset(devices))


def gpu_warning(offered: Mapping[str, object]) -> str | None:
    """Explains a declaration of GPUs that would not keep process tasks on their own devices."""
    gpus = offered.get("gpu", offered.get("gpus"))
    is_valid = isinstance(gpus, list) and all(
        device.isdecimal() or device.startswith(("GPU-", "MIG-")) for device in gpus
    )
    if gpus is None or (is_valid and "gpu" in offered):
        return None
    return (
        f"tasks get a valid {_CUDA} only from a resource named gpu that lists each index or UUID: "
        "write for example gpu=0,1"
    )
