"""Tests the driver hooks as a user adopts them: install, record, generate a group, then verify and serve."""

import sys
from pathlib import Path

# For testkit.
sys.path.append(str(Path(__file__).resolve().parents[3]))
