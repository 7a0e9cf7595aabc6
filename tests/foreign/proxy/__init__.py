"""Tests `gcache proxy` against direct connections, through the real executable and a real PostgreSQL."""

import sys
from pathlib import Path

# For testkit.
sys.path.append(str(Path(__file__).resolve().parents[3]))
