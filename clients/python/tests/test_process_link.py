"""A signal handler's exception can interrupt a task's process anywhere in a request."""

import itertools
import sys
import threading
import time
import unittest
from concurrent.futures import Future
from multiprocessing import Pipe
from multiprocessing.connection import Connection

from raftq._cluster._checkpoints import Write
from raftq._running._process_link import Link
from support import DEADLINE_S


class Interrupted(Exception):
    pass


def serve(connection: Connection) -> None:
    while message := connection.recv():
        time.sleep(0.02)  # Lets the caller reach its wait for the response.
        connection.send((None if message[1] else ["saved"], None))


def is_write_interrupted(link: Link, position: int) -> bool:
    """CPython runs signal handlers when a function starts, and when a built-in one returns."""
    positions = itertools.count()

    def interrupt(_frame: object, event: str, _argument: object) -> None:
        if event in ("call", "c_return") and next(positions) == position:
            raise Interrupted

    try:
        sys.setprofile(interrupt)
        link.write(Write("step", "a", b"1"))
    except Interrupted:
        return True
    finally:
        sys.setprofile(None)
    return False


class Interruptions(unittest.TestCase):
    def test_next_request_gets_its_own_response(self) -> None:
        (near, far), interruptions = Pipe(), Future[int]()
        self.addCleanup(near.send, None)

        def interrupt_everywhere() -> None:
            link, position = Link(near, is_new=False), 0
            try:
                while is_write_interrupted(link, position):
                    self.assertEqual(link.read(), ["saved"])
                    position += 1
                link.close()
                interruptions.set_result(position)
            except Exception as error:
                interruptions.set_exception(error)

        threading.Thread(target=serve, args=(far,), daemon=True).start()
        threading.Thread(target=interrupt_everywhere, daemon=True).start()
        self.assertGreater(interruptions.result(DEADLINE_S), 5)
