"""The tasks of test_library_errors.py. Each catches an error, and decides again after a wait."""

# mypy: disable-error-code="import-untyped"

import os
from collections.abc import Callable
from typing import Any

import django
import httpx
import raftq
import requests
import stripe
from django.conf import settings
from django.core import validators
from django.core.exceptions import ValidationError
from django.db import IntegrityError, connection

TOKEN, CARD = "sk_test_planted51Hx9Qw7Zr", "4242424242424242"
TYPES = "django.contrib.contenttypes"

app = raftq.App(defaults={"retries": 0, "backoff": "1ms", "lease": "5m"})


def set_up_django() -> None:
    if not settings.configured:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(DATABASES={"default": database}, INSTALLED_APPS=[TYPES], USE_I18N=False)
        django.setup()


def post(library: Any, url: str) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    library.post(f"{url}/?key={TOKEN}", headers=headers, json={"number": CARD}).raise_for_status()


def charge(url: str) -> None:
    client = stripe.StripeClient(TOKEN, base_addresses={"api": url}, max_network_retries=0)
    client.v1.charges.create({"amount": 5, "currency": "eur", "source": CARD})


def insert(_: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute("create table if not exists cards (number text unique)")
        for _number in range(2):
            cursor.execute("insert into cards values (%s)", [CARD])


def content_types() -> Any:
    from django.contrib.contenttypes.models import ContentType

    return ContentType


def find(_: str) -> None:
    with connection.schema_editor() as editor:
        editor.create_model(content_types())
    content_types().objects.get(model=TOKEN)


def hang_up(library: Any) -> Callable[[str], None]:
    return lambda url: post(library, f"{url}/hang-up")


# For each case: the step, the class that the task catches, and what it reads.
CASES: dict[str, tuple[Callable[[str], Any], Callable[[], Any], Callable[[Any], object]]] = {
    "stripe": (
        charge,
        lambda: stripe.CardError,
        lambda it: [it.code, it.http_status, it.user_message, it.error.decline_code],
    ),
    "stripe-json": (charge, lambda: stripe.StripeError, lambda it: it.json_body["error"]["code"]),
    "requests": (
        lambda url: post(requests, url),
        lambda: requests.HTTPError,
        lambda it: [it.response is not None, it.response.status_code, it.response.reason],
    ),
    "requests-lost": (hang_up(requests), lambda: requests.ConnectionError, lambda it: it.response),
    "httpx": (
        lambda url: post(httpx, url),
        lambda: httpx.HTTPStatusError,
        lambda it: it.response.status_code,
    ),
    "httpx-lost": (hang_up(httpx), lambda: httpx.TransportError, lambda it: type(it).__name__),
    "django-unique": (insert, lambda: IntegrityError, lambda it: [it.args, repr(it.__cause__)]),
    "django-missing": (find, lambda: content_types().DoesNotExist, str),
    "django-invalid": (
        lambda _: validators.validate_email(CARD),
        lambda: ValidationError,
        lambda it: [it.code, hasattr(it, "error_dict")],
    ),
    "stripe-body": (charge, lambda: stripe.CardError, lambda it: it.http_body),
    "requests-body": (
        lambda url: post(requests, url),
        lambda: requests.HTTPError,
        lambda it: it.response.json(),
    ),
    "httpx-body": (
        lambda url: post(httpx, url),
        lambda: httpx.HTTPStatusError,
        lambda it: it.response.text,
    ),
}


@app.task
def decides(case: str, url: str) -> list[Any]:
    """Returns the process and the reading of the first attempt, and those of the last."""
    job, (call, caught, read) = raftq.current(), CASES[case]
    set_up_django()
    try:
        job.step("pay", call, url)
    except caught() as error:
        reading = repr(read(error))
        first = job.step("decide", lambda: [os.getpid(), reading])
        job.wait_for("go", timeout="1h")
        return [first, [os.getpid(), reading]]
    return []
