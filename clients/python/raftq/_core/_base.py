"""raftq.py: a client of the replicated job queue raftq, and a worker for it, in one file.

As a library:

    from raftq import Client
    with Client(["127.0.0.1:7101", "127.0.0.1:7102"]) as client:
        job_id = client.submit(command=["echo", "hello"])
        print(client.wait([job_id])[job_id]["output"])

As a worker (see `Worker`):

    from raftq import Worker
    worker = Worker(["127.0.0.1:7101", "127.0.0.1:7102"], slots=4)

    @worker.task("mail")
    def send(job):
        return b"sent to " + job.payload

    worker.run()

Where a token is needed (`raftq token add` makes one), it is that in RAFTQ_TOKEN or in ~/.config/raftq/token. For nodes
on other machines connections are encrypted by the cluster's ca.crt: RAFTQ_CA, or ~/.config/raftq/ca.crt.

As a program, see --help; the nodes come from --addrs or RAFTQ_ADDRS. Exit codes: 0 ok, 1 failure, 2 usage, 3 not
found, 4 no leader or unreachable, 6 outcome unknown (the id is on stderr; repeat the submit with --id), 8 the job
failed or was cancelled. Needs Python 3.9 and the package `msgpack`. Written from wire-spec.md alone; "§" names its
sections. Licence: MIT OR Apache-2.0.
"""

from __future__ import annotations

import argparse
import atexit
import base64
import collections
import contextlib
import contextvars
import datetime
import encodings.idna  # noqa: F401 - sockets import it lazily, and a fork during that import deadlocks the child
import functools
import json
import linecache
import logging
import math
import mmap
import os
import queue as queue_module
import random
import re
import select
import selectors
import signal
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import weakref
import zlib
from typing import Any, Callable, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Set, Tuple, TypeVar, Union
from typing import Generator as _Generator  # noqa: F401 - `from raftq import *` must not hide NumPy's Generator

import msgpack

PREAMBLE = bytes.fromhex("c1524a510d0a1a0a")
HEADER = struct.Struct(">IBBHI")  # length, kind, flags, group, corr; the CRC follows
IGNORABLE = 0x01
NO_CLUSTER = bytes(16)
_LEVEL_FLOOR = 13  # the lowest `level_max` that a node may have (§8): that of raftq 0.8.0
_DECLARE_LEVEL = 14  # the lowest `level_max` of a node that knows DECLARE, and the lowest level that records
_QUEUE_NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")

# Limits (§3)
HEADER_BYTES, BODY_BYTES_MAX, JOB_BYTES_MAX, COMMAND_WORDS_MAX = 16, 4_194_304, 1_048_576, 1_024
LIST_JOBS_MAX, WAIT_JOBS_MAX, _REDO_JOBS_MAX = 1_000, 1_024, 128
BATCH_JOBS_MAX, ATOMIC_JOBS_MAX, BATCH_BYTES_MAX = 128, 1_024, 2_097_152
OUTPUT_BYTES_MAX, ERROR_BYTES_MAX, RESERVE_JOBS_MAX, HELD_MAX = 16_384, 1_024, 256, 256
STDIN_BYTES_MAX = 65_536
RETRY_AFTER_MS_MAX = 2_592_000_000
RETRY_AFTERS_MAX = 1_000  # a job's further requests for a delay count as failures (§12)
MESSAGE_CHARS_MAX = 16_384  # of an exception's message in a log
NODES_MAX, ADDRESS_BYTES_MAX = 64, 260
LIVE_OUTPUT_BYTES = 256 << 10  # printed and not yet read, at most
WORKER_SLOTS_MAX, WORKER_QUEUES_MAX, TAGS_MAX = 4_096, 64, 16
LEASE_MS_MIN, LEASE_MS_MAX, KILL_AFTER_MS_MAX, KEPT_MAX = 3_000, 86_400_000, 3_600_000, 4_096
RESOURCES_MAX, DEVICES_MAX, AMOUNT_MAX, MEMORY_BYTES_MIN = 8, 64, 2**53 - 1, 1 << 20
SETUP = {"chdir", "env", "kill_after", "kill_after_ms", "ok_codes", "final_codes", "stdin", "lease", "lease_ms",
         "at_most_once", "slots", "need", "stdout", "stderr"}  # sent inside the option `setup`
OPTIONS = {"priority", "delay_ms", "at_ms", "ttl_ms", "timeout_ms", "retries", "backoff_ms", "backoff_max_ms", "tags",
           "unique", "unique_for_ms", "after", "after_failed", "batch", "hold",
           "interruptions", "replace", "group", "unique_until", "meta", "keep_output", "on_failure", "setup"} | SETUP
_PLAIN_OPTIONS = OPTIONS - SETUP  # sent as they are
LIST_FILTERS = {"group", "tag", "text", "since_ms", "until_ms", "id_part", "newest", "previews", "consistency",
                "batch", "cron", "meta"}
RULE_KEYS = {"rate": {"count", "per_ms"}, "retain": {"count", "age_ms", "dead_count", "dead_age_ms"}}
# Kinds (Appendix A)
HELLO, WELCOME, REJECT, NODES, REFUSED = 0x01, 0x02, 0x03, 0x04, 0x80
SUBMIT_JOB, SUBMIT_BATCH, GET_JOB, LIST_JOBS, WAIT_JOBS = 0x11, 0x12, 0x13, 0x14, 0x15
CANCEL_JOBS, LIST_WORKERS, GET_CLUSTER_STATUS, WHY_JOB = 0x16, 0x17, 0x18, 0x35
LIST_QUEUES, CHANGE_QUEUE, RETRY_JOBS, PURGE_JOBS = 0x1b, 0x1c, 0x1d, 0x1e
READ_OUTPUT, _READ_FULL_OUTPUT, _PING = 0x36, 0x64, 0x10
REGISTER_WORKER, HEARTBEAT, RESERVE, BATCH_UPDATE_JOB_STATUS, RELEASE_JOBS = 0x20, 0x21, 0x22, 0x24, 0x25
ADD_CRON, CHANGE_CRON, LIST_CRONS, REPORT_PROGRESS, READ_INPUTS = 0x30, 0x31, 0x32, 0x34, 0x2f
CLOSE_BATCH, CHECK_NEEDS = 0x26, 0x63
STAGE_JOBS, RUN_STAGED = 0x2a, 0x2b
READ_CHECKPOINTS, WRITE_CHECKPOINT, RESTART_JOBS, GET_WORKFLOW, SERVE_OUTPUT = 0x66, 0x67, 0x68, 0x69, 0x3f
_WAIT_FOR_SIGNAL, _SEND_SIGNAL, _WAIT_FOR_NEXT_SIGNAL, _SEND_KEYED_SIGNAL = 0x6b, 0x6c, 0x71, 0x72
_WRITE_FAILURE, _REDO_JOBS, _CALL, _READ_CALLS, _DECLARE = 0x7a, 0x7b, 0x7c, 0x7d, 0x0e
RUN_NOW, CHANGE_GROUP_RULES, LIST_GROUPS = 0x28, 0x3d, 0x3e
CHANGES = {SUBMIT_JOB, SUBMIT_BATCH, CANCEL_JOBS, CHANGE_QUEUE, RETRY_JOBS, PURGE_JOBS, REGISTER_WORKER,
           BATCH_UPDATE_JOB_STATUS, RELEASE_JOBS, CLOSE_BATCH, RUN_NOW, CHANGE_GROUP_RULES, ADD_CRON, CHANGE_CRON,
           RUN_STAGED, RESTART_JOBS, _REDO_JOBS, _SEND_SIGNAL,
           _SEND_KEYED_SIGNAL}  # not STAGE_JOBS, which changes no job, or what a task's store repeats
_UNREPEATABLE = {RETRY_JOBS, RESTART_JOBS, _REDO_JOBS, RUN_NOW}  # done twice, they are not the same as done once (§9)
_WORKER_KINDS = {REGISTER_WORKER, HEARTBEAT, RESERVE, BATCH_UPDATE_JOB_STATUS, RELEASE_JOBS, WRITE_CHECKPOINT, SERVE_OUTPUT,
                 _WAIT_FOR_SIGNAL, _WAIT_FOR_NEXT_SIGNAL, _CALL, _WRITE_FAILURE, _DECLARE}
ANSWER = 0x80  # the bit that makes a request's kind its answer's, except for _SHARED_ANSWERS
UPDATED = 0xa3  # which answers BATCH_UPDATE_JOB_STATUS
_CALLS = 0xf8  # which answers CALL and READ_CALLS
_SHARED_ANSWERS = {BATCH_UPDATE_JOB_STATUS: UPDATED, RUN_NOW: RETRY_JOBS | ANSWER,
                   CHANGE_GROUP_RULES: CHANGE_QUEUE | ANSWER, RUN_STAGED: STAGE_JOBS | ANSWER,
                   RESTART_JOBS: RETRY_JOBS | ANSWER, WRITE_CHECKPOINT: READ_CHECKPOINTS | ANSWER,
                   _WAIT_FOR_NEXT_SIGNAL: _WAIT_FOR_SIGNAL | ANSWER, _SEND_KEYED_SIGNAL: _SEND_SIGNAL | ANSWER,
                   _WRITE_FAILURE: READ_CHECKPOINTS | ANSWER, _REDO_JOBS: RETRY_JOBS | ANSWER,
                   _CALL: _CALLS, _READ_CALLS: _CALLS}
_BULK_ACTIONS = {CANCEL_JOBS: "cancel", RETRY_JOBS: "retry", RUN_NOW: "run_now", PURGE_JOBS: "purge",
                 RESTART_JOBS: "restart"}
EXIT_TRY_LATER = 75
# Errors (§10)
INVALID_ARGUMENT, DEADLINE_EXCEEDED, NOT_FOUND, ALREADY_EXISTS, RESOURCE_EXHAUSTED = 3, 4, 5, 6, 8
PERMISSION_DENIED, FAILED_PRECONDITION, UNAUTHENTICATED = 7, 9, 16
INTERNAL, UNAVAILABLE, NOT_LEADER, STALE_FENCE = 13, 14, 100, 101

TRY_SECONDS = 6.0  # an answer takes 5.5 s at most, plus wait_ms (§9)
OUTPUT_SECONDS = 2.0  # how much longer than its wait_ms the node that runs a job may take for its output (§11)
ECHO_SECONDS = 0.05  # two stop signals within this time count as one: GNU timeout sends two
CONNECT_SECONDS = 3.0  # to connect and shake hands with one node
_DIAL_SECONDS = 0.2  # while an address is silent, the next one is dialed too after this long (§13)
_LOOKUP_SECONDS = 0.05  # how long a lookup may take before the name's previous addresses are used
_SLOW_LOOKUP_SECONDS = 12.0  # how long `_await_lookups` waits: two silent name servers cost 10 s
_NAMES_MAX, _TARGETS_MAX = 1_024, 16  # names whose addresses a process remembers, and addresses of one name
_PING_SECONDS, _BROKEN_SECONDS = 0.5, 2.0  # of silence, until a PING is sent and until the connection is given up (§13)
_PINGED_BYTES_MAX = 16_384  # on a slow link, a PING would wait behind a larger request
_SLOW_BYTES_PER_SECOND = 32_768  # the time in which a frame moves at least this fast does not count towards a try
_UNSENT_BYTES_MAX = 131_072  # in the kernel's buffer of a connection
SETTLE_SECONDS = 50.0  # an id may be forgotten a minute after its job's end (§16): no submit is repeated later
WAIT_SLICE_MS = 10_000  # of one WAIT_JOBS; longer waits ask again
WAIT_ROUND_MS = 2_000  # between two checks of several jobs: a queue may purge a finished job after 5 s (§11)
PAUSE_FIRST, PAUSE_MAX, HOPS_MAX = 0.05, 2.0, 3  # §13
PAUSE_SOON, SOON_SECONDS = 0.2, 3.0  # no longer pause in a call's first seconds: an election is over soon (§13)
NEW_TOKEN_SECONDS = 0.25  # a token that most nodes reject is retried this long: followers may not have applied it yet
ELECTION_SECONDS = 1.5  # or this long, if only the leader or only half of the nodes reject it
CONFIRM_SECONDS = 1.0  # followers must name an unreachable leader this long before requests are forwarded
PROBE_SECONDS = 5.0  # between two attempts to reach the leader while requests are forwarded
LAST_TRY_SECONDS = 0.5  # what a last try gets if the cluster is full, or a follower does not forward
WARNING_SECONDS = 60.0  # between two warnings about one address
NEEDS_CHECKS_MAX = 256  # distinct needs that a client checks in WARNING_SECONDS
NEEDS_SECONDS, NEEDS_WAIT_SECONDS = 2.0, 0.05  # the timeout of those checks, and how long a submit waits for them
POLL_SECONDS = 0.2  # how often a long poll is repeated while it may not occupy a connection
UNREAD_BYTES_MAX = 65_536  # read ahead from a connection
TIMEOUT_SLACK_SECONDS = 0.005  # a socket keeps a timeout that is off by this much, which saves a system call

# A worker's times and bounds (§12)
LEASE_SECONDS = 2.5  # of an incarnation and its ordinary attempts, from sending an answered heartbeat; the leader waits 3 s
HEARTBEAT_SECONDS, WORKER_PAUSE_MAX = 1.0, 1.0
HEDGE_SECONDS = 0.25  # a heartbeat that is unanswered this long is also sent to every node
_FORWARD_SECONDS = 0.5  # after this much longer, followers are asked to forward it
RESERVE_MS = 5_000  # of one look for jobs: so long one at a node that stands still may go on for nothing, and 6 s more
REPORTS_MAX = 64  # ends of attempts in one frame, which are 1 MiB then; what is beyond waits for the next
LEAVE_SECONDS = 6.0  # how long a worker that stops tries to report and to say so, beyond its grace
TURN_SECONDS = 0.05  # from one look at what is due to the next
IDLE_THREAD_SECONDS = 1.0  # a handler thread exits after this long without a job
SILENT_SECONDS = 1.5  # a worker whose interpreter is held for so long is given nothing new
KILL_AFTER_MS = 5000  # default time that a handler has to return after it is cancelled (§11)
_STEP_WAIT_SECONDS_MAX = 5.0  # after the grace period, a running step delays the abort by half of `kill_after`, up to this
WITHDRAWN_SECONDS = 2.0  # added to `kill_after` for a withdrawn attempt, because the cluster waits this much longer anyway
HURRY_SECONDS = 1.0  # replaces that after a second stop signal; also how long a failed worker tries to report
OVERLAP_SECONDS = 10.0  # how long an attempt waits for the handler of an earlier attempt, or for its device
_AHEAD_MAX = 128  # jobs that a worker holds beyond its slots
_HOLD_SECONDS = 0.05  # such a job is returned if it has no slot after this time
_QUICK_SECONDS = 0.02  # a quick attempt takes less; a worker also holds no more than it finishes in this time
_STREAK_MIN = 32  # a worker asks for jobs ahead only after this many quick attempts in a row
_AHEAD_PAUSE_SECONDS = 1.0  # how long it does not ask after it has returned some
EAGER_SLOTS_MAX = 16  # a worker with up to this many slots lists a job in its heartbeats before the handler starts
LATE_SECONDS = 0.5  # how much later than the worker its heartbeat process reports a timeout
BEGIN_SECONDS = 30.0  # how long the heartbeat process may take to begin
TAKEOVER_SECONDS = 15.0  # after a token change, its name belongs to the old token until that worker is lost
STUCK_WARNING_SECONDS = 5.0  # a handler that runs this long after its attempt ended is logged with its stack
EXIT_SECONDS = 2.0  # how long stuck handlers may delay the interpreter's shutdown
BRIEF_SECONDS = 60.0  # one that ends within its first minute would do so again: a thread takes its place

FINAL = ("completed", "failed", "cancelled")
OK, FAILURE, USAGE, MISSING, NO_LEADER, UNKNOWN, JOB_FAILED = 0, 1, 2, 3, 4, 6, 8  # exit codes

Map = Dict[str, Any]
_T = TypeVar("_T")
log = logging.getLogger("raftq")


class RaftqError(Exception):
    """A request that did not succeed: `code` and `name` of §10, `unknown` if it may have happened all the same,
    `retry_after` in seconds or None, `job_id` of the one job it is about, `item` its place in a batch, from 0,
    `job_ids` those of a batch that failed as a whole, and `results` what an interrupted `wait` had seen."""

    def __init__(self, message: str, code: int = INTERNAL, name: str = "INTERNAL", unknown: bool = False,
                 retry_after: Optional[float] = None, leader: Optional[Map] = None) -> None:
        super().__init__(message)
        self.code, self.name, self.unknown = code, name, unknown
        self.retry_after, self.leader = retry_after, leader
        self.job_id: Optional[bytes] = None
        self.incarnation: Optional[int] = None
        self.item: Optional[int] = None
        self.job_ids: List[bytes] = []
        self.results: Dict[bytes, Result] = {}

    @classmethod
    def from_map(cls, body: Map) -> RaftqError:
        """The error in a node's response or rejection, or in an item of a list."""
        after = body.get("retry_after_ms")
        error = cls(body.get("message", ""), body.get("code", INTERNAL), body.get("name", "INTERNAL"),
                    body.get("unknown") is True, None if after is None else after / 1000, body.get("leader"))
        error.incarnation, error.item = body.get("incarnation"), body.get("item")
        return error

    def __str__(self) -> str:
        return f"{self.name} ({self.code}): {self.args[0]}"

    def is_final(self) -> bool:
        """Whether the same request would meet the same again."""
        return not self.unknown and self.code not in (DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, INTERNAL, UNAVAILABLE,
                                                      NOT_LEADER)


class Refused(RaftqError):
    """A node answered, and the answer was no."""


class Rejected(RaftqError):
    """A node rejected the connection, belongs to another cluster, or is too old."""


class OutcomeUnknown(RaftqError):
    """The request may have happened, or may still happen."""


class HandlersStuck(RaftqError):
    """A worker stopped because as many handlers as it has slots did not return after their attempts ended."""


class Final(Exception):
    """Raised by a handler to fail its job now, even if the job has retries left."""


class RetryAfter(Exception):
    """Raised by a handler to run its job again after `seconds` (at most 30 days), without using an attempt. With
    `hold_group`, no other job of the job's group starts during the delay."""

    def __init__(self, seconds: float, message: str = "", hold_group: bool = False) -> None:
        if not 0 <= seconds * 1000 <= RETRY_AFTER_MS_MAX:
            raise ValueError(f"cannot retry after {seconds!r} s: expected 0 to {RETRY_AFTER_MS_MAX // 1000}")
        super().__init__(seconds, message, hold_group)
        self.seconds, self.hold_group = seconds, hold_group

    def __str__(self) -> str:
        return self.args[1] or f"{self.seconds:g} s"


class ConnectionFailed(OSError):
    """A connection broke, timed out or spoke nonsense; `Client.call` goes on elsewhere."""


class _TlsFailed(ConnectionFailed):
    """A TLS handshake failed."""


class _BadCredentials(ConnectionFailed):
    """A token, CA or certificate file cannot be used, and there is no earlier value."""


Result = Union[Map, RaftqError]

# The globals of the modules that hold the sections: this one alone in the single file, one for each in the package.
_SECTIONS: List[Map] = [globals()]


def clock_with_suspends() -> Callable[[], float]:
    """A monotonic clock that goes on while the machine is suspended; the usual one where there is none."""
    for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"):  # of Linux, and of macOS
        try:
            time.clock_gettime(getattr(time, name))
            return functools.partial(time.clock_gettime, getattr(time, name))
        except (AttributeError, OSError):
            pass  # not on this system
    return time.monotonic


clock = clock_with_suspends()  # in seconds, the same for all processes of a machine; leases go by it


def complain(text: object) -> None:
    """A line on stderr, with control characters as dots (§19)."""
    print("raftq.py: " + re.sub(r"[\x00-\x1f\x7f-\x9f]", ".", str(text)), file=sys.stderr)
