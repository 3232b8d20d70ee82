//! A blocking connection to a Redis server. It reads RESP2, and the maps and pushes of RESP3 as arrays.
//!
//! Temporary failures, such as a closed connection or a server that is loading, have the kind `Unavailable`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_api::record::Bytes;
use moim_api::resp::{Header, not_redis, put_command, read_line, read_string};
use moim_tls::rustls::{ClientConnection, StreamOwned};

use super::{Access, Role};
use crate::text::visible;
use crate::value::VALUE_BYTES_MAX;
use crate::{Error, Interrupt, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that sends nothing for this long counts as failed. A master pings its replicas every ten seconds.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(90);

/// How often a waiting read checks whether it should stop.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const BUFFER_BYTES: usize = 64 << 10;
const DEPTH_MAX: u8 = 16;

/// The codes of errors after which the same command may succeed.
const TEMPORARY: [&str; 6] =
    ["LOADING", "BUSY", "CLUSTERDOWN", "TRYAGAIN", "MASTERDOWN", "NOMASTERLINK"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(Bytes),
    /// A string above [`VALUE_BYTES_MAX`], which was skipped.
    TooLong,
    Error(String),
    Integer(i64),
    Null,
    Array(Vec<Self>),
}

impl Reply {
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes) = self { bytes } else { &[] }
    }

    pub(crate) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(super) fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(integer) => Some(*integer),
            other => str::from_utf8(other.bytes()).ok()?.parse().ok(),
        }
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A stream whose reads wait until the server is silent for too long, or until `stop` is raised.
struct Waiting {
    stream: Box<dyn Stream>,
    stop: Interrupt,
    /// Whether a read returns `WouldBlock` after one [`POLL_INTERVAL`].
    is_polling: bool,
    last_heard: Instant,
    bytes_read: u64,
}

impl Read for Waiting {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.is_polling {
            self.last_heard = Instant::now();
        }
        loop {
            if self.stop.is_raised() {
                return Err(io::Error::other("interrupted"));
            }
            match self.stream.read(buffer) {
                Ok(0) => return Err(io::Error::other("the server closed the connection")),
                Ok(read) => {
                    self.last_heard = Instant::now();
                    self.bytes_read += read as u64;
                    return Ok(read);
                }
                Err(error)
                    if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    return Err(error);
                }
                Err(_) if self.last_heard.elapsed() > SILENCE_MAX => {
                    return Err(io::Error::other("the server does not answer"));
                }
                Err(_) if self.is_polling => return Err(ErrorKind::WouldBlock.into()),
                Err(_) => {}
            }
        }
    }
}

pub(crate) struct Connection {
    pub(crate) address: String,
    role: Role,
    reader: BufReader<Waiting>,
    /// Commands that have not been sent yet.
    queued: Vec<u8>,
    database: u32,
}

/// Names the server, as in "the source cache:6379".
impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {}", self.role.name, self.address)
    }
}

impl Connection {
    /// Connects and logs in. Raising `stop` makes a waiting read fail.
    pub(crate) fn open(access: &Access, address: &str, stop: &Interrupt) -> Result<Self> {
        let stream = dial(access, address)?;
        let (stop, last_heard) = (stop.clone(), Instant::now());
        let waiting = Waiting { stream, stop, is_polling: false, last_heard, bytes_read: 0 };
        let reader = BufReader::with_capacity(BUFFER_BYTES, waiting);
        let role = access.role;
        let mut connection =
            Self { address: address.to_owned(), role, reader, queued: Vec::new(), database: 0 };
        let (user, password) = (access.url.user.as_deref(), access.password.as_deref());
        if user.is_some() || password.is_some() {
            let words = ["AUTH"].into_iter().chain(user).chain([password.unwrap_or_default()]);
            let words: Vec<&[u8]> = words.map(str::as_bytes).collect();
            // An error such as "unknown command" would repeat the password.
            if let Reply::Error(error) = connection.call(&words)? {
                let code = error.split(' ').next().unwrap_or_default();
                return Err(Error::failed(format!(
                    "{connection} rejected the user or the password ({code}); check the user in {}, and {}",
                    role.user_flag,
                    role.password_flags()
                )));
            }
        }
        Ok(connection)
    }

    /// Adds a command to those that [`Self::flush`] sends.
    pub(crate) fn queue(&mut self, words: &[&[u8]]) {
        put_command(&mut self.queued, words);
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        let stream = &mut self.reader.get_mut().stream;
        let sent = stream.write_all(&self.queued).and_then(|()| stream.flush());
        self.queued.clear();
        sent.map_err(|error| self.broken(&error))
    }

    /// Sends a command, and returns its reply. That can be an error which a retry would not fix.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Reply> {
        self.queue(words);
        self.flush()?;
        self.receive()
    }

    /// Like [`Self::call`], but fails on every error.
    pub(crate) fn expect(&mut self, words: &[&[u8]]) -> Result<Reply> {
        match self.call(words)? {
            Reply::Error(error) => Err(self.rejected(words[0], &error)),
            reply => Ok(reply),
        }
    }

    pub(crate) fn select(&mut self, database: u32) -> Result<()> {
        if self.database != database {
            self.expect(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    /// The fields of a section of `INFO`.
    pub(crate) fn info(&mut self, section: &str) -> Result<BTreeMap<String, String>> {
        let reply = self.expect(&[b"INFO", section.as_bytes()])?;
        let text = String::from_utf8_lossy(reply.bytes());
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The code of each function library, or the error with which the server refuses to list them.
    pub(crate) fn libraries(&mut self) -> Result<Result<BTreeSet<Bytes>, String>> {
        Ok(match self.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])? {
            Reply::Error(error) if !error.starts_with("ERR unknown command") => Err(error),
            reply => {
                let fields = reply.items().iter().flat_map(|it| it.items().as_chunks().0);
                let found = fields.filter(|[name, _]| name.bytes() == b"library_code");
                Ok(found.map(|[_, code]| Bytes::copy_from_slice(code.bytes())).collect())
            }
        })
    }

    /// Reads the next reply.
    pub(crate) fn receive(&mut self) -> Result<Reply> {
        let reply = self.read_with(|input| read_reply(input, 0))?;
        self.unless_temporary(reply)
    }

    /// Fails if the reply is an error that a retry may fix.
    pub(super) fn unless_temporary(&self, reply: Reply) -> Result<Reply> {
        match reply {
            Reply::Error(error)
                if TEMPORARY.contains(&error.split(' ').next().unwrap_or_default()) =>
            {
                Err(Error::unavailable(format!("{self} answered {error}")))
            }
            reply => Ok(reply),
        }
    }

    /// Waits for a moment, and returns whether there is something to read.
    pub(crate) fn poll(&mut self) -> Result<bool> {
        self.reader.get_mut().is_polling = true;
        let filled = self.reader.fill_buf().map(drop);
        self.reader.get_mut().is_polling = false;
        match filled {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            other => other.map(|()| true).map_err(|error| self.broken(&error)),
        }
    }

    /// Reads bytes that are not a reply.
    pub(super) fn read_with<T>(
        &mut self,
        read: impl FnOnce(&mut dyn BufRead) -> io::Result<T>,
    ) -> Result<T> {
        read(&mut self.reader).map_err(|error| self.broken(&error))
    }

    /// The number of bytes that have been consumed.
    pub(super) fn consumed(&self) -> u64 {
        self.reader.get_ref().bytes_read - self.reader.buffer().len() as u64
    }

    /// Describes an error that the server returned for a command.
    pub(crate) fn rejected(&self, command: &[u8], error: &str) -> Error {
        let failure = format!("{self} rejected {}: {error}", visible(command));
        match error.split(' ').next() {
            Some("NOAUTH") => Error::failed(failure)
                .with_remedy(format!("give its password with {}", self.role.password_flags())),
            _ => Error::failed(failure),
        }
    }

    pub(crate) fn unexpected(&self, command: &str) -> Error {
        Error::failed(format!("{self} sent an unexpected reply to {command}"))
    }

    fn broken(&self, error: &io::Error) -> Error {
        self.reader
            .get_ref()
            .stop
            .check()
            .err()
            .unwrap_or_else(|| failure(self.role, &self.address, error))
    }
}

fn failure(role: Role, address: &str, error: &io::Error) -> Error {
    let Role { name, flags, .. } = role;
    if let Some(error) = moim_tls::tls_error(error) {
        let why = visible(moim_tls::explain(error).as_bytes());
        let remedy = if role == Role::MOIM {
            "see --tls-ca, and give --redis-addr a name that the certificate has".to_owned()
        } else {
            format!("see {flags}tls-ca, {flags}tls-name, {flags}tls-pin and {flags}tls-cert")
        };
        return Error::failed(format!("TLS with the {name} {address} failed: {why}; {remedy}"));
    }
    let message = format!("the connection to the {name} {address} failed: {error}");
    if error.kind() == ErrorKind::InvalidData {
        Error::failed(message)
    } else {
        Error::unavailable(message)
    }
}

fn dial(access: &Access, address: &str) -> Result<Box<dyn Stream>> {
    let failed = |error: io::Error| failure(access.role, address, &error);
    let mut attempt = Err(io::Error::other("the host has no address"));
    for candidate in address.to_socket_addrs().map_err(failed)? {
        attempt = attempt.or_else(|_| TcpStream::connect_timeout(&candidate, CONNECT_TIMEOUT));
    }
    let mut socket = attempt.map_err(failed)?;
    socket.set_nodelay(true).map_err(failed)?;
    socket.set_write_timeout(Some(SILENCE_MAX)).map_err(failed)?;
    let Some(config) = &access.tls else {
        socket.set_read_timeout(Some(POLL_INTERVAL)).map_err(failed)?;
        return Ok(Box::new(socket));
    };
    let name = moim_tls::server_name(address).map_err(Error::failed)?;
    let mut tls = ClientConnection::new(Arc::clone(config), name)
        .map_err(|error| failed(io::Error::other(error)))?;
    socket.set_read_timeout(Some(CONNECT_TIMEOUT)).map_err(failed)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut socket).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => {
                failed(io::Error::other("the server does not answer TLS; try redis://"))
            }
            _ => failed(error),
        })?;
    }
    socket.set_read_timeout(Some(POLL_INTERVAL)).map_err(failed)?;
    Ok(Box::new(StreamOwned::new(tls, socket)))
}

/// Memory grows with the bytes that arrive, not with the lengths that the server declares.
fn read_reply(input: &mut dyn BufRead, depth: u8) -> io::Result<Reply> {
    read_reply_after(&read_line(input)?, input, depth)
}

/// Reads the rest of the reply that begins with this line.
pub(super) fn read_reply_after(
    line: &[u8],
    input: &mut dyn BufRead,
    depth: u8,
) -> io::Result<Reply> {
    let count = |digits: &[u8]| str::from_utf8(digits).ok()?.parse::<usize>().ok();
    let header = match line {
        [b'>', digits @ ..] => count(digits).map(Header::Array),
        [b'%', digits @ ..] => count(digits).map(|pairs| Header::Array(pairs.saturating_mul(2))),
        _ => Header::parse(line),
    };
    Ok(match header.ok_or_else(not_redis)? {
        Header::Text(text) => Reply::Text(Bytes::copy_from_slice(text)),
        Header::Error(text) => Reply::Error(visible(text)),
        Header::Integer(integer) => Reply::Integer(integer),
        Header::Null => Reply::Null,
        Header::Bulk(length) if length > VALUE_BYTES_MAX => {
            io::copy(&mut input.take(length as u64 + 2), &mut io::sink())?;
            Reply::TooLong
        }
        Header::Bulk(length) => Reply::Text(read_string(input, length)?.into()),
        Header::Array(count) if depth < DEPTH_MAX => Reply::Array(
            (0..count).map(|_| read_reply(input, depth + 1)).collect::<io::Result<_>>()?,
        ),
        Header::Array(_) => return Err(not_redis()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed() {
        let reply = read_reply(&mut &b"\n\n*4\r\n:-7\r\n$-1\r\n$3\r\na\r\n\r\n-ERR no\r\n"[..], 0);
        let (text, error) = (Reply::Text("a\r\n".into()), Reply::Error("ERR no".to_owned()));
        assert_eq!(
            reply.unwrap(),
            Reply::Array(vec![Reply::Integer(-7), Reply::Null, text, error])
        );
    }

    #[test]
    fn maps_and_pushes_are_arrays() {
        let reply = read_reply(&mut &b">2\r\n_\r\n%1\r\n:1\r\n:2\r\n"[..], 0).unwrap();
        let map = Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]);
        assert_eq!(reply, Reply::Array(vec![Reply::Null, map]));
    }

    #[test]
    fn other_protocols_are_rejected() {
        let nested = "*1\r\n".repeat(100_000);
        for bytes in ["HTTP/1.1 400\r\n", "$2\r\nabc\r\n", "*99999999999\r\n", "+half", &nested] {
            assert!(read_reply(&mut bytes.as_bytes(), 0).is_err());
        }
    }
}
