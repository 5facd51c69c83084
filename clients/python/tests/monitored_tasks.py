"""The application of test_worker.py. It appends what its monitoring sees to the file in EVENTS."""

import json
import logging.config
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import raftq
import sentry_sdk
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from sentry_sdk.integrations.logging import LoggingIntegration


def record(kind: str, *values: object) -> None:
    with open(os.environ["EVENTS"], "a") as file:
        file.write(json.dumps([kind, *values]) + "\n")


class Transport(sentry_sdk.Transport):
    def capture_envelope(self, envelope: Any) -> None:
        if event := envelope.get_event():
            errors = event.get("exception", {}).get("values", [])
            record("sentry", " | ".join(f"{each['type']}: {each['value']}" for each in errors))
            frames = errors[-1].get("stacktrace", {}).get("frames", [{}])
            user = event.get("user", {}).get("id")
            record("detail", errors[-1]["type"], frames[-1].get("function"), user)


class Exporter(SpanExporter):
    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        for span in spans:
            record("span", span.name, span.status.description)
        return SpanExportResult.SUCCESS


logging.config.dictConfig({"version": 1})  # disables every existing logger
sentry_sdk.init(
    "http://key@127.0.0.1/1",
    transport=Transport,
    auto_enabling_integrations=False,
    integrations=[LoggingIntegration(event_level=logging.ERROR)]
    if "SENTRY_LOGS" in os.environ
    else [],
)
provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(Exporter(), schedule_delay_millis=3_600_000))

app = raftq.App(**json.loads(os.environ.get("OPTIONS", "{}")))

if "IMPORT_GATE" in os.environ and "--multiprocessing-fork" in " ".join(
    Path("/proc/self/cmdline").read_text().split("\0")
):
    record("importing", os.getpid())
    while not Path(os.environ["IMPORT_GATE"]).exists():
        time.sleep(0.01)


@app.around_run
def trace(job: raftq.Context) -> Iterator[None]:
    with provider.get_tracer("tasks").start_as_current_span(job.task):
        yield


@app.after_run
def note_outcome(job: raftq.Context, outcome: raftq.AttemptOutcome) -> None:
    record("outcome", job.task, outcome.status, outcome.error)


@app.around_process
def note_process(app: raftq.App) -> Iterator[None]:
    record("start", os.getpid())
    yield
    record("stop", os.getpid())


@app.task(retries=1, backoff=0)
def divide() -> float:
    return 1 / 0


@app.task
def leak(key: str) -> None:
    raise OSError(f"502 for https://api.test/?api_key={key}")


def fetch(user: str, page_token: None) -> None:
    if user:
        sentry_sdk.set_user({"id": user})
    raise ConnectionError


@app.task
def page(user: str) -> None:
    fetch(user, page_token=None)


@app.task
async def page_async(user: str) -> None:
    fetch(user, None)


@app.task(process=True)
def page_in_process(user: str) -> None:
    fetch(user, None)


@app.task
def postpone() -> None:
    raise raftq.RetryAfter(0)


@app.task(timeout="100ms")
def overrun() -> None:
    while not raftq.current().cancelled():
        time.sleep(0.01)


@app.task(process=True)
def fail_in_process() -> None:
    raise KeyError("in a process")


@app.task(process=True)
def crash() -> None:
    os._exit(3)


@app.task(process=True)
def pid(wait_for: str = "/", megabytes: int = 0) -> int:
    record("running", os.getpid())
    ballast.append(b"x" * (megabytes << 20))
    while not Path(wait_for).exists():
        time.sleep(0.01)
    return os.getpid()


ballast: list[bytes] = []
