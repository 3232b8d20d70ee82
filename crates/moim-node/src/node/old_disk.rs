//! Acts on the evidence that this node's disk is an old copy: the node drops its votes and refills.
//!
//! `moim_state::completeness` explains how the marks of peers prove that. If so many disks are old
//! that the refill or a vote is impossible, `ring_change/recovery` merges the copies.

use moim_core::NodeId;
use moim_protocol::membership::{Hello, RunMark};
use moim_protocol::message::gossip::GossipEntry;
use moim_protocol::rule::Safeguard;
use moim_replication::stability::Stability;
use moim_state::node_state::NodeState;

use super::Node;

/// After its refill, a node is not ready for at most this many milliseconds because it lacks its
/// vote. It serves clients meanwhile, and the members may be unable to return that vote.
const VOTE_WAIT_MS: u64 = 15_000;

impl Node {
    /// Compares this node's disk with the mark in the hello of a peer that it has just admitted.
    pub(super) fn check_own_disk(&mut self, hello: &Hello) {
        self.state.completeness.history.hear_of_record(hello.record);
        let Some(mark) = hello.seen.of(self.state.own()) else { return };
        let last_batch = self.state.store.last_batch();
        let is_lacking = if self.state.keeps(Safeguard::ListedRuns) {
            self.state.completeness.history.lacks(mark, last_batch)
        } else {
            mark.batch > last_batch.0
        };
        if is_lacking {
            let marks = self.lost_state.into_iter().chain([mark]);
            self.lost_state = marks.max_by_key(|it| it.generation);
            self.notice_lost_state();
            self.follow_groups();
            self.run_tasks();
        }
    }

    /// Acts on a mark that the disk lacks, as soon as the node has a record.
    pub(super) fn notice_lost_state(&mut self) {
        let Some(record) = self.state.placement.record() else { return };
        let Some(lost) = self.lost_state.take() else { return };
        // A joining node that has lost its disk copies its partitions again anyway.
        let has_lost_data = self.has_started_with_record || record.is_in_force(self.state.own());
        if has_lost_data && !self.state.completeness.has_begun_refill {
            self.refill_old_disk(Some(lost));
        }
        self.state.completeness.history.note_refill(Some(lost));
        // The peer drops its mark at this node's next gossip, which waits for the generation.
        self.state.keep_refill();
        self.keep_disk_history();
        self.keep_generation();
    }

    /// Drops the node's votes and refills all its partitions, because its disk is an old copy.
    ///
    /// The node keeps its data, because it may have acknowledged writes before it found out.
    /// Anti-entropy removes the values that were deleted in the meantime, even if the deletions are
    /// forgotten (`stability`). If the copy was made during a refill, all partitions are refilled
    /// again, because even the finished ones lack later writes.
    pub(super) fn refill_old_disk(&mut self, lost: Option<RunMark>) {
        let NodeState { completeness, stats, .. } = &mut self.state;
        let terms = completeness.refill.as_ref().map(|refill| refill.terms);
        // A salvage also loses batches, and has its own report.
        if self.has_started_with_record && terms.is_none_or(|it| !it.is_salvaged) {
            stats.old_disks += 1;
            stats.old_disks_served += u64::from(completeness.history.has_served_since(lost));
            // A copy that was made during a refill may be nearly empty.
            if terms.is_none_or(|it| it.accepts_loss) {
                completeness.history.set_restored(true);
            }
        }
        self.stability = Stability::default();
        self.forget_votes();
        let begun = self.state.completeness.begin_anew(&self.state.placement);
        self.state.stats.fillings += u64::from(begun);
    }

    /// Notes the runs and durable batches of the co-owners in a peer's gossip.
    pub(super) fn hear_of_disks(&mut self, from: NodeId, entries: &[GossipEntry]) {
        let NodeState { completeness, placement, .. } = &mut self.state;
        self.has_heard_co_owner |= placement.co_owners().contains(&from);
        for entry in entries.iter().filter(|it| placement.co_owners().contains(&it.member)) {
            completeness.peer_disks.hear(entry, entry.member == from);
        }
    }

    /// Records whether the node is filling, or can count towards a quorum with a peer. Called at the
    /// start of each turn, after the checks for an old disk.
    pub(super) fn note_service(&mut self) {
        if !self.state.adopted || !self.state.completeness.has_all() {
            self.filling_mono_ms = self.state.now.mono_ms;
        }
        if self.has_heard_co_owner && !self.state.completeness.is_rejoining() {
            self.state.completeness.history.note_service();
        }
    }

    /// Whether the node has just been refilled and does not count in fenced steps yet. An operator
    /// who waits for readiness must not stop the next server then.
    pub(super) fn awaits_vote(&self) -> bool {
        self.fence.awaits_vote(&self.state)
            && self.state.now.mono_ms < self.filling_mono_ms + VOTE_WAIT_MS
            && self.state.keeps(Safeguard::ReadyWithVote)
    }

    /// Stores the runs of this disk and of the co-owners, if they have changed.
    pub(super) fn keep_disk_history(&mut self) {
        let NodeState { completeness, placement, store, now, .. } = &mut self.state;
        if completeness.has_begun_refill {
            completeness.history.note_refill(None);
        }
        if let Some(write) = completeness.history.take_write() {
            store.write(write);
        }
        let has_batch = store.batch_len() > 0 && !store.is_delayed(now.mono_ms);
        if let Some(write) = completeness.peer_disks.take_write(placement.co_owners(), has_batch) {
            store.write(write);
        }
    }

    /// Proposes a merge while this node may be unable to get its data or its votes back otherwise.
    pub(super) fn advance_restore(&mut self) {
        let Some(record) = self.state.record() else { return };
        let is_named = self.ring_change.is_disk_named(record, self.state.own());
        let is_restored = self.state.completeness.history.is_restored();
        let may_be_stuck = if is_restored {
            !is_named
                || !self.state.blocked_partitions().is_empty()
                || self.consensus.without_vote(&self.state).next().is_some()
        } else {
            !is_named && self.state.completeness.refill.is_none()
        };
        if may_be_stuck {
            self.recovery.propose_merge(&mut self.state);
        } else if self.state.completeness.refill.is_none() {
            self.state.completeness.history.set_restored(false);
        }
    }
}
