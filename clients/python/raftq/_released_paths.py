"""Keeps the paths that the modules had up to 0.4.0, when all were in one folder."""

import importlib
import sys

_MOVED = {
    "_values": "codec hints mismatch pydantic signature unset",
    "_cluster": "addresses backend causes checkpoints submit_order waiter workflow_info",
    "_job": "context event_loop query_thread scope step_values steps threads turns",
    "_tasks": "apply graph handles hooks task workflow",
    "_running": "attempt grant live_logs logs neighbours process_link "
    "processes progress sentry worker",
}


def install() -> None:
    """Classes also keep their `__module__`, because pickles and the errors of jobs contain it, and
    an older release may read them."""
    package = __name__.rpartition(".")[0]
    for folder, names in _MOVED.items():
        for name in names.split():
            module = importlib.import_module(f"{package}.{folder}._{name}")
            released = f"{package}._{name}"
            sys.modules[released] = vars(sys.modules[package])[f"_{name}"] = module
            for value in vars(module).values():
                if isinstance(value, type) and value.__module__ == module.__name__:
                    value.__module__ = released
