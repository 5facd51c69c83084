"""The `worker`, `apply` and `dev` commands. Other commands are those of raftq.py."""

from __future__ import annotations

import argparse
import importlib
import logging
import os
import signal
import sys
from collections.abc import Sequence

from . import _core, _dev
from ._app import App
from ._cluster._addresses import checked_addresses
from ._running._logs import FORMAT
from ._tasks._apply import apply


class _UsageError(Exception):
    pass


def _duration(text: str) -> float | str:
    return float(text) if text.replace(".", "", 1).isdecimal() else text


def _resources(flags: list[str]) -> dict[str, str | list[str]]:
    """Parses the values of --resource. A comma or a first letter marks devices."""
    resources: dict[str, str | list[str]] = {}
    for flag in flags:
        name, has_value, value = (part.strip() for part in flag.partition("="))
        if not has_value:
            raise ValueError(f"invalid --resource {flag}: expected for example gpu=0,1 or mem=8GiB")
        if name in resources:
            raise ValueError(f"--resource {name} is given twice: list all devices in one flag")
        devices = [device.strip() for device in value.removesuffix(",").split(",")]
        resources[name] = devices if "," in value or value[:1].isalpha() else value
    return resources


def _parser() -> argparse.ArgumentParser:
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("app", metavar="MODULE:app", help="the module and the name of its App")
    remote = argparse.ArgumentParser(add_help=False, parents=[common])
    remote.add_argument("--addrs", metavar="H:P,H:P", help="node addresses (default: RAFTQ_ADDRS)")
    top = argparse.ArgumentParser(
        prog="python -m raftq",
        description="Runs the tasks of a raftq.App.",
        epilog="The commands of raftq.py also work: submit, get, wait, cancel, list, logs, "
        "why, workers and status.",
    )
    commands = top.add_subparsers(dest="command", required=True, metavar="COMMAND")

    help_text = "start a node, apply the rules, and run a worker that restarts after changes"
    add = commands.add_parser(
        "dev",
        parents=[common],
        help=help_text,
        epilog="The flags of worker also work. Runs apply --prune, and restarts the worker, even "
        "a crashed one, when a .py file below the current directory changes. The server is "
        "RAFTQ_BINARY, that of the package raftq-server, or raftq on PATH.",
    ).add_argument
    add("--port", type=int, default=7101, metavar="N", help="0 picks a free one (default: 7101)")
    add("--data", metavar="DIR", help="keep the jobs here (default: delete them at exit)")

    add = commands.add_parser("worker", parents=[remote], help="run jobs").add_argument
    add("--slots", type=int, default=8, metavar="N", help="concurrent jobs (default: 8)")
    add("--queue", action="append", help="serve only this queue (repeatable)")
    add("--tag", action="append", default=[], help="a tag that jobs can require (repeatable)")
    add(
        "--resource",
        action="append",
        default=[],
        metavar="NAME=AMOUNT|A,B",
        help="an amount or devices that jobs can need; gpu=0, is one device (repeatable)",
    )
    add("--name", help="a name that no other running worker has (default: random)")
    add(
        "--grace",
        type=_duration,
        default=10,
        metavar="DUR",
        help="time to finish after SIGTERM (default: 10s)",
    )
    levels = ("debug", "info", "warning", "error")
    add("--log-level", type=str.lower, choices=levels, help="the root logger's (default: info)")

    help_text = "install queue rules and crons; needs an admin token"
    add = commands.add_parser("apply", parents=[remote], help=help_text).add_argument
    add("--dry-run", action="store_true", help="only print the changes")
    add("--prune", action="store_true", help="also remove undeclared rules of the tasks' queues")
    return top


def _load(target: str) -> App:
    module_name, _, attribute = target.partition(":")
    if not all(part.isidentifier() for part in module_name.replace("-", "_").split(".")):
        raise _UsageError(f"invalid application {target!r}: expected for example shop.tasks:app")
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise  # The application's own import failed, so its traceback is needed.
        raise _UsageError(
            f"cannot import {module_name}: run this in its directory, or set PYTHONPATH"
        ) from None
    app = getattr(module, attribute or "app", None)
    if not isinstance(app, App):
        found = [f"{module_name}:{n}" for n, v in vars(module).items() if isinstance(v, App)]
        advice = f"use {' or '.join(found)}" if found else "define one with app = raftq.App()"
        raise _UsageError(f"{module_name}:{attribute or 'app'} is not a raftq.App: {advice}")
    app._entry_modules.append(module_name)
    app._load()
    return app


def _run(app: App, args: argparse.Namespace) -> None:
    if args.addrs is not None:
        app._addrs, app._cluster = checked_addresses("--addrs", args.addrs), None
    app._command_arguments = [args.app, *(["--addrs", args.addrs] if args.addrs else [])]
    if args.command == "apply":
        changes = 0
        for change in apply(app, args.dry_run, args.prune):
            print(f"dry run: {change}" if args.dry_run else change, flush=True)
            changes += 1
        if not changes:
            print("Queue rules and crons are up to date.")
        return
    logging.basicConfig(level=logging.INFO, format=FORMAT)
    if args.log_level:
        logging.getLogger().setLevel(args.log_level.upper())
    app.work(
        slots=args.slots,
        queues=args.queue,
        tags=args.tag,
        name=args.name,
        grace=args.grace,
        resources=_resources(args.resource),
    )


def _start_dev(words: list[str]) -> int:
    args, worker_flags = _parser().parse_known_args(words)
    if _parser().parse_args(["worker", args.app, *worker_flags]).addrs:
        _parser().error("dev starts its own node: use --port instead of --addrs")
    node_flags = ["--port", str(args.port), *(["--data", args.data] if args.data else [])]
    try:
        _dev.start(node_flags, args.app, worker_flags)
    except (ValueError, OSError) as error:
        print(f"raftq: {error}", file=sys.stderr)
        return _core.FAILURE


def _reset_inherited_signals() -> None:
    """A launcher's signal settings survive `exec`. If SIGCHLD is ignored, `subprocess` reports
    exit code 0 for every command. If SIGTERM is blocked, the worker cannot stop gracefully."""
    if sys.platform != "win32":
        if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())


def main(argv: Sequence[str]) -> int:
    words = list(argv)
    if words[:1] == ["--addrs"] and words[2:3] in (["worker"], ["apply"]):
        words = words[2:] + words[:2]
    if words[:1] == ["dev"]:
        return _start_dev(words)
    if words and words[0] not in ("worker", "apply", "-h", "--help"):
        return _core.main(argv)
    args = _parser().parse_args(words)
    _reset_inherited_signals()
    if args.addrs:  # Task processes, and clients that the application creates, also use it.
        os.environ["RAFTQ_ADDRS"] = args.addrs
    try:
        app = _load(args.app)
    except _UsageError as error:
        print(f"raftq: {error}", file=sys.stderr)
        return _core.USAGE
    try:
        _run(app, args)
    except (ValueError, TypeError) as error:
        print(f"raftq: {error}", file=sys.stderr)
        return _core.USAGE
    except _core.RaftqError as error:
        print(f"raftq: {error}", file=sys.stderr)
        return _core.exit_code(error)
    return _core.OK
