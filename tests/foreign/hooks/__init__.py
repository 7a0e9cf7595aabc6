"""Tests the driver hooks as a user adopts them: install, record, generate a group, then verify and serve."""
