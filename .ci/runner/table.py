"""Reads the table of checks, .ci/checks.toml. That file describes the fields."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable
from pathlib import Path

import tomllib

TIERS = ("setup", "quick", "gate", "long")
LOADS = ("heavy", "light", "build", "idle")


class UsageError(Exception):
    """The runner cannot start, for example because the table lacks a requested part."""


@dataclasses.dataclass(frozen=True)
class Tool:
    name: str
    test: str = ""
    debian: str = ""
    install: str = ""
    tools: Iterable[str] = ()


@dataclasses.dataclass(frozen=True)
class Part:
    name: str
    tier: str
    minutes: float
    run: str
    tools: Iterable[str] = ()
    after: Iterable[str] = ()
    load: str = "heavy"
    totals: str = ""


@dataclasses.dataclass(frozen=True)
class Table:
    tools: dict[str, Tool]
    parts: dict[str, Part]

    def select(self, tier: str, names: Iterable[str] = ()) -> list[Part]:
        """Returns the named parts of a tier, or all of them, in the order of the table."""
        known = [name for name, part in self.parts.items() if part.tier == tier]
        for name in names:
            if name in self.parts and name not in known:
                other = self.parts[name].tier
                raise UsageError(f"part `{name}` is in the tier `{other}`, not in `{tier}`")
            if name not in known:
                raise UsageError(f"unknown part `{name}`: expected one of {', '.join(known)}")
        return [self.parts[name] for name in known if not names or name in names]

    def with_setup(self, parts: list[Part]) -> list[Part]:
        """Inserts each setup part before the first part that needs it."""
        ordered: dict[str, Part] = {}
        for part in parts:
            ordered.update({name: self.parts[name] for name in [*part.after, part.name]})
        return list(ordered.values())

    def tools_of(self, part: Part) -> list[Tool]:
        """Returns the tools of a part, each after the tools that install it."""
        names = [name for tool in part.tools for name in [*self.tools[tool].tools, tool]]
        return [self.tools[name] for name in dict.fromkeys(names)]


def load(path: Path) -> Table:
    try:
        data = tomllib.loads(path.read_text())
        table = Table(
            {name: Tool(name, **fields) for name, fields in data["tools"].items()},
            {name: Part(name, **fields) for name, fields in data["parts"].items()},
        )
    except (tomllib.TOMLDecodeError, KeyError, TypeError) as error:
        raise UsageError(f"{path} is invalid: {error}") from error
    for part in table.parts.values():
        if fault := _fault(table, part):
            raise UsageError(f"{path} is invalid: part `{part.name}` {fault}")
    return table


def _fault(table: Table, part: Part) -> str:
    if part.tier not in TIERS or part.load not in LOADS:
        return f"needs a tier among {TIERS} and a load among {LOADS}"
    if unknown := set(part.tools) - set(table.tools):
        return f"has unknown tools: {', '.join(sorted(unknown))}"
    setup = {name for name, it in table.parts.items() if it.tier == "setup"}
    if not set(part.after) <= setup or (part.tier == "setup" and part.after):
        return "may run only after setup parts, and only if it is not one itself"
    try:
        re.compile(part.totals)
    except re.error as error:
        return f"has invalid `totals`: {error}"
    return ""
