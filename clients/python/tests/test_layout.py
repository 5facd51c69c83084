"""The package's imports have no cycle, and its folders break nothing that a release has stored."""

import ast
import graphlib
import importlib.util
import inspect
import os
import pickle
import subprocess
import sys
import tarfile
import tempfile
import unittest
from pathlib import Path

import raftq
from support import TESTS

PACKAGE = Path(raftq.__file__).parent

# Imports that only annotate the owner of an object. The first four are in public signatures.
OWNERS = {
    ("raftq._tasks._handles", "raftq._app"),
    ("raftq._tasks._task", "raftq._app"),
    ("raftq._tasks._workflow", "raftq._tasks._task"),
    ("raftq._testing", "raftq._app"),
    ("raftq._job._scope", "raftq._job._context"),
    ("raftq._job._steps", "raftq._job._context"),
    ("raftq._tasks._graph", "raftq._tasks._workflow"),
    ("raftq.celery._channel", "raftq.celery._transport"),
}

# Pickles some values, and every exported class and exception with its path.
DUMP = """
import pickle, raftq, sys
app = raftq.App()
with app.testing():
    info = app.task(lambda: 1, name="one").submit().info()
classes = [it for it in vars(raftq).values() if isinstance(it, type)]
for name, module in list(sys.modules.items()):
    if name.startswith("raftq."):
        kinds = [it for it in vars(module).values() if isinstance(it, type)]
        classes += [it for it in kinds if issubclass(it, BaseException) and it.__name__[0] != "_"]
paths = {it: it.__module__ for it in classes if it.__module__.startswith("raftq.")}
values = info, raftq.App().job(info.id), raftq.JobFailed(info.id, "declined")
sys.stdout.buffer.write(pickle.dumps((paths, *values)))
"""

# Loads today's references to the functions that a release exports, and pickles its own.
EXCHANGE_FUNCTIONS = """
import inspect, pickle, raftq, sys
today = pickle.load(sys.stdin.buffer)
own = {name: it for name, it in vars(raftq).items() if inspect.isfunction(it) and name in today}
assert {name: pickle.loads(today[name]) for name in own} == own
sys.stdout.buffer.write(pickle.dumps(own))
"""


def import_graph():
    files = {
        ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts): path
        for path in PACKAGE.rglob("*.py")
    }
    graph = {name.removesuffix(".__init__"): set() for name in files}
    for name, path in files.items():
        module, package = name.removesuffix(".__init__"), name.rpartition(".")[0]
        for statement in ast.parse(path.read_bytes()).body:
            is_hint = isinstance(statement, ast.If) and "TYPE_CHECKING" in ast.dump(statement.test)
            for node in ast.walk(statement):
                if isinstance(node, ast.ImportFrom):
                    relative = "." * node.level + (node.module or "")
                    base = importlib.util.resolve_name(relative, package)
                    for each in node.names:
                        target = f"{base}.{each.name}" if f"{base}.{each.name}" in graph else base
                        if not (is_hint and (module, target) in OWNERS):
                            graph[module].add(target)
    return graph


class Layout(unittest.TestCase):
    def test_imports_have_no_cycle(self):
        graphlib.TopologicalSorter(import_graph()).prepare()

    def test_moved_classes_have_their_source(self):
        for kind in raftq.JobHandle, raftq.Task, raftq.Context, raftq.Cursor:
            self.assertIn(f"class {kind.__name__}", inspect.getsource(kind))

    def test_pickles_of_the_releases_load(self):
        names = "connect", "current", "gather", "register_type"
        functions = pickle.dumps({name: pickle.dumps(getattr(raftq, name)) for name in names})
        archives = list((TESTS.parents[2] / "tests/released").glob("*/packages.tar.gz"))
        self.assertTrue(archives)
        for path in archives:
            with self.subTest(path.parent.name), tempfile.TemporaryDirectory() as folder:
                with tarfile.open(path) as archive:
                    archive.extraction_filter = getattr(tarfile, "data_filter", None)
                    archive.extractall(folder)
                env = {**os.environ, "PYTHONPATH": f"{folder}/python"}
                command = [sys.executable, "-c", EXCHANGE_FUNCTIONS]
                data = subprocess.check_output(command, input=functions, env=env, cwd=folder)
                for name, function in pickle.loads(data).items():
                    self.assertIs(function, getattr(raftq, name))
                data = subprocess.check_output([sys.executable, "-c", DUMP], env=env, cwd=folder)
                paths, info, handle, failed = pickle.loads(data)
                self.assertEqual((handle.id, failed.job_id), (info.id, info.id))
                self.assertEqual((type(info), type(handle)), (raftq.JobInfo, raftq.JobHandle))
                if path.parent.name != "8e84b4f":  # 0.3.0 moved some classes of 0.2.0.
                    self.assertEqual({kind: kind.__module__ for kind in paths}, paths)
