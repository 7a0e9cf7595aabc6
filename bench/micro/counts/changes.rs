//! The path of a changed row, from the bytes of the replication stream to acknowledged invalidations.

#[expect(dead_code, reason = "only updates are written")]
#[path = "../../../crates/core/src/changes/pgoutput/writer.rs"]
mod writer;

use crate::fixtures::{BOOKS, ChangeReader};
use gcache_core::changes::Lsn;
use gcache_core::changes::reader::ProbeResult;

use self::writer::Cell::Text;
use self::writer::Writer;
use crate::measure::Meter;

/// The transactions in one read of the stream, which share a probe.
const COMMITS_PER_READ: u32 = 16;

/// One transaction that updates one row under `REPLICA IDENTITY FULL`.
pub(crate) fn changed_row(operations: usize, meter: &Meter) {
    let reads = u32::try_from(operations).expect("a small number") / COMMITS_PER_READ;
    let reads: Vec<_> = (0..=reads).map(read).collect();
    let mut reader = ChangeReader::default();
    let mut process = |(bytes, probe): &(Vec<u8>, ProbeResult)| {
        // Two for each row, and one for each dependency as a whole.
        let keys = reader.process(bytes, probe);
        assert!(keys >= 2 * COMMITS_PER_READ as usize + 3, "{keys} keys");
    };
    process(&reads[0]);
    let span = meter.begin();
    reads[1..].iter().for_each(process);
    meter.end(span);
}

/// The bytes of one read, and the probe to which its commits are visible.
fn read(index: u32) -> (Vec<u8>, ProbeResult) {
    let mut writer = Writer::default();
    let first = 1000 + index * COMMITS_PER_READ;
    let end = first + COMMITS_PER_READ;
    for xid in first..end {
        writer.begin(xid);
        if (index, xid) == (0, first) {
            writer.relation(BOOKS, &["*id", "*author_id", "*title"]);
        }
        let id = xid.to_string();
        let row = |title| [Text(id.as_bytes()), Text(id.as_bytes()), Text(title)];
        let (old, new) = (row(b"The old title"), row(b"The new title"));
        writer.row(b'U', BOOKS, &[(b'O', &old), (b'N', &new)]);
        writer.commit(u64::from(xid + 1));
    }
    let probe = ProbeResult {
        snapshot: format!("{end}:{end}:").parse().expect("a snapshot"),
        insert: Lsn(end.into()),
        flush: Lsn(end.into()),
    };
    (writer.bytes, probe)
}
