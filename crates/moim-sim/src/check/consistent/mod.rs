//! Checks the replies of a consistent namespace.
//!
//! Clients share a few keys for a *round* of requests, and then move on to new keys. A round has two registers, a lock, a
//! counter and a queue, all in one group. Its requests must be linearizable as a whole, and not only key by key.
//!
//! | file | contents |
//! |---|---|
//! | `model` | the replies that a single copy of the keys would give |
//! | `search` | finding an order of the requests that explains their replies |
//! | `precedence` | the parts of that order which the replies reveal |
//! | `feed` | checking that a watcher misses and repeats nothing |

mod feed;
mod model;
mod precedence;
mod search;

use std::fmt;

pub use feed::{Poll, Written, check_feed};
pub use search::is_linearizable;

/// The most requests in one round.
pub const ROUND_REQUESTS_MAX: usize = 128;

/// The position of the lock among the strings of a round. The two registers come first.
pub const LOCK: usize = 2;

/// A request on the keys of one round. Every value that a request writes is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Reads a register or the lock.
    Read(usize),
    /// Reads all keys in one transaction.
    ReadAll,
    /// Reads a register, as `WATCH` does.
    Watch(usize),
    /// Sets a register.
    Put(usize, u64),
    /// Deletes a register.
    Delete(usize),
    /// Sets a register if it is missing, and returns its previous value.
    PutIfMissing(usize, u64),
    /// Sets a register if it still has the version of an earlier value.
    Replace {
        /// The register.
        key: usize,
        /// The earlier value.
        expected: u64,
        /// The new value.
        value: u64,
    },
    /// Sets both registers.
    PutBoth(u64),
    /// Sets one register, and returns the other.
    Exchange(usize, u64),
    /// Sets the other register, unless the watched one has been written.
    Exec {
        /// The position of the [`Self::Watch`] in the round.
        watch: usize,
        /// The watched register.
        key: usize,
        /// The new value.
        value: u64,
    },
    /// Adds this power of two to the counter, and returns the sum.
    Increment(u32),
    /// Takes the lock for this holder.
    Lock(u64),
    /// Releases the lock if it has this holder.
    Unlock(u64),
    /// Appends to the queue.
    Push(u64),
    /// Removes the first item of the queue.
    Pop,
}

impl Call {
    /// Whether the request never writes.
    pub fn is_read(self) -> bool {
        matches!(self, Self::Read(_) | Self::ReadAll | Self::Watch(_))
    }
}

/// The values of all keys of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Values {
    /// The registers and the holder of the lock.
    pub strings: [Option<u64>; 3],
    /// The counter.
    pub counter: u64,
    /// The queue.
    pub queue: Vec<u64>,
}

/// The reply to a request that has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A value, or none.
    Value(Option<u64>),
    /// All values.
    All(Values),
    /// The counter.
    Sum(u64),
    /// The request has written. Some replies include the write's fencing number.
    Done(Option<u64>),
    /// The request's condition did not hold.
    NotDone,
}

/// The end of a request, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The request may take effect at any time, or never.
    /// `docs/guarantees.md` says: "A request that failed or got no reply can still take effect, even
    /// after a newer write."
    Unknown,
    /// The node said that the request was not done.
    Refused,
    /// The reply arrived at this time, in microseconds.
    Replied(u64, Reply),
}

/// A request and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The request.
    pub call: Call,
    /// When the client sent it, in microseconds.
    pub start_us: u64,
    /// For a read with a token, the position in the round of the request that returned the token.
    pub fresh_as: Option<usize>,
    /// The result.
    pub end: End,
}

impl Request {
    /// The reply, if there is one.
    pub fn reply(&self) -> Option<&Reply> {
        if let End::Replied(_, reply) = &self.end { Some(reply) } else { None }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} us: {:?}", self.start_us, self.call)?;
        if let Some(position) = self.fresh_as {
            write!(f, " with the token of #{position}")?;
        }
        write!(f, " -> {:?}", self.end)
    }
}
