//! Two parts of a round: the keys that a step has read, and the news about earlier rounds.

use bytes::Bytes;
use moim_core::clock::Hlc;

use super::RoundId;
use crate::scope::GroupId;

/// Identifies a step by its leader's ballot and its serial number. The latches of a step carry its
/// id.
pub type StepId = RoundId;

/// Describes the step of a round, so that an owner can check the step's reads against its own copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The serial number of the step.
    pub step: u64,
    /// When the step's first program ran, in Unix milliseconds.
    pub ran_wall_ms: u64,
    /// The keys that the step has read only from the leader's copy.
    pub reads: Vec<CheckedRead>,
    /// Whether the clients may get their replies before a majority has stored the entry.
    pub replies_early: bool,
}

/// A key that a step has read from the leader's copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedRead {
    /// The key.
    pub key: Bytes,
    /// The digest of the copy, if the leader has one.
    pub digest: Option<u128>,
    /// If the key had no value, the time up to which the leader's copy includes every write.
    pub complete: Option<Hlc>,
}

impl Check {
    /// An upper bound of the encoded size.
    pub fn bytes_at_most(&self) -> usize {
        self.reads.iter().map(|read| read.key.len() + 32).sum::<usize>() + 32
    }
}

/// The results of a leader's earlier rounds. The leader sends them with its next round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Previous {
    /// The number of the last round whose entry was chosen, or 0. The leader has given up the entries of later rounds.
    pub chosen: u64,
    /// Whether that entry is durable on the leader, but not known to be stored on a majority.
    pub is_unfinished: bool,
    /// The latches of the step with this serial number have ended, and so have all earlier ones.
    pub released: Option<u64>,
}

/// Lets a read or a write-back pass the holds that make plain requests wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// The request belongs to this step. A read latches its key.
    Step(GroupId, StepId),
    /// The request repairs an owner that has dropped a vote.
    Repair,
}
