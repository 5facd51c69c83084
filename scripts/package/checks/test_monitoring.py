"""Alert rules and dashboard, by promtool. tests/system/cluster/service.rs checks the metrics."""

import json

import yaml
from common import PACKAGE, Case, run

HERE = PACKAGE / "monitoring"


class Monitoring(Case):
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
