"""Prints the public names, members and signatures of the importable `raftq` as JSON.

It imports the code, so a name is found wherever a private module defines it. The source adds what
an import cannot show: instance attributes and the definitions of type aliases.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import json
import sys
import typing
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

Json = Any

# Methods that Python or `dataclass` supplies, or that the signature of the class already covers.
IGNORED_METHODS = (
    "__init__",
    "__new__",
    "__repr__",
    "__setattr__",
    "__delattr__",
    "__replace__",
    "__subclasshook__",
    "__annotate_func__",
)

OLD_SPELLINGS = {"Dict": "dict", "List": "list", "Set": "set", "Tuple": "tuple", "Type": "type"}

# The overloads of each function, by module and qualified name.
overloads: dict[tuple[str, str], list[Any]] = {}


def record_overload(function: Any) -> Any:
    """Replaces `typing.overload`, which keeps its functions only from Python 3.11 on."""
    plain = inspect.unwrap(getattr(function, "__func__", function))
    overloads.setdefault((plain.__module__, plain.__qualname__), []).append(plain)
    return function


def is_own(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] == "raftq"


class Surface:
    """Maps each path to a description. A class without a public name has the path `<Name>`."""

    def __init__(self, root: ModuleType) -> None:
        file = Path(inspect.getfile(root))
        self.top = file.parent.parent if hasattr(root, "__path__") else file.parent
        files = sorted(file.parent.rglob("*.py")) if hasattr(root, "__path__") else [file]
        self.trees = {path: ast.parse(path.read_bytes()) for path in files}
        self.items: dict[str, Json] = {}
        self.classes: dict[str, dict[Path, ast.ClassDef]] = {}
        self.aliases: dict[str, ast.expr] = {}
        self.foreign_names: set[str] = set()
        self.exported: dict[type, str] = {}
        self.pending: list[type] = []
        for path, tree in self.trees.items():
            self._index(path, tree)

    def _index(self, file: Path, tree: ast.Module) -> None:
        for node in ast.walk(tree):
            if isinstance(node, ast.ClassDef):
                self.classes.setdefault(node.name, {})[file] = node
            elif isinstance(node, (ast.Import, ast.ImportFrom)) and not getattr(node, "level", 0):
                self.foreign_names.update(_imported(node))
        for node in tree.body:
            if isinstance(node, ast.Assign) and isinstance(node.value, ast.Subscript):
                self.aliases[ast.unparse(node.targets[0])] = node.value

    def read(self) -> dict[str, Json]:
        names = [entry for file in self.trees for entry in self._public_names(file)]
        for path, value, _ in names:
            if inspect.isclass(value):
                self.exported.setdefault(value, path)
        for path, value, flags in names:
            self._add(path, value)
            self.items[path].update(flags)
        while self.pending:
            hidden = self.pending.pop()
            if f"<{hidden.__name__}>" not in self.items:
                self._add_members(f"<{hidden.__name__}>", hidden, {"kind": "class"})
        return self.items

    def _public_names(self, file: Path) -> Iterator[tuple[str, object, Json]]:
        """Yields each name's path, value and flags.

        `import *` includes a `starred` name. An `incidental` name is reachable, but no promise: it
        is missing from `__all__`, or a module that is no package has imported it for its own use.
        """
        parts = [it for it in file.relative_to(self.top).with_suffix("").parts if it != "__init__"]
        if any(part.startswith("_") for part in parts):
            return
        module = importlib.import_module(".".join(parts))
        listed = getattr(module, "__all__", None)
        imports = (it for it in ast.walk(self.trees[file]) if isinstance(it, ast.ImportFrom))
        borrowed = {name for node in imports for name in _imported(node)}
        if file.name == "__init__.py" or listed is not None:
            borrowed.clear()
        for name in sorted({*dir(module), *(listed or ())}):
            value = getattr(module, name)
            is_foreign = name in self.foreign_names and not is_own(value)
            is_private = name.startswith("_") or inspect.ismodule(value)
            if name in (listed or ()) or not (is_private or is_foreign):
                is_starred = listed is None or name in listed
                flags = {"starred": is_starred, "incidental": name in borrowed or not is_starred}
                yield f"{module.__name__}.{name}", value, flags

    def _add(self, path: str, value: Any) -> None:
        if inspect.isclass(value) and is_own(value):
            item: Json = {"kind": "class", "fields": getattr(value, "_fields", None)}
            item["bases"] = [
                self.exported.get(base, base.__name__)
                for base in value.__mro__[1:]
                if base in self.exported or not is_own(base)
            ]
            self._add_members(path, value, item)
            constructor = value.__new__ if item["fields"] else value.__init__
            if inspect.isfunction(constructor):
                self.items[f"{path}.__init__"] = self._function(constructor, is_bound=True)
        elif inspect.isfunction(inspect.unwrap(value)):
            self.items[path] = self._function(value, is_bound=False)
        elif is_own(type(value)):
            self._add_members(path, type(value), {"kind": "value"})
        else:
            self.items[path] = {"kind": "value"}
            # Such a constant can list the keywords that a function accepts as `**options`.
            if isinstance(value, (tuple, list, set, frozenset, dict)):
                self.items[path]["words"] = sorted(it for it in value if isinstance(it, str))

    def _add_members(self, path: str, cls: type, item: Json) -> None:
        self.items[path] = item
        is_frozen = issubclass(cls, tuple) or getattr(
            getattr(cls, "__dataclass_params__", None), "frozen", False
        )
        for base in filter(is_own, reversed(cls.__mro__)):
            members: dict[str, Json] = {
                name: {"kind": "value", "writable": not is_frozen, "type": hint}
                for name, hint in self._attributes(base).items()
                if not name.startswith("_")
            }
            for name, value in vars(base).items():
                is_special = name.startswith("__") and inspect.isfunction(value)
                if (is_special and name not in IGNORED_METHODS) or not name.startswith("_"):
                    members[name] = self._member(value) or members.get(name, {"kind": "value"})
            self.items.update({f"{path}.{name}": it for name, it in members.items()})

    def _attributes(self, cls: type) -> dict[str, Json]:
        """Returns the attributes that a class declares or assigns to `self`, with their types."""
        found: dict[str, Json] = {}
        file = Path(inspect.getfile(cls))
        candidates = self.classes.get(cls.__name__, {})
        # An exception can claim to belong to another module.
        for definition in [candidates[file]] if file in candidates else candidates.values():
            for node in ast.walk(definition):
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                    if ast.unparse(node.value) == "self":
                        found.setdefault(node.attr, None)
                elif isinstance(node, ast.AnnAssign):
                    owner, _, name = ast.unparse(node.target).rpartition(".")
                    if owner == "self" or node in definition.body:
                        found[name] = self._type(node.annotation)
        return found

    def _member(self, value: Any) -> Json:
        getter = getattr(value, "fget", None) or getattr(value, "func", None)
        if inspect.isfunction(getter):
            is_writable = getattr(value, "fset", True) is not None
            return {"kind": "value", "writable": is_writable, "type": self._result(getter)}
        function = getattr(value, "__func__", value)
        if not inspect.isfunction(function):
            return None
        item = self._function(function, is_bound=not isinstance(value, staticmethod))
        return {**item, "static": function is not value}

    def _function(self, function: Any, is_bound: bool) -> Json:
        variants = overloads.get((function.__module__, function.__qualname__), [])
        signatures = [
            {"parameters": self._parameters(it)[is_bound:], "result": self._result(it)}
            for it in (function, *variants)
        ]
        kind = "async function" if inspect.iscoroutinefunction(function) else "function"
        return {"kind": kind, "signature": signatures[0], "overloads": signatures[1:]}

    def _parameters(self, function: Any) -> list[Json]:
        found: list[Json] = []
        for it in inspect.signature(function).parameters.values():
            hint = self._hint(it.annotation)
            if it.kind == it.VAR_KEYWORD and hint and hint[0][0] == "Unpack":
                found += self._keywords(inspect.unwrap(function).__globals__[hint[0][1][0][0]])
                continue
            text = repr(it.default)
            default = type(it.default).__name__ if text.startswith("<") else text
            default_text = None if it.default is it.empty else default
            found.append(_parameter(it.name, it.kind.name, default_text, hint))
        return found

    def _keywords(self, options: Any) -> Iterator[Json]:
        """Lists the keys of a `TypedDict` as parameters."""
        for name, hint in options.__annotations__.items():
            default = None if name in options.__required_keys__ else "omitted"
            yield _parameter(name, "KEYWORD_ONLY", default, self._hint(hint))

    def _result(self, function: Any) -> Json:
        """Also notes the private classes that a program can obtain from the function."""
        annotation = inspect.signature(function).return_annotation
        names = inspect.unwrap(function).__globals__
        node = _parse(annotation)
        for name in (it.id for it in ast.walk(node or ast.Pass()) if isinstance(it, ast.Name)):
            value = names.get(name)
            if inspect.isclass(value) and is_own(value) and value not in self.exported:
                self.pending.append(value)
        return self._hint(annotation)

    def _hint(self, annotation: object) -> Json:
        node = _parse(annotation)
        return node and self._type(node)

    def _type(self, node: ast.expr, expanding: tuple[str, ...] = ()) -> list[Json]:
        """Returns the members of a union. Each is a list of a name and its arguments."""
        if isinstance(node, ast.BinOp):
            return self._type(node.left, expanding) + self._type(node.right, expanding)
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            return self._type(ast.parse(node.value, mode="eval").body, expanding)
        if isinstance(node, ast.List):
            return [["[]", *(self._type(it, expanding) for it in node.elts)]]
        head = node.value if isinstance(node, ast.Subscript) else node
        name = ast.unparse(head).removeprefix("typing.")
        if not isinstance(node, ast.Subscript):
            if name in self.aliases and name not in expanding:
                return self._type(self.aliases[name], (*expanding, name))
            return [[OLD_SPELLINGS.get(name, name)]]
        nodes = node.slice.elts if isinstance(node.slice, ast.Tuple) else [node.slice]
        if name == "Literal":
            return [[ast.unparse(it)] for it in nodes]
        arguments = [self._type(it, expanding) for it in nodes]
        if name in ("Union", "Optional"):
            return sum(arguments, [["None"]] if name == "Optional" else [])
        return [[OLD_SPELLINGS.get(name, name), *arguments]]


def _imported(node: ast.Import | ast.ImportFrom) -> set[str]:
    return {(it.asname or it.name).partition(".")[0] for it in node.names}


def _parameter(name: str, kind: str, default: str | None, hint: Json) -> Json:
    return {"name": name, "kind": kind, "default": default, "type": hint}


def _parse(annotation: object) -> ast.expr | None:
    if annotation is inspect.Signature.empty:
        return None
    text = getattr(annotation, "__forward_arg__", annotation)
    text = text if isinstance(text, str) else inspect.formatannotation(text)
    return ast.parse(text, mode="eval").body


def main() -> None:
    sys.path[0] = sys.argv[1]
    vars(typing)["overload"] = record_overload
    root = importlib.import_module("raftq")
    if Path(sys.argv[1], "raftq/django").is_dir():
        importlib.import_module("django.conf").settings.configure()
    json.dump(Surface(root).read(), sys.stdout)


if __name__ == "__main__":
    main()
