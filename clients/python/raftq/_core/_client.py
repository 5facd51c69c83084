"""The client, which finds the leader and retries."""

from __future__ import annotations

import contextlib
import math
import os
import random
import socket
import threading
import time
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Sequence, Tuple, Union

import msgpack

from ._base import (
    ADDRESS_BYTES_MAX, ADD_CRON, ALREADY_EXISTS, ATOMIC_JOBS_MAX, BATCH_BYTES_MAX, CANCEL_JOBS, CHANGES, CHANGE_CRON,
    CHANGE_GROUP_RULES, CHANGE_QUEUE, CLOSE_BATCH, CONFIRM_SECONDS, CONNECT_SECONDS, DEADLINE_EXCEEDED,
    ELECTION_SECONDS, FAILED_PRECONDITION, FINAL, GET_CLUSTER_STATUS, GET_JOB, HOPS_MAX, INVALID_ARGUMENT,
    LAST_TRY_SECONDS, LIST_CRONS, LIST_FILTERS, LIST_GROUPS, LIST_JOBS, LIST_JOBS_MAX, LIST_QUEUES, LIST_WORKERS,
    LIVE_OUTPUT_BYTES, Map, NEW_TOKEN_SECONDS, NODES_MAX, NOT_LEADER, NO_CLUSTER, OUTPUT_SECONDS, OutcomeUnknown,
    PAUSE_FIRST, PAUSE_MAX, PAUSE_SOON, PERMISSION_DENIED, PROBE_SECONDS, PURGE_JOBS, READ_INPUTS, READ_OUTPUT,
    REGISTER_WORKER, REPORT_PROGRESS, RESOURCE_EXHAUSTED, RETRY_JOBS, RULE_KEYS, RUN_NOW, RUN_STAGED, RaftqError,
    Refused, Rejected, Result, SETTLE_SECONDS, SOON_SECONDS, STAGE_JOBS, SUBMIT_BATCH, SUBMIT_JOB, TRY_SECONDS,
    UNAUTHENTICATED, UNAVAILABLE, WAIT_JOBS, WAIT_JOBS_MAX, WAIT_ROUND_MS, WAIT_SLICE_MS, WHY_JOB, WORKER_PAUSE_MAX,
    CHECK_NEEDS, NEEDS_CHECKS_MAX, NEEDS_SECONDS, NEEDS_WAIT_SECONDS, WARNING_SECONDS,
    GET_WORKFLOW, READ_CHECKPOINTS, RESTART_JOBS, _SEND_KEYED_SIGNAL, _SEND_SIGNAL,
    POLL_SECONDS, _BULK_ACTIONS, _BadCredentials, _DIAL_SECONDS, _READ_FULL_OUTPUT, _TlsFailed, _UNREPEATABLE,
    _DECLARE, _DECLARE_LEVEL, _REDO_JOBS, _REDO_JOBS_MAX, _WORKER_KINDS, clock, log)
from ._phrases import _HAS_OPEN_ELEMENTS, _NEEDS_ELEMENTS, _Phrase
from ._frames import (
    _group_of, _id_or_new, _not_sent, _reject_unknown, _token, _warn, addresses, batch_body, checked_options, list_body,
    _checked_token, _needs_body, new_job_id, parts_of, submit_body, wait_body, with_streams)
from ._connection import Connection
from ._pool import _Connections, _Lease, _Pool


# --- the client (§13) -----------------------------------------------------------------------------------------------
def _is_refusal(result: Result, phrase: _Phrase) -> bool:
    return isinstance(result, Refused) and phrase.is_in(str(result.args[0]))


def _redo_names(redo: Union[str, Iterable[str]], restart: bool) -> List[str]:
    names = [redo] if isinstance(redo, str) else [*redo]
    if not all(isinstance(name, str) and name for name in names):
        raise ValueError(f"invalid redo {redo!r}: expected the name of a step, wait or call, or a list of names")
    if names and restart:
        raise ValueError("redo conflicts with restart, which discards all that the job has saved")
    return list(dict.fromkeys(names))


def _element_ids(array: bytes, members: Map) -> List[bytes]:
    """The ids of the elements that an array has accepted, by the rule of `array_size`."""
    count = sum(members.get(state, 0) for state in ("open", "completed", "failed", "cancelled"))
    first = (int.from_bytes(array, "big") + 1) * 0x9E3779B97F4A7C15F39D
    return [array[:6] + ((first + position) % 2**80).to_bytes(10, "big") for position in range(count)]


class _Detour:
    """Requests to a cluster carry `forward`, because its leader cannot be reached and the follower `via` can."""

    def __init__(self, cluster: bytes, via: str) -> None:
        self.cluster, self.via, self._probe_at = cluster, via, time.monotonic() + PROBE_SECONDS

    def probe(self) -> None:
        """Tries to reach the leader when that is due, in a thread: an address that never responds delays no call."""
        if time.monotonic() >= self._probe_at:
            self._probe_at = time.monotonic() + PROBE_SECONDS
            with contextlib.suppress(RuntimeError):  # no thread can be started now
                threading.Thread(target=self._end_if_reachable, daemon=True).start()

    def _end_if_reachable(self) -> None:
        def welcome(address: str) -> Map:
            connection = Connection(address, time.monotonic() + CONNECT_SECONDS, self.cluster)
            connection.socket.close()
            return connection.welcome
        with contextlib.suppress(OSError, RaftqError, KeyError, TypeError, ValueError):
            leader = welcome(self.via)["leader"]
            if welcome(leader["addr"])["node"] == leader["id"]:
                _detours.pop(self.cluster, None)


_detours: Dict[bytes, _Detour] = {}  # by cluster; all clients of the process share them


class _Faults:
    """Why the nodes did not accept the connections of one call."""

    def __init__(self, is_worker: bool) -> None:
        self.is_worker = is_worker  # a worker retries indefinitely, so only its log can tell what is wrong
        self.failed: Dict[str, RaftqError] = {}  # the latest failure of each address
        self.causes: Dict[str, str] = {}  # failed lookups, TLS failures and rejections, which outlast a later timeout
        self.token, self.denied_at = "", 0.0  # the token that was rejected, and since when

    def add(self, address: str, error: Exception) -> None:
        is_denied = isinstance(error, Rejected) and error.code == UNAUTHENTICATED
        if is_denied and (not self.denied() or self.token != _token.latest()):
            self.failed = {at: why for at, why in self.failed.items() if why.code != UNAUTHENTICATED}
            self.token, self.denied_at = _token.latest(), time.monotonic()
        if isinstance(error, (_TlsFailed, Rejected, socket.gaierror)):
            self.causes[address] = f"{address}: {error}"
        if self.is_worker and (is_denied or isinstance(error, (_TlsFailed, _BadCredentials))):
            _warn(address, f"cannot connect to {address}: {error}")
        self.failed[address] = error if isinstance(error, Rejected) else RaftqError(str(error), UNAVAILABLE)

    def connected(self, address: str) -> None:
        self.failed.pop(address, None)
        self.causes.pop(address, None)

    def denied(self) -> List[str]:
        return [address for address, error in self.failed.items() if error.code == UNAUTHENTICATED]

    def rejection(self, nodes: Sequence[str], leader: str, is_over: bool) -> Optional[RaftqError]:
        """The rejection of the credentials once it is final. One node's is not: it may be empty or lagging."""
        denied = self.denied()
        if not denied or self.token != _token.latest():
            return None
        twice, age = 2 * len(set(denied) & set(nodes)), time.monotonic() - self.denied_at
        is_settled = is_over or self.failed.keys() >= set(nodes)
        if is_settled and (not self.token or twice > len(nodes) and (is_over or age >= NEW_TOKEN_SECONDS)):
            return self.failed[denied[0]]
        is_likely = leader in denied or is_settled and twice == len(nodes) and not self.is_worker
        return self.failed[denied[0]] if is_likely and age >= ELECTION_SECONDS else None

    def explain(self, last: RaftqError) -> RaftqError:
        """The error of a call that ran out of time, with the `causes` that it met."""
        by_reason = {cause.partition(": ")[2]: cause for cause in self.causes.values()}
        causes = [cause for reason, cause in by_reason.items() if reason not in last.args[0]]
        last.args = ("; ".join([*causes, last.args[0]]),)
        return last


class _NeedsChecker:
    """Warns about submitted jobs for which no live worker is large enough. It takes no lock, like the pool, so threads
    that race may check twice."""

    def __init__(self) -> None:
        self._checked: Dict[str, float] = {}  # when each request was sent
        self._busy_until = 0.0  # a slow cluster must delay neither every submit, nor collect threads

    def check(self, client: Client, jobs: Iterable[Map]) -> None:
        """Sends the requests from a thread, and waits for a moment, because a script may exit after its submit."""
        bodies = {repr(body): body for body in map(_needs_body, jobs) if body}
        if not bodies or (now := time.monotonic()) < self._busy_until:
            return
        due = [key for key in bodies if now - self._checked.get(key, -math.inf) >= WARNING_SECONDS]
        if due:
            recent = {key: at for key, at in self._checked.items() if now - at < WARNING_SECONDS}
            due = due[:NEEDS_CHECKS_MAX - len(recent)]
            self._checked = {**recent, **dict.fromkeys(due, now)}
        if due:
            self._busy_until = now + NEEDS_SECONDS
            with contextlib.suppress(RuntimeError):  # no thread can be started
                thread = threading.Thread(target=self._ask, args=(client, [bodies[key] for key in due]), daemon=True)
                thread.start()
                thread.join(NEEDS_WAIT_SECONDS)

    def _ask(self, client: Client, bodies: List[Map]) -> None:
        try:
            for body in bodies:
                if warning := client.call(CHECK_NEEDS, body, self._busy_until - time.monotonic()).get("warning"):
                    log.warning("a job of queue %s waits, because %s", body["queue"], warning)
            self._busy_until = 0.0
        except Exception as error:
            log.debug("cannot check the needs of a job: %s", error)


class Client:
    """A client. `seeds`: some nodes, as a list or as "HOST:PORT,HOST:PORT"; `timeout`: seconds of a request over all
    its tries; `token`: replaces the token of the environment.

    Threads can share a client, and a forked child can use its parent's. Each process opens at most `max_connections`
    to each node; further requests wait in order of arrival. Long polls (`wait`, `output`) leave a quarter of the
    connections to short requests.

    A request that gets no connection within `timeout` fails with RESOURCE_EXHAUSTED. If an exception such as
    KeyboardInterrupt interrupts a request, the client remains usable, and the request may still take effect.
    While the cluster is full, a submit may exceed `timeout` by half a second to get the response to its last try.

    A node older than 0.8.0 gets no request. If all nodes are, a call raises Rejected with FAILED_PRECONDITION.
    """

    _own_token = ""
    _is_timeout_soft = False  # a slow transfer may outlast `timeout`, because no user has chosen it
    _full_until = 0.0  # a submit has just been rejected for lack of room, and is retried before this time

    def __init__(self, seeds: Union[str, Sequence[str]], timeout: float = 15.0, max_connections: int = 16,
                 token: Optional[str] = None) -> None:
        if token is not None:
            if not token.strip():
                raise ValueError("the token is empty: pass a token, or None for that of the environment")
            self._own_token = _checked_token(token, "`token`")
        if not isinstance(max_connections, int) or max_connections < 1:
            raise ValueError(f"invalid max_connections {max_connections!r}: expected an integer of at least 1")
        self.nodes: List[str] = addresses(seeds)
        if not self.nodes:
            raise ValueError("no address")
        self._seeds = set(self.nodes)
        self._more_nodes: Callable[[], Sequence[str]] = tuple  # what others in this program know
        self.timeout = timeout
        self.cluster = NO_CLUSTER
        self._leader: Optional[str] = None
        self._known_term = 0
        self._advertised: List[str] = []  # the latest list of nodes, once one of its addresses has worked from here
        self._named: Optional[Tuple[Map, str, float]] = None  # a leader not reached yet, who named it, and since when
        self.__pool = _Pool(max_connections)
        self._needs = _NeedsChecker()

    def _process_pool(self) -> _Pool:
        """The pool of this process. The pid also reveals a fork in C code, which runs no fork hooks."""
        pool = self.__pool
        if pool.pid != os.getpid():
            fresh = _Pool(pool.requests.size)
            if self.__pool is pool:  # another thread of the child may have been faster
                self.__pool = fresh
            pool = self.__pool
        return pool

    @property
    def try_began(self) -> float:
        """When the last attempt of this thread's last call started, by `clock`."""
        return getattr(self._process_pool().local, "try_began", 0.0)

    @try_began.setter
    def try_began(self, value: float) -> None:
        self._process_pool().local.try_began = value

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes every connection, one that is in use when its call returns. A later call connects again."""
        self._process_pool().close()

    def submit(self, command: Optional[Sequence[str]] = None, payload: Optional[bytes] = None, queue: str = "default",
               job_id: Optional[bytes] = None, **options: Any) -> bytes:
        """Submits a job and returns its id once a quorum has it. An error's `job_id` names it too.

        What it asks for beside being run goes by the names of §11: `priority=9`, `delay_ms=60_000`, `at_ms=...`,
        `ttl_ms=...`, `timeout_ms=...`, `retries=3`, `backoff_ms=...`, `backoff_max_ms=...`, `tags=["gpu"]`,
        `unique="invoice 4711"`, `unique_for_ms=...`. With `unique` the id may be that of the job which has the key.
        `replace=True` cancels that job instead, if it has not begun or waits for a retry.
        `interruptions=2` fails it when it was taken from its worker more often than that, because that was stopped.
        `after=[ids]` waits for other jobs (`after_failed="fail"`, `"cancel"` or `"run"`); `hold=True` makes it the
        callback of a batch, and `batch=id` puts a job into that. How a command is run: `chdir="/srv/app"`,
        `env={"NAME": "value"}`, `stdin=b"..."`, `kill_after_ms=30_000`, `ok_codes=[0, 1]`, `final_codes=[2, 65]`.
        `stdout="{id}.out"` and `stderr=...` write the command's output to files on its host.
        `group="customer 42"` puts the job into a group of its queue. `unique_until="started"` releases the unique key
        when the job starts. `meta={"name": "value"}` is metadata, and `keep_output=1 << 20` keeps a larger result.

        `lease="10m"` or `"auto"` is how long an attempt may run without contact with the cluster. `at_most_once=True`
        fails the job wherever it would run again. `kill_after="30s"` is the time that an attempt has to stop.
        These durations are seconds, a `timedelta` or text; `lease_ms` and `kill_after_ms` also work.

        `slots=4` takes that many of a worker's slots, and `need={"gpu": 1, "mem": "24GiB"}` waits for its resources.
        The logger `raftq` gets a warning if no live worker is large enough.
        """
        body = submit_body(_id_or_new(job_id), queue, command, payload, options and checked_options(options))
        accepted = self.call(SUBMIT_JOB, body)["id"]
        if "setup" in body.get("options", ()):
            self._needs.check(self, (body,))
        return accepted

    def submit_batch(self, jobs: Iterable[Map], atomic: bool = False) -> List[Result]:
        """Submits many jobs, in order; each a dict with what `submit` takes: `{"payload": b"...", "queue": "mail"}`.

        Returns for each `{"id": ..., "created": ...}` or its error, in as many requests as it takes; one that fails as
        a whole is the error of each of its jobs (only those for which `is_final()` is false are worth
        another try, with the same `job_id`). With `atomic` it is one request (1,024 jobs and 2 MiB at most), and all
        are taken or none is: then it raises, and the error's `item` is the place of the first job at fault.

        If a job of a group is rejected temporarily or its outcome is unknown, the later jobs of
        that group are not sent, and get an error too. Submit them again in the same order.
        """
        bodies = [submit_body(_id_or_new(job.get("job_id")), job.get("queue", "default"), job.get("command"),
                              job.get("payload"), checked_options({name: value for name, value in job.items() if name
                                                  not in ("job_id", "queue", "command", "payload")})) for job in jobs]
        if atomic:
            body = batch_body(bodies, atomic=True)
            size = len(msgpack.packb(body, use_bin_type=True))
            if len(bodies) > ATOMIC_JOBS_MAX or size > BATCH_BYTES_MAX:
                raise ValueError(f"{len(bodies)} jobs of {size} bytes exceed the limit of {ATOMIC_JOBS_MAX} jobs and "
                                 f"{BATCH_BYTES_MAX} bytes: submit them in parts, or without atomic")
            accepted = [item["ok"] for item in self.call(SUBMIT_BATCH, body)["results"]]
            self._needs.check(self, bodies)
            return accepted
        results: List[Result] = []
        blocked: Dict[Optional[Tuple[str, str]], RaftqError] = {}  # the error for a group's unsent jobs
        for part in parts_of(bodies):
            withheld = [blocked.get(_group_of(job)) if blocked else None for job in part]
            sent = iter(self._submit_part([job for job, error in zip(part, withheld) if error is None]))
            for job, error in zip(part, withheld):
                result = next(sent) if error is None else error
                if isinstance(result, RaftqError) and not result.is_final():
                    group = _group_of(job)
                    if group and group not in blocked:
                        blocked[group] = _not_sent(result)
                results.append(result)
        self._needs.check(self, (job for job, result in zip(bodies, results) if not isinstance(result, RaftqError)))
        return results

    def _submit_part(self, jobs: Sequence[Map]) -> List[Result]:
        """Submits jobs in one request, and returns exactly one result for each."""
        try:
            items = self.call(SUBMIT_BATCH, batch_body(jobs))["results"] if jobs else []
            if len(items) != len(jobs):
                raise OutcomeUnknown(f"{len(items)} results for {len(jobs)} jobs", unknown=True)
        except RaftqError as error:
            return [error] * len(jobs)
        return [item["ok"] if "ok" in item else Refused.from_map(item["refused"]) for item in items]

    def get(self, job_id: bytes) -> Map:
        """One job, with `stdout` and `stderr` beside `output`; Refused with NOT_FOUND if nobody knows it."""
        return self._get_job({"id": job_id})

    def _get_job(self, body: Map) -> Map:
        try:
            return with_streams(self.call(GET_JOB, body))
        except RaftqError as error:
            token, address = os.environ.get("RAFTQ_JOB_TOKEN"), os.environ.get("RAFTQ_JOB_ADDR")
            if error.code not in (UNAUTHENTICATED, PERMISSION_DENIED) or not token or not address:
                raise
        # A command under `node --run-as` may read its own job and its prerequisites with its job token.
        deadline = time.monotonic() + self.timeout
        try:
            connection = Connection(address, deadline, self.cluster, token)
            with connection.socket:
                return with_streams(connection.request(GET_JOB, body, deadline))
        except OSError as error:
            raise RaftqError(f"{address}: {error}", UNAVAILABLE, "UNAVAILABLE") from error

    def list(self, status: Optional[str] = None, queue: Optional[str] = None, worker: Optional[str] = None,
             limit: int = 100, **more: Any) -> List[Map]:
        """Up to `limit` jobs in ascending order of id, over as many pages as it takes; also `group`, `tag`, `text`,
        `since_ms`, `until_ms`, and `consistency`: {"at_index": N} lists them as entry N of the log left them. A page
        may be empty and yet lead on. `newest=True` lists the most recently submitted first; `previews=True` adds the
        start of each command or payload. `cron=name` and `meta={...}` also filter, and `batch=id` lists a batch in the
        order of submission. An unknown filter is a ValueError. An empty one is an error too."""
        _reject_unknown("filter", more, LIST_FILTERS | {"status", "queue", "worker", "limit"})
        if more.get("meta") == {}:  # the node rejects every other empty filter
            raise ValueError("the filter `meta` is empty: leave it out to match every job")
        if more.get("newest"):
            more["by_submission"] = True
        jobs: List[Map] = []
        after: Optional[bytes] = None
        while len(jobs) < limit:
            size = min(limit - len(jobs), LIST_JOBS_MAX)
            page = self.call(LIST_JOBS, list_body(status, queue, worker, after, size, **more))
            jobs += map(with_streams, page["jobs"])
            after = page.get("after") or (page["jobs"][-1]["id"] if page["jobs"] else None)
            if not page["more"] or after is None:
                break
        return jobs

    def why(self, job_id: bytes) -> Map:
        """Why a job is where it is: `reasons`, each with its name and its sentence, the most decisive first."""
        return self.call(WHY_JOB, {"id": job_id})

    def output(self, job_id: bytes, follow: bool = True) -> Iterator[bytes]:
        """What a job prints, piece by piece as it comes, through all its attempts until it ends; without `follow`, what
        there is. Bytes that were dropped, and a job that waits or moves, are told to the logger `raftq`."""
        fence: Optional[int] = None
        node: Optional[str] = None  # that runs it
        lost: Optional[str] = None  # a node that did not respond
        start, over, told, heard = 0, False, False, 0
        while True:
            body: Map = {"id": job_id, "wait_ms": WAIT_SLICE_MS if follow and told else 0}
            body.update({} if fence is None else {"fence": fence, "from": start, "over": over})
            began, position = time.monotonic(), (fence, over)
            if node is None:
                answer = self.call(READ_OUTPUT, body)
                if answer["source"] == "elsewhere" and answer["addr"] == lost:
                    relayed = self._read_relayed(job_id, answer, start if answer.get("fence") == fence else 0, follow)
                    answer, lost = relayed or answer, relayed and lost
            else:
                try:
                    answer = self._read_output_at(node, body)
                except (OSError, RaftqError) as error:
                    log.warning("job %s: lost %s: %s", job_id.hex(), node, error)
                    node, lost = None, node
                    time.sleep(PAUSE_FIRST)
                    continue
            source, data = answer["source"], answer.get("bytes", b"")
            told = told or source != "elsewhere"
            node = answer["addr"] if source == "elsewhere" else node
            if follow and source != "none" and answer.get("missed"):
                log.warning("job %s: output may be missing: an attempt ended before it was read", job_id.hex())
            if answer.get("fence") not in (None, fence) and source in ("live", "later", "kept"):
                fence, start, over = answer["fence"], 0, False
                log.info("job %s: attempt %d at %s", job_id.hex(), answer["attempt"], answer.get("worker"))
            if source in ("live", "kept") and not over:
                if answer["from"] > start and not answer.get("cut"):
                    log.warning("job %s: %d bytes dropped", job_id.hex(), answer["from"] - start)
                if answer.get("cut"):
                    log.warning("job %s: only a part of its output is kept; some of it may be repeated", job_id.hex())
                start, over = max(start, answer["from"] + len(data)), answer.get("over", False)
                heard += len(data)
                if data:
                    yield data
            if source == "kept" or not follow and source != "elsewhere" and (over or not data or heard >= LIVE_OUTPUT_BYTES):
                return
            if body["wait_ms"] and not data and source != "elsewhere" and position == (fence, over):
                time.sleep(max(0.0, began + PAUSE_FIRST - time.monotonic()))  # do not spin on early responses

    def _read_relayed(self, job_id: bytes, located: Map, start: int, follow: bool) -> Optional[Map]:
        """Like READ_OUTPUT, through any node. None if the cluster cannot reach that node either."""
        try:
            body = {"id": job_id, "fence": located.get("fence"), "from": start}
            full = self.call(_READ_FULL_OUTPUT, body, min(self.timeout, TRY_SECONDS))
        except RaftqError:
            return None
        if follow and not full["bytes"]:
            time.sleep(POLL_SECONDS)  # the request does not wait
        return {**full, "source": "live", "over": not full["bytes"] and not full.get("running")}

    def _read_output_at(self, node: str, body: Map) -> Map:
        """One READ_OUTPUT at the node that runs a job."""
        def read(lease: _Lease) -> Map:
            sent = lease.acquire(body, time.monotonic() + self.timeout)
            try:
                deadline = time.monotonic() + OUTPUT_SECONDS + sent["wait_ms"] / 1000
                connection = self._connection(lease.connections, node, READ_OUTPUT, deadline)
                return self._request(connection, READ_OUTPUT, sent, deadline, deadline - OUTPUT_SECONDS + self.timeout)
            except (OSError, RaftqError):
                if node in lease.connections:
                    lease.connections.pop(node).socket.close()
                raise
        return self._process_pool().run(read)

    def wait(self, ids: Iterable[bytes], timeout: Optional[float] = None) -> Dict[bytes, Result]:
        """Waits until all have ended, or `timeout` seconds (None: for ever); each job as it is then, or its error.

        A job that was seen finished stays in the result even if it is purged later. If a request fails, the error's
        `results` has the jobs as they were last seen.
        """
        results: Dict[bytes, Result] = {job_id: RaftqError("timed out before the request was sent") for job_id in ids}
        pending, end = list(results), math.inf if timeout is None else time.monotonic() + timeout
        while pending:
            begun, count = time.monotonic(), len(pending)
            round_end = min(end, begun + (WAIT_SLICE_MS if count == 1 else WAIT_ROUND_MS) / 1000)
            try:
                pending = self._wait_round(pending, round_end, results)
            except RaftqError as error:
                error.results = results
                raise
            now = time.monotonic()
            if now >= end:
                break
            if len(pending) == count:  # do not spin if the node responds early without news
                time.sleep(max(0.0, min(begun + PAUSE_FIRST, end) - now))
        return results

    def _wait_round(self, ids: List[bytes], end: float, results: Dict[bytes, Result]) -> List[bytes]:
        """Updates the result of every job, waiting until `end` at most. Returns the unfinished ones."""
        unfinished: List[bytes] = []
        for start in range(0, len(ids), WAIT_JOBS_MAX):
            part = ids[start:start + WAIT_JOBS_MAX]
            while part:
                wait_ms = max(0, math.ceil((end - time.monotonic()) * 1000))
                left_out: List[bytes] = []  # they did not fit into the response (§11)
                for job_id, job in self._each(WAIT_JOBS, wait_body(part, wait_ms)).items():
                    results[job_id] = job if isinstance(job, RaftqError) else with_streams(job)
                    if isinstance(job, RaftqError):
                        left_out += [job_id] if job.code == RESOURCE_EXHAUSTED else []
                    elif job["status"] not in FINAL:
                        unfinished.append(job_id)
                if len(left_out) == len(part):
                    unfinished += left_out
                    break
                part = left_out
        return unfinished

    def cancel(self, ids: Iterable[bytes]) -> Dict[bytes, Result]:
        """Cancels jobs, and the elements of arrays. Returns `{"status": "cancelled"}` or the error for each id."""
        results = self._in_parts(CANCEL_JOBS, ids)
        arrays = [job_id for job_id, result in results.items() if _is_refusal(result, _HAS_OPEN_ELEMENTS)]
        # Closing an array stops a submit that is still adding elements.
        elements = [each for array in arrays for each in _element_ids(array, self.close_batch(array))]
        cancelled = self._in_parts(CANCEL_JOBS, elements + arrays)
        return {**results, **{array: cancelled[array] for array in arrays}}

    def retry(self, ids: Iterable[bytes], ignore_after: bool = False, restart: bool = False,
              redo: Union[str, Iterable[str]] = ()) -> Dict[bytes, Result]:
        """Has jobs that failed or were cancelled tried again. `{}` or the error for each id; not to be repeated.

        With `ignore_after`, the jobs wait neither for their prerequisites nor for their start time. With `restart`,
        they lose their checkpoints. The id of an array stands for its failed elements.

        `redo` names steps whose saved failures are forgotten, and timeouts or failed calls that are reopened. `*` matches
        any text. If a name matches in none of the jobs, this raises Refused and changes nothing.
        """
        kind, more = RESTART_JOBS if restart else RETRY_JOBS, {"ignore_after": True} if ignore_after else None
        order = list(dict.fromkeys(ids))
        if names := _redo_names(redo, restart):
            self._redo(order, names)
        # A bulk operation does not refuse an array without its elements, so its jobs are read first.
        results = self._unless_bulk(kind, order, more)
        if results is not None and not any(_is_refusal(result, _NEEDS_ELEMENTS) for result in results.values()):
            return results
        results = {}
        targets = {job_id: self._to_retry(job_id, job) for job_id, job in self.wait(order, 0).items()}
        retried = self._in_parts(kind, [each for jobs in targets.values() for each in jobs], more)
        for job_id, jobs in targets.items():
            outcomes = [retried[each] for each in jobs] or [
                Refused("the array has no failed element to retry", FAILED_PRECONDITION, "FAILED_PRECONDITION")]
            results[job_id] = next((outcome for outcome in outcomes if isinstance(outcome, RaftqError)), {})
        return results

    def _redo(self, order: List[bytes], names: List[str]) -> None:
        ids = list(dict.fromkeys(each for job_id, job in self.wait(order, 0).items() for each in self._to_retry(job_id, job)))
        # The first name's own request checks it. A checked name may match only what an earlier name has forgotten.
        for name, more in [*((name, {"dry_run": True}) for name in names[1:]), (names[0], {})]:
            results = self._redo_name(ids, {"name": name, **more})
            refusals = [result for result in results if isinstance(result, RaftqError)]
            if refusals and len(refusals) == len(results):
                raise refusals[0]
        for name in names[1:]:
            self._redo_name(ids, {"name": name})

    def _redo_name(self, ids: List[bytes], body: Map) -> List[Result]:
        try:
            return [result for start in range(0, len(ids), _REDO_JOBS_MAX)
                    for result in self._each(_REDO_JOBS, {"ids": ids[start:start + _REDO_JOBS_MAX], **body}).values()]
        except Refused as error:
            if error.code == INVALID_ARGUMENT:  # also the response of a node that lacks the request
                error.args = (f"cannot redo {body['name']!r}, which needs a valid name and level 14: {error.args[0]}",)
            raise

    def _to_retry(self, job_id: bytes, job: Result) -> List[bytes]:
        """The job itself or, for an array, its failed elements. A cancelled array adds its cancelled elements."""
        if isinstance(job, RaftqError) or job["status"] == "completed":
            return [job_id]
        size = ((job.get("options") or {}).get("setup") or {}).get("array_size")
        if size is None:
            return [job_id]
        statuses = ("failed", "cancelled") if job["status"] == "cancelled" else ("failed",)
        return [element["id"] for status in statuses for element in self.list(status, limit=size, batch=job_id)]

    def checkpoints(self, job_id: bytes) -> List[Map]:
        """A job's saved steps and cursors, in the order of their first saves."""
        return self.call(READ_CHECKPOINTS, {"id": job_id})["checkpoints"]

    def send(self, job_id: bytes, name: str, value: Union[bytes, str] = b"", json: bool = False, *,
             key: Optional[str] = None) -> Map:
        """Sends a signal, which the job keeps until it waits for that name. A task needs JSON. A command gets the value
        as it is or, with `json`, the text of a JSON string. A signal can have a further value for each `key`.

        Returns the job's `status`, and `duplicate` if it already had this value. Refused with ALREADY_EXISTS if it has
        another, and with FAILED_PRECONDITION if it is too late."""
        if not isinstance(value, (bytes, str)):
            raise TypeError(f"invalid value of signal {name!r}: expected bytes or str, got {type(value).__name__}")
        data = value.encode() if isinstance(value, str) else value
        body = {"id": job_id, "name": name, "value": data, "json": json}
        return self.call(_SEND_SIGNAL, body) if key is None else self.call(_SEND_KEYED_SIGNAL, {**body, "key": key})

    def workflow(self, job_id: bytes) -> Map:
        """A summary of the jobs that prerequisites and batches connect to this one."""
        return self.call(GET_WORKFLOW, {"id": job_id})

    def run_now(self, ids: Iterable[bytes]) -> Dict[bytes, Result]:
        """Skips the delay or backoff of pending jobs, and ends any hold on their groups. `{}` or the error for each
        id. The request is not repeated if its outcome is unknown."""
        return self._in_parts(RUN_NOW, ids)

    def purge(self, ids: Iterable[bytes]) -> Dict[bytes, Result]:
        """Forgets jobs that have ended. `{}` or the error for each id."""
        return self._in_parts(PURGE_JOBS, ids)

    def close_batch(self, callback: bytes) -> Map:
        """Says that a batch has all its jobs, those that they add excepted; its jobs, counted."""
        return self.call(CLOSE_BATCH, {"id": callback})

    def queues(self) -> List[Map]:
        """Every queue that has jobs or rules, in order of name."""
        queues: List[Map] = []
        while True:
            page = self.call(LIST_QUEUES, {"after": queues[-1]["name"]} if queues else {})
            queues += page["queues"]
            if not page["more"] or not page["queues"]:
                return queues

    def change_queue(self, queue: str, change: Union[str, Map]) -> Map:
        """Changes the rules of a queue: "pause", "drain", "resume", {"limit": 4}, {"rate": {"count": 5, "per_ms": 1000}}."""
        for rule, known in RULE_KEYS.items():
            if isinstance(change, dict) and isinstance(change.get(rule), dict):
                _reject_unknown(f"key of {rule}", change[rule], known)
        return self.call(CHANGE_QUEUE, {"queue": queue, "change": change})

    def change_group_rules(self, queue: str, change: Map) -> Map:
        """Changes a rule for each group of a queue: {"limit": 2}, {"ordered_limit": 1}, or
        {"rate": {"count": 5, "per_ms": 1000}}. A limit or rate of None removes the rule."""
        if isinstance(change, dict) and isinstance(change.get("rate"), dict):
            _reject_unknown("key of rate", change["rate"], RULE_KEYS["rate"])
        return self.call(CHANGE_GROUP_RULES, {"queue": queue, "change": change})

    def groups(self, queue: str, limit: int = 100) -> Map:
        """A queue's `rules` for groups, the `count` of its groups, and the `busiest` of them, 1,000 at most."""
        return self.call(LIST_GROUPS, {"queues": [queue], "limit": limit})["queues"][0]

    def crons(self) -> List[Map]:
        """Every cron in order of name, without its body."""
        crons: List[Map] = []
        while True:
            page = self.call(LIST_CRONS, {"after": crons[-1]["name"]} if crons else {})
            crons += page["crons"]
            if not page["more"] or not page["crons"]:
                return crons

    def cron(self, name: str) -> Map:
        """One cron, with its body."""
        return self.call(LIST_CRONS, {"name": name})["crons"][0]

    def add_cron(self, name: str, spec: str, command: Optional[Sequence[str]] = None, payload: Optional[bytes] = None,
                 queue: str = "default", tz: str = "UTC", missed: Optional[str] = None, source: Optional[str] = None,
                 replace: bool = False, **options: Any) -> Map:
        """Adds a cron, or with `replace` changes it. Its job is given as for `submit`. `missed` is "skip", "once" or
        "all". Without it, the cron gets "once", unless it replaces one that has "skip"."""
        body = submit_body(b"", queue, command, payload, checked_options(options))
        del body["id"]
        if missed is not None:
            body["missed"] = missed
        return self.call(ADD_CRON, {**body, "name": name, "spec": spec, "tz": tz, "source": source, "replace": replace})

    def change_cron(self, name: str, change: Union[str, Map]) -> Map:
        """Changes a cron: "pause", "resume", "remove" or {"trigger": new_job_id()}."""
        return self.call(CHANGE_CRON, {"name": name, "change": change})

    def inputs(self, job_id: bytes, fence: Optional[int] = None, partial: bool = False) -> Iterator[Map]:
        """A job's prerequisites in the order of `after`, then its batch's members in the order of submission. Check
        each one's `status` and `cut` before using its `result`. A worker's token needs the attempt's `fence`. A purged
        input is an error, unless `partial` is set."""
        body: Map = {"id": job_id, "fence": fence, "partial": partial}
        while True:
            page = self.call(READ_INPUTS, body)
            yield from page["inputs"]
            if page.get("next") is None:
                return
            body["cursor"] = page["next"]

    def progress(self, job_id: bytes, fence: int, percent: int, note: Optional[str] = None,
                 timeout: Optional[float] = None) -> None:
        """Reports the progress of an attempt. Each report is a log entry, so send at most one a second."""
        self.call(REPORT_PROGRESS, {"job": job_id, "fence": fence, "percent": percent, "note": note}, timeout)

    def workers(self) -> List[Map]:
        """Every registered worker."""
        return self.call(LIST_WORKERS, {})["workers"]

    def status(self, local: bool = False) -> Map:
        """The state of the cluster as its leader, or with `local` some node, sees it."""
        return self.call(GET_CLUSTER_STATUS, {"local": local})

    def _unless_bulk(self, kind: int, order: List[bytes], more: Optional[Map]) -> Optional[Dict[bytes, Result]]:
        """Sends one request about these jobs. Returns None if they need a bulk operation instead."""
        if len(order) <= WAIT_JOBS_MAX:
            try:
                return self._each(kind, {"ids": order, **(more or {})}) if order else {}
            except Refused as error:
                # A bulk operation rejects only the jobs that the token may not change, and it spreads the searches
                # for cycles over several log entries.
                is_partly_denied = error.code == PERMISSION_DENIED and len(order) > 1
                is_too_much_work = error.code == INVALID_ARGUMENT and kind in (RETRY_JOBS, RESTART_JOBS) and not more
                if not is_partly_denied and not is_too_much_work:
                    raise
        return None

    def _in_parts(self, kind: int, ids: Iterable[bytes], more: Optional[Map] = None) -> Dict[bytes, Result]:
        """A request about any number of jobs, in as many frames as it takes."""
        order = list(dict.fromkeys(ids))
        results = self._unless_bulk(kind, order, more)
        if results is not None:
            return results
        operation = self._stage(_BULK_ACTIONS[kind] + ("_ignoring_after" if more else ""), order)
        return self._run_staged(operation, order, {"status": "cancelled"} if kind == CANCEL_JOBS else {})

    def _stage(self, action: str, ids: List[bytes]) -> bytes:
        """Stages a bulk operation (§11) and returns its id."""
        operation = new_job_id()
        for offset in range(0, len(ids), WAIT_JOBS_MAX):
            self.call(STAGE_JOBS, {"operation": operation, "action": action, "offset": offset,
                                   "ids": ids[offset:offset + WAIT_JOBS_MAX]})
        return operation

    def _run_staged(self, operation: bytes, ids: List[bytes], success: Map) -> Dict[bytes, Result]:
        """Runs a bulk operation. Each request advances it, so the loop needs no pause."""
        results: Dict[bytes, Result] = {job_id: dict(success) for job_id in ids}
        state: Map = {}
        position = 0
        while not state.get("done"):
            try:
                state = self.call(RUN_STAGED, {"operation": operation, "count": len(ids), "from": position})
            except RaftqError as error:
                if not state:
                    raise
                raise OutcomeUnknown(f"the operation has started, but its result is unknown; last: {error}",
                                     DEADLINE_EXCEEDED, "DEADLINE_EXCEEDED", True) from error
            for refusal in state["refused"]:
                item = refusal.pop("item")
                results[ids[item]], position = Refused.from_map(refusal), item + 1
        return results

    def _each(self, kind: int, body: Map) -> Dict[bytes, Result]:
        """A request about several jobs: each one's `ok` or error (§10)."""
        results = self.call(kind, body)["results"]
        if len(results) != len(body["ids"]):
            raise RaftqError(f"{len(results)} results for {len(body['ids'])} ids")
        return {job_id: item["ok"] if "ok" in item else Refused.from_map(item["refused"])
                for job_id, item in zip(body["ids"], results)}

    def call(self, kind: int, body: Map, timeout: Optional[float] = None, one_try: float = TRY_SECONDS) -> Map:
        """Sends one request, unchanged over all tries, until it is answered for good or the deadline has passed."""
        return self._process_pool().run(self._call_with, kind, body, timeout, one_try)

    def _try_together(self, kind: int, bodies: List[Map], timeout: float) -> List[bool]:
        """Gives idempotent requests one try at the known leader. Returns whether each has succeeded."""
        def send(lease: _Lease, address: str) -> List[bool]:
            began = time.monotonic()
            lease.acquire({}, began + timeout)
            sent = [{**body, "forward": True} for body in bodies] if self.cluster in _detours else bodies
            try:
                connection = self._connection(lease.connections, address, kind, began + timeout)
                return connection._request_together(kind, sent, began + timeout)
            except socket.timeout:
                lease._pool.silent_since = began
                self._forget_leader(address)
                raise
        leader = self._leader
        return self._process_pool().run(send, leader) if leader else [False] * len(bodies)

    def _call_with(self, lease: _Lease, kind: int, body: Map, timeout: Optional[float], one_try: float) -> Map:
        is_soft = timeout is None and self._is_timeout_soft
        timeout = self.timeout if timeout is None else timeout
        started = now = time.monotonic()
        deadline = started + timeout + body.get("wait_ms", 0) / 1000
        hops, pause, unknown, leader = 0, PAUSE_FIRST, False, ""
        faults: Optional[_Faults] = None  # created at the first failure
        unreached = ""  # says that the leader cannot be reached, while followers name it and do not forward
        last: Optional[RaftqError] = None
        address, stagger, is_redirected = "", _DIAL_SECONDS, False
        sent: Optional[Map] = None  # the body to send, while the lease is held
        while now < deadline:
            try:
                sent = lease.acquire(body, deadline) if sent is None else sent
            except RaftqError as error:
                last = last if address else error  # the failure of an earlier attempt says more
                break
            connections = lease.connections
            address = address or self._leader or random.choice(self._reachable(connections, faults))
            began = time.monotonic()
            detour = _detours.get(self.cluster)
            if detour:
                detour.probe()
            # Submits wait for room until their deadline. Cutting the last try short would make its outcome unknown.
            is_waiting = began < self._full_until and kind in (SUBMIT_JOB, SUBMIT_BATCH)
            end = max(deadline, began + LAST_TRY_SECONDS) if is_waiting else deadline
            try:
                # Any node will do, unless a follower has just named the leader.
                connection = self._connection(connections, address, kind, end, faults,
                                              None if is_redirected else stagger)
                if connection.address != address:  # it may only be farther away than the node that won
                    self._forget_leader(address)
                    address, stagger = connection.address, 2 * stagger
                is_redirected = False
                lease._pool.local.try_began = clock()  # the property would cost a `getpid`
                reply = self._request(connection, kind, {**sent, "forward": True} if detour else sent,
                                      min(end, time.monotonic() + one_try + sent.get("wait_ms", 0) / 1000),
                                      math.inf if is_soft else end)
                if detour:
                    detour.via = address
                self._leader = address
                return reply
            except Refused as error:
                faults, delay = faults or _Faults(kind in _WORKER_KINDS), random.uniform(0.5, 1.0) * pause
                last, maybe = error, kind in CHANGES and error.unknown
                hint = error.leader if error.code == NOT_LEADER and hops < HOPS_MAX else None
                faults.connected(address)
                unreached = unreached if error.code == NOT_LEADER and error.leader else ""
                if error.code in (UNAUTHENTICATED, PERMISSION_DENIED) and self._drop_outdated(
                        connections, address, _token.current):
                    delay = 0.0
                elif hint and hint["term"] >= self._known_term:
                    self._known_term, leader, hops, delay = hint["term"], hint["addr"], hops + 1, 0.0
                    fault = faults.failed.get(leader)
                    if self._needs_detour(connections, address, hint, fault):
                        why = f"{leader}: {fault.args[0]}" if fault else f"no connection to it at {leader}"
                        unreached = f"node {hint['id']} leads and cannot be reached from here ({why})"
                        _detours.setdefault(self.cluster, _Detour(self.cluster, address))
                        address = leader if detour else address  # an older follower does not forward
                    else:
                        address, unreached = leader, ""
                    is_redirected = True
                elif error.code == NOT_LEADER:
                    hops, address = 0, self._next(connections, address, faults)
                elif error.unknown or error.code in (UNAVAILABLE, DEADLINE_EXCEEDED):
                    address = self._next(connections, address, faults)
                elif error.code != RESOURCE_EXHAUSTED:
                    # Two settle it, whatever other tries did (§10).
                    settles = error.code == (FAILED_PRECONDITION if kind == REGISTER_WORKER else ALREADY_EXISTS)
                    unknown = unknown and not settles
                    break
                delay = max(delay, error.retry_after or 0.0)
            except (OSError, Rejected) as error:
                faults, delay = faults or _Faults(kind in _WORKER_KINDS), random.uniform(0.5, 1.0) * pause
                broken, maybe, is_redirected = connections.pop(address, None), False, False
                if broken:
                    maybe = kind in CHANGES  # some of the request may have left
                    broken.socket.close()
                    if isinstance(error, socket.timeout):
                        lease._pool.silent_since = began
                else:
                    faults.add(address, error)
                if isinstance(error, Rejected) and not error.is_final():
                    last = error
                else:  # one node's rejection is not final
                    last = RaftqError(f"{address}: {error}", UNAVAILABLE, "UNAVAILABLE")
                if isinstance(error, _BadCredentials):
                    break
                if isinstance(error, Rejected) and all(
                        at in faults.failed and faults.failed[at].is_final() for at in self.nodes) and not faults.denied():
                    last = error
                    break
                if faults.rejection(self._advertised or list(self._seeds), leader, False):
                    break
                named, follower, _since = self._named or ({}, "", 0.0)
                is_named = named.get("addr") == address and follower in connections
                self._forget_leader(address)
                address = follower if is_named else self._next(connections, address, faults)
            except BaseException:  # the caller's own timeout may always come before this client's
                if time.monotonic() - began >= _DIAL_SECONDS:
                    lease._pool.silent_since = began
                self._forget_leader(address)
                raise
            if maybe and not unknown and kind in (SUBMIT_JOB, SUBMIT_BATCH):
                deadline = min(deadline, began + SETTLE_SECONDS)
            unknown = unknown or maybe
            if maybe and kind in _UNREPEATABLE:
                break
            is_full = last.code == RESOURCE_EXHAUSTED
            if is_full and kind in (SUBMIT_JOB, SUBMIT_BATCH):
                self._full_until = time.monotonic() + max(delay, PAUSE_MAX) + LAST_TRY_SECONDS
            longest = WORKER_PAUSE_MAX if kind in _WORKER_KINDS else PAUSE_MAX
            longest = PAUSE_SOON if began < started + SOON_SECONDS and not is_full else longest
            pause = min(2 * pause, longest) if delay else pause
            # An attempt that the deadline cuts short would turn a definite failure into an unknown outcome.
            if time.monotonic() + delay + (LAST_TRY_SECONDS if detour and unreached else 0.0) >= deadline:
                break
            if delay:
                lease.release()  # submits that back off from a full queue must not block other requests
                sent = None
                time.sleep(delay)
            now = time.monotonic()
        faults = faults or _Faults(kind in _WORKER_KINDS)
        last = last or RaftqError(f"no node responded within {timeout:g} s", UNAVAILABLE, "UNAVAILABLE")
        if not isinstance(last, Refused):
            last = faults.rejection(self._advertised or list(self._seeds), leader, True) or last
        if unreached and last.code in (UNAVAILABLE, NOT_LEADER):
            last.args = (f"{unreached}: make its address reachable",)
        if not last.is_final():
            last = faults.explain(last)
        if unknown:  # a definite refusal speaks of its own try alone (§10)
            last = OutcomeUnknown(f"the request may have taken effect, or still may; last: {last}", DEADLINE_EXCEEDED,
                                  "DEADLINE_EXCEEDED", True, last.retry_after)
        last.unknown, last.job_id = unknown, body.get("id")
        last.job_ids = [job["id"] for job in body.get("jobs") or () if "id" in job]
        raise last

    def _connection(self, connections: _Connections, address: str, kind: int, deadline: float,
                    faults: Optional[_Faults] = None, stagger: Optional[float] = None) -> Connection:
        """The connection to a node, which is kept. With `stagger`, a new one may lead to another node."""
        if address in connections and connections[address]._used_at < self.__pool.silent_since:
            connections.pop(address).socket.close()
        if kind in CHANGES and address in connections and connections[address]._is_closed_by_node():
            # Writing to it would make the outcome unknown, although the request cannot arrive.
            closed = connections.pop(address)
            closed._read_last_words()
            closed.socket.close()
            self._take_pushed_list(closed)
        if kind in _WORKER_KINDS and address in connections:
            # A worker belongs to the token that registered it, so all its connections must use the same one.
            self._drop_outdated(connections, address, _token.current if kind == REGISTER_WORKER else _token.latest)
        connection = connections.get(address)
        named, _follower, since = self._named or (None, "", 0.0)
        if connection is None:
            # A follower is waiting to forward, so the first attempt to reach the leader is short.
            is_first = named and named.get("addr") == address and time.monotonic() - since < CONFIRM_SECONDS
            patience = CONFIRM_SECONDS if is_first else CONNECT_SECONDS
            nodes = self._reachable(connections, faults) if stagger else []
            at = nodes.index(address) if address in nodes else len(nodes)
            connection = Connection(address, min(deadline, time.monotonic() + patience), self.cluster,
                                    token=self._own_token, others=nodes[at + 1:] + nodes[:at],
                                    stagger=stagger or _DIAL_SECONDS)
            address = connection.address
            met = connection.welcome["cluster"]
            if self.cluster == NO_CLUSTER:
                self.cluster = met
            elif met not in (NO_CLUSTER, self.cluster):  # nothing is asked there (§8)
                connection.socket.close()
                raise Rejected(f"{address} belongs to another cluster", FAILED_PRECONDITION, "FAILED_PRECONDITION")
            if address in connections:
                connections[address].socket.close()
            connections[address] = connection
            if any(node["addr"] == address for node in connection.welcome["nodes"]):
                self._advertised = [address]
            self._take_list(connection, connection.welcome)
        if named and named.get("addr") == address and named["id"] == connection.welcome["node"]:
            self._named = None
            _detours.pop(self.cluster, None)
        if kind == _DECLARE and connection.welcome["level_max"] < _DECLARE_LEVEL:  # another node may be newer
            connections.pop(address).socket.close()
            raise Rejected(f"node {connection.welcome['node']} is too old to check that the declared limits and crons are "
                           "applied: upgrade the nodes first", FAILED_PRECONDITION, "FAILED_PRECONDITION")
        return connection

    def _request(self, connection: Connection, kind: int, body: Map, deadline: float, latest: float = -math.inf) -> Map:
        """One try at one node. A slow transfer may extend its deadline until `latest`."""
        connection._overtime_max = max(0.0, latest - deadline)
        try:
            return connection.request(kind, body, deadline)
        finally:
            self._take_pushed_list(connection)

    def _take_pushed_list(self, connection: Connection) -> None:
        """Takes the last NODES that a connection received, if any."""
        if connection.listed is not None:
            listed, connection.listed = connection.listed, None
            with contextlib.suppress(KeyError, TypeError):  # one that cannot be read is dropped (§8)
                self._take_list(connection, listed)

    def _drop_outdated(self, connections: _Connections, address: str, token: Callable[[], str]) -> bool:
        """Closes a connection if the token file has changed since it was opened; whether it has."""
        with contextlib.suppress(OSError):
            if not self._own_token and connections[address].token != token() and not os.environ.get("RAFTQ_TOKEN"):
                connections.pop(address).socket.close()
                return True
        return False

    def _needs_detour(self, connections: _Connections, follower: str, leader: Map, fault: Optional[RaftqError]) -> bool:
        """Notes that a follower named the leader; whether requests should be forwarded. An unreachable leader has
        usually failed, and forwarding to it would delay the failover, so the followers must keep naming it."""
        now = time.monotonic()
        named, _follower, since = self._named or ({}, "", now)
        self._named = (leader, follower, since if named == leader else now)
        if leader["addr"] == follower:  # a forwarded port has the address that the leader advertises
            return connections[follower].welcome["node"] != leader["id"]
        if isinstance(fault, Rejected) and fault.code != FAILED_PRECONDITION:
            return fault.code == UNAUTHENTICATED  # a follower on this host knows the uid, and the leader does not
        is_confirmed = named == leader and now - since >= CONFIRM_SECONDS and leader["addr"] not in connections
        return is_confirmed or fault is not None and not self._advertised

    def _reachable(self, connections: _Connections, faults: Optional[_Faults]) -> List[str]:
        """The nodes to try. While requests are forwarded, most addresses may never respond."""
        detour, failed = _detours.get(self.cluster), faults.failed if faults else ()
        near = [at for at in dict.fromkeys([detour.via, *connections]) if at not in failed] if detour else []
        return near or self.nodes

    def _take_list(self, connection: Connection, listed: Map) -> None:
        """Takes the nodes of a WELCOME or NODES. Only the newest leader's list is whole: another node may lag (§8)."""
        leader, is_whole = listed.get("leader"), False
        if leader and leader["term"] >= self._known_term:
            self._known_term, is_whole = leader["term"], leader["id"] == connection.welcome["node"]
        self._learn([node["addr"] for node in listed["nodes"]], is_whole)
        if self._advertised and listed["nodes"]:
            self._advertised = [node["addr"] for node in listed["nodes"][:NODES_MAX]]

    def _learn(self, addrs: Sequence[str], is_whole: bool = False) -> None:
        """Adds addresses. Of the others it keeps the seeds and, unless these are all, as many as there is room for."""
        addrs = [addr for addr in addrs[:NODES_MAX] if isinstance(addr, str) and len(addr.encode()) <= ADDRESS_BYTES_MAX]
        known = self.nodes
        former = [addr for addr in known if addr not in self._seeds and addr not in addrs]
        forgotten = former if is_whole else former[:max(0, len(former) + len(addrs) - NODES_MAX)]
        nodes = [addr for addr in dict.fromkeys([*known, *addrs]) if addr not in forgotten]
        if nodes != known:  # a thread without news must not overwrite what another has just learned
            self.nodes = nodes

    def _forget_leader(self, failed: str) -> None:
        """Forgets the leader if it is the node that failed. Another thread may have found the new one already."""
        if self._leader == failed:
            self._leader = None

    def _next(self, connections: _Connections, address: str, faults: _Faults) -> str:
        """The next known node, in turn."""
        self._forget_leader(address)
        self._learn(self._more_nodes())
        nodes = self._reachable(connections, faults)
        at = nodes.index(address) + 1 if address in nodes else 0
        return nodes[at % len(nodes)]
