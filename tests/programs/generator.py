"""Generates small task programs as JSON data. The interpreters run them.

A program has a `number` and one of these kinds:

`jobs`: jobs that are submitted together. Each has a `name`, an `id`, options, and a list of `ops`:

    step      sleeps for `ms` in a step, which fails in the first `fails` attempts. If it is
              `impatient`, the program interrupts the save, and calls the step again. It first runs
              its own `ops`, if it has any. If `ms` is null, it returns at once.
    cursor    sleeps for `ms` and saves a cursor, `count` times
    parallel  runs `branches` concurrently, and fails as soon as one of them does
    race      runs `branches` of steps concurrently, records which one ends first, and waits for
              all. A branch's end passes through as many helpers as its entry in `helpers` says.
    detach    starts a `step`, and does not wait for its end
    fail      fails in the first `fails` attempts
    hang      waits until the attempt is aborted, cleans up, and fails. With `cancel`, the driver
              cancels the job. Otherwise only the first attempt hangs, until its timeout.
    deploy    waits until the driver has sent SIGTERM to the worker
    block     is like `deploy`, but blocks its thread, and does so for another `ms`
    context   sets a context variable, and does not reset it

`submits`: concurrent `calls` of submit through one client. Each has a `group` or a unique `key`,
and an argument of `bytes` bytes. The calls of a key have the same value of `replace`.

`flow`: a graph of `nodes`, whose `inputs` are the positions of earlier nodes. The last node is the
one that is submitted. Without `has_ids`, Node.js does not use the nodes' ids.

`rivals`: two flows that share their first job, of which one is cancelled. Only Node.js has it.
"""

import itertools
import random

GRACE_MS = 1000
LEASE_MS = 120_000
KILL_AFTER_MS = 60_000

# Short enough that a step of the same program outlasts it.
SHORT_KILL_AFTER_MS = 50

# Each run of this many programs has the same mix of shapes, so that a short run covers every rule.
DECK = 50
SHAPES = {
    "plain": 18,
    "races": 3,
    "outliving": 6,
    "impatient": 2,
    "timeout": 3,
    "cancel": 3,
    "stubborn": 1,
    "deploy": 1,
    "burst": 1,
    "groups": 3,
    "keys": 3,
    "graph": 4,
    "wide": 1,
    "rivals": 1,
}
assert sum(SHAPES.values()) == DECK

TRIAL_STEPS = 25
TRIAL_DEPLOYS = 10


class Builder:
    """Builds one program. Each name in `SHAPES` is a method."""

    def __init__(self, seed, number, language, has_races=False):
        self.rng = random.Random(f"{seed}/{number}")
        self.number, self.language, self.has_races = number, language, has_races
        self.names = (f"s{n}" for n in itertools.count())
        self.retries = 0

    def id(self):
        return f"{self.rng.getrandbits(128):032x}"

    def fails(self, chance):
        attempts = self.rng.randint(1, 2) if self.rng.random() < chance else 0
        self.retries = max(self.retries, attempts)
        return attempts

    def step(self, ms=None, fail_chance=0.0, impatient=False):
        ms = self.rng.choice([0, 0, 5, 20, 60]) if ms is None else ms
        fields = {"ms": ms, "fails": self.fails(fail_chance), "impatient": impatient}
        return {"op": "step", "name": next(self.names), **fields}

    def cursor(self, count, ms):
        return {"op": "cursor", "name": next(self.names), "count": count, "ms": ms}

    def parallel(self, *branches):
        return {"op": "parallel", "branches": self.rng.sample(branches, len(branches))}

    def steps(self, most, **options):
        return [self.step(**options) for _ in range(self.rng.randint(1, most))]

    def op(self):
        rng = self.rng
        kind = rng.choice(["step", "step", "cursor", "parallel", "detach", "fail", "context"])
        if kind == "step":
            return self.step(fail_chance=0.2)
        if kind == "cursor":
            return self.cursor(rng.randint(1, 4), rng.choice([0, 20]))
        if kind == "parallel":
            branches = [self.steps(2, fail_chance=0.15) for _ in range(rng.randint(2, 3))]
            return self.parallel(*branches)
        if kind == "detach":
            return {"op": "detach", "step": self.step()}
        return {"op": "fail", "fails": self.fails(1)} if kind == "fail" else {"op": "context"}

    def ops(self, least, most):
        return [self.op() for _ in range(self.rng.randint(least, most))]

    def jobs(self, ops, copies=1, **options):
        # With no retry to spare, any failure that the program did not plan fails the job.
        options = {"retries": self.retries, "kill_after_ms": KILL_AFTER_MS, **options}
        job = {"ops": ops, "lease_ms": LEASE_MS, "timeout_ms": None, **options}
        jobs = [{"name": f"{self.number}.{n}", "id": self.id(), **job} for n in range(copies)]
        return {"kind": "jobs", "jobs": jobs}

    def plain(self):
        return self.jobs(self.ops(1, 5))

    def race(self, times, steps_max):
        def branch():
            steps = range(self.rng.randint(1, steps_max))
            return [{**self.step(), "ms": self.rng.choice(times)} for _ in steps]

        count = self.rng.randint(2, 3)
        # Mostly, the branch that starts first has the longest way back.
        helpers = sorted(self.rng.sample(range(3), count), reverse=self.rng.random() < 0.8)
        branches = [branch() for _ in range(count)]
        return {"op": "race", "name": next(self.names), "branches": branches, "helpers": helpers}

    def races(self):
        """A tie, a close race, and one between longer branches. Each is replayed."""
        if not self.has_races:
            return self.plain()
        ops = [self.race([None], 1), self.race([0, 1, 2], 1), self.race([None, 0, 5], 2)]
        self.rng.shuffle(ops)
        ops.insert(self.rng.randint(1, len(ops)), {"op": "fail", "fails": 1})
        self.retries = 2
        return self.jobs([*ops, {"op": "fail", "fails": 2}])

    def outliving(self):
        """The handler ends while one of its steps is running."""
        slow = self.step(self.rng.randint(100, 300))
        last = self.rng.choice(
            [self.parallel([slow], [self.step(20, fail_chance=1)]), {"op": "detach", "step": slow}]
        )
        return self.jobs([{"op": "context"}, *self.ops(0, 1), last])

    def impatient(self):
        return self.jobs([self.step(impatient=True), *self.steps(2)])

    def timeout(self):
        ops = [*self.ops(0, 1), {"op": "hang", "cancel": False}, self.step()]
        return self.jobs(ops, timeout_ms=self.rng.randint(300, 600), retries=10)

    def cancel(self):
        return self.jobs([*self.ops(0, 2), {"op": "hang", "cancel": True}])

    def stubborn(self):
        ops = [self.parallel([self.step(300)], [self.step(20, fail_chance=1)])]
        return self.jobs(ops, kill_after_ms=SHORT_KILL_AFTER_MS)

    def deploy(self):
        """Jobs that outlast the grace, in short, long or nested steps, a cursor, or branches."""
        count, ms = 12, GRACE_MS // 5
        deploy = {"op": "deploy"}
        bodies = [
            [deploy, *(self.step(ms) for _ in range(count))],
            [deploy, self.cursor(count, ms)],
            [self.parallel([self.step(2 * GRACE_MS)], [deploy])],
            [{**self.step(), "ops": [deploy, *(self.step(ms) for _ in range(count))]}, self.step()],
            [self.parallel(*([self.step(ms + n) for _ in range(count)] for n in (0, 70)))],
            [self.parallel([self.cursor(count, ms + 70)], [self.cursor(count, ms)], [deploy])],
        ]
        program = self.jobs([], copies=len(bodies))
        for job, body in zip(program["jobs"], bodies):
            job["ops"] = [self.step(), *body]
        return program

    def burst(self):
        """Jobs that a worker has received, but not started, when it is stopped."""
        return self.jobs([{"op": "block", "ms": 120}], copies=6)

    def calls(self, count, target):
        sizes = [self.rng.choice([0, 0, 0, 0, 100, 20_000]) for _ in range(count)]
        # A small request can overtake a large one.
        sizes[self.rng.randrange(count - 1)] = self.rng.choice([100_000, 600_000])
        blank = {"group": None, "key": None, "replace": False}
        calls = [
            {"name": f"{self.number}.{n}", "bytes": size, **blank, **target()}
            for n, size in enumerate(sizes)
        ]
        return {"kind": "submits", "calls": calls}

    def label(self):
        return f"{self.number}-{self.rng.choice('aab')}"

    def groups(self):
        return self.calls(self.rng.randint(3, 12), lambda: {"group": self.label()})

    def keys(self):
        replace = self.rng.random() < 0.7
        return self.calls(self.rng.randint(3, 8), lambda: {"key": self.label(), "replace": replace})

    def flow(self, inputs):
        nodes = [
            {"name": f"{self.number}.{n}", "id": self.id(), "inputs": each}
            for n, each in enumerate(inputs)
        ]
        return {"kind": "flow", "nodes": nodes, "has_ids": self.rng.random() < 0.4}

    def graph(self):
        inputs = [[], [0], [0]]
        for count in range(3, self.rng.randint(3, 7)):
            inputs.append(self.rng.sample(range(count), self.rng.randint(0, 3)))
        used = set(itertools.chain(*inputs))
        return self.flow([*inputs, [n for n in range(len(inputs)) if n not in used]])

    def wide(self):
        """A fan-in of more than 64 jobs is submitted in another way."""
        width = self.rng.choice([64, 65, 66])
        return self.flow([[], *([0] for _ in range(width)), list(range(1, width + 1))])

    def rivals(self):
        if self.language != "node":
            return self.graph()
        names = {role: f"{self.number}.{role}" for role in ("shared", "cancelled", "kept")}
        return {"kind": "rivals", "id": self.id(), **names}


def program(seed, number, language, has_races=False):
    """Returns the same program for the same arguments."""
    shapes = [shape for shape, count in SHAPES.items() for _ in range(count)]
    random.Random(f"{seed}/deck/{number // DECK}").shuffle(shapes)
    builder = Builder(seed, number, language, has_races)
    return {"number": number, **getattr(builder, shapes[number % DECK])()}


def deploy_trial(seed, count):
    """Returns jobs of `TRIAL_STEPS` steps that outlast the grace, with `TRIAL_DEPLOYS` deploys."""
    deployers = {(2 * n + 1) * count // (2 * TRIAL_DEPLOYS) for n in range(TRIAL_DEPLOYS)}
    programs = []
    for number in range(count):
        builder = Builder(seed, number, None)
        ops = [builder.step(builder.rng.randint(60, 140)) for _ in range(TRIAL_STEPS)]
        if number in deployers:
            ops.insert(1, {"op": "deploy"})
        programs.append({"number": number, **builder.jobs(ops)})
    return programs
