"""The recipes of the 0.5.0 manual, for sleeping and for an approval, keep working."""

from __future__ import annotations

import os
import shutil
import unittest
from typing import Any

from support import Cluster, until

DAY_S = 86_400

SLEEP = """raftq submit -- sh -ec '
    due=$(raftq step due -- date -d "3 days" +%s)
    left=$((due - $(date +%s)))
    if [ "$left" -gt 0 ]; then
        raftq retry-after "${left}s"
        exit 1
    fi
    echo "sending the reminder"'
"""
REQUEST = """RELEASE=$(raftq batch open --after-failed fail --ttl 2d -- echo deploying)
raftq submit --in-batch $RELEASE -- echo building
"""
APPROVE, REJECT = "raftq batch close $RELEASE", "raftq cancel $RELEASE"


class Recipes(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = Cluster(os.environ["RAFTQ"], flags=["--slots", 1])
        self.addCleanup(self.cluster.close)
        self.cluster.cli("cluster", "limits", "--lease", "5m")  # A starved node keeps its attempts.
        self.programs = self.cluster.folder / "bin"
        self.programs.mkdir()
        (self.programs / "raftq").symlink_to(self.cluster.binary)
        self.cluster.env["PATH"] = f"{self.programs}:{os.environ['PATH']}"

    def shell(self, script: str, **env: Any) -> str:
        return self.cluster.run("sh", "-ec", script, **env).strip()

    def get(self, job: str) -> Any:
        return self.cluster.query("get", job)[0]

    def wait_for(self, job: str, status: str, runs: int) -> None:
        def is_reached() -> bool:
            state = self.get(job)
            events = [each["event"] for each in state["timeline"]]
            return (state["status"], events.count("attempt")) == (status, runs)

        until(is_reached, f"a {status} job that has run {runs} times")

    def set_day(self, day: int) -> None:
        """Makes `date +%s` in a job behave as if this many days had passed."""
        date = self.programs / "date"
        real = f'TZ=UTC {shutil.which("date")} "$@"'
        date.write_text(f"#!/bin/sh\necho $(($({real}) + {day * DAY_S}))\n")
        date.chmod(0o755)

    def assert_slot_is_free(self) -> None:
        self.cluster.cli("submit", "--wait", "--priority", 0, "--", "true")

    def request_approval(self, script: str = REQUEST) -> str:
        build, release = self.shell(f"{script}echo $RELEASE").split()
        self.cluster.call("wait", build)
        self.assert_slot_is_free()
        return release

    def test_sleep_keeps_its_deadline_through_early_wakeups(self) -> None:
        self.set_day(0)
        job = self.shell(SLEEP.replace("raftq submit", "raftq submit --env PATH"))
        for day in range(3):
            self.wait_for(job, "pending", runs=day + 1)
            self.assert_slot_is_free()
            state = self.get(job)
            delay_s = (state["held_ms"] - state["created_ms"]) / 1000
            self.assertEqual(round(delay_s / DAY_S), 3 - day)
            self.set_day(day + 1)
            self.cluster.cli("run-now", job)
        self.wait_for(job, "completed", runs=4)
        self.assertEqual(self.cluster.cli("result", job), "sending the reminder")

    def test_deploy_waits_until_a_submitter_of_its_queue_approves(self) -> None:
        release = self.request_approval()
        outsider, approver = (
            self.cluster.cli("token", "add", queue, "--queue", queue, "--commands")
            for queue in ("other", "default")
        )
        self.shell(f"! {APPROVE}", RELEASE=release, RAFTQ_TOKEN=outsider)
        self.assert_slot_is_free()
        self.wait_for(release, "pending", runs=0)
        self.shell(APPROVE, RELEASE=release, RAFTQ_TOKEN=approver)
        self.wait_for(release, "completed", runs=1)
        self.assertEqual(self.cluster.cli("result", release), "deploying")

    def test_rejected_deploy_cannot_be_approved(self) -> None:
        release = self.request_approval()
        self.shell(REJECT, RELEASE=release)
        self.cluster.call("batch", "close", release)
        self.wait_for(release, "cancelled", runs=0)

    def test_failed_build_is_not_deployed(self) -> None:
        release = self.request_approval(REQUEST.replace("echo building", "false"))
        self.shell(APPROVE, RELEASE=release)
        self.wait_for(release, "failed", runs=0)

    def test_request_expires(self) -> None:
        # The batch gets no member, because it could expire before that submit.
        opening = REQUEST.splitlines()[0].replace("--ttl 2d", "--ttl 1s")
        release = self.shell(f"{opening}\necho $RELEASE")
        self.wait_for(release, "failed", runs=0)
        self.assertEqual(self.get(release)["cause"], "expired")
