//! The inputs with which a node starts: its identity, random numbers, settings and persisted state.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::paged::{PageSource, VolumeRows};
use moim_core::ring::PartitionCount;

use crate::api::BatchId;
use crate::keyspace::StoredTrees;
use crate::membership::{ClusterRecord, MemberInfo, SeenRuns, StoredRuns};
use crate::namespace::Namespaces;
use crate::options::Options;
use crate::wire::{self, StoredVotes};

/// Everything that a node needs to start: its identity, random numbers and persisted state.
#[derive(Clone, Debug)]
pub struct Boot {
    /// This node's identity and addresses.
    pub info: MemberInfo,
    /// 64 random bits, drawn at every start. They identify the epochs of this run (INV-3).
    pub run: u64,
    /// The seed for all other randomness, such as retry jitter and hash maps.
    pub seed: u64,
    /// The value of [`crate::keyspace::META_RECORD`] on disk.
    pub stored_record: Option<Bytes>,
    /// The value of [`crate::keyspace::META_FOUNDING`] on disk.
    pub stored_founding: Option<Bytes>,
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
    /// The value of [`crate::keyspace::META_RUNS`] on disk.
    pub stored_runs: Option<Bytes>,
    /// The value of [`crate::keyspace::META_SEEN_RUNS`] on disk.
    pub stored_seen_runs: Option<Bytes>,
    /// The value of [`crate::keyspace::META_LEFTOVERS`] on disk.
    pub stored_leftovers: Option<Bytes>,
    /// The value of [`crate::keyspace::META_BOOKMARKS`] on disk.
    pub stored_bookmarks: Option<Bytes>,
    /// The value of [`crate::keyspace::META_FORMER_RECORD`] on disk.
    pub stored_former_record: Option<Bytes>,
    /// The entries in [`crate::keyspace::META_FENCES`] on disk, after [`crate::stored_vote::fill_in`].
    pub stored_fences: Vec<(Bytes, Bytes)>,
    /// Reads the rows of [`moim_storage::Family::Data`] in which collections are paged. It must see every durable batch.
    pub pages: Arc<dyn PageSource>,
    /// Without a stored record, the number of founders including this node, or 0 to join an
    /// existing cluster.
    pub founding_members: usize,
    /// The number of partitions to use if this node founds a cluster.
    pub partitions: PartitionCount,
    /// The configured namespace policies.
    pub namespaces: Namespaces,
    /// The configured databases that are strict if this node founds a cluster ([`ClusterRecord::strict`]).
    pub strict_databases: BTreeSet<NamespaceId>,
    /// The node's settings.
    pub options: Options,
}

/// Why a node cannot start from its persisted state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BootError(pub String);

impl Boot {
    /// The inputs for a new node that founds a cluster alone. The caller should replace `run` and
    /// `seed`, which are 1, with random numbers. It must replace `pages` if a collection can become paged.
    pub fn on_empty_disk(info: MemberInfo) -> Self {
        Self {
            info,
            run: 1,
            seed: 1,
            stored_record: None,
            stored_founding: None,
            stored_clock_bound: None,
            stored_refill: None,
            stored_complete: None,
            stored_trees: StoredTrees::default(),
            stored_generation: None,
            stored_batch: None,
            stored_votes: None,
            stored_runs: None,
            stored_seen_runs: None,
            stored_leftovers: None,
            stored_bookmarks: None,
            stored_fences: Vec::new(),
            pages: Arc::new(VolumeRows::default()),
            stored_former_record: None,
            founding_members: 1,
            partitions: PartitionCount::DEFAULT,
            namespaces: Namespaces::default(),
            strict_databases: BTreeSet::new(),
            options: Options::default(),
        }
    }

    /// The stored cluster record, if there is one.
    pub fn record(&self) -> Result<Option<ClusterRecord>, BootError> {
        let Some(bytes) = self.stored_record.clone() else { return Ok(None) };
        let record = wire::decode_record(bytes).map_err(|error| {
            BootError(format!("the stored cluster record cannot be read: {error}"))
        })?;
        let own = self.info.member.node;
        // A later record may omit this node because it has left the cluster.
        if record.member(own).is_none() && record.version == 1 {
            return Err(BootError(format!(
                "node {own} is not a member in the stored cluster record: the data directory and the identity file belong to different nodes"
            )));
        }
        Ok(Some(record))
    }

    /// Returns the last record in which this node was a member, if it kept one when it was removed.
    pub fn former_record(&self) -> Result<Option<ClusterRecord>, BootError> {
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

    /// The stored votes.
    pub fn votes(&self) -> Result<StoredVotes, BootError> {
        let votes = self.stored_votes.clone().map(StoredVotes::decode).transpose();
        let votes = votes
            .map_err(|error| BootError(format!("the stored votes cannot be read: {error}")))?;
        Ok(votes.unwrap_or_default())
    }

    /// The runs that have written the disk, if it lists them.
    pub fn runs(&self) -> Result<Option<StoredRuns>, BootError> {
        let runs = self.stored_runs.clone().map(StoredRuns::decode).transpose();
        runs.map_err(|error| BootError(format!("the stored runs cannot be read: {error}")))
    }

    /// The stored runs of the co-owners.
    pub fn seen_runs(&self) -> Result<SeenRuns, BootError> {
        let Some(bytes) = self.stored_seen_runs.clone() else { return Ok(SeenRuns::default()) };
        SeenRuns::decode(bytes).map_err(|error| {
            BootError(format!("the stored runs of the other nodes cannot be read: {error}"))
        })
    }

    /// The stored upper bound of the node's clock in Unix milliseconds, or 0 if there is none.
    pub fn clock_bound_ms(&self) -> Result<u64, BootError> {
        stored_number(self.stored_clock_bound.as_ref(), "clock bound")
    }

    /// The generation of the last run, 0 if there was none.
    pub fn generation(&self) -> Result<u64, BootError> {
        stored_number(self.stored_generation.as_ref(), "generation")
    }

    /// The version of the last record for which no leftovers remained, or 0 if none was stored.
    pub fn leftovers(&self) -> Result<u64, BootError> {
        stored_number(self.stored_leftovers.as_ref(), "version without leftovers")
    }

    /// The number of the last batch on disk.
    pub fn batch(&self) -> Result<BatchId, BootError> {
        stored_number(self.stored_batch.as_ref(), "batch number").map(BatchId)
    }
}

fn stored_number(stored: Option<&Bytes>, what: &str) -> Result<u64, BootError> {
    let Some(bytes) = stored else { return Ok(0) };
    <[u8; 8]>::try_from(bytes.as_ref()).map(u64::from_be_bytes).map_err(|_length| {
        BootError(format!("the stored {what} has {} bytes instead of 8", bytes.len()))
    })
}
