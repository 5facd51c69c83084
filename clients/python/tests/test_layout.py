"""The package's imports have no cycle, and it exports what the manual uses."""

import ast
import graphlib
import importlib.util
import pickle
import re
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
    ("raftq._job._failures", "raftq._job._context"),
    ("raftq._job._scope", "raftq._job._context"),
    ("raftq._job._steps", "raftq._job._context"),
    ("raftq._tasks._graph", "raftq._tasks._workflow"),
    ("raftq.celery._channel", "raftq.celery._transport"),
}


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

    def test_every_name_of_the_manual_is_exported(self):
        root = TESTS.parents[2]
        text = "".join(page.read_text() for page in (root / "README.md", *root.glob("docs/*.md")))
        names = {it for it in re.findall(r"\braftq\.([A-Za-z]\w*)", text) if hasattr(raftq, it)}
        self.assertIn("Client", names)
        self.assertLessEqual(names - {"celery", "django", "log"}, set(raftq.__all__))
        self.assertEqual([it for it in raftq.__all__ if not hasattr(raftq, it)], [])

    def test_handles_and_errors_can_be_pickled(self):
        app = raftq.App()
        with app.testing():
            info = app.task(lambda: 1, name="one").submit().info()
        values = info, raftq.App().job(info.id), raftq.JobFailed(info.id, "declined")
        copy, handle, failed = pickle.loads(pickle.dumps(values))
        self.assertEqual((copy, handle.id, failed.job_id), (info, info.id, info.id))
