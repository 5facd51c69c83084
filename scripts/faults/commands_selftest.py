"""Doctored records for the judge of commands.py: every check goes red, and every excuse ends where it should."""

from collections.abc import Iterator
from dataclasses import replace

from commands_judge import judge
from commands_record import Change, Fault, Job, Record, Sign

STOP = Fault("stop", "node-1", began=11, ended=16, cuts_at=13)
KILL = Fault("kill", "node-1", began=11, ended=16)
FROZEN = replace(KILL, frozen_until=15.5)
DEAD = replace(KILL, dead_until=15.5)
OUTPUT = "out 2 0\nerr 2 0\nout 2 end\n"


def story(*faults: Fault, sign: tuple[int, str, float] = (1, "shell", 11), error: str = "", output: str = OUTPUT) -> Record:
    """A job begins on node 1 at 10 s, loses that attempt at 14 s, begins on node 2 at 15 s and completes."""
    signs = [Sign(*it, pid=0) for it in [(1, "begin", 10), (2, "begin", 15), (2, "end", 18), sign]]
    changes = [
        Change("assigned", 10, 1, "node-1"),
        Change("retrying" if error else "released", 14, 1, "node-1", error),
        Change("assigned", 15, 2, "node-2"),
        Change("completed", 18, 2, "node-2"),
    ]
    job = Job("stderr", 1, status="completed", output=output, signs=sorted(signs, key=lambda it: it.at), changes=changes)
    return Record({"a": job}, list(faults))


def cases() -> Iterator[tuple[Record, str]]:
    """Yields records, each with the one check or excuse that it must meet."""
    yield story(STOP), ""
    yield story(KILL, sign=(1, "shell", 15.01)), "overlap"
    yield story(FROZEN, sign=(1, "shell", 15.4)), "frozen"
    yield story(FROZEN, sign=(1, "shell", 17)), "overlap"
    yield story(replace(FROZEN, worker="node-3"), sign=(1, "shell", 15.4)), "overlap"
    yield story(DEAD, sign=(1, "child", 15.4)), "dead"
    yield story(DEAD, sign=(1, "child", 15.6)), "overlap"
    yield story(DEAD, sign=(1, "shell", 15.4)), "overlap"
    for output in (OUTPUT[:-1], OUTPUT * 2, OUTPUT.replace("2", "1"), "out 2 0\nout 2 end\n", "out 2 end\nerr 2 0\nout 2 0\n"):
        yield story(KILL, output=output), "lost output"
    yield story(KILL, sign=(2, "begin", 19)), "ran again"
    yield story(KILL, sign=(3, "begin", 19)), "ran again"
    twice = story(KILL)
    twice.jobs["a"].at_most_once = True
    yield twice, "started twice"
    revived = story(KILL)
    revived.jobs["a"].changes.append(Change("assigned", 19, 3, "node-3"))
    yield revived, "ran again"
    yield story(STOP, sign=(1, "end", 12)), "ran again"
    yield story(STOP, sign=(1, "end", 13)), "late"
    yield story(KILL, sign=(1, "end", 11)), "unheard"
    yield story(replace(KILL, worker="node-3"), sign=(1, "end", 11.5)), "ran again"
    yield story(replace(KILL, worker="node-3"), sign=(1, "end", 12.5)), "late"
    outage = Fault("freeze-all", "node-3", began=10, ended=12)
    for terms, expected in (([], "ran again"), ([11.0], "ran again"), ([11.9], "late"), ([13.0], "ran again")):
        stubborn = story(outage, sign=(1, "end", 13.9))
        signs = stubborn.jobs["a"].signs
        signs[1:1] = [Sign(1, "term", at, 0) for at in terms] + [Sign(1, "shell", 13.8, 0)]
        yield stubborn, expected
    yield story(KILL, error="was lost"), ""
    yield story(error="was lost"), "slow"
    yield story(STOP, error="was lost"), "charged"
    yield story(STOP, replace(KILL, began=9, ended=10), error="was restarted"), "charged"
    yield story(replace(KILL, fence=7), error="killed by signal 9"), "charged"
    for status in ("unknown", "running", "cancelled"):
        yield Record({"a": Job("plain", 1, status=status)}), "no end"
    yield Record(left_running=["sleep"]), "left running"


def mistakes() -> Iterator[str]:
    for number, (record, expected) in enumerate(cases(), 1):
        verdict = judge(record)
        found = ", ".join([*(check for check, _ in verdict.broken), *verdict.excused])
        if found != expected:
            yield f"doctored record {number}: the judge finds {found!r}, not {expected!r}"
