"""The compatibility check covers every kind of item, and reports each one that disappears."""

import unittest

from compat import RELEASES, missing


class Compat(unittest.TestCase):
    def test_a_removed_item_is_reported_for_each_release_that_had_it(self):
        releases = sorted(RELEASES.iterdir())
        for listing, item in (
            ("surface.txt", "command gcache ring show"),
            ("surface.txt", "flag gcache frontend --port"),
            ("surface.txt", "setting node.memory"),
            ("surface.txt", "recipe dev"),
            ("surface.txt", "route admin GET /metrics"),
            ("surface.txt", "json cluster status: .members[].name"),
            ("surface.txt", "metric gcache_cache_entries"),
            ("rust.txt", "gcache::cache::Cache::get_or_join"),
        ):
            everything = {line for release in releases for line in (release / listing).read_text().splitlines()}
            expected = [f"missing, but offered by {release.name}: {item}" for release in releases]
            self.assertEqual(list(missing(everything - {item}, listing)), expected)
