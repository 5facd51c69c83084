"""Compares a crate's public items with a release, by the rules in docs/contributing.md."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence

from surface import Item, by_path, namespace

NEW_PATH = "new public path outside the supported API: make it pub(crate)"


def violations(
    released: Sequence[Item],
    current: Sequence[Item],
    extensible: Collection[str] = (),
    restored: Collection[str] = (),
) -> list[str]:
    """Returns one message per violation. exceptions.txt explains the last two arguments."""
    old_paths, new_paths = by_path(released), by_path(current)
    found = set()
    for old in released:
        matches = {path: new_paths.get((path, namespace(old.kind))) for path in old.paths}
        first = next(filter(None, matches.values()), None)
        for path, new in matches.items():
            if new is None:
                if _is_nameable(path):
                    found.add(f"{path}: lost path: add an alias to src/compat/mod.rs")
                continue
            if path in old.supported and path not in new.supported:
                found.add(f"{path}: no longer in the documentation")
            if new is not first and old.kind in ("struct", "enum", "trait"):
                found.add(f"{path}: no longer the same type as {old.paths[0]}")
            may_grow = not old.supported and any(each in extensible for each in old.paths)
            may_grow |= not _is_nameable(path)
            changes = [*_losses(old, new, may_grow), *_additions(old, new, may_grow)]
            found.update(old.paths[0] + change for change in changes)
    for key, new in new_paths.items():
        path = key[0]
        if key not in old_paths and path not in restored and _is_nameable(path):
            if path not in new.supported:
                found.add(f"{path}: {NEW_PATH}")
            elif not any((each, key[1]) in old_paths for each in new.paths):
                found.update(f"{path}{name}: {NEW_PATH}" for name in new.hidden_members)
    return sorted(found - {f"{path}: {NEW_PATH}" for path in restored})


def _is_nameable(path: str) -> bool:
    return not path.startswith("<")


def _is_longer_array(old: str, new: str) -> bool:
    """A constant that lists every variant grows with its type."""
    pattern = re.compile(r"((?:constant|assoc_const) \[.*); (\d+)\]")
    before, after = pattern.fullmatch(old), pattern.fullmatch(new)
    return bool(before and after and before[1] == after[1] and int(before[2]) < int(after[2]))


def _losses(old: Item, new: Item, may_grow: bool) -> Iterator[str]:
    for name, signature in old.members.items():
        if name not in new.members:
            yield f"{name}: lost member"
        elif new.members[name] != signature:
            if not (may_grow and _is_longer_array(signature, new.members[name])):
                yield f"{name}: changed from `{signature}` to `{new.members[name]}`"
        elif old.supported and name in new.hidden_members and name not in old.hidden_members:
            yield f"{name}: no longer in the documentation"
    # A private field breaks even the literals that end with `..Default::default()`.
    has_default = any(" default::Default for " in each for each in old.properties)
    for name in old.exhaustive:
        if name in new.non_exhaustive:
            yield f"{name}: newly non_exhaustive, which breaks literals and matches"
        elif name in new.members and name not in new.exhaustive and (has_default or not may_grow):
            yield f"{name}: new private field, which breaks literals"
    for lost in set(old.properties) - set(new.properties):
        # Almost any private field of a server type affects its unwind safety.
        if old.supported or "UnwindSafe for " not in lost:
            yield f": lost `{lost}`"


def _additions(old: Item, new: Item, may_grow: bool) -> Iterator[str]:
    for name, signature in new.members.items():
        owner = name.rpartition(".")[0]
        if name in old.members or owner not in old.members:
            continue
        is_data = signature.startswith(("field", "variant"))
        if is_data and (may_grow or owner in old.non_exhaustive):
            continue
        if is_data and owner in old.exhaustive:
            yield f"{name}: added to an exhaustive type, which breaks literals and matches"
        elif new.kind == "trait" and f"default for {name}" not in new.properties:
            yield f"{name}: new required item, which breaks implementations"
        elif _is_nameable(new.paths[0]) and (not new.supported or name in new.hidden_members):
            yield f"{name}: {NEW_PATH}"
