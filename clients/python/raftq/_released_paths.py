"""Keeps the paths that the modules had up to 0.4.0, when all were in one folder."""

import importlib
import sys
from types import FunctionType
from typing import Any

from . import _core

_MOVED = {
    "_values": "codec hints mismatch pydantic signature unset",
    "_cluster": "addresses backend causes checkpoints submit_order waiter workflow_info",
    "_job": "context event_loop query_thread scope step_values steps threads turns",
    "_tasks": "apply graph handles hooks task workflow",
    "_running": "attempt grant live_logs logs neighbours process_link "
    "processes progress sentry worker",
}


def install() -> None:
    """Classes and exported functions also keep their `__module__`, because pickles and the errors
    of jobs contain it, and an older release may read them."""
    package = __name__.rpartition(".")[0]
    exported = vars(sys.modules[package])
    for folder, names in _MOVED.items():
        for name in names.split():
            module = importlib.import_module(f"{package}.{folder}._{name}")
            released = f"{package}._{name}"
            sys.modules[released] = exported[f"_{name}"] = module
            for key, value in vars(module).items():
                is_exported = isinstance(value, FunctionType) and exported.get(key) is value
                if (is_exported or isinstance(value, type)) and value.__module__ == module.__name__:
                    _set_module(value, released)
    vars(_core._frames)["connect"] = _core.connect
    _core.connect.__module__ = _core.__name__  # Every release has it there.


def _set_module(value: Any, name: str) -> None:
    # The assignment makes Python 3.13 delete the line number, which `inspect.getsource` needs.
    line = vars(value).get("__firstlineno__")
    value.__module__ = name
    if line is not None:
        value.__firstlineno__ = line
