"""Measures workloads that are unfavorable to a cache, with and without gcache."""
