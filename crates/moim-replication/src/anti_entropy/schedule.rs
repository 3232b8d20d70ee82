//! Decides when to start an exchange with which peer.
//!
//! For periodic exchanges, one node of each pair always asks. For a repair on demand or a refill, the node that needs
//! it asks.
//!
//! A node runs few exchanges at a time. The peer that has waited longest goes first, and the next exchange starts when
//! one ends, so no peer is left out however many there are. Peers in other data centres have places of their own, so
//! that a slow link does not stop local repair.

use std::collections::BTreeSet;

use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::DiskRoom;
use moim_protocol::exchange::{RUN_PARTITIONS, Repair, Terms};
use moim_protocol::mutations::Mutation;
use moim_protocol::status::{ComparisonView, ExchangeReason, ExchangeView};
use moim_state::completeness::Refill;
use moim_state::node_state::{NodeState, Timer};

use super::descent::Order;
use super::{AntiEntropy, EXCHANGES_MAX, Exchange, FILLS_MAX, TaskId};

/// The number of members with which a node without co-owners starts exchanges. They have no data in common, but the
/// node learns their clocks.
const CLOCK_PEERS: usize = 8;

/// The interval between checks of the schedule.
const TICK_MS: u64 = 500;

/// The shorter interval during a refill, so that the next exchange starts soon after the last one ends.
const TICK_FILL_MS: u64 = 50;

/// An exchange with another region keeps the window of one that ended at most this long ago.
const WINDOW_KEPT_MS: u64 = 3_000;

/// The schedule and the results of the exchanges with one peer.
#[derive(Debug)]
struct Partner {
    /// When the next periodic exchange is due.
    due_mono_ms: u64,
    /// When the last exchange ended.
    ended_mono_ms: u64,
    /// The size of its window at that time.
    window_bytes: u64,
    /// The partition in which an exchange last failed. Later local exchanges repair it last.
    failed_at: Option<Partition>,
    /// The refill exchanges in a row in which the peer did not supply its run.
    setbacks: u8,
    /// When an exchange last found or made all shared partitions equal, or when the peer became a partner.
    equal_mono_ms: u64,
    /// The fewest partitions that an exchange has left unequal since then.
    left: Option<u64>,
    /// The bytes of new work in the exchanges since then.
    new_bytes: u64,
}

/// The exchanges that this node has started, and the schedule that triggers them.
#[derive(Debug, Default)]
pub(super) struct Exchanges {
    running: VecMap<NodeId, Exchange>,
    partners: VecMap<NodeId, Partner>,
    /// For each peer whose clock is ahead, the time up to which it has dropped slices, in Unix milliseconds.
    passed_there_ms: VecMap<NodeId, u64>,
    drawn: u64,
}

impl Exchanges {
    pub(super) fn get_mut(&mut self, peer: NodeId) -> Option<&mut Exchange> {
        self.running.get_mut(&peer)
    }

    pub(super) fn peer_has_passed(&mut self, peer: NodeId, passed_ms: u64) {
        self.passed_there_ms.insert(peer, passed_ms);
    }

    /// Returns the read time of the oldest object that an exchange may still send.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.running.values().filter_map(Exchange::oldest).min()
    }

    /// Returns a new number, which serves as an exchange id or, combined with the run's seed, as a source of
    /// randomness.
    pub(super) fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    /// Whether this node is running an exchange with the peer.
    pub(super) fn runs_with(&self, peer: NodeId) -> bool {
        self.running.contains_key(&peer)
    }

    /// Whether a task is still running.
    pub(super) fn runs(&self, task: TaskId) -> bool {
        let running = self.running.get(&task.peer);
        running.is_some_and(|it| it.id == task.exchange && it.tasks.contains_key(&task.number))
    }

    /// Returns the exchanges that compete with a peer for places: the local or the remote ones.
    pub(super) fn beside(
        &self,
        peer: NodeId,
        state: &NodeState,
    ) -> impl Iterator<Item = &Exchange> {
        let is_far = is_remote(peer, state);
        let alike = self.running.iter().filter(move |(it, _)| is_remote(**it, state) == is_far);
        alike.map(|(_, exchange)| exchange)
    }

    pub(super) fn setbacks(&self, peer: NodeId) -> u8 {
        self.partners.get(&peer).map_or(0, |partner| partner.setbacks)
    }

    /// Returns the runs of partitions that are being refilled right now.
    pub(super) fn filled_now(&self) -> Vec<u16> {
        let fills = self.running.values().filter(|exchange| exchange.fills());
        fills.map(|exchange| exchange.span.0 / RUN_PARTITIONS).collect()
    }

    /// Returns the running exchanges.
    pub(super) fn views(&self) -> Vec<ExchangeView> {
        self.running.iter().map(|(&peer, exchange)| exchange.shown(peer)).collect()
    }
}

impl AntiEntropy {
    /// Drops passed slices and starts the exchanges that are due.
    pub fn on_tick(&mut self, state: &mut NodeState) {
        let grace_ms = state.options.max_clock_skew_ms;
        let passed_ms = state.passed_ms().saturating_sub(grace_ms);
        if !keeps_passed_slices(state) {
            let fallen = state.store.pass_slices(passed_ms);
            Self::count_expired(&fallen, state);
        }
        state.completeness.comparisons.pass(state.store.trees().passed_ms().min(passed_ms));
        Self::skip_blocked_comparisons(state);
        self.exchanges.running.retain(|&peer, exchange| {
            exchange.reason != ExchangeReason::Schedule || !yields_to_queues(peer, state)
        });
        // A node that is being filled will hold about as much as its sources.
        let sources = self.exchanges.running.values().map(|exchange| exchange.peer_bytes);
        let data_bytes = sources.fold(state.heat.usage.live_bytes, u64::max);
        state.rate_limiter.follow_data(state.now.mono_ms, data_bytes, state.store.new_bytes);
        self.fill_next(state);
        self.start_due(state);
        let fills = state.completeness.refill.is_some()
            || state.completeness.moving.as_ref().is_some_and(Refill::is_receiving);
        let wait_ms = if fills { TICK_FILL_MS } else { TICK_MS };
        state.timers.set(state.now.mono_ms + wait_ms, Timer::ExchangeTick);
    }

    /// Makes a comparison due if a new connection leads to another region, because either side may
    /// have lost writes for the other.
    pub fn on_peer_up(&mut self, peer: NodeId, state: &NodeState) {
        if is_remote(peer, state)
            && let Some(partner) = self.exchanges.partners.get_mut(&peer)
        {
            partner.due_mono_ms = partner.due_mono_ms.min(state.now.mono_ms);
        }
    }

    /// Keeps a ring change from waiting for owners whose disks are full.
    fn skip_blocked_comparisons(state: &mut NodeState) {
        if state.completeness.moving.is_some() && state.is_any_full() {
            let own = Some(state.own()).filter(|&own| state.is_full(own));
            let full: BTreeSet<NodeId> = state.full_peers().chain(own).collect();
            state
                .completeness
                .skip_blocked_comparisons(&state.placement, |node| full.contains(&node));
        }
    }

    /// Counts expired values. Only a partition's first owner counts them, so each is counted once in the cluster.
    fn count_expired(fallen: &[(Place, u64)], state: &mut NodeState) {
        let is_first = |place: &Place| state.placement.is_first_of(place.partition);
        let counted = fallen.iter().filter(|(place, _)| is_first(place));
        state.stats.expired_values += counted.map(|(_, count)| count).sum::<u64>();
    }

    /// Starts refilling the next runs of partitions, up to the concurrency limit.
    fn fill_next(&mut self, state: &mut NodeState) {
        if state.admission().is_err() || state.defers_comparisons() {
            return;
        }
        while let Some((peer, span)) = self.next_to_fill(state) {
            self.begin_exchange(peer, ExchangeReason::Fill, span, None, state);
        }
    }

    /// Starts the exchanges that have waited longest, up to the concurrency limit.
    pub(super) fn start_due(&mut self, state: &mut NodeState) {
        if state.admission().is_err() || state.defers_comparisons() {
            return;
        }
        if self.exchanges.partners.is_empty() {
            self.meet_partners(state);
        }
        while let Some((peer, demand)) = self.most_overdue(state) {
            let whole = (0, state.placement.partition_count().saturating_sub(1));
            let (reason, Repair { partition, namespace }) = match demand {
                Some((id, repair)) => (ExchangeReason::Demand(id), repair),
                None => (ExchangeReason::Schedule, Repair::default()),
            };
            let span = partition.map_or(whole, |partition| (partition.get(), partition.get()));
            self.begin_exchange(peer, reason, span, namespace, state);
        }
    }

    /// Returns the peer that has waited longest for an exchange, and the repair that the exchange serves, if any.
    fn most_overdue(&self, state: &NodeState) -> Option<(NodeId, Option<(u64, Repair)>)> {
        let waits = |(&peer, partner): (&NodeId, &Partner)| {
            if self.exchanges.runs_with(peer) || !state.can_ask(peer) {
                return None;
            }
            if let Some(view) = self.demands.next_for(peer) {
                let since_ms = view.began_mono_ms.max(partner.ended_mono_ms);
                return Some((since_ms, peer, Some((view.id, view.repair))));
            }
            // Refill first. A periodic exchange would only find that the data is missing.
            let is_due = partner.due_mono_ms <= state.now.mono_ms && state.completeness.has_all();
            (is_due && Self::asks_on_schedule(peer, state) && !yields_to_queues(peer, state))
                .then_some((partner.due_mono_ms, peer, None))
        };
        let waiting = self.exchanges.partners.iter().filter_map(waits);
        let has_place = |peer| self.exchanges.beside(peer, state).count() < EXCHANGES_MAX;
        let waiting = waiting.filter(|&(_, peer, _)| has_place(peer));
        let (_, peer, demand) = waiting.min_by_key(|&(since_ms, ..)| since_ms)?;
        Some((peer, demand))
    }

    /// Updates the list of peers to compare with. The first exchange with a new one is due at a random point in the
    /// interval. With another region it is due at once.
    fn meet_partners(&mut self, state: &mut NodeState) {
        let mut peers = state.placement.co_owners().to_vec();
        if peers.is_empty() {
            peers.extend(state.placement.other_members().into_iter().take(CLOCK_PEERS));
        }
        state.keep_times_of(&peers);
        self.exchanges.partners.retain(|peer, _| peers.contains(peer));
        peers.retain(|peer| !self.exchanges.partners.contains_key(peer));
        let mono_ms = state.now.mono_ms;
        for peer in peers {
            let jitter_ms = self.jitter(u64::from(state.options.exchange_interval_ms), state);
            let partner = Partner {
                due_mono_ms: if is_remote(peer, state) { mono_ms } else { mono_ms + jitter_ms },
                ended_mono_ms: 0,
                window_bytes: 0,
                failed_at: None,
                setbacks: 0,
                equal_mono_ms: mono_ms,
                left: None,
                new_bytes: 0,
            };
            self.exchanges.partners.insert(peer, partner);
        }
    }

    /// Returns the state of the periodic comparisons that this node starts, for the peers that it can reach.
    pub fn comparisons(&self, state: &NodeState) -> Vec<ComparisonView> {
        let view = |(&peer, partner): (&NodeId, &Partner)| {
            let running = self.exchanges.running.get(&peer).map(|exchange| exchange.view);
            let running_left = running.map(|it| it.partitions.saturating_sub(it.partitions_done));
            ComparisonView {
                peer,
                age_ms: state.now.mono_ms.saturating_sub(partner.equal_mono_ms),
                left: partner.left.into_iter().chain(running_left).min(),
                new_bytes: partner.new_bytes + running.map_or(0, |it| it.new_bytes),
            }
        };
        let asks = |peer: NodeId| state.can_ask(peer) && Self::asks_on_schedule(peer, state);
        self.exchanges.partners.iter().filter(|(peer, _)| asks(**peer)).map(view).collect()
    }

    /// Whether this node starts the periodic exchanges with the peer. A hash of both ids decides, so the two agree and
    /// the work of asking is spread over all nodes.
    fn asks_on_schedule(peer: NodeId, state: &NodeState) -> bool {
        let own = state.own();
        let (low, high) = (own.min(peer), own.max(peer));
        let coin = moim_core::fingerprint(format!("{low}{high}").as_bytes()) & 1;
        (coin == 0) == (own == low)
    }

    /// Returns a random duration shorter than `of_ms`.
    fn jitter(&mut self, of_ms: u64, state: &NodeState) -> u64 {
        let text = format!("{:x} {}", state.run, self.exchanges.draw());
        moim_core::fingerprint(text.as_bytes()) % of_ms.max(1)
    }

    fn begin_exchange(
        &mut self,
        peer: NodeId,
        reason: ExchangeReason,
        (first, last): (u16, u16),
        namespace: Option<NamespaceId>,
        state: &mut NodeState,
    ) {
        let terms = Terms {
            ring: state.placement.version(),
            since: Self::comparison_start(state),
            theirs: Hlc::ZERO,
            horizon_ms: 0,
            namespace,
            filled: state.completeness.has_all(),
            no_room: state.disk_room != DiskRoom::Enough && reason != ExchangeReason::Fill,
            inherits: reason == ExchangeReason::Fill
                && !state.has_bug(Mutation::CompleteNotInherited),
            skips_receiving: false,
        };
        assert_ne!(peer, state.own(), "a node started an exchange with itself");
        let run = first / RUN_PARTITIONS;
        let is_given = reason == ExchangeReason::Fill && self.exchanges.filled_now().contains(&run);
        assert!(!is_given, "the same partitions are being fetched from two peers");
        let id = self.exchanges.draw();
        let partitions = (first..=last).filter(|&at| state.placement.shares(peer, at)).count();
        let order = self.order_for(peer, (first, last), state);
        let mut exchange =
            Exchange::new(id, reason, terms, (first, last), order, state.now.mono_ms);
        if order.is_remote()
            && let Some(partner) = self.exchanges.partners.get(&peer)
            && state.now.mono_ms <= partner.ended_mono_ms + WINDOW_KEPT_MS
        {
            exchange.window.link.resume_at(partner.window_bytes);
        }
        exchange.view.partitions = partitions as u64;
        let replaced = self.exchanges.running.insert(peer, exchange);
        assert!(replaced.is_none(), "an exchange with this peer is already running");
        let running = self.exchanges.running.len();
        debug_assert!(running <= 2 * (FILLS_MAX + EXCHANGES_MAX), "too many exchanges are running");
        self.advance(peer, state, |_| {});
    }

    fn order_for(&mut self, peer: NodeId, (first, last): (u16, u16), state: &NodeState) -> Order {
        if is_remote(peer, state) {
            return Order::Shuffled(self.jitter(u64::MAX, state));
        }
        // Each pair starts elsewhere, so that several peers do not send the same objects at once.
        let failed_at = self.exchanges.partners.get(&peer).and_then(|it| it.failed_at);
        let [.., high, low] =
            moim_core::fingerprint(format!("{}{peer}", state.own()).as_bytes()).to_be_bytes();
        let offset = u16::from_be_bytes([high, low]) % (last - first + 1);
        Order::After(failed_at.map_or(first + offset, Partition::get))
    }

    /// Returns the start time for a new comparison. It uses the hybrid clock's last value, because the wall clock may
    /// be ahead of that, and facts learnt after the start must not appear to have been known before it.
    pub(super) fn comparison_start(state: &NodeState) -> Hlc {
        state.clock.last()
    }

    /// Returns the horizon: slices that end after it have not passed on either node. It allows for the maximum clock
    /// skew, and the same amount again for the time that the answer takes.
    pub(super) fn horizon_ms(&self, peer: NodeId, state: &NodeState) -> u64 {
        if keeps_passed_slices(state) {
            return 0;
        }
        let own_ms = state.now.wall_ms.saturating_add(state.options.max_clock_skew_ms);
        let there_ms = self.exchanges.passed_there_ms.get(&peer).copied().unwrap_or(0);
        own_ms.max(there_ms).max(state.store.trees().passed_ms())
    }

    /// Ends an exchange, successful or not, and schedules the next one with that peer, which picks up any remaining
    /// work.
    pub(super) fn end_exchange(
        &mut self,
        peer: NodeId,
        failed: Option<&str>,
        state: &mut NodeState,
    ) {
        let Some(exchange) = self.exchanges.running.remove(&peer) else { return };
        let interval_ms = u64::from(state.options.exchange_interval_ms);
        let wait_ms = if failed.is_none() {
            state.stats.exchanges += 1;
            interval_ms - interval_ms / 4 + self.jitter(interval_ms / 2, state)
        } else {
            state.stats.exchanges_failed += 1;
            interval_ms / 4 + self.jitter(interval_ms / 2, state)
        };
        let mono_ms = state.now.mono_ms;
        if let Some(partner) = self.exchanges.partners.get_mut(&peer) {
            (partner.due_mono_ms, partner.ended_mono_ms) = (mono_ms + wait_ms, mono_ms);
            partner.note_result(&exchange, state);
        }
        match exchange.reason {
            ExchangeReason::Demand(id) => {
                self.demands.end(id, &exchange.shown(peer), failed, mono_ms);
            }
            ExchangeReason::Fill => {
                let is_supplied = Self::fill_ended(peer, &exchange, state);
                let was_interrupted = failed.is_some() && exchange.view.new_bytes > 0;
                if let Some(Partner { setbacks, .. }) = self.exchanges.partners.get_mut(&peer) {
                    *setbacks =
                        if is_supplied || was_interrupted { 0 } else { setbacks.saturating_add(1) };
                }
                self.fill_next(state);
            }
            ExchangeReason::Schedule => {}
        }
        // After a failure the next exchange waits for the tick, so that quick refusals cannot make a busy loop.
        if failed.is_none() {
            self.start_due(state);
        }
    }

    /// Abandons the exchanges that used the previous ring. If partitions are moving, schedules new exchanges at once.
    pub fn ring_changed(&mut self, state: &mut NodeState) {
        self.stop();
        self.demands.wait_only_for(state.placement.co_owners(), state.now.mono_ms);
        self.meet_partners(state);
        if state.completeness.moving.is_some() || state.is_ending_eviction() {
            for partner in self.exchanges.partners.values_mut() {
                partner.due_mono_ms = partner.due_mono_ms.min(state.now.mono_ms);
            }
        }
    }

    /// Abandons all exchanges, because the server is stopping and must not wait for them.
    pub fn stop(&mut self) {
        self.exchanges.running.clear();
        self.questions.clear();
    }
}

impl Partner {
    fn note_result(&mut self, exchange: &Exchange, state: &NodeState) {
        let failed_at = exchange.failure.as_ref().and_then(|failure| failure.partition);
        self.failed_at = failed_at.or(self.failed_at);
        self.window_bytes = exchange.window.link.limit_bytes();
        self.new_bytes += exchange.view.new_bytes;
        let last = state.placement.partition_count().saturating_sub(1);
        if exchange.fills() || exchange.span != (0, last) || exchange.terms.namespace.is_some() {
            return;
        }
        let left = exchange.view.partitions.saturating_sub(exchange.view.partitions_done);
        self.left = Some(left.min(self.left.unwrap_or(left)));
        if left == 0 {
            (self.equal_mono_ms, self.left, self.new_bytes) = (state.now.mono_ms, None, 0);
        }
    }
}

/// Whether a peer is in another data centre.
pub(super) fn is_remote(peer: NodeId, state: &NodeState) -> bool {
    let info = state.record().and_then(|record| record.member(peer));
    info.is_some_and(|info| info.member.dc != state.info.member.dc)
}

/// Whether periodic repair must leave the link to a peer alone, because it would send the queued
/// writes a second time. A ring change cannot wait for that.
fn yields_to_queues(peer: NodeId, state: &NodeState) -> bool {
    state.is_link_congested(peer) && state.record().is_some_and(|record| record.next.is_none())
}

/// Whether the simulator has switched on the deliberate bug that keeps expired values in the trees.
pub(super) fn keeps_passed_slices(state: &NodeState) -> bool {
    state.has_bug(Mutation::ExpiryStaysInTrees)
}
