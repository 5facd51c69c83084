"""Checks that the checker finds hand-made violations, and excuses only what the rules allow."""

import unittest

import generator
from checker import (
    GRACE_MS_MIN,
    LATE_JOB_MS,
    LATE_JOBS_MAX,
    STEP_WAIT_MS_MAX,
    STEP_WAIT_MS_MIN,
    check,
)

STEP = {"op": "step", "name": "a"}
STOP = {"event": "stop", "worker": "worker-1", "ms": 0}


def event(kind, attempt, job="0.0", **fields):
    origin = {"worker": f"worker-{attempt}", "pid": attempt, "ms": 0}
    return {"event": kind, "job": job, "attempt": attempt, "fence": attempt, **origin, **fields}


def begin(attempt):
    return event("begin", attempt, name="a")


def end(attempt, outcome="ok", **fields):
    return event("end", attempt, name="a", outcome=outcome, **fields)


def whole(attempt):
    return [event("start", attempt), begin(attempt), end(attempt), event("exit", attempt)]


def judge(events, language="node", status="completed", steps="a", **options):
    limits = {"timeout_ms": None, "kill_after_ms": generator.KILL_AFTER_MS}
    job = {"name": "0.0", "ops": [STEP], **limits, **options}
    states = {"0.0": {"status": status, "error": "", "steps": set(steps)}}
    return check(language, [{"number": 0, "kind": "jobs", "jobs": [job]}], events, states)


def judge_other(events, **program):
    return check("node", [{"number": 0, **program}], events, {})


def ran(name, id=None, inputs=()):
    return {"event": "ran", "job": name, "id": id or name, "inputs": list(inputs)}


class Case(unittest.TestCase):
    def expect(self, verdict, *rules, excused=0):
        self.assertEqual([each.rule for each in verdict.violations], list(rules))
        self.assertEqual(sum(verdict.excused.values()), excused)


class Scope(Case):
    def test_correct_job_passes_but_exercises_no_rule(self):
        verdict = judge(whole(1))
        self.expect(verdict)
        self.assertEqual(verdict.neglected_rules(1), [1, 2, 3, 4, 5])
        self.assertEqual(verdict.neglected_rules(1, has_races=True), [1, 2, 3, 4, 5, 6])

    def test_step_must_end_before_the_next_attempt(self):
        first = [event("start", 1), begin(1), event("exit", 1)]
        second = [event("start", 2), event("exit", 2)]
        self.expect(judge([*first, end(1), *second]))
        self.expect(judge([*first, *second, end(1)]), 1)
        self.expect(judge([*first, *second, end(1)], kill_after_ms=50), excused=1)

    def test_successful_step_is_saved(self):
        self.expect(judge(whole(1), steps=""), 1)
        self.expect(judge(whole(1) + whole(2)), 1)

    def test_failed_step_may_run_again(self):
        first = [event("start", 1), begin(1), end(1, "failed"), event("exit", 1)]
        self.expect(judge(first + whole(2)))

    def test_nothing_excuses_repeating_an_acknowledged_step(self):
        saved = event("saved", 1, name="a", value="0.0/a/1")
        self.expect(judge(whole(1) + whole(2), timeout_ms=300), excused=1)
        self.expect(judge([*whole(1), saved, *whole(2)], timeout_ms=300), 1)

    def test_handler_gets_time_to_clean_up(self):
        self.expect(judge([event("start", 1), *whole(2)]), 1)

    def test_job_does_not_skip_a_step(self):
        self.expect(judge([event("start", 1), event("exit", 1)]), 1)


class Isolation(Case):
    def test_inherited_context(self):
        self.expect(judge([event("start", 1, inherited="7.0"), *whole(1)[1:]]), 2)

    def test_kept_local_variable(self):
        self.expect(judge([*whole(1), event("kept", 1)]), 2)

    def test_value_of_another_job(self):
        self.expect(judge([*whole(1), event("saved", 1, name="a", value="7.0/a/1")]), 2)

    def test_unplanned_failure(self):
        self.expect(judge(whole(1), status="failed"), 2)


class Deploys(Case):
    def interrupted(self, outcome, ms):
        first = [event("start", 1), begin(1), STOP, end(1, outcome, ms=ms), event("exit", 1, ms=ms)]
        return judge(first + whole(2))

    def test_running_step_has_a_wait_after_the_grace(self):
        for outcome, wait_ms in (("aborted", STEP_WAIT_MS_MIN), ("ok", STEP_WAIT_MS_MAX // 2)):
            ms = generator.GRACE_MS + wait_ms
            self.expect(self.interrupted(outcome, ms), 3)
            self.expect(self.interrupted(outcome, ms + 1), excused=1)

    def test_attempt_has_the_whole_grace_unless_it_fails(self):
        first = [event("start", 1), STOP]
        self.expect(judge([*first, event("exit", 1, ms=GRACE_MS_MIN), *whole(2)]))
        self.expect(judge([*first, event("exit", 1, ms=GRACE_MS_MIN - 1), *whole(2)]), 3)
        self.expect(judge([*first, event("fail", 1), event("exit", 1), *whole(2)]))

    def test_requeued_handler_cleans_up(self):
        self.expect(judge([event("start", 1), STOP, event("deploy", 1, ms=9000), *whole(2)]), 1)

    def test_cursor_repeats_only_its_last_item(self):
        def attempt(number, *items):
            pairs = [(kind, f"c/{item}") for item in items for kind in ("begin", "end")]
            work = [event(kind, number, name=name, outcome="ok") for kind, name in pairs]
            return [event("start", number), *work, event("exit", number, ms=GRACE_MS_MIN)]

        self.expect(judge([STOP, *attempt(1, 0, 1), *attempt(2, 1)], ops=[]), excused=1)
        self.expect(judge([STOP, *attempt(1, 0, 1), *attempt(2, 0, 1)], ops=[]), 3, excused=1)

    def test_stopping_worker_starts_no_job(self):
        def late_jobs(count):
            events = [STOP]
            for number in range(count):
                job = f"{number}.0"
                events += [event("start", 1, job), event("exit", 1, job, ms=LATE_JOB_MS)]
            return check("node", [], events, {})

        self.expect(late_jobs(LATE_JOBS_MAX))
        self.expect(late_jobs(LATE_JOBS_MAX + 1), 3)


class Races(Case):
    def judge(self, *attempts):
        events = []
        for number, winners in enumerate(attempts, 1):
            won = [event("won", number, name=name, winner=it) for name, it in winners.items()]
            events += [event("start", number), *won, event("exit", number)]
        return judge(events, ops=[])

    def test_each_race_keeps_its_winner(self):
        self.expect(self.judge({"r": 0}, {"r": 0, "s": 1}, {"r": 0, "s": 1}))
        self.expect(self.judge({"r": 0}, {"r": 1}), 6)
        self.expect(self.judge({"r": 0}, {}, {"r": 0, "s": 1}, {"r": 0, "s": 0}), 6)

    def test_only_a_replayed_race_exercises_the_rule(self):
        self.assertFalse(self.judge({"r": 0}, {"s": 0}).exercised[6])
        self.assertTrue(self.judge({"r": 0}, {"r": 0}).exercised[6])


class Submits(Case):
    def judge(self, events, group=None, key=None, replace=False):
        target = {"group": group, "key": key, "replace": replace}
        calls = [{"name": name, **target} for name in ("0.0", "0.1")]
        return judge_other(events, kind="submits", calls=calls)

    def test_group_runs_in_call_order(self):
        self.expect(self.judge([ran("0.0"), ran("0.1")], group="g"))
        self.expect(self.judge([ran("0.1"), ran("0.0")], group="g"), 4)

    def test_last_call_replaces_and_first_call_holds(self):
        self.expect(self.judge([ran("0.1")], key="k", replace=True))
        self.expect(self.judge([ran("0.0")], key="k", replace=True), 4)
        self.expect(self.judge([ran("0.1")], key="k"), 4)

    def test_only_an_unknown_outcome_is_excused(self):
        rejected = {"event": "rejected", "job": "0", "error": "no leader"}
        self.expect(self.judge([{**rejected, "is_unknown": True}], group="g"), excused=1)
        self.expect(self.judge([{**rejected, "is_unknown": False}], group="g"), 4)


class Flows(Case):
    def judge(self, events):
        nodes = [{"name": "0.0", "inputs": []}, {"name": "0.1", "inputs": [0]}]
        return judge_other(events, kind="flow", nodes=nodes)

    def test_each_node_is_one_job_with_its_inputs(self):
        self.expect(self.judge([ran("0.0"), ran("0.1", inputs=["0.0"])]))
        self.expect(self.judge([ran("0.0"), ran("0.0", "copy"), ran("0.1", inputs=["0.0"])]), 5)
        self.expect(self.judge([ran("0.0"), ran("0.1", inputs=["other"])]), 5)

    def test_cancel_spares_the_other_flow(self):
        program = {"kind": "rivals", "shared": "0.a", "cancelled": "0.b", "kept": "0.c"}
        self.expect(judge_other([ran("0.a"), ran("0.c")], **program))
        self.expect(judge_other([ran("0.a")], **program), 5)


class Generator(unittest.TestCase):
    def test_seed_determines_the_programs(self):
        def deck(seed):
            return [generator.program(seed, number, "node") for number in range(generator.DECK)]

        self.assertEqual(deck(1), deck(1))
        self.assertNotEqual(deck(1), deck(2))

    def test_races_are_generated_only_on_request(self):
        def has_race(has_races):
            deck = [generator.program(1, n, "python", has_races) for n in range(generator.DECK)]
            jobs = [job for program in deck for job in program.get("jobs", [])]
            return any(op["op"] == "race" for job in jobs for op in job["ops"])

        self.assertEqual([has_race(False), has_race(True)], [False, True])


if __name__ == "__main__":
    unittest.main()
