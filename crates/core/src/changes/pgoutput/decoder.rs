//! Splits a replication stream into messages, however its bytes are divided among reads. Pure.
//!
//! A row can be a gigabyte long, so a frame is never buffered as a whole. The decoder reads one field at a time, and
//! skips the columns that were not requested.

use super::message::{self, DecodeError, Fields, MIGRATION_BYTES, Message, TRUNCATED};
use super::row::{Operation, Row, Tuple, Value};

/// Maximum size of a captured column. Keys are much shorter, but padded values and mapping inputs can be longer.
pub(super) const MAX_VALUE_BYTES: usize = 8 << 10;

/// Maximum size of a buffered message. Fits a description of 1,600 columns whose 63-byte names grow fourfold in UTF-8.
const MAX_CONTROL_BYTES: usize = 512 << 10;

/// Maximum number of bytes read from an error message.
const MAX_ERROR_BYTES: usize = 2 << 10;

/// Size of the `XLogData` header before each `pgoutput` message: two LSNs and a timestamp.
const WAL_HEADER_BYTES: usize = 24;

/// The next field of the stream.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// The type and length of a protocol message.
    #[default]
    Frame,
    /// The rest of the frame, which is skipped.
    SkipFrame,
    Error,
    /// The first byte of `CopyData`.
    CopyType,
    Keepalive,
    /// The header of `XLogData`, and the type of the `pgoutput` message.
    WalHeader,
    /// The whole body of a `pgoutput` message of this type.
    Control(u8),
    /// The start of a logical decoding message, whose rest is skipped.
    LogicalHeader,
    RowHeader(Operation),
    /// The caller has seen [`Message::RowStart`], and may have requested columns.
    RowBody,
    TupleHeader,
    ColumnType,
    ColumnLength,
    /// A captured value of this length.
    Value(usize),
    /// The remaining bytes of a value that is not captured.
    SkipValue(usize),
    TruncateHeader,
    /// The number of remaining OIDs.
    TruncateRelations(u32),
}

/// The incremental decoder.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    state: State,
    /// The number of bytes remaining in the current frame after the last complete field.
    frame_bytes: usize,
    /// The buffered prefix of a field that spans several reads.
    partial: Vec<u8>,
    /// Inside a streamed block, messages start with the xid of their subtransaction.
    is_streaming: bool,
    /// The ascending indexes of the columns to capture from the current row.
    captured: Vec<u16>,
    /// The index of the next column.
    column: u16,
    row: Row,
}

impl Decoder {
    /// Requests columns, by ascending index, of the row whose [`Message::RowStart`] was just returned.
    pub(super) fn capture(&mut self, columns: &[u16]) {
        self.captured.extend_from_slice(columns);
    }

    /// Requests the changed columns of that row, which only an update can have.
    pub(super) fn compare(&mut self) {
        self.row.is_compared = self.row.operation == Operation::Update;
    }

    /// The row whose [`Message::RowEnd`] was just returned.
    pub(super) fn row(&self) -> &Row {
        &self.row
    }

    /// Consumes `input` up to the end of the next message. Returns `None` if the input ends first.
    pub(super) fn next(&mut self, input: &mut &[u8]) -> Result<Option<Message>, DecodeError> {
        loop {
            let length = self.field_length()?;
            let message = if matches!(self.state, State::SkipFrame | State::SkipValue(_)) {
                let skipped = length.min(input.len());
                *input = &input[skipped..];
                self.frame_bytes -= skipped;
                if let State::SkipValue(remaining) = &mut self.state {
                    *remaining -= skipped;
                }
                if skipped < length {
                    return Ok(None);
                }
                self.step(&[])?
            } else if self.partial.is_empty() && length <= input.len() {
                let field;
                (field, *input) = input.split_at(length);
                self.step(field)?
            } else {
                let head;
                (head, *input) = input.split_at(input.len().min(length - self.partial.len()));
                self.partial.extend_from_slice(head);
                if self.partial.len() < length {
                    return Ok(None);
                }
                let field = std::mem::take(&mut self.partial);
                self.step(&field)?
            };
            if message.is_some() {
                return Ok(message);
            }
        }
    }

    /// The length of the next field, which must fit in its frame.
    fn field_length(&self) -> Result<usize, DecodeError> {
        let xid = if self.is_streaming { 4 } else { 0 };
        let length = match self.state {
            State::Frame => return Ok(5),
            State::Control(_) if self.frame_bytes > MAX_CONTROL_BYTES => {
                return Err(DecodeError::Malformed("a message is too long"));
            }
            State::SkipFrame | State::Control(_) => self.frame_bytes,
            State::Error => self.frame_bytes.min(MAX_ERROR_BYTES),
            State::LogicalHeader => self.frame_bytes.min(xid + MIGRATION_BYTES),
            State::RowBody | State::TruncateRelations(0) => 0,
            State::CopyType | State::ColumnType => 1,
            State::TupleHeader => 3,
            State::ColumnLength | State::TruncateRelations(_) => 4,
            State::RowHeader(_) => xid + 4,
            State::TruncateHeader => xid + 5,
            State::Keepalive => 17,
            State::WalHeader => WAL_HEADER_BYTES + 1,
            State::Value(length) | State::SkipValue(length) => length,
        };
        if length > self.frame_bytes {
            return Err(TRUNCATED);
        }
        Ok(length)
    }

    /// Handles a complete field, and advances to the next state.
    fn step(&mut self, field: &[u8]) -> Result<Option<Message>, DecodeError> {
        let xid = if self.is_streaming { 4 } else { 0 };
        let mut fields = Fields(field);
        self.frame_bytes = self.frame_bytes.saturating_sub(field.len());
        // By default, skip the rest of the frame, because later protocol versions may append fields.
        match std::mem::replace(&mut self.state, State::SkipFrame) {
            State::Frame => return self.start_frame(fields),
            State::SkipFrame => self.state = State::Frame,
            State::Error => return Err(message::server_error(field)),
            State::CopyType => match fields.u8()? {
                b'k' => self.state = State::Keepalive,
                b'w' => self.state = State::WalHeader,
                other => return Err(DecodeError::UnknownMessage(other)),
            },
            State::Keepalive => return message::keepalive(fields).map(Some),
            State::WalHeader => self.state = body_state(fields.skip(WAL_HEADER_BYTES)?.u8()?),
            State::Control(tag) => {
                let message = message::control(tag, fields, self.is_streaming)?;
                match message {
                    Message::StreamStart { .. } => self.is_streaming = true,
                    Message::StreamStop => self.is_streaming = false,
                    _ => {}
                }
                return Ok(Some(message));
            }
            State::LogicalHeader => return Ok(message::migration(fields.skip(xid)?.0)),
            State::RowHeader(operation) => {
                self.row.start(operation);
                self.captured.clear();
                self.state = State::RowBody;
                let relation = fields.skip(xid)?.u32()?;
                return Ok(Some(Message::RowStart { relation }));
            }
            State::RowBody if self.is_skipped() => return Ok(Some(Message::RowEnd)),
            State::RowBody => self.state = State::TupleHeader,
            State::TupleHeader => return self.start_tuple(fields),
            State::ColumnType => match fields.u8()? {
                b'n' => return Ok(self.end_column(Value::Null)),
                b'u' => return Ok(self.end_column(Value::Unchanged)),
                b't' => self.state = State::ColumnLength,
                _ => return Err(DecodeError::Malformed("a column is not in text format")),
            },
            State::ColumnLength => {
                let length = fields.u32()? as usize;
                let is_needed = self.row.is_compared || self.is_captured();
                self.state = if is_needed && length <= MAX_VALUE_BYTES {
                    State::Value(length)
                } else {
                    State::SkipValue(length)
                };
            }
            State::Value(_) => {
                let start = self.row.text.len();
                self.row.text.extend_from_slice(field);
                return Ok(self.end_column(Value::Text(start..start + field.len())));
            }
            State::SkipValue(_) => return Ok(self.end_column(Value::TooLong)),
            State::TruncateHeader => {
                self.state = State::TruncateRelations(fields.skip(xid)?.u32()?);
            }
            State::TruncateRelations(0) => {}
            State::TruncateRelations(count) => {
                self.state = State::TruncateRelations(count - 1);
                let relation = fields.u32()?;
                return Ok(Some(Message::Truncate { relation }));
            }
        }
        Ok(None)
    }

    fn start_frame(&mut self, mut fields: Fields<'_>) -> Result<Option<Message>, DecodeError> {
        let tag = fields.u8()?;
        // The length includes itself.
        self.frame_bytes = fields.u32()?.checked_sub(4).ok_or(TRUNCATED)? as usize;
        match tag {
            b'd' => self.state = State::CopyType,
            b'E' => self.state = State::Error,
            b'W' => return Ok(Some(Message::Started)),
            // CopyDone, CommandComplete and ReadyForQuery.
            b'c' | b'C' | b'Z' => return Err(DecodeError::Ended),
            // NoticeResponse and ParameterStatus.
            b'N' | b'S' => {}
            other => return Err(DecodeError::UnknownMessage(other)),
        }
        Ok(None)
    }

    fn start_tuple(&mut self, mut fields: Fields<'_>) -> Result<Option<Message>, DecodeError> {
        let kind = fields.u8()?;
        // Only `REPLICA IDENTITY FULL` gives an old tuple of the kind `O`.
        self.row.is_compared &= kind == b'O' || self.row.old.column_count.is_some();
        if self.is_skipped() {
            return Ok(Some(Message::RowEnd));
        }
        let row = &mut self.row;
        let tuple = match (kind, row.operation) {
            (b'K' | b'O', Operation::Update | Operation::Delete)
                if row.old.column_count.is_none() =>
            {
                &mut row.old
            }
            (b'N', Operation::Insert | Operation::Update) => &mut row.new,
            _ => return Err(DecodeError::Malformed("a row has an unexpected tuple")),
        };
        tuple.column_count = Some(fields.u16()?);
        self.column = 0;
        Ok(self.next_column())
    }

    /// The tuple that is being read. The old tuple precedes the new tuple.
    fn tuple(&mut self) -> &mut Tuple {
        match self.row.new.column_count {
            Some(_) => &mut self.row.new,
            None => &mut self.row.old,
        }
    }

    fn is_skipped(&self) -> bool {
        self.captured.is_empty() && !self.row.is_compared
    }

    fn is_captured(&mut self) -> bool {
        let next = self.tuple().values.len();
        self.captured.get(next) == Some(&self.column)
    }

    fn end_column(&mut self, value: Value) -> Option<Message> {
        if self.row.is_compared {
            self.row.compare(self.column, &value);
        }
        if self.is_captured() {
            self.tuple().values.push(value);
        }
        self.column += 1;
        self.next_column()
    }

    /// Continues with the next column or tuple. The columns after the last captured one are skipped as a block.
    fn next_column(&mut self) -> Option<Message> {
        let is_last_tuple =
            self.row.new.column_count.is_some() || self.row.operation == Operation::Delete;
        let has_all_values =
            !self.row.is_compared && self.tuple().values.len() == self.captured.len();
        let is_at_end = Some(self.column) == self.tuple().column_count;
        if is_last_tuple && (has_all_values || is_at_end) {
            self.state = State::SkipFrame;
            return Some(Message::RowEnd);
        }
        self.state = if is_at_end {
            State::TupleHeader
        } else {
            State::ColumnType
        };
        None
    }
}

/// The first field of a `pgoutput` message of this type.
fn body_state(tag: u8) -> State {
    match tag {
        b'I' => State::RowHeader(Operation::Insert),
        b'U' => State::RowHeader(Operation::Update),
        b'D' => State::RowHeader(Operation::Delete),
        b'T' => State::TruncateHeader,
        b'M' => State::LogicalHeader,
        // Origin and Type.
        b'O' | b'Y' => State::SkipFrame,
        tag => State::Control(tag),
    }
}
