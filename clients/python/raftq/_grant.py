"""The environment variables that tell a task process its job's slots and resources."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

_PREFIX = "RAFTQ_RESOURCE_"


class Grant(NamedTuple):
    """Libraries such as CUDA read the environment once, so a process serves only one grant."""

    variables: dict[str, str]
    devices: frozenset[tuple[str, str]]

    def export(self) -> None:
        for name in [name for name in os.environ if name.startswith(_PREFIX)]:
            del os.environ[name]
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
        variables["CUDA_VISIBLE_DEVICES"] = ",".join(gpus)
    return Grant(variables, frozenset(devices))
