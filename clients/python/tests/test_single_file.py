"""scripts/raftq.py and the package's core are the same code."""

import ast
import os
import pickle
import runpy
import sys
import unittest
from pathlib import Path
from unittest import mock

import generate
import raftq
from support import TESTS, Cluster, until

ROOT = TESTS.parents[2]

# What `from raftq import *` has always brought along. A further name could hide one of the program.
FOREIGN_NAMES = """
Any Callable Dict Iterable Iterator List Mapping Optional Sequence Set Tuple TypeVar Union
annotations argparse atexit base64 collections contextlib contextvars datetime encodings functools
json linecache logging math mmap msgpack os queue_module random re select selectors signal socket
ssl struct subprocess sys tempfile threading time traceback weakref zlib
"""


class SingleFile(unittest.TestCase):
    def test_the_file_is_current(self):
        is_current = generate.TARGET.read_text(encoding="utf-8") == generate.generate()
        self.assertTrue(is_current, "run clients/python/generate.py")

    def test_the_generator_rejects_what_it_would_drop(self):
        for head, message in [("import abc", "imports abc"), ("x = 1", "move this below")]:
            with self.assertRaisesRegex(ValueError, message):
                generate.join("import os\n", {"m.py": f'"""M."""\n{head}\n# --- m\n'})

    def test_the_package_has_every_name_of_the_file_and_no_link(self):
        names = runpy.run_path(str(generate.TARGET))
        self.assertEqual([n for n in names if not n.startswith("__") and not hasattr(raftq, n)], [])
        self.assertEqual(
            [path for path in generate.CORE.parent.rglob("*") if path.is_symlink()], []
        )

    def test_star_import_brings_no_new_foreign_name(self):
        statements = ast.parse(generate.TARGET.read_bytes()).body
        imports = (it for it in statements if isinstance(it, (ast.Import, ast.ImportFrom)))
        names = {(it.asname or it.name).split(".")[0] for each in imports for it in each.names}
        self.assertEqual({it for it in names if it[0] != "_"}, set(FOREIGN_NAMES.split()))

    def test_a_replaced_name_reaches_the_modules_that_use_it(self):
        with mock.patch("raftq.Connection", side_effect=OSError("replaced")):
            self.assertRaisesRegex(raftq.RaftqError, "replaced", raftq.Client("x:1", 0.2).status)

    def test_exceptions_keep_their_path(self):
        self.assertEqual(raftq.error_text(raftq.Final("no")), "raftq._core.Final: no")
        self.assertIs(pickle.loads(b"craftq._core\nRefused\n."), raftq.Refused)

    def test_selftest_and_heartbeat_process(self):
        with Cluster(os.environ["RAFTQ"]) as cluster:
            of_file = cluster.run(sys.executable, str(generate.TARGET), "selftest", cwd=ROOT)
            of_package = cluster.run(sys.executable, "-m", "raftq", "selftest", cwd=ROOT)
            self.assertEqual(of_package, of_file)

            worker = cluster.start_worker("worker", "sample_tasks:app")
            until(lambda: '"worker"' in cluster.cli("--json", "workers"), "the registration")
            children = Path(f"/proc/{worker.pid}/task/{worker.pid}/children").read_text().split()
            commands = [Path(f"/proc/{pid}/cmdline").read_text() for pid in children]
            self.assertIn("heartbeats of raftq worker", " ".join(commands))
