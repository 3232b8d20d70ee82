//! The Redis client of scenarios. It simplifies the exact replies of [`crate::resp`]: all kinds of nil are equal, and
//! the maps, sets and pushes of RESP3 are arrays.

use std::net::SocketAddr;
use std::{fmt, io};

use anyhow::Context as _;

use crate::resp;
pub use crate::resp::{command, connect};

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

    /// The first word of an error, such as `UNAVAILABLE`. It skips the prefix of an error about a missing majority.
    pub fn error_code(&self) -> Option<&str> {
        let mut words = self.error()?.split(' ');
        match (words.next()?, words.next()) {
            ("LOADING" | "CLUSTERDOWN", Some(code @ ("UNAVAILABLE" | "NOQUORUM"))) | (code, _) => {
                Some(code)
            }
        }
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

impl TryFrom<resp::Reply> for Reply {
    type Error = io::Error;

    fn try_from(exact: resp::Reply) -> io::Result<Self> {
        use resp::Reply::{Aggregate, Blob, Line};
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(match exact {
            Line(b'+', line) => Self::Status(text(&line)),
            Line(b'-', line) => Self::Error(text(&line)),
            Line(b'$' | b'*' | b'_', _) => Self::Nil,
            Blob(b'$', bytes) => Self::Bulk(bytes),
            Aggregate(_, items) => {
                Self::Array(items.into_iter().map(Self::try_from).collect::<io::Result<_>>()?)
            }
            other => Self::Integer(other.as_integer().ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, format!("unexpected reply {other}"))
            })?),
        })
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
pub struct Connection(resp::Connection);

impl Connection {
    /// Connects, without authenticating.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        resp::Connection::open(address).map(Self)
    }

    /// Sends a command, and fails if the reply is an error.
    ///
    /// A server on a starved machine may shed a command without executing it, so `OVERLOADED` is
    /// retried, as docs/operations/monitoring.md#overload tells clients to do.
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
        self.0.send(bytes)
    }

    /// Reads the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        self.0.read()?.try_into()
    }

    /// Whether the server has neither closed the connection nor sent an unread reply. Does not wait.
    pub fn is_idle(&self) -> io::Result<bool> {
        self.0.is_idle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::io::Write as _;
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
        for sent in [
            &b"HTTP/1.1 200 OK\r\n"[..],
            b"$2\r\nabc\r\n",
            b"$99999999999\r\n",
            b"+half",
            b":x\r\n",
        ] {
            assert!(receive(sent).is_err(), "{}", sent.escape_ascii());
        }
    }

    #[test]
    fn commands_are_arrays_of_values() {
        assert_eq!(command(&["GET", ""]), b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n");
    }
}
