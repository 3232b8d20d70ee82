//! A small blocking Redis client (RESP2). It reads the maps, sets and pushes of RESP3 as arrays.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Context as _;

/// Longer than a server's own request timeout, so that the client receives the server's error.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(90);
const REPLY_BYTES_MAX: usize = 64 << 20;
const DEPTH_MAX: u32 = 8;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string, such as `OK`.
    Status(String),
    /// An error, starting with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// A missing value.
    Nil,
    /// An array of replies.
    Array(Vec<Self>),
}

impl Reply {
    /// Whether this is `+OK`.
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Status(text) if text == "OK")
    }

    /// The first word of an error, such as `UNAVAILABLE`.
    pub fn error_code(&self) -> Option<&str> {
        self.error()?.split(' ').next()
    }

    /// A bulk string as text.
    pub fn text(&self) -> Option<String> {
        Some(String::from_utf8_lossy(self.bytes()?).into_owned())
    }

    /// The bytes of a bulk string.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Bulk(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The text of an error.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Error(text) => Some(text),
            _ => None,
        }
    }
}

impl From<&str> for Reply {
    fn from(value: &str) -> Self {
        Self::Bulk(value.as_bytes().to_vec())
    }
}

/// Formats the reply as `redis-cli` does.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => f.write_str(text),
            Self::Error(text) => write!(f, "(error) {text}"),
            Self::Integer(number) => write!(f, "(integer) {number}"),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Nil => f.write_str("(nil)"),
            Self::Array(items) => {
                f.write_str("[")?;
                for (at, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", if at == 0 { "" } else { ", " })?;
                }
                f.write_str("]")
            }
        }
    }
}

/// A connection to one server.
pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    /// Connects, without authenticating.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { stream: BufReader::with_capacity(64 << 10, connect(address)?) })
    }

    /// Sends a command, and fails if the reply is an error.
    ///
    /// A server on a starved machine may shed a command without executing it, so `OVERLOADED` is
    /// retried, as docs/overload.md tells clients to do.
    pub fn expect(&mut self, words: &[&str]) -> anyhow::Result<Reply> {
        let shown = || words.join(" ").chars().take(100).collect::<String>();
        let mut reply = Reply::Nil;
        crate::wait_until(&format!("the server accepts {}", shown()), || {
            reply = self.call(words).with_context(shown)?;
            Ok(reply.error_code() != Some("OVERLOADED"))
        })?;
        anyhow::ensure!(reply.error().is_none(), "{}: {reply}", shown());
        Ok(reply)
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> io::Result<Reply> {
        self.send(&command(words))?;
        self.receive()
    }

    /// Sends raw bytes.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Reads the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        self.reply(0)
    }

    fn reply(&mut self, depth: u32) -> io::Result<Reply> {
        if depth > DEPTH_MAX {
            return Err(malformed("arrays are nested too deeply"));
        }
        let line = self.line()?;
        let (kind, rest) = line.split_at_checked(1).ok_or_else(|| malformed("an empty line"))?;
        Ok(match kind {
            "+" => Reply::Status(rest.to_owned()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Integer(rest.parse().map_err(|_not| malformed(&line))?),
            "$" => self.bulk(length(rest)?)?,
            "_" => Reply::Nil,
            "*" | "~" | ">" | "%" => {
                match length(rest)?.map(|it| if kind == "%" { 2 * it } else { it }) {
                    None => Reply::Nil,
                    Some(items) => Reply::Array(
                        (0..items).map(|_| self.reply(depth + 1)).collect::<Result<_, _>>()?,
                    ),
                }
            }
            _ => return Err(malformed(&line)),
        })
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.stream.by_ref().take(REPLY_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
        let Some(line) = line.strip_suffix(b"\r\n") else {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the server closed the connection",
            ));
        };
        Ok(String::from_utf8_lossy(line).into_owned())
    }

    fn bulk(&mut self, length: Option<usize>) -> io::Result<Reply> {
        let Some(length) = length else { return Ok(Reply::Nil) };
        let mut bytes = vec![0; length + 2];
        self.stream.read_exact(&mut bytes)?;
        if bytes.split_off(length) != b"\r\n" {
            return Err(malformed("a bulk string is longer than its declared length"));
        }
        Ok(Reply::Bulk(bytes))
    }
}

/// Opens a TCP connection with read and write timeouts.
pub fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT)?;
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

/// Parses a length. -1 means nil.
fn length(text: &str) -> io::Result<Option<usize>> {
    match text.parse::<i64>() {
        Ok(-1) => Ok(None),
        Ok(length) => match usize::try_from(length) {
            Ok(length) if length <= REPLY_BYTES_MAX => Ok(Some(length)),
            _ => Err(malformed(&format!("a length of {length}"))),
        },
        Err(_) => Err(malformed(&format!("'{text}' is not a length"))),
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("not the Redis protocol: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::net::{Ipv4Addr, TcpListener};
    use std::thread;

    /// Parses the bytes that a server sends before it closes the connection.
    fn receive(sent: &'static [u8]) -> io::Result<Reply> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let node = thread::spawn(move || listener.accept().unwrap().0.write_all(sent).unwrap());
        let reply = Connection::open(address)?.receive();
        node.join().unwrap();
        reply
    }

    #[test]
    fn replies_are_parsed() {
        let array = Reply::Array(vec![Reply::Integer(-7), Reply::Nil, Reply::from("a\r\n")]);
        assert_eq!(receive(b"*3\r\n:-7\r\n$-1\r\n$3\r\na\r\n\r\n").unwrap(), array);
        assert_eq!(array.to_string(), r#"[(integer) -7, (nil), "a\r\n"]"#);
        assert_eq!(receive(b"-ERR no\r\n").unwrap().error(), Some("ERR no"));
        assert_eq!(receive(b"*-1\r\n").unwrap(), Reply::Nil);
    }

    #[test]
    fn malformed_replies_are_errors() {
        for sent in [&b"HTTP/1.1 200 OK\r\n"[..], b"$2\r\nabc\r\n", b"$99999999999\r\n", b"+half"] {
            assert!(receive(sent).is_err(), "{}", sent.escape_ascii());
        }
    }

    #[test]
    fn commands_are_arrays_of_values() {
        assert_eq!(command(&["GET", ""]), b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n");
    }
}
