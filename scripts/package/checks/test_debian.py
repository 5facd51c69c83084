"""The package and its units, unpacked. trial.sh installs and runs them."""

import configparser
import os
import re
import tomllib
from pathlib import Path

from common import PACKAGE, RAFTQ, REPO, Case, run, stop_seconds


class Debian(Case):
    root: Path
    package: str

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.root = cls.dir / "root"
        cls.package = run(PACKAGE / "deb.sh", "--program", RAFTQ, "--out", cls.dir).splitlines()[-1]
        run("dpkg-deb", "--raw-extract", cls.package, cls.root)

    def unit(self, name: str) -> configparser.ConfigParser:
        unit = configparser.ConfigParser(interpolation=None)
        unit.read(self.root / f"lib/systemd/system/{name}.service")
        return unit

    def relocated(self, unit: str) -> str:
        """Points a unit at the unpacked programs."""
        return re.sub(r"(?=/usr/(bin|lib)/raftq)", str(self.root), unit)

    def test_contents(self) -> None:
        for name in ["man/man1/raftq.1.gz", "man/man1/raftq-cluster-status.1.gz", "bash-completion/completions/raftq",
                     "zsh/vendor-completions/_raftq", "fish/vendor_completions.d/raftq.fish", "raftq/alerts.yml",
                     "raftq/dashboard.json", "doc/raftq/copyright", "doc/raftq/docs/operations.md"]:
            self.assertGreater((self.root / "usr/share" / name).stat().st_size, 100, name)
        notices = (PACKAGE / "THIRD-PARTY-NOTICES").read_bytes()
        self.assertTrue((self.root / "usr/share/doc/raftq/copyright").read_bytes().endswith(notices))
        self.assertFalse((self.root / "DEBIAN/conffiles").exists())
        self.assertIn("libc6", (self.root / "DEBIAN/control").read_text())

    def dpkg(self, root: Path, *words: str | Path) -> None:
        """Runs dpkg on a directory, without input. The programs that concern users do nothing."""
        mocks = root / "mocks"
        if not mocks.exists():
            for name in ["mocks", "var/lib/dpkg", "var/lib/raftq", "var/lib/raftq-commands", "var/lib/raftq-worker"]:
                (root / name).mkdir(parents=True)
            for name, body in {"getent": "", "runuser": "", "id": f"echo {os.getegid()}"}.items():
                (mocks / name).write_text(f"#!/bin/sh\n{body}\n")
                (mocks / name).chmod(0o755)
        run("sh", "-c", 'exec dpkg "$@" </dev/null', "sh", f"--root={root}", f"--log={root}/log",
            "--force-script-chrootless,not-root,depends", *words, env={"PATH": f"{mocks}:/usr/sbin:/usr/bin:/sbin:/bin"})

    def test_p12_an_upgrade_asks_nothing_and_keeps_the_settings(self) -> None:
        names = ["commands.toml", "raftq.toml", "worker.toml"]
        # These releases had conffiles.
        for version, conffiles in [("0.2.0", names[1:]), ("0.3.0", names), ("", [])]:
            root, old = self.dir / f"upgrade{version}", self.dir / f"old{version}"
            if version:
                (old / "etc/raftq").mkdir(parents=True)
                (old / "DEBIAN").mkdir()
                (old / "DEBIAN").chmod(0o755)
                control = (self.root / "DEBIAN/control").read_text()
                (old / "DEBIAN/control").write_text(re.sub(r"(?m)^Version: .*", f"Version: {version}", control))
                (old / "DEBIAN/conffiles").write_text("".join(f"/etc/raftq/{name}\n" for name in conffiles))
                for name in conffiles:
                    (old / "etc/raftq" / name).write_text("slots = 1\n")
                run("dpkg-deb", "--build", old, f"{old}.deb")
            self.dpkg(root, "--install", f"{old}.deb" if version else self.package)
            worker = root / "etc/systemd/system/raftq.service.wants/raftq-commands.service"
            self.assertEqual(worker.is_symlink(), not version)
            worker.unlink(missing_ok=True)
            (root / "etc/raftq/raftq.toml").write_text("id = 2\n")
            before = {file.name: file.read_text() for file in (root / "etc/raftq").iterdir()}
            self.dpkg(root, "--install", self.package)
            self.assertFalse(worker.is_symlink(), "P13: an upgrade enables no worker")
            templates = {name: (PACKAGE / "debian" / name).read_text() for name in names}
            self.assertEqual({file.name: file.read_text() for file in (root / "etc/raftq").iterdir()}, templates | before)
            for name in set(names) - set(conffiles):
                self.assertEqual((root / "etc/raftq" / name).stat().st_mode & 0o777, 0o640)
            self.dpkg(root, "--remove", "raftq")
            self.assertEqual((root / "etc/raftq/raftq.toml").read_text(), "id = 2\n")
            self.dpkg(root, "--purge", "raftq")
            self.assertFalse((root / "etc/raftq").exists())

    def test_p13_the_node_runs_no_commands_and_a_purge_disables_the_worker(self) -> None:
        root = self.dir / "fresh"
        self.dpkg(root, "--install", self.package)
        self.assertEqual(tomllib.loads((root / "etc/raftq/raftq.toml").read_text())["slots"], 0)
        prepare = self.unit("raftq-commands")["Service"]["ExecStartPre"]
        self.assertTrue(os.access(root / prepare.removeprefix("+/"), os.X_OK))
        self.dpkg(root, "--purge", "raftq")
        self.assertEqual(list((root / "etc").rglob("*raftq*")), [])

    def test_config_files_are_valid(self) -> None:
        check = [str(self.root / "usr/bin/raftq"), "config", "check"]
        run(*check, self.root / "usr/share/raftq/raftq.toml", "--", "--command-dir", self.dir)
        self.assertIn("raftq worker", run(*check, self.root / "usr/share/raftq/commands.toml", "--", "--command-dir", self.dir))
        run(*check, "--worker", self.root / "usr/share/raftq/worker.toml", "--", "--queue", "q", "--exec", "cat")

    def test_systemd_accepts_the_drop_in_for_owners(self) -> None:
        unit = self.dir / "owners/raftq-commands.service"
        drop_in = self.dir / "owners/raftq-commands.service.d/run-as-owner.conf"
        drop_in.parent.mkdir(parents=True)
        for copy, folder in [(unit, "lib/systemd/system"), (drop_in, "usr/share/raftq")]:
            text = (self.root / folder / copy.name).read_text()
            copy.write_text(self.relocated(text))
        self.assertNotIn("raftq", run("systemd-analyze", "verify", "--man=no", unit))
        self.assertTrue((self.root / "usr/share/raftq/owners.toml").is_file())

    def test_systemd_has_nothing_to_say_about_the_units(self) -> None:
        for unit in (self.root / "lib/systemd/system").iterdir():
            copy = self.dir / unit.name
            copy.write_text(self.relocated(unit.read_text()))
            # It only warns of a key that it does not know.
            self.assertNotIn("raftq", run("systemd-analyze", "verify", "--man=no", copy))

    def test_p1_a_stop_spares_the_commands(self) -> None:
        for name, config in [("raftq", "raftq.toml"), ("raftq-commands", "commands.toml"), ("raftq-worker", "worker.toml")]:
            service = self.unit(name)["Service"]
            self.assertEqual((service["KillMode"], service["OOMPolicy"]), ("mixed", "continue"))
            needed = stop_seconds((self.root / "usr/share/raftq" / config).read_text())
            self.assertGreater(int(service["TimeoutStopSec"]), needed)

    def test_a_restart_of_the_node_does_not_stop_the_command_worker(self) -> None:
        unit = self.unit("raftq-commands")
        for key in ["Requires", "Requisite", "BindsTo", "PartOf"]:
            self.assertNotIn(key, unit["Unit"])
        self.assertNotEqual(unit["Service"]["User"], self.unit("raftq")["Service"]["User"])

    def test_p3_the_watchdog_is_patient(self) -> None:
        for name in ["raftq", "raftq-commands", "raftq-worker"]:
            service = self.unit(name)["Service"]
            self.assertGreaterEqual(int(service["WatchdogSec"]), 30)
            self.assertEqual(service["Type"], "notify")
            self.assertIn("pids", service["Delegate"].split())

    def test_p5_a_reload_sends_no_signal_to_a_worker_of_an_earlier_release(self) -> None:
        self.assertEqual(self.unit("raftq")["Service"]["ExecReload"], "/bin/kill -HUP $MAINPID")
        for name in ["raftq-commands", "raftq-worker"]:
            self.assertEqual(self.unit(name)["Service"]["ExecReload"], "/bin/true")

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
        for name in ["systemctl", "deb-systemd-invoke", "getent", "install", "id", "runuser", "dpkg-statoverride", "mkdir", "ln"]:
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
