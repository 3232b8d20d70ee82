//! Keeps a large group from writing faster than this node's disk.
//!
//! A majority of fast disks can choose entries without the slowest one, whose writes would pile up in memory. So an owner whose
//! disk is behind neither votes, fetches nor starts a batch. It continues when a batch has become durable.

use moim_protocol::consensus::Answer;
use moim_state::node_state::NodeState;

use super::Consensus;
use super::group::Group;
use super::shared::Context;

/// A large group is copied only after no owner has had the next entry for this many milliseconds. The owner with the archive
/// may be slow, or not connected yet.
const GAP_MS: u64 = 5_000;

impl Group {
    /// The size of the group's keys on this node.
    pub(super) fn stored_bytes(&self, state: &NodeState) -> u64 {
        let tree = state.store.sizes.of(self.place.namespace).trees.get(&self.place.partition);
        tree.map_or(0, moim_state::store::Footprint::stored_bytes)
    }

    /// Whether a copy of the group takes so long that it is worth avoiding.
    pub(super) fn is_large(&self, state: &NodeState) -> bool {
        self.stored_bytes(state) >= state.options.page_bytes_min()
    }

    /// Whether the group is large, and more than this part of `unsynced_bytes_max` waits for the disk.
    pub(super) fn is_disk_behind(&self, part: u64, state: &NodeState) -> bool {
        state.store.unsynced_bytes() > state.options.unsynced_bytes_max / part
            && self.is_large(state)
    }

    /// Like [`Self::is_disk_behind`], and lets the group continue after the next sync.
    pub(super) fn waits_for_disk(&self, part: u64, cx: &mut Context<'_>) -> bool {
        let is_behind = self.is_disk_behind(part, cx.state);
        if is_behind {
            cx.shared.paused.entry(self.place).or_insert_with(|| cx.state.durable());
        }
        is_behind
    }

    /// Answers the queued writes whose stamps are older than the log. Their coordinators can give them new stamps only until they
    /// repeat an unanswered attempt, so those answers must not wait for a delayed batch.
    pub(super) fn restamp_old_requests(&mut self, state: &mut NodeState) {
        for waiter in std::mem::take(&mut self.queue) {
            let (id, stamp) = (waiter.submission.id, waiter.submission.stamp);
            if stamp <= self.log.start()
                && !waiter.is_read()
                && self.log.outcome_of(id, stamp).is_none()
            {
                waiter.refuse(Answer::Restamp(self.hard.applied.time.next()), state);
            } else {
                self.queue.push_back(waiter);
            }
        }
    }

    /// Notes that no owner has supplied the next entry. Returns whether this owner should ask again before it drops its keys.
    pub(super) fn waits_for_archive(&mut self, state: &NodeState) -> bool {
        let now_ms = state.now.mono_ms;
        self.is_large(state) && now_ms < *self.gap_mono_ms.get_or_insert(now_ms) + GAP_MS
    }
}

impl Consensus {
    /// Continues the groups that have paused before the last sync.
    pub(super) fn resume_paused(&mut self, state: &mut NodeState) -> bool {
        let durable = state.durable();
        let due: Vec<_> = self.shared.paused.remove_if(|_, before| *before < durable).collect();
        for &(place, _) in &due {
            self.with_group(place, state, |group, cx| {
                group.accept_early(cx);
                group.resume_fetch(cx);
                group.watch_copy(cx);
                cx.shared.wake(place);
            });
        }
        !due.is_empty()
    }
}
