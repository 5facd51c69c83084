"""An equal value arrives, or the submit fails."""

import dataclasses
import enum
import functools
import os
import sys
import threading
import unittest
import warnings
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, Literal, Optional, Union
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import raftq
from support import require

require("pydantic", "hypothesis")

import pydantic  # noqa: E402
from hypothesis import HealthCheck, configuration, given, seed, settings  # noqa: E402
from hypothesis import strategies as st  # noqa: E402
from pydantic import BaseModel, Field  # noqa: E402
from pydantic.alias_generators import to_camel  # noqa: E402

if TYPE_CHECKING:
    from absent import Session

configuration.set_hypothesis_home_dir(os.devnull)  # It must not write into the checkout.
quick = settings(
    max_examples=int(os.environ.get("RAFTQ_TEST_EXAMPLES", 200)),
    database=None,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)

BERLIN = ZoneInfo("Europe/Berlin")


def deliver(hint, value):
    """Returns what a task with this hint receives. Only the submit may raise TypeError."""
    app, received = raftq.App(), []

    def take(value):
        received.append(value)

    take.__annotations__ = {"value": hint}
    with app.testing() as jobs:
        app.task(take).submit(value)
        jobs.run(0)
    (value,) = received
    return value


class Colour(enum.Enum):
    RED = "red"
    BLUE = 2


class Aliased(BaseModel):
    dry_run: bool = Field(False, serialization_alias="dryRun")
    limit: int = Field(0, validation_alias="max")


class Camel(BaseModel, alias_generator=to_camel, extra="forbid"):
    first_name: str = ""
    rows: list[Aliased] = []


class Patch(BaseModel):
    kind: Literal["patch"] = "patch"
    id: UUID = Field(default_factory=uuid4)
    name: Optional[str] = None
    active: bool = True
    tags: list[str] = Field(default_factory=list)


class Secret(BaseModel):
    password: pydantic.SecretStr


class Excluded(BaseModel):
    tenant: int = Field(0, exclude=True)


class Cents(BaseModel):
    amount: int

    @pydantic.field_validator("amount")
    @classmethod
    def convert(cls, euros):
        return euros * 100


class Event(BaseModel):
    id: int


class Refund(Event):
    cents: int


class Envelope(BaseModel):
    event: Optional[Event] = None
    anything: Any = None


@dataclass(frozen=True)
class Stamped:
    name: str
    id: UUID = field(init=False, default_factory=uuid4)
    lock: Any = field(init=False, default_factory=threading.Lock, compare=False)


@dataclass
class Doubling:
    count: int

    def __post_init__(self):
        self.count *= 2


class Examples(unittest.TestCase):
    def test_aliases_and_generated_fields_arrive(self):
        aliased = Aliased(dry_run=True, max=3)
        for value in (aliased, Camel(firstName="Ann", rows=[aliased]), Stamped("a"), Patch()):
            with self.subTest(type(value).__name__):
                self.assertEqual(deliver(type(value), value), value)

    def test_unset_fields_arrive_unset(self):
        patch = Patch(name="Ann")
        patch.tags.append("changed in place")
        (received,) = deliver(list[Patch], [patch])
        self.assertEqual(received, patch)
        self.assertEqual(received.model_fields_set, {"name"})
        for patches in [Patch(active=True)] * 500, [Patch(name="Ann"), Patch(), Patch(tags=[])]:
            sets = [each.model_fields_set for each in deliver(list[Patch], patches)]
            self.assertEqual(sets, [each.model_fields_set for each in patches])
        camel = deliver(Camel, Camel(rows=[Aliased(max=0)]))
        self.assertEqual(camel.model_dump(exclude_unset=True), {"rows": [{"limit": 0}]})

    def test_unset_fields_that_exceed_the_metadata_arrive_with_a_warning(self):
        patches = [Patch(), Patch(name="Ann")] * 100
        with self.assertLogs("raftq") as logs:
            self.assertEqual(deliver(list[Patch], patches), patches)
        self.assertIn("without task_unset", logs.output[0])

    def test_values_that_lose_no_field_are_accepted(self):
        class Renamed(Event):
            pass

        class Tagged(BaseModel):
            path: Path = "unvalidated"
            _created: UUID = pydantic.PrivateAttr(default_factory=uuid4)

            @pydantic.model_serializer(mode="wrap")
            def tag(self, serialize):
                return {**serialize(self), "type": "tagged"}

        self.assertEqual(deliver(Event, Renamed(id=1)), Event(id=1))
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            self.assertEqual(deliver(Tagged, Tagged()).path, Path("unvalidated"))

    def test_a_result_keeps_its_unset_fields_for_other_languages(self):
        app = raftq.App()

        @app.task
        def make() -> Patch:
            return Patch()

        with app.testing() as jobs:
            job = make.submit()
            jobs.run()
            self.assertIn(b'"active":true', jobs.get(bytes.fromhex(job.id))["stdout"])

    def test_values_that_would_change_fail_the_submit(self):
        for hint, value, path in [
            (Secret, Secret(password="hunter2"), "value.password"),
            (pydantic.SecretStr, pydantic.SecretStr("hunter2"), "value"),
            (Excluded, Excluded(tenant=7), "value.tenant"),
            (Event, Refund(id=1, cents=5), "value"),
            (Envelope, Envelope(event=Refund(id=1, cents=5)), "value.event"),
            (Envelope, Envelope(anything=[date(2030, 1, 2)]), "value.anything[0]"),
            (Cents, Cents(amount=5), "value.amount"),
            (dict[str, Doubling], {"a": Doubling(1)}, "value['a'].count"),
            (float, 2**53 + 1, "value"),
            (timedelta, timedelta(days=10**8, microseconds=1), "value"),
            (time, time(9, tzinfo=BERLIN), "value"),
        ]:
            with self.subTest(hint=hint, path=path):
                with self.assertRaises(TypeError) as caught:
                    deliver(hint, value)
                self.assertIn(f"take: {path}: ", str(caught.exception))
                self.assertNotIn("hunter2", str(caught.exception))

    def test_a_field_that_is_not_set_yet_is_accepted(self):
        @dataclass
        class Late:
            size: int
            area: int = field(init=False)

        self.assertEqual(vars(deliver(Late, Late(2))), {"size": 2})

    def test_a_lost_init_var_is_rejected(self):
        @dataclass
        class Scaled:
            size: int
            factor: dataclasses.InitVar[int] = 1

            def __post_init__(self, factor):
                self.area = self.size * factor

        self.assertEqual(deliver(Scaled, Scaled(2)).area, 2)
        with self.assertRaisesRegex(TypeError, "InitVar factor is not sent"):
            deliver(Scaled, Scaled(2, 5))

    def test_a_lazy_translation_is_rejected_with_advice(self):
        lazy = type("__proxy__", (), {})()
        for hint in (str, Any):
            self.assertRaisesRegex(TypeError, r"lazy.*str\(\)", deliver, hint, lazy)

    def test_a_union_selects_the_exact_class(self):
        refund = Refund(id=1, cents=5)
        self.assertEqual(deliver(Union[Event, Refund], refund), refund)

    def test_a_datetime_keeps_its_instant_and_offset_during_a_clock_change(self):
        sent = datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1)
        self.assertEqual(deliver(datetime, sent).isoformat(), "2030-10-27T02:30:00+01:00")

    def test_the_hint_decides_the_kind_of_a_collection(self):
        self.assertEqual(deliver(list[int], range(2)), [0, 1])
        self.assertEqual(deliver(set[int], [1, 1]), {1})
        self.assertEqual(deliver(Any, {"a": (1, 2)}), {"a": [1, 2]})


def pair(hint, values):
    return st.tuples(st.just(hint), values)


# Hints with a strategy for their values. The values of the first list must arrive.
SUPPORTED = [
    (int, st.integers()),
    (bool, st.booleans()),
    (float, st.floats(allow_nan=False, allow_infinity=False)),
    (str, st.text()),
    (bytes, st.binary()),
    (Decimal, st.decimals(allow_nan=False)),
    (UUID, st.uuids()),
    (date, st.dates()),
    (datetime, st.datetimes(timezones=st.sampled_from([None, timezone.utc]))),
    (timedelta, st.timedeltas(timedelta(days=-10_000), timedelta(days=10_000))),
    (Colour, st.sampled_from(Colour)),
    (Aliased, st.builds(Aliased, dry_run=st.booleans(), max=st.integers(0, 9))),
    (Patch, st.fixed_dictionaries({}, optional={"name": st.text()}).map(Patch.model_validate)),
    (Stamped, st.builds(Stamped, st.text())),
]
TREACHEROUS = [
    (float, st.integers(2**53 - 2, 2**53 + 2) | st.just(float("nan"))),
    (str, st.text(st.sampled_from("a\ud83c\udf00"))),
    (timedelta, st.timedeltas()),
    (Secret, st.builds(Secret, password=st.text())),
    (Excluded, st.builds(Excluded, tenant=st.integers(0, 1))),
    (Cents, st.builds(Cents, amount=st.integers(0, 1))),
    (Event, st.builds(Event) | st.builds(Refund)),
    (Envelope, st.builds(Envelope, anything=st.integers() | st.dates() | st.binary())),
    (Doubling, st.builds(Doubling, st.integers(0, 1))),
]


def containers(inner):
    def record(first, second):
        cls = dataclasses.make_dataclass("Record", [("a", first[0]), ("b", second[0])])
        return cls, st.builds(cls, first[1], second[1])

    return st.one_of(
        inner.map(lambda it: (list[it[0]], st.lists(it[1], max_size=3))),
        inner.map(lambda it: (Optional[it[0]], st.none() | it[1])),
        inner.map(lambda it: (dict[int, it[0]], st.dictionaries(st.integers(), it[1], max_size=2))),
        st.builds(lambda a, b: (tuple[a[0], b[0]], st.tuples(a[1], b[1])), inner, inner),
        st.builds(record, inner, inner),
    )


def containers_and_unions(inner):
    return containers(inner) | st.builds(
        lambda a, b: (Union[a[0], b[0]], a[1] | b[1]), inner, inner
    )


def cases(leaves, extend):
    return st.recursive(st.sampled_from(leaves), extend, max_leaves=4).flatmap(lambda it: pair(*it))


class Properties(unittest.TestCase):
    @seed(1)
    @quick
    @given(cases(SUPPORTED, containers))
    def test_a_supported_value_arrives(self, case):
        self.assertEqual(deliver(*case), case[1])

    @seed(2)
    @quick
    @given(cases(SUPPORTED + TREACHEROUS, containers_and_unions))
    def test_any_value_arrives_or_fails_the_submit(self, case):
        try:
            received = deliver(*case)
        except TypeError as error:
            self.assertIn("invalid argument of take: value", str(error))
        else:
            self.assertEqual(received, case[1])


@dataclass
class Job:
    day: date
    session: Optional["Session"] = None


class Signatures(unittest.TestCase):
    def setUp(self):
        self.app = raftq.App()
        testing = self.app.testing()
        testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def test_an_unsupported_parameter_is_rejected_only_when_it_is_passed(self):
        @self.app.task
        def run(count: int, callback: Optional[Callable[[], None]] = None) -> int:
            return count

        self.assertEqual((run.submit(1).result(), run.submit(2, None).result()), (1, 2))
        self.assertRaisesRegex(TypeError, "callback: JSON cannot represent", run.submit, 1, print)

    def test_a_hint_for_type_checkers_affects_only_its_own_value(self):
        @self.app.task
        def run(job: Job, session: Optional["Session"] = None) -> "Session":
            return job.day.year

        job = Job(date(2030, 1, 2))
        self.assertEqual(run.submit(job, "plain").result(), 2030)
        self.assertRaisesRegex(TypeError, "'Session' is not defined", run.submit, job, job)

    @unittest.skipIf(sys.version_info < (3, 14), "annotations are lazy from Python 3.14")
    def test_an_unquoted_forward_reference(self):
        @self.app.task
        def run(later: Later, session: Session = None) -> int:  # noqa: F821
            return later.day.year

        @dataclass
        class Later:
            day: date

        self.assertEqual(run.submit(Later(date(2030, 1, 2))).result(), 2030)

    def test_pydantic_and_registered_types(self):
        url = pydantic.TypeAdapter(pydantic.HttpUrl).validate_python("https://example.com/a")
        self.assertEqual(deliver(pydantic.HttpUrl, url), url)
        raftq.register_type(Fraction, str, Fraction)
        self.assertEqual(deliver(list[Fraction], [Fraction(1, 3)]), [Fraction(1, 3)])
        raftq.register_type(complex, abs, complex)
        self.assertRaisesRegex(TypeError, "another value", deliver, complex, 1j)

    def test_hints_can_be_ignored(self):
        @self.app.task(hints=False)
        def run(count: int) -> None:
            return count

        self.assertEqual(run.submit("one").result(), "one")

    def test_a_result_that_cannot_be_stored_can_be_ignored(self):
        def run() -> threading.Thread:
            return threading.Thread()

        self.assertRaisesRegex(TypeError, "ignore_result", self.app.task(run).submit)
        self.assertIsNone(self.app.task(run, name="a", ignore_result=True).submit().result())

    def test_a_decorator_sees_keywords_by_default(self):
        @self.app.task
        @functools.wraps(lambda user: None, assigned=())
        def run(**kwargs):
            return kwargs["user"]

        self.assertEqual(run.submit(7).result(), 7)

    def test_a_decorator_sees_the_call_as_it_was_made(self):
        calls = []

        def with_session(function):
            @functools.wraps(function)
            def wrapper(*args, **kwargs):
                calls.append((args, kwargs))
                return function("session", *args, **kwargs)

            return wrapper

        @with_session
        def run(session: "Session", a: int, b: int) -> str:
            return f"{session} {a} {b}"

        self.assertRaisesRegex(TypeError, "set injected=", self.app.task(run).submit, 1, 2)
        task = self.app.task(run, name="injected", injected=["session"], positional=True)
        self.assertEqual(task.submit(1, b=2).result(), "session 1 2")
        self.assertEqual(calls, [((1,), {"b": 2})])
