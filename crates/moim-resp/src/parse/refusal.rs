//! The reasons why the parser rejects input: protocol errors, and commands that are too large.

use std::fmt;

use moim_protocol::namespace::PAIR_BYTES_MAX;

/// The reason why a client's input is not a request. The connection closes after the error is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProtocolError {
    /// The count of arguments is no number or above the limit.
    MultibulkLength,
    /// The count exceeds the limit for a client that has not logged in.
    StrangerMultibulkLength,
    /// The length of an argument is no number or above the limit.
    BulkLength,
    /// The length exceeds the limit for a client that has not logged in.
    StrangerBulkLength,
    /// An argument does not begin with `$` but with this.
    NoBulk(u8),
    /// A line with a count of arguments does not end.
    CountLine,
    /// A line with the length of an argument does not end.
    LengthLine,
    /// An inline command does not end.
    InlineLine,
    /// Quotes of an inline command do not match.
    Quotes,
    /// An HTTP request, which a web page may have sent. It gets no reply, and no later input is
    /// executed.
    Http,
    /// A Memcached command's line is longer than this many bytes.
    MemcachedLine(usize),
    /// The header of a request in Memcached's binary protocol is invalid.
    MemcachedHeader,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MultibulkLength => f.write_str("Protocol error: invalid multibulk length"),
            Self::StrangerMultibulkLength => {
                f.write_str("Protocol error: unauthenticated multibulk length")
            }
            Self::BulkLength => f.write_str("Protocol error: invalid bulk length"),
            Self::StrangerBulkLength => f.write_str("Protocol error: unauthenticated bulk length"),
            Self::NoBulk(byte) => {
                write!(f, "Protocol error: expected '$', got '{}'", char::from(*byte))
            }
            Self::CountLine => f.write_str("Protocol error: too big mbulk count string"),
            Self::LengthLine => f.write_str("Protocol error: too big bulk count string"),
            Self::InlineLine => f.write_str("Protocol error: too big inline request"),
            Self::Quotes => f.write_str("Protocol error: unbalanced quotes in request"),
            Self::MemcachedLine(limit) => write!(f, "Protocol error: the line of this command may have {limit} bytes; send fewer keys at once"),
            Self::MemcachedHeader => f.write_str(
                "Protocol error: a binary request must begin with 0x80, and its body must include its extras and its key",
            ),
            Self::Http => f.write_str("Protocol error: HTTP on the Redis port"),
        }
    }
}

/// The reason why a command is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spoiled {
    /// One argument has this length.
    Argument(usize),
    /// The whole command exceeds this length.
    Command(usize),
}

impl fmt::Display for Spoiled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Argument(bytes) => write!(
                f,
                "TOOLARGE an argument takes {bytes} bytes; the limit for key and value cannot be raised above {PAIR_BYTES_MAX}"
            ),
            Self::Command(limit) => write!(
                f,
                "TOOLARGE the command takes more than {limit} bytes, which is the limit for all its arguments together; \
                split it into several commands, or raise node.memory_bytes if a shard has less than 1 GiB"
            ),
        }
    }
}
