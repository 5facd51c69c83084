"""Formats the types and signatures of rustdoc's JSON as text that can be compared."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Json = Any


class UnknownFormat(Exception):
    """rustdoc's output has a version or a construct that this check cannot read."""


def tagged(value: Json) -> tuple[str, Json]:
    """Returns the variant and the contents of a serialized Rust enum."""
    if isinstance(value, str):
        return value, None
    ((tag, body),) = value.items()
    return tag, body


def _angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Formatter:
    """Omits what callers cannot observe, such as argument names and the order of bounds."""

    # Returns the name of the type or trait with this id.
    name_of: Callable[[int], str]
    self_type: str = "Self"

    def type(self, value: Json) -> str:
        tag, body = tagged(value)
        if tag in ("primitive", "generic"):
            return self.self_type if body == "Self" else str(body)
        if tag == "resolved_path":
            return self.path(body)
        if tag == "tuple":
            return f"({', '.join(map(self.type, body))})"
        if tag == "slice":
            return f"[{self.type(body)}]"
        if tag == "array":
            return f"[{self.type(body['type'])}; {body['len']}]"
        if tag == "borrowed_ref":
            lifetime = f"{body['lifetime']} " if body["lifetime"] else ""
            return f"&{lifetime}{'mut ' * body['is_mutable']}{self.type(body['type'])}"
        if tag == "raw_pointer":
            return f"*{'mut' if body['is_mutable'] else 'const'} {self.type(body['type'])}"
        if tag == "impl_trait":
            return f"impl {self.bounds(body)}"
        if tag == "dyn_trait":
            traits = sorted(self.path(each["trait"]) for each in body["traits"])
            return f"dyn {' + '.join(filter(None, [*traits, body['lifetime']]))}"
        if tag == "function_pointer":
            return self.function(body)
        if tag == "qualified_path":
            return f"{self.type(body['self_type'])}::{body['name']}{self._arguments(body['args'])}"
        raise UnknownFormat(f"unknown kind of type `{tag}`")

    def path(self, path: Json) -> str:
        return self.name_of(path["id"]) + self._arguments(path["args"])

    def function(self, body: Json) -> str:
        header, signature = body["header"], body["sig"]
        inputs = ("self: " * (name == "self") + self.type(it) for name, it in signature["inputs"])
        qualifiers = "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
        generics = self.generics(body["generics"]) if "generics" in body else ""
        return f"{qualifiers}fn{generics}{self._call(inputs, signature['output'])}"

    def generics(self, generics: Json) -> str:
        """Formats the parameters and then all bounds, wherever the source declares them."""
        names: list[str] = []
        bounds: set[str] = set()
        for parameter in generics["params"]:
            name, (tag, body) = parameter["name"], tagged(parameter["kind"])
            if tag == "lifetime":
                names.append(name)
                bounds.update(f"{name}: {each}" for each in body["outlives"])
            elif tag == "const":
                names.append(f"const {name}: {self.type(body['type'])}")
            elif not body["is_synthetic"]:
                names.append(f"{name} = {self.type(body['default'])}" if body["default"] else name)
                bounds.update(f"{name}: {self._bound(each)}" for each in body["bounds"])
        for tag, body in map(tagged, generics["where_predicates"]):
            if tag == "bound_predicate":
                name = self.type(body["type"])
                bounds.update(f"{name}: {self._bound(each)}" for each in body["bounds"])
            elif tag == "lifetime_predicate":
                bounds.update(f"{body['lifetime']}: {each}" for each in body["outlives"])
            else:
                raise UnknownFormat(f"unknown kind of predicate `{tag}`")
        return _angled([*names, *sorted(bounds)])

    def bounds(self, bounds: Json) -> str:
        return " + ".join(sorted(map(self._bound, bounds)))

    def _bound(self, bound: Json) -> str:
        tag, body = tagged(bound)
        if tag == "trait_bound":
            return ("?" if body["modifier"] == "maybe" else "") + self.path(body["trait"])
        if tag == "outlives":
            return str(body)
        if tag == "use":
            return f"use<{', '.join(tagged(each)[1] for each in body)}>"
        raise UnknownFormat(f"unknown kind of bound `{tag}`")

    def _call(self, inputs: Iterable[str], output: Json) -> str:
        return f"({', '.join(inputs)})" + (f" -> {self.type(output)}" if output else "")

    def _arguments(self, arguments: Json) -> str:
        if arguments is None:
            return ""
        tag, body = tagged(arguments)
        if tag == "parenthesized":
            return self._call(map(self.type, body["inputs"]), body["output"])
        parts = [self._argument(each) for each in body["args"]]
        for constraint in body["constraints"]:
            tag, term = tagged(constraint["binding"])
            text = f" = {self._argument(term)}" if tag == "equality" else f": {self.bounds(term)}"
            parts.append(constraint["name"] + text)
        return _angled(parts)

    def _argument(self, argument: Json) -> str:
        tag, body = tagged(argument)
        if tag == "type":
            return self.type(body)
        return str(body if tag == "lifetime" else body["expr"])
