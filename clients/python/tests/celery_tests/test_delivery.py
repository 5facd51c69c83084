"""Messages arrive once, as on Redis."""

import os
import random
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import celery
import kombu
from celery.exceptions import Reject
from celery.utils.collections import LimitedSet
from celery.worker.state import Persistent
from celery_exchanges import CASES, drain, listen, run
from celery_support import DEADLINE_S, Shop, own_lines, unique, until, value
from kombu.exceptions import OperationalError
from raftq import Client, _core
from raftq.celery import MessageTooLarge, _broadcasts, _channel, _cluster, _requests, _routing

TRANSPORT = "raftq.celery:Transport"
SEED, SAMPLE = 1, 24
NOT_DURABLE = [
    {"auto_delete": True},
    {"durable": False},
    {"expires": 60},
    {"queue_arguments": {"x-expires": 60_000}},
]
DENIED = r"cannot use the bindings of exchange .*`celery\.\*`"


def lose_responses(count):
    """Lets the first submits succeed, but not their callers."""
    call, lost = Client.call, []

    def lose(client, kind, *args):
        response = call(client, kind, *args)
        if kind == _core.SUBMIT_JOB and len(lost) < count:
            lost.append(response)
            raise _core.OutcomeUnknown("lost", unknown=True)
        return response

    return mock.patch.object(Client, "call", lose)


def full_once(queue):
    """Rejects the first submit to the queue."""
    call, rejected = Client.call, []

    def reject(client, kind, body, *args):
        if kind == _core.SUBMIT_JOB and body["queue"] == queue and not rejected:
            rejected.append(body)
            raise _core.Refused("full", _core.RESOURCE_EXHAUSTED)
        return call(client, kind, body, *args)

    return mock.patch.object(Client, "call", reject)


def task_headers():
    return {"task": "note", "id": str(uuid.uuid4())}


def publish(connection, exchange, key, body, **options):
    kombu.Producer(connection, exchange).publish(body, key, **options)


class Case(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.shop = Shop()
        cls.addClassCleanup(cls.shop.close)
        patient = mock.patch.object(_cluster, "BRIEF_TIMEOUT_S", DEADLINE_S, create=True)
        cls.addClassCleanup(patient.stop)
        patient.start()

    def connect(self, token=""):
        url = f"raftq://:{token}@{self.shop.addr(1)}"
        connection = kombu.Connection(url, transport=TRANSPORT, connect_timeout=DEADLINE_S)
        self.addCleanup(connection.release)
        return connection

    def token(self, *queues):
        flags = [word for queue in queues for word in ("--queue", queue)]
        return self.shop.cli("token", "add", unique("token"), *flags).strip()

    def connect_with(self, *queues):
        return self.connect(self.token(*queues))


class Exchanges(Case):
    def test_sample_gives_the_messages_of_redis_or_a_warning(self):
        sample = random.Random(SEED).sample([it for it in CASES if it.type != "fanout"], SAMPLE)
        sample += random.Random(SEED).sample([it for it in CASES if it.type == "fanout"], 3)

        def deliver(case):
            return run(case, self.connect, self.connect, len(case.on_raftq()))

        with self.assertLogs("raftq", "WARNING") as logs, ThreadPoolExecutor(12) as pool:
            results = list(pool.map(deliver, sample))
        for case, (queue, seen) in zip(sample, results):
            self.assertTrue(case.allows(seen), (case, seen))
            self.assertTrue(not case.is_lost() or queue in str(logs.output), case)

    def test_each_queue_of_an_exchange_gets_each_message_once(self):
        exchange, reading, writing = (
            kombu.Exchange(unique("x"), "topic"),
            self.connect(),
            self.connect(),
        )
        lists = []
        for no_ack, auto_delete in ((False, False), (True, False), (False, True), (True, True)):
            queue = kombu.Queue(unique("q"), exchange, "#", auto_delete=auto_delete)
            with self.connect() as earlier:
                listen(earlier, queue, not no_ack)
            lists.append(listen(reading, queue, no_ack))
            for mode in (1, 2):
                publish(writing, exchange, "a", (len(lists), mode), delivery_mode=mode)
        for first, bodies in enumerate(lists, 1):
            expected = [[number, mode] for number in range(first, 5) for mode in (1, 2)]
            self.assertEqual(sorted(drain(reading, bodies, len(expected))), expected)

    def test_consumer_gets_no_earlier_broadcast_from_a_lagging_feed(self):
        reading, read = self.connect(), _broadcasts._Feed._payload

        def read_late(*args):
            has_joined.wait(DEADLINE_S)
            return read(*args)

        for kind, suffix in (("topic", ""), ("fanout", ""), ("fanout", ".pidbox")):
            exchange, has_joined = kombu.Exchange(unique("x") + suffix, kind), threading.Event()
            lists = []
            with mock.patch.object(_broadcasts._Feed, "_payload", read_late):
                for body in ("before", "after"):
                    queue = kombu.Queue(unique("q"), exchange, "#", auto_delete=True)
                    lists.append(listen(reading, queue, True))
                    publish(self.connect(), exchange, "a", {body: 1}, delivery_mode=1)
                has_joined.set()
            self.assertEqual(drain(reading, lists[0], 2), [{"before": 1}, {"after": 1}])
            self.assertEqual(drain(reading, lists[1], 1), [{"after": 1}])

    def test_message_that_is_requeued_while_it_is_decoded_arrives_once(self):
        reading, queue, decode = self.connect(), kombu.Queue(unique("q")), _channel.to_message
        bodies, released = listen(reading, queue, True), []

        def release_once(envelope, channel, tag):
            if not released:
                released.extend(it.release() for it in channel.jobs.deliveries())
            return decode(envelope, channel, tag)

        publish(self.connect(), None, queue.name, 1)
        with mock.patch.object(_channel, "to_message", release_once):
            drain(reading, bodies, 1)
        publish(self.connect(), None, queue.name, 2)
        self.assertEqual((drain(reading, bodies, 2), len(released)), ([1, 2], 1))

    def test_implied_binding_is_not_displaced(self):
        for is_temporary in (True, False):
            name, reading = unique("implied"), self.connect()
            exchange = kombu.Exchange(name)
            bodies = listen(reading, kombu.Queue(name, exchange, name), False)
            other = kombu.Queue(unique("tap"), exchange, name, auto_delete=is_temporary)
            listen(reading, other, False)
            publish(self.connect(), None, name, "first")
            drain(reading, bodies, 1)
            publish(self.connect(), exchange, name, "second")
            self.assertEqual(drain(reading, bodies, 2), ["first", "second"])

    def test_temporary_binding_expires_unless_it_is_consumed(self):
        exchange, connection = kombu.Exchange(unique("x")), self.connect()
        dead, live = (kombu.Queue(unique("q"), exchange, "k", exclusive=True) for _ in range(2))
        dead(self.connect()).declare()

        def route():
            router, cluster = _routing.Router(), connection.transport.cluster
            return {it.queue for it in router.route(cluster, exchange.name, "k")[1]}

        with mock.patch.object(_routing, "RENEWAL_S", 0.05):
            listen(connection, live, False)
            self.assertEqual(route(), {dead.name, live.name})
            later = mock.Mock(wraps=time, time=lambda: time.time() + _routing.TEMPORARY_S + 1)
            with mock.patch.object(_routing, "time", later):
                until(lambda: route() == {live.name}, "only the consumed binding is renewed")
                connection.release()
        self.assertEqual(route(), {live.name})

    def test_deleted_queue_loses_its_binding_and_too_many_raise(self):
        exchange, connection = kombu.Exchange(unique("x")), self.connect()
        first, second = (kombu.Queue(unique("q"), exchange, "k")(connection) for _ in range(2))
        with mock.patch.object(_routing, "DECLARED_MAX", 1):
            for _ in range(2):
                first.declare()
            self.assertRaisesRegex(OperationalError, f"{second.name}.* limit", second.declare)
        first.delete()
        publish(self.connect(), exchange, "k", 1)
        self.assertEqual(first.queue_declare(passive=True).message_count, 0)

    def test_events_store_no_binding_and_reach_every_kind_of_consumer(self):
        app = self.shop.new_app(event_exchange=unique("events"))
        reading, before = self.connect(), self.shop.client.list("pending", _routing.QUEUE)
        queues = [app.events.Receiver(reading).queue for _ in range(2)]
        lists = [listen(reading, queue, no_ack) for queue, no_ack in zip(queues, (True, False))]
        for mode in (1, 2):
            with app.events.Dispatcher(self.connect(), delivery_mode=mode) as dispatcher:
                dispatcher.send("task-failed", traceback=os.urandom(mode << 19).hex())
        for bodies in lists:
            sizes = [len(it["traceback"]) for it in drain(reading, bodies, 2)]
            self.assertEqual(sizes, [1 << 20, 2 << 20])
        self.assertEqual(self.shop.client.list("pending", _routing.QUEUE), before)

    def test_token_for_one_queue_is_enough_for_its_implied_binding(self):
        writing, name = self.connect_with("own"), "own"
        queue = kombu.Queue(name, exchange := kombu.Exchange(name), name)
        for headers in ({}, task_headers(), task_headers()):
            publish(writing, exchange, name, 1, declare=[queue], headers=headers)
        self.assertEqual(queue(writing).purge(), 3)
        self.assertRaisesRegex(OperationalError, DENIED, publish, writing, exchange, "other", 1)

    def test_copy_does_not_lower_the_size_limit_of_a_transient_message(self):
        exchange, reading = kombu.Exchange(unique("x"), "topic"), self.connect()
        send = partial(publish, self.connect(), exchange, "a", delivery_mode=1)
        with mock.patch.object(_broadcasts.Broadcaster, "_submit") as submit:
            send("")
        largest = "x" * (_core.JOB_BYTES_MAX - len(b"[%b]" % submit.call_args.args[1][0]))
        live = listen(reading, kombu.Queue(unique("q"), exchange, "#", auto_delete=True), True)
        with self.connect() as earlier:
            listen(earlier, queue := kombu.Queue(unique("q"), exchange, "#"), False)
        send(largest)
        self.assertRaises(MessageTooLarge, send, largest + "xxx")
        self.assertTrue(drain(reading, live, 1) == [largest])
        self.assertEqual(queue(reading).purge(), 1)

    def test_tasks_with_a_route_use_cached_bindings(self):
        exchange, writing = kombu.Exchange(unique("x"), "topic"), self.connect()
        queues = [kombu.Queue(unique("q"), exchange, key)(self.connect()) for key in "aab"]

        def send(key):
            publish(writing, exchange, key, [[], {}, {}], headers=task_headers())

        queues[1].declare()
        queues[0](writing).declare()
        with mock.patch.object(_routing, "CACHE_S", 3600):
            send("a")
            with mock.patch.object(Client, "list", side_effect=AssertionError):
                send("a")
            queues[2].declare()
            send("b")  # It has no route in the cache.
            late = kombu.Queue(unique("q"), exchange, "a")(self.connect())
            late.declare()
            publish(writing, exchange, "a", "not a task")
        self.assertEqual([it.purge() for it in (*queues, late)], [3, 3, 1, 1])


class Losses(Case):
    """A direct or topic message reaches each durable queue, or its publisher raises."""

    def declared(self, exchange, **options):
        queue = kombu.Queue(unique("q"), exchange, "k", **options)
        queue(self.connect()).declare()
        return queue

    def pending(self, queue):
        return len(self.shop.client.list("pending", queue.name))

    def test_durable_queue_keeps_messages_until_its_first_consumer(self):
        for no_ack in (False, True):
            exchange, reading = kombu.Exchange(unique("x"), "topic"), self.connect()
            queue = self.declared(exchange)
            publish(self.connect(), exchange, "k", "early", delivery_mode=1)
            self.assertEqual(self.pending(queue), 1)
            bodies = listen(reading, queue, no_ack)
            publish(self.connect(), exchange, "k", "late", delivery_mode=1)
            self.assertCountEqual(drain(reading, bodies, 2), ["early", "late"])

    def test_only_a_durable_queue_keeps_transient_messages_after_its_listener(self):
        exchange = kombu.Exchange(unique("x"), "topic")
        durable, *others = (self.declared(exchange, **it) for it in ({}, *NOT_DURABLE))
        with self.connect() as reading:
            for queue in (durable, *others):
                listen(reading, queue, True)
        send = partial(publish, self.connect(), exchange, "k", 1)
        with self.assertLogs("raftq", "WARNING") as logs:
            send(delivery_mode=1)
        for queue in (durable, *others):
            is_warned = queue.name in str(own_lines(logs))
            expected = (1, False) if queue is durable else (0, True)
            self.assertEqual((self.pending(queue), is_warned), expected)
        send(delivery_mode=2)
        send(delivery_mode=1, headers=task_headers())
        self.assertEqual(list(map(self.pending, others)), [2] * len(others))

    def test_any_queue_keeps_transient_messages_for_a_consumer_that_acknowledges(self):
        for options in NOT_DURABLE:
            queue = self.declared(kombu.Exchange(unique("x"), "topic"), **options)
            with self.connect() as reading:
                listen(reading, queue, False)
            publish(self.connect(), queue.exchange, "k", 1, delivery_mode=1)
            self.assertEqual(self.pending(queue), 1, options)

    def test_each_listener_gets_transient_messages_if_the_publisher_declares_the_queue(self):
        for options in NOT_DURABLE:
            queue = kombu.Queue(unique("q"), kombu.Exchange(unique("x"), "topic"), "k", **options)
            readers = [(it, listen(it, queue, True)) for it in (self.connect(), self.connect())]
            writing = self.connect()
            for number in range(3):
                publish(writing, queue.exchange, "k", number, delivery_mode=1, declare=[queue])
            self.assertEqual(self.pending(queue), 0, options)
            self.assertEqual([drain(*it, 3) for it in readers], [[0, 1, 2]] * 2, options)

    def test_each_consumer_of_a_fanout_queue_gets_each_message_without_a_token_for_it(self):
        token = self.token("celery", "celery.*")
        worker = self.shop.cli("token", "add", unique("t"), "--role", "worker", "--queue", "celery")
        queue = kombu.Queue(unique("q"), kombu.Exchange(unique("x"), "fanout"))
        with mock.patch.dict(os.environ, RAFTQ_TOKEN=worker.strip()):
            connections = [self.connect(token) for _ in range(3)]
            readers = [(it, listen(it, queue, it is connections[0])) for it in connections]
            publish(self.connect(token), queue.exchange, "", 1)
            kombu.Producer(self.connect(token)).publish(2, exchange=queue.exchange.name)
            self.assertEqual([drain(*it, 2) for it in readers], [[1, 2]] * 3)
        self.assertEqual(self.pending(queue), 0)

    def test_task_queue_with_celerys_default_binding_needs_no_token_for_bindings(self):
        default, mail, keyed = unique("default"), unique("q"), unique("q")
        token = self.token(default, "q-*")
        app = self.shop.new_app(
            broker_url=f"raftq://:{token}@{self.shop.addr(1)}",
            task_default_queue=default,
            task_queues=[kombu.Queue(default), kombu.Queue(mail), kombu.Queue(keyed, None, "k")],
        )
        app.send_task("note", queue=mail)
        queue = app.amqp.queues[mail]
        self.assertEqual(self.pending(queue), 1)
        self.assertRaisesRegex(OperationalError, DENIED, listen, self.connect(token), queue, False)
        for other in (app.amqp.queues[keyed], kombu.Queue(unique("q"), queue.exchange, default)):
            self.assertRaisesRegex(OperationalError, DENIED, other(self.connect(token)).declare)

    def test_events_and_commands_are_not_kept_for_durable_queues(self):
        app = self.shop.new_app(control_exchange=unique("control"), event_exchange=unique("events"))
        exchanges = app.control.mailbox.exchange, kombu.Exchange(app.conf.event_exchange, "topic")
        queues = [kombu.Queue(unique("q"), it, "#") for it in exchanges]
        for queue in queues:
            queue(self.connect()).declare()
        app.control.enable_events()
        with app.events.Dispatcher(self.connect()) as dispatcher:
            dispatcher.send("worker-heartbeat")
        self.assertEqual(list(map(self.pending, queues)), [0, 0])

    def test_binding_that_is_added_to_a_consumed_queue_delivers(self):
        queue = self.declared(kombu.Exchange(unique("x"), "topic"), exclusive=True)
        bodies = listen(reading := self.connect(), queue, True)
        for count, kind in enumerate(("topic", "fanout", "direct"), 1):
            (exchange := kombu.Exchange(unique("x"), kind)(reading)).declare()
            queue(reading).bind_to(exchange, "k")
            publish(self.connect(), kombu.Exchange(exchange.name, kind), "k", kind, delivery_mode=1)
            self.assertEqual(drain(reading, bodies, count)[count - 1 :], [kind])

    def test_denied_binding_raises(self):
        narrow = self.connect_with("q-*", "celery.events", "celery.broadcasts")
        for kind in ("direct", "topic", "fanout"):
            exchange = kombu.Exchange(unique("x"), kind)
            for auto_delete in (False, True):
                queue = kombu.Queue(unique("q"), exchange, "k", auto_delete=auto_delete)
                with self.assertRaisesRegex(OperationalError, DENIED, msg=(kind, auto_delete)):
                    listen(narrow, queue, True)

    def test_reader_cannot_declare_a_binding(self):
        reader = self.connect(self.shop.token("reader"))
        queue = kombu.Queue(unique("q"), kombu.Exchange(unique("x")), "k")
        self.assertRaisesRegex(OperationalError, DENIED, queue(reader).declare)

    def test_publisher_that_may_not_read_the_bindings_raises(self):
        narrow = self.connect_with("q-*", "celery.events", "celery.broadcasts")
        for kind in ("direct", "topic"):
            self.declared(exchange := kombu.Exchange(unique("x"), kind))
            for mode in (1, 2):
                with self.assertRaisesRegex(OperationalError, DENIED, msg=(kind, mode)):
                    publish(narrow, exchange, "k", 1, delivery_mode=mode)

    def test_recommended_token_declares_and_publishes(self):
        writing = self.connect_with("q-*", "celery.*")
        for kind in ("direct", "topic"):
            queue = kombu.Queue(unique("q"), kombu.Exchange(unique("x"), kind), "k")
            publish(writing, queue.exchange, "k", 1, delivery_mode=1, declare=[queue])
            self.assertEqual(self.pending(queue), 1, kind)

    def test_durable_queue_that_rejects_a_message_raises(self):
        narrow = self.connect_with("celery.*", "own")
        for kind in ("direct", "topic"):
            self.declared(exchange := kombu.Exchange(unique("x"), kind))
            own = kombu.Queue("own", exchange, "k")
            for mode in (1, 2):
                send = partial(publish, exchange=exchange, key="k", delivery_mode=mode)
                self.assertRaises(OperationalError, send, narrow, body=1)
                self.assertRaises(OperationalError, send, narrow, body=1, declare=[own])
                self.assertRaises(MessageTooLarge, send, self.connect(), body="x" * (1 << 20))

    def test_forbidden_temporary_queue_raises_only_if_it_is_the_only_route(self):
        exchange, narrow = kombu.Exchange(unique("x")), self.connect_with("celery.*", "mine")
        tap, own = self.declared(exchange, auto_delete=True), kombu.Queue("mine", exchange, "k")
        for headers in ({}, task_headers()):
            self.assertRaises(OperationalError, publish, narrow, exchange, "k", 1, headers=headers)
        own(self.connect()).declare()
        with mock.patch.dict(_core._frames._warned, clear=True), self.assertLogs("raftq") as logs:
            publish(narrow, exchange, "k", 1)
        self.assertIn(f"queue {tap.name} misses", str(own_lines(logs)))
        self.assertEqual(self.pending(own), 1)

    def test_event_without_a_token_for_events_raises(self):
        narrow, exchange = self.connect_with("celery.bindings"), kombu.Exchange("celeryev", "topic")
        for mode in (1, 2):
            with self.assertRaisesRegex(OperationalError, "celery.events"):
                publish(narrow, exchange, "a", 1, delivery_mode=mode)

    @mock.patch("raftq.celery._consumer.TRY_SECONDS", DEADLINE_S)
    def test_listener_without_a_workers_token_gets_transient_messages(self):
        token, writing = self.token("celery.*"), self.connect(self.token())

        def is_logged(reading, logs):
            drain(reading, [], 0)
            return "only transient" in str(logs.output)

        for auto_delete in (False, True):
            exchange, reading = kombu.Exchange(unique("x"), "topic"), self.connect(token)
            queue = kombu.Queue(unique("q"), exchange, "#", auto_delete=auto_delete)
            with mock.patch.dict(os.environ, RAFTQ_TOKEN=token), self.assertLogs("raftq") as logs:
                bodies = listen(reading, queue, True)
                for number in (1, 2):  # The first one precedes the consumer's registration.
                    publish(writing, exchange, "a", number, delivery_mode=1)
                    self.assertEqual(drain(reading, bodies, number)[number - 1 :], [number])
                until(partial(is_logged, reading, logs), "the warning")
            self.assertEqual(self.pending(queue), 0 if auto_delete else 2)


class Renewals(Case):
    """The clock advances by less than a binding's lifetime, so that no binding is created again."""

    def setUp(self):
        self.exchange, self.elapsed = kombu.Exchange(unique("x"), "topic"), 0.0
        self.period = _routing.RENEWAL_S
        self.cluster = self.connect().transport.cluster
        clock = mock.Mock(wraps=time, time=lambda: time.time() + self.elapsed)
        self.patch(_routing, "time", clock)
        # Each release of the semaphore ends one regular pause between renewals.
        self.ticks, wait = threading.Semaphore(0), threading.Event.wait

        def wait_for_tick(event, timeout=None):
            if timeout != self.period:
                return wait(event, timeout)
            while not (wait(event, 0.01) or self.ticks.acquire(blocking=False)):
                pass
            return event.is_set()

        self.patch(threading.Event, "wait", wait_for_tick)

    def patch(self, owner, name, value):
        patch = mock.patch.object(owner, name, value, create=True)
        self.addCleanup(patch.stop)
        patch.start()

    def queue(self, key="a.#", **options):
        return kombu.Queue(unique("q"), self.exchange, key, **{"auto_delete": True, **options})

    def jobs(self, status=None):
        batch = _routing.hashed_id(_routing.DECLARED, self.exchange.name)
        return self.shop.client.list(status, batch=batch)

    def routed(self):
        _, declared = _routing.Router().route(self.cluster, self.exchange.name, "a")
        return {it.queue for it in declared}

    def renew(self, count=1):
        """Waits until the consumer has replaced its job, and `count` jobs are left."""
        before = {it["id"] for it in self.jobs("pending")}

        def is_renewed():
            after = {it["id"] for it in self.jobs("pending")}
            return after - before and len(after) == count

        self.elapsed += self.period
        self.ticks.release()
        until(is_renewed, "the renewal")

    def test_binding_is_renewed_before_it_expires(self):
        queue, writing = self.queue(), self.connect()
        with self.connect() as earlier:
            listen(earlier, queue, True)
        self.elapsed += self.period / 3  # The consumer restarts.
        bodies = listen(reading := self.connect(), queue, True)
        for number in range(5):
            self.renew()
            publish(writing, self.exchange, "a", number)
        self.assertEqual(drain(reading, bodies, 5), [*range(5)])
        until(lambda: len(self.jobs()) == 1, "the old jobs are purged")
        reading.release()
        self.elapsed += _routing.TEMPORARY_S
        self.assertEqual(self.routed(), set())

    def test_renewal_needs_no_admin_and_no_room_for_another_binding(self):
        self.patch(_routing, "DECLARED_MAX", 1)
        token = self.shop.cli("token", "add", unique("token"), "--queue", "celery.*").strip()
        queue = self.queue(exclusive=True)
        listen(self.connect(token=token), queue, True)
        for _ in range(4):
            self.renew()
        self.assertEqual(self.routed(), {queue.name})

    def test_binding_that_is_added_to_a_consumed_queue_is_renewed(self):
        queue, reading = kombu.Queue(unique("q"), auto_delete=True), self.connect()
        listen(reading, queue, True)
        queue(reading).bind_to(self.exchange(reading), "a")
        self.renew()

    def test_failed_renewal_is_repeated_before_the_next_one_is_due(self):
        self.patch(_routing, "RENEWAL_RETRY_S", 0.01)
        listen(self.connect(), self.queue(), True)
        with lose_responses(3), self.assertLogs("raftq", "WARNING"):
            self.patch(_core._frames, "_warned", {})
            self.renew()

    def test_polling_renews_once_even_with_cached_bindings(self):
        self.patch(_routing, "UNCACHED_MAX", 0)
        self.patch(_routing, "CACHE_S", 3600)
        queue = self.queue()(self.connect())
        queue.declare()
        for _ in range(4):
            self.elapsed += self.period
            before = self.jobs("pending")
            queue.get()
            (renewed,) = self.jobs("pending")
            queue.get()
            self.assertNotIn(renewed, before)
            self.assertEqual(self.jobs("pending"), [renewed])
        self.assertEqual(self.routed(), {queue.name})

    def test_durable_declaration_outlasts_a_temporary_one(self):
        queue = self.queue()
        queue(self.connect()).declare()
        kombu.Queue(queue.name, self.exchange, "a.#")(self.connect()).declare()
        self.elapsed += 2 * _routing.TEMPORARY_S
        self.assertEqual(self.routed(), {queue.name})


class Degraded(Case):
    """A request that a message or consumer can do without neither raises nor waits for long."""

    def setUp(self):
        self.shop = Shop()
        self.addCleanup(self.shop.close)
        for patch in (
            mock.patch.multiple(_cluster, BRIEF_TIMEOUT_S=0.3, BRIEF_PAUSE_S=3600, create=True),
            mock.patch.dict(_core._frames._warned, clear=True),
        ):
            self.addCleanup(patch.stop)
            patch.start()

    def test_consumers_start_on_a_full_cluster(self):
        shop, exchange = self.shop, kombu.Exchange("orders")
        durable = kombu.Queue("durable", exchange, "a")
        temporary, polled = (kombu.Queue(it, exchange, it, auto_delete=True) for it in "bc")
        with self.connect() as earlier:
            listen(earlier, durable, False)
        for queue in (durable, temporary, polled):
            publish(self.connect(), None, queue.name, queue.name)
        shop.cli("cluster", "limits", "--resident-max", "1MiB")

        def fill():
            """A stall can give another error, because the timeout is short."""
            client.submit_batch([{"payload": b"", "queue": "backlog"}] * 500)
            try:
                client.submit(payload=b"", queue="backlog")
            except _core.RaftqError as error:
                return error.code == _core.RESOURCE_EXHAUSTED

        with Client(shop.addrs, 1) as client:
            until(fill, "the cluster is full")
        with self.assertLogs("raftq", "WARNING"):
            reading = self.connect()
            lists = listen(reading, durable, False), listen(reading, temporary, True)
            polled(reading).declare()
            self.assertEqual(polled(self.connect()).get(no_ack=True).payload, "c")
        self.assertEqual([drain(reading, it, 1) for it in lists], [["durable"], ["b"]])

    def test_buffered_event_and_temporary_queue_do_not_wait_for_an_outage(self):
        exchange, writing = kombu.Exchange("orders", "topic"), self.connect()
        producer = kombu.Producer(writing, kombu.Exchange("celeryev", "topic"))
        broadcaster = writing.transport.broadcaster
        producer.declare()
        broadcaster.buffers_events, broadcaster._sender = True, mock.Mock()  # It only buffers.
        self.shop.kill()
        spy = mock.patch.object(Client, "list", autospec=True, side_effect=Client.list)
        with spy as reads, self.assertLogs("raftq", "WARNING") as logs:
            for number in range(10):
                producer.publish(number, "a", delivery_mode=1)
                kombu.Queue(unique("q"), exchange, "#", auto_delete=True)(writing).declare()
        self.assertEqual((len(broadcaster._events), reads.call_count), (10, 1))
        self.assertEqual(len(own_lines(logs)), 1)

    def test_further_consumer_of_broadcasts_starts_during_an_outage(self):
        exchange, reading = kombu.Exchange("orders", "topic"), self.connect()
        bodies, broadcaster = [], reading.transport.broadcaster
        for listener in (bool, bodies.append):
            self.addCleanup(broadcaster.unsubscribe, _broadcasts.EVENTS, listener)
        broadcaster.subscribe(_broadcasts.EVENTS, bool)
        self.shop.kill()
        with self.assertLogs("raftq", "WARNING") as logs:
            broadcaster.subscribe(_broadcasts.EVENTS, bodies.append)
        self.assertIn(_broadcasts.NO_POSITION, str(own_lines(logs)))
        self.shop.start_nodes()
        publish(reading, exchange, "a", 1, delivery_mode=1)
        until(lambda: bodies, "the broadcast")

    def test_failed_copy_raises_and_its_retry_stores_each_message_once(self):
        exchange, reading = kombu.Exchange("orders", "topic"), self.connect()
        queues = [kombu.Queue(name, exchange, "#")(reading) for name in ("first", "full")]
        for queue in queues:
            queue.declare()
        # kombu 5.6 cannot declare a producer's own exchange again in a retry.
        options = {"exchange": exchange.name, "declare": [exchange]}
        send = partial(kombu.Producer(self.connect()).publish, 1, "a", 1, **options)
        with full_once("full"):
            self.assertRaises(_cluster.Unavailable, send)
        self.assertEqual([it.purge() for it in queues], [1, 0])
        with full_once("full"):
            send(retry=True, retry_policy={"max_retries": 3, "interval_start": 0})
        self.assertEqual([it.purge() for it in queues], [1, 1])

    def test_durable_binding_that_cannot_be_stored_raises(self):
        queue = kombu.Queue("new", kombu.Exchange("orders"), "a")(self.connect())
        with full_once(_routing.QUEUE):
            self.assertRaises(_cluster.Unavailable, queue.declare)

    def test_transient_message_in_a_worker_raises_if_its_routes_are_unknown(self):
        writing, down = self.connect(), _core.RaftqError("down", _core.UNAVAILABLE, "UNAVAILABLE")
        writing.transport.broadcaster.buffers_events = True
        with mock.patch.object(Client, "list", side_effect=down):
            with self.assertRaises(_cluster.Unavailable):
                publish(writing, kombu.Exchange("orders", "topic"), "a", 1, delivery_mode=1)


class Publishing(Case):
    @unittest.skipIf(celery.VERSION < (5, 7), "Celery 5.7 is the first to repeat a callback itself")
    def test_callback_that_celery_repeats_stores_one_job(self):
        for protocol in (1, 2):
            app, name = self.shop.new_app(task_protocol=protocol), str(uuid.uuid4())
            send = partial(app.amqp._retry_publish, app.tasks["note"].s("x").apply_async)
            for jobs in (1, 2):  # The second call reuses the id on purpose.
                with lose_responses(2), self.assertLogs("celery", "WARNING"):
                    send(task_id=name)
                self.assertEqual(len(self.shop.client.list(meta={"celery_id": name})), jobs)

    def test_broadcast_that_kombu_repeats_arrives_once(self):
        exchange, reading = kombu.Exchange(unique("x"), "fanout"), self.connect()
        bodies = listen(reading, kombu.Queue(unique("q"), exchange, auto_delete=True), True)
        for _ in range(2):
            with lose_responses(1):
                options = {"retry": True, "retry_policy": {"max_retries": 3}, "declare": [exchange]}
                kombu.Producer(self.connect()).publish("same", exchange=exchange.name, **options)
        self.assertEqual(drain(reading, bodies, 2), ["same", "same"])

    def listening(self, kind):
        """Returns an exchange of another connection, and a function that returns its messages."""
        exchange, reading = kombu.Exchange(unique("x"), kind), self.connect()
        bodies = listen(reading, kombu.Queue(unique("q"), exchange, "k", auto_delete=True), True)
        (bound := exchange(self.connect())).declare()
        return bound, partial(drain, reading, bodies)

    def test_publish_that_has_succeeded_is_not_taken_for_a_retry(self):
        for kind, mode in (("fanout", 2), ("direct", 2), ("topic", 1), ("topic", 2)):
            (exchange, received), shared = self.listening(kind), {}
            new = partial(exchange.Message, b"1", mode, content_type="application/json")
            message = new()
            for each in (message, message, new(shared), new(shared)):
                exchange.publish(each, "k")
            self.assertEqual(received(4), [1] * 4, kind)

    def test_only_the_same_message_after_a_failure_is_a_retry(self):
        queue, shared = kombu.Queue(unique("q"))(self.connect()), {}
        channel = queue.channel
        first, second = (channel.prepare_message(it, properties=shared) for it in "12")
        for after_failure, count in (([first], 1), ([first, first], 2), ([second], 2)):
            with lose_responses(1), self.assertRaises(_cluster.Unavailable):
                channel.basic_publish(first, "", queue.name)
            for message in after_failure:
                channel.basic_publish(message, "", queue.name)
            self.assertEqual(queue.purge(), count)

    def test_threads_publish_one_message_at_the_same_time(self):
        exchange, received = self.listening("fanout")
        message = exchange.Message(b"1", content_type="application/json")
        both, submit = threading.Barrier(2), _broadcasts.Broadcaster._submit

        def submit_together(*args):
            both.wait(DEADLINE_S)
            submit(*args)

        with mock.patch.object(_broadcasts.Broadcaster, "_submit", submit_together):
            with ThreadPoolExecutor() as pool:
                list(pool.map(exchange.publish, [message] * 2))
        self.assertEqual(received(2), [1, 1])

    def test_task_that_is_published_again_from_its_signal_is_another_job(self):
        sent = {}

        def record(body, headers, properties, **_):
            sent.update(body=body, headers=headers, **properties)

        celery.signals.before_task_publish.connect(record)
        self.addCleanup(celery.signals.before_task_publish.disconnect, record)
        result = self.shop.send("note", "x")
        for _ in range(2):
            publish(self.connect(), None, "celery", **sent)
        self.assertEqual(len(self.shop.client.list(meta={"celery_id": result.id})), 3)

    def test_commands_have_no_size_limit(self):
        app, reading = self.shop.new_app(control_exchange=unique("control")), self.connect()
        bodies = listen(reading, app.control.mailbox.get_queue(unique("q")), True)
        texts = ['é"\\' * 500_000, os.urandom(1 << 20).hex(), "small"]
        for text in texts:
            app.control.broadcast("anything", {"text": text})
        seen = [it["arguments"]["text"] for it in drain(reading, bodies, len(texts))]
        self.assertTrue(seen == texts, [len(it) for it in seen])
        with self.assertRaises(MessageTooLarge):
            publish(reading, kombu.Exchange("users", "fanout"), "", "x" * (1 << 20))

    def test_caller_waits_beyond_its_timeout_for_a_large_reply(self):
        mailbox, reading = self.shop.app.control.mailbox, self.connect()
        queue, text, compress = mailbox.reply_queue, "x" * (1 << 20), _broadcasts.compress
        bodies, expected = listen(reading, queue, True), reading.transport.inbox.expected

        def compress_slowly(*args):
            until(lambda: expected, "the announcement")
            time.sleep(0.2)  # beyond the caller's timeout
            return compress(*args)

        with mock.patch.object(_broadcasts, "compress", compress_slowly):
            with ThreadPoolExecutor() as pool:
                pool.submit(publish, self.connect(), queue.exchange, queue.routing_key, text)
                until(lambda: expected, "the announcement")
                reading.drain_events(timeout=0.01)
        self.assertTrue(bodies == [text] and not expected)

    def test_incomplete_messages_are_bounded(self):
        feed = _broadcasts._Feed(self.shop.client, "q", {})
        with self.assertLogs("raftq", "WARNING"):
            for number in range(_broadcasts.INCOMPLETE_MESSAGES_MAX + 1):
                list(feed._joined({"part_of": number, "count": 2, "start": 0, "body": ""}))
        self.assertEqual(len(feed._parts), _broadcasts.INCOMPLETE_MESSAGES_MAX)


class Workers(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        flags = "-P", "solo", "--prefetch-multiplier", "1"
        with ThreadPoolExecutor() as pool:
            other = pool.submit(cls.shop.worker, *flags, "-Q", "other")
            cls.worker = cls.shop.worker(*flags, "-Q", "celery", settings={"task_protocol": 1})
            cls.other_worker = other.result()

    def test_requeued_task_slows_down(self):
        delays = list(map(_requests._requeue_delay_ms, range(_core.RETRY_AFTERS_MAX)))
        self.assertEqual((delays[:7], delays), ([0, 0, 0, 0, 0, 5, 20], sorted(delays)))
        self.assertEqual((delays[-1], round(sum(delays) / 3_600_000)), (60_000, 15))
        shop, name, start = self.shop, unique("requeue"), time.monotonic()
        result = shop.send("requeue_until_open", name)
        until(lambda: shop.runs(name) > 13, "the first tries")
        self.assertGreater(time.monotonic() - start, sum(delays[:13]) / 1000)
        shop.open(name)
        shop.ended(result, "completed")

    def test_failure_is_stored_when_a_requeued_task_has_no_tries_left(self):
        shop, queue = self.shop, unique("requeue")
        result = shop.send("requeue_until_open", queue, queue=queue)
        other = _core.Worker(shop.addrs)

        def postpone(job):
            if job.attempt == _core.RETRY_AFTERS_MAX:
                shop.cli("queue", "pause", queue)
                other.stop()
            raise _core.RetryAfter(0)

        other.task(queue)(postpone)
        other.run()
        shop.cli("queue", "resume", queue)
        shop.app.control.add_consumer(queue, destination=[self.worker.hostname])

        def has_failed():
            shop.call("run-now", result.id)
            return shop.job(result)["status"] == "failed"

        until(has_failed, "the job fails")
        self.assertRaisesRegex(Reject, "the database is down", value, result)
        self.assertEqual(shop.runs(queue), 3)

    def test_delays_of_protocol_1_wait_in_the_cluster(self):
        shop, app = self.shop, self.shop.new_app(task_protocol=1)
        result = app.tasks["count_down"].delay(1, countdown=3600)
        until(lambda: shop.job(result)["attempt"] == 2, "the retry is scheduled")
        self.assertGreater(shop.job(result)["held_ms"] / 1000, time.time() + 1800)
        self.assertEqual(value(shop.send("total", [1])), 1)
        shop.cli("run-now", result.id)
        self.assertEqual(value(result), 1)
        self.assertEqual(
            value(app.tasks["total"].apply_async([[2]], countdown=0.1, queue="other")), 2
        )

    def test_worker_with_many_revoked_ids_starts_and_teaches_them(self):
        shop, ids = self.shop, [str(uuid.uuid4()) for _ in range(30_000)]
        path, revoked = str(shop.folder / "state"), LimitedSet()
        revoked.update(ids)
        Persistent(mock.Mock(revoked=revoked), path).save()
        starting = shop.worker("-P", "solo", "-Q", "none", "--statedb", path, mingle=True)
        inspect = shop.app.control.inspect([self.worker.hostname], timeout=DEADLINE_S)
        until(lambda: set(inspect.revoked()[self.worker.hostname]) == set(ids), "the ids arrive")
        starting.kill()
        self.assertTrue(shop.app.control.ping([self.other_worker.hostname], timeout=DEADLINE_S))
