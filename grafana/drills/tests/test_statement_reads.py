"""Evaluates panels with promtool, to check that they count a statement's read once, and none of its versions."""

import json
import tempfile
import tomllib
import unittest

from testkit import ROOT, run

# The group `app` has 8 reads per second with 2 hits, one of them in the near cache. `rows` used to have statements. It
# has 8 reads at the node with 6 hits, and 4 more in the near cache.
RATES = {
    'gcache_node_calls_total{group="app",outcome="hit"}': 30,
    'gcache_node_calls_total{group="app",outcome="miss"}': 2,
    'gcache_node_calls_total{group="app",outcome="refused"}': 4,
    'gcache_origin_loaded_keys_total{group="app"}': 2,
    'gcache_frontend_statement_reads_total{group="app",result="hit"}': 2,
    'gcache_frontend_statement_reads_total{group="app",result="load"}': 2,
    'gcache_frontend_statement_reads_total{group="app",result="uncached"}': 4,
    'gcache_frontend_statement_near_hits_total{group="app"}': 1,
    'gcache_frontend_statement_reads_total{group="rows",result="hit"}': 0,
    'gcache_node_calls_total{group="rows",outcome="hit"}': 6,
    'gcache_node_calls_total{group="rows",outcome="miss"}': 2,
    "gcache_frontend_hot_answers_total": 5,
}
GAUGES = {
    'gcache_cache_estimated_hit_ratio{group="app",size="2"}': 0.5,
    'gcache_cache_estimated_hit_ratio{group="rows",size="2"}': 1,
}
# A dashboard, a panel, the index of a query, and its value for each group or in all.
EXPECTED = [
    ("overview", "Hit ratio", 0, {"": 0.6}),
    ("overview", "Groups", 0, {"app": 8, "rows": 8}),
    ("overview", "Groups", 1, {"app": 0.25, "rows": 0.75}),
    ("overview", "Hit ratio by group", 0, {"app": 0.25, "rows": 0.75}),
    ("overview", "Database loads per lookup", 0, {"app": 0.25}),
    ("faults", "Hit ratio", 0, {"": 0.6}),
    ("cost", "Lookups served without a load", 0, {"": 8}),
    ("memory", "Estimated hit ratio by memory size", 0, {"": 0.75}),
    ("memory", "Estimated hit ratio by memory size", 1, {"": 0.5}),
]


def expression_test(dashboard: str, title: str, index: int, values: dict[str, float]) -> dict[str, object]:
    rows = tomllib.loads((ROOT / f"grafana/panels/{dashboard}.toml").read_text())["row"]
    [panel] = (it for row in rows for it in row["panel"] if it["title"] == title)
    expression = panel["queries"][index]["expr"].replace("$__rate_interval", "1m")
    samples = [{"labels": f'{{group="{it}"}}' if it else "{}", "value": value} for it, value in values.items()]
    return {"expr": f"round(sum by (group) ({expression}), 0.01)", "eval_time": "6m", "exp_samples": samples}


class StatementReads(unittest.TestCase):
    def test_rates_and_hit_ratios_count_reads(self) -> None:
        series = [{"series": name, "values": f"0+{15 * rate}x24"} for name, rate in RATES.items()]
        series += [{"series": name, "values": f"{value}x24"} for name, value in GAUGES.items()]
        checks = [expression_test(*it) for it in EXPECTED]
        test = {"interval": "15s", "input_series": series, "promql_expr_test": checks}
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump({"rule_files": [str(ROOT / "grafana/prometheus/recording.yml")], "tests": [test]}, file)
            file.flush()
            run("promtool", "test", "rules", file.name)
