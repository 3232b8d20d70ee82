//! One connection to a server that speaks the Redis protocol. It sends encoded commands and reads their replies.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use moim_runtime::net::Stream;
use tokio::io::AsyncReadExt as _;
use tokio::time::Sleep;

use super::reply::{self, Reply};

/// A connection counts as broken after a silence of one to two times this duration.
const REPLY_PATIENCE: Duration = Duration::from_secs(30);

/// A connection to a server, with its input buffer.
pub(super) struct Server {
    pub(super) stream: Stream,
    unread: Vec<u8>,
    /// The bytes of the buffer that are already parsed.
    taken: usize,
    /// A periodic timer that detects silence. A timer for each reply would cost as much as reading the reply.
    patience: Pin<Box<Sleep>>,
    /// Whether data has arrived since the timer last fired.
    is_heard: bool,
}

impl Server {
    pub(super) fn new(stream: Stream) -> Self {
        let patience = Box::pin(tokio::time::sleep(REPLY_PATIENCE));
        Self { stream, unread: Vec::new(), taken: 0, patience, is_heard: true }
    }

    /// Returns the next reply. Later bytes stay in the buffer.
    pub(super) async fn reply(&mut self) -> io::Result<Reply> {
        loop {
            let taken = reply::take(&self.unread[self.taken..]).map_err(|_no_reply| {
                io::Error::other("the server does not speak the Redis protocol")
            })?;
            if let Some((reply, length)) = taken {
                self.taken += length;
                return Ok(reply);
            }
            self.unread.drain(..std::mem::take(&mut self.taken));
            self.read().await?;
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        loop {
            tokio::select! {
                biased;
                read = self.stream.read_buf(&mut self.unread) => {
                    self.is_heard = true;
                    return if read? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) };
                }
                () = &mut self.patience => {
                    if !std::mem::take(&mut self.is_heard) {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    self.patience.set(tokio::time::sleep(REPLY_PATIENCE));
                }
            }
        }
    }
}

/// Encodes a command.
pub(super) fn put_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    put_head(out, words.len());
    for word in words {
        put_word(out, word);
    }
}

pub(super) fn put_head(out: &mut Vec<u8>, words: usize) {
    put_length(out, b'*', words);
}

pub(super) fn put_word(out: &mut Vec<u8>, word: &[u8]) {
    put_length(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

pub(super) fn put_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    let mut digits = [0; 20];
    let begin = put_digits(&mut digits, length as u64);
    out.push(kind);
    out.extend_from_slice(&digits[begin..]);
    out.extend_from_slice(b"\r\n");
}

/// Writes a number at the end of `room`, and returns the index of its first digit.
pub(super) fn put_digits(room: &mut [u8], mut number: u64) -> usize {
    let mut at = room.len();
    while at > 0 && (number > 0 || at == room.len()) {
        at -= 1;
        room[at] = b'0' + u8::try_from(number % 10).expect("a digit");
        number /= 10;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_say_how_long_each_word_is() {
        let mut out = Vec::new();
        put_command(&mut out, &[b"GET", b"", &[b'k'; 120]]);
        let expected = format!("*3\r\n$3\r\nGET\r\n$0\r\n\r\n$120\r\n{}\r\n", "k".repeat(120));
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
