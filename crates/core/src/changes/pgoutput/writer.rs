//! Encodes a replication stream as PostgreSQL does, for tests and fuzzing. Pure.

use bytes::BufMut;

/// A column of a tuple.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cell<'a> {
    Null,
    Unchanged,
    Text(&'a [u8]),
}

/// Appends messages to `bytes`.
#[derive(Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    /// The subtransaction of the changes in a streamed block.
    subxid: Option<u32>,
}

impl Writer {
    pub(super) fn frame(&mut self, tag: u8, body: &[u8]) -> &mut Self {
        self.bytes.put_u8(tag);
        self.bytes.put_u32(body.len() as u32 + 4);
        self.bytes.put_slice(body);
        self
    }

    /// Appends a `pgoutput` message. The header holds dummy LSNs that must not appear in any event.
    pub(super) fn message(&mut self, tag: u8, fields: &[&[u8]]) -> &mut Self {
        self.frame(
            b'd',
            &[b"w", &[0x77; 24][..], &[tag], &fields.concat()].concat(),
        )
    }

    /// A message that starts with an xid inside a streamed block.
    fn change(&mut self, tag: u8, body: &[u8]) -> &mut Self {
        let subxid = self.subxid.map(u32::to_be_bytes);
        self.message(
            tag,
            &[subxid.as_ref().map_or(&[][..], |xid| &xid[..]), body],
        )
    }

    pub(super) fn keepalive(&mut self, position: u64, wants_reply: bool) -> &mut Self {
        let fields: [&[u8]; 4] = [
            b"k",
            &position.to_be_bytes(),
            &[1; 8],
            &[wants_reply.into()],
        ];
        self.frame(b'd', &fields.concat())
    }

    pub(super) fn begin(&mut self, xid: u32) -> &mut Self {
        self.message(b'B', &[&[1; 16], &xid.to_be_bytes()])
    }

    pub(super) fn commit(&mut self, end: u64) -> &mut Self {
        self.message(b'C', &[&[0], &[1; 8], &end.to_be_bytes(), &[1; 8]])
    }

    /// Starts a block whose changes belong to a subtransaction of `xid`.
    pub(super) fn stream_start(&mut self, xid: u32) -> &mut Self {
        self.subxid = Some(xid.wrapping_add(1));
        self.message(b'S', &[&xid.to_be_bytes(), &[1]])
    }

    pub(super) fn stream_stop(&mut self) -> &mut Self {
        self.subxid = None;
        self.message(b'E', &[])
    }

    pub(super) fn stream_commit(&mut self, xid: u32, end: u64) -> &mut Self {
        let (xid, end) = (xid.to_be_bytes(), end.to_be_bytes());
        self.message(b'c', &[&xid, &[0], &[1; 8], &end, &[1; 8]])
    }

    pub(super) fn stream_abort(&mut self, xid: u32, subxid: u32) -> &mut Self {
        self.message(b'A', &[&xid.to_be_bytes(), &subxid.to_be_bytes()])
    }

    /// Describes a table. A name that starts with `*` is in the replica identity.
    pub(super) fn relation(&mut self, oid: u32, columns: &[&str]) -> &mut Self {
        let mut body = oid.to_be_bytes().to_vec();
        body.put_slice(b"public\0table\0d");
        body.put_u16(columns.len() as u16);
        for column in columns {
            body.put_u8(column.starts_with('*').into());
            body.put_slice(column.trim_start_matches('*').as_bytes());
            body.put_slice(b"\0\0\0\0\x19\xff\xff\xff\xff");
        }
        self.change(b'R', &body)
    }

    /// An insert (`I`), update (`U`) or delete (`D`) with its tuples, each marked `K`, `O` or `N`.
    pub(super) fn row(&mut self, tag: u8, oid: u32, tuples: &[(u8, &[Cell<'_>])]) -> &mut Self {
        let mut body = oid.to_be_bytes().to_vec();
        for (marker, cells) in tuples {
            body.put_u8(*marker);
            body.put_u16(cells.len() as u16);
            for cell in *cells {
                match cell {
                    Cell::Null => body.put_u8(b'n'),
                    Cell::Unchanged => body.put_u8(b'u'),
                    Cell::Text(text) => {
                        body.put_u8(b't');
                        body.put_u32(text.len() as u32);
                        body.put_slice(text);
                    }
                }
            }
        }
        self.change(tag, &body)
    }

    pub(super) fn truncate(&mut self, oids: &[u32]) -> &mut Self {
        let mut body = (oids.len() as u32).to_be_bytes().to_vec();
        body.put_u8(0);
        body.extend(oids.iter().flat_map(|oid| oid.to_be_bytes()));
        self.change(b'T', &body)
    }
}
