"""Benchmarks of statement groups; README.md has the method."""
