"""A result arrives as it was returned, or its job fails."""

import dataclasses
import unittest
from dataclasses import dataclass, field
from datetime import date, datetime, time
from typing import Any, Optional
from zoneinfo import ZoneInfo

import raftq
from support import require

require("pydantic")

import pydantic  # noqa: E402
from pydantic import BaseModel, Field, SecretBytes, SecretStr  # noqa: E402

SECRET = "hunter2-hunter2"
BERLIN = ZoneInfo("Europe/Berlin")


class User(BaseModel):
    id: int = 1


class Admin(User):
    level: int = 2


class Login(User):
    password: SecretStr = SecretStr(SECRET)


class SameId(Login):
    def __eq__(self, other):
        return self.id == other.id


class LongLogin(BaseModel):
    password: SecretStr = Field(min_length=12)


class Revealed(Login):
    @pydantic.field_serializer("password")
    def reveal(self, password):
        return password.get_secret_value()


class Excluded(BaseModel):
    token: Optional[str] = Field(None, exclude=True)


class Cents(BaseModel):
    amount: int

    @pydantic.field_validator("amount")
    @classmethod
    def convert(cls, euros):
        return euros * 100


class Picky(BaseModel):
    code: str

    @pydantic.field_validator("code")
    @classmethod
    def expand(cls, code):
        return {"de": "Germany"}[code]


class Loose(BaseModel):
    value: Any = None


@dataclass
class Session:
    key: SecretStr = field(compare=False)


@dataclass
class Doubling:
    count: int

    def __post_init__(self):
        self.count *= 2


@dataclass
class UncomparedDoubling(Doubling):
    count: int = field(compare=False)


class Float64(float):
    """Like NumPy's, whose `==` returns no bool."""

    def __eq__(self, other):
        return int(float(self) == other)


@dataclass
class Scaled:
    size: int
    factor: dataclasses.InitVar[int] = 1

    def __post_init__(self, factor):
        self.area = self.size * factor


class Results(unittest.TestCase):
    def setUp(self):
        self.app, self.runs, self.received = raftq.App(defaults={"retries": 3}), 0, []
        testing = self.app.testing()
        self.jobs = testing.__enter__()
        self.addCleanup(testing.__exit__, None, None, None)

    def producer(self, hint, value, **options):
        def produce():
            self.runs += 1
            return value

        produce.__annotations__ = {"return": hint}
        return self.app.task(produce, name=f"produce{len(self.app.tasks)}", **options)

    def consumer(self, hint):
        def consume(value):
            self.received.append(value)

        consume.__annotations__ = {"value": hint}
        return self.app.task(consume, name=f"consume{len(self.app.tasks)}")

    def test_a_result_that_would_change_fails_once_and_names_the_field(self):
        for hint, value, path in [
            (SecretStr, SecretStr(SECRET), "result: "),
            (SecretBytes, SecretBytes(SECRET.encode()), "result: "),
            (Login, Login(), "result.password: "),
            (Optional[Login], Login(), "result.password: "),
            (dict[str, list[Login]], {"a": [Login()]}, "result['a'][0].password: "),
            (User, Login(), "result.password: "),
            (list[SameId], [SameId()], "result[0].password: "),
            (Session, Session(SecretStr(SECRET)), "result.key: "),
            (LongLogin, LongLogin(password=SECRET), "result: invalid LongLogin: password: "),
            (Excluded, Excluded(token=SECRET), "result.token: "),
            (Cents, Cents(amount=5), "result.amount: "),
            (Picky, Picky(code="de"), "result: reading it would raise KeyError"),
            (Loose, Loose(value=date(2030, 1, 2)), "result.value: "),
            (Doubling, Doubling(1), "result.count: "),
            (UncomparedDoubling, UncomparedDoubling(1), "result.count: "),
            (Scaled, Scaled(2, 5), "result: the InitVar factor"),
            (float, 2**53 + 1, "result: "),
            (time, time(9, tzinfo=BERLIN), "result: "),
        ]:
            with self.subTest(hint=hint, path=path):
                self.runs, job = 0, self.producer(hint, value).submit()
                with self.assertRaises(raftq.JobFailed) as caught:
                    job.result()
                self.assertEqual(self.runs, 1)
                self.assertIn(path, str(caught.exception))
                self.assertIn("ignore_result=True", str(caught.exception))
                self.assertNotIn(SECRET, f"{caught.exception} {caught.exception.logs}")

    def test_no_reader_gets_a_masked_secret(self):
        login = self.producer(Login, Login()).prepare()

        @self.app.task
        def parent() -> None:
            self.received.append(raftq.current().call("login", login, timeout="1h"))

        chain = login.then(self.consumer(Login))
        fan_in = raftq.gather(login).then(self.consumer(list[Login]))
        for workflow in chain, fan_in, parent.prepare():
            self.assertRaisesRegex(raftq.JobFailed, "result.password", workflow.submit().result)
        self.assertEqual(self.received, [])

    def test_a_result_that_survives_is_delivered(self):
        for hint, value in [
            (Revealed, Revealed()),
            (Excluded, Excluded()),
            (list[User], [User(id=2)]),
            (Scaled, Scaled(2)),
            (float, Float64(0.5)),
            (tuple[float, Any], (Float64(0.5), Float64(1.5))),
            (datetime, datetime(2030, 1, 2, 3, tzinfo=BERLIN)),
        ]:
            with self.subTest(hint=hint):
                self.assertEqual(self.producer(hint, value).submit().result(), value)

    def test_the_hint_decides_which_fields_of_a_subclass_are_read(self):
        admin = self.producer(User, Admin(level=9))
        self.assertEqual(admin.submit().result(), User())
        admin.prepare().then(self.consumer(Admin)).submit().result()
        self.assertEqual(self.received, [Admin(level=9)])

    def test_an_ignored_result_is_not_checked(self):
        self.assertIsNone(self.producer(Login, Login(), ignore_result=True).submit().result())
