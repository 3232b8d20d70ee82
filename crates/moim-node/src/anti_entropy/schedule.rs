//! Decides when to start an exchange with which peer.
//!
//! For periodic exchanges, one node of each pair always asks. For a repair on demand or a refill, the node that needs
//! it asks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};

use super::bulk::{BulkAnswers, BulkTransfer};
use super::{AntiEntropy, EXCHANGES_MAX, Exchange, FILLS_MAX, Question};
use crate::api::DiskRoom;
use crate::copies::Refill;
use crate::exchange::{ExchangeQuestion, RUN_PARTITIONS, Repair, Terms};
use crate::keyspace;
use crate::membership::FeatureLevel;
use crate::options::Mutation;
use crate::status::{ExchangeReason, ExchangeView, RepairView};
use crate::turn::Timer;
use crate::turn::Turn;

/// The most repairs on demand that are remembered, including finished ones. It also limits how many can run at once.
const REPAIRS_KEPT_MAX: usize = 16;

/// The interval between checks of the schedule.
const TICK_MS: u64 = 500;

/// The shorter interval during a refill, so that the next exchange starts soon after the last one ends.
const TICK_FILL_MS: u64 = 50;

/// A repair on demand.
#[derive(Debug)]
struct Demand {
    id: u64,
    repair: Repair,
    /// The peers that remain to be compared with.
    waiting: BTreeSet<NodeId>,
    view: RepairView,
}

/// The exchanges that this node has started, and the schedule and repair requests that trigger them.
#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    running: BTreeMap<NodeId, Exchange>,
    due_mono_ms: BTreeMap<NodeId, u64>,
    /// For each peer whose clock is ahead, the time up to which it has dropped slices, in Unix milliseconds.
    passed_there_ms: BTreeMap<NodeId, u64>,
    demands: VecDeque<Demand>,
    /// The state of this node's answers to refilling peers.
    pub(super) bulk_answers: BulkAnswers,
    drawn: u64,
}

impl Demand {
    /// Stops waiting for nodes that are no longer among `peers`.
    fn wait_only_for(&mut self, peers: &[NodeId], mono_ms: u64) {
        let before = self.waiting.len();
        self.waiting.retain(|peer| peers.contains(peer));
        self.view.peers -= (before - self.waiting.len()) as u64;
        if self.waiting.is_empty() && self.view.ended_mono_ms.is_none() {
            self.view.ended_mono_ms = Some(mono_ms);
            self.view.partitions = self.view.partitions_done;
        }
    }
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
    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    /// Whether this node is running an exchange with the peer.
    pub(super) fn runs_with(&self, peer: NodeId) -> bool {
        self.running.contains_key(&peer)
    }

    /// Returns the runs of partitions that are being refilled right now.
    pub(super) fn filled_now(&self) -> Vec<u16> {
        let fills = self.running.values().filter(|exchange| exchange.fills());
        fills.map(|exchange| exchange.span.0 / RUN_PARTITIONS).collect()
    }

    /// Adds a repair. If the list is full, drops the oldest finished one first.
    fn remember(&mut self, demand: Demand) {
        if self.demands.len() >= REPAIRS_KEPT_MAX {
            let ended = self.demands.iter().position(|demand| demand.view.ended_mono_ms.is_some());
            if let Some(oldest) = ended {
                self.demands.remove(oldest);
            }
        }
        self.demands.push_back(demand);
        assert!(self.demands.len() <= REPAIRS_KEPT_MAX, "too many repairs are running");
    }

    /// Returns the first repair on demand that is still waiting for this peer.
    fn demanded(&self, peer: NodeId) -> Option<(u64, Repair)> {
        let demand = self.demands.iter().find(|demand| demand.waiting.contains(&peer))?;
        Some((demand.id, demand.repair))
    }
}

impl AntiEntropy {
    /// Drops passed slices and starts the exchanges that are due.
    pub(crate) fn on_tick(&mut self, turn: &mut Turn) {
        let grace_ms = turn.options.max_clock_skew_ms;
        let passed_ms = turn.now.wall_ms.saturating_sub(grace_ms);
        if !keeps_passed_slices(turn) {
            let fallen = turn.store.pass_slices(passed_ms);
            Self::count_expired(&fallen, turn);
        }
        turn.copies.comparisons.pass(turn.store.trees().passed_ms().min(passed_ms));
        Self::skip_blocked_comparisons(turn);
        self.consider_all(turn);
        let fills = turn.copies.refill.is_some()
            || turn.copies.moving.as_ref().is_some_and(Refill::is_receiving);
        let wait_ms = if fills { TICK_FILL_MS } else { TICK_MS };
        turn.timers.set(turn.now.mono_ms + wait_ms, Timer::ExchangeTick);
    }

    /// Keeps a ring change from waiting for owners whose disks are full.
    fn skip_blocked_comparisons(turn: &mut Turn) {
        if turn.copies.moving.is_some() && turn.is_any_full() {
            let own = Some(turn.own()).filter(|&own| turn.is_full(own));
            let full: BTreeSet<NodeId> = turn.full_peers().chain(own).collect();
            turn.copies.skip_blocked_comparisons(&turn.placement, |node| full.contains(&node));
        }
    }

    /// Counts expired values. Only a partition's first owner counts them, so each is counted once in the cluster.
    fn count_expired(fallen: &[(Place, u64)], turn: &mut Turn) {
        let is_first = |place: &Place| turn.placement.is_first_of(place.partition);
        let counted = fallen.iter().filter(|(place, _)| is_first(place));
        turn.stats.expired_values += counted.map(|(_, count)| count).sum::<u64>();
    }

    /// Starts all exchanges that are due.
    fn consider_all(&mut self, turn: &mut Turn) {
        if turn.admission().is_err() {
            return;
        }
        self.fill_next(turn);
        for peer in turn.placement.co_owners() {
            self.consider(peer, turn);
        }
    }

    /// Starts refilling the next runs of partitions, up to the concurrency limit.
    fn fill_next(&mut self, turn: &mut Turn) {
        if turn.admission().is_err() {
            return;
        }
        while self.exchanges.filled_now().len() < FILLS_MAX
            && let Some((peer, span)) = self.next_to_fill(turn)
        {
            self.begin_exchange(peer, ExchangeReason::Fill, (span, None), turn);
        }
    }

    fn consider(&mut self, peer: NodeId, turn: &mut Turn) {
        let running = self.exchanges.running.len();
        if self.exchanges.running.contains_key(&peer) || !turn.can_ask(peer) {
            return;
        }
        if running >= EXCHANGES_MAX {
            return;
        }
        let whole = (0, turn.placement.partition_count().saturating_sub(1));
        if let Some((id, Repair { partition, namespace })) = self.exchanges.demanded(peer) {
            let span = partition.map_or(whole, |partition| (partition.get(), partition.get()));
            return self.begin_exchange(peer, ExchangeReason::Demand(id), (span, namespace), turn);
        }
        // Refill first. A periodic exchange would only find that the data is missing.
        if turn.copies.has_all() && Self::asks_on_schedule(peer, turn) && self.is_due(peer, turn) {
            self.begin_exchange(peer, ExchangeReason::Schedule, (whole, None), turn);
        }
    }

    /// Whether this node starts the periodic exchanges with the peer. A hash of both ids decides, so the two agree and
    /// the work of asking is spread over all nodes.
    fn asks_on_schedule(peer: NodeId, turn: &Turn) -> bool {
        let own = turn.own();
        let (low, high) = (own.min(peer), own.max(peer));
        let coin = moim_core::fingerprint(format!("{low}{high}").as_bytes()) & 1;
        (coin == 0) == (own == low)
    }

    /// Whether the periodic exchange with the peer is due. The first one is scheduled at a random point in the
    /// interval.
    fn is_due(&mut self, peer: NodeId, turn: &mut Turn) -> bool {
        let interval_ms = u64::from(turn.options.exchange_interval_ms);
        if let Some(&at) = self.exchanges.due_mono_ms.get(&peer) {
            return at <= turn.now.mono_ms;
        }
        let jitter_ms = self.jitter(interval_ms, turn);
        self.exchanges.due_mono_ms.insert(peer, turn.now.mono_ms + jitter_ms);
        false
    }

    /// Returns a random duration shorter than `of_ms`.
    fn jitter(&mut self, of_ms: u64, turn: &mut Turn) -> u64 {
        let text = format!("{:x} {}", turn.run, self.exchanges.draw());
        moim_core::fingerprint(text.as_bytes()) % of_ms.max(1)
    }

    fn begin_exchange(
        &mut self,
        peer: NodeId,
        reason: ExchangeReason,
        ((first, last), namespace): ((u16, u16), Option<NamespaceId>),
        turn: &mut Turn,
    ) {
        let terms = Terms {
            ring: turn.placement.version(),
            since: Self::comparison_start(turn),
            theirs: Hlc::ZERO,
            horizon_ms: 0,
            namespace,
            filled: turn.copies.has_all(),
            no_room: turn.disk_room != DiskRoom::Enough && reason != ExchangeReason::Fill,
            inherits: reason == ExchangeReason::Fill
                && turn.feature_level() >= FeatureLevel::STEPS
                && turn.options.mutation != Some(Mutation::CompleteNotInherited),
        };
        assert_ne!(peer, turn.own(), "a node started an exchange with itself");
        let run = first / RUN_PARTITIONS;
        let is_given = reason == ExchangeReason::Fill && self.exchanges.filled_now().contains(&run);
        assert!(!is_given, "the same partitions are being fetched from two peers");
        let id = self.exchanges.draw();
        let partitions = (first..=last).filter(|&at| turn.placement.shares(peer, at)).count();
        let mut exchange = Exchange::new((id, reason), terms, (first, last), turn.now.mono_ms);
        if reason == ExchangeReason::Fill
            && let Some((from, to)) = keyspace::partition(first).zip(keyspace::partition(last))
        {
            let empty = Self::empty_of((first, last), turn.store.trees());
            exchange.bulk = Some(BulkTransfer::new(from, to, empty));
        }
        let replaced = self.exchanges.running.insert(peer, exchange);
        assert!(replaced.is_none(), "an exchange with this peer is already running");
        let running = self.exchanges.running.len();
        debug_assert!(running <= FILLS_MAX + EXCHANGES_MAX, "too many exchanges are running");
        self.progress(peer, |view| view.partitions = partitions as u64);
        self.question(peer, ExchangeQuestion::Begin, turn);
    }

    /// Returns the start time for a new comparison. It uses the hybrid clock's last value, because the wall clock may
    /// be ahead of that, and facts learnt after the start must not appear to have been known before it.
    pub(super) fn comparison_start(turn: &Turn) -> Hlc {
        turn.clock.last()
    }

    /// Returns the horizon: slices that end after it have not passed on either node. It allows for the maximum clock
    /// skew, and the same amount again for the time that the answer takes.
    pub(super) fn horizon_ms(&self, peer: NodeId, turn: &Turn) -> u64 {
        if keeps_passed_slices(turn) {
            return 0;
        }
        let own_ms = turn.now.wall_ms.saturating_add(turn.options.max_clock_skew_ms);
        let there_ms = self.exchanges.passed_there_ms.get(&peer).copied().unwrap_or(0);
        own_ms.max(there_ms).max(turn.store.trees().passed_ms())
    }

    /// Ends an exchange, successful or not, and schedules the next one with that peer, which picks up any remaining
    /// work.
    pub(super) fn end_exchange(&mut self, peer: NodeId, failed: Option<&str>, turn: &mut Turn) {
        let Some(exchange) = self.exchanges.running.remove(&peer) else { return };
        let interval_ms = u64::from(turn.options.exchange_interval_ms);
        let wait_ms = if failed.is_none() {
            turn.stats.exchanges += 1;
            interval_ms - interval_ms / 4 + self.jitter(interval_ms / 2, turn)
        } else {
            turn.stats.exchanges_failed += 1;
            interval_ms / 4 + self.jitter(interval_ms / 2, turn)
        };
        self.exchanges.due_mono_ms.insert(peer, turn.now.mono_ms + wait_ms);
        match exchange.reason {
            ExchangeReason::Demand(id) => self.end_demand(id, &exchange.shown(peer), failed, turn),
            ExchangeReason::Fill => {
                Self::fill_ended(peer, &exchange, turn);
                self.fill_next(turn);
            }
            ExchangeReason::Schedule => {}
        }
    }

    fn end_demand(&mut self, id: u64, done: &ExchangeView, failed: Option<&str>, turn: &mut Turn) {
        let peer = done.peer;
        let mono_ms = turn.now.mono_ms;
        let demand = self.exchanges.demands.iter_mut().find(|demand| demand.id == id);
        let Some(demand) = demand else { return };
        let view = &mut demand.view;
        view.keys += done.keys;
        view.bytes += done.bytes;
        if let Some(why) = failed {
            view.attempts_failed += 1;
            view.last_failure = Some((peer, why.to_owned()));
            return;
        }
        demand.waiting.remove(&peer);
        view.peers_done += 1;
        view.partitions_done += done.partitions;
        let peers = view.peers_done + demand.waiting.len() as u64;
        debug_assert_eq!(peers, view.peers, "a peer is neither done nor pending");
        if demand.waiting.is_empty() {
            view.ended_mono_ms = Some(mono_ms);
        }
    }

    /// Returns the limit on concurrent repairs if it has been reached, in which case no further repair starts.
    pub(crate) fn repairs_exhausted(&self) -> Option<usize> {
        let runs = |demand: &&Demand| demand.view.ended_mono_ms.is_none();
        let running = self.exchanges.demands.iter().filter(runs).count();
        (running >= REPAIRS_KEPT_MAX).then_some(REPAIRS_KEPT_MAX)
    }

    /// Starts a repair that compares all data, or one partition or namespace, with every other owner. The caller should
    /// check `repairs_exhausted` first.
    pub(crate) fn on_repair(&mut self, repair: Repair, turn: &mut Turn) {
        if self.repairs_exhausted().is_some() {
            return;
        }
        let peers: BTreeSet<_> = turn.placement.co_owners().into_iter().collect();
        let shared = |peer: NodeId| match repair.partition {
            Some(partition) => usize::from(turn.placement.shares(peer, partition.get())),
            None => (0..turn.placement.partition_count())
                .filter(|&at| turn.placement.shares(peer, at))
                .count(),
        };
        let mut waiting = BTreeMap::new();
        for peer in peers {
            let partitions = shared(peer);
            if partitions > 0 {
                waiting.insert(peer, partitions as u64);
            }
        }
        let id = self.exchanges.draw();
        let view = RepairView {
            id,
            repair,
            began_mono_ms: turn.now.mono_ms,
            ended_mono_ms: waiting.is_empty().then_some(turn.now.mono_ms),
            peers: waiting.len() as u64,
            peers_done: 0,
            partitions: waiting.values().sum(),
            partitions_done: 0,
            keys: 0,
            bytes: 0,
            attempts_failed: 0,
            last_failure: None,
        };
        let waiting = waiting.into_keys().collect();
        self.exchanges.remember(Demand { id, repair, waiting, view });
        for peer in turn.placement.co_owners() {
            self.consider(peer, turn);
        }
    }

    /// Returns the running exchanges, and the running and recently finished repairs on demand.
    pub(crate) fn repairs(&self) -> (Vec<ExchangeView>, Vec<RepairView>) {
        let running = self.exchanges.running.iter();
        let exchanges: Vec<_> = running.map(|(&peer, exchange)| exchange.shown(peer)).collect();
        let demands = self.exchanges.demands.iter().map(|demand| {
            let reason = ExchangeReason::Demand(demand.id);
            let mut view = demand.view.clone();
            for running in exchanges.iter().filter(|exchange| exchange.reason == reason) {
                view.keys += running.keys;
                view.bytes += running.bytes;
                view.partitions_done += running.partitions_done;
            }
            view
        });
        let demands = demands.collect();
        (exchanges, demands)
    }

    /// Abandons the exchanges that used the previous ring. If partitions are moving, schedules new exchanges at once.
    pub(crate) fn ring_changed(&mut self, turn: &Turn) {
        self.exchanges.running.clear();
        self.questions.clear();
        let (now, peers) = (turn.now.mono_ms, turn.placement.co_owners());
        for demand in &mut self.exchanges.demands {
            demand.wait_only_for(&peers, now);
        }
        if turn.copies.moving.is_some() {
            let peers = peers.into_iter();
            self.exchanges.due_mono_ms = peers.map(|peer| (peer, now)).collect();
        }
    }

    /// Abandons all exchanges, because the server is stopping and must not wait for them.
    pub(crate) fn stop(&mut self) {
        self.exchanges.running.clear();
        self.questions.clear();
    }

    /// Whether the exchange that sent the question is still running.
    pub(super) fn is_asked(&self, question: &Question) -> bool {
        let running = self.exchanges.running.get(&question.peer);
        running.is_some_and(|exchange| exchange.id == question.exchange)
    }

    pub(super) fn progress(&mut self, peer: NodeId, change: impl FnOnce(&mut ExchangeView)) {
        if let Some(exchange) = self.exchanges.running.get_mut(&peer) {
            change(&mut exchange.view);
        }
    }
}

/// Whether the simulator has switched on the deliberate bug that keeps expired values in the trees.
pub(super) fn keeps_passed_slices(turn: &Turn) -> bool {
    turn.options.mutation == Some(Mutation::ExpiryStaysInTrees)
}
