//! The interface of consistent namespaces: tokens, the operations that only these namespaces have, and their results.
//!
//! In a consistent namespace, each partition is a *group* whose owners agree on a log of writes. Every write has a
//! *stamp*, which is an [`Hlc`] that grows within its group. `consensus` has the protocol.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use moim_commands::Expiry;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::object::Draft;

/// The distance between two stamps of a group. A stamp divided by this fits into the 53 bits of a double.
pub const STAMP_STEP: u64 = 32;

/// The longest time for which one [`Operation::Changes`] waits, in milliseconds. The caller then asks again, so a
/// leader that was deposed does not keep a watcher waiting.
pub const WAIT_MS_MAX: u32 = 1_000;

/// Returns the fencing number of a write.
pub fn fencing_number(stamp: Hlc) -> u64 {
    stamp.as_u64() / STAMP_STEP
}

/// A position in the log of one group. Its text is `NAMESPACE-PARTITION-STAMP`, in decimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// The id of the namespace.
    pub namespace: u32,
    /// The number of the partition.
    pub partition: u16,
    /// The answer reflects every write of the group up to this stamp, and no later one.
    pub stamp: Hlc,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.namespace, self.partition, self.stamp.as_u64())
    }
}

/// The error for a text that is not a [`Token`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a token: pass the three numbers with dashes that an earlier answer returned")]
pub struct InvalidToken;

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        fn number<T: FromStr>(part: Option<&str>) -> Result<T, InvalidToken> {
            let digits = part.filter(|part| part.bytes().all(|byte| byte.is_ascii_digit()));
            digits.and_then(|digits| digits.parse().ok()).ok_or(InvalidToken)
        }
        let mut parts = text.splitn(3, '-');
        let (namespace, partition) = (number(parts.next())?, number(parts.next())?);
        Ok(Self { namespace, partition, stamp: Hlc::from_u64(number(parts.next())?) })
    }
}

/// An operation that only consistent namespaces have. Others return [`Failure::NotConsistent`](crate::failure::Failure).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writes or deletes the key if a condition holds. Returns [`Outcome::Written`](crate::Outcome), or
    /// [`Failure::ConditionFailed`](crate::failure::Failure).
    WriteIf {
        /// The new value and its expiry, or `None` to delete the key.
        value: Option<(Draft, Expiry)>,
        /// The condition.
        condition: Precondition,
    },
    /// Reads the writes of the request's key from the log. Returns [`Outcome::Changes`](crate::Outcome), or
    /// [`Failure::HistoryGone`](crate::failure::Failure).
    Changes(Watch),
    /// A backup through a server of 0.7.0 sends this during an upgrade. It returns
    /// [`Failure::HistoryGone`](crate::failure::Failure).
    Delta(Option<Hlc>),
}

/// The condition of an [`Operation::WriteIf`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The key does not exist.
    Missing,
    /// The key exists.
    Exists,
    /// The key's last write has one of these stamps. There are at most [`Self::VERSIONS_MAX`].
    Version(Vec<Hlc>),
}

impl Precondition {
    /// The most versions that one condition may list.
    pub const VERSIONS_MAX: usize = 64;
}

/// The writes that an [`Operation::Changes`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watch {
    /// Only later writes are returned. With `None`, the result has only the current position.
    pub after: Option<Hlc>,
    /// Whether all keys that start with the request's key count. The caller must check that they share its slot.
    pub is_prefix: bool,
    /// How long to wait if there is no such write yet, at most [`WAIT_MS_MAX`]. The request's timeout is extended by this.
    pub wait_ms: u32,
}

impl Watch {
    /// The time to wait, within its limit.
    pub fn bounded_wait_ms(self) -> u32 {
        self.wait_ms.min(WAIT_MS_MAX)
    }
}

/// The result of an [`Operation::Changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The changes in the order of the log. The changes of one command have the same stamp, and are never split.
    pub changes: Vec<Change>,
    /// The value of [`Watch::after`] for the next request.
    pub position: Hlc,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The stamp of the command, which is also the key's new version.
    pub stamp: Hlc,
    /// The key.
    pub key: Bytes,
    /// The effect on the key.
    pub kind: ChangeKind,
}

/// The effect of a command on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key holds this string.
    Set(Bytes),
    /// The key holds a hash, list, set, sorted set or stream that has changed.
    Collection,
    /// The key was deleted.
    Deleted,
    /// The key has expired.
    Expired,
}

/// The state of the groups that a node owns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupsView {
    /// The groups that this node owns, including those that have never been used.
    pub owned: u64,
    /// The groups that this node leads.
    pub led: u64,
    /// The groups in which another owner is known to have later entries.
    pub behind: u64,
    /// The number of entries that this node lacks in those groups.
    pub lag_entries: u64,
    /// The groups whose keys are being copied to this node.
    pub copying: u64,
    /// The groups in which this node has lost its votes with its disk, and has not regained them yet.
    pub without_vote: u64,
    /// The groups of which this node cannot reach a majority of the owners.
    pub without_majority: u64,
    /// The memory that the latest entries take, in bytes.
    pub log_bytes: u64,
    /// How often this node has found since its start that another owner has a different history.
    pub diverged: u64,
}

/// Another owner of a group has applied different entries than this node. One of the two histories is discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// Counts the reports since this node started, from 1.
    pub number: u64,
    /// The group.
    pub place: Place,
    /// The other owner.
    pub peer: NodeId,
    /// The time of the last entry that this node had applied.
    pub time: Hlc,
    /// The latest entries that this node had applied, as far as they were in its log.
    pub entries: Vec<DivergedEntry>,
}

/// An entry of a [`Divergence`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DivergedEntry {
    /// The entry's index.
    pub index: u64,
    /// The keys that it has changed.
    pub changes: Vec<Change>,
    /// The whole entry in its disk format, which also has the changed elements of collections.
    pub encoded: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_parsed_from_its_text() {
        let token = Token { namespace: u32::MAX, partition: 4_095, stamp: Hlc::from_u64(u64::MAX) };
        assert_eq!(token.to_string().parse(), Ok(token));
    }

    #[test]
    fn other_texts_are_not_tokens() {
        for text in ["", "1", "1-2", "1-2-", "1-2-3-4", "1-65536-3", "1-2-+3", " 1-2-3", "a-b-c"] {
            assert_eq!(text.parse::<Token>(), Err(InvalidToken), "{text}");
        }
    }
}
