"""An abandoned connection releases its threads, files and jobs. A reachable one keeps working."""

import gc
import json
import select
import sys
import threading
import unittest
import warnings
import weakref
from unittest import mock

import kombu
from celery_exchanges import drain, listen
from celery_shop import make_app
from celery_support import DEADLINE_S, HERE, Shop, unique, until, value
from kombu.asynchronous import Hub
from leaks import COUNT, in_threads, no_leaks
from raftq import Client
from raftq.celery import _broadcasts, _routing, _transport

# Creating a worker changes Celery's global state, so it needs its own process.
IDLE_WORKER = """
import celery_shop, threading
celery_shop.app.WorkController(pool="solo", hostname="idle@test")
print(threading.active_count())
"""


def no_celery_leaks():
    """All connections of a process share a bounded number of clients, with their idle sockets."""
    return no_leaks(_transport._shared.cache_clear)


class Abandoned(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.shop = Shop(result_backend="rpc://")
        cls.addClassCleanup(cls.shop.close)
        cls.shop.worker("-P", "solo", "--without-heartbeat")

    def setUp(self):
        caught = warnings.catch_warnings()
        caught.__enter__()
        self.addCleanup(caught.__exit__)
        warnings.simplefilter("ignore", ResourceWarning)

    def connect(self):
        transport = "raftq.celery:Transport"
        return kombu.Connection(self.shop.url, transport=transport, connect_timeout=DEADLINE_S)

    def queue(self, kind="direct", **options):
        return kombu.Queue(unique("q"), kombu.Exchange(unique("x"), kind), "key", **options)

    def publish(self, queue, body):
        with self.connect() as connection:
            kombu.Producer(connection, queue.exchange).publish(body, "key")

    def test_threads_that_await_results(self):
        with no_celery_leaks():
            results = in_threads(lambda: value(self.shop.send("total", [1, 2])))
        self.assertEqual(results, [3] * COUNT)

    def test_applications(self):
        def call():
            app = make_app(**self.shop.settings)
            return value(app.tasks["total"].delay([1, 2]))

        with no_celery_leaks():
            self.assertEqual(in_threads(call, 20), [3] * 20)

    def test_consumers(self):
        def consume(kind, no_ack, **options):
            connection, queue = self.connect(), self.queue(kind, **options)
            bodies = listen(connection, queue, no_ack)
            self.publish(queue, "first")
            while not bodies:
                connection.drain_events(timeout=DEADLINE_S)
            self.publish(queue, "never drained")
            channels.add(connection.default_channel)

        channels = weakref.WeakSet()
        with no_celery_leaks():
            for no_ack in False, True:
                consume("direct", no_ack)
                for kind in "direct", "topic", "fanout":
                    consume(kind, no_ack, auto_delete=True)
        self.assertEqual(len(channels), 0)

    def test_worker_that_never_starts(self):
        settings = json.dumps(self.shop.settings)
        threads = self.shop.run(sys.executable, "-c", IDLE_WORKER, cwd=HERE, SHOP=settings)
        self.assertEqual(threads, "1\n")

    def test_message_keeps_its_job_only_while_it_is_reachable(self):
        queue = self.queue()
        queue(self.connect()).declare()
        for body in "acknowledged", "abandoned":
            self.publish(queue, body)

        def statuses():
            gc.collect()
            # The shared client's socket would count as a leak if it had to reconnect.
            with Client(self.shop.addrs) as client:
                return sorted(it["status"] for it in client.list(queue=queue.name))

        with no_celery_leaks():
            kept = queue(self.connect()).get()
            queue(self.connect()).get()
            until(lambda: statuses() == ["pending", "running"], "one job is requeued")
            kept.ack()
            del kept
        self.assertEqual(statuses(), ["completed", "pending"])

    def test_consumer_keeps_its_bindings_through_a_collection(self):
        queue = kombu.Queue(unique("q"), auto_delete=True)
        renewals, store = threading.Semaphore(0), _routing.Router.store_declared

        def store_and_count(*args):
            gc.collect()
            store(*args)
            renewals.release()

        counting = mock.patch.object(_routing.Router, "store_declared", store_and_count)
        with self.connect() as connection, counting, mock.patch.object(_routing, "RENEWAL_S", 0.01):
            listen(connection, queue, False)
            other = connection.channel()
            queue(other).bind_to(kombu.Exchange(unique("x"))(other), "key")
            other.close()
            for _ in range(4):
                self.assertTrue(renewals.acquire(timeout=DEADLINE_S))

    def test_consumer_keeps_receiving_through_a_collection(self):
        for kind in "direct", "fanout":
            with self.subTest(kind), self.connect() as connection:
                bodies = listen(connection, queue := self.queue(kind, auto_delete=True), False)
                for count in 1, 2:
                    gc.collect()
                    self.publish(queue, count)
                    drain(connection, bodies, count)
                self.assertEqual(bodies, [1, 2])

    def test_finalizer_closes_a_connection_in_the_reader_of_broadcasts(self):
        is_collected, closed = _broadcasts.is_collected, threading.Event()

        def close_and_check(listener):
            """Stands for a collection, which any allocation can start."""
            if not closed.is_set():
                other.release()
                closed.set()
            return is_collected(listener)

        with self.connect() as connection, self.connect() as other:
            bodies = listen(connection, queue := self.queue("fanout", auto_delete=True), True)
            listen(other, self.queue("fanout", auto_delete=True), True)
            with mock.patch.object(_broadcasts, "is_collected", close_and_check):
                self.publish(queue, 1)
                self.assertTrue(closed.wait(DEADLINE_S))
            self.publish(queue, 2)
            self.assertEqual(drain(connection, bodies, 2), [1, 2])

    def test_event_loop_keeps_its_connection(self):
        hub, connection, queue = Hub(), self.connect(), self.queue()
        self.addCleanup(hub.close)
        bodies = listen(connection, queue, False)
        connection.register_with_event_loop(hub)
        reference = weakref.ref(connection)
        del connection
        ((socket, (callback, args)),) = hub.readers.items()
        self.publish(queue, "late")
        while not bodies:
            self.assertTrue(select.select([socket], [], [], DEADLINE_S)[0])
            callback(*args)
            gc.collect()
        reference().release()
