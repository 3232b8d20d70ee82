//! What may be forgotten. Tombstones, headers of expired values and old pairs of clocks exist for the sake of older
//! versions that may still be somewhere. They go once nothing older can be anywhere, and not before (INV-7): there is
//! no grace period, no operator's deadline, and nothing is sent for an expiry.
//!
//! Two marks, each a hybrid time, each growing while a node runs:
//!
//! - **Complete** up to T, at one owner of a partition: it holds every version stamped up to T that any owner held
//!   live, or something newer. So it refuses a version up to T that it does not know: that one was overwritten or
//!   deleted, and then forgotten.
//! - **Stable** up to T: no owner holds, or will ever again take, a version that something stamped up to T replaced.
//!   So what is stamped up to T and holds no live value may be forgotten.
//!
//! How a node comes to know (`S`, `C`, `E` are moments on its own hybrid clock; [`Progress`] does the sums):
//!
//! 1. Every ring member reports its *low watermark* (`node`): whatever it may still send was begun
//!    no earlier. At `S` the least of them, the dead included, is T. A write is stamped after it was begun, so from `S` on
//!    no write stamped up to T is on its way for the first time: all there is of them lies at owners, or travels as a copy that
//!    somebody read from an owner.
//! 2. A comparison with each other owner that began after `S` has ended with both holding the same. Whatever was live
//!    up to T is here: this node is complete up to T. **It never refuses a legitimate late write**: one that begins now
//!    is stamped above the low watermark of its coordinator, which is at least T; a copy on its way is of a version that an
//!    owner held, which the comparison has brought here too.
//! 3. Owners tell each other how far they are complete. At `C` all owners of the partition are, up to T: none of them
//!    takes a version up to T that it does not know, whoever sends it. So such a version is only where it was.
//! 4. A comparison with each other owner that began after `C` has ended at `E`: what this node holds as removed, no other
//!    owner holds as live any more.
//! 5. Every member's low watermark has passed `E`: no copy that was read before is on its way either. T is stable.
//!
//! **A restart** sets *stable* to zero. That only makes a node keep more. How far it is *complete* its disk keeps, behind
//! the data that it is true of, before co-owners hear of it and before anything is forgotten for its sake. So it holds for
//! whatever a crash leaves of the disk, and for an old copy of it: what was forgotten there is still refused. Otherwise
//! owners that restart while another is away to be restored from a backup would take from it what was deleted. It says
//! nothing of a namespace that was not defined then. What others knew of an owner is void as soon as its connection closes.
//! **A repair** sends old versions; it
//! counts in its sender's low watermark by when it *read* them, not by their stamps, which is what step 5 needs. **A
//! client's context** may name pruned pairs and bring them back; they count as young as the write that brought them.
//! **A version in a slice that is about to expire** may be left out of comparisons and then be refused to a replica
//! that lacks it, for its last seconds.
//!
//! Where a namespace bounds the life of its values (`max_ttl_ms`), a header is not needed longer than an older version
//! could live: see `replica/forget`. With one fixed life for all values, headers live no longer than the values.
//!
//! **A change of the ring**: nothing is forgotten of a partition that moves. Whoever comes to own it knows nothing of it at first,
//! and refuses nothing; what others had compared with it counts no more, and all begin again with step 1.
//!
//! Left out: what a message may do that outlives its connection and two rounds of comparisons.

mod sweep;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::ring::Partition;
use moim_storage::{Family, Write};

use crate::api::BatchId;
use crate::copies::{Progress, Track};
use crate::keyspace;
use crate::message::Message;
use crate::options::Options;
use crate::status::StabilityView;
use crate::turn::Turn;
use sweep::Sweep;
pub(crate) use sweep::to_forget;

/// Partitions looked at in one tick, so that a turn stays short.
const PARTITIONS_PER_TICK: usize = 1_024;

/// A member whose watermark is this far behind holds things back, in milliseconds: requests may run that long, and
/// watermarks travel for a while.
const BEHIND_MS: u64 = 90_000;

const _: () = assert!(
    BEHIND_MS > Options::DEFAULT.request_timeout_max_ms as u64,
    "a member is not behind because its clients have patience"
);

/// What a node knows of what may be forgotten.
#[derive(Debug, Default)]
pub(crate) struct Stability {
    /// The least low watermark of all members, as it grew.
    low_watermarks: Track,
    /// How far co-owners said that they are complete, as it grew, on the present connection.
    complete: BTreeMap<NodeId, Track>,
    /// The next partition to look at, and the least that this pass over all has found complete.
    next: u16,
    least: Option<Hlc>,
    /// When this node began to look, in Unix milliseconds.
    started_ms: u64,
    /// Complete up to here in every partition that this node owns.
    own_complete: Hlc,
    /// The batch that keeps that.
    kept_batch: BatchId,
    sweep: Sweep,
}

impl Stability {
    /// A co-owner is complete up to here in every partition that it owns.
    pub(crate) fn on_complete(&mut self, from: NodeId, until: Hlc, turn: &mut Turn) {
        if turn.peers.record_of(from) != turn.placement.version() {
            // By another record, it speaks of other partitions.
            return;
        }
        let at = turn.clock.last();
        if !self.complete.entry(from).or_default().grow(at, until) {
            // It had to begin again: it restarted, or has something to refill.
            self.forget_completeness_of(from, turn);
        }
    }

    /// A peer may restart, and then knows nothing of having been complete.
    pub(crate) fn forget_completeness_of(&mut self, node: NodeId, turn: &mut Turn) {
        self.complete.remove(&node);
        for progress in turn.copies.progress.values_mut() {
            progress.begin_again();
        }
    }

    /// Other nodes own things from now on than by the record of the version `before`, and this one the partitions that it has
    /// `gained`: what it knows nothing of there may be with others. What is under way begins again.
    pub(crate) fn ring_changed(
        &mut self,
        before: u64,
        gained: &BTreeSet<Partition>,
        turn: &mut Turn,
    ) {
        self.complete.clear();
        (self.next, self.least, self.own_complete) = (0, None, Hlc::ZERO);
        let Turn { copies, placement, .. } = turn;
        let all = placement.ring().into_iter().flat_map(|ring| ring.partitions().all());
        for partition in all.filter(|&partition| !placement.is_known_at(before, partition)) {
            copies.comparisons.forget(partition);
        }
        copies.progress.retain(|&partition, progress| {
            progress.begin_again();
            !gained.contains(&partition) && placement.is_in_force_in_any(partition)
        });
        self.write_completeness(turn);
    }

    /// Looks how far things are stable, tells co-owners, and goes on with the sweep. `pending` is this node's low watermark.
    pub(crate) fn advance(&mut self, pending: Hlc, turn: &mut Turn) {
        if self.started_ms == 0 {
            self.started_ms = turn.now.wall_ms;
        }
        let low_watermark = members_low_watermark(pending, turn);
        debug_assert!(low_watermark <= pending, "this node may still send something older");
        self.low_watermarks.grow(turn.clock.last(), low_watermark);
        self.advance_partitions(low_watermark, turn);
        self.tell_completeness(turn);
        self.sweep.go_on(turn);
    }

    fn advance_partitions(&mut self, low_watermark: Hlc, turn: &mut Turn) {
        let count = turn.placement.partition_count();
        let own = turn.own();
        for _ in 0..PARTITIONS_PER_TICK.min(usize::from(count)) {
            let Some(partition) = keyspace::partition(self.next).filter(|_| self.next < count)
            else {
                self.end_pass(turn);
                continue;
            };
            self.next += 1;
            let mut owners = turn.placement.owners_in_any(partition);
            if !owners.contains(&own) {
                continue;
            }
            // Nothing is forgotten of what moves, and what was known of it stays.
            if turn.placement.is_moving(partition) {
                continue;
            }
            owners.retain(|owner| *owner != own);
            let complete = self.advance_partition(partition, &owners, low_watermark, turn);
            let least = self.least.unwrap_or(complete).min(complete);
            self.least = Some(least);
        }
    }

    /// Advances one partition and returns how far it is complete here.
    fn advance_partition(
        &mut self,
        partition: Partition,
        others: &[NodeId],
        low_watermark: Hlc,
        turn: &mut Turn,
    ) -> Hlc {
        debug_assert!(!turn.placement.is_moving(partition), "nothing is forgotten of what moves");
        debug_assert!(!others.contains(&turn.own()), "a node would wait to compare with itself");
        if !turn.copies.is_filled(partition) {
            turn.copies.progress.remove(&partition);
            return Hlc::ZERO;
        }
        let now = turn.clock.last();
        // When the last comparison began after which this node and the other held the same.
        let equal_since = |&other: &NodeId| {
            turn.copies.comparisons.equal_since(other, partition).unwrap_or(Hlc::ZERO)
        };
        let compared = others.iter().map(equal_since).min().unwrap_or(now);
        let everywhere = |at: Hlc| {
            let before = |other| self.complete.get(other).map_or(Hlc::ZERO, |it| it.before(at));
            others.iter().map(before).min().unwrap_or(now)
        };
        let (watermark, everywhere) = (self.low_watermarks.before(compared), everywhere(compared));
        let progress = turn.copies.progress.entry(partition).or_default();
        progress.advance((now, low_watermark), watermark, everywhere);
        progress.complete
    }

    /// All partitions have been looked at: what all of them have reached is what co-owners are told.
    fn end_pass(&mut self, turn: &mut Turn) {
        self.next = 0;
        if let Some(least) = self.least.take() {
            self.own_complete = least;
            self.keep_completeness(turn);
        }
    }

    /// Has the disk keep how far this node is complete: only then does anything rely on it.
    fn keep_completeness(&mut self, turn: &mut Turn) {
        if !turn.copies.progress.values().all(Progress::is_kept) {
            self.write_completeness(turn);
        }
    }

    fn write_completeness(&mut self, turn: &mut Turn) {
        let partitions = turn.copies.progress.iter_mut();
        let reached = partitions.map(|(&at, progress)| (at, progress.keep()));
        let value = keyspace::encode_complete(turn.placement.fingerprint(), reached);
        let (family, key) = (Family::Meta, Bytes::from_static(keyspace::META_COMPLETE));
        self.kept_batch = turn.store.write(Write::Put { family, key, value });
    }

    fn tell_completeness(&self, turn: &mut Turn) {
        let until = self.own_complete;
        debug_assert!(self.kept_batch <= turn.store.last_batch(), "the disk hears of it first");
        for node in turn.placement.co_owners() {
            if turn.peers.is_connected(node) {
                turn.send(node, self.kept_batch, Message::Complete { until });
            }
        }
    }

    /// How far deletions, expired values and old pairs of clocks may be forgotten.
    pub(crate) fn view(&self, turn: &Turn) -> StabilityView {
        let stable = turn.copies.progress.values().map(|progress| progress.stable);
        let until_ms = stable.min().map(Hlc::millis).filter(|&ms| ms > 0);
        let since_ms = until_ms.unwrap_or(self.started_ms);
        let started = self.started_ms > 0;
        let lag_ms = if started { turn.now.wall_ms.saturating_sub(since_ms) } else { 0 };
        StabilityView { until_ms, lag_ms, held_back_by: self.held_back_by(turn) }
    }

    /// The member with the oldest low watermark, if that is old; otherwise an owner that is away or still completing itself.
    fn held_back_by(&self, turn: &Turn) -> Option<NodeId> {
        let members = turn.placement.record().into_iter().flat_map(|record| &record.members);
        let low_watermarks = members.map(|info| info.member.node).map(|node| {
            let low_watermark = turn.gossip.low_watermark([node]);
            (low_watermark, node)
        });
        let oldest_ms = turn.now.wall_ms.saturating_sub(BEHIND_MS);
        let behind =
            low_watermarks.min().filter(|(low_watermark, _)| low_watermark.millis() < oldest_ms);
        let completing = || {
            let said = |node: &NodeId| self.complete.get(node).map(Track::last);
            let nothing = |node: &NodeId| said(node).unwrap_or_default() == Hlc::ZERO;
            turn.placement.co_owners().into_iter().find(nothing)
        };
        behind.map(|(_, node)| node).or_else(completing)
    }
}

/// The least low watermark that any ring member has reported, the dead included until they are removed.
fn members_low_watermark(pending: Hlc, turn: &Turn) -> Hlc {
    if turn.placement.ring().is_none() {
        return Hlc::ZERO;
    }
    let others = turn.placement.co_owners();
    let heard = if others.is_empty() { pending } else { turn.gossip.low_watermark(others) };
    let least = pending.min(heard);
    // A node that lost its disk has lost its clock's bound too: its stamps begin again at the wall clock, which may
    // be behind hybrid time by as much as clocks may differ.
    let lost_bound_ms = 2 * turn.options.max_clock_skew_ms;
    // What is kept for an owner counts by its stamp, and if it is a revision, it goes back to what its writer had read
    // within the time of one request before that.
    let read_ms = u64::from(turn.options.request_timeout_ms);
    let millis = least.millis().saturating_sub(lost_bound_ms + read_ms);
    Hlc::from_millis(millis)
}
