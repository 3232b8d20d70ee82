//! Sends the items of one region, and handles the owners' replies and silence.

use std::collections::{BTreeMap, VecDeque};

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::{OpId, WriteResult};
use moim_protocol::rule::Safeguard;
use moim_protocol::status::WriteRetryView;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, RemoteWrite, Timer};
use moim_state::owners::{Owners, meets_every_majority};

use super::items::{Item, Items};
use super::relay::{self, SLOWEST_BYTES_PER_MS};
use crate::link_window::{WRITES, Window};
use crate::replica::Replica;

/// The most items that one turn examines.
const TURN_ITEMS_MAX: usize = 512;

/// A stub leaves the window after this long, because its owners may be fetching elements.
const STUB_MS: u64 = 500;

/// After so many attempts, a stub is left to anti-entropy.
const STUB_ATTEMPTS_MAX: u32 = 4;

/// A queue has a backlog if an item has waited this long for its first attempt.
const BACKLOG_MS: u64 = 1_000;

/// One attempt to deliver an item.
#[derive(Debug)]
struct Flight {
    item: u64,
    relay: NodeId,
    awaited: Owners,
    sent_mono_ms: u64,
    bytes: u64,
    /// The part of the window that the attempt still holds.
    reserved_bytes: u64,
    has_reply: bool,
    /// Whether an owner has rejected the item for a reason that another attempt would meet too.
    is_hopeless: bool,
}

/// The queue of one region.
#[derive(Debug)]
pub(in crate::replica) struct RegionQueue {
    pub(super) region: String,
    /// The region's members, sorted.
    members: Vec<NodeId>,
    pub(in crate::replica) items: Items,
    /// The attempts in the order in which they were sent (see [`flight_number`]).
    flights: BTreeMap<u64, Flight>,
    first_attempts: u64,
    stub_flights: VecDeque<u64>,
    /// The latest attempt through each relay that has got a reply. All earlier ones have arrived.
    answered: VecMap<NodeId, u64>,
    /// When the oldest attempt last got a reply. The next one has been behind it until then.
    progress_mono_ms: u64,
    window: Window,
    pub(super) gap_mono_ms: Option<u64>,
}

/// Operation ids count from the run's random number, and may wrap.
fn flight_number(op: OpId, state: &NodeState) -> u64 {
    op.0.wrapping_sub(state.run)
}

impl RegionQueue {
    pub(super) fn new(region: &str, state: &NodeState) -> Self {
        Self {
            region: region.to_owned(),
            members: state.members_in(region),
            items: Items::default(),
            flights: BTreeMap::new(),
            first_attempts: 0,
            stub_flights: VecDeque::new(),
            answered: VecMap::new(),
            progress_mono_ms: 0,
            window: Window::new(WRITES),
            gap_mono_ms: None,
        }
    }

    pub(super) fn add(&mut self, write: &RemoteWrite, state: &NodeState) {
        if !Self::keeps_failed(&write.target, state) && !self.is_reachable(state) {
            return self.note_gap(state);
        }
        self.items.add(write, state);
    }

    /// Whether a write gets more than one attempt. The writes of a cache would displace those of
    /// other namespaces, and flood the owners with evicted keys.
    fn keeps_failed(target: &Target, state: &NodeState) -> bool {
        state.options.tasks_bytes_max > 0 && !state.evicts(target.namespace)
    }

    pub(super) fn advance(&mut self, state: &mut NodeState) {
        self.release_stubs(state);
        self.end_silent_flights(state);
        self.items.retry_if_due(state.now.mono_ms);
        if self.items.next().is_none() {
            return;
        }
        if !self.is_reachable(state) {
            return self.window.restart();
        }
        for _ in 0..TURN_ITEMS_MAX {
            let has_room = self.window.is_open() || !state.keeps(Safeguard::PacedRegions);
            let (Some(id), true) = (self.items.next(), has_room) else { return };
            self.items.take(id);
            self.send(id, state);
        }
        state.timers.set(state.now.mono_ms + 1, Timer::RegionQueues);
    }

    /// Sends an item to the owners that lack it, unless it is outdated or they are unreachable.
    fn send(&mut self, id: u64, state: &mut NodeState) {
        let Some(item) = self.items.get(id) else { return };
        if self.is_delivered(item, state) {
            return self.items.remove(id);
        }
        let has_waited = item.queued_mono_ms + BACKLOG_MS <= state.now.mono_ms;
        if has_waited && item.writes.iter().all(|it| Replica::is_outdated(&it.0, &it.1, state)) {
            // The owners may hold an older value, which only anti-entropy now replaces.
            self.note_gap(state);
            state.stats.tasks_done += 1;
            return self.items.remove(id);
        }
        let mut lacking = self.owners_of(item.target(), state);
        lacking.retain(|owner| !item.stored_by.contains(owner));
        let awaited: Owners = lacking.iter().copied().filter(|&it| state.can_ask(it)).collect();
        if awaited.is_empty() {
            return self.retry_later(id, state.options.task_retry_max_ms, state);
        }
        let relay = relay::choose(&awaited, item.attempts, state);
        let op = state.next_op();
        let bytes = relay::send(op, item, relay, &lacking, state);
        let number = flight_number(op, state);
        if item.has_stub {
            self.stub_flights.push_back(number);
        }
        self.first_attempts += u64::from(item.attempts == 0);
        if let Some(item) = self.items.get_mut(id) {
            item.attempts = item.attempts.saturating_add(1);
        }
        self.window.reserve(bytes, state.now.mono_ms);
        let flight = Flight {
            item: id,
            relay,
            awaited,
            sent_mono_ms: state.now.mono_ms,
            bytes,
            reserved_bytes: bytes,
            has_reply: false,
            is_hopeless: false,
        };
        self.flights.insert(number, flight);
    }

    pub(super) fn awaits(&self, op: OpId, state: &NodeState) -> bool {
        self.flights.contains_key(&flight_number(op, state))
    }

    pub(super) fn on_reply<'a>(
        &mut self,
        from: NodeId,
        op: OpId,
        mut results: impl Iterator<Item = &'a WriteResult>,
        state: &mut NodeState,
    ) {
        let number = flight_number(op, state);
        let now_ms = state.now.mono_ms;
        if self.flights.first_key_value().is_some_and(|(&first, _)| first == number) {
            self.progress_mono_ms = now_ms;
        }
        let Some(flight) = self.flights.get_mut(&number) else { return };
        let answered = self.answered.entry(flight.relay).or_default();
        *answered = number.max(*answered);
        let Some(item) = self.items.get_mut(flight.item) else { return };
        // An owner that rejects a version as forgotten knows that it was replaced. An owner that
        // has refilled only from its own region serves local reads.
        let refusal = results.find_map(|result| match result {
            WriteResult::Stored
            | WriteResult::Superseded { .. }
            | WriteResult::Refused(ReplicaError::Forgotten | ReplicaError::Regional(_)) => None,
            WriteResult::Refused(why) => Some(why),
        });
        match refusal {
            None if !item.stored_by.contains(&from) => item.stored_by.push(from),
            Some(ReplicaError::TooLarge | ReplicaError::CatchUp) => flight.is_hopeless = true,
            _ => {}
        }
        // Only overload is a reason to send less to the other owners too.
        if refusal != Some(&ReplicaError::Overloaded)
            && !std::mem::replace(&mut flight.has_reply, true)
        {
            let bytes_max = state.options.tasks_in_flight_bytes_max;
            self.window.on_reply(flight.bytes, flight.sent_mono_ms, now_ms, bytes_max);
            self.window.release(std::mem::take(&mut flight.reserved_bytes));
        }
        flight.awaited.retain(|owner| *owner != from);
        let id = flight.item;
        if refusal == Some(&ReplicaError::LacksValue) && item.attempts == 1 {
            self.flights.remove(&number);
            self.first_attempts -= 1;
            self.items.send_whole(id);
        } else if flight.awaited.is_empty()
            || self.items.get(id).is_some_and(|item| self.is_delivered(item, state))
        {
            self.end_flight(number, state);
        }
    }

    /// Ends an attempt, and removes its item or keeps it for another one.
    fn end_flight(&mut self, number: u64, state: &mut NodeState) {
        let Some(flight) = self.flights.remove(&number) else { return };
        if !flight.has_reply && flight.reserved_bytes > 0 {
            self.window.shrink(flight.sent_mono_ms, state.now.mono_ms);
        }
        self.window.release(flight.reserved_bytes);
        let item = self.items.get(flight.item).expect("an item stays while it is in flight");
        let attempts = item.attempts;
        self.first_attempts -= u64::from(attempts == 1);
        if self.is_delivered(item, state) {
            let has_waited = attempts > 1 || item.queued_mono_ms < flight.sent_mono_ms;
            state.stats.tasks_done += u64::from(has_waited);
            self.items.remove(flight.item);
        } else if flight.is_hopeless || (item.has_stub && attempts >= STUB_ATTEMPTS_MAX) {
            self.drop_item(flight.item, state);
        } else {
            let delay_ms = state.options.task_retry_ms.saturating_mul(1 << (attempts.min(10) - 1));
            self.retry_later(flight.item, delay_ms.min(state.options.task_retry_max_ms), state);
            if attempts > 1 && self.items.is_waiting(flight.item) {
                self.items.pause();
            }
        }
    }

    fn retry_later(&mut self, id: u64, delay_ms: u32, state: &mut NodeState) {
        if self.items.get(id).is_some_and(|item| Self::keeps_failed(item.target(), state)) {
            self.items.park(id, state.now.mono_ms + u64::from(delay_ms));
        } else {
            self.note_gap(state);
            self.items.remove(id);
        }
    }

    /// Ends the oldest attempts if their replies are overdue.
    fn end_silent_flights(&mut self, state: &mut NodeState) {
        let usual_ms = 2 * u64::from(state.options.request_timeout_ms);
        while let Some((&number, flight)) = self.flights.first_key_value() {
            // A link may be slower than any reply has shown yet.
            let attempts = self.items.get(flight.item).map_or(1, |item| item.attempts.min(4));
            let waited_ms = state.now.mono_ms - flight.sent_mono_ms.max(self.progress_mono_ms);
            let has_arrived = self.answered.get(&flight.relay).is_some_and(|&it| it >= number);
            let transit_ms = if has_arrived { 0 } else { flight.bytes / SLOWEST_BYTES_PER_MS };
            let allowed_ms = usual_ms * u64::from(attempts)
                + self.window.latest_ms().min(4 * usual_ms)
                + transit_ms;
            let is_heard = state.peers.is_up(flight.relay) || state.can_supply(flight.relay);
            if waited_ms < allowed_ms && is_heard {
                return;
            }
            self.end_flight(number, state);
        }
    }

    /// Keeps the stubs that wait for a fetch from holding up other keys.
    fn release_stubs(&mut self, state: &NodeState) {
        while let Some(number) = self.stub_flights.front() {
            if let Some(flight) = self.flights.get_mut(number) {
                let allowed_ms = STUB_MS + flight.reserved_bytes / SLOWEST_BYTES_PER_MS;
                if state.now.mono_ms < flight.sent_mono_ms + allowed_ms {
                    return;
                }
                self.window.release(std::mem::take(&mut flight.reserved_bytes));
            }
            self.stub_flights.pop_front();
        }
    }

    pub(super) fn give_up_on(&mut self, is_lost: &dyn Fn(NodeId) -> bool, state: &mut NodeState) {
        let mut ended = Vec::new();
        for (&number, flight) in &mut self.flights {
            flight.awaited.retain(|owner| !is_lost(*owner));
            if flight.awaited.is_empty() || is_lost(flight.relay) {
                ended.push(number);
            }
        }
        for number in ended {
            self.end_flight(number, state);
        }
    }

    /// Starts the items again whose owners have changed since the record `before`, and removes
    /// those that have no owner in the region any more.
    pub(super) fn ring_changed(&mut self, before: u64, state: &mut NodeState) {
        self.members = state.members_in(&self.region);
        let is_affected = |target: &Target| {
            !state.placement.is_known_at(before, target.partition)
                || self.owners_of(target, state).is_empty()
        };
        let affected = self.items.iter().filter(|(_, item)| is_affected(item.target()));
        let affected: Vec<u64> = affected.map(|(id, _)| id).collect();
        let flights = self.flights.iter().filter(|it| affected.binary_search(&it.1.item).is_ok());
        for number in flights.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.end_flight(number, state);
        }
        for id in affected {
            if let Some(item) = self.items.get_mut(id) {
                item.stored_by.clear();
            }
            if self.items.get(id).is_some_and(|item| self.is_delivered(item, state)) {
                self.items.remove(id);
            }
        }
        self.items.retry_all();
    }

    /// Whether the memory limit may drop an item. A working link always has room for a burst.
    pub(super) fn may_shrink(&self, state: &NodeState) -> bool {
        let is_burst = self.items.bytes() <= 2 * state.options.tasks_in_flight_bytes_max
            && self.is_reachable(state);
        !is_burst && self.items.first_waiting().is_some()
    }

    pub(super) fn drop_oldest(&mut self, state: &mut NodeState) {
        if let Some(id) = self.items.first_waiting() {
            self.drop_item(id, state);
        }
    }

    fn drop_item(&mut self, id: u64, state: &mut NodeState) {
        state.stats.tasks_dropped += 1;
        self.note_gap(state);
        self.items.remove(id);
    }

    fn note_gap(&mut self, state: &NodeState) {
        if state.keeps(Safeguard::LagAfterDrops) {
            self.gap_mono_ms = Some(state.now.mono_ms);
        }
    }

    fn has(&self, node: NodeId) -> bool {
        self.members.binary_search(&node).is_ok()
    }

    fn is_reachable(&self, state: &NodeState) -> bool {
        self.members.iter().any(|&member| state.can_ask(member))
    }

    /// The owners of a key in this region.
    fn owners_of(&self, target: &Target, state: &NodeState) -> Owners {
        let mut owners = state.placement.owners_to_have(target);
        owners.retain(|owner| self.has(*owner));
        owners
    }

    /// Whether every majority of the region's current owners, and of its next ones, has the item.
    fn is_delivered(&self, item: &Item, state: &NodeState) -> bool {
        let Some((owners, sets)) = state.placement.owner_sets_of(item.target().place()) else {
            return true;
        };
        let voters = sets.voters();
        [voters.in_force, voters.next].into_iter().all(|set| {
            let of_set = owners.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
            let there = of_set.map(|(_, &owner)| owner).filter(|&owner| self.has(owner));
            let copies = there.clone().count();
            let has_item = |it: &NodeId| item.stored_by.contains(it);
            let remaining = there.clone().filter(|&it| !state.placement.is_gone(it)).count();
            there.filter(has_item).count() >= meets_every_majority(copies).min(remaining)
        })
    }

    /// Whether items wait for a working link. Without a link, only repair can deliver them.
    pub(super) fn has_backlog(&self, state: &NodeState) -> bool {
        let first = self.items.first_fresh();
        first.is_some_and(|item| item.queued_mono_ms + BACKLOG_MS <= state.now.mono_ms)
            && self.is_reachable(state)
    }

    pub(super) fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// The number of items, except those whose first attempt is in flight.
    pub(super) fn waiting(&self) -> u64 {
        self.items.count() - self.first_attempts
    }

    pub(super) fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// Describes the items that [`Self::waiting`] counts, each with an owner that lacks it.
    pub(super) fn views(&self, state: &NodeState) -> impl Iterator<Item = WriteRetryView> {
        let items = self.items.iter();
        let waiting = items.filter(|(id, item)| item.attempts > 1 || self.items.is_waiting(*id));
        waiting.filter_map(|(id, item)| {
            let mut owners = self.owners_of(item.target(), state).into_iter();
            let age_ms = state.now.mono_ms - item.queued_mono_ms;
            Some(WriteRetryView {
                id,
                namespace: item.target().namespace,
                key: item.target().shared_key(),
                target: owners.find(|owner| !item.stored_by.contains(owner))?,
                created_ms: state.now.wall_ms.saturating_sub(age_ms),
                attempts: item.attempts,
            })
        })
    }
}
