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
        for item in (
            "command gcache ring show",
            "flag gcache frontend --port",
            "setting node.memory",
            "recipe dev",
            "route admin GET /metrics",
            "json cluster status: .members[].name",
            "metric gcache_cache_entries",
        ):
            current = set(released_items()) - {item}
            self.assertEqual(list(missing(current)), [f"missing, but offered by a1f2860: {item}"])

    def test_a_new_release_stores_only_its_additions_and_all_items_stay_checked(self):
        scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        releases = shutil.copytree(RELEASES, scratch / "releases")
        items = {*released_items(), "added"}
        stubs = dict.fromkeys(["record_data", "record_setup", "surface"], mock.DEFAULT)
        with mock.patch.multiple(compat, RELEASES=releases, **stubs) as mocks:
            mocks["surface"].return_value = items
            compat.record("new", Path("gcache"), scratch, scratch)
            self.assertEqual((releases / "new/surface.txt").read_text(), "added\n")
            self.assertEqual(len(list(missing(set()))), len(items))
