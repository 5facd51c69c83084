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
    r"|SECOND|SINGLE|SUB|SUR|TRES|TWO|UNDER|BACKWARD|FORWARD|DEPTH|LLVM|THIRD)PASS"
)
_SECRET_TEXT = re.compile(
    r"private key-----|bearer |authorization:(basic|token)"
    r"|(password|passwd|;pwd|secret|token|api[_-]?key|authorization)="
    r"|(hooks\.(slack|zapier)\.com|webhook\.office\.com|discord(app)?\.com/api/webhooks)/"
    r"(?!(services/?)?\Z)"
    # A URL with a password, or with a user that is likely a token.
    r"|://[^/ :]*:[^/ ]*@|https://[^/ ]*@"
    r"|(nats|tls|rediss?)://(?!default@[^/ @]*(/| |$))[^/ ]*@"
    # If a password has a slash, its start looks like a port, but is no number.
    r"|://(?![^/ ]*@)(?!\[)[^/ ,:]*:[0-9]*[^/ ,0-9][^/ ]*/[^ ]*@"
)
_LONG_USER = re.compile(r"(?<![a-z0-9+])([a-z0-9+]*)://([a-z0-9]{20,})@", re.IGNORECASE)
_SECRET_PARAMETER = re.compile(
    r"(?:accountkey|accesskey|sharedaccesssignature|[?&]key|[?&]sig|-signature)="
    r"""(?=[ "']*([^& ]*))"""
)
_SECRET_HEADER = re.compile(r"(?:authorization|api-key|cookie|-token): (?=[ \n]*(.*))")
# A text in JSON, or a setting in `GIT_CONFIG_PARAMETERS`.
_SECRET_KEY = re.compile(
    r'(?:password|passwd|secret|api_?key|access_?key|authorization|[".]token|access_?token'
    r'|(?:api|auth|refresh)_token|\.extraheader)"[:=]"(?=([^"]*)("?))'
)
_LOGIN = re.compile(r"(?is)([^:]*=)?(?!(?:mailto|npm|sip|xmpp):)([a-z0-9_.-]+):(.+)@([^@]*)")
_HOST_WITH_PORT = re.compile(r"(?![0-9]{1,2}:[0-9]{1,2}\Z)[^:/]*:[0-9]+(/.*)?", re.DOTALL)
_CONNECTION_PART = re.compile(r"PROXY|DB|DATABASE|URL|URI|CONN")
# These words contain one of those only by chance.
_UNCONNECTED_WORDS = """
    BROADBAND BUILDBOT CAPTURING CLOUDBUILD CONFIGURING CONNECTOME CURIOSITY CYBERSECURITY DBG
    DBSCAN DBUS DURING FEATURIZER FEEDBACK HANDBOOK HEURISTIC HEURISTICS HOURLY IMDB IMPURITY IPDB
    LLDB MANUFACTURING MATURITY MEASURING MISSOURI PURITY SANDBOX SANDBOXED SANDBOXES SANDBOXING
    SECURITIES SECURITY SPURIOUS TOURISM TURING WANDB ZURICH
""".split()
# Beside such a word, one of these still suggests a login.
_LOGIN_PARTS = """
    ACCESS ACCOUNT ADDR ADMIN AMQP BROKER CRED ENDPOINT FTP GATEWAY HOST LDAP LOGIN MONGO POSTGRES
    REDIS REGISTRY REMOTE SERVER SMTP SQL SSH TARGET UPSTREAM USER
""".split()
# A name that ends with one of these holds a label or a sentence.
_LABEL_WORDS = """
    BODY COMMENT CONTACT DESCRIPTION EMAIL GROUP IMAGE LABEL MESSAGE MODEL MSG NAME NOTE NOTES OWNER
    PROJECT SUBJECT SUMMARY TAG TAGS TITLE TYPE VERSION
""".split()
# These values choose a behaviour.
_SETTINGS = """
    always disabled enabled false ignore never no none null off on optional required skip strict
    true warn yes
""".split()
# A parameter whose last word is one of these names a column, a record or an algorithm.
_FIELDS = """
    asc at category chr chrom chrx chry city col column count country created date day desc email
    gene id index label level month name price region row sample score sha size status tag time
    timestamp title type updated v value version year
""".split()
# A parameter with one of these extensions names a file.
_EXTENSIONS = """
    asc bam csv gz html jpg json jsonl log parquet pdf png sig tar tsv txt vcf xml yaml yml zip
""".split()
# After `authorization: `, these start the subject of a commit.
_VERBS = """
    add allow avoid bump change check clarify disable do document don't drop enable ensure fix
    handle implement improve make move prevent refactor reject remove rename replace require return
    revert rotate set simplify stop support update use validate
""".split()
# These precede the credentials in a header.
_AUTH_SCHEMES = """
    api apikey basic bot digest key negotiate ntlm oauth password secret ssws token
""".split()
# In these URLs, the user is a container or an account, however long it is.
_NAME_SCHEMES = """
    abfs abfss az clickhouse hdfs mariadb mongodb mssql mysql oci postgres postgresql rsync smb
    snowflake trino wasb wasbs
""".split()
_PLACEHOLDER = re.compile(
    r"|%s|\{\}|\$?\{([a-z]{1,16}_)*[a-z]{1,16}\}|<([a-z]{1,16}_)*[a-z]{1,16}>"
)
_NUMBER_OR_DATE = re.compile(r"[0-9]{1,2}\.[0-9]{1,4}|[0-9]{1,4}(-[0-9]{1,2}){2}")
# Any other character may separate a secret from the name of a file.
_FILE = re.compile(r"[a-z0-9%./_-]*\.[a-z]+")
_FIELD = re.compile(r"([a-z_]{1,16})([0-9]*)")
_SERVER = re.compile(r"db.*|[0-9]{1,3}(\.[0-9]{1,3}){3}", re.DOTALL)
_TWO_WORDS = re.compile(r"[a-z]{1,16} [a-z,.-]{1,16}( |\Z)")
_PLAIN_WORD = re.compile(
    r"(?!.*(changeme|passw|pw|secret))([a-z0-9._-]{1,5}|[a-z._-]{1,16}|[0-9]{1,2}(\.[0-9]{1,2}){2})"
)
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
    keyed = _SECRET_KEY.findall(re.sub(r"[ \t\n\\]", "", text).replace("'", '"'))
    return bool(
        (len(value) >= _TOKEN_CHARS_MIN and _TOKEN_PREFIX.match(value))
        or _SECRET_TEXT.search(text)
        or not all(map(_is_harmless_parameter, _SECRET_PARAMETER.findall(text)))
        or not all(_is_harmless_header(line, name) for line in _SECRET_HEADER.findall(text))
        or not all(quote and _is_setting(inside) for inside, quote in keyed)
        or not all(_is_account(scheme, user) for scheme, user in _LONG_USER.findall(value))
        or any(_is_login(word, name) for word in value.split(" "))
    )


def _is_label(name: str) -> bool:
    return name.rpartition("_")[2] in _LABEL_WORDS


def _is_setting(text: str) -> bool:
    return text in _SETTINGS or bool(_PLACEHOLDER.fullmatch(text))


def _is_harmless_parameter(value: str) -> bool:
    """The length of a value proves nothing, because real keys can be short."""
    value = value.rstrip("\"'")
    field = _FIELD.fullmatch(value)
    if field and field[1].rpartition("_")[2] in _FIELDS:
        return len(field[2]) <= 2 or field[1] == "sha"
    is_number = _SWITCH.fullmatch(value) or _NUMBER_OR_DATE.fullmatch(value)
    is_file = bool(_FILE.fullmatch(value)) and value.rpartition(".")[2] in _EXTENSIONS
    return bool(is_number) or is_file or _is_setting(value)


def _is_harmless_header(line: str, name: str) -> bool:
    """Checks the text after the name of a header, which may instead be the topic of a sentence."""
    first, space, _ = line.partition(" ")
    if not space:
        return _is_setting(line)
    are_words = bool(_TWO_WORDS.match(line)) and first not in _AUTH_SCHEMES
    return first in _VERBS or (are_words and _is_label(name))


def _is_account(scheme: str, user: str) -> bool:
    """Services that share a terminal use a token as the user of SSH."""
    is_word = user.isalpha() and user.islower()
    parts = scheme.lower().split("+")
    return any(it in _NAME_SCHEMES or (it in ("ssh", "sftp") and is_word) for it in parts)


def _is_secret_word(word: str, text: str) -> bool:
    is_switch = word != "PASS" and word.endswith("PASS") and _SWITCH.fullmatch(text)
    return bool(_SECRET_WORD.fullmatch(word)) and not (_HARMLESS_WORD.fullmatch(word) or is_switch)


def _is_login(word: str, name: str) -> bool:
    """Recognizes `user:password@host`, if the host has a port or the name suggests a connection."""
    found = _LOGIN.fullmatch(word)
    if not found or found[3].endswith(":"):
        return False
    flag, user, password, host = found.groups("")
    host = host.lower()
    is_host = _HOST_WITH_PORT.fullmatch(host) or _suggests_login(name, flag, user, password, host)
    is_login = bool(is_host) and not host.startswith("sha256:") and "/" not in password
    return is_login or host.startswith(("tcp(", "unix("))


def _suggests_login(name: str, flag: str, user: str, password: str, host: str) -> bool:
    """A word such as `SANDBOX` may still hold a login, so other words and the value decide."""
    context = f"{name} {flag}".upper()
    words = set(filter(_CONNECTION_PART.search, re.findall("[A-Z]+", context)))
    if not words or not words.issubset(_UNCONNECTED_WORDS):
        return bool(words)
    if any(part in context or part in host.upper() for part in _LOGIN_PARTS):
        return True
    if user in ("admin", "app", "root") or _SERVER.fullmatch(host):
        return True
    is_subdomain = host.count(".") > 1 and host[-1].isalpha()
    signs = (is_subdomain, not _PLAIN_WORD.fullmatch(password))
    return all(signs) if _is_label(name) else any(signs)
