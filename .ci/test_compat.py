"""The compatibility check covers every kind of item, and reports each one that disappears."""

import shutil
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import compat
from compat import RELEASES, missing, released_items


class Compat(unittest.TestCase):
    def test_a_removed_item_is_reported_with_the_release_that_added_it(self):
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
            current = set(released_items(listing)) - {item}
            self.assertEqual(list(missing(current, listing)), [f"missing, but offered by a1f2860: {item}"])

    def test_a_new_release_stores_only_its_additions_and_all_items_stay_checked(self):
        scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        releases = shutil.copytree(RELEASES, scratch / "releases")
        items = {listing: {*released_items(listing), "added"} for listing in ("surface.txt", "rust.txt")}
        stubs = dict.fromkeys(["record_data", "record_setup", "surface", "rust_api"], mock.DEFAULT)
        with mock.patch.multiple(compat, RELEASES=releases, **stubs) as mocks:
            mocks["surface"].return_value = items["surface.txt"]
            mocks["rust_api"].return_value.paths.return_value = items["rust.txt"]
            compat.record("new", Path("gcache"), scratch, scratch)
            for listing in items:
                self.assertEqual((releases / "new" / listing).read_text(), "added\n")
                self.assertEqual(len(list(missing(set(), listing))), len(items[listing]))
