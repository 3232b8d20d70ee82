//! A Memcached client that sends lines and returns the lines of the replies.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::connect;

pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn open(address: SocketAddr) -> Result<Self> {
        Ok(Self(BufReader::new(connect(address)?)))
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.0.get_mut().write_all(bytes)?)
    }

    /// Returns the next line without its end, or `None` if the server has closed the connection.
    pub(crate) fn line(&mut self) -> Result<Option<String>> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        Ok(Some(line.strip_suffix("\r\n").context("a line lacks CR LF")?.to_owned()))
    }

    /// Sends these lines, and returns the first line of the reply.
    pub(crate) fn call(&mut self, lines: &[&str]) -> Result<String> {
        self.send(format!("{}\r\n", lines.join("\r\n")).as_bytes())?;
        self.line()?.context("the server closed the connection")
    }

    /// Sends these lines at once, and returns all lines of their replies.
    pub(crate) fn pipeline(&mut self, lines: &[impl AsRef<str>]) -> Result<Vec<String>> {
        let lines: Vec<_> = lines.iter().map(AsRef::as_ref).chain(["version"]).collect();
        let (mut replies, mut line) = (Vec::new(), self.call(&lines)?);
        while !line.starts_with("VERSION ") {
            replies.push(line);
            line = self.line()?.with_context(|| format!("closed after {replies:?}"))?;
        }
        Ok(replies)
    }

    /// Fails unless the replies to these lines are exactly the expected ones.
    pub(crate) fn expect(&mut self, lines: &[&str], expected: &[&str]) -> Result<()> {
        let replies = self.pipeline(lines)?;
        ensure!(replies == expected, "{lines:?} got {replies:?}, not {expected:?}");
        Ok(())
    }
}
