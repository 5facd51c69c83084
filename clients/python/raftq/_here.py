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

_SECRET_NAME = re.compile(
    r"(^|_)(AUTH|AUTHORIZATION|COOKIE|CREDS|DSN|JWT|KEYS?|PASS|PAT|PW)\d*(_|$)"
    r"|(TOKEN|APIKEY|ACCESSKEY|PRIVATEKEY|WEBHOOK)\d*(_|$)"
    r"|SECRET|PASSWORD|PASSWD|PASSPHRASE|CREDENTIAL|_PWD|CONNECTION_STRING|BW_SESSION|OP_SESSION_"
)
_SECRET_VALUE = re.compile(
    r"private key-----|bearer |(password|passwd|;pwd|secret|token|api[_-]?key|authorization)="
    # Over HTTPS, a user without a password is usually a token.
    r"|://[^/ :]*:[^/ ]*@|https://[^/ ]*@",
    re.IGNORECASE,
)
_TOKEN_PREFIX = re.compile(
    r"AIza|AKIA|ASIA|eyJhbGci|gh[pos]_|github_pat_|glpat-|hf_|rq_|sk-|sk_live_|xox[bp]-"
)
_TOKEN_CHARS_MIN = 20


def variables(given: Mapping[str, str], option: str) -> dict[str, str]:
    """Returns this process's variables and `given`. `option` is how a user adds to `given`."""
    # An empty value means the same as none, and replaces the worker's default.
    kept, secrets, invalid = {"LANG": ""}, [], []
    for name, value in sorted(os.environ.items()):
        if name in given or _LOCAL.fullmatch(name):
            continue
        if not _VALID_NAME.fullmatch(name) or _INVALID_TEXT.search(value):
            invalid.append(name)
        elif is_secret(name, value):
            secrets.append(name)
        else:
            kept[name] = value
    if names := ", ".join(secrets):
        advice = f"Others can read a job's variables; to pass one anyway, use {option}"
        _warn("secrets left out", f"raftq: left out as likely secrets: {names}. {advice}")
    if names := ", ".join(invalid):
        _warn("invalid variables", f"raftq: left out for an invalid name or value: {names}")
    if names := ", ".join(name for name, value in given.items() if is_secret(name, value)):
        _warn("secrets passed", f"raftq: anyone who can see the jobs can read {names}")
    return {**kept, **given}


def is_secret(name: str, value: str) -> bool:
    # `SSH_AUTH_SOCK` and `TLS_KEY_FILE` only say where a secret is.
    if value and _SECRET_NAME.search(name.upper()):
        if not (value.startswith("/") and os.path.exists(value)):
            return True
    is_token = len(value) >= _TOKEN_CHARS_MIN and _TOKEN_PREFIX.match(value)
    return bool(is_token or _SECRET_VALUE.search(value))
