"""Tests the runner on small tables in temporary repositories, and checks the real table."""

import dataclasses
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import records
import results
import table

ROOT = Path(__file__).resolve().parents[2]
PATIENCE_S = 60
TOOLS = '[tools]\nno-such-tool = {}\nbroken-tool = { install = "false" }\n'


def part(name, run, tier="gate", **fields):
    fields = {"tier": tier, "minutes": 1, "run": f"echo {name} >>target/ran; {run}", **fields}
    return f"[parts.{name}]\n" + "".join(f"{k} = {json.dumps(v)}\n" for k, v in fields.items())


class Runner(unittest.TestCase):
    def repository(self, *parts):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        (self.root / "tests").mkdir()
        for name, text in {
            ".ci/checks.toml": TOOLS + "".join(parts),
            ".gitignore": "target\n__pycache__\n",
            "Cargo.toml": 'version = "9.9.9"\n',
            results.RESULTS: "{}\n",
            results.PAGE: "<!-- results -->\n<!-- end of results -->\n",
        }.items():
            (self.root / name).write_text(text)
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.root)}
        author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        for words in (["init", "-q"], ["add", "."], [*author, "commit", "-qm", "test"]):
            subprocess.run(["git", *words], cwd=self.root, env=self.env, check=True)

    def start(self, line, **env):
        process = subprocess.Popen(
            ["bash", *f".ci/{line}".split()],
            cwd=self.root,
            env={**self.env, **env},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return process

    def finish(self, process):
        """Returns the exit code, the last line, and the parts that started."""
        output, ran = process.communicate(timeout=PATIENCE_S)[0], self.root / "target/ran"
        names = ran.read_text().split() if ran.exists() else []
        ran.unlink(missing_ok=True)
        return process.returncode, output.splitlines()[-1], names

    def run_ci(self, line, **env):
        return self.finish(self.start(line, **env))

    def wait_for(self, name):
        deadline = time.monotonic() + PATIENCE_S
        while not (self.root / name).exists():
            self.assertLess(time.monotonic(), deadline, f"{name} did not appear")
            time.sleep(0.01)

    def test_lists_and_selects_parts(self):
        self.repository(part("a", ":"), part("b", ":"), part("c", ":", "long"))
        listed = subprocess.check_output([self.root / ".ci/run", "--list"], env=self.env, text=True)
        self.assertEqual(listed, "a\nb\n")
        self.assertEqual(self.run_ci("run b"), (0, ".ci/run: 1 passed", ["b"]))
        self.assertEqual(self.run_ci("run a x"), (2, "unknown part `x`: expected one of a, b", []))
        self.assertIn("in the tier `long`", self.run_ci("run c")[1])

    def test_quick_runs_only_its_own_parts(self):
        self.repository(part("a", ":"), part("b", ":", "quick"), part("c", "exit 77", "quick"))
        self.assertEqual(self.run_ci("run"), (0, ".ci/run: 1 passed", ["a"]))
        self.assertEqual(self.run_ci("run quick b"), (0, ".ci/run quick: 1 passed", ["b"]))
        last_line = ".ci/run quick: 1 passed; skipped: c"
        self.assertEqual(self.run_ci("run quick --fresh"), (1, last_line, ["b", "c"]))

    def test_failure_is_named_and_repeated(self):
        self.repository(part("a", "false | cat"), part("b", ":"))
        self.assertEqual(self.run_ci("run"), (1, ".ci/run: 1 passed; failed: a", ["a", "b"]))
        self.assertEqual(self.run_ci("run"), (1, ".ci/run: 1 passed; failed: a", ["a"]))

    def test_cause_of_a_failure_follows_the_table(self):
        panics = "echo thread t panicked at a.rs; echo the message; seq 300; false"
        self.repository(part("a", panics), part("b", "seq 300; false"), part("c", "echo fine"))
        output = self.start("run", CI="true").communicate(timeout=PATIENCE_S)[0]
        _, first, second = output.split("OUTCOME")[1].split("From the output of ")
        self.assertRegex(first, r"^a:\s+thread t panicked at a.rs\s+the message\s")
        self.assertRegex(second, r"^b:\s+289\s[\d\s]+300\s+.ci/run: 1 passed; failed: a, b\n$")

    def test_failure_before_a_long_summary_is_shown(self):
        self.repository(part("a", "echo node FAILED: a row; seq 300; false"))
        output = self.start("run", CI="true").communicate(timeout=PATIENCE_S)[0]
        self.assertRegex(output, r"From the output of a:\s+node FAILED: a row\s")

    def test_skip_is_named_and_fails_only_the_gate(self):
        for program, tier, code in (("run", "gate", 1), ("long", "long", 0)):
            self.repository(
                part("a", "exit 77", tier), part("b", ":", tier, tools=["no-such-tool"])
            )
            line = f".ci/{program}: 0 passed; skipped: a, b"
            self.assertEqual(self.run_ci(program), (code, line, ["a"]))

    def test_failed_build_skips_its_parts(self):
        self.repository(part("build", "false", "setup"), part("a", ":", "long", after=["build"]))
        line = ".ci/long: 0 passed; failed: build; skipped: a"
        self.assertEqual(self.run_ci("long"), (1, line, ["build"]))

    def test_failed_installation_is_a_failure(self):
        self.repository(part("a", ":", "long", tools=["broken-tool"]))
        self.assertEqual(self.run_ci("long"), (1, ".ci/long: 0 passed; failed: a", []))

    def test_pass_on_changing_source_is_not_reused(self):
        self.repository(part("a", "touch edited"), part("b", "test -e edited"))
        self.assertEqual(self.run_ci("run")[0], 0)
        (self.root / "edited").unlink()
        self.assertEqual(self.run_ci("run b"), (1, ".ci/run: 0 passed; failed: b", ["b"]))

    def test_runs_exclude_each_other_and_a_closed_stdout_stops_the_parts(self):
        waits = """trap 'touch target/cleaned' EXIT
            sh -c 'touch target/started; exec sleep 600' & wait"""
        ends = "until [ -e target/go ]; do sleep 0.01; done"
        self.repository(part("a", waits, load="idle"), part("b", f"touch target/b; {ends}"))
        process = self.start("run")
        self.wait_for("target/started")
        self.wait_for("target/b")
        self.assertIn("another run is using", self.run_ci("run")[1])
        process.stdout.close()
        (self.root / "target/go").touch()
        self.assertNotEqual(process.wait(PATIENCE_S), 0)
        self.assertTrue((self.root / "target/cleaned").exists())

    def test_part_without_its_totals_fails(self):
        self.repository(part("a", "echo 0 tests", totals="^[1-9] tests"))
        self.assertEqual(self.run_ci("run")[:2], (1, ".ci/run: 0 passed; failed: a"))

    def test_pass_counts_only_for_the_same_source_and_settings(self):
        self.repository(part("a", ":"))
        self.assertEqual(self.run_ci("run")[2], ["a"])
        self.assertEqual(self.run_ci("run"), (0, ".ci/run: 1 passed", []))
        self.assertEqual(self.run_ci("run --fresh")[2], ["a"])
        self.assertEqual(self.run_ci("run", CI="true")[2], ["a"])
        for name, text in ((".gitignore", "target\n"), ("new", "1"), ("new", "2")):
            (self.root / name).write_text(text)
            self.assertEqual(self.run_ci("run")[2], ["a"], name)
        self.assertEqual(self.run_ci("run", HOURS="1")[2], ["a"])

    def test_interrupted_run_resumes(self):
        # The part exits with 0 when it is stopped, which must not count as a pass.
        waits = """[ ! -e "$STATE/half" ] || exit 0
            trap 'touch target/cleaned; exit 0' INT
            sh -c 'touch "$STATE/half"; exec sleep 600' & wait"""
        for program, tier in (("run", "gate"), ("long", "long")):
            self.repository(part("a", ":", tier), part("b", waits, tier), part("c", ":", tier))
            process = self.start(program)
            self.wait_for("target/ci/state/b/half")
            process.send_signal(signal.SIGINT)
            line = f".ci/{program}: 1 passed; interrupted: b, c"
            self.assertEqual(self.finish(process), (130, line, ["a", "b"]))
            self.assertTrue((self.root / "target/cleaned").exists())
            self.assertEqual(self.run_ci(program), (0, f".ci/{program}: 3 passed", ["b", "c"]))

    def test_state_is_empty_unless_the_part_resumes(self):
        self.repository(part("a", 'mkdir "$STATE/new"'))
        self.assertEqual([self.run_ci("run --fresh")[0] for _ in range(2)], [0, 0])

    def test_loads_decide_what_overlaps(self):
        meets = "touch target/{}; timeout 30 sh -c 'until [ -e target/{} ]; do sleep 0.01; done'"
        self.repository(
            part("idle", meets.format("idle", "heavy"), load="idle"),
            part("a", meets.format("a", "b") + "; sleep 0.3; touch target/a-done", load="light"),
            part("b", meets.format("b", "a"), load="light"),
            part("heavy", "test -e target/a-done; touch target/heavy"),
        )
        self.assertEqual(self.run_ci("run")[:2], (0, ".ci/run: 4 passed"))

    def test_three_light_parts_overlap_but_not_four(self):
        meets = "touch target/{}; timeout 30 sh -c 'until [ -e target/{} ]; do sleep 0.01; done'"
        ends = "; sleep 0.3; touch target/one-done"
        self.repository(
            *(part(name, meets.format(name, "c") + ends, load="light") for name in "abc"),
            part("d", "test -e target/one-done", load="light"),
        )
        self.assertEqual(self.run_ci("run")[:2], (0, ".ci/run: 4 passed"))

    def test_light_part_waits_for_its_light_setup(self):
        self.repository(
            part("setup", "sleep 0.3; touch target/built", "setup", load="light"),
            part("a", "test -e target/built", after=["setup"], load="light"),
        )
        self.assertEqual(self.run_ci("run")[:2], (0, ".ci/run: 1 passed"))

    def test_builds_overlap_only_with_each_other(self):
        meets = "touch target/{}; timeout 30 sh -c 'until [ -e target/{} ]; do sleep 0.01; done'"
        slow = f"test -e target/first; {meets.format('a', 'b')}; sleep 0.3; touch target/built"
        for load in ("light", "idle"):
            self.repository(
                part("a", slow, "setup", load="build"),
                part("b", meets.format("b", "a"), "setup", load="build"),
                part("first", "sleep 0.3; touch target/first", load="light"),
                part("last", "test -e target/built", after=["a", "b"], load=load),
            )
            self.assertEqual(self.run_ci("run")[:2], (0, ".ci/run: 2 passed"))

    def test_publishes_passes_of_committed_source_and_rotates(self):
        fields = {"tier": "long", "totals": r"^total: (.*)"}
        self.repository(*(part(name, "echo total: 7 jobs", **fields) for name in "ab"))
        self.run_ci("long a")
        self.assertEqual(self.run_ci("long --publish")[1], "published: a")
        page = (self.root / results.PAGE).read_text()
        self.assertRegex(
            page, r"\| passed \| 9\.9\.9, \w{8,} \| `a` \|\n\| no result \|  \| `b` \|"
        )
        self.assertEqual(results.read(self.root)["a"]["detail"], "7 jobs")
        # Publishing has changed the source.
        self.assertEqual(self.run_ci("long")[2], ["b", "a"])
        self.assertEqual(self.run_ci("long --publish")[1], "published: nothing new")

    def test_only_a_newer_pass_or_failure_replaces_a_published_pass(self):
        skipped = part("b", "echo no ARM; exit 77", "long")
        lacks_tool = part("c", ":", "long", tools=["no-such-tool"])
        self.repository(part("a", ":", "long"), skipped, lacks_tool)
        self.run_ci("long")
        self.assertEqual(self.run_ci("long --publish")[1], "published: a, b, c")
        self.assertRegex((self.root / results.PAGE).read_text(), r"\| skipped: no ARM \|.*`b` \|")
        parts = table.load(self.root / ".ci/checks.toml").select("long")
        store = records.Records(self.root / "target/ci/records")
        passed = store.get("a")
        for outcome, date, expected in (
            ("skipped", "9999", "passed"),
            ("interrupted", "9999", "passed"),
            ("failed", "1999", "passed"),
            ("failed", "9999", "failed"),
        ):
            store.put("a", dataclasses.replace(passed, outcome=outcome, date=date))
            results.publish(self.root, parts, store)
            self.assertEqual(results.read(self.root)["a"]["outcome"], expected)


class RealTable(unittest.TestCase):
    def setUp(self):
        self.table = table.load(ROOT / ".ci/checks.toml")

    def test_page_shows_the_recorded_results(self):
        page, parts = (ROOT / results.PAGE).read_text(), self.table.select("long")
        recorded = results.read(ROOT)
        self.assertEqual(page, results.render(page, parts, recorded), "run .ci/long --publish")
        self.assertLessEqual(set(recorded), {it.name for it in parts})

    def test_no_gate_part_is_above_ten_minutes(self):
        self.assertEqual([it.name for it in self.table.select("gate") if it.minutes > 10], [])

    def test_no_install_script_needs_another(self):
        tools = self.table.tools
        needed = {name for tool in tools.values() for name in tool.tools}
        self.assertEqual([name for name in needed if tools[name].install], [])

    def test_quick_needs_no_root_and_no_release_build(self):
        parts = self.table.with_setup(self.table.select("quick"))
        self.assertEqual({tool for it in parts for tool in it.tools}, {"cargo", "cc"})
        self.assertEqual([it.name for it in parts if "release" in it.run.lower()], [])

    def test_every_check_script_is_in_the_table(self):
        commands = "\n".join(it.run for it in self.table.parts.values())
        listed = ["git", "ls-files", "scripts/check", "scripts/faults", "clients/*/run-tests"]
        names = subprocess.check_output(listed, cwd=ROOT, text=True).split()
        texts = {name: (ROOT / name).read_text(errors="replace") for name in names}
        scripts = [name for name, text in texts.items() if re.match("#!|(?s:.*)__main__", text)]
        self.assertGreater(len(scripts), 15)
        # A script may also be a helper of one that the table names.
        callers = "\n".join(texts[name] for name in scripts if name in commands)
        helpers = [it for it in scripts if re.search(rf'["/]{re.escape(Path(it).name)}"', callers)]
        unused = [it for it in scripts if it not in commands and it not in helpers]
        self.assertEqual(unused, [])


if __name__ == "__main__":
    unittest.main()
