"""A name server for test hosts: `name_server.py ADDRESS '{"NAME": ["IPV4", ...]}'`."""

import json
import socket
import struct
import sys

HEADER_BYTES = 12
TYPE_A = b"\0\1"


def respond(query: bytes, hosts: dict[str, list[str]]) -> bytes:
    """Answers the query's one question (RFC 1035 §4.1)."""
    labels, at = [], HEADER_BYTES
    while length := query[at]:
        labels.append(query[at + 1 : at + 1 + length].decode())
        at += 1 + length
    found = hosts.get(".".join(labels))
    addresses = found if found and query[at + 1 : at + 3] == TYPE_A else []
    header = query[:2] + struct.pack("!5H", 0x8180 if found else 0x8183, 1, len(addresses), 0, 0)
    record = struct.pack("!3HIH", 0xC000 | HEADER_BYTES, 1, 1, 0, 4)
    answers = b"".join(record + socket.inet_aton(it) for it in addresses)
    return header + query[HEADER_BYTES : at + 5] + answers


if __name__ == "__main__":
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((sys.argv[1], 53))
        print("listening", flush=True)
        while True:
            request, client = server.recvfrom(512)
            server.sendto(respond(request, json.loads(sys.argv[2])), client)
