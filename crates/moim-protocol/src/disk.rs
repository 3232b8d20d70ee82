//! The disk's answers to a node.

use std::fmt;

use bytes::Bytes;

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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedPage {
    /// Persisted keys and their values.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Whether more entries may follow.
    pub more: bool,
}
