"""Installs an application's queue rules and crons in the cluster, and checks that for a worker."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Container, Iterator, Mapping
from typing import NamedTuple

from .._core import (
    FAILED_PRECONDITION,
    HEARTBEAT_SECONDS,
    LEASE_SECONDS,
    Client,
    Map,
    RaftqError,
    checked_options,
    log,
)
from .._core._base import _DECLARE, _DECLARE_LEVEL
from .._meta import DIRECTORY, ORIGIN, is_checked, owner_of
from .._options import BACKOFF_MAX_MS, BACKOFF_MS, PRIORITY
from ._registry import Cron, Registry

RULES = ("limit", "rate", "limit_per_group", "rate_per_group", "ordered")

# The server omits these values from a cron's options.
_DEFAULTS = {
    "priority": PRIORITY,
    "retries": 0,
    "backoff_ms": BACKOFF_MS,
    "backoff_max_ms": BACKOFF_MAX_MS,
    "tags": [],
}


class _Change(NamedTuple):
    description: str
    make: Callable[[], object]


def apply(app: Registry, dry_run: bool, prune: bool) -> Iterator[str]:
    """Makes one change at a time, and yields its description. It is safe to repeat."""
    if app._memory:
        raise RuntimeError("apply changes a real cluster, so it cannot run inside app.testing()")
    app._load()
    client = app.client
    changes = [*_rule_changes(client, app._rules, prune), *_cron_changes(client, app)]
    changes += _cron_removals(client, app, prune)
    for change in changes:
        if not dry_run:
            with _explained(f"cannot apply `{change.description}`"):
                change.make()
        yield change.description
    if not dry_run:
        _record(client, _declarations(app))


def _declarations(app: Registry) -> dict[str, Map]:
    """Returns the `declared` map of DECLARE for each queue that has a rule or a cron."""
    queues = {queue: dict(rules) for queue, rules in app._rules.items() if any(rules.values())}
    # A default name can differ between `apply` and a worker.
    source = _source(app) if app._identity.name else None
    for name, cron in app._crons.items():
        schedule = {"spec": cron.spec, "tz": cron.tz, "missed": cron.missed}
        declared = {"name": name, "source": source, **schedule}
        queues.setdefault(cron.job["queue"], {}).setdefault("crons", []).append(declared)
    return queues


def check_applied(app: Registry, client: Client, queues: Container[str]) -> None:
    """Raises RaftqError if a declaration for these queues is not in the cluster and was never
    applied. Any other difference is the decision of an operator, or of another release."""
    unapplied, changed = [], []
    for queue, declared in _declarations(app).items():
        if queue not in queues:
            continue
        body = {"queue": queue, "mode": "check", "declared": declared}
        report = client.call(_DECLARE, body, LEASE_SECONDS, HEARTBEAT_SECONDS)
        unapplied += report["unapplied"]
        changed += report["changed"]
    if unapplied:
        listed = "".join(f"\n  {text}" for text in unapplied)
        raise RaftqError(
            f"the worker cannot start, because these declarations were never applied:{listed}\n"
            f"To apply them, run `{app._apply_command()}` with an admin's token; --dry-run shows "
            "the changes",
            FAILED_PRECONDITION,
            "FAILED_PRECONDITION",
        )
    if changed:
        log.warning(
            "the cluster's values hold for these declarations, which an operator or another "
            "release has changed since `apply`: %s",
            "; ".join(changed),
        )


def _record(client: Client, queues: Mapping[str, Map]) -> None:
    """Lets this release's workers start even after an operator or a later release has changed
    what it declares."""
    if queues and client.status()["level"] < _DECLARE_LEVEL:
        log.warning(
            "the declarations are installed but not recorded, because the cluster is below level "
            "%d: run `apply` again after its upgrade",
            _DECLARE_LEVEL,
        )
        return
    for queue, declared in queues.items():
        with _explained(f"cannot record the declarations of queue {queue}, which are installed"):
            client.call(_DECLARE, {"queue": queue, "mode": "record", "declared": declared})


@contextlib.contextmanager
def _explained(what: str) -> Iterator[None]:
    try:
        yield
    except RaftqError as error:
        error.args = (f"{what}: {error.args[0]}",)
        raise


def _rule_changes(client: Client, rules: dict[str, Map], prune: bool) -> Iterator[_Change]:
    queues = {queue["name"]: queue for queue in client.queues()}
    for name, declared in sorted(rules.items()):
        installed = _installed_rules(client, name, queues.get(name, {}))
        for rule in ("limit", "rate", "limit_per_group", "rate_per_group"):
            old, new = _rule(installed, rule), _rule(declared, rule)
            if old != new and (rule in declared or prune):
                yield _Change(
                    f"queue {name}: {rule} {_describe(*old)} -> {_describe(*new)}",
                    functools.partial(_set_rule, client, name, rule, *new),
                )


def _rule(rules: Map, rule: str) -> tuple[int | Map | None, bool]:
    """Returns a rule's value, and whether it is ordered."""
    return rules.get(rule), rule == "limit_per_group" and bool(rules.get("ordered"))


def _describe(value: int | Map | None, is_ordered: bool) -> str:
    if isinstance(value, dict):
        return f"{value['count']}/{value['per_ms'] / 1000:g}s"
    return f"{value} (ordered)" if is_ordered else str(value or "none")


def _installed_rules(client: Client, name: str, queue: Map) -> Map:
    groups = client.groups(name, limit=0)["rules"]
    return {
        "limit": queue.get("limit"),
        "rate": queue.get("rate"),
        "limit_per_group": groups.get("limit"),
        "rate_per_group": groups.get("rate"),
        "ordered": groups.get("ordered"),
    }


def _set_rule(client: Client, queue: str, rule: str, value: object, is_ordered: bool) -> None:
    if rule.endswith("_per_group"):
        name = "ordered_limit" if is_ordered else rule.removesuffix("_per_group")
        client.change_group_rules(queue, {name: value})
    else:
        client.change_queue(queue, {rule: value})


def _source(app: Registry) -> str:
    return f"python.{app.name}"[:64]


def _cron_changes(client: Client, app: Registry) -> Iterator[_Change]:
    source = _source(app)
    installed = {cron["name"]: cron for cron in client.crons()}
    for name, cron in app._crons.items():
        old = installed.get(name)
        if old and old.get("source") != source:
            raise ValueError(
                f"the cron {name} belongs to {old.get('source') or 'no application'}, not to "
                f"{source}: rename it with name=, or run `raftq cron remove {name}`"
            )
        if old:
            old = client.cron(name)
            if _is_installed(cron, old):
                continue
            if app._identity.is_foreign(label := _label(old)):
                raise ValueError(
                    f"the cron {name} belongs to another application ({label}): rename it with "
                    f"name=, or run `raftq cron remove {name}`"
                )
        job: Map = {**cron.job, "tz": cron.tz, "missed": cron.missed, "replace": bool(old)}
        yield _Change(
            f"cron {name}: {'replace' if old else 'add'} {cron.spec} ({cron.tz})",
            functools.partial(client.add_cron, name, cron.spec, source=source, **job),
        )


def _cron_removals(client: Client, app: Registry, prune: bool) -> Iterator[_Change]:
    for old in client.crons():
        if old.get("source") == _source(app) and (name := old["name"]) not in app._crons:
            # A default name is no proof of ownership: many applications are called `tasks`.
            if app._identity.is_foreign(label := _label(client.cron(name))):
                continue
            if label.startswith(DIRECTORY) and label != app._identity.label and not prune:
                log.warning(
                    "keeping the cron %s, which an application without a name installed from "
                    "another directory: remove it with --prune, and set App(name=...)",
                    name,
                )
                continue
            remove = functools.partial(client.change_cron, name, "remove")
            yield _Change(f"cron {name}: remove {old['spec']} ({old['tz']})", remove)


def _label(installed: Map) -> str:
    return owner_of((installed.get("options") or {}).get("meta") or {})[0]


def _is_installed(cron: Cron, installed: Map) -> bool:
    job = {**installed.get("options", {}), **installed["body"], "queue": installed["queue"]}
    policies = (cron.missed,) if cron.missed else ("once", "skip")  # The cluster keeps `skip`.
    if (installed["spec"], installed["tz"]) != cron[:2] or installed["missed"] not in policies:
        return False
    options = dict(cron.job)
    declared = {name: options.pop(name) for name in ("payload", "queue")} | checked_options(options)
    return _normalized(job) == _normalized(declared)


def _normalized(job: Map) -> Map:
    meta = dict(job.get("meta", {}))
    if is_checked(meta):  # The crons of release 0.2.0 lack this, and need no replacement.
        del meta[ORIGIN]
    return {**_DEFAULTS, **job, "tags": sorted(set(job.get("tags", ()))), "meta": meta}
