"""Incident drills: real gcache clusters, monitored by a real Prometheus with the shipped rules and dashboards."""

import sys
from pathlib import Path

# For testkit.
sys.path.append(str(Path(__file__).resolve().parents[2]))
