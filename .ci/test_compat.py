"""The compatibility check covers every kind of item, and reports each one that disappears."""

import shutil
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import compat


class Compat(unittest.TestCase):
    def setUp(self):
        self.items = set(compat.listing().read_text().splitlines())

    def test_a_removed_item_is_reported(self):
        compat.require_surface(self.items | {"added"})
        for item in (
            "command gcache ring show",
            "flag gcache frontend --port",
            "setting node.memory",
            "recipe dev",
            "route admin GET /metrics",
            "json cluster status: .members[].name",
            "metric gcache_cache_entries",
        ):
            with self.assertRaises(SystemExit) as caught:
                compat.require_surface(self.items - {item})
            self.assertEqual(caught.exception.code, f"missing, but offered by {compat.listing().parent.name}: {item}")

    def test_a_new_release_takes_over_the_listing_and_cannot_drop_an_item(self):
        scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        releases = shutil.copytree(compat.RELEASES, scratch / "releases")
        stubs = dict.fromkeys(["record_data", "record_setup", "surface"], mock.DEFAULT)
        with mock.patch.multiple(compat, RELEASES=releases, **stubs) as mocks:
            mocks["surface"].return_value = self.items - {"recipe dev"}
            self.assertRaisesRegex(SystemExit, "recipe dev", compat.record, "new", Path("gcache"), scratch)
            mocks["surface"].return_value = self.items | {"added"}
            compat.record("new", Path("gcache"), scratch)
            self.assertEqual(compat.listing(), releases / "new/surface.txt")
            self.assertEqual(set(compat.listing().read_text().splitlines()), self.items | {"added"})
