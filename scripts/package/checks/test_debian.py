"""The package and its units, unpacked. trial.sh installs and runs them."""

import configparser
import re
from pathlib import Path

from common import PACKAGE, RAFTQ, REPO, Case, run, stop_seconds


class Debian(Case):
    root: Path

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.root = cls.dir / "root"
        package = run(PACKAGE / "deb.sh", "--program", RAFTQ, "--out", cls.dir).splitlines()[-1]
        run("dpkg-deb", "--raw-extract", package, cls.root)

    def unit(self, name: str) -> configparser.ConfigParser:
        unit = configparser.ConfigParser(interpolation=None)
        unit.read(self.root / f"lib/systemd/system/{name}.service")
        return unit

    def test_contents(self) -> None:
        for name in ["man/man1/raftq.1.gz", "man/man1/raftq-cluster-status.1.gz", "bash-completion/completions/raftq",
                     "zsh/vendor-completions/_raftq", "fish/vendor_completions.d/raftq.fish", "raftq/alerts.yml",
                     "raftq/dashboard.json", "doc/raftq/copyright", "doc/raftq/docs/service.md"]:
            self.assertGreater((self.root / "usr/share" / name).stat().st_size, 100, name)
        self.assertEqual((self.root / "DEBIAN/conffiles").read_text().split(),
                         [f"/etc/raftq/{name}.toml" for name in ("commands", "raftq", "worker")])
        self.assertIn("libc6", (self.root / "DEBIAN/control").read_text())

    def test_config_files_are_valid(self) -> None:
        check = [str(self.root / "usr/bin/raftq"), "config", "check"]
        run(*check, self.root / "etc/raftq/raftq.toml", "--", "--command-dir", self.dir)
        self.assertIn("raftq worker", run(*check, self.root / "etc/raftq/commands.toml", "--", "--command-dir", self.dir))
        run(*check, "--worker", self.root / "etc/raftq/worker.toml", "--", "--queue", "q", "--exec", "cat")

    def test_systemd_has_nothing_to_say_about_the_units(self) -> None:
        for unit in (self.root / "lib/systemd/system").iterdir():
            copy = self.dir / unit.name
            copy.write_text(unit.read_text().replace("=/usr/bin/raftq", f"={self.root}/usr/bin/raftq"))
            # It only warns of a key that it does not know.
            self.assertNotIn("raftq", run("systemd-analyze", "verify", "--man=no", copy))

    def test_p1_a_stop_spares_the_commands(self) -> None:
        for name, config in [("raftq", "raftq.toml"), ("raftq-commands", "commands.toml"), ("raftq-worker", "worker.toml")]:
            service = self.unit(name)["Service"]
            self.assertEqual((service["KillMode"], service["OOMPolicy"]), ("mixed", "continue"))
            needed = stop_seconds((self.root / "etc/raftq" / config).read_text())
            self.assertGreater(int(service["TimeoutStopSec"]), needed)

    def test_a_restart_of_the_node_does_not_stop_the_command_worker(self) -> None:
        unit = self.unit("raftq-commands")
        for key in ["Requires", "Requisite", "BindsTo", "PartOf"]:
            self.assertNotIn(key, unit["Unit"])
        self.assertNotEqual(unit["Service"]["User"], self.unit("raftq")["Service"]["User"])

    def test_p3_the_watchdog_is_patient(self) -> None:
        self.assertGreaterEqual(int(self.unit("raftq")["Service"]["WatchdogSec"]), 30)

    def test_p4_no_restarts_for_ever(self) -> None:
        unit = self.unit("raftq")
        self.assertLessEqual({"9", "10"}, set(unit["Service"]["RestartPreventExitStatus"].split()))
        # The limit is reached even if each start reads for a minute before it finds the damage.
        loop_seconds = int(unit["Unit"]["StartLimitBurst"]) * (60 + int(unit["Service"]["RestartSec"]))
        self.assertLess(loop_seconds, 60 * int(unit["Unit"]["StartLimitIntervalSec"].removesuffix("min")))

    def test_a_node_that_waits_at_boot_is_restarted_for_ever(self) -> None:
        unit = self.unit("raftq")
        wait = re.search(r"WAIT_MAX: Duration = Duration::from_secs\((\d+)\)", (REPO / "src/node/prerequisites.rs").read_text())
        assert wait
        self.assertNotIn("1", unit["Service"]["RestartPreventExitStatus"].split())
        loop_seconds = int(unit["Unit"]["StartLimitBurst"]) * int(wait[1])
        self.assertGreater(loop_seconds, 60 * int(unit["Unit"]["StartLimitIntervalSec"].removesuffix("min")))
        for name in ["raftq", "raftq-commands", "raftq-worker"]:
            self.assertLessEqual({"nss-lookup.target", "remote-fs.target"}, set(self.unit(name)["Unit"]["After"].split()))

    def test_p5_only_a_removal_touches_the_services(self) -> None:
        # The scripts find no programs but these, which print how they were called.
        mocks = self.dir / "mocks"
        mocks.mkdir()
        for name in ["systemctl", "deb-systemd-invoke", "getent", "install", "id", "runuser", "dpkg-statoverride"]:
            (mocks / name).write_text(f'#!/bin/sh\necho "called {name} $*"\n')
            (mocks / name).chmod(0o755)

        def calls(name: str, *words: str) -> str:
            script = (self.root / "DEBIAN" / name).read_text().replace("/run/systemd/system", "/")
            return run("/bin/sh", "-c", script, name, *words, env={"PATH": str(mocks)})

        upgrade = calls("prerm", "upgrade", "2") + calls("postrm", "upgrade", "2") + calls("postinst", "configure", "1")
        self.assertIn("called systemctl daemon-reload", upgrade)
        self.assertNotRegex(upgrade + calls("postinst", "configure", ""), r"called .*(start|stop|enable|kill)")
        self.assertRegex(upgrade, r"(?s)worker drain .* systemctl restart raftq")
        self.assertRegex(calls("prerm", "remove"), r"called .* stop raftq-commands\.service .*raftq\.service")
