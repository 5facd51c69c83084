"""The judge of commands.py: holds what commands wrote against what the cluster told, and touches no process."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from commands_record import EXIT_FAILS, LEASE_LEFT_S, Change, Fault, Job, Record, Sign

# How long a busy machine may take to let a process act: a guard that is thawed, or one whose command has just ended.
REACTION_S = 0.75

# The changes that end a job, and those that use up an attempt.
FINAL = ("completed", "failed", "cancelled")
CHARGED = ("retrying", "failed")

# What is counted, and is no broken promise.
EXCUSES = {
    "frozen": "commands beside their successor while worker and guard were both frozen",
    "dead": "children of commands beside their successor between the death of both worker and guard and the next start",
    "unheard": "commands that finished and ran again, because they, their worker or its guard were killed, frozen or lost",
    "late": "commands that finished and ran again, because a stop or the end of a lease may have been cutting them off",
    "slow": "attempts lost with a worker that was not heard in time, outside any stop and with no fault of its own",
}


@dataclass
class Verdict:
    """The broken promises, each with the name of its check, and how often each excuse was needed."""

    broken: list[tuple[str, str]] = field(default_factory=list)
    excused: Counter[str] = field(default_factory=Counter)


@dataclass
class Attempt:
    """A job under one fence, with the faults anywhere in the cluster that it lived to see."""

    name: str
    job: Job
    given: Change
    outcome: Change
    signs: list[Sign]
    faults: list[Fault]

    def own_faults(self) -> list[Fault]:
        return [it for it in self.faults if it.worker == self.given.worker and it.fence in (None, self.given.fence)]

    def may_have_ended_of(self, fault: Fault) -> bool:
        """A fault that the command has outlived explains nothing that comes later."""
        return fault.cuts_at is None and not any(it.what == "shell" and it.at > fault.ended + REACTION_S for it in self.signs)

    def finished_at(self) -> float | None:
        return next((it.at for it in self.signs if it.what == "end"), None)

    def has_own_verdict(self) -> bool:
        return self.outcome.what == "completed" or (self.job.kind == "fails" and self.outcome.exit_code == EXIT_FAILS)

    def was_lost(self) -> bool:
        return "was lost" in self.outcome.error

    def __str__(self) -> str:
        faults = ", ".join(it.name for it in self.own_faults()) or "no fault"
        return f"job {self.name} ({self.job.kind}), fence {self.given.fence} on {self.given.worker} ({faults})"


def judge(record: Record) -> Verdict:
    verdict = Verdict(broken=[("left running", process) for process in record.left_running])
    for name, job in record.jobs.items():
        check_job(name, job, verdict)
        for attempt in attempts(name, job, record.faults):
            for check in (check_overlap, check_output, check_repeat, check_charge):
                check(attempt, verdict)
    return verdict


def attempts(name: str, job: Job, faults: list[Fault]) -> Iterator[Attempt]:
    for given, outcome in zip(job.changes, job.changes[1:]):
        if given.what == "assigned":
            signs = [it for it in job.signs if it.fence == given.fence]
            seen = [it for it in faults if it.began <= outcome.at + REACTION_S and given.at <= it.ended + REACTION_S]
            yield Attempt(name, job, given, outcome, signs, seen)


def check_job(name: str, job: Job, verdict: Verdict) -> None:
    """A job ends, once, and each command that began had a fence of its own from before that end."""
    if job.status not in FINAL or (job.status == "cancelled" and not job.is_cancelled):
        verdict.broken.append(("no end", f"job {name} was acknowledged, and is {job.status}"))
    if any(it.what in FINAL for it in job.changes[:-1]):
        verdict.broken.append(("ran again", f"job {name} went on after its end"))
    if job.at_most_once and sum(it.what == "begin" for it in job.signs) > 1:
        verdict.broken.append(("started twice", f"job {name} runs at most once, but started again"))
    given = Counter(it.fence for it in job.changes if it.what == "assigned")
    for fence in Counter(it.fence for it in job.signs if it.what == "begin") - given:
        verdict.broken.append(("ran again", f"job {name} began under fence {fence} more often than it was assigned"))


def check_overlap(attempt: Attempt, verdict: Verdict) -> None:
    """Once a later attempt has written to the job's file, this one writes no more."""
    signs, fence = attempt.job.signs, attempt.given.fence
    successor = next((place for place, it in enumerate(signs) if it.fence > fence), len(signs))
    late = [it for it in signs[successor:] if it.fence == fence]
    excuses = {excuse_for(it, attempt.own_faults()) for it in late}
    if None in excuses:
        who = "its shell" if any(it.what in ("begin", "shell") for it in late) else "its child"
        verdict.broken.append(("overlap", f"{attempt}: {who} ran {late[-1].at - signs[successor].at:.2f} s beside its successor"))
    else:
        verdict.excused.update(it for it in excuses if it)


def excuse_for(sign: Sign, faults: list[Fault]) -> str | None:
    for fault in faults:
        if fault.frozen_until and fault.began <= sign.at <= fault.frozen_until + REACTION_S:
            return "frozen"
        # The kernel ends a command with its guard, but not the command's children.
        if fault.dead_until and sign.what == "child" and fault.began <= sign.at <= fault.dead_until:
            return "dead"
    return None


def check_output(attempt: Attempt, verdict: Verdict) -> None:
    """A job has every line of the attempt that decided it, each stream in order, and no other line."""
    job, fence = attempt.job, attempt.given.fence
    if not attempt.has_own_verdict() or attempt.outcome.what not in FINAL:
        return
    printed = [f"out {fence} {step}\n" for step in [*range(job.steps), "end"]]
    if job.kind == "stderr":
        printed += [f"err {fence} {step}\n" for step in range(job.steps)]
    kept = sorted(job.output.splitlines(keepends=True), key=lambda line: line.startswith("err"))
    if kept != printed:
        text = f"{attempt.outcome.what} with {len(kept)} of {len(printed)} lines, the last being {kept[-1:]}"
        verdict.broken.append(("lost output", f"{attempt}: {text}"))


def check_repeat(attempt: Attempt, verdict: Verdict) -> None:
    """Work that was finished is not thrown away; a command that leaves a daemon has not finished while that lives."""
    finished = attempt.finished_at()
    if finished is None or attempt.job.kind == "daemon" or attempt.has_own_verdict() or attempt.outcome.what == "cancelled":
        return
    own = attempt.own_faults()
    cuts = [it.cuts_at for it in own if it.cuts_at and attempt.given.at <= it.ended]
    # Another node that is away may have been the leader, or its majority.
    away = [it for it in attempt.faults if it.worker.startswith("node-") and not it.name.endswith(("guard", "command"))]
    lease_ends = [it.began + LEASE_LEFT_S for it in away if attempt.may_have_ended_of(it)]
    # A command that ignores SIGTERM outlives the fault in which its lease expired.
    terms = [it.at for it in attempt.signs if it.what == "term"]
    lease_ends += [at for at in terms if any(it.began + LEASE_LEFT_S <= at <= it.ended + REACTION_S for it in own + away)]
    if any(attempt.may_have_ended_of(it) for it in own) or (attempt.was_lost() and not cuts):
        verdict.excused["unheard"] += 1
    elif any(finished > it - REACTION_S for it in cuts[-1:] + lease_ends):
        verdict.excused["late"] += 1
    else:
        verdict.broken.append(("ran again", f"{attempt}: it had finished, and is {attempt.outcome.what} {attempt.outcome.error}"))


def check_charge(attempt: Attempt, verdict: Verdict) -> None:
    """An attempt is used up only by its own failure, or by a kill or a freeze that hit it."""
    own = attempt.own_faults()
    if attempt.outcome.error.startswith("outcome unknown"):
        return
    if attempt.outcome.what not in CHARGED or attempt.has_own_verdict() or any(attempt.may_have_ended_of(it) for it in own):
        return
    if attempt.was_lost() and not any(it.cuts_at and it.began <= attempt.outcome.at <= it.ended for it in own):
        verdict.excused["slow"] += 1
    else:
        verdict.broken.append(("charged", f"{attempt}: {attempt.outcome.error}"))
