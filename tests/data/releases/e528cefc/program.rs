//! A program written against the library of e528cefc. Never edit it: fix the library.
//!
//! The API equals that of 8e120a28, whose types cannot hold the group options that this release adds.

use gcache::config::{self, SourceFile};
use gcache::metrics::catalogue;

pub(crate) fn main() {
    let (name, digest) = ("groups.toml", "0".repeat(64));
    let text = &format!(
        "[groups.app]\nttl = '1h'\nfollow = true\ntoken_sha256 = '{digest}'\nlearn = ['t']\n"
    );
    // They are refused instead of dropped.
    config::read_groups(SourceFile { name, text }).unwrap_err();

    let reads = catalogue::find("gcache_frontend_statement_reads_total").unwrap();
    for result in ["hit", "load", "uncached", "unmatched", "failed"] {
        assert_eq!(reads.takes(&[("group", "app"), ("result", result)]), Ok(()));
    }
}
