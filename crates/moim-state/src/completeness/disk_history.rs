//! Finds out whether this node's disk is an old copy, such as a restored snapshot.
//!
//! A node cannot tell that by itself. So each node stores the latest run and durable batch that it
//! has heard of each co-owner, and sends these *marks* in its hello. Each disk lists its own runs
//! with their last batches. The disk is old if a peer's mark has a run that the list lacks, or a
//! higher batch. A batch number alone would not do, because an old disk can write enough batches
//! to pass it.
//!
//! Invariants:
//!
//! - A node checks a peer's mark before it exchanges any message with that peer (INV-6).
//! - A node sends gossip only after the consequences of that check are durable.
//! - A peer replaces a mark with that of another run only on gossip from the node itself.
//! - A refill of all partitions answers for all earlier runs, so their marks start no second one.
//!
//! A copy that is newer than the marks of all connected peers goes unnoticed.

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::BatchId;
use moim_protocol::boot::{Boot, BootError};
use moim_protocol::keyspace::{META_RUNS, META_SEEN_RUNS};
use moim_protocol::membership::{
    RUNS_MAX, RunMark, SEEN_RUNS_MAX, SeenRuns, StoredRun, StoredRuns,
};
use moim_protocol::message::gossip::GossipEntry;
use moim_protocol::rule::Safeguard;
use moim_storage::{Family, Write};

/// The runs that have written this node's disk. The last one is the current run.
#[derive(Debug, Default)]
pub struct DiskHistory {
    stored: StoredRuns,
    is_changed: bool,
}

impl DiskHistory {
    /// Reads the runs before the current one.
    pub(crate) fn restore(boot: &Boot) -> Result<Self, BootError> {
        let batch = boot.batch()?.0;
        let Some(mut stored) = boot.runs()? else {
            // The disk is empty, or was last used by version 0.5.0 or earlier.
            let stored = StoredRuns {
                unlisted_generation: boot.generation()?,
                unlisted_batch: batch,
                ..StoredRuns::default()
            };
            return Ok(Self { stored, ..Self::default() });
        };
        if let Some(last) = stored.runs.last_mut() {
            last.mark.batch = batch;
        }
        Ok(Self { stored, is_changed: false })
    }

    /// The generation that a new run must exceed, so that it is never taken for an unlisted one.
    pub(crate) fn unlisted_generation(&self) -> u64 {
        self.stored.unlisted_generation
    }

    /// Adds the current run.
    pub(crate) fn begin_run(&mut self, mark: RunMark) {
        if self.stored.runs.len() >= RUNS_MAX {
            let oldest = self.stored.runs.remove(0);
            self.accept_runs_until(oldest.mark.generation);
        }
        self.stored.runs.push(StoredRun { mark, has_served: false });
        self.is_changed = true;
    }

    /// Whether the disk lacks the state of a peer's mark. `last_batch` is that of the current run.
    pub fn lacks(&self, mark: RunMark, last_batch: BatchId) -> bool {
        let StoredRuns { unlisted_generation, unlisted_batch, runs, .. } = &self.stored;
        match runs.iter().position(|run| run.mark.is_same_run(mark)) {
            Some(at) if at + 1 == runs.len() => mark.batch > last_batch.0,
            Some(at) => mark.batch > runs[at].mark.batch,
            None => mark.generation > *unlisted_generation || mark.batch > *unlisted_batch,
        }
    }

    /// Records that the current run has begun a refill of all partitions. `lost` is a mark that the
    /// disk lacks, if a peer has named one.
    pub fn note_refill(&mut self, lost: Option<RunMark>) {
        let Some(&current) = self.stored.runs.last() else { return };
        let generation = current.mark.generation.max(lost.map_or(0, |mark| mark.generation));
        if generation > self.stored.unlisted_generation || self.stored.runs.len() > 1 {
            self.stored.runs = vec![current];
            self.accept_runs_until(generation);
        }
    }

    fn accept_runs_until(&mut self, generation: u64) {
        self.stored.unlisted_generation = self.stored.unlisted_generation.max(generation);
        self.stored.unlisted_batch = u64::MAX;
        self.is_changed = true;
    }

    /// Records that the current run may count towards a quorum with a peer.
    pub fn note_service(&mut self) {
        if let Some(current) = self.stored.runs.last_mut() {
            self.is_changed |= !std::mem::replace(&mut current.has_served, true);
        }
    }

    /// Whether the node may have counted towards a quorum since its disk lost the state `lost`.
    /// Without a mark, only the current run is known to be later.
    pub fn has_served_since(&self, lost: Option<RunMark>) -> bool {
        let Some((current, earlier)) = self.stored.runs.split_last() else { return false };
        let is_later =
            |run: &&StoredRun| lost.is_some_and(|it| run.mark.generation > it.generation);
        current.has_served || earlier.iter().filter(is_later).any(|run| run.has_served)
    }

    /// Whether the disk is an old copy, and the node has not got back all its data and votes.
    pub fn is_restored(&self) -> bool {
        self.stored.is_restored
    }

    /// Sets the result of [`Self::is_restored`].
    pub fn set_restored(&mut self, is_restored: bool) {
        self.is_changed |= self.stored.is_restored != is_restored;
        self.stored.is_restored = is_restored;
    }

    /// Notes a peer's version of the cluster record. It is stored with the next change of the list.
    pub fn hear_of_record(&mut self, version: u64) {
        self.stored.heard_record = self.stored.heard_record.max(version);
    }

    /// Whether a peer has had a later cluster record than this version.
    pub fn has_heard_of_record_after(&self, version: u64) -> bool {
        self.stored.heard_record > version
    }

    /// Returns the write that stores the list, if it has changed.
    pub fn take_write(&mut self) -> Option<Write> {
        if !self.is_changed {
            return None;
        }
        self.is_changed = false;
        let key = Bytes::from_static(META_RUNS);
        Some(Write::Put { family: Family::Meta, key, value: self.stored.encode() })
    }
}

/// When changed marks must be stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    #[default]
    Stored,
    /// They join the next batch, and cause no sync. An idle node writes one every second.
    NextBatch,
    /// A peer has started or this node is stopping, and this node may write no further batch.
    Now,
}

/// The latest states of the co-owners' disks that this node has heard of.
#[derive(Debug, Default)]
pub struct PeerDisks {
    seen: SeenRuns,
    urgency: Urgency,
}

impl PeerDisks {
    pub(crate) fn restore(boot: &Boot) -> Result<Self, BootError> {
        if !boot.options.keeps(Safeguard::SeenRuns) {
            return Ok(Self::default());
        }
        Ok(Self { seen: boot.seen_runs()?, urgency: Urgency::Stored })
    }

    /// The marks for this node's hello.
    pub fn seen(&self) -> &SeenRuns {
        &self.seen
    }

    /// Notes a gossip entry about a co-owner. `is_direct` says whether that node has sent it.
    pub fn hear(&mut self, entry: &GossipEntry, is_direct: bool) {
        let heard = entry.mark();
        let has_room = self.seen.marks.len() < SEEN_RUNS_MAX;
        match self.seen.marks.iter_mut().find(|(node, _)| *node == entry.member) {
            Some((_, known)) if known.is_same_run(heard) => {
                if heard.batch > known.batch {
                    *known = heard;
                    self.urgency = self.urgency.max(Urgency::NextBatch);
                }
            }
            Some((_, known)) if is_direct => {
                *known = heard;
                self.urgency = Urgency::Now;
            }
            None if has_room => {
                self.seen.marks.push((entry.member, heard));
                self.urgency = Urgency::Now;
            }
            // The other run may not have checked the known mark yet.
            Some(_) | None => {}
        }
    }

    /// Lets changed marks be stored without waiting for another write.
    pub fn hurry(&mut self) {
        if self.urgency == Urgency::NextBatch {
            self.urgency = Urgency::Now;
        }
    }

    /// Returns the write that stores the marks, if they are due. It drops those of former co-owners.
    /// `has_batch` says whether the turn commits a batch anyway.
    pub fn take_write(&mut self, co_owners: &[NodeId], has_batch: bool) -> Option<Write> {
        let is_due = match self.urgency {
            Urgency::Stored => false,
            Urgency::NextBatch => has_batch,
            Urgency::Now => true,
        };
        if !is_due {
            return None;
        }
        self.urgency = Urgency::Stored;
        self.seen.marks.retain(|(node, _)| co_owners.contains(node));
        let key = Bytes::from_static(META_SEEN_RUNS);
        Some(Write::Put { family: Family::Meta, key, value: self.seen.encode() })
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::message::gossip::{Heartbeat, PublishedState};

    use super::*;

    const LAST_BATCH: BatchId = BatchId(900);

    fn mark(generation: u64, batch: u64) -> RunMark {
        RunMark { generation, run: 7, batch }
    }

    /// The history of a disk whose runs began with these generations. Each ended with batch 100.
    fn history(generations: impl IntoIterator<Item = u64>) -> DiskHistory {
        let mut history = DiskHistory::default();
        for generation in generations {
            history.begin_run(mark(generation, 100));
        }
        history
    }

    #[test]
    fn a_disk_lacks_an_unknown_run_and_a_higher_batch_whatever_it_has_written_since() {
        let history = history([10, 30, 40]);
        for (mark, is_lacking) in [
            (mark(10, 100), false),
            (mark(10, 101), true),
            (mark(20, 1), true),
            (RunMark { run: 8, ..mark(30, 1) }, true),
            (mark(40, 900), false),
            (mark(40, 901), true),
        ] {
            assert_eq!(history.lacks(mark, LAST_BATCH), is_lacking, "{mark:?}");
        }
    }

    #[test]
    fn a_refill_answers_for_earlier_runs_and_for_a_run_whose_clock_was_ahead() {
        let mut history = history([10, 30]);
        history.note_refill(Some(mark(50, 1)));
        for generation in [10, 20, 50] {
            assert!(!history.lacks(mark(generation, 5_000), LAST_BATCH), "{generation}");
        }
        assert!(history.lacks(mark(51, 1), LAST_BATCH));
        assert_eq!(history.unlisted_generation(), 50);
    }

    #[test]
    fn a_run_that_has_dropped_out_of_the_list_is_not_lacking() {
        let history = history(1..=RUNS_MAX as u64 + 1);
        assert_eq!(history.stored.runs.len(), RUNS_MAX);
        assert!(!history.lacks(mark(1, 100), LAST_BATCH));
    }

    #[test]
    fn only_service_after_the_lost_run_counts() {
        let mut history = history([10]);
        history.note_service();
        history.begin_run(mark(30, 100));
        assert!(!history.has_served_since(Some(mark(10, 200))));
        history.note_service();
        history.begin_run(mark(40, 100));
        assert!(history.has_served_since(Some(mark(20, 200))));
    }

    #[test]
    fn only_the_node_itself_replaces_its_run() {
        let entry = |generation, durable| GossipEntry {
            member: NodeId(2),
            published: PublishedState {
                heartbeat: Heartbeat { generation, counter: 1 },
                run: 7,
                ..PublishedState::default()
            },
            durable: BatchId(durable),
            profile: None,
        };
        let mut disks = PeerDisks::default();
        for (heard, is_direct, expected) in [
            (entry(10, 5), false, mark(10, 5)),
            (entry(10, 9), false, mark(10, 9)),
            (entry(10, 6), true, mark(10, 9)),
            (entry(20, 1), false, mark(10, 9)),
            (entry(20, 1), true, mark(20, 1)),
        ] {
            disks.hear(&heard, is_direct);
            assert_eq!(disks.seen().of(NodeId(2)), Some(expected));
        }
    }
}
