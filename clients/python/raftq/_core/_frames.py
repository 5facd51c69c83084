"""Frames, request bodies, credentials and TLS."""

from __future__ import annotations

import contextlib
import datetime
import json
import logging
import math
import os
import re
import socket
import ssl
import struct
import sys
import time
import traceback
import zlib
from typing import Any, Callable, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Set, Tuple, Union

import msgpack

from ._base import (
    AMOUNT_MAX, BATCH_BYTES_MAX, BATCH_JOBS_MAX, COMMAND_WORDS_MAX, ConnectionFailed, DEVICES_MAX, ERROR_BYTES_MAX,
    Final, HEADER, JOB_BYTES_MAX, KILL_AFTER_MS_MAX, LEASE_MS_MAX, LEASE_MS_MIN, MEMORY_BYTES_MIN, MESSAGE_CHARS_MAX,
    Map, NO_CLUSTER, OPTIONS, OUTPUT_BYTES_MAX, RESOURCES_MAX, RETRY_AFTER_MS_MAX, RaftqError, RetryAfter, SETUP,
    UNAVAILABLE, WARNING_SECONDS, WORKER_SLOTS_MAX, _BadCredentials, _PLAIN_OPTIONS, _QUEUE_NAME, _TlsFailed, log)


# --- frames (§4, §6) and bodies (§8, §11) ---------------------------------------------------------------------------
def decode_body(payload: bytes) -> Any:
    """The one MessagePack value of a body; an empty body is an empty map."""
    try:
        return msgpack.unpackb(payload, raw=False) if payload else {}
    except (ValueError, msgpack.exceptions.UnpackException) as error:
        raise ConnectionFailed(f"the body is not valid MessagePack: {error}") from error


def encode_frame(kind: int, corr: int, body: Any, flags: int = 0, group: int = 0) -> bytes:
    """The bytes of a frame. An empty map is sent as no bytes."""
    payload = b"" if body == {} else msgpack.packb(body, use_bin_type=True)
    head = HEADER.pack(len(payload), kind, flags, group, corr)
    return head + struct.pack(">I", zlib.crc32(head + payload)) + payload


def decode_frame(header: bytes, payload: bytes) -> Tuple[int, int, int, int, Any]:
    """Kind, flags, group, corr and body of a frame, with its CRC checked."""
    if zlib.crc32(header[:12] + payload) != int.from_bytes(header[12:], "big"):
        raise ConnectionFailed("the frame has a wrong CRC")
    _length, kind, flags, group, corr = HEADER.unpack(header[:12])
    return kind, flags, group, corr, decode_body(payload)


def new_job_id() -> bytes:
    """48 bits of Unix milliseconds, 12 bits of their fraction so that ids ascend, and 68 random bits (§16)."""
    ticks = time.time_ns() * 4096 // 1_000_000
    return (ticks << 68 | int.from_bytes(os.urandom(9), "big") >> 4).to_bytes(16, "big")


def parse_job_id(text: str) -> bytes:
    """An id from its 32 hexadecimal digits; blanks, line ends, hyphens and quotes do no harm."""
    text = re.sub(r'[\s"\ufeff-]', "", text)
    if not re.fullmatch(r"[0-9a-fA-F]{32}", text):
        raise ValueError(f"not a job id (32 hexadecimal digits): {text!r}")
    return bytes.fromhex(text)


def addresses(addrs: Union[str, Sequence[str]]) -> List[str]:
    """Addresses of nodes from a list of them, or from a string with commas between them."""
    parts = addrs.split(",") if isinstance(addrs, str) else addrs
    return list(dict.fromkeys(part.strip() for part in parts if part.strip()))


def setting(name: str) -> str:
    """The path of a file among the user's settings."""
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.join(os.path.expanduser("~"), ".config")
    path, home = os.path.join(config, "raftq", name), os.environ.get("HOME")
    if os.name == "nt" or not (home and os.environ.get("RAFTQ_JOB_ID")) or os.access(path, os.R_OK):
        return path
    # A job from `--here` has its submitter's HOME, which may belong to another user or host.
    import pwd
    with contextlib.suppress(OSError):
        if os.stat(home).st_uid == os.geteuid():
            return path
    with contextlib.suppress(KeyError):
        return os.path.join(pwd.getpwuid(os.geteuid()).pw_dir, ".config", "raftq", name)
    return path


def _is_present(path: str) -> bool:
    """Whether a default file exists. A process that changed its user may be unable to search the directory."""
    try:
        os.stat(path)
    except PermissionError:
        _warn(os.path.dirname(path), f"ignoring the credentials in {os.path.dirname(path)}: permission denied")
        return False
    except OSError:
        return False
    return True


def _read_secret(path: str) -> bytes:
    """The start of a secret file. It may have no group or other bits, but the group may read one that root owns."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        if os.name != "nt" and status.st_mode & (0o037 if status.st_uid == 0 else 0o077):
            raise PermissionError(f"others can read or change the secret in {path}: chmod 600 {path}, or 640 if root "
                                  "owns it")
        return file.read(4096)


_warned: Dict[str, float] = {}  # when each address or directory was last warned about


def _has_warned(about: str) -> bool:
    return about in _warned and time.monotonic() - _warned[about] < WARNING_SECONDS


def _warn(about: str, text: str) -> None:
    """Logs a warning, at most one in WARNING_SECONDS about the same thing."""
    if not _has_warned(about):
        _warned[about] = time.monotonic()
        log.warning("%s", text)


class _Credential:
    """A value that is read again for each connection. An unusable file leaves the previous value in place."""

    def __init__(self, load: Callable[[], Any], *variables: str) -> None:
        self._load, self._variables = load, (*variables, "XDG_CONFIG_HOME", "HOME")
        self._latest: Tuple[Any, Any] = (None, None)  # the environment that named the files, and their value
        self._warned = ""

    def latest(self) -> Any:
        """The value that was read last."""
        return self._latest[1]

    def current(self) -> Any:
        """Reads the files and returns the value."""
        environment = [os.environ.get(name) for name in self._variables]
        known, previous = self._latest
        previous = previous if known == environment else None
        try:
            value = self._load()
            if previous and not value:
                raise OSError(f"{self._variables[0]} or its default file is missing")
        except OSError as error:
            if not previous:
                raise _BadCredentials(f"cannot use the credentials: {error}") from error
            if str(error) != self._warned:
                self._warned = str(error)
                log.warning("keeping the previous credentials: %s", error)
            return previous
        self._latest, self._warned = (environment, value), ""
        return value


_token = _Credential(lambda: own_token(), "RAFTQ_TOKEN_FILE", "RAFTQ_TOKEN")
_tls = _Credential(lambda: encryption(), "RAFTQ_CA", "RAFTQ_CERT")


def _tls_failure(error: OSError) -> Optional[_TlsFailed]:
    """The TLS failure behind an error, with what to do; None if the connection merely broke."""
    reason = getattr(error, "reason", None) or ""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = ("Renew it, or correct the clocks" if error.verify_code in (9, 10) else  # not yet valid, expired
                  "RAFTQ_CA or ca.crt must be the current CA of this cluster")
        return _TlsFailed(f"TLS failure: the node's certificate is not trusted: {error.verify_message}. {advice}")
    if not isinstance(error, ssl.SSLError) or not reason or "EOF" in reason:
        return None
    if re.search("ALERT_(.*CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR)", reason):
        why = "it has expired" if "EXPIRED" in reason else f"it does not trust it ({reason})"
        return _TlsFailed(f"TLS failure: the node rejected the client certificate: {why}. Replace RAFTQ_CERT or "
                          "client.pem with a new one from raftq cert client")
    return _TlsFailed(f"TLS failure: {error}")


@contextlib.contextmanager
def _prove(connection: socket.socket) -> Iterator[None]:
    """Listens on an abstract Unix socket named after the connection's ends. A node on this host reads the uid from it.
    Keep it open until the node has responded."""
    pid, proof = os.getpid(), None
    try:
        with contextlib.suppress(OSError):  # the node then requires another credential, or the next read says why
            ends = [(re.sub(r"^::ffff:(?=.*\.)|%.*", "", end[0]), end[1])
                    for end in (connection.getsockname(), connection.getpeername())]
            is_local = ends[1][0].startswith("127.") or ends[1][0] in ("::1", ends[0][0])
            if is_local and sys.platform.startswith("linux"):
                proof = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
                proof.bind("\0raftq/" + "/".join(f"{host}/{port}" for host, port in ends))
                proof.listen()
        yield
    finally:
        if proof:
            with proof, contextlib.suppress(OSError):
                if os.getpid() == pid:  # a forked child's copy would vouch for the next user of the port
                    proof.shutdown(socket.SHUT_RDWR)


def _check_pem(path: str, pem: bytes) -> None:
    """Rejects the parts of a file that OpenSSL would silently skip, such as a revocation list."""
    if b"\x06" in pem:  # the tag of an object identifier, which every certificate and CRL in DER has
        raise OSError(f"{path}: it contains binary data: use only certificates and keys in PEM format")
    for label in re.findall(r"-----BEGIN ([^-\r\n]{0,40})", pem.decode(errors="replace")):
        if label.endswith("CRL"):
            raise OSError(f"{path}: it contains a certificate revocation list (CRL), which raftq does not enforce. "
                          "Remove the list, and use: raftq cert revoke NAME")
        if not label.endswith(("CERTIFICATE", "PRIVATE KEY", "PUBLIC KEY", " PARAMETERS", "CERTIFICATE REQUEST")):
            raise OSError(f"{path}: it contains an unsupported PEM block ({label}). Remove the block")


def encryption() -> Optional[ssl.SSLContext]:
    """What encrypts connections (§19), if there is an authority to believe; RAFTQ_CA= says that there is none."""
    authority = os.environ.get("RAFTQ_CA", setting("ca.crt"))
    if not authority or not ("RAFTQ_CA" in os.environ or _is_present(authority)):
        return None
    # What is among the settings belongs together.
    own = os.environ.get("RAFTQ_CERT") or ("" if "RAFTQ_CA" in os.environ else setting("client.pem"))
    key = os.path.splitext(own)[0] + ".key"  # that of a node is beside it
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # a node is known by its own name, at whatever address
    context.verify_flags |= getattr(ssl, "VERIFY_X509_PARTIAL_CHAIN", 0x80000)  # the CA may be an intermediate
    path = authority
    try:
        with open(authority, "rb") as file:
            pem = file.read()
        _check_pem(authority, pem)
        if os.path.isfile(authority):
            context.load_verify_locations(authority)
        else:  # a pipe can be read only once
            context.load_verify_locations(cadata=pem.decode("ascii", "ignore") + "\n")
        if own and (os.environ.get("RAFTQ_CERT") or _is_present(own)):
            path = own
            _read_secret(key if os.path.exists(key) else own)
            for name in filter(os.path.isfile, (own, key)):
                with open(name, "rb") as file:
                    _check_pem(name, file.read())
            context.load_cert_chain(own, key if os.path.exists(key) else None)
    except OSError as error:
        if error.errno is not None and error.filename is None:  # the ssl module does not name the file
            error.strerror = f"{path}: {error.strerror}"
        raise
    return context


def is_here(connection: socket.socket) -> bool:
    """Whether the other end is on this machine."""
    return connection.getpeername()[0].startswith(("127.", "::1", "::ffff:127."))


def _checked_token(text: str, origin: str) -> str:
    """The token without the spaces around it. The error does not quote it: it may be a secret."""
    if not re.fullmatch(r"rq_[A-Za-z0-9_]{58}", token := text.strip()):
        raise ValueError(f"{origin} is not a token: expected 61 characters starting with rq_, "
                         "without quotes. Create one with: raftq token add NAME")
    return token


def own_token() -> str:
    """The token of whoever runs this (§19), or nothing: where no key is asked for, none is needed."""
    path = os.environ.get("RAFTQ_TOKEN_FILE") or setting("token")
    try:
        if text := os.environ.get("RAFTQ_TOKEN"):
            return _checked_token(text, "RAFTQ_TOKEN")
        if not (os.environ.get("RAFTQ_TOKEN_FILE") or _is_present(path)):
            return ""
        return _checked_token(_read_secret(path).decode("utf-8-sig"), f"the UTF-8 text in {path}")
    except UnicodeDecodeError:  # its `object` is the secret
        raise OSError(f"{path} is not valid UTF-8: save it as UTF-8") from None
    except ValueError as error:
        raise OSError(str(error)) from None


def hello_body(cluster: bytes = NO_CLUSTER, token: str = "") -> Map:
    """HELLO of a client."""
    body = {"version_min": 1, "version_max": 1, "cluster": cluster, "role": "client", "agent": "raftq.py/1",
            "peer": None}
    return {**body, "token": token} if token else body


def submit_body(job_id: bytes, queue: str, command: Optional[Sequence[str]], payload: Optional[bytes],
                options: Optional[Map] = None) -> Map:
    """SUBMIT_JOB of a command or of a payload, checked against §3; a node checks the options (§11)."""
    if not _QUEUE_NAME.fullmatch(queue):
        raise ValueError(f"invalid name (expected 1 to 64 of A-Z a-z 0-9 . _ -): {queue!r}")
    if isinstance(command, str):
        raise ValueError(f'command must be a list, not a string: ["sh", "-c", {json.dumps(command)}]')
    if isinstance(payload, str):
        raise ValueError("payload must be bytes, not a string: payload=text.encode()")
    body: Any
    if command is not None and payload is None:
        if not command or not command[0] or any("\0" in word for word in command):
            raise ValueError("a command needs a program, and cannot contain a zero byte")
        size, body = sum(len(word.encode()) for word in command), list(command)
    elif payload is not None and command is None:
        size, body = len(payload), payload
    else:
        raise ValueError("specify either a command or a payload")
    if size > JOB_BYTES_MAX or len(command or ()) > COMMAND_WORDS_MAX:
        raise ValueError("the job is too large")
    job: Map = {"id": job_id, "queue": queue, "body": {"payload" if command is None else "command": body}}
    if options:
        job["options"] = options
    return job


def batch_body(jobs: Sequence[Map], atomic: bool = False) -> Map:
    """SUBMIT_BATCH."""
    return {"jobs": list(jobs), "atomic": True} if atomic else {"jobs": list(jobs)}


def _reject_unknown(what: str, names: Iterable[str], known: Set[str]) -> None:
    """Raises ValueError for names that are not known. A node ignores unknown keys (§4), so it would hide a typo."""
    unknown = sorted(map(str, set(names) - known))
    if unknown:
        raise ValueError(f"unknown {what} {', '.join(unknown)}: expected {', '.join(sorted(known))}")


def _id_or_new(job_id: Optional[bytes]) -> bytes:
    """The caller's id, or a new one. An empty id is an error, because replacing it would make a retry a second job."""
    if job_id is not None and not job_id:
        raise ValueError("the job id is empty: pass 16 bytes, or None for a new id")
    return job_id or new_job_id()


# The grammar of src/jobs/duration.rs. The tests of both read tests/durations.json.
_UNITS_MS = {name: ms for names, ms in {
    "ms msec msecs millisecond milliseconds": 1, "s sec secs second seconds": 1000,
    "m min mins minute minutes": 60_000, "h hr hrs hour hours": 3_600_000, "d day days": 86_400_000,
    "w wk wks week weeks": 604_800_000}.items() for name in names.split()}
_SPACES = r"[^\S\x1c-\x1f]*"  # Unicode's White_Space
_DURATION_TERM = re.compile(
    rf"(?:^{_SPACES})?(?=\.?[0-9])([0-9]*)(?:\.([0-9]{{0,20}}))?{_SPACES}([A-Za-z]+){_SPACES}"
    r"(?:(?:,|(?i:and)) (?=[0-9.]))?")


def _parse_duration_ms(text: str) -> Optional[int]:
    """Adds the terms of a duration. It uses integers, because 1.1h is not exact as a float."""
    total = at = 0
    while term := _DURATION_TERM.match(text, at):
        whole, fraction, unit = term.groups("")
        is_last = term.end() == len(text)
        # In systemd and Grafana, `1M` is a month.
        if unit.lower() not in _UNITS_MS or (unit == "M" and at == 0 and is_last):
            return None
        scale = 10 ** len(fraction)
        total += (int(whole + fraction) * _UNITS_MS[unit.lower()] + scale - 1) // scale
        if is_last:
            return total
        at = term.end()
    return None


def _milliseconds(option: str, value: object) -> int:
    """Converts seconds, a `timedelta` or text such as "1h 30m", rounding up."""
    ms = math.nan
    if isinstance(value, datetime.timedelta):
        ms = value.total_seconds() * 1000
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        ms = value * 1000
    elif isinstance(value, str) and (parsed := _parse_duration_ms(value)) is not None:
        ms = parsed
    if not 0 <= ms < 2**63:
        raise ValueError(f'invalid {option} {value!r}: expected a number of seconds, a timedelta, or text such as "10m"')
    return math.ceil(round(ms, 6))


def _checked_lease(option: str, value: object) -> Union[str, int]:
    """Converts a lease to "auto" or milliseconds."""
    if value == "auto":
        return "auto"
    with contextlib.suppress(ValueError):
        if LEASE_MS_MIN <= (ms := _milliseconds(option, value)) <= LEASE_MS_MAX:
            return ms
    raise ValueError(f'invalid {option} {value!r}: expected "auto", or a duration from 3 s to 24 h such as "10m"')


def _checked_kill_after(option: str, value: object) -> int:
    if (ms := _milliseconds(option, value)) > KILL_AFTER_MS_MAX:
        raise ValueError(f"invalid {option} {value!r}: expected a duration of at most 1 h")
    return ms


def _check_at_most_once(value: object, retries: object) -> None:
    if not isinstance(value, bool):
        raise ValueError(f"invalid at_most_once {value!r}: expected True or False")
    if value and retries:
        raise ValueError("at_most_once and retries cannot be combined, because a retry runs the job again: "
                         "set retries=0")


def _convert_attempt_options(setup: Map, retries: object) -> None:
    """Checks `lease`, `kill_after` and `at_most_once`, and gives them the protocol's names and units."""
    for name in ("lease", "kill_after"):
        if name in setup and f"{name}_ms" in setup:
            raise ValueError(f"{name} and {name}_ms cannot be combined: specify one of them")
    if "lease" in setup:
        setup["lease"] = _checked_lease("lease", setup["lease"])
    elif "lease_ms" in setup:
        ms = setup["lease"] = setup.pop("lease_ms")
        if not isinstance(ms, int) or not LEASE_MS_MIN <= ms <= LEASE_MS_MAX:
            raise ValueError(f"invalid lease_ms {ms!r}: expected an integer from {LEASE_MS_MIN} to {LEASE_MS_MAX}")
    if "kill_after" in setup:
        setup["kill_after_ms"] = _checked_kill_after("kill_after", setup.pop("kill_after"))
    _check_at_most_once(setup.get("at_most_once", False), retries)
    if setup.get("at_most_once") is False:  # a default is not sent
        del setup["at_most_once"]


def _parse_amount(text: str) -> Optional[int]:
    """Reads a whole number, or a size such as 512M, 1.5GiB or 2GB. A single letter is a power of 1,024."""
    match = re.fullmatch(r"(?=\.?[0-9])([0-9]{0,20})(?:\.([0-9]{0,20}))?\s*(?:b|([kmgt])(b|ib|i)?)?", text.strip().lower())
    if not match:
        return None
    whole, fraction, prefix, suffix = match.groups("")
    factor = (1000 if suffix == "b" else 1024) ** ("kmgt".index(prefix) + 1) if prefix else 1
    amount, rest = divmod(int(whole + fraction) * factor, 10 ** len(fraction))
    return None if rest and not prefix else amount + bool(rest)


def _checked_amount(option: str, name: str, value: object) -> int:
    amount = _parse_amount(value) if isinstance(value, str) else value
    if not isinstance(amount, int) or isinstance(amount, bool) or not 1 <= amount <= AMOUNT_MAX:
        raise ValueError(f'invalid {option} {name}={value!r}: expected an amount from 1 to {AMOUNT_MAX}, such as 2 or "24GiB"')
    if name == "mem" and amount < MEMORY_BYTES_MIN:
        raise ValueError(f'invalid {option} mem={value!r}: expected at least 1 MiB; add a unit, as in "4GiB"')
    return amount


def _checked_offer(option: str, name: str, value: object) -> Union[int, List[str]]:
    if value in (0, "0"):
        raise ValueError(f'invalid {option} {name}=0: it offers nothing; for the device 0, write ["0"], or "{name}=0," in a flag')
    if not isinstance(value, (list, tuple)) or name == "mem":
        return _checked_amount(option, name, value)
    if not 1 <= len(value) <= DEVICES_MAX or not all(
            isinstance(device, str) and re.fullmatch(r"[A-Za-z0-9_.:/-]{1,64}", device) for device in value):
        raise ValueError(f"invalid {option} {name}={value!r}: expected 1 to {DEVICES_MAX} devices, each a string of 1 to "
                         "64 letters, digits and _-.:/")
    return list(value)


def _by_resource(option: str, value: object, convert: Callable[[str, str, object], Any]) -> Map:
    if not isinstance(value, Mapping) or len(value) > RESOURCES_MAX:
        raise ValueError(f"invalid {option} {value!r}: expected a dict of at most {RESOURCES_MAX} resources")
    for name in value:
        if name == "slots":
            raise ValueError(f"invalid {option}: slots are not a resource, so use the option slots")
        if not isinstance(name, str) or not re.fullmatch(r"[a-z][a-z0-9_]{0,31}", name):
            raise ValueError(f"invalid name {name!r} in {option}: expected up to 32 lowercase letters, digits and _, "
                             "starting with a letter")
    return {name: convert(option, name, value[name]) for name in sorted(value)}


def _checked_need(option: str, value: object) -> Map:
    need = _by_resource(option, value, _checked_amount)
    for name, amount in value.items() if isinstance(value, Mapping) else ():
        if re.search(r"(cpu|core|gpu|thread)s?$", name) and str(amount).strip().endswith(("m", "M")):
            _warn(f"{option} {name}", f"{option} {name}={amount!r} means {need[name]}, because m stands for MiB: write "
                  "whole numbers here and in the workers' resources")
    return need


def _checked_resources(value: object) -> Map:
    return {} if value is None else _by_resource("resources", value, _checked_offer)


def _convert_size(setup: Map) -> None:
    """Checks `slots` and `need`, and removes their defaults."""
    slots, need = setup.pop("slots", 1), _checked_need("need", setup.pop("need", {}))
    if not isinstance(slots, int) or isinstance(slots, bool) or not 1 <= slots <= WORKER_SLOTS_MAX:
        raise ValueError(f"invalid slots {slots!r}: expected an integer from 1 to {WORKER_SLOTS_MAX}")
    setup.update({"slots": slots} if slots > 1 else {}, **({"need": need} if need else {}))


def _needs_body(job: Map) -> Optional[Map]:
    """CHECK_NEEDS for a SUBMIT_JOB body, unless the job takes only one slot."""
    setup = job["options"].get("setup") if "options" in job else None
    if not setup or not (setup.get("need") or setup.get("slots")):
        return None
    return {"queue": job["queue"], "command": "command" in job["body"], "tags": sorted(job["options"].get("tags") or ()),
            "slots": setup.get("slots"), "need": setup.get("need") or {}}


def checked_options(options: Map) -> Map:
    """Options of a job by names that there are; ValueError names the others."""
    if not options:
        return {}
    if _PLAIN_OPTIONS.issuperset(options):
        return dict(options)
    unknown = options.keys() - OPTIONS
    if unknown:
        raise ValueError(f"no such option: {', '.join(sorted(unknown))}; there are {', '.join(sorted(OPTIONS))}")
    setup = {name: value for name, value in options.items() if name in SETUP and value is not None}
    others = {name: value for name, value in options.items() if name not in SETUP}
    _convert_attempt_options(setup, others.get("retries"))
    _convert_size(setup)
    if isinstance(setup.get("stdin"), str):
        raise ValueError("stdin must be bytes, not a string: stdin=text.encode()")
    plain: Dict[str, Callable[[Any], Any]] = {"chdir": os.fsdecode, "env": dict, "ok_codes": sorted,
                                              "final_codes": sorted}
    setup.update({name: make(setup[name]) for name, make in plain.items() if name in setup})
    setup.update({f"{name}_path": os.fsdecode(setup.pop(name)) for name in ("stdout", "stderr") if name in setup})
    if len(setup.get("env", ())) > 128:  # too many for a map (§4)
        if any("=" in name or not isinstance(value, str) for name, value in setup["env"].items()):
            raise ValueError("env: names must not contain `=`, and values must be strings")
        setup["env_list"] = [f"{name}={value}" for name, value in setup.pop("env").items()]
    return {**others, "setup": {**(others.get("setup") or {}), **setup}} if setup else others


def spans(job: Map) -> Iterator[Tuple[str, bytes]]:
    """The output of a job in order, each piece with its stream: "stdout" or "stderr" (§12, `layout`)."""
    output, at, number, shift = job["output"], 0, 0, 0
    for byte in job.get("layout") or b"":
        number, shift = number | (byte & 0x7F) << shift, shift + 7
        if byte < 0x80:
            yield "stderr" if number & 3 else "stdout", output[at:at + (number >> 2)]
            at, number, shift = at + (number >> 2), 0, 0
    yield "stdout", output[at:]


def with_streams(job: Map) -> Map:
    """A job with `stdout` and `stderr` beside `output`, which has both as they came."""
    pieces = list(spans(job))
    return {**job, **{name: b"".join(data for stream, data in pieces if stream == name) for name in ("stdout", "stderr")}}


def is_stdout_cut(job: Map) -> bool:
    """Whether a job's stdout is incomplete. `output_cut` is also set if only its stderr is (§12, `layout`)."""
    layout = job.get("layout") or b""
    kinds = {byte & 3 for before, byte in zip(b"\0" + layout, layout) if before < 0x80}
    return bool(job.get("output_cut")) and (2 in kinds or 3 not in kinds)


_SECRET_NAMES = "authorization|cookie|password|secret|token|signature|api[_-]?key"
_SECRET_HEADERS = "authorization|cookie|api-?key|-(?:password|secret|token|signature)"
# The first group of each pattern precedes the secret.
_SECRET_PATTERNS = (
    r"""(://)[^\s/?#"']+(?=@)""",
    rf"""([?&][\w.-]*(?:{_SECRET_NAMES}|key|sig)=)[^\s&"'()]+""",
    rf"""((?:{_SECRET_NAMES})=)(?![\[\\])[^\s&"'()]+""",
    rf"""((?:{_SECRET_HEADERS}): *)(?![ \[])[^"'\\\r\n]+""",
    rf"""((?:{_SECRET_NAMES})\\*["']?[:=][ \[]*\\*")[^"\n]{{4,}}""",
    rf"""((?:{_SECRET_NAMES})\\*["']?[:=][ \[]*\\*')[^'\n]{{4,}}""",
    r"(bearer )[\w.~+/=-]{16,}",
)
# Every match contains one of these, and searching for them is a hundred times faster.
_SECRET_MARKS = ("://", "authorization", "cookie", "password", "secret", "token", "sig", "key", "bearer ")


def _may_have_secret(text: str) -> bool:
    return any(map(text.lower().__contains__, _SECRET_MARKS))


def _redact(text: str) -> str:
    """Hides recognizable credentials in an exception's text, by the same rules as the other libraries."""
    if not _may_have_secret(text):
        return text
    for pattern in _SECRET_PATTERNS:
        text = re.sub(pattern, r"\1(hidden)", text, flags=re.ASCII | re.IGNORECASE)
    return text


def _excerpt(text: str) -> str:
    """Like `_redact`, but keeps only the start of a long text."""
    if len(text) <= MESSAGE_CHARS_MAX:
        return _redact(text)
    # The cut can make a credential unrecognizable: a URL loses its @, or a token becomes too short.
    start = _redact(re.sub(r"://[^\s/]*\Z", "://", text[:MESSAGE_CHARS_MAX]))[:-16]
    return f"{start} [raftq: the rest of {len(text)} characters is left out]" + "\n" * text.endswith("\n")


def _shows_credentials(fault: BaseException) -> bool:
    """Whether the messages of an exception and its causes do. Source lines such as `f(token=token)` do not count."""
    text = "".join(traceback.format_exception(type(fault), fault, None, limit=0))
    return _may_have_secret(text) if len(text) > 4 * MESSAGE_CHARS_MAX else _redact(text) != text  # bounds the time


def _redact_record(record: logging.LogRecord) -> bool:
    """Redacts and shortens a record's traceback. It also removes the exception, if that shows credentials."""
    if record.exc_info and record.exc_info[1] is not None:
        parts = traceback.format_exception(*record.exc_info)
        if (text := "".join(map(_excerpt, parts))) != "".join(parts):
            record.exc_text = text.rstrip("\n")
            if _shows_credentials(record.exc_info[1]):
                record.exc_info = None
    return True


log.addFilter(_redact_record)


def error_text(fault: BaseException) -> str:
    """An exception as a job's error: its type, its message and its notes. A long message leaves room for the notes."""
    # Before the type and the message may stand where a SyntaxError is.
    lines = traceback.format_exception_only(type(fault), fault)
    message = _excerpt(next((line for line in lines if not line.startswith(" ")), lines[-1]).strip())
    notes = vars(fault).get("__notes__")
    notes = [note for note in notes if isinstance(note, str)] if isinstance(notes, (list, tuple)) else []
    told = "".join("; " + " ".join(_excerpt(note).split()) for note in notes)
    room = max(ERROR_BYTES_MAX - len(told.encode(errors="replace")), ERROR_BYTES_MAX // 2)
    return message.encode(errors="replace")[:room].decode(errors="ignore") + told


def parts_of(jobs: Sequence[Map]) -> List[List[Map]]:
    """Jobs in requests of at most BATCH_JOBS_MAX jobs and, but for one large job alone, a quarter of the bytes."""
    parts: List[List[Map]] = []
    size = 0
    for job in jobs:
        bytes_ = len(msgpack.packb(job, use_bin_type=True))
        if not parts or len(parts[-1]) == BATCH_JOBS_MAX or size + bytes_ > BATCH_BYTES_MAX // 4:
            parts.append([])
            size = 0
        parts[-1].append(job)
        size += bytes_
    return parts


def _group_of(job: Map) -> Optional[Tuple[str, str]]:
    """The queue and group of a SUBMIT_JOB body. A node rejects a group that is not a string."""
    group = job.get("options", {}).get("group")
    return (job["queue"], group) if isinstance(group, str) else None


def _not_sent(earlier: RaftqError) -> RaftqError:
    """The error for a job that is withheld because an earlier job of its group failed."""
    code, name = (UNAVAILABLE, "UNAVAILABLE") if earlier.unknown else (earlier.code, earlier.name)
    return RaftqError("not sent, because it would overtake an earlier job of its group that has to "
                      f"be submitted again: {earlier.args[0]}", code, name,
                      retry_after=earlier.retry_after)


def list_body(status: Optional[str], queue: Optional[str], worker: Optional[str], after: Optional[bytes],
              limit: int, **more: Any) -> Map:
    """LIST_JOBS; `more` may have tag, text, since_ms, until_ms."""
    return {"status": status, "queue": queue, "worker": worker, "after": after, "limit": limit, **more}


def wait_body(ids: Sequence[bytes], wait_ms: int) -> Map:
    """WAIT_JOBS."""
    return {"ids": ids, "wait_ms": wait_ms}


def register_body(worker: str, incarnation: int, slots: int, serves: Map, tags: Sequence[str] = (),
                  gave_up: Optional[int] = None, process: Optional[bytes] = None, kept: Sequence[Map] = (),
                  resources: Optional[Map] = None) -> Map:
    """REGISTER_WORKER."""
    body: Map = {"worker": worker, "incarnation": incarnation, "slots": slots, "serves": serves}
    body.update({"tags": list(tags)} if tags else {})
    optional = {"gave_up": gave_up, "process": process, "kept": list(kept) or None, "resources": resources or None}
    return {**body, **{key: value for key, value in optional.items() if value is not None}}


def heartbeat_body(worker: str, incarnation: int, draining: bool, held: Sequence[Map] = ()) -> Map:
    """HEARTBEAT; `held` names jobs that it runs."""
    body: Map = {"worker": worker, "incarnation": incarnation, "draining": draining}
    return {**body, "held": list(held)} if held else body


def reserve_body(worker: str, incarnation: int, after: int, max: int, wait_ms: int) -> Map:
    """RESERVE."""
    return {"worker": worker, "incarnation": incarnation, "after": after, "max": max, "wait_ms": wait_ms}


def update_body(job: bytes, fence: int, output: bytes, error: Optional[str]) -> Map:
    """One report of a BATCH_UPDATE_JOB_STATUS: the end of the output, the start of the error."""
    body = {"job": job, "fence": fence, "completed": error is None, "output": output[-OUTPUT_BYTES_MAX:],
            "output_cut": len(output) > OUTPUT_BYTES_MAX}
    if error is not None:
        body["error"] = error.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore")
    return body


def _unstarted_body(job: bytes, fence: int) -> Map:
    """The report that returns an attempt whose handler was never called."""
    return {**update_body(job, fence, b"", "its worker did not start it"), "unstarted": True}


def _next_step(fault: BaseException) -> Map:
    """The keys by which a report says what happens after a handler's exception."""
    if isinstance(fault, RetryAfter):
        delay = {"retry_after_ms": math.ceil(fault.seconds * 1000), "hold_group": bool(fault.hold_group)}
        return {**delay, "counts": True} if getattr(fault, "counts", False) else delay
    return {"final": True} if isinstance(fault, Final) else {}


class Report:
    """What a handler can return to describe its attempt in full. The attempt has failed if there is an `error`.

    `stdout` is the result, and must fit in the job's `keep_output`. `stderr` is a log, of which the end is kept.
    """

    _counts = False  # whether the delay uses a retry

    def __init__(self, stdout: bytes = b"", stderr: bytes = b"", error: Optional[str] = None, final: bool = False,
                 retry_after_ms: Optional[int] = None, hold_group: bool = False) -> None:
        if not isinstance(stdout, bytes) or not isinstance(stderr, bytes) or not isinstance(error, (str, type(None))):
            raise TypeError("stdout and stderr must be bytes, and error must be a string or None")
        if (final or retry_after_ms is not None) and error is None:
            raise ValueError("final and retry_after_ms need an error")
        if retry_after_ms is None and hold_group or retry_after_ms is not None and final:
            raise ValueError("hold_group needs retry_after_ms, and final excludes it")
        if retry_after_ms is not None and not (type(retry_after_ms) is int and 0 <= retry_after_ms <= RETRY_AFTER_MS_MAX):
            raise ValueError(f"invalid retry_after_ms {retry_after_ms!r}: expected 0 to {RETRY_AFTER_MS_MAX}")
        self.stdout, self.stderr, self.error = stdout, stderr, error
        self.final, self.retry_after_ms, self.hold_group = bool(final), retry_after_ms, bool(hold_group)


def _span(length: int, kind: int) -> bytes:
    """One span of a layout (§12)."""
    number, encoded = length << 2 | kind, bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(encoded) + bytes([number])


def report_body(job: bytes, fence: int, report: Report, keep_output: int) -> Map:
    """Like `update_body`, for a report whose stdout fits in `keep_output`."""
    is_plain = report.error is None and report.retry_after_ms is None and not report.final
    if is_plain and not report.stderr and len(report.stdout) <= keep_output:
        output = b"" + report.stdout  # copies only a buffer, which the handler may reuse
        return {"job": job, "fence": fence, "completed": True, "output": output, "output_cut": False}
    body = update_body(job, fence, b"", report.error)
    omitted = max(0, len(report.stdout) + len(report.stderr) - keep_output)
    stderr = report.stderr[omitted:]
    body["output"], body["output_cut"] = stderr + report.stdout, omitted > 0
    if report.stderr:
        body["layout"] = (_span(0, 3) if omitted else b"") + (_span(len(stderr), 1) if stderr else b"")
    if report.final:
        body["final"] = True
    elif report.retry_after_ms is not None:
        body.update(retry_after_ms=report.retry_after_ms, hold_group=report.hold_group)
        if report._counts:
            body["counts"] = True
    return body
