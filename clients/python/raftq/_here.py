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
_SECRET_PART = re.compile(
    r"SECRET|PASSWORD|PASSWD|PASSPHRASE|CREDENTIAL|_PWD|CONNECTION_STRING|BW_SESSION|OP_SESSION_"
)
_SECRET_WORD = re.compile(
    r"AUTH|AUTHORIZATION|COOKIE|CREDS|DSN|JWT|KEYS?|PAT|PW"
    r"|.*(TOKEN|APIKEY|ACCESSKEY|PRIVATEKEY|WEBHOOK|PASS|PWD)"
)
_HARMLESS_WORD = re.compile(
    r"(OLD)?PWD|(.*ASK|.*BY|ALL|BAND|COM|ENCOM|FIRST|GO|HIGH|KEE|LAST|LOW|MULTI|NO|ONE|OVER|RENDER"
    r"|SECOND|SINGLE|SUB|SUR|TRES|TWO|UNDER)PASS"
)
_SECRET_TEXT = re.compile(
    r"private key-----|bearer |authorization:( |basic|token)|(api-key|cookie|-token): "
    r"|(password|passwd|;pwd|secret|token|api[_-]?key|authorization|accountkey|accesskey"
    r"|sharedaccesssignature|[?&]key|[?&]sig|-signature)="
    r"|hooks\.(slack|zapier)\.com/|webhook\.office\.com/|discord(app)?\.com/api/webhooks/"
    # A URL with a password, or with a user that is likely a token.
    r"|://[^/ :]*:[^/ ]*@|https://[^/ ]*@|://[a-z0-9]{20,}@"
    r"|(nats|tls|rediss?)://(?!default@[^/ @]*(/| |$))[^/ ]*@"
    # If a password has a slash, its start looks like a port, but is no number.
    r"|://(?![^/ ]*@)(?!\[)[^/ ,:]*:[0-9]*[^/ ,0-9][^/ ]*/[^ ]*@"
)
# A text in JSON, or a setting in `GIT_CONFIG_PARAMETERS`.
_SECRET_KEY = re.compile(
    r'(password|passwd|secret|api_?key|access_?key|authorization|[".]token|access_?token'
    r'|(api|auth|refresh)_token|\.extraheader)"[:=]"(?!")'
)
_LOGIN = re.compile(r"([^:]*=)?(?!(?:mailto|npm|sip|xmpp):)[a-z0-9_.-]+:(.+)@([^@]*)", re.DOTALL)
_HOST_WITH_PORT = re.compile(r"[^:/]*:[0-9]+(/.*)?", re.DOTALL)
_CONNECTION_PART = re.compile(r"PROXY|DB|DATABASE|URL|URI|CONN", re.IGNORECASE)
_SWITCH = re.compile(r"[0-9]{0,2}|true|false|yes|no|on|off")
_TOKEN_PREFIX = re.compile(
    r"AIza|AKIA|ASIA|eyJhbGci|gh[pos]_|github_pat_|glpat-|hf_|rq_|sk-|sk_live_|xox[bp]-"
)
_TOKEN_CHARS_MIN = 20

_GIT_KEY, _GIT_VALUE = "GIT_CONFIG_KEY_", "GIT_CONFIG_VALUE_"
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
    secrets = {name for name, value in kept.items() if _is_withheld(name, value, given)}
    for group in _GROUPS:
        if any(map(group.fullmatch, [*secrets, *invalid])):
            secrets.update(filter(group.fullmatch, kept))
    kept = {name: value for name, value in kept.items() if name not in secrets}
    marks = {_INHERITED_PREFIX + name: kept[name] for name in _GPU_NAMES if name in kept}
    if names := ", ".join(sorted(secrets)):
        advice = f"Others can read a job's variables; to pass one anyway, use {option}"
        _warn("secrets left out", f"raftq: left out as likely secrets: {names}. {advice}")
    if names := ", ".join(invalid):
        _warn("invalid variables", f"raftq: left out for an invalid name or value: {names}")
    if names := ", ".join(name for name, value in given.items() if is_secret(name, value)):
        _warn("secrets passed", f"raftq: anyone who can see the jobs can read {names}")
    return {**kept, **marks, **given}


def _is_withheld(name: str, value: str, given: Mapping[str, str]) -> bool:
    if name.startswith(_GIT_VALUE):
        key = os.environ.get(name.replace(_GIT_VALUE, _GIT_KEY, 1), "").rpartition(".")[2]
        return is_secret(key, value) or (key.lower() == "extraheader" and bool(value))
    if name.startswith(_GIT_KEY):
        return is_secret("", value)
    # The id is no secret, and the key that the user has passed is useless without it.
    if name == "AWS_ACCESS_KEY_ID" and "AWS_SECRET_ACCESS_KEY" in given:
        return False
    return is_secret(name, value)


def is_secret(name: str, value: str) -> bool:
    name, text = name.upper(), value.lower()
    words = (word.rstrip("0123456789") for word in name.split("_"))
    is_named = _SECRET_PART.search(name) or any(_is_secret_word(word, text) for word in words)
    # `SSH_AUTH_SOCK` and `TLS_KEY_FILE` only say where a secret is.
    if value and is_named and not (value.startswith("/") and os.path.exists(value)):
        return True
    return bool(
        (len(value) >= _TOKEN_CHARS_MIN and _TOKEN_PREFIX.match(value))
        or _SECRET_TEXT.search(text)
        or _SECRET_KEY.search(re.sub(r"[ \t\n\\]", "", text).replace("'", '"'))
        or any(_is_login(word, name) for word in text.split(" "))
    )


def _is_secret_word(word: str, text: str) -> bool:
    is_switch = word != "PASS" and word.endswith("PASS") and _SWITCH.fullmatch(text)
    return bool(_SECRET_WORD.fullmatch(word)) and not (_HARMLESS_WORD.fullmatch(word) or is_switch)


def _is_login(word: str, name: str) -> bool:
    """Recognizes `user:password@host`, if the host has a port or the name suggests a connection."""
    found = _LOGIN.fullmatch(word)
    if not found or found[2].endswith(":"):
        return False
    flag, password, host = found.groups("")
    is_host = _HOST_WITH_PORT.fullmatch(host) or _CONNECTION_PART.search(f"{name} {flag}")
    is_login = bool(is_host) and not host.startswith("sha256:") and "/" not in password
    return is_login or host.startswith(("tcp(", "unix("))
