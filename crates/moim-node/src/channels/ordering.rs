//! Holds a batch until the items that it follows have been released.
//!
//! A publisher follows only items that were published earlier, so no batches wait for each other. If an awaited item does not
//! arrive, it counts as a gap.

use std::collections::VecDeque;

use moim_core::maps::VecMap;
use moim_protocol::pubsub::{Batch, Publisher};
use moim_state::node_state::NodeState;

use super::routes::Route;
use super::streams::Streams;

/// A batch that has arrived. It has no items if they were all duplicates.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) batch: Batch,
    /// The route and the numbers to confirm, if a relay has brought it.
    pub(super) detour: Option<(Route, std::ops::Range<u64>)>,
    pub(super) mono_ms: u64,
}

impl Arrival {
    pub(super) fn has_messages(&self) -> bool {
        self.batch.items.iter().any(|item| !item.publications().is_empty())
    }
}

#[derive(Debug, Default)]
pub(super) struct Held {
    /// The batches of each publisher, each with the value of `awake_ms` at its arrival.
    queues: VecMap<Publisher, VecDeque<(Arrival, u64)>>,
    bytes: usize,
    /// A clock that stands still while this node is paused.
    awake_ms: u64,
}

impl Held {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, from: Publisher, arrival: Arrival) {
        self.bytes += arrival.batch.weight() + size_of::<Arrival>();
        self.queues.entry(from).or_default().push_back((arrival, self.awake_ms));
    }

    pub(super) fn on_tick(&mut self, state: &NodeState) {
        self.awake_ms += u64::from(state.options.ping_interval_ms);
        self.queues.retain(|_, queue| !queue.is_empty());
    }

    /// The number of a publisher's items that have been released or skipped.
    pub(super) fn released(&self, publisher: Publisher, streams: &Streams) -> u64 {
        let first_held = self.queues.get(&publisher).and_then(VecDeque::front);
        first_held.map_or_else(|| streams.expected(publisher), |(it, _)| it.batch.first)
    }

    /// The publishers whose items a batch still waits for.
    fn awaited(
        &self,
        batch: &Batch,
        streams: &Streams,
        state: &NodeState,
    ) -> impl Iterator<Item = Publisher> {
        let is_awaited = move |&&(publisher, position): &&(Publisher, u64)| {
            let released = self.released(publisher, streams);
            // The items of this node's earlier runs are older than all its subscriptions.
            released < position && (publisher.0 != state.own() || publisher.1 == state.run)
        };
        batch.after.iter().filter(is_awaited).map(|&(publisher, _)| publisher)
    }

    /// The first batch of each publisher, if it follows no missing item.
    pub(super) fn ready<'a>(
        &'a self,
        streams: &'a Streams,
        state: &'a NodeState,
    ) -> impl Iterator<Item = (Publisher, &'a Arrival)> {
        let first = self.queues.iter().filter_map(|(&from, queue)| Some((from, &queue.front()?.0)));
        first.filter(move |(_, it)| self.awaited(&it.batch, streams, state).next().is_none())
    }

    /// A publisher whose first batch has waited for too long.
    pub(super) fn overdue(&self, streams: &Streams, state: &NodeState) -> Option<Publisher> {
        self.find(|batch, waited_ms| {
            let is_lost = |(node, _): Publisher| Route::find(node, state).is_none();
            waited_ms
                > 2 * u64::from(state.options.request_timeout_ms.max(state.options.silence_ms))
                || (waited_ms > 2 * u64::from(state.options.silence_ms)
                    && self.awaited(batch, streams, state).any(is_lost))
        })
    }

    /// Finds a publisher by its first batch and the milliseconds for which that has waited.
    fn find(&self, is_wanted: impl Fn(&Batch, u64) -> bool) -> Option<Publisher> {
        self.queues.iter().find_map(|(&publisher, queue)| {
            let (first, since_ms) = queue.front()?;
            is_wanted(&first.batch, self.awake_ms - since_ms).then_some(publisher)
        })
    }

    pub(super) fn pop(&mut self, from: Publisher) -> Option<Arrival> {
        let (arrival, _) = self.queues.get_mut(&from)?.pop_front()?;
        self.bytes -= arrival.batch.weight() + size_of::<Arrival>();
        Some(arrival)
    }
}
