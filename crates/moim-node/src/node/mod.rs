//! The [`Node`] type, which owns all parts of a node, and its single entry point [`Node::turn`].
//!
//! A turn processes all inputs, fires the timers that are due, and ends by sending one batch to the
//! disk. A message to the node's own replica passes the gate like any other, and is then delivered
//! through a local queue within a turn.
//!
//! This module only dispatches. It passes each input, message and timer to the part that handles
//! it, and carries tasks from one part to another.
//!
//! | file | contents |
//! |---|---|
//! | `api` | the trait through which other crates use the node |
//! | `inputs` | dispatching messages and disk reads |
//! | `timers` | dispatching timers, and dropping those of ended requests |
//! | `groups` | dispatching the messages of consistent groups |
//! | `fences` | dispatching the messages and tasks of fenced steps |
//! | `limits` | dispatching the work of metering and eviction |
//! | `lag` | reporting the writes that other data centres lack |
//! | `leases` | dispatching the messages of read leases |
//! | `local_reads` | answering reads from the cache, without a message |
//! | `batched_reads` | taking the copies for a batch of reads or a snapshot read from the cache |
//! | `shards` | choosing the shard of this server that coordinates a plain request |
//! | `meeting` | admitting peers, founding a cluster, and persisting the record |
//! | `old_disk` | noticing that the disk is an old copy, and remembering the disks of peers |
//! | `settings` | comparing cluster settings with peers, and adopting them when joining |
//! | `records` | reacting to a new cluster record |
//! | `regrouping` | holding requests while the voters of a namespace change |
//! | `cut` | taking a view of the cluster at one moment |
//! | `moments` | recording changes and holding requests, so that a listing sees one moment |
//! | `undecided_switches` | rejecting clients while a swap or a flush may have committed without this node |
//! | `record_spread` | sending and fetching the record |
//! | `recovery` | forced recovery, and excluding the lost members |
//! | `changes` | checking a ring change before it starts, cancelling it, and explaining why it waits |
//! | `gossip` | sending heartbeats and acting on gossip |
//! | `time` | holding the inputs while the time is in question |
//! | `transfers` | tracking the progress of data transfers |
//! | `status` | read-only views of the node's state |
//! | `salvage` | repairing a disk that has lost some records, before the node starts |
//! | `redundancy`, `availability` | how many copies are live, and whether the node can serve |

mod api;
mod availability;
mod batched_reads;
mod changes;
mod cut;
mod fences;
mod gossip;
mod groups;
mod halt;
mod inputs;
mod lag;
mod leases;
mod limits;
mod local_reads;
mod meeting;
mod moments;
mod old_disk;
mod record_spread;
mod records;
mod recovery;
mod redundancy;
mod regrouping;
pub mod salvage;
mod settings;
mod shards;
mod status;
mod time;
mod timers;
mod transfers;
mod undecided_switches;

use std::collections::BTreeSet;

use moim_commands::program::ScriptEngine;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::api::{Effect, Failure, Input, NotReady, Now};
use moim_protocol::boot::{Boot, BootError};
use moim_protocol::membership::{
    ClusterRecord, Duplicate, FeatureLevel, Hello, MemberInfo, PROTOCOL, RunMark,
};
use moim_protocol::message::Message;
use moim_protocol::pubsub::Subscriptions;
use moim_protocol::rule::RegionRule;
use moim_replication::anti_entropy::AntiEntropy;
use moim_replication::eviction::Eviction;
use moim_replication::lag::Lag;
use moim_replication::leases::Leases;
use moim_replication::metering::Metering;
use moim_replication::replica::Replica;
use moim_replication::stability::Stability;
use moim_state::completeness::Refill;
use moim_state::founding::AnnouncedDigests;
use moim_state::node_state::{NodeState, Timer};
use moim_steps::consensus::Consensus;
use moim_steps::coordinator::Coordinator;
use moim_steps::fence::Fence;

use crate::channels::Channels;
use crate::invalidation::Invalidation;
use crate::ring_change::{Recovery, RingChange};
use crate::salvage_merge::SalvageMerge;
use settings::PeerSettings;
use transfers::Transfers;
use undecided_switches::UndecidedSwitches;

/// One member of the ring, driven by one event loop.
#[derive(Debug)]
pub struct Node {
    /// The state that all parts share.
    state: NodeState,
    coordinator: Coordinator,
    replica: Replica,
    consensus: Consensus,
    fence: Fence,
    anti_entropy: AntiEntropy,
    stability: Stability,
    lag: Lag,
    regrouping: Option<Box<regrouping::Regrouping>>,
    cuts: cut::Cuts,
    moments: moments::Moments,
    undecided_switches: UndecidedSwitches,
    metering: Metering,
    eviction: Eviction,
    ring_change: RingChange,
    channels: Channels,
    invalidation: Invalidation,
    leases: Leases,
    /// The buffer for the persisted keys and the short values of reads.
    read_buffer: bytes::BytesMut,
    recovery: Recovery,
    salvage_merge: SalvageMerge,
    transfers: Transfers,
    peer_settings: PeerSettings,
    record_fetch: record_spread::RecordFetch,
    /// The latest version of the cluster record that has been sent to the disk.
    kept_record: u64,
    /// The feature level of that record.
    kept_level: FeatureLevel,
    /// Whether the disk had a cluster record when this node started.
    has_started_with_record: bool,
    /// When the node last lacked data, or was starting.
    filling_mono_ms: u64,
    /// Whether a co-owner has sent gossip to this run.
    has_heard_co_owner: bool,
    /// A state of this node's disk that a peer has seen and the disk lacks, until the node has acted.
    lost_state: Option<RunMark>,
    /// Requests from peers that have a newer record than this node, held until it has that record
    /// too.
    early: Vec<(NodeId, Message)>,
    /// Members whose addresses changed while a newer record was being written to disk.
    moved_early: Vec<MemberInfo>,
    /// The inputs that wait while the time is in question.
    held: Option<Box<time::HeldInputs>>,
    /// The large requests that wait until their announcement has left.
    long_work: Vec<Input>,
    /// Whether this turn may have lost or found a peer.
    may_have_other_links: bool,
    announced: AnnouncedDigests,
    /// The other process with this node's id, if this node has halted because of it.
    duplicate: Option<Duplicate>,
    /// The failures that a halted node has yet to report.
    doubts: Option<Box<halt::Doubts>>,
}

impl Node {
    /// Creates a node from its persisted state.
    pub fn new(now: Now, mut boot: Boot) -> Result<Self, BootError> {
        let (seed, votes, none_left) = (boot.seed, boot.votes()?, boot.leftovers()?);
        let former = boot.former_record()?;
        let mut fences = std::mem::take(&mut boot.stored_fences);
        let mut node = Self {
            coordinator: Coordinator::new(seed),
            replica: Replica::new(seed, none_left),
            consensus: Consensus::default(),
            fence: Fence::default(),
            anti_entropy: AntiEntropy::default(),
            stability: Stability::default(),
            lag: Lag::default(),
            regrouping: None,
            cuts: cut::Cuts::default(),
            moments: moments::Moments::default(),
            undecided_switches: UndecidedSwitches::default(),
            metering: Metering::default(),
            eviction: Eviction::default(),
            ring_change: RingChange::new(votes),
            channels: Channels::default(),
            invalidation: Invalidation::default(),
            leases: Leases::default(),
            read_buffer: bytes::BytesMut::new(),
            recovery: Recovery::default(),
            salvage_merge: SalvageMerge::default(),
            transfers: Transfers::default(),
            peer_settings: PeerSettings::default(),
            record_fetch: record_spread::RecordFetch::default(),
            kept_record: 0,
            kept_level: FeatureLevel::BASE,
            has_started_with_record: boot.stored_record.is_some(),
            filling_mono_ms: now.mono_ms,
            has_heard_co_owner: false,
            lost_state: None,
            early: Vec::new(),
            moved_early: Vec::new(),
            held: None,
            long_work: Vec::new(),
            doubts: None,
            may_have_other_links: false,
            announced: AnnouncedDigests::restore(boot.stored_founding.as_ref()),
            duplicate: None,
            state: NodeState::new(now, boot)?,
        };
        node.kept_record = node.state.placement.version();
        node.kept_level = node.state.placement.record().map_or(FeatureLevel::BASE, |it| it.level);
        node.undecided_switches = UndecidedSwitches::of_stored_record(&node.state);
        node.replica.resume_removal(former, &node.state);
        node.keep_generation();
        node.keep_disk_history();
        node.know_members();
        node.state.follow_time_sources();
        if !node.state.keeps(RegionRule::SmallRegions) {
            node.state.placement.region_copies_min = 1;
        }
        node.state.restore_locks(&mut fences);
        node.fence.restore(fences, &mut node.state);
        node.replica.read_hints(&mut node.state);
        node.set_clocks(seed);
        Ok(node)
    }

    /// Starts the periodic timers.
    fn set_clocks(&mut self, seed: u64) {
        let mono_ms = self.state.now.mono_ms;
        for timer in [Timer::PeerTick, Timer::ExchangeTick, Timer::Stability, Timer::RingChange] {
            self.state.timers.set(mono_ms, timer);
        }
        self.state.timers.set(mono_ms, Timer::Limits);
        // Pick a random phase, so that nodes that started together do not all gossip at once.
        let period_ms = u64::from(self.state.options.gossip_period_ms.max(1));
        self.state.timers.set(mono_ms + seed % period_ms, Timer::Gossip);
    }

    /// Processes and drains `inputs`, and appends the resulting actions to `effects` in order.
    /// `scripts` runs the scripts that requests contain.
    pub fn turn(
        &mut self,
        now: Now,
        inputs: &mut Vec<Input>,
        effects: &mut Vec<Effect>,
        scripts: &mut dyn ScriptEngine,
    ) {
        self.begin_turn(now, inputs);
        for input in inputs.drain(..) {
            self.state.prefetch_next();
            self.take_input(input);
            self.run_local();
        }
        self.follow_time();
        for timer in self.state.timers.due(now.mono_ms) {
            self.on_timer(timer);
            self.run_local();
        }
        // The start of the turn may have queued local messages, even if there were no inputs or
        // timers.
        self.run_local();
        self.coordinator.delivery_mut().check_deadlines(&mut self.state);
        self.run_local();
        self.follow_groups();
        self.advance_salvage_merge();
        self.expire_leases();
        if std::mem::take(&mut self.may_have_other_links) {
            self.announce_links();
        }
        self.follow_late_peers();
        self.run_local();
        // A group's answer can start a step, and the other way round.
        while self.coordinator.advance_queues(scripts, &mut self.state)
            || self.fence.advance(&mut self.state)
            || self.consensus.advance(scripts, &mut self.state)
            || self.coordinator.advance_wide(scripts, &mut self.state)
            || self.coordinator.quorums_mut().send_joint_reads(&mut self.state)
            || self.send_read_batches()
            || self.advance_cuts()
            || self.advance_moments()
        {
            self.run_local();
        }
        self.advance_eviction();
        while self.channels.advance(&mut self.state) {
            self.run_local();
        }
        self.advance_leases();
        self.invalidation.advance(&mut self.state);
        self.run_local();
        self.state.plan_deadlines();
        self.coordinator.delivery_mut().hand_over_keys(&mut self.state);
        self.announce_drain();
        self.continue_changes();
        self.advance_regrouping();
        self.replica.advance_region_queues(&mut self.state);
        self.replica.drop_leftovers(&mut self.state);
        self.state.keep_refill();
        self.state.keep_bookmarks();
        self.keep_disk_history();
        if !self.state.store.is_delayed(now.mono_ms) {
            self.state.end_batch();
        }
        self.follow_switches();
        self.delay_doubts();
        self.drop_ended_timers();
        if effects.is_empty() {
            std::mem::swap(effects, &mut self.state.effects);
        } else {
            effects.append(&mut self.state.effects);
        }
        self.check();
    }

    /// Asserts the invariants that hold between turns.
    fn check(&self) {
        let NodeState { placement, completeness, peers, local, tasks, .. } = &self.state;
        assert!(local.is_empty() && tasks.is_empty(), "a turn ended with work left over");
        let has_record = placement.record().is_some();
        debug_assert!(has_record || !self.state.adopted, "the node is serving without a record");
        debug_assert!(!has_record || self.state.founding.is_none(), "founding a second cluster");
        debug_assert!(
            placement.version() <= self.kept_record,
            "the record in use was not persisted"
        );
        debug_assert!(peers.info_of(self.state.own()).is_none(), "the node is its own peer");
        let is_filled = |refill: &Refill| refill.view().filled == refill.view().partitions;
        let is_done = completeness.refill.as_ref().is_some_and(is_filled);
        debug_assert!(!is_done, "a finished refill was not cleared");
        debug_assert!(self.wake_mono_ms().is_some(), "the periodic timers have stopped");
    }

    fn begin_turn(&mut self, now: Now, inputs: &[Input]) {
        debug_assert!(now.mono_ms >= self.state.now.mono_ms, "the monotonic clock went backwards");
        self.state.begin_at(now);
        let late_ms = self.wake_mono_ms().map_or(0, |due| now.mono_ms.saturating_sub(due));
        if late_ms > u64::from(self.state.options.pause_ms) {
            self.paused(late_ms);
            self.eviction.note_pause(late_ms, &self.state);
        }
        self.state.queued_ms = match inputs.first() {
            Some(Input::Queued(oldest_ms)) => *oldest_ms,
            _ => 0,
        };
        self.state.note_turn_delay(late_ms);
        self.state.addressed.clear();
        self.state.rate_limiter.pass(now.mono_ms);
        self.notice_lost_batches();
        self.notice_lost_state();
        // The peers' reports on this node's disk may be among the held messages.
        if self.held.is_none() {
            self.end_rejoin_check();
        }
        self.note_service();
        self.follow_groups();
        self.run_tasks();
        self.coordinator.begin_turn(&mut self.state);
        let (coordinator, replica) = (&self.coordinator, &self.replica);
        self.state.prefetch(inputs, |op| coordinator.quorums().prefetch(op));
        self.state.prefetch_loaded(inputs, |id| replica.key_of(id));
    }

    /// The time on the monotonic clock at which the next turn is due even without input, or `None`
    /// if no timer is set.
    pub fn wake_mono_ms(&self) -> Option<u64> {
        self.state.timers.next_mono_ms()
    }

    /// This node's identity and addresses.
    pub fn info(&self) -> &MemberInfo {
        &self.state.info
    }

    /// The hello that this node sends on new peer connections.
    pub fn hello(&self) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: self.record().map(|record| record.cluster),
            settings: self.full_hash(),
            agreed: Some(self.agreed_hash()),
            run: self.state.run,
            info: self.state.info.clone(),
            record: self.state.placement.version(),
            joins: self.state.joins(),
            challenge: None,
            one_slot: match self.state.founding {
                Some(_) => self.state.placement.configured().one_slot(),
                None => BTreeSet::new(),
            },
            seen: self.state.completeness.peer_disks.seen().clone(),
        }
    }

    /// The subscriptions of this node's clients.
    pub fn subscriptions(&self) -> &Subscriptions {
        self.channels.subscriptions()
    }

    /// Changes the subscriptions between two turns. A change applies to all later turns, so the
    /// server can confirm it at once. It must add none while [`Subscriptions::is_muted`].
    pub fn subscriptions_mut(&mut self) -> &mut Subscriptions {
        self.channels.subscriptions_mut()
    }

    /// The bytes of the messages that have arrived and wait to be matched with subscriptions.
    pub fn queued_message_bytes(&self) -> usize {
        self.channels.queued_bytes()
    }

    /// Whether a connection to this peer is open.
    pub fn is_connected_to(&self, peer: NodeId) -> bool {
        self.state.peers.is_connected(peer)
    }

    /// How many milliseconds longer than usual the connection to a healthy peer can be quiet, because the cluster is large.
    pub fn extra_quiet_ms(&self) -> u64 {
        self.state.peers.extra_quiet_ms()
    }

    /// The adopted cluster record.
    pub fn record(&self) -> Option<&ClusterRecord> {
        self.state.record()
    }

    /// The level at which this node runs. It is never below [`FeatureLevel::BASE`].
    pub fn feature_level(&self) -> FeatureLevel {
        self.state.feature_level()
    }

    /// The highest feature level of a record that this node has handed to its disk, as the cluster's record or as a vote. It rises
    /// before [`Self::feature_level`] does. The server marks the data directory with it before it commits the turn's batches.
    ///
    /// It is a retired level as long as the stored record has one, because this node runs above that record.
    pub fn stored_level(&self) -> FeatureLevel {
        if self.kept_level.is_retired() {
            return self.kept_level;
        }
        self.kept_level.max(self.ring_change.voted_level())
    }

    /// Checks that this node serves all its partitions. The error says what it is waiting for.
    pub fn readiness(&self) -> Result<(), Failure> {
        self.state.readiness()?;
        self.undecided_switches.readiness()?;
        let groups = self.consensus.catching_up().or_else(|| self.awaits_vote().then_some(0));
        groups.map_or(Ok(()), |groups| Err(Failure::NotReady(NotReady::CatchingUp { groups })))
    }

    /// Checks that this node can coordinate requests. A refilling node can, using the other owners.
    pub fn admission(&self) -> Result<(), Failure> {
        self.state.admission()
    }

    /// The low watermark. Any object that this node may still send to a replica was stamped or
    /// received by it at or after this time. The watermark is never above a timestamp that the
    /// node's clock may still issue.
    ///
    /// It can move backwards in two cases. A hint that the node accepts was stamped earlier, and
    /// `stability` leaves a margin for that. A request that has waited for its key, or on another
    /// node, counts from its arrival, although it sends nothing that old.
    ///
    /// The watermark is the oldest time among running requests (including reads, which may cause a
    /// repair), write retries, hints, and incoming objects that wait for a disk read. Messages of
    /// finished requests that the gate still holds do not count, because they have expired and will
    /// not be sent. This is called about once a second and scans the running requests once.
    fn low_watermark(&self) -> Hlc {
        assert!(self.state.tasks.is_empty(), "the low watermark would miss queued tasks");
        let sources = [
            self.coordinator.quorums().oldest(),
            self.replica.oldest(),
            self.anti_entropy.oldest(),
            self.fence.oldest(),
        ];
        sources.into_iter().flatten().fold(self.state.clock.last(), Hlc::min)
    }
}
