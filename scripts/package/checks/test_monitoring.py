"""Alert rules and dashboard, by promtool. tests/system/cluster/service.rs checks the metrics."""

import json
import socket
import subprocess
import time
import urllib.request

import yaml
from common import PACKAGE, RAFTQ, Case, run

HERE = PACKAGE / "monitoring"


def scrape(addr: str, token: str) -> dict[str, str]:
    """Returns the series about jobs, with their values. A busy node omits the leader's metrics."""
    headers = {"X-Prometheus-Scrape-Timeout-Seconds": "10"} | ({"Authorization": f"Bearer {token}"} if token else {})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with opener.open(urllib.request.Request(f"http://{addr}/metrics", headers=headers), timeout=60) as response:
            lines: list[str] = response.read().decode().splitlines()
        if any(line.startswith("raftq_member_alive") for line in lines):
            return dict(line.rsplit(" ", 1) for line in lines if line.startswith("raftq_jobs"))
    raise TimeoutError("the node served no complete page")


class Monitoring(Case):
    def start_node(self) -> str:
        """Starts a node whose metrics need no token, and returns its address."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            addr = f"127.0.0.1:{free.getsockname()[1]}"
        node = subprocess.Popen([RAFTQ, "node", "--id", "1", "--listen", addr, "--peers", f"1={addr}", "--segment", "1MiB",
                                 "--data", self.dir / "data", "--open-metrics", "--require-token"], stderr=subprocess.DEVNULL)
        self.addCleanup(node.wait)
        self.addCleanup(node.kill)
        return addr

    def test_failing_jobs_raise_one_alert_with_and_without_a_token(self) -> None:
        addr = self.start_node()
        env = {"RAFTQ_ADDRS": addr, "XDG_CONFIG_HOME": str(self.dir)}
        run(RAFTQ, "cluster", "ready", "--wait", "--timeout", "60s", env=env)
        token = json.loads(run(RAFTQ, "token", "add", "prometheus", "--role", "reader", "--json", env=env))["token"]
        scrapes: dict[str, list[dict[str, str]]] = {"open": [], "token": []}
        for _minute in range(8):
            run(RAFTQ, "submit", "--wait", "--queue", "pay", "--meta", "task=charge", "--", "false", env=env, code=8)
            scrapes["open"].append(scrape(addr, ""))
            scrapes["token"].append(scrape(addr, token))
        series = [{"series": name.replace("{", f'{{job="{job}",instance="a",', 1),
                   "values": " ".join(page.get(name, "_") for page in pages)}
                  for job, pages in scrapes.items() for name in pages[-1]]
        firing = {"expr": 'count by (job, queue, task) (ALERTS{alertname="RaftqJobsFail",alertstate="firing"})',
                  "eval_time": "7m",
                  "exp_samples": [{"labels": '{job="open",queue="pay",task="(hidden 1)"}', "value": 1},
                                  {"labels": '{job="token",queue="pay",task="charge"}', "value": 1}]}
        file = self.dir / "scrapes.yml"
        file.write_text(yaml.safe_dump({"rule_files": [str(HERE / "alerts.yml")],
                                        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}]}))
        run("promtool", "test", "rules", file)

    def test_every_alert_fires_when_it_should(self) -> None:
        run("promtool", "check", "rules", HERE / "alerts.yml")
        run("promtool", "test", "rules", HERE / "alerts_test.yml")
        rules = yaml.safe_load((HERE / "alerts.yml").read_text())["groups"][0]["rules"]
        tests = yaml.safe_load((HERE / "alerts_test.yml").read_text())["tests"]
        self.assertEqual({rule["alert"] for rule in rules}, {test["name"] for test in tests})

    def test_queries_of_the_dashboard_parse(self) -> None:
        panels = json.loads((HERE / "dashboard.json").read_text())["panels"]
        rules = [{"record": f"panel{panel['id']}{target['refId']}", "expr": target["expr"].replace("$__rate_interval", "1m")}
                 for panel in panels for target in panel["targets"]]
        file = self.dir / "panels.yml"
        file.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
        self.assertIn(f"{len(rules)} rules found", run("promtool", "check", "rules", file))
