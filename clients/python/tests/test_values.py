"""Arguments and results arrive as they were sent, or are rejected with their name."""

from __future__ import annotations

import enum
import json
import unittest
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, NewType, Optional, TypedDict, Union
from uuid import UUID

from raftq._options import _rate, milliseconds
from raftq._values._codec import Mismatch, UnknownField, convert_at, converter, dumps


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Tree:
    name: str
    children: list[Tree] = field(default_factory=list)


@dataclass
class Oak(Tree):
    age: int = 0


class Point(NamedTuple):
    x: int
    y: float = 0.0


class Row(TypedDict):
    day: date


UserId = NewType("UserId", int)


def round_trip(hint, value):
    encoded = dumps(convert_at("x", converter(hint, "encode"), value))
    return converter(hint, "decode")(json.loads(encoded))


class Values(unittest.TestCase):
    def test_supported_types_survive(self):
        for hint, value in [
            (Any, {"a": [1, 2.5, None, True, "é\ud83c"]}),
            (Tree, Tree("a", [Tree("b")])),
            (Optional[Point], Point(1)),
            (Optional[Point], None),
            (Row, {"day": date(2030, 1, 2)}),
            (dict[UserId, set[Colour]], {7: {Colour.RED}}),
            (dict[UUID, bytes], {UUID(int=5): b"\xff"}),
            (tuple[Decimal, Path], (Decimal("0.10"), Path("a/b"))),
            (tuple[timedelta, ...], (timedelta(seconds=1.5),)),
            (datetime, datetime(2030, 1, 2, 3, tzinfo=timezone.utc)),
            (Union[float, int, Tree], 2**70),
            (Union[float, int, Tree], Tree("a")),
            (Literal["a", Colour.RED], Colour.RED),
        ]:
            with self.subTest(hint=hint):
                self.assertEqual(repr(round_trip(hint, value)), repr(value))

    def test_values_that_would_change_are_rejected_with_their_path(self):
        cycle = []
        cycle.append(cycle)
        for hint, value, message in [
            (int, "1", "x: expected int, got str"),
            (int, True, "expected int, got bool"),
            (float, float("nan"), "cannot represent nan"),
            (list[str], "abc", "expected list, got str"),
            (Tree, Tree("a", [Tree(5)]), "x.children[0].name: expected str"),
            (Tree, Oak("a"), "expected Tree, got Oak"),
            (date, datetime(2030, 1, 2, 3), "invalid date"),
            (Row, {}, "needs the field 'day'"),
            (tuple[int, int], (1, 2, 3), "expected 2 items"),
            (Union[str, UUID], UUID(int=5), "would arrive as str"),
            (Any, {1: 2}, "expected str keys"),
            (Any, {"a": Tree("a")}, "x['a']: Tree is not JSON"),
            (Any, cycle, "contains itself"),
        ]:
            with self.subTest(message), self.assertRaises(Mismatch) as caught:
                round_trip(hint, value)
            self.assertIn(message, str(caught.exception))

    def test_only_results_may_have_unknown_fields(self):
        newer = {"name": "a", "age": 3}
        self.assertEqual(converter(Tree, "decode_known")(newer), Tree("a"))
        self.assertEqual(converter(Union[Tree, Oak], "decode_known")(newer), Oak("a", age=3))
        self.assertRaises(UnknownField, converter(Tree, "decode"), newer)

    def test_durations(self):
        for value in (90, 90.0, "90s", "1.5 min", "1m 30s", timedelta(seconds=90)):
            self.assertEqual(milliseconds("delay", value), 90_000)
        for value in ("90", "soon", "", "1 month", "-1s", -1, True, float("inf"), None):
            with self.assertRaisesRegex(ValueError, "invalid delay"):
                milliseconds("delay", value)

    def test_durations_match_the_shared_table(self):
        table = json.loads((Path(__file__).parents[3] / "tests/durations.json").read_bytes())
        for text, ms in table["accepted_ms"].items():
            with self.subTest(text):
                self.assertEqual(milliseconds("delay", text), ms)
        for text in table["rejected"]:
            with self.subTest(text), self.assertRaisesRegex(ValueError, "invalid delay"):
                milliseconds("delay", text)

    def test_the_period_of_a_rate_may_start_with_a_point(self):
        for text, per_ms in ("10/.5s", 500), ("10/s", 1000), ("10/2 Hours", 7_200_000):
            self.assertEqual(_rate("rate", text), {"count": 10, "per_ms": per_ms})
