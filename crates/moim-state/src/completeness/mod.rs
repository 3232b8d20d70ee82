//! Tracks the state of this node's replicas, per partition: whether data may be missing, when other owners were last
//! known to have the same data, and up to what time the partition is complete and stable.
//!
//! `anti_entropy` supplies the facts, and `stability` draws conclusions from them. Code that serves a replica's data
//! checks here whether it may.
//!
//! | file | contents |
//! |---|---|
//! | `bulk_cursors` | how far the bulk transfers of a refill or a move have come |
//! | `comparisons` | when each peer was last found equal |
//! | `disk_history` | whether the disk is an old copy, by the runs that peers have seen |
//! | `full_disks` | which comparisons a ring change can skip while disks are full |
//! | `inherited` | the completeness of the owners that filled a partition |
//! | `later_record` | the refill that a later cluster record causes |
//! | `losses` | partitions that other owners have lost too, and places that had no other copy |
//! | `progress` | up to what time a partition is complete and stable |
//! | `refill` | which partitions are missing after a disk was lost |
//! | `regional` | which of those partitions already serve local levels |
//! | `rejoin` | the check at startup for an outdated disk |

mod bulk_cursors;
mod comparisons;
mod disk_history;
mod full_disks;
mod inherited;
mod later_record;
mod losses;
mod progress;
mod refill;
mod regional;
mod rejoin;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::{Place, Trees};
use moim_core::ring::{Partition, SLOTS};

pub(crate) use bulk_cursors::BulkCursors;
pub use bulk_cursors::ScanNeed;
pub(crate) use comparisons::Comparisons;
pub use disk_history::{DiskHistory, PeerDisks};
use inherited::Inherited;
use later_record::LaterRecord;
pub use later_record::RefillCause;
pub use progress::{Progress, Track};
pub use refill::Refill;
pub use rejoin::RejoinCheck;

use moim_protocol::exchange::RUN_PARTITIONS;
use moim_protocol::keyspace;

use crate::placement::Placement;

/// The state of this node's replicas. See the module's documentation.
#[derive(Debug, Default)]
pub struct Completeness {
    pub comparisons: Comparisons,
    pub progress: BTreeMap<Partition, Progress>,
    pub(crate) inherited: Inherited,
    /// The partitions that are missing after a disk was lost, or `None` if there are none.
    pub refill: Option<Refill>,
    /// The places whose only copy was on a lost disk. They reject requests until a forced recovery.
    pub lost: BTreeSet<Place>,
    later_record: Option<Box<LaterRecord>>,
    /// Whether `lost` or `later_record` has changed since the refill was persisted.
    pub(crate) is_lost_changed: bool,
    /// The comparisons needed before this node has all partitions that are moving to it, or `None` if none are moving.
    pub moving: Option<Refill>,
    /// The intact owners with which each partition was compared in the current round of `eviction/ending`.
    pub ending_compared: BTreeSet<(Partition, NodeId)>,
    /// The bulk transfers for `refill` and `moving`.
    pub bulk: BulkCursors,
    /// The partitions that the current ring change has brought to this node so far.
    received: BTreeSet<Partition>,
    /// Whether `received` has changed, or cursors were dropped, since the bookmarks were written.
    is_transfer_changed: bool,
    /// Whether this run has begun a refill of all partitions. That refill covers every batch that the disk has lost.
    pub has_begun_refill: bool,
    /// The peers that have yet to confirm that this node's disk is current, or `None` once the check is over.
    pub rejoin_check: Option<RejoinCheck>,
    /// The last Unix millisecond at which a member was unreachable, until all earlier writes are delivered.
    pub(crate) last_split_ms: Option<u64>,
    pub history: DiskHistory,
    pub peer_disks: PeerDisks,
}

impl Completeness {
    /// The state of a node that is starting.
    pub(crate) fn new(
        refill: Option<Refill>,
        rejoin_check: Option<RejoinCheck>,
        placement: &Placement,
    ) -> Self {
        let mut completeness = Self { refill, rejoin_check, ..Self::default() };
        completeness.ring_changed(placement);
        completeness
    }

    /// Whether this node has just started and is waiting for its peers to confirm that its disk is current.
    pub fn is_rejoining(&self) -> bool {
        self.rejoin_check.is_some()
    }

    /// Whether this node has the acknowledged writes of a partition.
    pub fn is_filled(&self, partition: Partition) -> bool {
        !self.is_rejoining() && !self.lacks(partition)
    }

    /// Whether, as far as it knows, this node has the acknowledged writes of all partitions that it owns in the current
    /// ring. If so, peers can rely on a comparison with it.
    pub fn has_all(&self) -> bool {
        self.refill.is_none() && !self.is_rejoining()
    }

    /// Records that this node has received another owner's data for a partition, in a comparison with this horizon.
    pub fn compared(
        &mut self,
        with: (NodeId, bool),
        (partition, horizon_ms): (Partition, u64),
        placement: &Placement,
    ) {
        // A later record may have added a namespace or a partition since the refill began.
        if let Some(refill) = self.refill.as_ref().filter(|refill| refill.lacks(partition)) {
            self.note_lost(refill.terms, partition, placement);
        }
        let was_receiving = self.is_receiving(partition);
        let was_moving_in = self.is_moving_in(partition);
        let scanned = self.bulk.supplied(with.0, partition, horizon_ms);
        for refill in [&mut self.refill, &mut self.moving].into_iter().flatten() {
            refill.compared(with, (partition, scanned), placement);
        }
        if was_moving_in && !self.is_moving_in(partition) {
            self.is_transfer_changed |= self.received.insert(partition);
        }
        let first = partition.get() - partition.get() % RUN_PARTITIONS;
        let mut run = (first..first + RUN_PARTITIONS).rev().filter_map(keyspace::partition);
        if was_receiving && !run.any(|at| self.is_receiving(at)) {
            self.bulk.finish(partition);
            self.is_transfer_changed = true;
        }
    }

    /// Determines the partitions without data, once a refill or a move has begun. Call it before
    /// the node stores writes for them.
    pub fn note_blank(&mut self, trees: &Trees) {
        if self.refill.is_some() || self.moving.is_some() {
            let is_blank = |&at: &Partition| trees.places(at..=at).next().is_none();
            let all = (0..SLOTS).filter_map(keyspace::partition);
            self.bulk.note_blank(|| all.filter(is_blank).collect());
        }
    }

    /// Whether a refill or a move has progress that is worth a bookmark.
    pub(crate) fn has_transferred(&self) -> bool {
        !self.bulk.is_empty() || !self.received.is_empty()
    }

    /// Returns whether that progress has changed since the last call.
    pub(crate) fn take_transfer_change(&mut self) -> bool {
        std::mem::take(&mut self.is_transfer_changed)
    }

    pub(crate) fn encode_transfers(&self, out: &mut BytesMut) {
        out.put_length_prefixed(&keyspace::encode_partitions(self.received.iter().copied()));
        self.bulk.encode(out);
    }

    /// Restores the output of [`Self::encode_transfers`], which was written under the current record.
    pub(crate) fn resume_transfers(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let received = reader.slice("received partitions")?;
        self.bulk = BulkCursors::decode(reader)?;
        self.received = keyspace::decode_partitions(&received).collect();
        if let Some(moving) = &mut self.moving {
            moving.skip_received(|partition| self.received.contains(&partition));
        }
        Ok(())
    }

    /// Discards the progress of the move and of all bulk transfers.
    fn restart_transfers(&mut self, placement: &Placement) {
        self.bulk = self.bulk.restarted(|partition| self.is_receiving(partition));
        self.moving = Refill::of_move(placement);
        self.ending_compared.clear();
        self.received.clear();
        self.is_transfer_changed = true;
    }

    /// Updates the refill state after ownership has changed.
    pub fn ring_changed(&mut self, placement: &Placement) {
        self.restart_transfers(placement);
        self.inherited.keep(|partition| placement.is_owner_of_any(partition));
        self.keep_lost(|place| placement.record().is_none() || placement.owns_place(place));
        // A salvage may have lost the record. Its refill keeps its terms until the record is back.
        if let Some(refill) = self.refill.as_mut().filter(|_| placement.record().is_some()) {
            let owned: BTreeSet<_> = losses::refillable(refill.terms, placement).collect();
            refill.keep(|partition| owned.contains(&partition));
            refill.block_unshared(placement);
            // The owner for which a partition has waited may be gone, and then no further comparison would end it.
            let terms = refill.terms;
            for partition in refill.fully_compared(placement) {
                self.note_lost(terms, partition, placement);
                self.refill.iter_mut().for_each(|it| it.judge(partition, placement));
            }
        }
    }

    /// Whether a refill or a ring change has yet to bring a partition's data to this node.
    pub fn is_receiving(&self, partition: Partition) -> bool {
        self.lacks(partition) || self.is_moving_in(partition)
    }

    /// Whether a bulk transfer has yet to bring a partition's values. A repair would send them twice.
    pub fn awaits_first_source(&self, partition: Partition) -> bool {
        self.refill.iter().chain(&self.moving).any(|it| it.awaits_first_source(partition))
    }

    fn is_moving_in(&self, partition: Partition) -> bool {
        self.moving.as_ref().is_some_and(|moving| moving.receives(partition))
    }

    fn lacks(&self, partition: Partition) -> bool {
        self.refill.as_ref().is_some_and(|refill| refill.lacks(partition))
    }

    /// Returns the time up to which this node has all writes of a partition.
    pub fn complete_until(&self, partition: Partition) -> Hlc {
        self.progress.get(&partition).map_or(Hlc::ZERO, |progress| progress.complete)
    }

    /// Records how far an owner that is filling a partition of this node is complete.
    pub fn note_source(&mut self, partition: Partition, complete: Hlc) {
        if self.is_receiving(partition) {
            self.inherited.note(partition, complete);
        }
    }

    /// Like [`Self::complete_until`], but includes the completeness of the owners that filled the partition. New writes
    /// may rely on it. Incoming versions are not rejected because of it, since it is not persisted.
    pub fn seen_until(&self, partition: Partition) -> Hlc {
        if self.is_receiving(partition) {
            return Hlc::ZERO;
        }
        self.complete_until(partition).max(self.inherited.of(partition))
    }

    /// Returns the time up to which replaced versions in a partition cannot come back (see `stability`).
    pub(crate) fn stable_until(&self, partition: Partition) -> Hlc {
        self.progress.get(&partition).map_or(Hlc::ZERO, |progress| progress.stable)
    }

    /// Restores from disk how far each partition was complete, except for partitions that need a refill.
    pub(crate) fn resume(&mut self, stored: Option<&Bytes>, placement: &Placement) {
        debug_assert!(
            self.progress.is_empty(),
            "persisted progress would overwrite newer progress"
        );
        let Some(Ok(times)) = stored.map(keyspace::decode_complete) else { return };
        if times.namespaces != placement.fingerprint() {
            return;
        }
        let held = times.reached.into_iter().filter(|&(at, _)| !self.lacks(at));
        self.progress = held.map(|(at, until)| (at, Progress::complete_up_to(until))).collect();
        for progress in self.progress.values_mut() {
            progress.shared = times.shared;
        }
    }

    /// Starts refilling every partition that this node owns, because its disk has lost some or all of its data. Returns
    /// whether any other node has data to refill from.
    pub fn begin_refill(&mut self, is_disk_lost: bool, placement: &Placement) -> bool {
        let mut terms = self.refill.as_ref().map_or_default(|refill| refill.terms);
        terms.is_disk_lost |= is_disk_lost;
        self.has_begun_refill = true;
        for partition in placement.owned() {
            self.note_lost(terms, partition, placement);
        }
        self.refill = Refill::new(losses::refillable(terms, placement));
        if let Some(refill) = &mut self.refill {
            refill.terms = terms;
            refill.block_unshared(placement);
        }
        self.restart_transfers(placement);
        self.refill.is_some()
    }

    /// Discards all knowledge about this node's replicas and starts a refill, because the disk turned out to be an old
    /// copy.
    pub fn begin_anew(&mut self, placement: &Placement) -> bool {
        (self.comparisons, self.progress) = (Comparisons::default(), BTreeMap::new());
        self.inherited = Inherited::default();
        // An old copy has lost synced writes. That is more than a power failure or an earlier recovery has accepted.
        if let Some(refill) = &mut self.refill {
            refill.terms.accepts_loss = false;
        }
        self.begin_refill(true, placement)
    }
}
