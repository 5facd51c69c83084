"""The image's settings and the manifests, without an engine: the scripts of the pod run in a directory."""

import re
from pathlib import Path

import yaml
from common import PACKAGE, RAFTQ, Case, run, stop_seconds

MANIFESTS = PACKAGE / "container/kubernetes.yaml"
OBJECTS = {each["kind"]: each for each in yaml.safe_load_all(MANIFESTS.read_text())}
SETTINGS = OBJECTS["ConfigMap"]["data"]
POD = OBJECTS["StatefulSet"]["spec"]["template"]["spec"]
NAMES = [f"raftq-{id}.{OBJECTS['Service']['metadata']['name']}:7101" for id in (1, 2, 3, 4)]


class Container(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        for name in ["secret", "tls", "work", "etc/raftq"]:
            (cls.dir / name).mkdir(parents=True)
        (cls.dir / "etc/raftq/raftq.toml").write_text(cls.moved(SETTINGS["raftq.toml"]))
        run(RAFTQ, "cert", "init", "--all", "--peers", f"{SETTINGS['PEERS']},4={NAMES[3]}", cls.dir / "secret",
            env={"XDG_CONFIG_HOME": str(cls.dir)})
        for file in (cls.dir / "secret").glob("node-*/node.*"):
            file.rename(cls.dir / "secret" / (file.parent.name.removeprefix("node-") + file.suffix)).chmod(0o644)

    @classmethod
    def moved(cls, text: str) -> str:
        return re.sub(r'(?<=[ "])(?=/(secret|tls|work|data|etc)\b)', str(cls.dir), text)

    def flags(self, id: int, replace: str = "") -> list[str]:
        """Runs the scripts of a pod, and returns the flags that its node gets beside the config file."""
        env = {"POD": f"raftq-{id}", "PEERS": SETTINGS["PEERS"], "REPLACE": replace}
        printed = ""
        for container in POD["initContainers"] + POD["containers"]:
            *shell, script = container["command"]
            printed += run(*shell, self.moved(script).replace("exec raftq node", "echo"), env=env)
        return printed.split()[2:]

    def assert_valid(self, flags: list[str]) -> None:
        run(RAFTQ, "config", "check", self.dir / "etc/raftq/raftq.toml", "--", *flags)

    def test_schema(self) -> None:
        def validate(path: Path, code: int) -> str:
            return run("kubernetes-validate", "--strict", "-k", "1.31", path, code=code)

        self.assertEqual(validate(MANIFESTS, 0).count("passed for resource"), len(OBJECTS))
        misspelt = self.dir / "misspelt.yaml"
        misspelt.write_text(MANIFESTS.read_text().replace("livenessProbe", "lifenessProbe"))
        self.assertIn("lifenessProbe", validate(misspelt, 1))

    def test_p7_pods_do_not_wait_for_each_other(self) -> None:
        self.assertEqual(OBJECTS["StatefulSet"]["spec"]["podManagementPolicy"], "Parallel")
        self.assertIs(OBJECTS["Service"]["spec"]["publishNotReadyAddresses"], True)
        self.assertEqual(OBJECTS["PodDisruptionBudget"]["spec"]["maxUnavailable"], 1)
        paths = [POD["containers"][0][f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")]
        self.assertEqual(paths, ["/healthz", "/healthz", "/readyz"])
        self.assertGreater(POD["terminationGracePeriodSeconds"], stop_seconds(SETTINGS["raftq.toml"]))

    def test_p8_founders_know_each_other_by_name(self) -> None:
        flags = self.flags(2, replace="3")
        self.assertEqual(flags, ["--id", "2", "--peers", f"1={NAMES[0]},2={NAMES[1]},3={NAMES[2]}"])
        self.assert_valid(flags)

    def test_p9_a_lost_volume_replaces_and_a_new_pod_joins(self) -> None:
        for id, more in [(3, ["--replace"]), (4, [])]:
            flags = self.flags(id, replace="3")
            self.assertEqual(flags, ["--id", str(id), "--join", ",".join(NAMES[:3]), "--advertise", NAMES[id - 1], *more])
            self.assert_valid(flags)

    def test_p10_nothing_loosens_a_default(self) -> None:
        config = PACKAGE / "container/raftq.toml"
        for path in [PACKAGE / "Containerfile", config, MANIFESTS, PACKAGE / "debian/raftq.toml"]:
            self.assertNotRegex(path.read_text(), r"insecure|trust.local|open.metrics")
        check = [RAFTQ, "config", "check", str(config), "--", "--command-dir", str(self.dir)]
        run(*check)
        self.assertIn("--tls", run(*check, "--listen", "0.0.0.0:7101", code=2))
