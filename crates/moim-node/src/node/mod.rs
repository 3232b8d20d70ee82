//! The node: its parts, and [`Node::turn`], which everything enters and leaves by.
//!
//! A turn drains what has arrived, rings the timers that are due, and ends with one batch for the disk. Messages to the
//! node's own replica go through a queue of the turn, after they have passed the gate like any other.
//!
//! Nothing is decided here: each input, message and timer goes to the part that it is for, and what a part wants of another
//! is brought there.
//!
//! | file | what |
//! |---|---|
//! | `inputs` | whom messages, timers and reads are for |
//! | `meeting` | who is let in, how the founding record comes about, and keeping the record |
//! | `records` | what follows when the record changes |
//! | `gossip` | heartbeats, and what follows from news |
//! | `transfers` | how far what is brought to somebody is, and whether it gets on |
//! | `status` | what a node shows of itself |

mod gossip;
mod inputs;
mod meeting;
mod records;
mod status;
mod transfers;

use std::collections::BTreeSet;

use moim_commands::program::ScriptEngine;
use moim_core::NodeId;
use moim_core::clock::Hlc;

use crate::anti_entropy::AntiEntropy;
use crate::api::{Effect, Failure, Input, Now};
use crate::boot::{Boot, BootError};
use crate::coordinator::Coordinator;
use crate::copies::Refill;
use crate::membership::{FeatureLevel, Hello, MemberInfo, PROTOCOL, REVISIONS_SINCE, Record};
use crate::message::Message;
use crate::replica::Replica;
use crate::ring_change::RingChange;
use crate::stability::Stability;
use crate::turn::{Timer, Turn};
use transfers::Transfers;

/// One node: one loop, one member of the ring.
#[derive(Debug)]
pub struct Node {
    /// What all parts work with.
    turn: Turn,
    coordinator: Coordinator,
    replica: Replica,
    anti_entropy: AntiEntropy,
    stability: Stability,
    ring_change: RingChange,
    transfers: Transfers,
    /// The latest version of the record that is on its way to the disk, or on it.
    kept_record: u64,
    /// The feature level of that record.
    kept_level: FeatureLevel,
    /// What peers asked that know a later record than this node.
    early: Vec<(NodeId, Message)>,
    /// Members that have moved while a later record was on its way to the disk.
    moved_early: Vec<MemberInfo>,
}

impl Node {
    /// Begins from what the disk kept.
    pub fn new(now: Now, boot: Boot) -> Result<Self, BootError> {
        let (seed, votes, none_left) = (boot.seed, boot.votes()?, boot.leftovers()?);
        let mut node = Self {
            coordinator: Coordinator::new(seed),
            replica: Replica::new(seed, boot.run, none_left),
            anti_entropy: AntiEntropy::default(),
            stability: Stability::default(),
            ring_change: RingChange::new(votes),
            transfers: Transfers::default(),
            kept_record: 0,
            kept_level: FeatureLevel::BASE,
            early: Vec::new(),
            moved_early: Vec::new(),
            turn: Turn::new(now, boot)?,
        };
        node.kept_record = node.turn.placement.version();
        node.kept_level = node.feature_level();
        node.keep_generation();
        node.know_members();
        node.replica.read_hints(&mut node.turn);
        node.set_clocks(seed);
        Ok(node)
    }

    /// Sets the timers that go on for as long as the node runs.
    fn set_clocks(&mut self, seed: u64) {
        let mono_ms = self.turn.now.mono_ms;
        for timer in [Timer::PeerTick, Timer::ExchangeTick, Timer::Stability, Timer::RingChange] {
            self.turn.timers.set(mono_ms, timer);
        }
        // Spread over the period, so that nodes that started together do not all talk at once.
        let period_ms = u64::from(self.turn.options.gossip_period_ms.max(1));
        self.turn.timers.set(mono_ms + seed % period_ms, Timer::Gossip);
    }

    /// Takes everything that has arrived (drains `inputs`) and appends what to do to `effects`, in order. `scripts` runs the
    /// scripts that requests contain.
    pub fn turn(
        &mut self,
        now: Now,
        inputs: &mut Vec<Input>,
        effects: &mut Vec<Effect>,
        scripts: &mut dyn ScriptEngine,
    ) {
        self.begin_turn(now, inputs);
        for input in inputs.drain(..) {
            self.turn.prefetch_next();
            self.on_input(input);
            self.run_local();
        }
        for timer in self.turn.timers.due(now.mono_ms) {
            self.on_timer(timer);
            self.run_local();
        }
        // What the turn began with may have asked this node itself, and nothing need have arrived or been due since.
        self.run_local();
        while self.coordinator.advance_updates(scripts, &mut self.turn) {
            self.run_local();
        }
        self.coordinator.hand_over_keys(&mut self.turn);
        self.announce_drain();
        self.continue_changes();
        self.replica.drop_leftovers(&mut self.turn);
        self.turn.keep_refill();
        self.turn.store.commit(now.mono_ms, &mut self.turn.effects, &mut self.turn.stats);
        effects.append(&mut self.turn.effects);
        self.check();
    }

    /// What holds between two turns.
    fn check(&self) {
        let Turn { placement, copies, peers, local, tasks, .. } = &self.turn;
        assert!(local.is_empty() && tasks.is_empty(), "a turn ended with work left over");
        let has_record = placement.record().is_some();
        debug_assert!(has_record || !self.turn.adopted, "a node serves by a record");
        debug_assert!(!has_record || self.turn.founding.is_none(), "a cluster is founded once");
        debug_assert!(placement.version() <= self.kept_record, "the disk knows the record first");
        debug_assert!(peers.info_of(self.turn.own()).is_none(), "a node is no peer of its own");
        let is_filled = |refill: &Refill| refill.view().filled == refill.view().partitions;
        let is_done = copies.refill.as_ref().is_some_and(is_filled);
        debug_assert!(!is_done, "a node that lacks nothing does not say that it is being filled");
        debug_assert!(self.wake_mono_ms().is_some(), "a node wakes up although nobody speaks");
    }

    fn begin_turn(&mut self, now: Now, inputs: &[Input]) {
        debug_assert!(now.mono_ms >= self.turn.now.mono_ms, "the monotonic clock goes back");
        self.turn.begin_at(now);
        let late_ms = self.wake_mono_ms().map_or(0, |due| now.mono_ms.saturating_sub(due));
        if late_ms > u64::from(self.turn.options.pause_ms) {
            self.paused(late_ms);
        }
        self.turn.queued_ms = match inputs.first() {
            Some(Input::Queued(oldest_ms)) => *oldest_ms,
            _ => 0,
        };
        self.turn.addressed.clear();
        self.turn.rate_limiter.pass(now.mono_ms);
        self.notice_lost_batches();
        self.end_rejoin_check();
        self.coordinator.begin_turn(&mut self.turn);
        let (coordinator, replica) = (&self.coordinator, &self.replica);
        self.turn.prefetch(inputs, |op| coordinator.prefetch(op));
        self.turn.prefetch_loaded(inputs, |id| replica.key_of(id));
    }

    /// When, on the monotonic clock, the next turn is due even if nothing arrives; `None` for never.
    pub fn wake_mono_ms(&self) -> Option<u64> {
        self.turn.timers.next_mono_ms()
    }

    /// Who this node is.
    pub fn info(&self) -> &MemberInfo {
        &self.turn.info
    }

    /// The hello for connections to peers.
    pub fn hello(&self) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: self.record().map(|record| record.cluster),
            settings: self.settings(),
            agreed: Some(self.agreed()),
            run: self.turn.run,
            info: self.turn.info.clone(),
            record: self.turn.placement.version(),
            joins: self.turn.joins(),
            challenge: None,
            one_slot: match self.turn.founding {
                Some(_) => self.turn.placement.configured().one_slot(),
                None => BTreeSet::new(),
            },
        }
    }

    /// The adopted cluster record.
    pub fn record(&self) -> Option<&Record> {
        self.turn.record()
    }

    /// The cluster's feature level; the lowest until this node has adopted a record.
    pub fn feature_level(&self) -> FeatureLevel {
        self.turn.feature_level()
    }

    /// Whether no member is known to run release 1, which runs no programs.
    pub fn do_all_run_programs(&self) -> bool {
        self.feature_level() >= FeatureLevel::STEPS || self.turn.peers.speak_since(REVISIONS_SINCE)
    }

    /// The highest feature level of a record that this node has handed to its disk, as the cluster's record or as a vote. It rises
    /// before [`Self::feature_level`] does. The server marks the data directory with it before it commits the turn's batches.
    pub fn stored_level(&self) -> FeatureLevel {
        self.kept_level.max(self.ring_change.voted_level())
    }

    /// Whether this node serves all that it owns, and if not, what it waits for.
    pub fn readiness(&self) -> Result<(), Failure> {
        self.turn.readiness()
    }

    /// Whether this node coordinates requests. While it is filled, it does so for other owners.
    pub fn admission(&self) -> Result<(), Failure> {
        self.turn.admission()
    }

    /// The low watermark: whatever object this node may still send to a replica was stamped by it, or came into its hands, at
    /// or after this time. Never above what its clock may still stamp. It goes back by what comes to count late: a copy that this
    /// node takes to keep for an owner was stamped before, for which `stability` leaves room; and a request that has waited for its
    /// key, or at another node, counts from when it came, though it sends nothing so old.
    ///
    /// Each part gives its oldest: requests that run (a read counts too, because a repair may come of it), copies
    /// retried, hints, and objects that wait for the disk on their way in. What the gate still holds of a request that has
    /// ended does not leave any more (its time is over). Called about once a second; costs one look at the running requests.
    fn low_watermark(&self) -> Hlc {
        assert!(self.turn.tasks.is_empty(), "what goes from part to part is counted by neither");
        let sources =
            [self.coordinator.oldest(), self.replica.oldest(), self.anti_entropy.oldest()];
        sources.into_iter().flatten().fold(self.turn.clock.last(), Hlc::min)
    }

    /// The disk failed, or another process has this node's identity: what was held back will never be true, and nothing more
    /// is served.
    fn halt(&mut self, reason: String) {
        if self.turn.halted.is_some() {
            return;
        }
        self.turn.drop_held();
        self.turn.halted = Some(reason.clone());
        self.coordinator.end_all(&mut self.turn);
        self.replica.end_all(&mut self.turn);
        self.anti_entropy.end_all(&mut self.turn);
        debug_assert_eq!(self.operations(), 0, "somebody waits for a node that has stopped");
        self.turn.effects.push(Effect::Halted(reason));
    }
}
