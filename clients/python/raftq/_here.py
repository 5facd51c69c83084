"""Chooses the variables that go with a job, by the rules of `raftq submit --here`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping

from ._core import _warn

# These describe the calling process, its host, its service manager or an enclosing job. The worker
# sets `PWD`. The last two are encoded copies of other variables, including secret ones.
_LOCAL = re.compile(
    r"_|HOSTNAME|PWD|NOTIFY_SOCKET|WATCHDOG_(USEC|PID)|(RAFTQ|BASH_FUNC)_.*|DIRENV_DIFF|__MISE_DIFF"
)
_VALID_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_INVALID_TEXT = re.compile("[\ud800-\udfff]")

# A worker that has chosen the GPUs ignores these if they are repeated under the prefix.
_GPU_NAMES = (
    "CUDA_VISIBLE_DEVICES",
    "CUDA_DEVICE_ORDER",
    "HIP_VISIBLE_DEVICES",
    "ROCR_VISIBLE_DEVICES",
)
_INHERITED_PREFIX = "RAFTQ_INHERITED_"

# The rules of src/cli/submit/secrets.rs. The tests of both read tests/support/secrets.txt.
_SECRET_NAME = re.compile(
    r"(^|_)(API_KEY|APIKEY|MYSQL_PWD|PASS|PASSPHRASE|PASSWD|PASSWORD|PGPASSWORD|PRIVATE_KEY|SECRET"
    r"|SSHPASS|TOKEN)(_|$)"
)
_URL_WITH_PASSWORD = re.compile(r"://[^/ :]*:[^/ ]+@")
# The variables of a group work only together.
_GROUPS = (
    re.compile(r"GIT_CONFIG_(COUNT|KEY_.*|VALUE_.*)"),
    re.compile(r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN)"),
)


def variables(given: Mapping[str, str], option: str) -> dict[str, str]:
    """Returns this process's variables and `given`. `option` is how a user adds to `given`."""
    # An empty value means the same as none, and replaces the worker's default.
    kept, invalid = {"LANG": ""}, []
    for name, value in sorted(os.environ.items()):
        if name in given or _LOCAL.fullmatch(name):
            continue
        if not _VALID_NAME.fullmatch(name) or _INVALID_TEXT.search(value):
            invalid.append(name)
        else:
            kept[name] = value
    secrets = {name for name, value in kept.items() if _is_secret(name, value)}
    for group in _GROUPS:
        if any(map(group.fullmatch, [*secrets, *invalid])):
            secrets.update(filter(group.fullmatch, kept))
    kept = {name: value for name, value in kept.items() if name not in secrets}
    marks = {_INHERITED_PREFIX + name: kept[name] for name in _GPU_NAMES if name in kept}
    if names := ", ".join(sorted(secrets)):
        advice = f"To pass one anyway, use {option}"
        _warn("secrets left out", f"raftq: left out as likely secrets: {names}. {advice}")
    if names := ", ".join(invalid):
        _warn("invalid variables", f"raftq: left out for an invalid name or value: {names}")
    return {**kept, **marks, **given}


def _is_secret(name: str, value: str) -> bool:
    return bool(value and (_SECRET_NAME.search(name.upper()) or _URL_WITH_PASSWORD.search(value)))
