//! The disk's answers to a node.

use std::fmt;

use bytes::Bytes;
use moim_storage::Page;

/// How much room the disk has. The server reports every change. Reads continue in all states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskRoom {
    /// The disk has enough room.
    #[default]
    Enough,
    /// The free space is below the reserve for compactions, so this replica rejects new values
    /// (`ReplicaError::DiskFull`). The node still stores deletions and its own records, and still
    /// coordinates writes to other replicas.
    Low,
    /// A batch did not fit. It is kept and retried, and nothing is acknowledged meanwhile. The node
    /// cannot even persist its clock bound, so other nodes coordinate its writes.
    Exhausted,
}

impl fmt::Display for DiskRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Enough => "enough",
            Self::Low => "low",
            Self::Exhausted => "exhausted",
        })
    }
}

/// A page of entries that was read from one family on disk.
#[derive(Clone, Debug, Default)]
pub struct ListedPage {
    /// Persisted keys and their values or summaries.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Whether more entries may follow.
    pub more: bool,
    /// The start of the next page, if the read has skipped keys after the last entry.
    pub skipped_to: Option<Bytes>,
    /// The bytes that the engine has read from files. Background work pays the rate limiter for them.
    pub read_bytes: u64,
}

impl ListedPage {
    /// A page that has skipped nothing and has cost nothing.
    pub fn new(entries: Vec<(Bytes, Bytes)>, more: bool) -> Self {
        Self { entries, more, skipped_to: None, read_bytes: 0 }
    }

    /// Returns the start of the next page, or `None` after the last page.
    pub fn next_key(&self) -> Option<Bytes> {
        if !self.more {
            return None;
        }
        self.skipped_to
            .clone()
            .or_else(|| Some([&self.entries.last()?.0[..], &[0]].concat().into()))
    }
}

impl From<Page> for ListedPage {
    fn from(page: Page) -> Self {
        Self { read_bytes: page.read_bytes, ..Self::new(page.entries, page.more) }
    }
}

/// Compares the fields that peers exchange.
impl PartialEq for ListedPage {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries && self.more == other.more
    }
}

impl Eq for ListedPage {}
