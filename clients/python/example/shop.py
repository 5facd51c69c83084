"""The tasks of a shop."""

import json
import logging
import os
from dataclasses import dataclass
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import raftq

app = raftq.App(name="shop")
log = logging.getLogger("shop")
GATEWAY = os.environ.get("GATEWAY_URL", "http://127.0.0.1:8001")


@dataclass
class Receipt:
    number: str
    cents: int


class CardDeclined(Exception):
    pass


@app.task(
    queue="payments",
    retries=5,
    timeout="30s",
    kill_after="5m",  # A thread cannot be killed, so the customer's next charge waits for it.
    final_on=CardDeclined,
    group=lambda customer: customer,
    limit_per_group=1,
)
def charge(customer: str, cents: int) -> Receipt:
    # A job can run more than once, so its id tells the gateway to ignore a repeated request.
    body = json.dumps({"customer": customer, "cents": cents, "key": raftq.current().id})
    try:
        with urlopen(Request(f"{GATEWAY}/charges", body.encode()), timeout=10) as response:
            return Receipt(json.load(response)["number"], cents)
    except HTTPError as error:
        if error.code == 429:
            raise raftq.RetryAfter(int(error.headers["Retry-After"]), hold_group=True) from error
        if error.code == 402:
            raise CardDeclined(customer) from error
        raise


@app.task
async def invoice(receipts: list[Receipt], customer: str) -> str:
    log.info("writing an invoice for %s", customer)
    numbers = ", ".join(receipt.number for receipt in receipts)
    return f"{customer} paid {sum(receipt.cents for receipt in receipts)} cents ({numbers})"


@app.cron("30 2 * * *", tz="Europe/Berlin", retries=3)
def settle() -> None:
    urlopen(Request(f"{GATEWAY}/settlements", b"{}"), timeout=10).close()
