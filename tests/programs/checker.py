"""Checks the effects of generated programs against the six rules of the task libraries.

All processes append their events to one file, so an event's position is its place in a causal
order. Violations follow from that order. Times only excuse what a stalled host can cause.

    start, exit  a handler was called, and has ended. `start` has what the attempt `inherited`,
                 and `exit` has the `outcome` `ok` if the handler has returned a value.
    begin, end   a step or a cursor's item, whose `outcome` is `ok`, `failed` or `aborted`
    saved        a step has returned its `value` to the handler
    won          a race has ended, and `winner` is the position of its first branch to end
    context      the attempt has left a context variable set
    kept         a local variable of the job's previous attempt is still in memory
    stop         the driver has sent SIGTERM to a `worker`
    ran          a job of the other kinds of program has run, with its `id` and `inputs`
    rejected     a submit has failed
    submitted    all calls of a program have returned
    fail         an op of that name has failed
    hang, deploy an op of that name has begun
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from generator import GRACE_MS, KILL_AFTER_MS

RULES = {
    1: "nothing outlives its attempt",
    2: "nothing passes between attempts",
    3: "a deploy honours the grace and repeats no step",
    4: "submits keep their order",
    5: "a flow is a graph",
    6: "a race keeps its winner",
}

# Each rule must be exercised by one in this many programs.
PROGRAMS_PER_EXERCISE = 50

# A worker needs a moment to notice a signal, but not this many consecutive jobs of this duration.
LATE_JOBS_MAX = 3
LATE_JOB_MS = 100

# Clocks and timers are rounded, so the grace period can seem this short.
GRACE_MS_MIN = GRACE_MS - 20

# How long a running step can delay the abort after the grace period.
STEP_WAIT_MS_MAX = 5000
STEP_WAIT_MS_MIN = STEP_WAIT_MS_MAX - 40  # after the rounding of both timers


class Violation(NamedTuple):
    rule: int
    program: int
    text: str


@dataclass
class Verdict:
    violations: list = field(default_factory=list)
    # The numbers of the programs that put each rule to the test.
    exercised: dict = field(default_factory=lambda: {rule: set() for rule in RULES})
    excused: Counter = field(default_factory=Counter)
    # Steps and items that began again without a planned failure, whether excused or not.
    repeated: int = 0
    # Attempts that a deploy has ended.
    requeued: int = 0

    def neglected_rules(self, programs, has_races=False):
        least = max(1, programs // PROGRAMS_PER_EXERCISE)
        rules = [rule for rule in RULES if has_races or rule != 6]
        return [rule for rule in rules if len(self.exercised[rule]) < least]


class Attempt:
    """The events of one attempt."""

    def __init__(self, events):
        self.events, self.start = events, events[0]
        self.exit = self.find("exit")

    def all(self, kind):
        return [each for each in self.events if each["event"] == kind]

    def find(self, kind, name=None):
        return next((each for each in self.all(kind) if each.get("name") == name), None)

    def __str__(self):
        return f"attempt {self.start['attempt']} of job {self.start['job']}"


def program_of(event):
    return int(event["job"].partition(".")[0])


def all_ops(ops):
    for op in ops:
        yield op
        for branch in [*op.get("branches", []), op.get("ops", [])]:
            yield from all_ops(branch)


class Checker:
    """`states` has the final `status`, `error` and saved `steps` of each job with ops, by name."""

    def __init__(self, language, events, states):
        self.language, self.states, self.verdict = language, states, Verdict()
        self.stops, self.first_context = {}, {}
        self.ran, self.rejected = defaultdict(list), defaultdict(list)
        by_fence = defaultdict(list)
        for position, event in enumerate(events):
            event = {**event, "position": position}
            if event["event"] == "stop":
                self.stops[event["worker"]] = event
            elif event["event"] == "ran":
                self.ran[event["job"]].append(event)
            elif event["event"] == "rejected":
                self.rejected[program_of(event)].append(event)
            elif "fence" in event:
                by_fence[event["job"], event["fence"]].append(event)
            if event["event"] == "context":
                self.first_context.setdefault(event["pid"], position)
        self.attempts = defaultdict(list)
        for (job, _), own in by_fence.items():
            self.attempts[job].append(Attempt(own))
        self.number = None

    def violate(self, rule, text):
        self.verdict.violations.append(Violation(rule, self.number, text))
        self.exercise(rule)

    def exercise(self, rule):
        self.verdict.exercised[rule].add(self.number)

    def excuse(self, reason):
        self.verdict.excused[reason] += 1

    def check(self, programs):
        for program in programs:
            self.number = program["number"]
            rule, check = {
                "jobs": (4, self.check_jobs),
                "submits": (4, self.check_submits),
                "flow": (5, self.check_flow),
                "rivals": (5, self.check_rivals),
            }[program["kind"]]
            rejected = self.rejected[self.number]
            if not rejected:
                check(program)
            elif all(each["is_unknown"] for each in rejected):
                self.excuse("submits with an unknown outcome")
            else:
                self.violate(rule, f"a call failed: {rejected[0]['error']}")
        self.check_late_jobs()
        return self.verdict

    def is_deployed(self, attempt):
        """Whether the attempt's worker was stopped before the attempt had ended."""
        stop = self.stops.get(attempt.start["worker"])
        if stop is None:
            return False
        return attempt.exit is None or stop["position"] < attempt.events[-1]["position"]

    def has_outlasted_grace(self, attempt: Attempt) -> bool:
        end = attempt.exit or attempt.events[-1]
        return end["ms"] - self.stops[attempt.start["worker"]]["ms"] >= GRACE_MS_MIN

    def has_outlasted_wait(self, attempt: Attempt, end: dict) -> bool:
        late_ms = end["ms"] - self.stops[attempt.start["worker"]]["ms"] - GRACE_MS
        # A step that has returned needs time for its save: half of the wait.
        return late_ms > (STEP_WAIT_MS_MAX // 2 if end["outcome"] == "ok" else STEP_WAIT_MS_MIN)

    def check_jobs(self, program):
        for job in program["jobs"]:
            attempts = self.attempts[job["name"]]
            self.check_status(job, attempts)
            self.check_values(attempts)
            self.check_winners(attempts)
            for index, attempt in enumerate(attempts):
                later = attempts[index + 1 :]
                self.check_scope(job, attempt, later)
                if later and self.is_deployed(attempt):
                    self.check_grace(job, attempt)
                self.check_isolation(attempt, is_retry=index > 0)
                for begin in attempt.all("begin"):
                    self.check_effect(job, attempt, begin, later)

    def check_status(self, job, attempts):
        state = self.states[job["name"]]
        is_cancelled = any(op.get("cancel") for op in job["ops"])
        expected = "cancelled" if is_cancelled else "completed"
        if job["timeout_ms"] and state["status"] == "failed" and "timed out" in state["error"]:
            self.excuse("jobs that timed out in every attempt")
        elif state["status"] != expected:
            rule = 3 if attempts and self.is_deployed(attempts[-1]) and attempts[-1].exit else 2
            self.violate(rule, f"job {job['name']} is {state['status']}: {state['error']}")
        elif not attempts:
            self.violate(1, f"job {job['name']} is {expected}, but has not run")
        elif not is_cancelled:
            ends = [end for attempt in attempts for end in attempt.all("end")]
            done = {end["name"] for end in ends if end["outcome"] == "ok"}
            for op in all_ops(job["ops"]):
                items = [f"{op['name']}/{n}" for n in range(op["count"])] if "count" in op else []
                for name in [op["name"]] if op["op"] == "step" else items:
                    if name not in done:
                        self.violate(1, f"job {job['name']} has completed without {name}")

    def check_values(self, attempts):
        """A step returns what its own function has returned, and the same in every attempt."""
        values = {}
        for attempt in attempts:
            for saved in attempt.all("saved"):
                name, value = saved["name"], saved["value"]
                is_own = str(value).startswith(f"{saved['job']}/{name}/")
                if not is_own or values.setdefault(name, value) != value:
                    self.violate(2, f"{name} returned {value!r} in {attempt}")

    def check_winners(self, attempts):
        """The winner's steps are saved when a race ends, so nothing excuses another winner."""
        winners = {}
        for attempt in attempts:
            for won in attempt.all("won"):
                name, winner = won["name"], won["winner"]
                if name in winners:
                    self.exercise(6)
                if (first := winners.setdefault(name, winner)) != winner:
                    self.violate(6, f"branch {winner} won {name} in {attempt}, instead of {first}")

    def check_scope(self, job, attempt, later):
        """The handler and its steps get the time to end, and do so before the next attempt."""
        ends, last = attempt.all("end"), attempt.events[-1]
        if attempt.find("hang") or (attempt.exit and ends and attempt.exit is not last):
            self.exercise(1)
        if not attempt.exit or len(ends) < len(attempt.all("begin")):
            fault = f"{attempt} was killed before it had ended"
        elif later and later[0].start["position"] < max(
            each["position"] for each in [attempt.exit, *ends]
        ):
            fault = f"{attempt} was still running when the next one started"
        else:
            return
        if self.has_outlasted_kill_after(job, attempt):
            self.excuse("attempts that outlasted kill_after")
        else:
            self.violate(1, fault)

    def check_grace(self, job: dict, attempt: Attempt) -> None:
        """Only its own failure or timeout ends an attempt within the grace period."""
        if attempt.exit and attempt.exit.get("outcome") == "ok":
            return
        has_failed = any(each["outcome"] == "failed" for each in attempt.all("end"))
        if has_failed or attempt.find("fail") or job["timeout_ms"]:
            return
        self.verdict.requeued += 1
        if not self.has_outlasted_grace(attempt):
            self.violate(3, f"{attempt} was interrupted within the grace period")

    def has_outlasted_kill_after(self, job, attempt):
        # Half of the default is left for the saves, whose end a failed handler does not see.
        took_ms = attempt.events[-1]["ms"] - attempt.start["ms"]
        return took_ms + KILL_AFTER_MS // 2 > job["kill_after_ms"]

    def check_isolation(self, attempt, is_retry):
        start = attempt.start
        # Rust has no context variables, so only a saved value could reach the wrong attempt.
        if self.language == "rust":
            if is_retry and attempt.all("saved"):
                self.exercise(2)
        elif self.first_context.get(start["pid"], start["position"]) < start["position"]:
            self.exercise(2)
        if start.get("inherited"):
            self.violate(2, f"{attempt} has the context of job {start['inherited']}")
        if attempt.find("kept"):
            self.violate(2, f"{attempt} found a failed attempt's local variable in memory")

    def check_effect(self, job, attempt, begin, later):
        """A step or item that has not failed is saved, and never begins again."""
        name, end = begin["name"], attempt.find("end", begin["name"])
        if end and end["outcome"] == "failed":
            return
        rule = 3 if self.is_deployed(attempt) else 1
        begins = [each for other in [attempt, *later] for each in other.all("begin")]
        is_repeated = any(
            each["name"] == name and each["position"] > begin["position"] for each in begins
        )
        self.verdict.repeated += is_repeated
        is_item, state = "/" in name, self.states[job["name"]]
        is_lost = not is_item and state["status"] == "completed" and name not in state["steps"]
        if not is_repeated and not is_lost:
            if rule == 3:
                self.exercise(3)
        elif reason := self.why_unsaved(job, attempt, begin, end):
            self.excuse(reason)
        else:
            outcome = end["outcome"] if end else "killed"
            fault = "ran again" if is_repeated else "was not saved"
            self.violate(rule, f"{name} was {outcome} in {attempt}, and {fault}")

    def why_unsaved(self, job, attempt, begin, end):
        """Returns the condition under which the rules allow this effect to be repeated."""
        name = begin["name"]
        if any(op.get("name") == name and op.get("impatient") for op in job["ops"]):
            if begin is attempt.find("begin", name):
                return "saves that the program interrupted"
        if attempt.find("saved", name):
            return None
        if self.has_outlasted_kill_after(job, attempt):
            return "steps that outlasted kill_after"
        if job["timeout_ms"]:
            return "steps of jobs with a timeout"
        if end is None:
            return None
        if self.is_deployed(attempt) and self.has_outlasted_wait(attempt, end):
            return "steps that outlasted the wait of a deploy"
        is_aborted = end["outcome"] == "aborted"
        has_failed_sibling = any(each["outcome"] == "failed" for each in attempt.all("end"))
        if is_aborted and has_failed_sibling and self.language == "rust":
            return "steps that try_join dropped"
        # A stopping worker waits for a step, but a cursor's item is the handler's own code.
        cursor, _, item = name.partition("/")
        if item and self.is_deployed(attempt) and self.has_outlasted_grace(attempt):
            if not attempt.find("begin", f"{cursor}/{int(item) + 1}"):
                return "items at the end of the grace"
        return None

    def check_late_jobs(self):
        """A stopping worker starts no new job."""
        late = defaultdict(list)
        for attempt in (each for attempts in self.attempts.values() for each in attempts):
            start, end = attempt.start, attempt.exit
            stop = self.stops.get(start["worker"], start)["position"]
            if stop < start["position"] and end and end["ms"] - start["ms"] >= LATE_JOB_MS:
                late[start["worker"]].append(attempt)
        for worker, attempts in late.items():
            chain = []
            for attempt in sorted(attempts, key=lambda each: each.exit["position"]):
                if not chain or chain[-1].exit["position"] < attempt.start["position"]:
                    chain.append(attempt)
            if len(chain) > LATE_JOBS_MAX:
                self.number = program_of(chain[-1].start)
                self.violate(3, f"{worker} ran {len(chain)} jobs in turn after SIGTERM")

    def check_submits(self, program):
        sequences = defaultdict(list)
        for call in program["calls"]:
            sequences[call["group"] or call["key"]].append(call)
        for label, calls in sequences.items():
            names = [call["name"] for call in calls]
            ran = [name for name in names if self.ran[name]]
            ran.sort(key=lambda name: self.ran[name][0]["position"])
            # The queue of the jobs with keys is paused until all calls have returned.
            expected = names if calls[0]["group"] else [names[-1 if calls[0]["replace"] else 0]]
            if len(calls) > 1:
                self.exercise(4)
            if ran != expected:
                self.violate(4, f"{label} ran {ran} instead of {expected}")

    def ids_of(self, name):
        return sorted({event["id"] for event in self.ran[name]})

    def check_flow(self, program):
        self.exercise(5)
        nodes = program["nodes"]
        for node in nodes:
            if (count := len(self.ids_of(node["name"]))) != 1:
                return self.violate(5, f"{node['name']} ran as {count} jobs")
            expected = [self.ids_of(nodes[each]["name"])[0] for each in node["inputs"]]
            if any(event["inputs"] != expected for event in self.ran[node["name"]]):
                return self.violate(5, f"{node['name']} did not get the results of its inputs")

    def check_rivals(self, program):
        self.exercise(5)
        for role, expected in [("shared", 1), ("cancelled", 0), ("kept", 1)]:
            if (count := len(self.ids_of(program[role]))) != expected:
                self.violate(5, f"{program[role]} ran as {count} jobs instead of {expected}")


def check(language, programs, events, states):
    return Checker(language, events, states).check(programs)
