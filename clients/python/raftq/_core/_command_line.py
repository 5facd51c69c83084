"""The command line of raftq.py."""

from __future__ import annotations

import argparse
import base64
import json
import os
import re
import sys
import time
from typing import Any, Sequence

from ._base import (
    DEADLINE_EXCEEDED, FAILURE, FINAL, JOB_FAILED, MISSING, Map, NOT_FOUND, NOT_LEADER, NO_LEADER, OK, OUTPUT_BYTES_MAX,
    RaftqError, STDIN_BYTES_MAX, UNAVAILABLE, UNKNOWN, USAGE, complain)
from ._frames import parse_job_id, spans
from ._client import Client
from ._selftest import selftest


# --- command line ---------------------------------------------------------------------------------------------------
def exit_code(error: RaftqError) -> int:
    """The exit code of an error."""
    if error.unknown or error.code == NOT_FOUND:
        return UNKNOWN if error.unknown else MISSING
    return NO_LEADER if error.code in (UNAVAILABLE, NOT_LEADER, DEADLINE_EXCEEDED) else FAILURE


def printable(value: Any, key: str = "") -> Any:
    """A value as JSON has it: ids in hexadecimal, other bytes as text, or as {"base64": ...} if they are none."""
    if isinstance(value, dict):
        return {name: printable(item, name) for name, item in value.items() if name != "layout" or key == "env"}
    if isinstance(value, list):
        return [printable(item, key) for item in value]
    if not isinstance(value, bytes):
        return value
    if key in ("id", "cluster_id"):
        return value.hex()
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def setup_of(args: argparse.Namespace) -> Map:
    """What the flags of submit say about how its command is run."""
    env = {}
    for name, has_value, value in (text.partition("=") for text in args.env):
        if not has_value and name not in os.environ:
            raise ValueError(f"{name} is not set here: export it, or write {name}=VALUE")
        env[name] = value if has_value else os.environ[name]
    stdin = None
    if args.stdin is not None:
        with open(0 if args.stdin == "-" else args.stdin, "rb", closefd=args.stdin != "-") as file:
            stdin = file.read(STDIN_BYTES_MAX + 1)  # a node refuses one that is too long
    lease = float(args.lease) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", args.lease or "") else args.lease
    return {"chdir": args.chdir and os.path.abspath(args.chdir), "env": env or None, "stdin": stdin,
            "lease": lease, "at_most_once": args.at_most_once,
            "kill_after_ms": None if args.kill_after is None else round(args.kill_after * 1000),
            "ok_codes": None if args.ok_codes is None else [int(code) for code in args.ok_codes.split(",")],
            "final_codes": None if args.final_codes is None else [int(code) for code in args.final_codes.split(",")]}


def group_of(args: argparse.Namespace) -> Map:
    """The option or filter `group`, if the flag is given."""
    return {} if args.group is None else {"group": args.group}


def run_submit(client: Client, args: argparse.Namespace) -> int:
    """submit: the id, or with --wait the output."""
    payload = None if args.payload is None else os.fsencode(args.payload)
    begun = time.monotonic()
    job_id = client.submit(args.words, payload, args.queue, None if args.id is None else parse_job_id(args.id),
                           **setup_of(args), **group_of(args))
    try:
        if not args.wait:
            print(job_id.hex(), flush=True)
            return OK
        left = None if args.timeout is None else max(0.0, args.timeout - (time.monotonic() - begun))
        job = client.wait([job_id], left)[job_id]
        if isinstance(job, RaftqError):
            raise job
        for name, data in spans(job):
            stream = getattr(sys, name)
            if stream is not None:  # as it is after `2>&-`
                stream.buffer.write(data)
                stream.flush()
    except RaftqError as error:
        error.job_id = job_id  # it was submitted: say which
        raise
    except OSError:
        complain(f"job {job_id.hex()} was accepted, but writing to stdout failed")
        raise
    if job.get("output_cut"):
        complain(f"the output of job {job_id.hex()} is truncated: a job keeps at most {OUTPUT_BYTES_MAX} bytes")
    if job["status"] == "completed":
        return OK
    complain(f"job {job_id.hex()} is {job['status']}: {job.get('error') or 'exit code %s' % job.get('exit_code')}")
    return JOB_FAILED if job["status"] in FINAL else FAILURE


def run_results(client: Client, args: argparse.Namespace) -> int:
    """wait and cancel: a line `ID STATUS` for each job."""
    ids = [parse_job_id(text) for text in args.ids]
    codes = []
    for job_id, job in (client.cancel(ids) if args.verb == "cancel" else client.wait(ids, args.timeout)).items():
        if isinstance(job, RaftqError):
            complain(f"job {job_id.hex()}: {job}")
            codes.append(exit_code(job))
        else:
            print(job_id.hex(), job["status"])
            if args.verb == "wait" and job["status"] != "completed":
                codes.append(JOB_FAILED if job["status"] in FINAL else FAILURE)
    return next((code for code in (UNKNOWN, NO_LEADER, MISSING, FAILURE, JOB_FAILED) if code in codes), OK)


def run(args: argparse.Namespace) -> int:
    """Does what the command line asks for."""
    if args.verb == "selftest":
        return selftest(args.spec)
    with Client(args.addrs, 15.0 if args.timeout is None else args.timeout) as client:
        if args.verb == "logs":
            for data in client.output(parse_job_id(args.id), args.follow):
                sys.stdout.buffer.write(data)
                sys.stdout.buffer.flush()
            ended = client.get(parse_job_id(args.id))["status"] if args.follow else "completed"
            return OK if ended == "completed" else JOB_FAILED
        if args.verb == "why":
            for reason in client.why(parse_job_id(args.id))["reasons"]:
                print(reason["text"])
            return OK
        if args.verb in ("submit", "wait", "cancel"):
            return run_submit(client, args) if args.verb == "submit" else run_results(client, args)
        answer: Any = (client.get(parse_job_id(args.id)) if args.verb == "get" else
                       client.list(args.status, args.queue, limit=args.limit, **group_of(args)) if args.verb == "list" else
                       client.workers() if args.verb == "workers" else client.status())
    print(json.dumps(printable(answer), indent=2))
    return NO_LEADER if args.verb == "status" and answer.get("leader") is None else OK


def parser() -> argparse.ArgumentParser:
    """The command line; --addrs and --timeout may stand before or after the verb."""
    common = argparse.ArgumentParser(add_help=False, argument_default=argparse.SUPPRESS)
    common.add_argument("--addrs", metavar="H:P,H:P", help="initial node addresses (RAFTQ_ADDRS, 127.0.0.1:7101)")
    common.add_argument("--timeout", type=float, metavar="S", help="seconds to keep retrying (15), or to wait for jobs")
    top = argparse.ArgumentParser(prog="raftq.py", description="A client of raftq.", parents=[common])
    verbs = top.add_subparsers(dest="verb", required=True, metavar="VERB")
    submit = verbs.add_parser("submit", parents=[common], help="submit [--queue Q] [--wait] -- CMD ARG...")
    submit.add_argument("--queue", default="default")
    submit.add_argument("--group", metavar="NAME", help="the customer, tenant or resource that the job belongs to")
    submit.add_argument("--payload", metavar="TEXT", help="a payload instead of a command")
    submit.add_argument("--wait", action="store_true", help="print the job's output when it finishes")
    submit.add_argument("--id", metavar="ID", help="repeat a submit whose outcome is unknown")
    submit.add_argument("--chdir", metavar="DIR", help="the directory in which the command starts")
    submit.add_argument("--env", metavar="NAME[=VALUE]", action="append", default=[], help="a variable for the command")
    submit.add_argument("--kill-after", type=float, metavar="S", help="seconds to clean up after SIGTERM (5)")
    submit.add_argument("--lease", metavar="DUR|auto", help="how long an attempt may run without contact")
    submit.add_argument("--at-most-once", action="store_true", help="fail the job instead of running it again")
    submit.add_argument("--ok-codes", metavar="LIST", help="exit codes that count as success (0)")
    submit.add_argument("--final-codes", metavar="LIST", help="exit codes that fail the job without a retry")
    submit.add_argument("--stdin", metavar="FILE|-", help="the command's standard input")
    verbs.add_parser("get", parents=[common], help="one job").add_argument("id", metavar="ID")
    verbs.add_parser("why", parents=[common], help="why a job is waiting").add_argument("id", metavar="ID")
    for verb, text in (("wait", "wait for jobs to finish"), ("cancel", "cancel jobs")):
        verbs.add_parser(verb, parents=[common], help=text).add_argument("ids", metavar="ID", nargs="+")
    listing = verbs.add_parser("list", parents=[common], help="jobs in ascending order of id")
    listing.add_argument("--status", choices=("pending", "running") + FINAL + (
        "ready", "scheduled", "waiting", "sleeping", "retrying", "blocked"))
    listing.add_argument("--queue")
    listing.add_argument("--group", metavar="NAME")
    listing.add_argument("--limit", type=int, default=100, metavar="N")
    logs = verbs.add_parser("logs", parents=[common], help="print a job's output")
    logs.add_argument("id", metavar="ID")
    logs.add_argument("-f", "--follow", action="store_true", help="follow the output until the job finishes")
    verbs.add_parser("workers", parents=[common], help="the registry of workers")
    verbs.add_parser("status", parents=[common], help="the cluster as its leader sees it")
    test = verbs.add_parser("selftest", help="check the examples of the specification")
    test.add_argument("--spec", default="wire-spec.md", metavar="PATH")
    return top


def main(argv: Sequence[str]) -> int:
    """The program."""
    at = argv.index("--") if "--" in argv else len(argv)
    top = parser()
    args = top.parse_args(argv[:at])
    args.words = list(argv[at + 1:]) or None
    args.addrs = getattr(args, "addrs", None) or os.environ.get("RAFTQ_ADDRS") or "127.0.0.1:7101"
    args.timeout = getattr(args, "timeout", None)
    if args.words and args.verb != "submit":
        top.error("only submit takes a command")
    if args.verb == "submit" and (args.words is None) == (args.payload is None):
        top.error("submit needs either -- CMD ARG... or --payload TEXT")
    try:
        return run(args)
    except RaftqError as error:
        complain(f"job {error.job_id.hex()}: {error}" if error.job_id else error)
        return exit_code(error)
    except (KeyError, TypeError, OSError, ValueError) as error:
        complain(f"{type(error).__name__}: {error}")
        return USAGE if isinstance(error, ValueError) else FAILURE
    except KeyboardInterrupt:
        return 130


def flushed(code: int) -> int:
    """The exit code once all is written. What Python cannot write at its end would make it 120."""
    try:
        if sys.stdout is not None:  # as it is after `>&-`
            sys.stdout.flush()
        return code
    except OSError as error:
        if code == OK:
            complain(f"cannot write to stdout: {error}")
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return code or FAILURE


if __name__ == "__main__":
    sys.exit(flushed(main(sys.argv[1:])))
