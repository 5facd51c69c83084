"""The protocol's client and worker, with one module for each section of the single file raftq.py.

clients/python/generate.py joins the modules, in the order of `_MODULES`, into scripts/raftq.py.
"""

import sys as _sys
import types as _types

from . import (
    _base,
    _client,
    _command_line,
    _connection,
    _dial,
    _frames,
    _heartbeats,
    _phrases,
    _pool,
    _selftest,
    _worker,
)
from ._base import *  # noqa: F403
from ._client import *  # noqa: F403
from ._command_line import *  # noqa: F403
from ._connection import *  # noqa: F403
from ._dial import *  # noqa: F403
from ._frames import *  # noqa: F403
from ._frames import _check_at_most_once as _check_at_most_once
from ._frames import _checked_kill_after as _checked_kill_after
from ._frames import _checked_lease as _checked_lease
from ._frames import _checked_need as _checked_need
from ._frames import _checked_resources as _checked_resources
from ._frames import _excerpt as _excerpt
from ._frames import _milliseconds as _milliseconds
from ._frames import _redact as _redact
from ._frames import _shows_credentials as _shows_credentials
from ._frames import _warn as _warn
from ._heartbeats import *  # noqa: F403
from ._selftest import *  # noqa: F403
from ._worker import *  # noqa: F403
from ._worker import _StopSignals as _StopSignals

_MODULES = (
    _base,
    _phrases,
    _frames,
    _dial,
    _connection,
    _pool,
    _client,
    _heartbeats,
    _worker,
    _selftest,
    _command_line,
)


class _Core(_types.ModuleType):
    """Replaces a name in every module that uses it, as an assignment to the single file would."""

    def __setattr__(self, name: str, value: object) -> None:
        for module in _MODULES:
            if name in vars(module) and not name.startswith("__"):
                setattr(module, name, value)
        super().__setattr__(name, value)


def _join() -> None:
    _base._SECTIONS[:] = map(vars, _MODULES)
    for section in _base._SECTIONS:
        for name, value in section.items():
            if not name.startswith("__"):
                globals()[name] = value
            is_exception = isinstance(value, type) and issubclass(value, Exception)
            if is_exception and value.__module__ == section["__name__"]:
                value.__module__ = __name__  # Pickles and the errors of jobs contain it.
    _sys.modules[__name__].__class__ = _Core


_join()
