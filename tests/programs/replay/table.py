"""Realistic jobs that meet a failure, what their operator does, and how each must end.

An ending is the journal of `language.py`, and the job's status. Events in braces have no order.
Where timing decides between wrong endings, `or` separates them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Union

from language import (
    BREAK,
    CANCELLED,
    CHILD_FAILED,
    RAISE_ERROR,
    RAISE_FINAL,
    RETHROW,
    RETRIED,
    RETRY_AFTER,
    SHORT_MS,
    TIMEOUT,
    Fails,
    Op,
    Ops,
    Program,
    call,
    call_all,
    cursor,
    cursor_loop,
    do,
    expiring_wait,
    if_attempt,
    if_caught,
    if_code,
    if_cursor,
    if_response,
    if_seen,
    loop,
    parallel,
    pause,
    retry_after_from_errors,
    save,
    send,
    sleep,
    slow_step,
    step,
    try_,
    wait,
)


class Answer(NamedTuple):
    """Sends a signal when the job waits for it, unless the job ends first."""

    signal: str


class Retry(NamedTuple):
    """Retries the job when it has ended."""

    redo: str | None = None
    restart: bool = False
    workflow: bool = False


class Cancel(NamedTuple):
    """Cancels the job when it waits for this call or signal, unless it ends first."""

    name: str


class Says(NamedTuple):
    """Requires a text in the error of the job, once that has ended."""

    text: str
    languages: Sequence[str] = ("python", "node", "rust", "shell")


Action = Union[Answer, Retry, Cancel, Says]


class Wrong(NamedTuple):
    """Why a program does not end as it should, and how it ends instead."""

    reason: str
    # None if it is wrong only in the languages of `endings`.
    ending: str | None
    endings: dict[str, str] = {}

    def ending_in(self, language: str) -> str | None:
        return self.endings.get(language, self.ending)


@dataclass(frozen=True)
class Row:
    program: Program
    ending: str
    operator: Sequence[Action] = ()
    # The languages in which another ending is the right one.
    endings: dict[str, str] = field(default_factory=dict)
    wrong: Wrong | None = None


TABLE: dict[str, Row] = {}


def row(name: str, program: Program, ending: str, *operator: Action, **options) -> None:
    assert name not in TABLE, name
    TABLE[name] = Row(program, ending, operator, **options)


ONCE, TWICE, DOWN = Fails(1), Fails(2), Fails()
DECLINED_ONCE = Fails(1, "declined")

# The error of a job that has ended with a saved failure shows both remedies.
REMEDIES = (
    Says("--redo", ["python", "node", "rust"]),
    Says("RetryAfter", ["python", "node"]),
    Says("caused_by", ["rust"]),
)

# Fallbacks

INVOICE = [step("invoice"), wait("transfer")]
CARD_OR_INVOICE = [try_(step("card"), catch="declined", handler=INVOICE), step("ship")]
INVOICED = "card! invoice ship: completed", Answer("transfer")

row("fallback_then_wait", Program(CARD_OR_INVOICE, {"card": DECLINED_ONCE}), *INVOICED)
row(
    "fallback_with_retries",
    Program(CARD_OR_INVOICE, {"card": Fails(4, "declined")}, retries=3),
    *INVOICED,
)
row(
    "fallback_with_final_on",
    Program(CARD_OR_INVOICE, {"card": DECLINED_ONCE}, retries=3, is_declined_final=True),
    *INVOICED,
)
row(
    "catch_inside_step",
    Program([step("card", fallback=INVOICE), step("ship")], {"card": DECLINED_ONCE}, retries=3),
    *INVOICED,
)

BACKUP = try_(step("primary"), catch="outage", handler=[step("backup")])
GATEWAYS, BLIPS = [BACKUP, step("receipt")], {"primary": ONCE, "receipt": ONCE}

row(
    "fallback_then_retry",
    Program(GATEWAYS, BLIPS, retries=3),
    "primary! backup receipt! receipt: completed",
)
row(
    "fallback_then_dead_retry",
    Program(GATEWAYS, BLIPS),
    "primary! backup receipt! | receipt: completed",
    Retry(),
)
row(
    "fallback_step_fails_too",
    Program(GATEWAYS, {"primary": ONCE, "backup": ONCE}),
    "primary! backup! | backup receipt: completed",
    Retry(),
)
row(
    "nested_fallback",
    Program([step("pay", BACKUP, do("receipt"))], BLIPS),
    "primary! backup receipt! | receipt: completed",
    Retry(),
)
row(
    "fallback_outside_a_step",
    Program([try_(step("primary"), handler=[do("backup")]), step("receipt")], {"primary": ONCE}, 3),
    "primary! backup receipt: completed",
)

BY_CODE = [if_code("expired", [step("ask-for-card")], [step("invoice")]), wait("paid")]

row(
    "branch_on_error_attribute",
    Program(
        [try_(step("card"), catch="declined", handler=BY_CODE), step("ship")],
        {"card": Fails(1, "expired")},
    ),
    "card! ask-for-card ship: completed",
    Answer("paid"),
)

# Python saves no response body. The remedy is `catch_inside_step`.
BY_RESPONSE = [if_response("http", [step("invoice")], [step("refuse")]), wait("transfer")]

row(
    "handler_reads_a_response_body",
    Program(
        [try_(step("card"), catch="http", handler=BY_RESPONSE), step("ship")],
        {"card": Fails(kind="http")},
    ),
    *INVOICED,
    Says("inside the step", ["python"]),
    endings={"python": "card! invoice: failed"},
)
row(
    "best_effort_mail",
    Program(
        [step("create"), try_(step("welcome")), sleep("days"), step("day-3")], {"welcome": DOWN}, 3
    ),
    "create welcome! day-3: completed",
)

# The transfer has happened, although it has timed out.
SLOW_TRANSFER = {"transfer": Fails(1, "slow")}

row(
    "timeout_then_check_without_key",
    Program([try_(step("transfer"), catch="slow", handler=[step("ask-bank")])], SLOW_TRANSFER, 3),
    "transfer! ask-bank: completed",
)
row(
    "unknown_outcome_becomes_final",
    Program([try_(step("transfer"), catch="slow", handler=[RAISE_FINAL])], SLOW_TRANSFER, 3),
    "transfer!: failed",
)

# Outages

SYNC = [step("fetch"), step("store")]
LOGGED = [try_(*SYNC, handler=[RAISE_ERROR])]

row("outage_uncaught", Program(SYNC, {"store": TWICE}, 3), "fetch store! store! store: completed")
row(
    "outage_logged_and_reraised",
    Program(LOGGED, {"store": TWICE}, retries=3),
    "fetch store! store! store: completed",
)
row(
    "outage_logged_then_dead_retry",
    Program(LOGGED, {"store": DOWN}),
    "fetch store! | store: completed",
    Retry(),
)
row(
    "rate_limit_becomes_retry_after",
    Program([try_(step("api"), handler=[RETRY_AFTER]), step("store")], {"api": Fails(5)}, 1),
    "api! api! api! api! api! api store: completed",
)


def alerting(*handler: Op) -> Ops:
    return [step("fetch"), try_(step("store"), handler=handler)]


# This looks like a saga, so no retry runs the step again. Three remedies follow.
ALERT = alerting(step("alert"), RETHROW)

row(
    "outage_alert_step_and_reraise",
    Program(ALERT, {"store": TWICE}, retries=3),
    "fetch store! alert: failed",
    *REMEDIES,
)
row(
    "outage_alert_step_then_dead_retry",
    Program(ALERT, {"store": DOWN}),
    "fetch store! alert |: failed",
    Retry(),
    *REMEDIES,
)
row(
    "outage_alert_step_then_redo",
    Program(ALERT, {"store": DOWN}),
    "fetch store! alert | store: completed",
    Retry(redo="store"),
)
row(
    "outage_alert_outside_a_step",
    Program(alerting(do("alert"), RETHROW), {"store": TWICE}, retries=3),
    "fetch store! alert store! alert store: completed",
)
row(
    "outage_alert_retry_after_from_error",
    Program(alerting(step("alert"), retry_after_from_errors()), {"store": TWICE}),
    "fetch store! alert store! store: completed",
)
row(
    "outage_alert_retry_after_plain",
    Program(alerting(step("alert"), if_attempt(5, [RAISE_FINAL], [RETRY_AFTER])), {"store": TWICE}),
    "fetch store! alert: failed",
)


def paging(*after_the_fix: Op) -> Program:
    handler = [step("page"), wait("fixed"), *after_the_fix]
    return Program([try_(step("deploy"), handler=handler), step("announce")], {"deploy": ONCE})


# A wake-up does not run the step again. The remedy is the third program.
row("page_wait_and_rethrow", paging(RETHROW), "deploy! page: failed", Answer("fixed"), *REMEDIES)
row("page_wait_and_rely_on_wake_up", paging(), "deploy! page announce: completed", Answer("fixed"))
row(
    "page_wait_and_call_again",
    paging(step("deploy")),
    "deploy! page deploy announce: completed",
    Answer("fixed"),
)

# Sagas and cleanup


def undoable(name: str, *rest: Op) -> Ops:
    return [step(name), try_(*rest, handler=[step(f"cancel-{name}"), RETHROW])]


SAGA = [*undoable("flight", *undoable("hotel", step("charge"))), step("confirm")]

row(
    "saga_with_a_blip",
    Program(SAGA, {"charge": ONCE}, retries=3),
    "flight hotel charge! cancel-hotel cancel-flight: failed",
)
row(
    "saga_then_dead_retry",
    Program(SAGA, {"charge": DOWN}),
    "flight hotel charge! cancel-hotel cancel-flight |: failed",
    Retry(),
)
row(
    "saga_whose_compensation_fails",
    Program(SAGA, {"charge": DOWN, "cancel-flight": DOWN}),
    "flight hotel charge! cancel-hotel cancel-flight! | cancel-flight: failed",
    Retry(),
)
row(
    "cleanup_in_finally",
    Program(
        [step("start-vm"), try_(step("build"), catch=(), cleanup=[step("stop-vm")])],
        {"build": ONCE},
        retries=2,
    ),
    "start-vm build! stop-vm: failed",
)

# Loops


def until_success(name: str, *then: Op) -> Op:
    return try_(step(name), otherwise=[*then, BREAK])


row(
    "retry_loop",
    Program([loop(*3 * [[until_success("api")]]), sleep("settle"), step("store")], {"api": TWICE}),
    "api! api! api store: completed",
)
row(
    "two_steps_fail_in_turn",
    Program(
        [loop(*3 * [[try_(step("a")), try_(step("b"))]]), sleep("settle"), step("report")],
        {"a": Fails(3), "b": Fails(3)},
    ),
    "a! b! a! b! a! b! report: completed",
)
row(
    "four_tries_with_sleeps",
    Program(
        [
            *(op for n in range(4) for op in (until_success("card"), sleep(f"pause-{n}"))),
            step("suspend"),
        ],
        {"card": Fails(4, "declined")},
    ),
    "card! card! card! card! suspend: completed",
)

DUNNING = [
    [until_success("card", step(f"thanks-{n}")), step(f"remind-{n}"), sleep(f"pause-{n}")]
    for n in range(4)
]

row(
    "third_try_succeeds",
    Program([loop(*DUNNING), sleep("later"), step("survey")], {"card": Fails(2, "declined")}),
    "card! remind-0 card! remind-1 card thanks-2 survey: completed",
)


def polling(saves_first: bool) -> Ops:
    def round_(n: int) -> Ops:
        return [until_success("export"), *saves_first * [save("n", n + 1)], sleep(f"pause-{n}")]

    return [cursor("n"), cursor_loop("n", *map(round_, range(8)))]


POLLED = "export! export! export! export! export"

row("poll_cursor_then_sleep", Program(polling(True), {"export": Fails(4)}), f"{POLLED}: completed")
row("poll_sleep_then_cursor", Program(polling(False), {"export": Fails(4)}), f"{POLLED}: completed")
row(
    "poll_with_cursor_then_retry",
    Program([*polling(False), step("import")], {"export": Fails(4), "import": ONCE}, retries=1),
    f"{POLLED} import! import: completed",
)
row(
    "dunning_with_cursor_then_sleep",
    Program(
        [cursor("n"), cursor_loop("n", *DUNNING), sleep("later"), step("survey")],
        {"card": Fails(2, "declined")},
    ),
    "card! remind-0 card! remind-1 card thanks-2 survey: completed",
)


def dunning_that_saves_first(name: str) -> Program:
    def round_(n: int) -> Ops:
        charge = try_(step(name.format(n), do("card")), otherwise=[BREAK])
        return [charge, step(f"remind-{n}"), save("n", n + 1), sleep(f"pause-{n}")]

    ops = [cursor("n"), cursor_loop("n", *map(round_, range(4)))]
    return Program(ops, {"card": Fails(2, "declined")})


CHARGED_AT_LAST = "card! remind-0 card! remind-1 card: completed"

# The remedy, which follows, is a name for each round.
row(
    "dunning_saves_cursor_then_sleeps",
    dunning_that_saves_first("card"),
    CHARGED_AT_LAST,
    wrong=Wrong(
        "the next round cannot be told from a replay of the saved failure",
        "card! remind-0 remind-1 remind-2 remind-3: completed",
    ),
)
row("dunning_names_each_round", dunning_that_saves_first("card-{}"), CHARGED_AT_LAST)
row(
    "decision_before_a_cursor_loop",
    Program(
        [cursor("n"), BACKUP, cursor_loop("n", *([step(it), sleep(f"after-{it}")] for it in "ab"))],
        {"primary": ONCE},
    ),
    "primary! backup a b: completed",
)
row(
    "cursor_counts_attempts",
    Program(
        [cursor("n"), if_cursor("n", 12, [RAISE_FINAL]), save("n"), BACKUP], {"primary": DOWN}, 2
    ),
    "primary! backup: completed",
)


def batch(*if_bad_rows: Op) -> Ops:
    return [*(try_(step(f"row-{n}")) for n in range(4)), if_caught(*if_bad_rows), step("report")]


row(
    "batch_skips_bad_rows",
    Program(batch(), {"row-1": DOWN, "row-2": DOWN}, retries=3),
    "row-0 row-1! row-2! row-3 report: completed",
)
# No retry runs a bad row again. Two remedies follow.
row(
    "batch_raises_at_the_end",
    Program(batch(RAISE_ERROR), {"row-1": TWICE}, retries=3),
    "row-0 row-1! row-2 row-3: failed",
)
row(
    "batch_then_dead_retry",
    Program(batch(RAISE_ERROR), {"row-1": DOWN}),
    "row-0 row-1! row-2 row-3 |: failed",
    Retry(),
)
row(
    "batch_then_redo",
    Program(batch(RAISE_ERROR), {"row-0": DOWN, "row-2": DOWN}),
    "row-0! row-1 row-2! row-3 | row-0 row-2 report: completed",
    Retry(redo="row-*"),
)
row(
    "batch_asks_for_retry",
    Program(batch(retry_after_from_errors(counts=True)), {"row-0": ONCE, "row-2": Fails(3)}, 3),
    "row-0! row-1 row-2! row-3 row-0 row-2! row-2! row-2 report: completed",
)

# Parallel steps

A_ONCE = {"a": ONCE}


def both(how: str) -> Ops:
    return [parallel(how, [step("a")], [slow_step("b", 100)]), step("end")]


row("gather_retried", Program(both("all"), A_ONCE, retries=2), "{a! a b} end: completed")
row("gather_then_dead_retry", Program(both("all"), A_ONCE), "{a! | a b} end: completed", Retry())
row(
    "gather_return_exceptions_retried",
    Program(both("settled"), A_ONCE, retries=2),
    "a! b a end: completed",
)
row(
    "gather_with_semaphore_retried",
    Program(
        [parallel("pool", *([slow_step(it, 10)] for it in "ab"), limit=1), step("end")], A_ONCE, 2
    ),
    "a! {a b} end: completed",
    wrong=Wrong("Rust takes steps that never overlap for a loop", None, {"rust": "a! b: failed"}),
)
row(
    "thread_pool_retried",
    Program([parallel("pool", *([slow_step(it, 50)] for it in "abcd"), limit=2)], A_ONCE, 2),
    "{a! a b c d}: completed",
)
row(
    "step_awaited_later_retried",
    Program(
        [parallel("later", [slow_step("a", 10)], [slow_step(it, 100) for it in "bc"])], A_ONCE, 2
    ),
    "{a! b a c}: completed",
)

BOOK_BOTH = parallel("all", [slow_step("flight", 10)], [slow_step("hotel", 100)])

row(
    "parallel_saga_with_a_blip",
    Program([try_(BOOK_BOTH, handler=[step("cancel-flight"), RETHROW])], {"hotel": ONCE}, 2),
    "{flight hotel!} hotel: completed",
)

CHAINS = [[slow_step(it, ms), slow_step(f"{it}2", ms)] for it, ms in [("a", 10), ("b", 100)]]
SETTLED = [parallel("settled", *CHAINS), step("end")]

row("all_settled_retried", Program(SETTLED, A_ONCE, 2), "{a! b a a2 b2} end: completed")
# Without retries, the other branch's second step saves the failure. The remedy follows.
row("all_settled_then_dead_retry", Program(SETTLED, A_ONCE), "a! b b2 |: failed", Retry())
row(
    "all_settled_then_redo",
    Program(SETTLED, A_ONCE),
    "a! b b2 | a a2 end: completed",
    Retry(redo="a"),
)

WITH_BACKUPS = [[try_(slow_step(it, 20), handler=[slow_step(f"{it}-backup", 20)])] for it in "ab"]

row(
    "fallback_in_a_branch",
    Program([parallel("all", *WITH_BACKUPS), sleep("later"), step("end")], A_ONCE),
    "{a! a-backup b} end: completed",
)

PAYOUT = [try_(slow_step("transfer", 10), catch=["slow", "declined"], handler=[step("ask-bank")])]
CHECK_IN_A_BRANCH = [parallel("all", PAYOUT, [slow_step("b", 100)])]

# The job first uses its retries, and so repeats the transfer. The remedy follows.
row(
    "timeout_then_check_in_a_branch",
    Program(CHECK_IN_A_BRANCH, SLOW_TRANSFER, retries=3),
    "{transfer! transfer b}: completed",
)
row(
    "final_error_then_check_in_a_branch",
    Program(CHECK_IN_A_BRANCH, {"transfer": DECLINED_ONCE}, retries=3, is_declined_final=True),
    "{transfer! ask-bank b}: completed",
)

# Waits


def month(n: int) -> Ops:
    cancelled = expiring_wait(f"month-{n}", signal="cancel")
    return [step(f"bill-{n}"), try_(cancelled, catch=TIMEOUT, otherwise=[BREAK])]


# If the first month started again, the customer would cancel before the second bill.
row(
    "monthly_billing_dead_retry",
    Program([loop(*map(month, range(3)))], {"bill-1": DOWN}),
    "bill-0 bill-1! | bill-1: completed",
    Retry(),
    Answer("cancel"),
)


def seats(*release: Op, kind: str = "outage") -> Program:
    ops = try_(expiring_wait("payment"), catch=TIMEOUT, handler=[*release, BREAK])
    return Program([ops, step("tickets")], {"mail": Fails(kind=kind)})


EXPIRE = step("expire", do("release"), do("mail"))
RELEASED = "release mail! | release mail: completed", Retry(), Answer("payment")

row("handled_timeout_step_fails", seats(EXPIRE), *RELEASED)
row("handled_timeout_step_fails_finally", seats(EXPIRE, kind="final"), *RELEASED)
# In a script, this step exits with 124, as the wait did.
row("handled_timeout_step_times_out", seats(EXPIRE, kind="slow"), *RELEASED)
row("handled_timeout_plain_code_fails", seats(do("release"), do("mail")), *RELEASED)
row(
    "handled_timeout_then_redo",
    seats(EXPIRE),
    "release mail! | tickets: completed",
    Retry(redo="payment"),
    Answer("payment"),
)
row(
    "unanswered_approval_dead_retry",
    Program([step("ask"), expiring_wait("approval"), step("pay")]),
    "ask | pay: completed",
    Retry(),
    Answer("approval"),
)

REMINDED = [step("ask-1"), wait("round-1", signal="approval")]
FIRST_ROUND = wait("round-0", SHORT_MS, signal="first-approval")

row(
    "approval_with_reminder",
    Program(
        [step("ask-0"), try_(FIRST_ROUND, catch=TIMEOUT, handler=REMINDED), step("pay")],
        {"ask-1": ONCE},
        retries=2,
    ),
    "ask-0 ask-1! ask-1 pay: completed",
    Answer("approval"),
)

ASK_BESIDE_WAIT = [parallel("all", [wait("approval")], [slow_step("ask", 200)]), step("pay")]

row(
    "ask_beside_wait_retried",
    Program(ASK_BESIDE_WAIT, {"ask": ONCE}, retries=2),
    "ask! ask pay: completed",
    Answer("approval"),
)
row(
    "ask_beside_wait_without_retries",
    Program(ASK_BESIDE_WAIT, {"ask": ONCE}),
    "ask! | ask pay: completed",
    Retry(),
    Answer("approval"),
)


def raced(*meanwhile: Op) -> Program:
    render = step("render", pause(200), *meanwhile, do("render"))
    race = parallel("race", [render], [wait("stop-0", signal="stop"), BREAK])
    check = try_(wait("stop-1", 0, signal="stop"), catch=TIMEOUT, otherwise=[BREAK])
    return Program([race, pause(50), check, step("publish")])


LOSER_WAITS = "Node.js cannot cancel a wait that has lost a race"

row(
    "stop_signal_during_raced_step",
    raced(send("stop")),
    "render: completed",
    wrong=Wrong(LOSER_WAITS, None, {"node": "render publish: completed or render: failed"}),
)
row(
    "raced_step_without_signal",
    raced(),
    "render publish: completed",
    Cancel("stop"),
    wrong=Wrong(LOSER_WAITS, None, {"node": "render x: cancelled or render: failed"}),
)

# Decisions that no step records

TIME_LIMIT = parallel("race", [slow_step("primary", 1000)], [pause(50), do("time-limit")])
LIMITED = try_(if_attempt(2, [step("primary")], [TIME_LIMIT]), handler=[step("backup")])

row(
    "slow_step_is_cancelled_for_a_fallback",
    Program([LIMITED, sleep("later")], {"time-limit": Fails(kind="slow")}),
    "time-limit! backup: completed",
    wrong=Wrong(
        "a time limit around a step is no failure of the step",
        "time-limit! backup primary: completed",
        {"node": "time-limit! {backup primary}: completed"},
    ),
)

CASH = try_(step("card"), handler=[if_cursor("sent", 1, [], [do("cash-on-delivery")])])

row(
    "decision_outside_steps_then_cursor",
    Program(
        [cursor("sent"), CASH, cursor_loop("sent", [do("parcel-0")], [do("parcel-1")])],
        {"card": DECLINED_ONCE, "parcel-1": ONCE},
        retries=1,
    ),
    "card! cash-on-delivery parcel-0 parcel-1! parcel-1: completed",
    wrong=Wrong(
        "saving a cursor drops a failure",
        "card! cash-on-delivery parcel-0 parcel-1! card parcel-1: completed",
    ),
)
row(
    "counter_of_immediate_tries",
    Program(
        [try_(step("api"), handler=[step("api"), step("report-flaky")])],
        {"api": ONCE, "report-flaky": ONCE},
        retries=1,
    ),
    "api! api report-flaky! report-flaky: completed",
    wrong=Wrong("an immediate repeat saves no failure", "api! api report-flaky!: completed"),
)

# Children


def backlogged(effect: str, until: str) -> Op:
    """A child that does not get to its work before this event.

    An attempt that was assigned just before a cancel may still see the event. The sleep stops that
    attempt, so the effect shows that the cluster has assigned the child again.
    """
    return if_seen(until, [sleep("backlog"), do(effect)], [RETRY_AFTER])


def card_child(child: Op, **timeout: int) -> Ops:
    card = call("card", child, **timeout)
    return [try_(card, catch=[CHILD_FAILED, TIMEOUT], handler=[step("invoice")])]


row(
    "child_starts_after_timeout",
    Program(card_child(backlogged("card", "invoice"), ms=SHORT_MS)),
    "invoice: completed",
)
row(
    "child_fails_and_fallback_fails",
    Program(card_child(do("card")), {"card": DOWN, "invoice": DOWN}),
    "card! invoice! | invoice: completed",
    Retry(workflow=True),
)
row(
    "parent_cancelled",
    Program(card_child(backlogged("card", CANCELLED))),
    "x: cancelled",
    Cancel("card"),
)

AFTER_RETRY = Program(card_child(backlogged("card", RETRIED)))

row("parent_cancelled_and_retried", AFTER_RETRY, "x | card: completed", Cancel("card"), Retry())
row(
    "parent_restarted",
    AFTER_RETRY,
    "x | card: completed",
    Cancel("card"),
    Retry(restart=True),
)

LATE_REPORT = call("report", backlogged("report", "report-is-late"), ms=SHORT_MS)

row(
    "slow_child_ends_at_its_timeout",
    Program([try_(LATE_REPORT, catch=TIMEOUT, handler=[step("report-is-late")])]),
    "report-is-late: completed",
)
row(
    "child_with_a_fresh_argument",
    Program([if_attempt(2, [call("c", pause(1), do("child"))], [call("c", do("child"))])]),
    "child: failed",
)


def parts(photos: str) -> Op:
    return call_all("parts", *([do(it)] for it in photos))


ALBUM = Program([parts("abc"), step("album")], {"b": DOWN})

row("fan_out_one_bad_child_dead_retry", ALBUM, "{a b! c} | b album: completed", Retry())
row(
    "fan_out_one_bad_child_workflow_retry",
    ALBUM,
    "{a b! c} | b album: completed",
    Retry(workflow=True),
)
row(
    "fan_out_list_changes",
    Program([if_attempt(2, [parts("bc")], [parts("ab")]), step("album")]),
    "{a b}: failed",
    # A replayed `raftq call` compares only its words, and prints the first attempt's results.
    endings={"shell": "{a b} album: completed"},
)


def nested(depth: int) -> Op:
    return call("down", nested(depth - 1)) if depth else do("disk")


row(
    "deep_nesting",
    Program([nested(8)], {"disk": DOWN}),
    "disk!: failed",
    Says("planned outage", ["python", "node", "rust"]),
    Says("exited with code 3", ["shell"]),  # The error of a command is its exit code.
)
