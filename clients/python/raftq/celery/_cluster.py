"""A transport's settings, and the clients that reach its cluster."""

from __future__ import annotations

import contextlib
import copy
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar, cast
from urllib.parse import unquote, urlsplit

from celery import current_task
from kombu.exceptions import OperationalError

from .._core import PERMISSION_DENIED, UNAUTHENTICATED, Client, RaftqError, _checked_lease, _warn

DEFAULT_PORT = 7101
DEFAULT_LEASE = "30s"
# The timeout of a request from inside a task. If that fails, a retry or a chain is cut short.
TASK_TIMEOUT_S = 60.0
# The timeout of a request that its caller can do without, and the pause after it has expired.
BRIEF_TIMEOUT_S, BRIEF_PAUSE_S = 2.0, 5.0
TOKEN_ADVICE = (
    ". A Celery worker needs a worker's token in RAFTQ_TOKEN, and a submitter's token in the "
    "broker URL. See docs/celery.md"
)

T = TypeVar("T")


class Unavailable(ConnectionError):
    """The cluster did not respond. kombu retries after this error."""


class Settings(NamedTuple):
    """The values of `broker_url`, `broker_transport_options` and `broker_connection_timeout`."""

    addrs: tuple[str, ...]
    token: str | None
    lease_ms: int
    reverse_priority: bool
    timeout_s: float

    @classmethod
    def parse(
        cls, urls: Sequence[str], options: Mapping[str, Any], timeout_s: float | None = None
    ) -> Settings:
        """Ignores unknown options, because the result backend and other brokers share them."""
        nodes = [_parse_url(url.strip()) for url in urls if url.strip()]
        tokens = {token for _, token in nodes if token}
        if not nodes or len(tokens) > 1:
            raise ValueError("invalid broker URL: expected at least one node and at most one token")
        lease = _checked_lease("lease", options.get("lease", DEFAULT_LEASE))
        if isinstance(lease, str):
            raise ValueError('invalid lease "auto": expected a duration such as "30s"')
        addrs = tuple(dict.fromkeys(addr for addr, _ in nodes))
        token, is_reversed = next(iter(tokens), None), bool(options.get("reverse_priority"))
        return cls(addrs, token, lease, is_reversed, timeout_s or TASK_TIMEOUT_S)

    def __repr__(self) -> str:
        return f"Settings({','.join(self.addrs)})"  # Error trackers record local variables.


def _parse_url(url: str) -> tuple[str, str]:
    """Returns the address and the token. The error does not quote the URL, to hide the token."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        has_extras = parts.username or parts.path.strip("/") or parts.query or parts.fragment
        host = parts.hostname
        if parts.scheme == "raftq" and host and "," not in host and not has_extras:
            host = f"[{host}]" if ":" in host else host
            return f"{host}:{parts.port or DEFAULT_PORT}", unquote(parts.password or "")
    raise ValueError(
        "invalid broker URL: expected raftq://HOST:PORT or raftq://:TOKEN@HOST:PORT, "
        "with `;` between the URLs of several nodes. For another broker, remove broker_transport"
    )


class Cluster:
    """The clients of one process for one cluster."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._client = Client(settings.addrs, settings.timeout_s, token=settings.token)
        self._task_client = Client(settings.addrs, TASK_TIMEOUT_S, token=settings.token)
        # An attempt belongs to the environment's token, with which its worker has registered.
        self.worker_client = Client(settings.addrs, TASK_TIMEOUT_S)
        self._brief_client = self.new_client()
        self._pauses: dict[str, float] = {}  # the end of each, by loss

    @property
    def client(self) -> Client:
        """The client that submits and reads."""
        return self._task_client if is_in_task() else self._client

    def new_client(self) -> Client:
        """Returns a client that starts at the known leader, since another node may be silent."""
        client = Client(self.settings.addrs, token=self.settings.token)
        client._leader = self.client._leader
        return client

    def try_to(self, action: Callable[[Cluster], T], loss: str, is_brief: bool = True) -> T | None:
        """Logs `loss` and returns None if the action fails.

        A brief action has a short timeout. After that, those with the same `loss` are skipped for a
        while, so that a full or silent cluster does not delay each call.
        """
        cluster = self
        if is_brief:
            if time.monotonic() < self._pauses.get(loss, 0.0):
                return None
            cluster, client = copy.copy(self), self._brief_client
            client.timeout, client._leader = BRIEF_TIMEOUT_S, self.client._leader
            cluster._client = cluster._task_client = client
        try:
            return action(cluster)
        except (RaftqError, ValueError) as error:
            _warn(f"celery {loss}", f"{loss}: {error}")
            if isinstance(error, RaftqError) and not error.is_final():
                now = time.monotonic()
                pauses = {key: end for key, end in self._pauses.copy().items() if end > now}
                self._pauses = {**pauses, loss: now + BRIEF_PAUSE_S}
            return None


def is_in_task() -> bool:
    request = current_task.request if current_task else None
    return request is not None and not (request.called_directly or request.is_eager)


@contextlib.contextmanager
def kombu_errors() -> Iterator[None]:
    """Converts errors, so that kombu retries only those that can go away."""
    try:
        yield
    except RaftqError as error:
        raise (rejection(error) if error.is_final() else Unavailable(f"raftq: {error}")) from error


def rejection(error: RaftqError) -> Exception:
    advice = TOKEN_ADVICE if error.code in (PERMISSION_DENIED, UNAUTHENTICATED) else ""
    return cast(Exception, OperationalError(f"raftq: {error}{advice}"))


def in_background(action: Callable[..., object], *args: object) -> threading.Thread:
    """Keeps a request off Celery's loop, which must go on during an outage."""
    thread = threading.Thread(target=action, args=args, name="raftq-celery", daemon=True)
    thread.start()
    return thread
