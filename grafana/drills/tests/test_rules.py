"""Checks that alerts, runbooks, dashboards, drills and rule tests agree."""

import json
import re
import unittest

from drills.__main__ import DRILLS
from drills.dashboard import panels
from drills.drill import HEALTH_TILES
from drills.prometheus import CONFIGURATION, configuration
from testkit import ROOT

RULES = (CONFIGURATION / "alerts.yml").read_text()
ALERTS = re.findall(r"- alert: (\w+)\n((?: {8}.*\n)+)", RULES)
RUNBOOKS = (ROOT / "docs/runbooks.md").read_text()
DASHBOARDS = [json.loads(path.read_text()) for path in (ROOT / "grafana/dashboards").glob("*.json")]
TITLES = {
    dashboard["title"].removeprefix("gcache / "): {panel["title"] for panel in panels(dashboard)}
    for dashboard in DASHBOARDS
}

# These fire on missing data, or report it.
OUTAGE_ALERTS = {
    f"Gcache{name}" for name in ("NoTargets", "NoFrontends", "MajorityDown", "TargetDown", "DiscoveryDown", "ProxyDown")
}


class Alerts(unittest.TestCase):
    def test_each_alert_has_a_runbook_and_each_runbook_an_alert(self):
        self.assertEqual(len(ALERTS), RULES.count("- alert:"))
        self.assertEqual({name for name, _ in ALERTS}, set(re.findall(r"^### (.*)", RUNBOOKS, re.M)))

    def test_links_are_absolute_configurable_and_lead_somewhere(self):
        runbooks = '{{ or $externalLabels.runbook_base_url "https://gcache.example/docs/runbooks.md" }}'
        grafana = '{{ or $externalLabels.grafana_base_url "http://localhost:3000" }}'
        for name, rule in ALERTS:
            with self.subTest(name):
                self.assertIn(f"runbook_url: '{runbooks}#{name.lower()}'", rule)
                links = [f"dashboard_url: '{grafana}/d/{dashboard['uid']}?" for dashboard in DASHBOARDS]
                self.assertTrue(any(link in rule for link in links), rule)

    def test_missing_data_resolves_no_alert(self):
        for name, rule in ALERTS:
            if name not in OUTAGE_ALERTS:
                with self.subTest(name):
                    self.assertRegex(rule, rf'\n +or .* gcache:alerts:unobserved\{{alertname="{name}"')

    def test_each_alert_has_a_rule_test(self):
        tests = "".join(path.read_text() for path in (CONFIGURATION / "tests").glob("*.yml"))
        self.assertEqual([name for name, _ in ALERTS if f"alertname: {name}\n" not in tests], [])


class Runbooks(unittest.TestCase):
    def test_each_name_in_italics_is_a_panel_of_the_dashboard_that_follows_it(self):
        text = " ".join(re.sub(r"`[^`]*`", "", RUNBOOKS).split())
        mentions = list(re.finditer(r"\*([^*]+)\*", text))
        self.assertTrue(mentions)
        for mention in mentions:
            with self.subTest(mention[1]):
                sentence = text[mention.end() :].split(". ")[0]
                dashboard = re.search("|".join(map(re.escape, TITLES)), sentence)
                self.assertIsNotNone(dashboard, "the sentence names no dashboard")
                self.assertIn(mention[1], TITLES[dashboard[0]])


class Drills(unittest.TestCase):
    def test_each_scenario_has_a_rule_test(self):
        tested = re.findall(r"^  - name: (.*)", (CONFIGURATION / "tests/drills.yml").read_text(), re.M)
        self.assertEqual(set(tested), set(DRILLS) - {"accuracy"})

    def test_the_health_tiles_are_on_overview(self):
        self.assertEqual(set(HEALTH_TILES) - TITLES["Cache Overview"], set())

    def test_the_configuration_names_only_the_drills_own_addresses(self):
        text = configuration((CONFIGURATION / "prometheus.yml").read_text(), "http://127.100.0.62:80")
        self.assertEqual(set(re.findall(r'"(?:http://)?([\w.]+):\d+', text)), {"127.100.0.62"})
