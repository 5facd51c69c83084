"""Interrupts calls with an exception from a signal handler, as Airflow does."""

import signal
import time
from collections.abc import Callable


class Interrupted(BaseException):
    pass


def interrupt(*_: object) -> None:
    raise Interrupted


def call_repeatedly(call: Callable[[], object]) -> None:
    signal.signal(signal.SIGALRM, interrupt)
    while True:
        try:
            signal.alarm(1)
            try:
                call()
            finally:
                signal.alarm(0)
            print("ok", flush=True)
        except (Interrupted, Exception) as error:
            print(f"failed: {error!r}", flush=True)
        time.sleep(0.2)
