"""What a later attempt can read of a saved error, and what is never stored."""

import contextlib
import enum
import errno
import io
import json
import logging
import operator
import pickle
import subprocess
import sys
import traceback
import types
import unittest
import urllib.error
from unittest import mock

import raftq
from raftq._job import _restored_errors
from raftq._job._error_records import RECORD_BYTES_MAX
from support import require

TOKEN, CARD = "sk_live_planted51Hx9Qw7Zr", "4242424242424242"


class Reason(enum.Enum):
    EXPIRED = 1


class Declined(Exception):
    def __init__(self, text="declined", *hidden, **fields):
        super().__init__(text, *hidden)
        vars(self).update(fields)

    def __str__(self):
        return self.args[0]


class Slotted(Exception):
    __slots__ = ("code",)

    def __init__(self, code):
        self.code = code


class Case(unittest.TestCase):
    def replay(self, make, read, between=lambda: None):
        """Returns what `read` gets from the error after a wake-up."""
        app, seen = raftq.App(), []

        def fail():
            raise make()

        @app.task
        def handles():
            try:
                raftq.current().step("pay", fail)
            except Exception as error:
                raftq.current().sleep("nap", 1)
                seen.append(read(error))

        with app.testing() as jobs:
            job = handles.submit()
            jobs.run(0)
            self.stored = repr(jobs.failures(bytes.fromhex(job.id)))
            between()
            job.result()
        return seen[0]


class Reads(Case):
    def test_saved_parts_are_equal(self):
        def caused():
            error = Declined()
            error.__cause__ = KeyError("sku")
            return error

        response = types.SimpleNamespace(status_code=402, error={"code": "no_funds"})
        for make, read in [
            (lambda: Declined(code="expired", cents=5), lambda it: (type(it), vars(it)["code"])),
            (lambda: Declined(why=Reason.EXPIRED), lambda it: it.why is Reason.EXPIRED),
            (lambda: Declined(tags=["a", ("b", 1.5)]), lambda it: it.tags),
            (lambda: Declined(response=response), lambda it: it.response.error["code"]),
            (lambda: Declined(body=b"x"), lambda it: (str(it), hasattr(it, "other"))),
            (lambda: Slotted("expired"), lambda it: it.code),
            (lambda: KeyError("sku"), lambda it: (str(it), it.args)),
            (lambda: OSError(errno.ENOENT, "gone", "a.txt"), lambda it: (type(it), it.filename)),
            (lambda: OSError(errno.EPIPE, "gone"), lambda it: (str(it), it.errno, it.filename)),
            (lambda: subprocess.CalledProcessError(3, ["ls"], b""), lambda it: it.returncode),
            (lambda: urllib.error.URLError(TimeoutError()), lambda it: type(it.reason)),
            (lambda: urllib.error.HTTPError("u", 429, "", {}, io.BytesIO()), lambda it: it.code),
            (lambda: json.JSONDecodeError("bad", "{", 1), lambda it: (it.pos, str(it))),
            (lambda: raftq.RetryAfter(3, "busy"), lambda it: (it.seconds, str(it))),
            (caused, lambda it: repr(it.__cause__)),
        ]:
            with self.subTest(repr(make())):
                self.assertEqual(self.replay(make, read), read(make()))

    def test_unsaved_part_fails_the_job_whatever_the_task_catches(self):
        def make():
            return Declined(body=b"x", response=types.SimpleNamespace(status=402, text="no"))

        for part, read in [
            ("Declined.body", lambda it: getattr(it, "body", None)),
            ("Declined.response.text", lambda it: hasattr(it.response, "text")),
            ("all of Declined.response", lambda it: bool(it.response)),
            ("all of Declined.response", lambda it: "no" in str(it.response)),
            ("all of Declined.response", lambda it: isinstance(it.response, dict)),
        ]:

            def catches(error, read=read):
                with contextlib.suppress(BaseException):
                    read(error)

            with self.assertRaisesRegex(raftq.JobFailed, f"'pay'.* {part}, .*inside the step"):
                self.replay(make, catches)

    @unittest.skipIf(sys.version_info < (3, 11), "needs exception groups")
    def test_group_keeps_its_members(self):
        from builtins import ExceptionGroup

        def read(group):
            return group.message, group.subgroup(Declined).exceptions[0].code

        members = [KeyError(), Declined(code="expired", body=b"")]
        self.assertEqual(self.replay(lambda: ExceptionGroup("g", members), read), ("g", "expired"))
        with self.assertRaisesRegex(raftq.JobFailed, "needs its error"):
            self.replay(lambda: ExceptionGroup("g", members * 100), read)

    def test_class_that_each_attempt_defines_is_caught(self):
        app = raftq.App()

        @app.task
        def handles():
            class Local(Exception):
                pass

            with contextlib.suppress(Local):
                raftq.current().step("pay", mock.Mock(side_effect=Local))
            raftq.current().sleep("nap", 1)

        with app.testing() as jobs:
            submitted = [handles.submit() for _ in range(3)]
            jobs.run()
            self.assertEqual({it.status for it in submitted}, {"completed"})

    def test_class_that_is_not_imported_may_not_change_the_branch(self):
        def run(expected, otherwise):
            app, lazy = raftq.App(), type("Lazy", (OSError,), {"__module__": "this"})

            @app.task
            def handles():
                try:
                    raftq.current().step("pay", mock.Mock(side_effect=lazy))
                except Exception as error:
                    if not isinstance(error, expected or lazy):
                        return otherwise()
                    raftq.current().sleep("nap", 1)

            with app.testing() as jobs:
                job = handles.submit()
                jobs.run(0)
                lazy.__qualname__ = "Renamed"
                job.result()

        run(OSError, self.fail)
        for otherwise in int, lambda: raftq.current().step("other", self.fail):
            with self.assertRaisesRegex(raftq.JobFailed, "has not imported this.Lazy: import"):
                run(None, otherwise)
        self.assertNotIn("this", sys.modules)

    def test_validation_error_of_pydantic_keeps_its_class_but_not_its_details(self):
        require("pydantic")
        import pydantic

        def make():
            pydantic.TypeAdapter(int).validate_python("x")

        def read(error):
            return isinstance(error, pydantic.ValidationError), error.title, str(error)[:26]

        self.assertEqual(self.replay(make, read), (True, "int", "1 validation error for int"))
        for method in "errors", "error_count", "json":
            with self.assertRaisesRegex(raftq.JobFailed, f"ValidationError.{method}, .*inside"):
                self.replay(make, operator.methodcaller(method))

    @mock.patch.dict(_restored_errors._PLACEHOLDERS, clear=True)
    def test_class_that_cannot_be_built_fails_with_the_remedy(self):
        require("pydantic")
        import pydantic

        with self.assertRaisesRegex(raftq.JobFailed, "ValidationError, .*inside the step"):
            self.replay(lambda: pydantic.TypeAdapter(int).validate_python("x"), str)

    def test_broken_exception_fails_only_its_replay(self):
        with self.assertRaisesRegex(raftq.JobFailed, "needs its error"):
            self.replay(lambda: Declined(None), str)
        self.assertIn("'next': 'nap'", self.stored)

    def test_long_text_is_stored_once(self):
        text = "word " * 400 + "end"
        read = self.replay(lambda: Declined(text, message=text), lambda it: (it.args, it.message))
        self.assertEqual((read, self.stored.count("word end")), (((text,), text), 1))

    def test_large_error_is_bounded(self):
        fields = {f"field{number}": ["word " * 12] * 32 for number in range(100)}
        self.assertEqual(self.replay(lambda: Declined(**fields), str), "declined")
        self.assertLess(len(self.stored), RECORD_BYTES_MAX)


class Reports(Case):
    def make(self):
        return Declined("no", b"", message=b"", detail={"code": 1}, errno=b"")

    def test_traceback_log_and_pickle_read_nothing_unsaved(self):
        def read(error):
            with self.assertLogs("shop") as logs:
                logging.getLogger("shop").exception("%s %r %s", error, error, error.detail)
            return logs.output[0], traceback.format_exc(), pickle.loads(pickle.dumps(error))

        for text in self.replay(self.make, read):
            self.assertIn("Declined: no", str(text))

    def test_sentry_gets_the_class_and_the_text(self):
        require("sentry_sdk")
        import sentry_sdk

        events = []

        class Transport(sentry_sdk.Transport):
            def capture_envelope(self, envelope):
                events.append(envelope.get_event())

        dsn = "http://key@127.0.0.1/1"
        client = sentry_sdk.Client(dsn, transport=Transport, default_integrations=False)

        def capture(error):
            with sentry_sdk.new_scope() as scope:
                scope.set_client(client)
                scope.capture_exception(error)

        self.replay(self.make, capture)
        (shown,) = events[0]["exception"]["values"]
        self.assertEqual((shown["type"], shown["value"]), ("Declined", "no"))

    def test_hook_may_read_any_part(self):
        app, seen = raftq.App(), []

        @app.around_run
        def hook(job):
            try:
                yield
            except Declined as error:
                seen.append((error.message, getattr(error.detail, "text", None)))

        @app.task
        def handles():
            try:
                raftq.current().step("pay", mock.Mock(side_effect=self.make()))
            finally:
                raftq.current().sleep("nap", 1)

        with app.testing():
            job = handles.submit()
            self.assertRaisesRegex(raftq.JobFailed, "Declined: no; this is final", job.result)
            self.assertIn('step "pay"', job.info().logs)
        self.assertEqual(seen, [(None, None)])


class Secrets(Case):
    def test_output_and_input_are_not_stored(self):
        for error, part in [
            (subprocess.CalledProcessError(1, "login", "hunter2", "hunter2"), "output"),
            (json.JSONDecodeError("bad", "hunter2", 0), "doc"),
        ]:
            with self.assertRaisesRegex(raftq.JobFailed, f"{part}, which was not saved"):
                self.replay(lambda it=error: it, lambda it, part=part: getattr(it, part))
            self.assertNotIn("hunter2", self.stored)

    def test_no_secret_is_stored(self):
        spaced = " ".join(CARD[at : at + 4] for at in range(0, 16, 4))
        nested = {"code": TOKEN, "status": int(CARD), "name": "hunter2", "auth_code": "hunter2"}

        def caused():
            error = Declined()
            error.__cause__, error.__notes__ = ValueError("password=hunter2"), [f"card {CARD}"]
            return error

        for make in [
            lambda: Declined(f"https://ann:hunter2@host/?token=hunter2 {TOKEN} {CARD} {spaced}"),
            lambda: Declined("no", "hunter2", TOKEN, int(CARD)),
            lambda: Declined(password="hunter2", api_key="hunter2", pin=["hunter2"]),
            lambda: Declined(data=TOKEN, number=CARD, digits=int(CARD), items=[spaced]),
            lambda: Declined(url="postgres://ann:hunter2@host", line="Cookie: hunter2"),
            lambda: Declined(body='{"name": "hunter2"}', sent=nested, seen={TOKEN: {"code": 1}}),
            lambda: Declined(request=types.SimpleNamespace(code="hunter2")),
            lambda: Declined(sent=[("X-Token", "hunter2")], line="Basic hunter2"),
            lambda: Declined(params=["hunter2"]),
            lambda: Declined(body="hunter2", user_input=["hunter2"]),
            lambda: Declined(inner=Declined(token="hunter2")),
            caused,
        ]:
            self.assertTrue(self.replay(make, lambda it: isinstance(it, Declined)))
            for secret in "hunter2", "planted", "4242":
                self.assertNotIn(secret, self.stored.rpartition("'attempt'")[0])
