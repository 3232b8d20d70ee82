//! The inputs with which a node starts: its identity, random numbers, settings and persisted state.

use bytes::Bytes;
use moim_core::ring::PartitionCount;

use crate::api::BatchId;
use crate::keyspace::StoredTrees;
use crate::membership::{MemberInfo, Record};
use crate::namespace::Namespaces;
use crate::options::Options;
use crate::wire::{self, StoredVotes};

/// Everything a node needs to begin: identity, randomness, and what the disk kept.
#[derive(Clone, Debug)]
pub struct Boot {
    /// Who this node is and where it listens.
    pub info: MemberInfo,
    /// 64 random bits, fresh at every start: names the epochs of this run (INV-3).
    pub run: u64,
    /// Seeds everything else that is random: retry jitter, hash maps.
    pub seed: u64,
    /// The value of [`crate::keyspace::META_RECORD`] on disk.
    pub stored_record: Option<Bytes>,
    /// The value of [`crate::keyspace::META_CLOCK_BOUND`] on disk.
    pub stored_clock_bound: Option<Bytes>,
    /// The value of [`crate::keyspace::META_REFILL`] on disk.
    pub stored_refill: Option<Bytes>,
    /// The value of [`crate::keyspace::META_COMPLETE`] on disk.
    pub stored_complete: Option<Bytes>,
    /// All of [`moim_storage::Family::Trees`] on disk.
    pub stored_trees: StoredTrees,
    /// The value of [`crate::keyspace::META_GENERATION`] on disk.
    pub stored_generation: Option<Bytes>,
    /// The value of [`crate::keyspace::META_BATCH`] on disk.
    pub stored_batch: Option<Bytes>,
    /// The value of [`crate::keyspace::META_VOTES`] on disk.
    pub stored_votes: Option<Bytes>,
    /// The value of [`crate::keyspace::META_LEFTOVERS`] on disk.
    pub stored_leftovers: Option<Bytes>,
    /// The value of [`crate::keyspace::META_FORMER_RECORD`] on disk.
    pub stored_former_record: Option<Bytes>,
    /// How many members found the cluster, this one included, when there is no record; 0 to join one that exists.
    pub founding_members: usize,
    /// Partitions of a cluster to be founded.
    pub partitions: PartitionCount,
    /// Policies.
    pub namespaces: Namespaces,
    /// Limits.
    pub options: Options,
}

/// Why a node cannot begin with what its disk kept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BootError(pub String);

impl Boot {
    /// A node that begins for the first time and founds a cluster of its own. The caller draws other numbers than 1.
    pub fn on_empty_disk(info: MemberInfo) -> Self {
        Self {
            info,
            run: 1,
            seed: 1,
            stored_record: None,
            stored_clock_bound: None,
            stored_refill: None,
            stored_complete: None,
            stored_trees: StoredTrees::default(),
            stored_generation: None,
            stored_batch: None,
            stored_votes: None,
            stored_leftovers: None,
            stored_former_record: None,
            founding_members: 1,
            partitions: PartitionCount::DEFAULT,
            namespaces: Namespaces::default(),
            options: Options::default(),
        }
    }

    /// The cluster that this node was adopted into.
    pub(crate) fn record(&self) -> Result<Option<Record>, BootError> {
        let Some(bytes) = self.stored_record.clone() else { return Ok(None) };
        let record = wire::decode_record(bytes).map_err(|error| {
            BootError(format!("the stored cluster record cannot be read: {error}"))
        })?;
        let own = self.info.member.node;
        // Of a later one it may have been a member, and have left.
        if record.member(own).is_none() && record.version == 1 {
            return Err(BootError(format!(
                "node {own} is not a member in the stored cluster record: the data directory and the identity file belong to different nodes"
            )));
        }
        Ok(Some(record))
    }

    /// Returns the last record in which this node was a member, if it kept one when it was removed.
    pub(crate) fn former_record(&self) -> Result<Option<Record>, BootError> {
        let record = self.stored_former_record.clone().map(wire::decode_record).transpose();
        record.map_err(|error| {
            BootError(format!("the former cluster record cannot be read: {error}"))
        })
    }

    /// Returns the peer address that the stored record has for this node, if it starts at another.
    pub fn former_peer_address(&self) -> Option<String> {
        let record = self.record().ok()??;
        let stored = &record.member(self.info.member.node)?.peer_address;
        (*stored != self.info.peer_address).then(|| stored.clone())
    }

    /// What this node has voted.
    pub(crate) fn votes(&self) -> Result<StoredVotes, BootError> {
        let votes = self.stored_votes.clone().map(StoredVotes::decode).transpose();
        let votes = votes
            .map_err(|error| BootError(format!("the stored votes cannot be read: {error}")))?;
        Ok(votes.unwrap_or_default())
    }

    /// How far this node's clock may have run, in Unix milliseconds; 0 if it never did.
    pub(crate) fn clock_bound_ms(&self) -> Result<u64, BootError> {
        stored_number(self.stored_clock_bound.as_ref(), "clock bound")
    }

    /// The generation of the last run, 0 if there was none.
    pub(crate) fn generation(&self) -> Result<u64, BootError> {
        stored_number(self.stored_generation.as_ref(), "generation")
    }

    /// The version of the record by which nothing was left over, 0 if that was never noted.
    pub(crate) fn leftovers(&self) -> Result<u64, BootError> {
        stored_number(self.stored_leftovers.as_ref(), "version without leftovers")
    }

    /// The last batch that the disk kept.
    pub(crate) fn batch(&self) -> Result<BatchId, BootError> {
        stored_number(self.stored_batch.as_ref(), "batch number").map(BatchId)
    }
}

fn stored_number(stored: Option<&Bytes>, what: &str) -> Result<u64, BootError> {
    let Some(bytes) = stored else { return Ok(0) };
    <[u8; 8]>::try_from(bytes.as_ref()).map(u64::from_be_bytes).map_err(|_length| {
        BootError(format!("the stored {what} has {} bytes instead of 8", bytes.len()))
    })
}
