"""Checks the client against the examples of wire-spec.md."""

from __future__ import annotations

import json
import os
import re
import zlib
from typing import Callable, Dict, List, Optional

from ._base import (
    BATCH_UPDATE_JOB_STATUS, ConnectionFailed, FAILURE, HEADER_BYTES, HEARTBEAT, HELLO, LIST_JOBS, Map, OK, PREAMBLE,
    REGISTER_WORKER, RESERVE, RaftqError, SUBMIT_BATCH, SUBMIT_JOB, WAIT_JOBS, _SECTIONS, complain)
from ._frames import (
    batch_body, decode_frame, encode_frame, heartbeat_body, hello_body, list_body, register_body, reserve_body,
    submit_body, update_body, wait_body)


# --- selftest -------------------------------------------------------------------------------------------------------
def rebuild(kind: int, body: Map) -> Optional[Map]:
    """A request of the specification made anew as `Client` makes it; None for what it does not make."""
    if kind == HELLO and body["role"] == "client":
        return hello_body(body["cluster"], body.get("token", ""))
    if kind == SUBMIT_JOB:
        work = body["body"]
        return submit_body(body["id"], body["queue"], work.get("command"), work.get("payload"), body.get("options"))
    if kind == SUBMIT_BATCH:
        return batch_body([rebuild(SUBMIT_JOB, job) or {} for job in body["jobs"]], body.get("atomic", False))
    if kind == LIST_JOBS:
        return list_body(**body)
    if kind == BATCH_UPDATE_JOB_STATUS:
        return {"updates": [update_body(it["job"], it["fence"], it["output"], it.get("error"))
                            for it in body["updates"]]}
    makes: Dict[int, Callable[..., Map]] = {WAIT_JOBS: wait_body, REGISTER_WORKER: register_body,
                                            HEARTBEAT: heartbeat_body, RESERVE: reserve_body}
    return makes[kind](**body) if kind in makes else None


def check_example(block: str) -> bool:
    """Checks one frame of the specification; whether it was also made anew. ValueError says what is wrong."""
    shown, _, rest = block.partition("\n---\n")
    header_text, _, body_text = rest.partition("\n")
    header, payload = bytes.fromhex(header_text.replace("|", " ")), bytes.fromhex(body_text)
    if len(header) != HEADER_BYTES or int.from_bytes(header[:4], "big") != len(payload):
        raise ValueError("the length in the header does not match the body")
    kind, flags, group, corr, body = decode_frame(header, payload)
    # The body as people read it: JSON, folded at spaces, with h'..' for bytes.
    plain = re.sub(r"h'([0-9a-f]*)'", r'{"hex of bytes": "\1"}', re.sub(r"\n *", " ", shown))
    if body != json.loads(plain, object_hook=lambda m: bytes.fromhex(m["hex of bytes"]) if "hex of bytes" in m else m):
        raise ValueError(f"the bytes say {body}")
    # This client sends an empty map as an empty body.
    if body and encode_frame(kind, corr, body, flags, group) != header + payload:
        raise ValueError("re-encoding gives different bytes")
    made = rebuild(kind, body) if isinstance(body, dict) else None
    if made is not None and encode_frame(kind, corr, made) != header + payload:
        raise ValueError(f"the rebuilt request is {made}")
    return made is not None


def selftest(path: str) -> int:
    """Checks this file against the specification: every frame's bytes, and the numbers used here."""
    with open(path, encoding="utf-8-sig") as file:
        text = file.read()
    frames = os.path.join(os.path.dirname(path), "tests/logic/wire/example-frames.txt")
    if os.path.exists(frames):  # only a checkout has them, and the summary counts the frames
        with open(frames, encoding="utf-8") as file:
            text += file.read()
    faults: List[str] = []
    made = numbers = 0
    examples = re.findall(r"^```frame ([^\n]*)\n(.*?)\n```$", text, re.M | re.S)
    for title, block in examples:
        try:
            made += check_example(block)
        except (ValueError, KeyError, TypeError, ConnectionFailed, RaftqError) as error:
            faults.append(f"frame {title}: {error}")
    if not examples or f"```preamble\n{PREAMBLE.hex(' ')}\n```" not in text or zlib.crc32(b"123456789") != 0xCBF43926:
        faults.append("no frames, another preamble or another CRC")
    # Kinds and errors stand as `| 0x11 | NAME |`, limits as `| NAME | 1,024 |`; those this file knows by name.
    rows = re.findall(r"^\| (0x[0-9a-f]{2}|\d+) \| `([A-Z_]+)` \|", text, re.M)
    rows += [(value, name) for name, value in re.findall(r"^\| `([A-Z_]+)` \| ([\d,]+) \|", text, re.M)]
    for value, name in rows:
        if name in _SECTIONS[0] and name != "USAGE":  # Here, USAGE is an exit code.
            numbers += 1
            if _SECTIONS[0][name] != int(value.replace(",", ""), 0):
                faults.append(f"{name} is {value}")
    for fault in faults:
        complain(fault)
    print(f"{len(examples)} frames, {made} of them made anew as requests; {numbers} numbers; {len(faults)} faults")
    return FAILURE if faults else OK
