"""Evaluates the dashboards' CloudWatch queries with promtool, on what the exporter's configuration exports.

Set BLESS=1 to rewrite scrape.prom, which the preview serves.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import account
import yaml

HERE = Path(__file__).resolve().parent
GRAFANA = HERE.parent.parent
ECS = GRAFANA.parent / "ecs"
CONFIG = yaml.safe_load((HERE.parent / "yace.yml").read_text())
SERIES = account.export(CONFIG)
PROMTOOL_TIMEOUT_SECONDS = 120
NOT_CONFIGURED = -1

# By dashboard, panel and legend: the sum of the query's series in the modeled account, or None if it draws nothing.
TRUE_VALUES = {
    ("alb", "Request rate", "__auto"): 1000,
    ("alb", "Target 5xx ratio", "__auto"): 0.0001,
    ("alb", "ALB 5xx rate", "__auto"): 0,
    ("alb", "Response time P99", "__auto"): 0.02,
    ("alb", "Healthy targets", "__auto"): 3,
    ("alb", "Consumed LCUs", "__auto"): 1.5,
    ("alb", "Responses by status class", "2xx"): 997.9,
    ("alb", "Responses by status class", "4xx"): 2,
    ("alb", "Responses by status class", "target 5xx"): 0.1,
    ("alb", "Target response time", "P95"): 0.01,
    ("alb", "ALB and frontend request rates", "ALB"): 1000,
    ("alb", "Target health", "unhealthy"): None,
    ("alb", "Requests per target", "per frontend"): 333.333333,
    ("alb", "Connections", "active"): 900,
    ("ecs", "Services", "A"): 7,
    ("ecs", "Services", "B"): 7,
    ("ecs", "Services", "D"): 0,
    ("ecs", "CPU utilization", "{{dimension_ServiceName}}"): 58 + 41 + 9,
    ("ecs", "Response time scaling policy", "P95"): 0.01,
    ("database", "RDS CPU utilization", "{{dimension_DBInstanceIdentifier}}"): 24 + 12,
    ("database", "RDS connections", "{{dimension_DBInstanceIdentifier}}"): 22 + 11,
    ("database", "RDS replica lag", "{{dimension_DBInstanceIdentifier}}"): 0.02,
    ("cost", "Consumed LCUs", "LCUs"): 1.5,
    # The load balancer and its LCUs, two database instances and three NAT gateways.
    ("cost", "Hourly cost by component", "{{kind}}"): 0.0225 + 1.5 * 0.008 + 2 * 0.168 + 3 * 0.045,
}


def queries():
    """Every panel query by dashboard, panel and legend. Table columns go by their query's letter."""
    found = {}
    for path in (GRAFANA / "dashboards").glob("*.json"):
        for panel in json.loads(path.read_text())["panels"]:
            for target in panel.get("targets", []):
                key = (path.stem, panel["title"], target["legendFormat"] or target["refId"])
                found[key] = target["expr"].replace("$cluster", "gcache")
    return found


QUERIES = queries()


def text(value):
    return f"{value:g}".replace("nan", "NaN")


class CloudWatch(unittest.TestCase):
    def assert_values(self, series, expected):
        """`expected` maps keys of QUERIES to the sum of the result, or to None for an empty result."""
        scraped = [each._replace(labels={**each.labels, "cluster": "gcache"}) for each in series]
        inputs = [{"series": each.selector(), "values": " ".join([text(each.value)] * 4)} for each in scraped]
        checks = [
            {
                "expr": f"round(1e6 * sum({QUERIES[key]}))",
                "eval_time": "3m",
                "exp_samples": [] if value is None else [{"labels": "{}", "value": round(1e6 * value)}],
            }
            for key, value in expected.items()
        ]
        test = {
            "rule_files": [str(GRAFANA / "prometheus/prices.yml")],
            "tests": [{"interval": "1m", "input_series": inputs, "promql_expr_test": checks}],
        }
        with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
            json.dump(test, file)
            file.flush()
            command = ["promtool", "test", "rules", file.name]
            done = subprocess.run(command, capture_output=True, text=True, timeout=PROMTOOL_TIMEOUT_SECONDS)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_panels_show_the_true_values(self):
        self.assert_values(SERIES, TRUE_VALUES)

    def test_error_tiles_are_zero_before_cloudwatch_lists_a_first_error(self):
        series = [each for each in SERIES if "5_xx" not in each.name]
        self.assert_values(series, {("alb", title, "__auto"): 0 for title in ("Target 5xx ratio", "ALB 5xx rate")})

    def test_tiles_distinguish_a_missing_exporter_from_a_failed_one(self):
        tile = ("alb", "Healthy targets", "__auto")
        self.assert_values([], {tile: NOT_CONFIGURED})
        self.assert_values([account.Series("up", {"job": "aws"}, 0)], {tile: None})

    def test_queries_and_rules_use_exactly_the_exported_metrics(self):
        rules = [path.read_text() for path in (GRAFANA / "prometheus").glob("*.yml")]
        used = set(re.findall(r"\baws_\w+", " ".join([*QUERIES.values(), *rules])))
        self.assertEqual(used, {each.name for each in SERIES})

    def test_only_this_environment_is_exported_and_only_once(self):
        for each in SERIES:
            self.assertNotRegex(each.selector(), "staging|grafana|global|AvailabilityZone")
        self.assertEqual(len({(each.name, each.labels["name"]) for each in SERIES}), len(SERIES))

    def test_a_burst_of_errors_is_exported_for_one_period(self):
        """YACE applies the longest `length` in a job to all of its metrics."""
        for job in CONFIG["discovery"]["jobs"]:
            if any("Sum" in metric["statistics"] for metric in job["metrics"]):
                self.assertEqual(max(metric.get("length", job["length"]) for metric in job["metrics"]), job["period"])

    def test_the_stacks_provide_what_the_configuration_assumes(self):
        self.assertIn('{Key: "gcache:role", Value: frontend}', (ECS / "cluster.yaml").read_text())
        self.assertIn("--scraping-interval=60", (ECS / "monitoring.yaml").read_text())
        self.assertEqual({CONFIG["sts-region"]}, {job["regions"][0] for job in CONFIG["discovery"]["jobs"]})

    def test_the_preview_serves_these_series(self):
        scrape = "".join(f"{each.selector()} {text(each.value)}\n" for each in SERIES)
        if os.environ.get("BLESS"):
            (HERE / "scrape.prom").write_text(scrape)
        self.assertEqual((HERE / "scrape.prom").read_text(), scrape, "run this test with BLESS=1")

    def test_the_local_ecs_has_the_same_labels(self):
        sys.path.insert(0, str(ECS))
        from local.series import exporter_labels

        for each in SERIES:
            if not each.name.startswith("aws_natgateway_"):
                labels = exporter_labels(each.name.removeprefix("aws_"), "example")
                self.assertEqual(labels.keys(), each.labels.keys(), each.name)
