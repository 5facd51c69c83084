"""Routing, messages, broadcasts, credentials and settings."""

import contextlib
import functools
import os
import signal
import socket
import sys
import threading
import time
import unittest
from unittest import mock

import kombu
from celery import group
from celery.exceptions import ImproperlyConfigured
from celery.utils import worker_direct
from celery_support import DEADLINE_S, Shop, own_lines, support, unique, until, value
from kombu.exceptions import OperationalError
from raftq import Client, _core
from raftq.celery import _bootstep, _broadcasts, _cluster, _consumer
from raftq.celery._routing import Binding


@contextlib.contextmanager
def recorded_calls(owner, name):
    """Yields the arguments of this thread's calls. Those of earlier tests may still be running."""
    calls, original, thread = [], getattr(owner, name), threading.current_thread()

    def record(*args, **options):
        if threading.current_thread() is thread:
            calls.append(args)
        return original(*args, **options)

    with mock.patch.object(owner, name, record):
        yield calls


class WithWorker(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.shop = Shop(worker_direct=True)
        cls.addClassCleanup(cls.shop.close)
        cls.worker = cls.shop.worker()

    def control(self, command, *args):
        method = getattr(self.shop.app.control, command)
        (reply,) = method(*args, destination=[self.worker.hostname], reply=True, timeout=DEADLINE_S)
        self.assertIn("ok", reply[self.worker.hostname])

    def test_publisher_needs_no_knowledge_of_the_bindings(self):
        app = self.shop.new_app(task_queues=None)
        result = app.send_task("total", [[1]], exchange="media", routing_key="video.hd.new")
        self.assertEqual(self.shop.ended(result, "completed")["queue"], "videos")
        with self.assertRaisesRegex(OperationalError, "no queue is bound to exchange 'media'"):
            app.send_task("total", [[1]], exchange="media", routing_key="audio.new")

    def test_queue_names_that_raftq_rejects_are_mapped(self):
        for queue in ("a queue: with/odd@characters" * 3, worker_direct(self.worker.hostname)):
            self.assertEqual(value(self.shop.send("total", [2], queue=queue)), 2)

    def test_broadcast_task_reaches_every_worker(self):
        second, name = self.shop.worker("-P", "solo"), unique("broadcast")
        self.shop.send("note", name, queue="everyone")
        until(lambda: self.shop.runs(name) == 2, "both workers run it")
        self.assertEqual(second.stop(), 0)

    def test_revoked_group_member_reaches_a_worker(self):
        shop = self.shop
        (member,) = group(shop.app.tasks["note"].s("member").set(queue="later"))().results
        member.revoke()
        inspect = shop.app.control.inspect([self.worker.hostname], timeout=DEADLINE_S)
        until(lambda: member.id in inspect.revoked()[self.worker.hostname], "the revoke arrives")
        self.assertEqual(shop.job(member)["status"], "pending")
        self.control("add_consumer", "later")
        shop.ended(member, "cancelled")
        self.assertEqual(shop.runs("member"), 0)

    def test_running_task_survives_changes_of_queues_and_processes(self):
        shop = self.shop
        self.control("add_consumer", "extra")
        running = shop.begin("hold_late", queue="extra")
        self.control("cancel_consumer", "extra")
        self.control("pool_grow", 1)
        until(lambda: any(it["slots"] == 12 for it in shop.registered(self.worker)), "more slots")
        left = shop.send("total", [1], queue="extra")
        self.assertEqual(value(shop.send("total", [2])), 2)
        shop.open(running.gate)
        self.assertEqual(shop.ended(running, "completed")["attempt"], 1)
        self.assertEqual((shop.runs(running.gate), shop.job(left)["status"]), (1, "pending"))

    def test_reused_id_runs_again(self):
        name = unique("twice")
        first = self.shop.send("note", name)
        self.shop.ended(first, "completed")
        self.shop.send("note", name, task_id=first.id)
        until(lambda: self.shop.runs(name) == 2, "the second run")
        self.shop.client.purge([self.shop.job(first)["id"]])
        self.shop.send("note", name, task_id=first.id)
        until(lambda: self.shop.runs(name) == 3, "the third run")

    def test_repeated_publish_stores_one_job(self):
        call, lost = Client.call, []

        def lose_first_response(client, kind, *args):
            response = call(client, kind, *args)
            if kind == _core.SUBMIT_JOB and not lost:
                lost.append(response)
                raise _core.OutcomeUnknown("lost", unknown=True)
            return response

        with mock.patch.object(Client, "call", lose_first_response):
            result = self.shop.send("total", [1])
        self.assertEqual(len(lost), 1)
        self.assertEqual(len(self.shop.client.list(meta={"celery_id": result.id})), 1)

    def test_retry_that_cannot_stay_in_its_job_gets_a_new_one(self):
        count_down = self.shop.app.tasks["count_down"]
        for options in ({"queue": "videos"}, {"priority": 7}, {"headers": {"x": "x" * 70_000}}):
            result = count_down.delay(1, **options)
            self.assertEqual(value(result), 1)
            self.assertIn(b"retried as a new job", self.shop.ended(result, "completed")["stdout"])
        name = unique("again")
        self.shop.send("retry_and_succeed", name)
        until(lambda: self.shop.runs(name) == 2, "the retry of a task that succeeded")

    def test_serializers_compression_and_protocol_1(self):
        for options in ({"serializer": "pickle"}, {"compression": "zlib"}):
            self.assertEqual(value(self.shop.send("count_down", 1, **options)), 1)
        self.shop.ended(self.shop.send("note", "é\U0001f600"), "completed")
        result = self.shop.new_app(task_protocol=1).tasks["total"].delay([4])
        self.assertEqual(self.shop.ended(result, "completed")["options"]["meta"]["task"], "total")

    def test_messages_that_cannot_run_fail_their_jobs(self):
        shop = self.shop
        for result, error in (
            (shop.app.send_task("unknown"), "NotRegistered: unknown"),
            (shop.send("total", [1], expires=-1), "expired"),
            (shop.send("total", [1], serializer="msgpack"), "ContentDisallowed"),
        ):
            self.assertIn(error, shop.ended(result, "failed")["error"])
        job = shop.client.submit(payload=b"[1]", queue="celery")
        self.assertIn("not a kombu message", shop.client.wait([job], DEADLINE_S)[job]["error"])

    def test_forked_child_publishes_and_leaves_the_parent_connected(self):
        with self.shop.app.connection() as connection:
            queue = connection.SimpleQueue(unique("forked"))
            queue.put(1)
            message = queue.get(timeout=DEADLINE_S)
            inbox = connection.transport.inbox
            if not (child := os.fork()):
                code = 1
                try:
                    queue.put(2)
                    is_shared = connection.transport.inbox is inbox
                    connection.close()
                    code = int(is_shared)
                finally:
                    os._exit(code)
            self.assertEqual(os.waitpid(child, 0)[1], 0)
            self.assertEqual(queue.get(timeout=DEADLINE_S).payload, 2)
            self.assertEqual(queue.qsize(), 0)
            message.ack()

    def test_plain_messages_are_acknowledged_or_return(self):
        name = unique("plain")
        with self.shop.app.connection() as connection:
            queue = connection.SimpleQueue(name)
            for number in range(3):
                queue.put(number)
            queue.get_nowait().requeue()
            queue.get_nowait().ack()
            self.assertEqual(queue.get_nowait().payload, 1)
        with self.shop.app.connection() as connection:
            queue = connection.SimpleQueue(name, no_ack=True)
            self.assertEqual([queue.get_nowait().payload for _ in range(2)], [1, 2])
            self.assertRaises(queue.Empty, queue.get_nowait)

    def test_liveness_probe_of_the_guide_needs_no_application(self):
        probe = [sys.executable, "-m", "celery", "--config", "raftq.celery", "-b", self.shop.url]
        probe += ["inspect", "ping", "-d"]
        self.assertIn("pong", self.shop.run(*probe, self.worker.hostname, "-t", str(DEADLINE_S)))
        self.shop.run(*probe, "nobody@test", code=69)

    def test_beat(self):
        name = unique("beat")
        schedule = {"beat_schedule": {name: {"task": "note", "schedule": 0.1, "args": [name]}}}
        beat = self.shop.spawn_celery(
            name, "beat", "-s", self.shop.folder / name, settings=schedule
        )
        until(lambda: self.shop.runs(name) >= 2, "two periodic runs")
        beat.kill()


class Separate(unittest.TestCase):
    def start(self, **settings):
        shop = Shop(**settings)
        self.addCleanup(shop.close)
        return shop

    def test_new_worker_learns_the_revoked_ids(self):
        shop = self.start()
        first = shop.worker("-P", "solo")
        shop.app.control.revoke("an id", [first.hostname], reply=True, timeout=DEADLINE_S)

        def has_learned():  # Celery waits for the other workers for only a second.
            second = shop.worker("-P", "solo", mingle=True)
            inspect = shop.app.control.inspect([second.hostname], timeout=DEADLINE_S)
            return "an id" in inspect.revoked()[second.hostname]

        until(has_learned, "a new worker knows the id")

    def test_worker_consumes_more_queues_than_a_raftq_worker(self):
        shop, queues = self.start(), [f"q{number}" for number in range(_core.WORKER_QUEUES_MAX + 1)]
        shop.worker("-P", "solo", "-Q", ",".join(queues))
        for result in [shop.send("total", [1], queue=queue) for queue in queues]:
            shop.ended(result, "completed")

    def test_subscriber_pauses_for_other_queues_only_once_it_has_caught_up(self):
        shop = self.start()
        position = _broadcasts._now(shop.client)
        feed = _broadcasts._Feed(shop.client, _broadcasts.BROADCASTS, position)
        shop.client.submit_batch({"payload": b"", "queue": "other"} for _ in range(5000))
        pause = (_broadcasts.POLL_PAUSE_S,)
        with recorded_calls(time, "sleep") as sleeps:
            for _ in range(4):  # A page covers 1,024 changes.
                self.assertEqual(list(feed.poll()), [])
            self.assertEqual(sleeps.count(pause), 1)
            self.assertEqual(list(feed.poll()), [])
            self.assertEqual(sleeps.count(pause), 2)

    def test_subscriber_polls_after_the_node_had_no_room_to_wait(self):
        shop = self.start()
        feed = _broadcasts._Feed(shop.client, _broadcasts.EVENTS, _broadcasts._now(shop.client))
        call, waits = Client.call, []

        def reject_waits(client, kind, body, *args):
            if kind == _broadcasts.WATCH and "wait_ms" in body:
                waits.append(body)
                raise _core.RaftqError("full", _core.RESOURCE_EXHAUSTED, "RESOURCE_EXHAUSTED")
            return call(client, kind, body, *args)

        with mock.patch.object(shop.client, "call", functools.partial(reject_waits, shop.client)):
            self.assertEqual([*feed.poll(), *feed.poll()], [])
            with shop.app.events.default_dispatcher() as dispatcher:
                dispatcher.send("worker-heartbeat")
            self.assertEqual(len(list(feed.poll())), 1)
        self.assertEqual(len(waits), 1)

    def test_subscribers_avoid_a_silent_node(self):
        shop = self.start()
        silent = shop.enter_context(socket.create_server(("127.0.0.1", 0)))
        silent.setblocking(False)
        urls = [f"raftq://127.0.0.1:{silent.getsockname()[1]}", shop.url]
        cluster = _cluster.Cluster(_cluster.Settings.parse(urls, {}))
        position = _broadcasts._now(shop.enter_context(cluster.client))
        with contextlib.suppress(BlockingIOError):  # The search for the leader may have tried it.
            silent.accept()[0].close()
        with mock.patch.object(_broadcasts, "WATCH_MS", 1):
            for _ in range(20):
                feed = _broadcasts._Feed(shop.enter_context(cluster.new_client()), "q", position)
                self.assertEqual([*feed.poll(), *feed.poll()], [])
        self.assertRaises(BlockingIOError, silent.accept)

    def test_connection_timeout_excludes_a_slow_lookup(self):
        shop, real = self.start(), socket.getaddrinfo
        url = shop.url.replace("127.0.0.1", "slow.test")
        app = shop.new_app(url=url, broker_connection_timeout=1)

        def look_up(_name, *rest):
            time.sleep(2)
            return real("127.0.0.1", *rest)

        with mock.patch("socket.getaddrinfo", look_up):
            result = app.tasks["note"].apply_async(["slow"], retry=False)
        self.assertEqual(shop.job(result)["status"], "pending")

    def test_only_a_fanout_queue_without_auto_delete_logs_a_warning(self):
        shop, exchange = self.start(), kombu.Exchange("orders", type="fanout")
        with shop.app.connection() as connection, self.assertLogs("raftq", "WARNING") as logs:
            kombu.Queue("temporary", exchange, auto_delete=True)(connection).declare()
            kombu.Queue("direct", kombu.Exchange("other"))(connection).declare()
            kombu.Queue("billing", exchange)(connection).declare()
        (line,) = own_lines(logs)
        self.assertIn("queue billing is not durable", line)

    def test_rpc_result_backend(self):
        shop = self.start(result_backend="rpc://")
        shop.worker()
        result = shop.send("total", [5])
        self.addCleanup(shop.app.backend.result_consumer.stop)
        self.assertEqual(value(result), 5)
        # Nothing drains the consumer of that `get` now.
        polled = shop.send("total", [6])
        until(polled.ready, "polling finds the result")

        def states():
            return {it["state"] for it in shop.client.workers() if it["id"].startswith("kombu")}

        until(lambda: "live" not in states(), "the consumer stops")
        self.assertEqual(value(shop.send("total", [7])), 7)

    def test_worker_of_a_temporary_queue_keeps_a_task_that_blocks_its_loop(self):
        shop = self.start()
        worker = shop.worker("-P", "solo")
        options = {"destination": [worker.hostname], "reply": True, "timeout": DEADLINE_S}
        shop.app.control.add_consumer("t", options={"no_ack": True, "auto_delete": True}, **options)
        self.assertEqual(value(shop.send("total", [1], queue="t")), 1)
        result = shop.begin("hold_late")
        time.sleep(4 * _consumer.UNDRAINED_S)
        shop.open(result.gate)
        self.assertEqual(shop.ended(result, "completed")["attempt"], 1)
        self.assertEqual(shop.runs(result.gate), 1)

    def test_broadcasts_do_not_displace_finished_jobs(self):
        shop = self.start(flags=["--finished-keep", 100])
        result = shop.send("total", [1])
        shop.cli("cancel", result.id)

        def kept():
            return len(shop.client.list("cancelled", "celery.events"))

        for _ in range(2):  # Together they exceed the cluster's limit.
            with shop.app.events.default_dispatcher() as dispatcher:
                for _ in range(60):
                    dispatcher.send("worker-heartbeat")
            until(lambda: kept() == 20, "the events are purged")
        self.assertEqual(shop.job(result)["status"], "cancelled")

    def test_tokens_and_tls(self):
        shop = self.start()
        tls = shop.folder / "tls"
        shop.cli("cert", "init", tls, "--peers", f"1={shop.addr(1)}")
        for installed in (shop.folder / "raftq").iterdir():  # They would make every child an admin.
            installed.unlink()
        admin = shop.token("admin")
        submitter = shop.token("submitter", "celery", "celery.*", "extra", "not_*")
        shop.env.update(RAFTQ_TOKEN=admin, RAFTQ_CA=str(tls / "ca.crt"))
        shop.flags = ["--tls", tls, "--require-token"]
        shop.kill()
        shop.start_nodes()
        shop.client = shop.enter_context(Client(shop.addrs, token=admin))
        shop.enter_context(mock.patch.dict(os.environ, RAFTQ_CA=shop.env["RAFTQ_CA"]))
        # Without local authentication, the client is like one on another host.
        remote = mock.patch("raftq._core._connection._prove", contextlib.nullcontext)
        with remote, self.assertRaisesRegex(OperationalError, "UNAUTHENTICATED"):
            shop.send("total", [1])

        shop.settings.update(task_queues=None)
        env = {"RAFTQ_TOKEN": shop.token("worker", "celery", "extra")}
        lacking = shop.spawn_celery("lacking", "worker", "-P", "solo", **env)
        self.assertEqual(lacking.exit_code(), 1)
        self.assertIn("a submitter's token in the broker URL", lacking.log())

        shop.settings.update(url=f"raftq://:{submitter}@{shop.addr(1)}")
        shop.app = shop.new_app()
        worker = shop.worker("--max-tasks-per-child", "1", mingle=True, **env)
        worker.wait_for_log("python -m raftq.celery apply")
        result = shop.send("count_down", 2)
        self.assertEqual((value(result), shop.ended(result, "completed")["attempt"]), (2, 3))
        self.assertTrue(shop.app.control.ping([worker.hostname], timeout=DEADLINE_S))
        self.assertNotIn(submitter, worker.log())

        # A stopped worker gets both commands at once.
        os.kill(worker.pid, signal.SIGSTOP)
        for queue in ("extra", "not permitted"):
            shop.app.control.add_consumer(queue, destination=[worker.hostname])
        os.kill(worker.pid, signal.SIGCONT)
        worker.wait_for_log("cannot consume not_permitted")
        for queue in ("celery", "extra"):
            self.assertEqual(value(shop.send("total", [1], queue=queue)), 1)
        active = shop.app.control.inspect([worker.hostname], timeout=DEADLINE_S).active_queues()
        self.assertEqual([it["name"] for it in active[worker.hostname]], ["celery", "extra"])

        apply = [sys.executable, "-m", "raftq.celery", "apply"]
        self.assertIn("PERMISSION_DENIED", shop.run(*apply, shop.settings["url"], code=1))
        shop.run(*apply, shop.url)
        self.assertEqual(sum(bool(queue.get("retain")) for queue in shop.client.queues()), 3)

    def test_replies_omit_the_token(self):
        shop = self.start(accept_content=["json", "msgpack", "pickle"])
        token = shop.token("submitter")
        for serializer in ("json", "msgpack", "pickle"):
            url = f"raftq://:{token}@{shop.addr(1)}"
            # Celery censors only the settings that it knows by name.
            settings = {"url": f"{url};{url}", "task_serializer": serializer, "queue_url": url}
            worker = shop.worker("-P", "solo", settings=settings)
            inspect = shop.app.control.inspect([worker.hostname], timeout=DEADLINE_S)
            for command in (inspect.stats, inspect.conf, inspect.report):
                with self.subTest(serializer=serializer, command=command.__name__):
                    reply = str(command()[worker.hostname])
                    self.assertIn("raftq", reply)
                    self.assertNotIn(token, reply)

    def test_connection_timeout_limits_a_publish(self):
        shop = self.start()
        app = shop.new_app(broker_connection_timeout=0.25)
        shop.kill()
        with recorded_calls(Client, "call") as calls:
            self.assertRaises(OperationalError, app.tasks["total"].delay, [1])
        self.assertEqual({client.timeout for client, *_ in calls}, {0.25})

    def test_large_message_gets_time_for_a_slow_link(self):
        shop = self.start()
        shop.send("total", [1])
        write, seconds_left = _core.Connection._write, []

        def record_time_left(connection, data, deadline):
            if len(data) > 900_000:
                seconds_left.append(deadline - time.monotonic())
            write(connection, data, deadline)

        task = shop.new_app(broker_connection_timeout=4).tasks["note"]
        with mock.patch.object(_core.Connection, "_write", record_time_left):
            task.delay("x" * 1_000_000)
        self.assertGreater(seconds_left[0], 20)

    def test_command_that_kombu_will_repeat_logs_a_warning(self):
        shop = self.start()
        full = _core.RaftqError("the disk is full", _core.RESOURCE_EXHAUSTED, "RESOURCE_EXHAUSTED")
        shop.enter_context(mock.patch.dict(_core._frames._warned, clear=True))
        with mock.patch.object(_broadcasts.Broadcaster, "_submit", side_effect=[full, None]):
            with self.assertLogs("raftq", "WARNING") as logs:
                shop.app.control.enable_events()
        self.assertIn("the disk is full", str(logs.output))

    def test_unreachable_cluster_is_an_operational_error(self):
        first, second = support.free_ports(2)
        url = f"raftq://127.0.0.1:{first};raftq://127.0.0.1:{second}"
        with kombu.Connection(url, transport="raftq.celery:Transport", connect_timeout=0.1) as it:
            with self.assertRaisesRegex(OperationalError, "UNAVAILABLE"):
                it.ensure_connection(max_retries=2, interval_start=0)


class Settings(unittest.TestCase):
    def uri(self, url, **options):
        return kombu.Connection(url, transport="raftq.celery:Transport", **options).as_uri()

    def test_url_lists_every_node_and_hides_the_token(self):
        shown = self.uri("raftq://:secret@a;raftq://[::1]:2/")
        self.assertEqual(shown, "raftq://:**@a:7101;raftq://:**@[::1]:2")

    def test_invalid_settings_are_rejected(self):
        urls = "raftq://a:1,b:2 raftq://a/1 raftq:// raftq://a?x=1 redis://a raftq://secret@a"
        for url in [*urls.split(), "raftq://:secret@a;raftq://:other@b"]:
            with self.assertRaisesRegex(ValueError, "^invalid broker URL(?!.*secret)", msg=url):
                self.uri(url)
        for lease in ("auto", 1, "soon"):
            with self.assertRaisesRegex(ValueError, "invalid lease"):
                self.uri("raftq://a", transport_options={"lease": lease})
        with self.assertRaisesRegex(ValueError, "RAFTQ_CA"):
            self.uri("raftq://a", ssl=True)

    def test_unsupported_celery_is_rejected(self):
        check = functools.partial(_bootstep.check_celery, mock.Mock())
        check()
        with mock.patch("celery.VERSION", (5, 5, 3)):
            self.assertRaises(ImproperlyConfigured, check)
        with mock.patch.object(_bootstep, "Mingle", object):
            self.assertRaisesRegex(ImproperlyConfigured, "lacks compatible_transports:", check)
        with self.assertRaisesRegex(ImproperlyConfigured, "lacks on_decode_error:"):
            _bootstep.check_celery(mock.Mock(["controller", "pool", "prefetch_multiplier"]))

    def test_topic_patterns(self):
        keys = ["a", "a.b", "a.b.c", "ab", "b.a", "a+"]
        for pattern, matching in {
            "#": keys,
            "a.#": ["a", "a.b", "a.b.c"],
            "a.*": ["a.b"],
            "#.a": ["a", "b.a"],
            "a.#.c": ["a.b.c"],
            "a+": ["a+"],
        }.items():
            self.assertEqual(
                list(filter(Binding("", "topic", pattern, "").matches, keys)), matching
            )
