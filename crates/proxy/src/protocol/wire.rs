//! Reads and writes messages of PostgreSQL's protocol, version 3. Pure.
//!
//! The parsers are as strict as the server's, so a message that they accept is one that it would accept.

/// The type byte and the length of a message.
pub(crate) const HEADER_BYTES: usize = 5;

/// The format code of binary values. Text is 0.
pub(crate) const BINARY: u16 = 1;

/// The status in `ReadyForQuery`.
pub(crate) const IDLE: u8 = b'I';
pub(crate) const FAILED: u8 = b'E';

/// The length of `ReadyForQuery`.
pub(crate) const READY_BYTES: usize = HEADER_BYTES + 1;

pub(crate) const SYNC: &[u8] = b"S\0\0\0\x04";
pub(crate) const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// A complete message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a> {
    pub(crate) kind: u8,
    pub(crate) body: &'a [u8],
}

/// The type and the total length of the message that starts `input`. A message with an invalid length never ends.
pub(crate) fn header(input: &[u8]) -> Option<(u8, usize)> {
    let [kind, length @ ..] = *input.first_chunk::<HEADER_BYTES>()?;
    let length = usize::try_from(i32::from_be_bytes(length)).ok();
    Some((
        kind,
        length.filter(|it| *it >= 4).map_or(usize::MAX, |it| it + 1),
    ))
}

/// Removes the first message from `input`, if it is complete.
pub(crate) fn take_message<'a>(input: &mut &'a [u8]) -> Option<Message<'a>> {
    let (kind, length) = header(input)?;
    let (message, rest) = input.split_at_checked(length)?;
    *input = rest;
    let body = &message[HEADER_BYTES..];
    Some(Message { kind, body })
}

/// The complete messages at the start of `input`.
pub(crate) fn messages(mut input: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || take_message(&mut input))
}

/// Appends a message whose body is `parts`.
pub(crate) fn write(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    let start = begin(out, kind);
    for part in parts {
        out.extend_from_slice(part);
    }
    end(out, start);
}

/// Starts a message, and returns the position for [`end`].
pub(crate) fn begin(out: &mut Vec<u8>, kind: u8) -> usize {
    out.extend_from_slice(&[kind, 0, 0, 0, 0]);
    out.len() - 4
}

/// Sets the length of a message that ends here.
pub(crate) fn end(out: &mut [u8], start: usize) {
    let length = (out.len() - start) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Appends a value with its length, as in a row or an array. `encode` appends its bytes.
pub(crate) fn write_value<T>(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    let result = encode(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    result
}

/// The length that stands for NULL.
pub(crate) const NULL: [u8; 4] = [0xff; 4];

/// Appends an `ErrorResponse`.
pub(crate) fn write_error(out: &mut Vec<u8>, severity: &str, code: &str, message: &str) {
    let start = begin(out, b'E');
    for (field, text) in [
        (b'S', severity),
        (b'V', severity),
        (b'C', code),
        (b'M', message),
    ] {
        out.push(field);
        out.extend(text.bytes().filter(|it| *it != 0));
        out.push(0);
    }
    out.push(0);
    end(out, start);
}

/// A field of an `ErrorResponse`, such as `C` for its SQLSTATE.
pub(crate) fn error_field(body: &[u8], field: u8) -> Option<&[u8]> {
    let mut fields = body.split(|it| *it == 0);
    fields.find_map(|it| it.strip_prefix(&[field]))
}

/// Consumes a message's body. Each method returns `None` if the input is too short.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*head)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// A string without its terminator.
    pub(crate) fn string(&mut self) -> Option<&'a [u8]> {
        let text = std::ffi::CStr::from_bytes_until_nul(self.0)
            .ok()?
            .to_bytes();
        self.0 = &self.0[text.len() + 1..];
        Some(text)
    }

    /// A value with its length.
    #[expect(clippy::option_option, reason = "the inner None is NULL")]
    pub(crate) fn value(&mut self) -> Option<Option<&'a [u8]>> {
        match self.array()? {
            NULL => Some(None),
            length => self
                .0
                .split_off(..u32::from_be_bytes(length) as usize)
                .map(Some),
        }
    }

    /// A count of 16 bits, and that many items.
    pub(crate) fn list<T>(&mut self, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.u16()?).map(|_| item(self)).collect()
    }

    /// Returns `value` if nothing remains.
    pub(crate) fn finish<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }

    /// The elements of an array in the binary format with at most one dimension, which starts at 1, and their type.
    pub(crate) fn elements(mut self) -> Option<(u32, Vec<Option<&'a [u8]>>)> {
        let (dimensions, has_nulls, element) = (self.u32()?, self.u32()?, self.u32()?);
        let count = match (dimensions, has_nulls) {
            (0, 0 | 1) => 0,
            (1, 0 | 1) => self.u32().filter(|_| self.u32() == Some(1))?,
            _ => return None,
        };
        let values = (0..count).map(|_| self.value()).collect::<Option<_>>()?;
        self.finish((element, values))
    }
}

/// A `Bind` message.
#[derive(Debug, Default)]
pub(crate) struct Bind<'a> {
    pub(crate) formats: Formats,
    pub(crate) values: Vec<Option<&'a [u8]>>,
    pub(crate) result_formats: Formats,
}

impl<'a> Bind<'a> {
    pub(crate) fn parse(body: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(body);
        let (_portal, _statement) = (reader.string()?, reader.string()?);
        let bind = Self {
            formats: Formats(reader.list(Reader::u16)?),
            values: reader.list(Reader::value)?,
            result_formats: Formats(reader.list(Reader::u16)?),
        };
        let is_valid = bind.formats.fit(bind.values.len());
        reader.finish(bind).filter(|_| is_valid)
    }
}

/// No format code for text, one for all values, or one for each.
#[derive(Clone, Debug, Default)]
pub(crate) struct Formats(Vec<u16>);

impl Formats {
    /// Whether they are valid for this many values.
    pub(crate) fn fit(&self, count: usize) -> bool {
        (self.0.len() <= 1 || self.0.len() == count) && self.0.iter().all(|it| *it <= BINARY)
    }

    /// Appends them as they are, or else for `count` values that are followed by `texts` in the text format.
    pub(crate) fn write(&self, count: usize, texts: usize, out: &mut Vec<u8>) {
        if texts == 0 || self.0.is_empty() {
            out.extend((self.0.len() as u16).to_be_bytes());
            out.extend(self.0.iter().flat_map(|it| it.to_be_bytes()));
        } else {
            let code = |index| self.0.get(index).unwrap_or(&self.0[0]) * u16::from(index < count);
            out.extend(((count + texts) as u16).to_be_bytes());
            out.extend((0..count + texts).flat_map(|it| code(it).to_be_bytes()));
        }
    }

    pub(crate) fn is_binary(&self, index: usize) -> bool {
        self.0.get(index).or(self.0.first()) == Some(&BINARY)
    }
}

/// A column of a `RowDescription`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) name: Vec<u8>,
    /// The table's OID and the column's number.
    source: [u8; 6],
    pub(crate) type_oid: u32,
    /// The type's size and modifier.
    size: [u8; 6],
}

/// The reply to the `Describe` of a statement that returns rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Description {
    pub(crate) parameters: Vec<u32>,
    pub(crate) fields: Vec<Field>,
}

impl Description {
    pub(crate) fn parse(parameters: &[u8], row: &[u8]) -> Option<Self> {
        let field = |reader: &mut Reader<'_>| {
            let field = Field {
                name: reader.string()?.to_vec(),
                source: reader.array()?,
                type_oid: reader.u32()?,
                size: reader.array()?,
            };
            reader.u16().and(Some(field))
        };
        Some(Self {
            parameters: Reader(parameters).list(Reader::u32)?,
            fields: Reader(row).list(field)?,
        })
    }

    pub(crate) fn write_parameters(&self, out: &mut Vec<u8>) {
        let start = begin(out, b't');
        write_types(out, &self.parameters);
        end(out, start);
    }

    pub(crate) fn write_fields(&self, out: &mut Vec<u8>, formats: &Formats) {
        let start = begin(out, b'T');
        out.extend((self.fields.len() as u16).to_be_bytes());
        for (index, field) in self.fields.iter().enumerate() {
            out.extend_from_slice(&field.name);
            out.push(0);
            out.extend(field.source);
            out.extend(field.type_oid.to_be_bytes());
            out.extend(field.size);
            out.extend(u16::from(formats.is_binary(index)).to_be_bytes());
        }
        end(out, start);
    }
}

/// Appends a count and type OIDs.
pub(crate) fn write_types(out: &mut Vec<u8>, types: &[u32]) {
    out.extend((types.len() as u16).to_be_bytes());
    out.extend(types.iter().flat_map(|it| it.to_be_bytes()));
}
