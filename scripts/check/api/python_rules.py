"""Compares two outputs of python_surface.py: a program for the first must work with the second."""

from __future__ import annotations

from collections.abc import Iterator

from python_surface import Json

POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
NAMED = ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")
NO_PARAMETERS: Json = {"parameters": [], "result": None}

# The types that accept the key, apart from itself.
SUPERTYPES = {
    "bool": ("int", "float"),
    "int": ("float",),
    "list": ("Sequence", "Collection", "Iterable"),
    "Sequence": ("Collection", "Iterable"),
    "Iterator": ("Iterable",),
    "dict": ("Mapping",),
}


def violations(released: dict[str, Json], current: dict[str, Json]) -> list[str]:
    found = []
    for path, old in released.items():
        owner, constructor = path.rpartition(".")[0], f"{path}.__init__"
        if old.get("incidental") or released.get(owner, {}).get("incidental"):
            continue
        if path in current:
            found += [f"{path}: {change}" for change in _changes(old, current[path])]
        elif owner in current or owner not in released:
            found.append(f"{path}: removed")
        if constructor in current and constructor not in released:
            changes = _signature_changes(NO_PARAMETERS, current[constructor]["signature"])
            found += [f"{constructor}: {change}" for change in changes]
    return sorted(set(found))


def _changes(old: Json, new: Json) -> Iterator[str]:
    if old["kind"] != new["kind"]:
        yield f"changed from {old['kind']} to {new['kind']}"
        return
    for key, message in (
        ("starred", "missing from __all__"),
        ("writable", "no longer writable"),
        ("static", "needs an instance"),
    ):
        if old.get(key) and not new.get(key, True):
            yield message
    for key, noun in (("bases", "base class"), ("words", "item")):
        yield from (
            f"lost the {noun} {it}" for it in old.get(key, ()) if it not in new.get(key, ())
        )
    if old.get("fields") and old["fields"] != new["fields"]:
        yield "changed its fields, which breaks unpacking"
    if not _accepts(old.get("type"), new.get("type")):
        yield f"type widened from {_text(old['type'])} to {_text(new['type'])}"
    if "signature" in old:
        yield from _signature_changes(old["signature"], new["signature"])
        # A type checker sees the overloads if there are any, and the implementation otherwise.
        for variant in old["overloads"] or [old["signature"]]:
            candidates = new["overloads"] or [new["signature"]]
            yield from min((list(_signature_changes(variant, it)) for it in candidates), key=len)


def _signature_changes(old: Json, new: Json) -> Iterator[str]:
    unmatched = list(new["parameters"])
    for position, before in enumerate(old["parameters"]):
        name, after = before["name"], _counterpart(before, position, new["parameters"])
        if after is None:
            yield f"parameter {name} was removed"
            continue
        unmatched = [it for it in unmatched if it is not after]
        if before["kind"] in POSITIONAL and after["kind"] not in POSITIONAL:
            yield f"parameter {name} is now keyword-only"
        elif before["kind"] in POSITIONAL and new["parameters"].index(after) != position:
            yield f"parameter {name} has moved"
        if before["kind"] in NAMED and after["kind"] not in NAMED:
            yield f"parameter {name} is now positional-only"
        if before["default"] is not None and after["default"] is None:
            yield f"parameter {name} is now required"
        elif before["default"] not in (None, after["default"]):
            yield f"default of {name} changed from {before['default']} to {after['default']}"
        if not _accepts(after["type"], before["type"], is_parameter=True):
            yield f"type of {name} narrowed from {_text(before['type'])} to {_text(after['type'])}"
    has_varargs = any(it["kind"] == "VAR_POSITIONAL" for it in old["parameters"])
    for it in unmatched:
        if it["default"] is None and not it["kind"].startswith("VAR_"):
            yield f"new required parameter {it['name']}"
        elif has_varargs and it["kind"] in POSITIONAL:
            yield f"new parameter {it['name']} takes a value from *args"
    if not _accepts(old["result"], new["result"]):
        yield f"result widened from {_text(old['result'])} to {_text(new['result'])}"


def _counterpart(old: Json, position: int, parameters: list[Json]) -> Json:
    """`**options` does not replace a named parameter, because the function may reject the name."""
    if old["kind"] in NAMED:
        matches = [it for it in parameters if it["name"] == old["name"]]
    elif old["kind"] == "POSITIONAL_ONLY":
        matches = [it for it in parameters[position : position + 1] if it["kind"] in POSITIONAL]
    else:
        matches = [it for it in parameters if it["kind"] == old["kind"]]
    return matches[0] if matches else None


def _accepts(target: Json, source: Json, is_parameter: bool = False) -> bool:
    """Returns whether every member of the union `source` is a subtype of a member of `target`."""
    if not target or not source or ["Any"] in target or ["object"] in target:
        return True
    # A result may become `Any`, but a parameter that accepted anything may not get a type.
    if source == [["Any"]] and not is_parameter:
        return True
    return all(any(_is_subtype(it, other, is_parameter) for other in target) for it in source)


def _is_subtype(source: Json, target: Json, is_parameter: bool) -> bool:
    (name, *arguments), (target_name, *target_arguments) = source, target
    if target_name not in (name, *SUPERTYPES.get(name, ())):
        return str(name).startswith("'") and target_name == "str"
    if len(arguments) != len(target_arguments):
        return not target_arguments and name != "[]"
    # The parameters of a `Callable` are contravariant.
    pairs = zip(arguments, target_arguments) if name == "[]" else zip(target_arguments, arguments)
    return all(_accepts(*pair, is_parameter != (name == "[]")) for pair in pairs)


def _text(union: Json) -> str:
    return " | ".join(
        name.strip("[]") + (f"[{', '.join(map(_text, rest))}]" if rest or name == "[]" else "")
        for name, *rest in union
    )
