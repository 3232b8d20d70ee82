//! One queue for each other data centre, or *region*, with all writes that no client waits for.
//!
//! An *item* is the write of one key, or the writes of one step. It crosses the link once, to a
//! *relay*: an owner that passes it on to the other owners there. All of them reply to this node.
//! The item is *delivered* once every majority of those owners includes one that has it. The
//! remaining owners get it within their region, from the relay's write retries or by anti-entropy.
//!
//! Invariants:
//!
//! - Replies pace the queue (`link_window`), so little waits in a socket. An item has no deadline.
//! - A queued item holds back the low watermark and the lag.
//! - Dropping an undelivered item leaves a *gap*. The lag then waits for later comparisons.
//! - The first attempts of a key's items leave in order, because a delta needs its predecessor.
//!
//! | file | contents |
//! |---|---|
//! | `items` | the queued writes, their order and their memory |
//! | `queue` | sending items, and handling replies and silence |
//! | `relay` | the receiving side |
//! | `refreshes` | leaving out the values that the relay has |

mod items;
mod queue;
mod refreshes;
mod relay;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::message::{OpId, WriteResult};
use moim_protocol::status::WriteRetryView;
use moim_state::node_state::{NodeState, RemoteWrite};

use super::Replica;
use queue::RegionQueue;
pub(super) use refreshes::AbridgedItems;

/// The state of one queue, as the lag needs it. Times are on the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct QueueProgress {
    /// When the queue last dropped an undelivered item.
    pub gap_mono_ms: Option<u64>,
    /// No queued write began before this time. It is `None` if that is unknown.
    pub oldest_mono_ms: Option<u64>,
    pub has_backlog: bool,
}

/// The queues of the regions that this node has had a write for.
#[derive(Debug, Default)]
pub(super) struct RegionQueues(Vec<RegionQueue>);

impl RegionQueues {
    pub(super) fn iter(&self) -> impl Iterator<Item = &RegionQueue> {
        self.0.iter()
    }

    /// The start of the oldest request that has an item.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.iter().filter_map(|queue| Some(queue.items.oldest()?.begun)).min()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.iter().map(|queue| queue.items.bytes()).sum()
    }

    /// The items for the regions of the chosen members, except first attempts in flight.
    pub(super) fn waiting_for(&self, is_chosen: impl Fn(&[NodeId]) -> bool) -> u64 {
        self.iter().filter(|queue| is_chosen(queue.members())).map(RegionQueue::waiting).sum()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.iter().map(RegionQueue::in_flight).sum()
    }

    pub(super) fn views(&self, limit: usize, state: &NodeState) -> Vec<WriteRetryView> {
        self.iter().flat_map(|queue| queue.views(state).take(limit)).collect()
    }

    /// Lets the failed items of a region be sent at once, because one of its members is back.
    pub(super) fn resume_for(&mut self, member: NodeId) {
        for queue in self.0.iter_mut().filter(|queue| queue.members().contains(&member)) {
            queue.items.retry_all();
        }
    }

    /// Stops waiting for the replies of the nodes that are lost.
    pub(super) fn give_up_on(&mut self, is_lost: impl Fn(NodeId) -> bool, state: &mut NodeState) {
        for queue in &mut self.0 {
            queue.give_up_on(&is_lost, state);
        }
    }

    pub(super) fn ring_changed(&mut self, before: u64, is_excluded: bool, state: &mut NodeState) {
        if is_excluded {
            self.0.clear();
        }
        for queue in &mut self.0 {
            queue.ring_changed(before, state);
        }
    }
}

impl Replica {
    /// Queues a write for the region of `owner`.
    pub fn queue_for_region(&mut self, owner: NodeId, write: &RemoteWrite, state: &mut NodeState) {
        let Some(region) = state.remote_region_of(owner) else { return };
        let queues = &mut self.region_queues.0;
        let index = queues.iter().position(|it| it.region == region).unwrap_or_else(|| {
            queues.push(RegionQueue::new(region, state));
            queues.len() - 1
        });
        queues[index].add(write, state);
    }

    /// Sends the items that the windows admit, and enforces the memory limit. Called when a turn
    /// ends, so that the writes of one step are together.
    #[inline]
    pub fn advance_region_queues(&mut self, state: &mut NodeState) {
        if self.region_queues.0.is_empty() || state.halted.is_some() {
            return;
        }
        for queue in &mut self.region_queues.0 {
            queue.advance(state);
        }
        self.trim_region_queues(state);
    }

    /// The write retries and the queues share one limit. Each can claim half of it.
    pub(super) fn retry_bytes_max(&self, state: &NodeState) -> u64 {
        let limit_bytes = state.options.tasks_bytes_max;
        limit_bytes - self.region_queues.bytes().min(limit_bytes / 2)
    }

    fn trim_region_queues(&mut self, state: &mut NodeState) {
        self.write_retries.trim(self.retry_bytes_max(state), &mut state.stats);
        let limit_bytes = state.options.tasks_bytes_max - self.write_retries.bytes();
        while self.region_queues.bytes() > limit_bytes {
            let queues = self.region_queues.0.iter_mut().filter(|it| it.may_shrink(state));
            let Some(largest) = queues.max_by_key(|it| it.items.bytes()) else { return };
            largest.drop_oldest(state);
        }
    }

    /// Handles an owner's results for the keys of an item. Returns whether `op` belongs to an item.
    pub fn on_region_reply<'a>(
        &mut self,
        from: NodeId,
        op: OpId,
        results: impl Iterator<Item = &'a WriteResult>,
        state: &mut NodeState,
    ) -> bool {
        let mut queues = self.region_queues.0.iter_mut();
        let Some(queue) = queues.find(|queue| queue.awaits(op, state)) else { return false };
        queue.on_reply(from, op, results, state);
        true
    }

    /// Whether the reachable regions have all queued writes that began up to this time.
    pub fn has_delivered_to_regions(&self, until: Hlc, state: &NodeState) -> bool {
        let mut reachable = self
            .region_queues
            .iter()
            .filter(|queue| queue.members().iter().any(|&it| state.is_linked(it)));
        reachable.all(|queue| queue.items.oldest().is_none_or(|item| item.begun > until))
    }

    /// The state of the queue for a region.
    pub fn queue_progress(&self, region: &str, state: &NodeState) -> QueueProgress {
        let queue = self.region_queues.iter().find(|queue| queue.region == region);
        let oldest = queue.and_then(|queue| queue.items.oldest());
        QueueProgress {
            gap_mono_ms: queue.and_then(|queue| queue.gap_mono_ms),
            oldest_mono_ms: oldest.map_or(Some(state.now.mono_ms), |item| item.begun_mono_ms),
            has_backlog: queue.is_some_and(|queue| queue.has_backlog(state)),
        }
    }
}
