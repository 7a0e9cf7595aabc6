"""The API check fails on every change that another crate can observe, and on no other."""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from compat import differences
from rust_api import PUBLIC_FLAGS, RELEASED_NAMES, RUSTDOC_FLAGS, Api

LIBRARY = """
pub mod log {
    #[derive(Clone)]
    pub enum Command { Join(u64), Leave }
    pub struct Spec { pub ttl: u32 }
    pub struct State { epoch: u64 }
    impl State { pub fn apply(&mut self, command: &Command) -> crate::private::Unnamed { loop {} } }
    pub trait Origin { fn load(&self) {} }
    pub const METHODS: [&str; 1] = ["Get"];
    #[doc(hidden)] pub fn hook(on: bool) {}
    // more
}
mod private { pub struct Unnamed { pub count: u8 } }
"""


def api(source, flags):
    with tempfile.TemporaryDirectory() as folder:
        command = ["rustdoc", "-", "--crate-name=gcache", "--edition=2024", "-o", folder, *flags]
        subprocess.run(command, input=source, text=True, env={**os.environ, "RUSTC_BOOTSTRAP": "1"}, check=True)
        return Api(json.loads((Path(folder) / "gcache.json").read_text()))


def shapes(source):
    return api(source, RUSTDOC_FLAGS).shapes()


class RustApi(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.released = shapes(LIBRARY)

    def report(self, old, new):
        self.assertIn(old, LIBRARY)
        return "\n".join(differences(self.released, shapes(LIBRARY.replace(old, new))))

    def test_paths_do_not_depend_on_private_items(self):
        source = LIBRARY + "pub struct Pair(u8, pub u8);"
        self.assertEqual(api(source, PUBLIC_FLAGS).paths(), api(source, RUSTDOC_FLAGS).paths())

    def test_every_public_change_is_reported(self):
        for old, new, expected in (
            ("Leave }", "Leave, Database }", "+ log::Command::Database: variant"),
            ("Join(u64), Leave", "Leave, Join(u64)", "+ log::Command: enum {Leave, Join}"),
            ("Join(u64)", "Join(u32)", "- log::Command::Join::0: field u64"),
            ("pub enum", "#[non_exhaustive] pub enum", "+ log::Command: non_exhaustive"),
            ("pub ttl: u32", "pub ttl: u32, pub follow: bool", "+ log::Spec::follow"),
            ("pub ttl: u32", "pub ttl: u32, follow: bool", "+ log::Spec: struct plain {.., ttl}"),
            ("command: &Command", "command: Command", "- log::State::apply"),
            ("#[derive(Clone)]", "", "- log::Command: impl Clone"),
            ("#[derive(Clone)]", "#[derive(Clone, Debug)]", "+ log::Command: impl Debug"),
            ("epoch: u64", "epoch: std::rc::Rc<u64>", "- log::State: auto"),
            ("fn load(&self) {}", "fn load(&self);", "- log::Origin::load"),
            ('1] = ["Get"', '2] = ["Get", "Lease"', "+ log::METHODS: constant [&str; 2]"),
            ("on: bool", "on: u8", "- log::hook"),
            ("count: u8", "count: u16", "- _::Unnamed::count"),
            ("// more", "#[doc(hidden)] pub fn extra() {}", "+ log::extra"),
            ("// more", "pub use Spec as Template;", "+ log::Template"),
            ("mod private", "pub use log as raft; mod private", "+ raft"),
        ):
            with self.subTest(new or old):
                self.assertIn(expected, self.report(old, new))

    def test_private_changes_and_moves_are_accepted(self):
        for old, new in (
            ("epoch: u64", "version: u64, extra: String"),
            ("command: &Command", "entry: &Command"),
            ("pub struct Spec { pub ttl: u32 }", "mod old { pub struct Spec { pub ttl: u32 } } pub use old::Spec;"),
            ("pub struct Spec { pub ttl: u32 }", "mod m { pub struct New { pub ttl: u32 } } pub use m::New as Spec;"),
            ("// more", "pub(crate) struct New; impl From<New> for Spec { fn from(_: New) -> Self { loop {} } }"),
            ("// more", "impl State { pub(crate) fn apply_entry(&self) {} }"),
        ):
            with self.subTest(new):
                self.assertEqual(self.report(old, new), "")

    def test_a_renamed_type_without_a_path_is_checked_under_its_released_name(self):
        renamed = LIBRARY.replace("Unnamed", "Renamed")
        self.assertNotEqual(shapes(renamed), self.released)
        with mock.patch.dict(RELEASED_NAMES, Renamed="Unnamed"):
            self.assertEqual(shapes(renamed), self.released)
            self.assertNotEqual(shapes(renamed.replace("count: u8", "count: u16")), self.released)
