//! A raw RESP2/RESP3 client. It sends any bytes, and rejects replies whose framing is not exact.

use std::net::SocketAddr;
use std::{fmt, io};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::wait::in_time;

/// The setting that enables the listener at [`Processes::resp`](super::processes::Processes::resp).
pub(crate) const ENABLE: &str = "resp.port=9379";

/// The number of bytes of a string that a failure shows.
const SHOWN_BYTES: usize = 200;

/// One reply. The nulls of RESP2 and RESP3 are the same value, and a verbatim string is a bulk string.
#[derive(Clone, PartialEq)]
pub(crate) enum Reply {
    Simple(String),
    /// The text after the `-`.
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Integer(number) => write!(f, ":{number}"),
            Self::Bulk(bytes) => write!(f, "${} \"{}\"", bytes.len(), shown(bytes)),
            Self::Null => f.write_str("null"),
            Self::Array(elements) => write!(f, "{elements:?}"),
            Self::Map(pairs) => write!(f, "%{pairs:?}"),
        }
    }
}

impl Reply {
    pub(crate) fn simple(text: &str) -> Self {
        Self::Simple(text.to_owned())
    }

    pub(crate) fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    /// The text of a bulk string. Panics for any other type.
    #[track_caller]
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("expected a bulk string: {other:?}"),
        }
    }

    /// The elements of an array. Panics for any other type.
    #[track_caller]
    pub(crate) fn elements(&self) -> &[Self] {
        match self {
            Self::Array(elements) => elements,
            other => panic!("expected an array: {other:?}"),
        }
    }

    /// Whether it is an error that starts with `prefix`, such as `TRYAGAIN` or `ERR bad-key:`.
    pub(crate) fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(prefix))
    }

    /// Asserts that it is an error that starts with `prefix` and contains `part`.
    #[track_caller]
    pub(crate) fn assert_error(&self, prefix: &str, part: &str) {
        let has_part = matches!(self, Self::Error(text) if text.contains(part));
        assert!(
            self.is_error(prefix) && has_part,
            "expected -{prefix} with {part:?}: {self:?}"
        );
    }
}

/// Encodes a command as an array of bulk strings.
pub(crate) fn encode(arguments: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Encodes commands whose arguments are separated by single spaces.
pub(crate) fn encode_all(commands: &[impl AsRef<str>]) -> Vec<u8> {
    let commands = commands.iter().map(AsRef::as_ref);
    commands
        .flat_map(|command| encode(&command.split(' ').collect::<Vec<_>>()))
        .collect()
}

/// A connection. Methods that return `io::Result` have no timeout; the others panic on an I/O error or a timeout.
pub(crate) struct Client<S = TcpStream> {
    stream: BufReader<S>,
}

impl Client {
    pub(crate) async fn open(server: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        Ok(Self::over(stream))
    }

    pub(crate) async fn connect(server: SocketAddr) -> Self {
        complete(&format!("connect to {server}"), Self::open(server)).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Client<S> {
    pub(crate) fn over(stream: S) -> Self {
        Self {
            stream: BufReader::new(stream),
        }
    }

    /// Sends the bytes unchanged.
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Reads the next reply. A closed connection is `UnexpectedEof`. Not cancellation safe.
    pub(crate) async fn read(&mut self) -> io::Result<Reply> {
        let line = self.line().await?;
        let (kind, rest) = line.split_at_checked(1).ok_or_else(|| invalid(&line))?;
        let length = || rest.parse::<usize>().map_err(|_| invalid(&line));
        Ok(match (kind, rest) {
            ("_", "") | ("$" | "*", "-1") => Reply::Null,
            ("+", _) => Reply::simple(rest),
            ("-", _) => Reply::Error(rest.to_owned()),
            (":", _) => Reply::Integer(rest.parse().map_err(|_| invalid(&line))?),
            ("$", _) => Reply::Bulk(self.payload(length()?).await?),
            ("=", _) => {
                let payload = self.payload(length()?).await?;
                let text = payload.strip_prefix(b"txt:");
                Reply::bulk(text.ok_or_else(|| invalid(&line))?)
            }
            ("*", _) => Reply::Array(self.read_many(length()?).await?),
            ("%", _) => {
                let flat = self.read_many(2 * length()?).await?;
                let pairs = flat.chunks(2).map(|it| (it[0].clone(), it[1].clone()));
                Reply::Map(pairs.collect())
            }
            _ => return Err(invalid(&line)),
        })
    }

    async fn read_many(&mut self, count: usize) -> io::Result<Vec<Reply>> {
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(Box::pin(self.read()).await?);
        }
        Ok(replies)
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).await?;
        if line.last() != Some(&b'\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let text = line.strip_suffix(b"\r\n");
        let text = text.filter(|text| !text.contains(&b'\r'));
        let text = text.and_then(|text| str::from_utf8(text).ok());
        Ok(text.ok_or_else(|| invalid(&shown(&line)))?.to_owned())
    }

    async fn payload(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut payload = vec![0; length + 2];
        self.stream.read_exact(&mut payload).await?;
        if payload.split_off(length) != b"\r\n" {
            return Err(invalid("a bulk string without CRLF"));
        }
        Ok(payload)
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        complete(&format!("send {}", shown(bytes)), self.write(bytes)).await;
    }

    pub(crate) async fn reply(&mut self) -> Reply {
        complete("read a reply", self.read()).await
    }

    /// Runs one command whose arguments are separated by single spaces.
    pub(crate) async fn call(&mut self, command: &str) -> Reply {
        self.pipeline(&[command]).await.remove(0)
    }

    /// Writes all commands at once, and then reads their replies.
    pub(crate) async fn pipeline(&mut self, commands: &[impl AsRef<str>]) -> Vec<Reply> {
        let bytes = encode_all(commands);
        self.send(&bytes).await;
        let action = format!("read the replies to {}", shown(&bytes));
        complete(&action, self.read_many(commands.len())).await
    }

    /// Closes the sending direction.
    pub(crate) async fn half_close(&mut self) {
        complete("half-close", self.stream.shutdown()).await;
    }

    /// Waits until the server closes or resets the connection, and returns the bytes that were not yet read.
    pub(crate) async fn until_closed(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        let read = self.stream.read_to_end(&mut rest);
        let _closed_or_reset = in_time("the server closes the connection", read).await;
        rest
    }

    /// Asserts that the server closes the connection without sending anything more.
    pub(crate) async fn assert_closed(&mut self) {
        assert_eq!(shown(&self.until_closed().await), "");
    }
}

async fn complete<T>(action: &str, operation: impl Future<Output = io::Result<T>>) -> T {
    let result = in_time(action, operation).await;
    result.unwrap_or_else(|error| panic!("cannot {action}: {error}"))
}

/// The first bytes, escaped for a failure message.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let first = &bytes[..bytes.len().min(SHOWN_BYTES)];
    first.escape_ascii().to_string()
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid RESP: {what}"))
}
