//! The messages with which wide steps read many cached copies of a replica at once (`quorums/joint_reads`).

use bytes::Bytes;
use moim_core::clock::Hlc;

/// A message about the joint read with some id. It needs feature level 7.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopiesMessage {
    /// Asks for the copies of these persisted keys, each with whether its object is wanted. It quotes the last report of the replica.
    Ask(Report, Vec<(Bytes, bool)>),
    /// The replica's new report, and the copy of each key. A copy is omitted if a read of it would have to wait.
    Answer(Report, Vec<Option<FreeCopy>>),
}

/// A point in the history of a replica. A later copy is *old* if it has been the same and free ever since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Changes with the run and the cluster record, and whenever a lock, a latch or a vote ends.
    pub era: u64,
    /// The number of keys that the replica has loaded. A loaded copy no longer has the number of its batch.
    pub loads: u64,
    /// The first batch that may have a later write.
    pub batch: u64,
}

/// A copy that the replica would return to a plain read at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreeCopy {
    /// The encoded object, or only its digest.
    pub content: Content,
    /// The time up to which the copy includes every write of the key, or zero.
    pub complete: Hlc,
    /// Whether the copy is old by the quoted report.
    pub is_old: bool,
}

/// The part of a copy that was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The replica has no object for the key.
    Missing,
    /// The digest of the object.
    Digest(u128),
    /// The encoded object.
    Object(Bytes),
}

impl CopiesMessage {
    /// The approximate memory of the message.
    pub fn bytes(&self) -> usize {
        let object_bytes = |copy: &FreeCopy| match &copy.content {
            Content::Object(object) => object.len(),
            Content::Missing | Content::Digest(_) => 0,
        };
        match self {
            Self::Ask(_, keys) => keys.iter().map(|it| size_of_val(it) + it.0.len()).sum(),
            Self::Answer(_, copies) => {
                size_of_val(&copies[..]) + copies.iter().flatten().map(object_bytes).sum::<usize>()
            }
        }
    }
}
