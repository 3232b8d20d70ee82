//! Decides when tombstones, headers of expired values and old version vector pairs can be forgotten.
//!
//! This metadata exists to override older versions that may still be somewhere in the cluster. It is removed once no
//! older version can exist anywhere, and never earlier (INV-7). There is no grace period and no repair deadline for
//! operators, and expiry sends no messages.
//!
//! Two hybrid timestamps describe each partition. Both only increase while a node runs.
//!
//! - An owner is **complete** up to T if it has every version stamped up to T that was live at any owner, or a newer
//!   version. It can then reject any unknown version stamped up to T, because that version must have been overwritten
//!   or deleted, and then forgotten.
//! - A partition is **stable** up to T if no owner holds, or will ever accept, a version that was replaced by a write
//!   stamped up to T. Anything stamped up to T that has no live value can then be forgotten.
//!
//! # How a time becomes stable
//!
//! `S`, `C` and `E` are times on the node's own hybrid clock. [`Progress`] does the calculation.
//!
//! 1. Every ring member reports a *low watermark* (see `node`): everything that it may still send was started at or
//!    after that time. At `S`, the lowest watermark, including those of dead members, is T. A write is stamped after it
//!    starts, so from `S` on, no write stamped up to T is in flight for the first time. Each such write is either
//!    stored at an owner or travelling as a copy read from an owner.
//! 2. The node finishes a comparison with each other owner that began after `S`. It now has everything that was live up
//!    to T, so it is complete up to T. **It never rejects a legitimate late write.** A new write is stamped above its
//!    coordinator's low watermark, which is at least T. A copy in flight comes from an owner, so the comparison has
//!    already brought that version here.
//! 3. Owners tell each other how far they are complete. At `C`, all owners of the partition are complete up to T. None
//!    of them accepts an unknown version stamped up to T from any sender, so such a version cannot spread.
//! 4. At `E`, the node finishes a comparison with each other owner that began after `C`. No other owner now holds a
//!    live version that this node has as removed.
//! 5. Every member's low watermark passes `E`, so no copy that was read earlier is still in flight. T is now stable.
//!
//! # Special cases
//!
//! **A restart** resets *stable* to zero, which only makes the node keep more. *Complete* is written to disk after the
//! data that it describes, before other owners are told, and before anything is forgotten because of it. It is
//! therefore valid for whatever a crash leaves on the disk, and for an old copy of the disk: versions that were
//! forgotten there are still rejected. Without this, owners that restart while another owner is being restored from a
//! backup would accept deleted values from it. The stored time does not apply to namespaces that were defined later.
//! Peers discard what they know of an owner's completeness when its connection closes.
//!
//! **A repair** sends old versions. They hold back the sender's low watermark by the time at which it *read* them, not
//! by their timestamps, which is what step 5 needs.
//!
//! **A client's context** can bring back pruned pairs. They then count as being as recent as the write that brought
//! them.
//!
//! **A version whose slice is about to expire** may be skipped by comparisons. For its last few seconds, a replica that
//! lacks it may then reject it.
//!
//! **A maximum lifetime** (`max_ttl_ms`) means that a header is needed only as long as an older version could live; see
//! `replica/forget`. A new limit counts only once no stored value outlives it (`ring_change/lifetimes`). If all values
//! have the same fixed lifetime, headers live no longer than their values.
//!
//! **An absent member or a failed link** stops the stable time. Expired collections then keep only
//! their heads where that is safe; see `replica/shrink`.
//!
//! **A ring change** stops anything from being forgotten in the partitions that move. A new owner knows nothing about
//! the partition at first and rejects nothing. Earlier comparisons no longer count, and all owners start again at step
//! 1.
//!
//! The protocol does not guard against a message that outlives both its connection and two rounds of comparisons.

mod sweep;

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::ring::Partition;
use moim_protocol::api::BatchId;
use moim_protocol::keyspace;
use moim_protocol::message::Message;
use moim_protocol::options::Options;
use moim_protocol::status::StabilityView;
use moim_state::completeness::{Progress, Track};
use moim_state::node_state::NodeState;
use moim_storage::{Family, Write};

pub use sweep::MayForget;
use sweep::Sweep;

/// The number of partitions processed per tick, which keeps a turn short.
const PARTITIONS_PER_TICK: usize = 1_024;

/// A member whose low watermark is older than this is reported as holding back stability. The limit allows for the
/// longest requests, and for the time that watermarks take to spread.
const BEHIND_MS: u64 = 90_000;

const _: () = assert!(
    BEHIND_MS > Options::DEFAULT.request_timeout_max_ms as u64,
    "a long request timeout must not make a member look behind"
);

/// The state from which a node works out what it can forget.
#[derive(Debug, Default)]
pub struct Stability {
    /// The history of the lowest low watermark of all members.
    low_watermarks: Track,
    /// The history of how far each co-owner has reported being complete, on its current connection.
    complete: VecMap<NodeId, Track>,
    /// The next partition to process. `least` is the lowest completeness found so far in this pass.
    next: u16,
    least: Option<Hlc>,
    /// When this node started tracking stability, in Unix milliseconds.
    started_ms: u64,
    /// The time up to which this node is complete in all partitions that it owns.
    own_complete: Hlc,
    /// The batch that writes the completeness to disk.
    kept_batch: BatchId,
    /// The time up to which all partitions are stable.
    stable: Hlc,
    sweep: Sweep,
}

impl Stability {
    /// Handles a co-owner's report that it is complete up to `until` in all its partitions.
    pub fn on_complete(&mut self, from: NodeId, until: Hlc, state: &mut NodeState) {
        if state.peers.record_of(from) != state.placement.version() {
            // The peer has a different record, so its report is about other partitions.
            return;
        }
        let at = state.clock.last();
        if !self.complete.entry(from).or_default().grow(at, until) {
            // The peer has started again from zero, because it restarted or is refilling.
            self.forget_completeness_of(from, state);
        }
    }

    /// Discards a peer's reported completeness, because the peer may restart and lose it.
    pub fn forget_completeness_of(&mut self, node: NodeId, state: &mut NodeState) {
        self.complete.remove(&node);
        for progress in state.completeness.progress.values_mut() {
            progress.begin_again();
        }
    }

    /// Restarts the calculation after ownership has changed from the record with version `before`. This node has no
    /// completeness in the partitions that it has `gained`, because other nodes may hold versions that it has not seen.
    pub fn ring_changed(
        &mut self,
        before: u64,
        gained: &BTreeSet<Partition>,
        state: &mut NodeState,
    ) {
        self.complete.clear();
        (self.next, self.least, self.own_complete) = (0, None, Hlc::ZERO);
        let NodeState { completeness, placement, .. } = state;
        let all = placement.ring().into_iter().flat_map(|ring| ring.partitions().all());
        for partition in all.filter(|&partition| !placement.is_known_at(before, partition)) {
            completeness.comparisons.forget(partition);
        }
        completeness.progress.retain(|&partition, progress| {
            progress.begin_again();
            !gained.contains(&partition) && placement.is_in_force_in_any(partition)
        });
        self.stable = least_stable(state);
        self.write_completeness(state);
    }

    /// Advances stability, and reports completeness to co-owners. `pending` is this node's low
    /// watermark.
    pub fn advance(&mut self, pending: Hlc, state: &mut NodeState) {
        if self.started_ms == 0 {
            self.started_ms = state.now.wall_ms;
        }
        let low_watermark = members_low_watermark(pending, state);
        debug_assert!(low_watermark <= pending, "this node may still send something older");
        self.low_watermarks.grow(state.clock.last(), low_watermark);
        self.advance_partitions(low_watermark, state);
        self.stable = least_stable(state);
        self.tell_completeness(state);
    }

    fn advance_partitions(&mut self, low_watermark: Hlc, state: &mut NodeState) {
        let count = state.placement.partition_count();
        let own = state.own();
        for _ in 0..PARTITIONS_PER_TICK.min(usize::from(count)) {
            let Some(partition) = keyspace::partition(self.next).filter(|_| self.next < count)
            else {
                self.end_pass(state);
                continue;
            };
            self.next += 1;
            let mut owners = state.placement.owners_in_any(partition);
            if !owners.contains(&own) {
                continue;
            }
            // Nothing is forgotten in a moving partition, and its progress stays as it is.
            if state.placement.is_moving(partition) {
                continue;
            }
            owners.retain(|owner| *owner != own);
            let complete = self.advance_partition(partition, &owners, low_watermark, state);
            let least = self.least.unwrap_or(complete).min(complete);
            self.least = Some(least);
        }
    }

    /// Advances one partition and returns the time up to which it is complete on this node.
    fn advance_partition(
        &mut self,
        partition: Partition,
        others: &[NodeId],
        low_watermark: Hlc,
        state: &mut NodeState,
    ) -> Hlc {
        debug_assert!(!state.placement.is_moving(partition), "the partition is moving");
        debug_assert!(!others.contains(&state.own()), "a node would wait to compare with itself");
        if !state.completeness.is_filled(partition) {
            state.completeness.progress.remove(&partition);
            return Hlc::ZERO;
        }
        let now = state.clock.last();
        // The start of the last comparison that found this node and the other equal.
        let equal_since = |&other: &NodeId| {
            state.completeness.comparisons.equal_since(other, partition).unwrap_or(Hlc::ZERO)
        };
        let compared = others.iter().map(equal_since).min().unwrap_or(now);
        let everywhere = |at: Hlc| {
            let before = |other| self.complete.get(other).map_or(Hlc::ZERO, |it| it.before(at));
            others.iter().map(before).min().unwrap_or(now)
        };
        let (watermark, everywhere) = (self.low_watermarks.before(compared), everywhere(compared));
        let report = |other: &NodeId| self.complete.get(other).map_or(Hlc::ZERO, Track::last);
        let reported = others.iter().map(report).min().unwrap_or(now);
        let progress = state.completeness.progress.entry(partition).or_default();
        progress.advance((now, low_watermark), watermark, everywhere);
        progress.shared = progress.shared.max(reported.min(progress.complete));
        progress.complete
    }

    /// Ends a pass over all partitions. Their lowest completeness becomes the value that is reported to co-owners.
    fn end_pass(&mut self, state: &mut NodeState) {
        self.next = 0;
        if let Some(least) = self.least.take() {
            self.own_complete = least;
            self.keep_completeness(state);
        }
    }

    /// Writes the completeness to disk if it has changed. Nothing may rely on it before that.
    fn keep_completeness(&mut self, state: &mut NodeState) {
        if !state.completeness.progress.values().all(Progress::is_kept) {
            self.write_completeness(state);
        }
    }

    /// Stores the progress, which is valid only with the current version of the record.
    pub fn write_completeness(&mut self, state: &mut NodeState) {
        let shared =
            state.completeness.progress.values().map(|it| it.shared).min().unwrap_or_default();
        let partitions = state.completeness.progress.iter_mut();
        let reached = partitions.map(|(&at, progress)| (at, progress.keep()));
        let value = keyspace::encode_complete(state.placement.fingerprint(), reached, shared);
        let (family, key) = (Family::Meta, Bytes::from_static(keyspace::META_COMPLETE));
        self.kept_batch = state.store.write(Write::Put { family, key, value });
    }

    fn tell_completeness(&self, state: &mut NodeState) {
        let until = self.own_complete;
        debug_assert!(
            self.kept_batch <= state.store.last_batch(),
            "the complete time was not written"
        );
        for node in state.placement.co_owners().to_vec() {
            if state.peers.is_connected(node) {
                state.send(node, self.kept_batch, Message::Complete { until });
            }
        }
    }

    /// Reports up to what time deletions, expired values and old version vector pairs can be forgotten.
    pub fn view(&self, state: &NodeState) -> StabilityView {
        let until_ms = Some(self.stable.millis()).filter(|&ms| ms > 0);
        StabilityView {
            until_ms,
            lag_ms: self.lag_ms(state),
            held_back_by: self.held_back_by(state),
        }
    }

    /// How far the stable time is behind the clock, in milliseconds.
    pub fn lag_ms(&self, state: &NodeState) -> u64 {
        match (self.started_ms, self.stable.millis()) {
            (0, _) => 0,
            (since_ms, 0) | (_, since_ms) => state.now.wall_ms.saturating_sub(since_ms),
        }
    }

    /// Returns the member that is holding back stability: the one with the oldest low watermark if that is too old, and
    /// otherwise a co-owner that is disconnected or not yet complete.
    fn held_back_by(&self, state: &NodeState) -> Option<NodeId> {
        let members = state.placement.record().into_iter().flat_map(|record| &record.members);
        let low_watermarks = members.map(|info| info.member.node).map(|node| {
            let low_watermark = state.gossip.low_watermark([node]);
            (low_watermark, node)
        });
        let oldest_ms = state.now.wall_ms.saturating_sub(BEHIND_MS);
        let behind =
            low_watermarks.min().filter(|(low_watermark, _)| low_watermark.millis() < oldest_ms);
        let completing = || {
            let said = |node: &NodeId| self.complete.get(node).map(Track::last);
            let nothing = |node: &NodeId| said(node).unwrap_or_default() == Hlc::ZERO;
            state.placement.co_owners().iter().copied().find(nothing)
        };
        behind.map(|(_, node)| node).or_else(completing)
    }
}

fn least_stable(state: &NodeState) -> Hlc {
    state.completeness.progress.values().map(|progress| progress.stable).min().unwrap_or(Hlc::ZERO)
}

/// Returns the lowest low watermark of the ring's members, less a safety margin. Dead members count until they are
/// removed.
fn members_low_watermark(pending: Hlc, state: &NodeState) -> Hlc {
    if state.placement.ring().is_none() {
        return Hlc::ZERO;
    }
    // Any member can coordinate a write, so all of them count.
    let others = state.placement.other_members();
    let heard = if others.is_empty() { pending } else { state.gossip.low_watermark(others) };
    let least = pending.min(heard);
    // A node that lost its disk has also lost its clock bound. Its timestamps restart at the wall
    // clock, which may be behind hybrid time by the tolerated clock skew.
    let lost_bound_ms = 2 * state.options.max_clock_skew_ms;
    // A hint counts by its timestamp. If it is a revision, its base was read up to one request
    // timeout earlier.
    let read_ms = u64::from(state.options.request_timeout_ms);
    let millis = least.millis().saturating_sub(lost_bound_ms + read_ms);
    Hlc::from_millis(millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_time_is_the_lowest_complete_time_of_all_owners() {
        let stability = &mut Stability::default();
        let state = &mut NodeState::first_of_three();
        let partition = keyspace::partition(0).unwrap();
        state.completeness.rejoin_check = None;
        let own = Progress::complete_up_to(Hlc::from_millis(50));
        state.completeness.progress.insert(partition, own);
        for (owner, complete_ms, shared_ms) in [(2, 70, 0), (3, 20, 20), (3, 60, 50)] {
            stability.on_complete(NodeId(owner), Hlc::from_millis(complete_ms), state);
            stability.advance_partition(partition, &[NodeId(2), NodeId(3)], Hlc::ZERO, state);
            assert_eq!(state.completeness.progress[&partition].shared.millis(), shared_ms);
        }
    }
}
