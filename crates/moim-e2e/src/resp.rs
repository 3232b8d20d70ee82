//! The RESP2 and RESP3 client of all tests. Scenarios use it through [`crate::redis`].
//!
//! The parser keeps every type marker and rejects lengths that are not in canonical form. Two
//! replies are therefore equal exactly when their bytes are equal.

use std::fmt::{self, Write as _};
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};

/// The time after which a silent server counts as stuck. It exceeds a server's own request timeout, so that the client
/// receives the server's error.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_mins(2);
const INPUT_BUFFER_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: u64 = 64 << 20;
const DEPTH_MAX: u32 = 256;
/// A request up to this size fits into the socket's buffers even if the server does not read.
const BUFFERED_BYTES_MAX: usize = 16 << 10;
const SHOWN_BYTES_MAX: usize = 600;
const SHOWN_ITEMS_MAX: usize = 24;

/// An argument, or the contents of a reply.
pub type Bytes = Vec<u8>;

/// A reply, exactly as the server has sent it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    /// A reply of one line, with its type marker. This includes `$-1` and `*-1`.
    Line(u8, Bytes),
    /// A string with a length prefix.
    Blob(u8, Bytes),
    /// An array, set or map. A map holds keys and values alternately.
    Aggregate(u8, Vec<Self>),
    /// The connection failed before a valid reply arrived.
    Missing(String),
}

impl Reply {
    /// A simple string.
    pub fn status(text: &str) -> Self {
        Self::Line(b'+', text.into())
    }

    /// An integer.
    pub fn integer(number: impl fmt::Display) -> Self {
        Self::Line(b':', number.to_string().into())
    }

    /// A bulk string, or the nil of RESP2.
    pub fn bulk(value: Option<Bytes>) -> Self {
        value.map_or_else(|| Self::Line(b'$', "-1".into()), |value| Self::Blob(b'$', value))
    }

    /// The value of an integer.
    pub fn as_integer(&self) -> Option<i64> {
        let Self::Line(b':', digits) = self else { return None };
        str::from_utf8(digits).ok()?.parse().ok()
    }

    /// The bytes of a string with a length prefix.
    pub fn as_blob(&self) -> Option<&[u8]> {
        if let Self::Blob(_, bytes) = self { Some(bytes) } else { None }
    }

    /// The items of an aggregate.
    pub fn as_items(&self) -> Option<&[Self]> {
        if let Self::Aggregate(_, items) = self { Some(items) } else { None }
    }

    /// The text of an error.
    pub fn as_error(&self) -> Option<String> {
        let Self::Line(b'-', text) = self else { return None };
        Some(String::from_utf8_lossy(text).into_owned())
    }

    /// The name of the reply's type.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Line(b'+', _) => "status",
            Self::Line(b'-', _) => "error",
            Self::Line(b':', _) => "integer",
            Self::Line(b'$', _) => "nil",
            Self::Line(b'*', _) => "nil array",
            Self::Line(b'_', _) => "null",
            Self::Line(b'#', _) => "boolean",
            Self::Line(b',', _) => "double",
            Self::Line(..) => "big number",
            Self::Blob(b'$', _) => "string",
            Self::Blob(..) => "verbatim string",
            Self::Aggregate(b'%', _) => "map",
            Self::Aggregate(b'~', _) => "set",
            Self::Aggregate(..) => "array",
            Self::Missing(_) => "no reply",
        }
    }

    /// Parses one reply. An incomplete one is an error of the kind `UnexpectedEof`.
    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        Self::read_nested(input, 0)
    }

    fn read_nested(input: &mut impl BufRead, depth: u32) -> io::Result<Self> {
        let mut line = Vec::new();
        let bytes_read = input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
        if !line.ends_with(b"\n") && bytes_read < LINE_BYTES_MAX {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the server closed the connection",
            ));
        }
        let invalid =
            || io::Error::new(ErrorKind::InvalidData, format!("invalid reply {}", quote(&line)));
        let (&marker, text) =
            line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or_else(invalid)?;
        let length = || {
            let length = str::from_utf8(text).ok().and_then(|text| text.parse::<u32>().ok());
            let canonical = length.filter(|length| length.to_string().as_bytes() == text);
            canonical.map(u64::from).ok_or_else(invalid)
        };
        match marker {
            b'$' | b'*' if text == b"-1" => Ok(Self::Line(marker, text.into())),
            b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(' => Ok(Self::Line(marker, text.into())),
            b'$' | b'=' => {
                let (mut bytes, mut end) = (Vec::new(), [0; 2]);
                input.take(length()?).read_to_end(&mut bytes)?;
                input.read_exact(&mut end)?;
                if &end == b"\r\n" { Ok(Self::Blob(marker, bytes)) } else { Err(invalid()) }
            }
            b'*' | b'~' | b'%' | b'>' if depth < DEPTH_MAX => {
                let count = length()? * if marker == b'%' { 2 } else { 1 };
                let items = (0..count)
                    .map(|_| Self::read_nested(input, depth + 1))
                    .collect::<Result<_, _>>()?;
                Ok(Self::Aggregate(marker, items))
            }
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(marker, text) => write!(out, "{}{}", char::from(*marker), escape(text)),
            Self::Blob(marker, bytes) => {
                write!(out, "{}\"{}\"", char::from(*marker), escape(bytes))
            }
            Self::Aggregate(marker, items) => {
                write!(out, "{}[{}]", char::from(*marker), list(items, ", ", Self::to_string))
            }
            Self::Missing(cause) => write!(out, "(no reply: {cause})"),
        }
    }
}

/// Formats a command as redis-cli accepts it, unless it is long enough to be abbreviated.
pub fn show(arguments: &[Bytes]) -> String {
    list(arguments, " ", |argument| quote(argument))
}

fn list<T>(items: &[T], separator: &str, show: impl Fn(&T) -> String) -> String {
    let mut shown: Vec<_> = items.iter().take(SHOWN_ITEMS_MAX).map(show).collect();
    if items.len() > SHOWN_ITEMS_MAX {
        shown.push(format!("… ({} in all)", items.len()));
    }
    shown.join(separator)
}

fn quote(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    let escaped = escape(bytes);
    if !bytes.is_empty() && bytes.iter().all(is_plain) { escaped } else { format!("\"{escaped}\"") }
}

fn escape(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    let mut text = shown.escape_ascii().to_string().replace("\\'", "'");
    if shown.len() < bytes.len() {
        write!(text, "… ({} bytes)", bytes.len()).expect("a string accepts any write");
    }
    text
}

/// Splits a command at its spaces.
pub fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').map(Bytes::from).collect()
}

/// A connection to one server. Methods that return a bare [`Reply`] report a failure as [`Reply::Missing`].
pub struct Connection {
    address: SocketAddr,
    input: BufReader<TcpStream>,
}

impl Connection {
    /// Connects, without authenticating.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { address, input: BufReader::with_capacity(INPUT_BUFFER_BYTES, connect(address)?) })
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.input.get_mut().write_all(bytes)
    }

    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        Reply::read(&mut self.input)
    }

    pub(crate) fn is_idle(&self) -> io::Result<bool> {
        let stream = self.input.get_ref();
        stream.set_nonblocking(true)?;
        let is_silent =
            stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        stream.set_nonblocking(false)?;
        Ok(is_silent && self.input.buffer().is_empty())
    }

    /// Sends a command that prepares a test and has to succeed.
    pub fn require(&mut self, command: &str) -> Result<Reply> {
        let reply = self.call(words(command));
        let failed = matches!(reply, Reply::Line(b'-', _) | Reply::Missing(_));
        ensure!(!failed, "{} answered {command} with {reply}", self.address);
        Ok(reply)
    }

    /// Sends a command and returns its reply.
    pub fn call(&mut self, command: Vec<Bytes>) -> Reply {
        self.pipeline(&[command]).remove(0)
    }

    /// Reads a reply or a message without sending anything.
    pub fn receive(&mut self) -> Reply {
        self.read().unwrap_or_else(|error| Reply::Missing(error.to_string()))
    }

    /// Sends the commands in one write and returns one reply for each of them.
    pub fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Vec<Reply> {
        let request = commands.iter().map(|words| command(words)).collect::<Vec<_>>().concat();
        let mut replies = Vec::new();
        if let Err(error) = self.exchange(&request, commands.len(), &mut replies) {
            replies.resize(commands.len(), Reply::Missing(error.to_string()));
        }
        replies
    }

    fn exchange(
        &mut self,
        request: &[u8],
        count: usize,
        replies: &mut Vec<Reply>,
    ) -> io::Result<()> {
        if request.len() <= BUFFERED_BYTES_MAX {
            self.send(request)?;
            return self.read_replies(count, replies);
        }
        // A server may stop reading until the client has taken the earlier replies.
        let mut output = self.input.get_ref().try_clone()?;
        std::thread::scope(|scope| {
            scope.spawn(move || output.write_all(request));
            self.read_replies(count, replies)
        })
    }

    fn read_replies(&mut self, count: usize, replies: &mut Vec<Reply>) -> io::Result<()> {
        for _ in 0..count {
            // After an error the stream is out of step. Closing it also stops a blocked writer.
            let close =
                |input: &BufReader<TcpStream>| drop(input.get_ref().shutdown(Shutdown::Both));
            replies.push(self.read().inspect_err(|_| close(&self.input))?);
        }
        Ok(())
    }
}

/// Opens a TCP connection with read and write timeouts.
pub fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"))
    })?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Encodes a command.
pub fn command<W: AsRef<[u8]>>(words: &[W]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> io::Result<Reply> {
        Reply::read(&mut text.as_bytes())
    }

    #[test]
    fn nested_replies_keep_their_type_markers() {
        let reply = parse("*4\r\n$-1\r\n_\r\n%1\r\n+a\r\n,1.5\r\n$2\r\n\r\n\r\n").unwrap();
        assert_eq!(reply.to_string(), r#"*[$-1, _, %[+a, ,1.5], $"\r\n"]"#);
    }

    #[test]
    fn an_incomplete_reply_differs_from_an_invalid_one() {
        let whole = "*2\r\n$2\r\nab\r\n:1\r\n";
        for end in 0..whole.len() {
            assert_eq!(parse(&whole[..end]).unwrap_err().kind(), ErrorKind::UnexpectedEof, "{end}");
        }
        assert_eq!(parse(&"*1\r\n".repeat(100_000)).unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn malformed_replies_are_rejected() {
        for text in
            ["", "+OK\n", "$01\r\na\r\n", "$1\r\nabc\r\n", "$5\r\na", "*2\r\n:1\r\n", "?\r\n"]
        {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }
}
