"""Extracts a crate's public items, including the hidden ones, from rustdoc's JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from signatures import Formatter, Json, UnknownFormat, tagged

# The format of Rust 1.95. Add a version once test_api.py passes with it.
FORMAT_VERSIONS = (57,)

# Programs cannot name these traits on stable Rust.
UNSTABLE_TRAITS = ("::Freeze", "::UnsafeUnpin", "::StructuralPartialEq", "::TrivialClone")


@dataclass
class Item:
    """A module, type, trait, function or constant.

    A member is a suffix of the item's path: `.field`, `::method`, `::Variant` or `::Variant.0`. The
    empty suffix is the item itself.
    """

    kind: str
    # The first path names the item in signatures.
    paths: list[str] = field(default_factory=list)
    # The paths that `cargo doc` shows.
    supported: list[str] = field(default_factory=list)
    # The signature of each member.
    members: dict[str, str] = field(default_factory=dict)
    hidden_members: list[str] = field(default_factory=list)
    # The members whose fields or variants a program can list completely.
    exhaustive: list[str] = field(default_factory=list)
    non_exhaustive: list[str] = field(default_factory=list)
    # What an item may gain but not lose, such as a trait impl.
    properties: list[str] = field(default_factory=list)


def namespace(kind: str) -> str:
    """A module and a function can have the same path."""
    return "value" if kind in ("function", "constant", "static") else "type"


def by_path(items: Sequence[Item]) -> dict[tuple[str, str], Item]:
    return {(path, namespace(item.kind)): item for item in items for path in item.paths}


def read_items(crate: Json, released: Sequence[Item] = ()) -> list[Item]:
    """Lists the public items. Signatures use the names in `released`, so a move changes none."""
    version = crate.get("format_version")
    if version not in FORMAT_VERSIONS:
        raise UnknownFormat(f"its format version is {version}, not {FORMAT_VERSIONS[-1]}")
    return _Reader(crate).read(by_path(released))


def _is_hidden(node: Json) -> bool:
    return {"other": "#[doc(hidden)]"} in node["attrs"]


class _Reader:
    def __init__(self, crate: Json) -> None:
        self.crate = crate
        self.nodes: dict[int, Json] = {int(key): node for key, node in crate["index"].items()}
        self.items: dict[int, Item] = {}
        self.names: dict[int, str] = {}
        # The ids of the items that still have to be described.
        self.pending: list[int] = []

    def read(self, released: dict[tuple[str, str], Item]) -> list[Item]:
        root = self.crate["root"]
        self._walk([root], self.nodes[root]["name"], is_supported=True)
        for number, item in self.items.items():
            ranked = sorted((path not in item.supported, len(path), path) for path in item.paths)
            item.paths = [path for _, _, path in ranked]
            matches = (released.get((path, namespace(item.kind))) for path in item.paths)
            self.names[number] = next(filter(None, matches), item).paths[0]
        self.pending = list(self.items)
        while self.pending:
            self._describe(self.pending.pop())
        return sorted(self.items.values(), key=lambda item: (item.paths[0], item.kind))

    def _kind(self, number: int) -> str:
        return tagged(self.nodes[number]["inner"])[0] if number in self.nodes else "external"

    def _walk(self, modules: list[int], prefix: str, is_supported: bool) -> None:
        for (name, _), (number, is_hidden) in self._exports(modules[-1:]).items():
            item = self.items.setdefault(number, Item(self._kind(number)))
            path = f"{prefix}::{name}"
            item.paths.append(path)
            if is_supported and not is_hidden:
                item.supported.append(path)
            if item.kind == "module" and number not in modules:
                self._walk([*modules, number], path, is_supported and not is_hidden)

    def _exports(self, modules: list[int]) -> dict[tuple[str, str], tuple[int, bool]]:
        """Maps each name in the last module to its item, and to whether it is hidden."""
        named, globbed = {}, {}
        for node in self._nodes(self.nodes[modules[-1]]["inner"]["module"]["items"]):
            kind, body = tagged(node["inner"])
            if kind == "module" and body["is_stripped"]:
                continue
            export = body if kind == "use" else node
            number = export["id"]
            is_hidden = _is_hidden(node) or _is_hidden(self.nodes.get(number, node))
            if not export.get("is_glob"):
                named[export["name"], namespace(self._kind(number))] = number, is_hidden
            elif self._kind(number) != "module":
                raise UnknownFormat(f"`pub use {body['source']}::*` does not name a local module")
            elif number not in modules:
                for key, (inner, is_inner_hidden) in self._exports([*modules, number]).items():
                    globbed[key] = inner, _is_hidden(node) or is_inner_hidden
        return {**globbed, **named}

    def _nodes(self, numbers: Sequence[int | None]) -> Iterator[Json]:
        return (self.nodes[number] for number in numbers if number is not None)

    def _name_of(self, number: int) -> str:
        if number in self.nodes and self.nodes[number]["crate_id"] == 0:
            if number not in self.items:
                # A program can use a returned value even if no path leads to its type.
                self.names[number] = f"<{self.nodes[number]['name']}>"
                self.items[number] = Item(self._kind(number), [self.names[number]])
                self.pending.append(number)
            return self.names[number]
        # Other crates move their definitions between private modules.
        crate, *modules, name = self.crate["paths"][str(number)]["path"]
        return f"{modules[0] if crate in ('std', 'core', 'alloc') else crate}::{name}"

    def _describe(self, number: int) -> None:
        item = self.items[number]
        if item.kind == "external":
            item.members[""] = self._name_of(number)
            return
        node = self.nodes[number]
        self._add_member(item, "", node, Formatter(self._name_of))
        body = tagged(node["inner"])[1]
        for block in self._nodes(body.get("impls", body.get("implementations", []))):
            self._add_impl(item, block)
        item.properties = sorted(set(item.properties))

    def _add_impl(self, item: Item, node: Json) -> None:
        block = node["inner"]["impl"]
        if block["blanket_impl"] or block["is_negative"]:
            return
        text = Formatter(self._name_of, Formatter(self._name_of).type(block["for"]))
        generics = text.generics(block["generics"])
        if block["trait"] is None:
            for member in self._nodes(block["items"]):
                name = f"::{member['name']}"
                self._add_member(item, name, member, text)
                item.members[name] += f" in impl{generics}" if generics else ""
                if _is_hidden(node):
                    item.hidden_members.append(name)
        elif not (trait := text.path(block["trait"])).endswith(UNSTABLE_TRAITS):
            head = f"impl{generics} {trait} for {text.self_type}"
            item.properties.append(head)
            for member in self._nodes(block["items"]):
                if alias := member["inner"].get("assoc_type"):
                    item.properties.append(f"{head}: {member['name']} = {text.type(alias['type'])}")

    def _add_member(self, item: Item, name: str, node: Json, text: Formatter) -> None:
        kind, body = tagged(node["inner"])
        if _is_hidden(node):
            item.hidden_members.append(name)
        if "non_exhaustive" in node["attrs"]:
            item.non_exhaustive.append(name)
        if kind == "function":
            signature = text.function(body)
            if body["header"]["is_const"]:
                item.properties.append(f"const fn {node['name'] if name else ''}".strip())
        elif kind == "struct_field":
            signature = f"field {text.type(body)}"
        elif kind in ("constant", "assoc_const", "static"):
            signature = f"{kind} {text.type(body['type'])}"
        elif kind == "type_alias":
            signature = f"type{text.generics(body['generics'])} = {text.type(body['type'])}"
        elif kind == "assoc_type":
            signature = f"type{text.generics(body['generics'])}: {text.bounds(body['bounds'])}"
        elif kind in ("struct", "variant"):
            generics = text.generics(body["generics"]) if kind == "struct" else ""
            signature = kind + generics + self._add_fields(item, name, body["kind"], text)
        elif kind == "enum":
            signature = f"enum{text.generics(body['generics'])}"
            self._add_variants(item, body, text)
        elif kind == "trait":
            signature = f"trait{text.generics(body['generics'])}: {text.bounds(body['bounds'])}"
            self._add_trait_items(item, body, text)
        elif kind == "module":
            signature = kind
        else:
            raise UnknownFormat(f"unknown kind of item `{kind}`")
        item.members[name] = signature

    def _add_fields(self, item: Item, owner: str, shape: Json, text: Formatter) -> str:
        """Returns the brackets of a variant. Those of a struct matter only if it is exhaustive."""
        tag, body = tagged(shape)
        if body is None:
            brackets, fields, has_private = ";", [], False
        elif tag == "tuple":
            brackets, fields, has_private = "(..)", body, None in body
        else:
            brackets, fields, has_private = " {..}", body["fields"], body["has_stripped_fields"]
        for node in self._nodes(fields):
            self._add_member(item, f"{owner}.{node['name']}", node, text)
        if not has_private and owner not in item.non_exhaustive:
            item.exhaustive.append(owner)
            if not owner and brackets != " {..}":
                item.properties.append(f"{tag} constructor")
        return brackets if owner else ""

    def _add_variants(self, item: Item, body: Json, text: Formatter) -> None:
        variants = list(self._nodes(body["variants"]))
        if "" not in item.non_exhaustive:
            item.exhaustive.append("")
        for node in variants:
            self._add_member(item, f"::{node['name']}", node, text)
        if item.supported and all(it["inner"]["variant"]["kind"] == "plain" for it in variants):
            value = -1
            for node in variants:
                explicit = node["inner"]["variant"]["discriminant"]
                value = int(explicit["value"]) if explicit else value + 1
                item.properties.append(f"{node['name']} as isize == {value}")

    def _add_trait_items(self, item: Item, body: Json, text: Formatter) -> None:
        if body["is_dyn_compatible"]:
            item.properties.append("dyn compatibility")
        for node in self._nodes(body["items"]):
            name, member = f"::{node['name']}", tagged(node["inner"])[1]
            self._add_member(item, name, node, text)
            if member.get("has_body") or member.get("value"):
                item.properties.append(f"default for {name}")
