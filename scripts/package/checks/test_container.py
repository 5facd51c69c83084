"""The image's settings and the manifests, without an engine: the scripts of the pod run in a directory."""

import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import time
import tomllib
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from unittest import mock

import yaml
from common import PACKAGE, RAFTQ, Case, run, stop_seconds

MANIFESTS = PACKAGE / "container/kubernetes.yaml"
DOCUMENTS = list(yaml.safe_load_all(MANIFESTS.read_text()))
OBJECTS = {each["kind"]: each for each in DOCUMENTS if each["metadata"]["name"] == "raftq"}
[WORKERS] = [each for each in DOCUMENTS if each["metadata"]["name"] == "raftq-worker"]
SETTINGS = OBJECTS["ConfigMap"]["data"]
POD = OBJECTS["StatefulSet"]["spec"]["template"]["spec"]
WORKER_POD = WORKERS["spec"]["template"]["spec"]
NAMES = [f"raftq-{id}.{OBJECTS['Service']['metadata']['name']}:7101" for id in (1, 2, 3, 4)]
IMAGE_ENV = dict(re.findall(r"^ENV (\w+)=(\S+)$", (PACKAGE / "Containerfile").read_text(), re.MULTILINE))


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def http_status(address: str, path: str, headers: dict[str, str] | None = None) -> int:
    connection = HTTPConnection(address, timeout=30)
    try:
        connection.request("GET", path, headers=headers or {})
        return connection.getresponse().status
    finally:
        connection.close()


class Container(Case):
    def setUp(self) -> None:
        self.root = self.dir / self.id()
        self.root.mkdir()
        self.enterContext(mock.patch.dict(os.environ, XDG_CONFIG_HOME=str(self.root / "home")))
        self.certify()

    def certify(self) -> None:
        """Issues certificates and publishes them as the kubelet does: by replacing the link `..data`."""
        run(RAFTQ, "cert", "init", "--all", "--peers", f"{SETTINGS['PEERS']},4={NAMES[3]}",
            self.root / "ca", env={"XDG_CONFIG_HOME": str(self.root / "operator")})
        secret = self.root / "secret"
        version = secret / f"..{time.monotonic_ns()}"
        version.mkdir(parents=True)
        files = {file.parent.name.removeprefix("node-") + file.suffix: file for file in self.root.glob("ca/node-*/node.*")}
        mode = next(volume["secret"]["defaultMode"] for volume in POD["volumes"] if "secret" in volume)
        for name, file in (files | {"ca.crt": self.root / "ca/ca.crt"}).items():
            (version / name).write_bytes(file.read_bytes())
            # Only a key that root owns may be readable by its group.
            (version / name).chmod(mode if os.geteuid() == 0 else mode & 0o700)
            if not (secret / name).is_symlink():
                (secret / name).symlink_to(f"..data/{name}")
        (secret / "..new").symlink_to(version.name)
        (secret / "..new").replace(secret / "..data")

    def pod(self, id: int, edits: dict[str, str]) -> tuple[list[str], dict[str, str]]:
        """Lays out the files of a pod, with `edits` in its script. Returns its command and its environment."""
        home = self.root / str(id)

        def moved(text: str) -> str:
            text = re.sub(r'(?<![^ "])(?=/secret\b)', str(self.root), text)
            return re.sub(r'(?<![^ "])(?=/(tls|work|data|etc)\b)', str(home), text)

        for name in ["tls", "work", "data", "etc/raftq"]:
            (home / name).mkdir(parents=True, exist_ok=True)
        script = moved(SETTINGS["start.sh"])
        for old, new in edits.items():
            script = script.replace(old, new)
        (home / "etc/raftq/start.sh").write_text(script)
        (home / "etc/raftq/raftq.toml").write_text(moved(SETTINGS["raftq.toml"]))
        [container] = POD["containers"]
        fields = {"metadata.name": f"raftq-{id}", "metadata.namespace": "jobs"}

        def value(variable: Any) -> str:
            match variable.get("valueFrom"):
                case {"fieldRef": field}:
                    return fields[field["fieldPath"]]
                case {"configMapKeyRef": key}:
                    return str(SETTINGS[key["key"]])
            return moved(variable["value"])

        return [moved(word) for word in container["command"]], {each["name"]: value(each) for each in container["env"]}

    def flags(self, id: int, replace: str = "") -> list[str]:
        """Runs the script of a pod, and returns the flags that its node gets, from `--id` on and without host names."""
        command, env = self.pod(id, {"exec raftq node": "echo"})
        return re.sub(r"--ui-host \S+", "", run(*command, env=env | {"REPLACE": replace})).split()[3:]

    def assert_valid(self, flags: list[str]) -> None:
        run(RAFTQ, "config", "check", self.root / flags[1] / "etc/raftq/raftq.toml", "--", *flags)

    def start(self, command: list[str], env: dict[str, str], address: str) -> subprocess.Popen[bytes]:
        """Starts a node that is stopped after the test, and waits until it is ready."""
        log = self.root / f"{address}.log"
        with log.open("w") as file:
            node = subprocess.Popen(command, env=os.environ | env, stdin=subprocess.DEVNULL, stderr=file)
        self.addCleanup(node.wait)
        self.addCleanup(node.terminate)
        deadline = time.monotonic() + 90
        while node.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                if http_status(address, "/readyz") == 200:
                    return node
            time.sleep(0.05)
        self.fail(log.read_text())

    def start_pod(self, id: int, address: str, voter: str) -> tuple[subprocess.Popen[bytes], dict[str, str]]:
        """Starts a pod on loopback, in a cluster with one voter. Returns the environment of `kubectl exec` too."""
        command, env = self.pod(id, {"exec raftq node": f"exec '{RAFTQ}' node --listen {address}", "$POD.$service:7101": address})
        env |= {"PEERS": f"1={voter}", "RAFTQ_ADDRS": address}
        return self.start(command, env, address), env

    def test_schema(self) -> None:
        def validate(path: Path, code: int) -> str:
            return run("kubernetes-validate", "--strict", "-k", "1.31", path, code=code)

        self.assertEqual(validate(MANIFESTS, 0).count("passed for resource"), len(DOCUMENTS))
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
        self.assertEqual(flags, ["--id", "2", "--peers", f"1={NAMES[0]},2={NAMES[1]},3={NAMES[2]}", "--slots", "0"])
        self.assert_valid(flags)

    def test_p9_a_lost_volume_replaces_and_a_new_pod_joins(self) -> None:
        for id, more in [(3, ["--replace"]), (4, [])]:
            flags = self.flags(id, replace="3")
            self.assertEqual(flags, ["--id", str(id), "--join", ",".join(NAMES[:3]), "--advertise", NAMES[id - 1], *more,
                                     "--slots", "0"])
            self.assert_valid(flags)

    def test_p10_nothing_loosens_a_default(self) -> None:
        config = PACKAGE / "container/raftq.toml"
        for path in [PACKAGE / "Containerfile", config, MANIFESTS, PACKAGE / "debian/raftq.toml"]:
            self.assertNotRegex(path.read_text(), r"insecure|trust.local|open.metrics")
        check = [RAFTQ, "config", "check", str(config), "--", "--command-dir", str(self.dir)]
        run(*check)
        self.assertIn("--tls", run(*check, "--listen", "0.0.0.0:7101", code=2))

    def test_the_node_of_the_compose_file_needs_a_token_but_no_certificate(self) -> None:
        service = yaml.safe_load((PACKAGE / "container/compose.yaml").read_text())["services"]["raftq"]
        self.assertEqual(service["ports"], ["127.0.0.1:7101:7101"])
        address, config = free_address(), self.root / "raftq.toml"
        text = (PACKAGE / "container/raftq.toml").read_text().replace("127.0.0.1:7101", address)
        config.write_text(text.replace('"/data', f'"{self.root}').replace('"/work', f'"{self.root}'))
        command = [str(config) if word == "/etc/raftq/raftq.toml" else word for word in service["command"]]
        run(RAFTQ, "config", "check", config, "--", *command[3:], env=IMAGE_ENV)
        self.start([RAFTQ, *(word.replace("0.0.0.0:7101", address) for word in command)], IMAGE_ENV, address)
        env = {"RAFTQ_ADDRS": address}
        token = re.search(r"^\S+$", run(RAFTQ, "token", "add", "dev", "--role", "admin", env=IMAGE_ENV | env), re.MULTILINE)
        assert token
        self.assertEqual(http_status(address, "/api/v1/jobs"), 401)
        self.assertEqual(http_status(address, "/api/v1/jobs", {"Authorization": f"Bearer {token[0]}"}), 200)

    def start_worker(self, voter: str, token: str) -> subprocess.Popen[bytes]:
        """Starts the container of a worker pod, which is stopped after the test."""
        home = self.root / "worker"

        def moved(text: str) -> str:
            return re.sub(r'(?<![^ "])(?=/(secret|work|data|etc)\b)', str(home), text)

        for name in ["secret", "work", "data", "etc/raftq"]:
            (home / name).mkdir(parents=True, exist_ok=True)
        (home / "etc/raftq/worker.toml").write_text(moved(SETTINGS["worker.toml"]))
        (home / "secret/ca.crt").write_bytes((self.root / "ca/ca.crt").read_bytes())
        (home / "secret/token").touch(0o600)
        (home / "secret/token").write_text(token)
        [container] = WORKER_POD["containers"]
        env = IMAGE_ENV | {each["name"]: moved(each["value"]) for each in container["env"]} | {"RAFTQ_ADDRS": voter}
        with (home / "log").open("a") as log:
            worker = subprocess.Popen([RAFTQ, *map(moved, container["command"][1:])], env=os.environ | env,
                                      stdin=subprocess.DEVNULL, stderr=log)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.terminate)
        return worker

    def test_workers_know_the_voters_and_get_no_key_of_a_node(self) -> None:
        self.assertEqual(tomllib.loads(SETTINGS["worker.toml"])["addrs"], NAMES[:3])
        secrets = [volume["secret"] for volume in WORKER_POD["volumes"] if "secret" in volume]
        self.assertEqual(secrets, [{"secretName": "raftq-worker", "defaultMode": 0o440}])
        self.assertNotEqual(WORKERS["spec"]["template"]["metadata"]["labels"], OBJECTS["Service"]["spec"]["selector"])
        self.assertGreater(WORKER_POD["terminationGracePeriodSeconds"], stop_seconds(SETTINGS["worker.toml"]))
        for key in ["image", "securityContext"]:
            self.assertEqual(WORKER_POD["containers"][0][key], POD["containers"][0][key])
        for key in ["securityContext", "automountServiceAccountToken"]:
            self.assertEqual(WORKER_POD[key], POD[key])

    def test_workers_declare_the_memory_of_their_container(self) -> None:
        self.assertEqual(tomllib.loads(SETTINGS["worker.toml"])["resource"], ["mem=auto"])
        self.assertIn("memory", WORKER_POD["containers"][0]["resources"]["limits"])

    def test_commands_run_on_a_worker_and_its_death_stops_no_submit(self) -> None:
        voter = free_address()
        _, env = self.start_pod(1, voter, voter)
        token = re.search(r"^\S+$", run(RAFTQ, "token", "add", "pods", "--role", "worker", "--commands", env=env), re.MULTILINE)
        assert token
        worker = self.start_worker(voter, token[0])
        printed = run(RAFTQ, "--timeout", "60s", "submit", "--wait", "--need", "mem=100MiB", "--", "sh", "-ec", '"$0" progress 50; pwd', RAFTQ, env=env)
        self.assertIn(str(self.root / "worker/work"), printed)
        [name] = [json.loads(line)["id"] for line in run(RAFTQ, "workers", "--json", env=env).splitlines()]
        self.assertTrue(name.startswith(socket.gethostname()[:50]), name)
        worker.kill()
        worker.wait()
        job = run(RAFTQ, "submit", "--", "true", env=env).split()[0]
        self.start_worker(voter, token[0])
        run(RAFTQ, "--timeout", "60s", "wait", job, env=env)

    def test_the_voters_found_a_cluster_only_when_all_three_run(self) -> None:
        addresses = {id: free_address() for id in (1, 2, 3)}
        peers = ",".join(f"{id}={address}" for id, address in addresses.items())

        def pod(id: int) -> tuple[list[str], dict[str, str]]:
            command, env = self.pod(id, {"exec raftq node": f"exec '{RAFTQ}' node --listen {addresses[id]}"})
            return command, env | {"PEERS": peers, "RAFTQ_ADDRS": addresses[id]}

        for id in (1, 2):
            command, env = pod(id)
            with (self.root / f"{id}.log").open("w") as log:
                node = subprocess.Popen(command, env=os.environ | env, stdin=subprocess.DEVNULL, stderr=log)
            self.addCleanup(node.wait)
            self.addCleanup(node.terminate)
        deadline = time.monotonic() + 60
        while f"is waiting for node 3 at {addresses[3]}" not in (self.root / "1.log").read_text():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.1)
        self.assertEqual([http_status(addresses[1], path) for path in ("/healthz", "/readyz")], [200, 503])
        command, env = pod(3)
        self.start(command, env, addresses[3])
        token = re.search(r"^\S+$", run(RAFTQ, "token", "add", "pods", "--role", "worker", "--commands", env=env), re.MULTILINE)
        assert token
        self.start_worker(",".join(addresses.values()), token[0])
        self.assertIn("hello", run(RAFTQ, "--timeout", "60s", "submit", "--wait", "--", "echo", "hello", env=env))

    def test_a_pod_requires_a_token_and_knows_the_names_of_its_service(self) -> None:
        address = free_address()
        _, env = self.start_pod(1, address, address)
        self.assertEqual(http_status(address, "/api/v1/jobs"), 401)
        run(RAFTQ, "list", env=env | {"RAFTQ_CA": "", "RAFTQ_CERT": ""})
        token = re.search(r"^\S+$", run(RAFTQ, "token", "add", "web", "--role", "reader", env=env), re.MULTILINE)
        assert token
        for host, status in [("raftq", 200), ("raftq.jobs.svc", 200), ("raftq-1.raftq.jobs.svc.cluster.local", 200),
                             ("example.org", 421)]:
            headers = {"Host": f"{host}:7101", "Authorization": f"Bearer {token[0]}"}
            self.assertEqual(http_status(address, "/api/v1/jobs", headers), status, host)

    def test_a_pod_serves_a_renewed_secret_without_a_restart(self) -> None:
        address = free_address()
        self.start_pod(1, address, address)
        self.certify()
        renewed = (self.root / "secret/1.crt").read_text()
        deadline = time.monotonic() + 60
        while ssl.get_server_certificate(("127.0.0.1", int(address.split(":")[1]))).strip() not in renewed:
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.1)

    def test_the_image_requires_a_token_with_any_command_and_admits_exec(self) -> None:
        packaged = ["--config", str(PACKAGE / "container/raftq.toml")]
        trusting = {"RAFTQ_TRUST_SOCKET_OWNER": "true"}
        opened = trusting | {"RAFTQ_REQUIRE_TOKEN": "false"}
        for config, more_env, status in [(packaged, {}, 401), ([], trusting, 401), (packaged, opened, 200)]:
            address = free_address()
            env = IMAGE_ENV | more_env | {"RAFTQ_ADDRS": address}
            self.start([RAFTQ, "node", *config, "--id", "1", "--listen", address, "--peers", f"1={address}",
                        "--data", str(self.root / address), "--command-dir", str(self.root)], env, address)
            self.assertEqual(http_status(address, "/api/v1/jobs"), status)
            run(RAFTQ, "health", env=env)
            run(RAFTQ, "--timeout", "60s", "submit", "--wait", "--", RAFTQ, "progress", "50", env=env)
            run(RAFTQ, "list", env={"RAFTQ_ADDRS": address})
