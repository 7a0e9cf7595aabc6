//! A program written against the library of c14010a0. Never edit it: fix the library.
//!
//! The API equals that of 8e120a28, whose types cannot hold the group options that this release adds.

use gcache::config::{self, SourceFile};

const TABLE: &str = "[groups.scores]
table = 't'
key_column = 'k'
value_column = 'v'
ttl = '1m'
";

const STATEMENTS: &str = "[groups.shop]
ttl = '1h'
follow = true
statements.menu = 'SELECT v FROM t'
";

pub(crate) fn main() {
    let read = |text: &str| {
        let name = "groups.toml";
        config::read_groups(SourceFile { name, text })
    };
    assert_eq!(&*read(TABLE).unwrap()[0].0, "scores");
    // They are refused instead of dropped.
    read(STATEMENTS).unwrap_err();
    read(&format!("{TABLE}memory_share = 0.25")).unwrap_err();
}
