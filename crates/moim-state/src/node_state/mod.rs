//! The state that all parts of a node share: the time, the settings, the cluster's members, the
//! local store, and the effects to return at the end of the turn.
//!
//! Each part (`moim_replication::replica`, `moim_steps::coordinator`, `moim_replication::anti_entropy`,
//! `moim_replication::stability`) owns its own state and receives the [`NodeState`] as its last
//! argument. Parts never call each other. A part that needs another returns a value or queues a
//! [`Task`].
//!
//! | file | contents |
//! |---|---|
//! | `admission` | whether the node is ready for a request, and its disk keeps up |
//! | `gate` | holding messages until their data is durable |
//! | `calls` | sending attempts and answers in lists |
//! | `lease_gate` | passing replies and votes to the read leases |
//! | `bookmarks` | the persisted positions of long jobs |
//! | `clock_bound` | the persisted upper bound of the clock |
//! | `time` | asking other machines for their clocks |
//! | `timestamps` | whether a timestamp is too far ahead of the clock |
//! | `clock_leads` | how far this node's time is ahead of its peers' |
//! | `deadlines` | the index of keys by the time at which they or their fields expire |
//! | `disk_room` | which requests are rejected while the disk is full |
//! | `late` | finding stalled peers, and moving leaders away from them |
//! | `long_work` | announcing a large step, so that it fails no other request |
//! | `slow_disk` | timing the disk, and moving leaders away from a slow one |
//! | `limits` | the counters of each namespace, and whether it is full |
//! | `traffic` | counting the commands of this node's clients |
//! | `locks` | the queries and messages of wide steps that several parts use |
//! | `read_latches` | whether a request must wait for a step, and the copies that steps compare |
//! | `outbox` | the messages that this node publishes, and their order |
//! | `paging` | whether a collection is stored whole, as rows or in pages |
//! | `patience` | more time for requests that wait for a wide step |
//! | `ring_waits` | retries and more time for requests that a ring change delays |
//! | `request_deadline` | the rules that give a request more time, and the longest wait |
//! | `prefetch` | loading a turn's data into the CPU cache early |
//! | `fetches` | the large collections that this node is fetching |
//! | `clock_reports` | the peers' monotonic clocks, and the members that they cannot reach |
//! | `detours` | taking a plain write round a failed link |
//! | `absences` | since when no peer has reached a member |
//! | `splits` | whether the other side of a split may have unseen writes |
//! | `voting` | the voters of a request |
//! | `regions` | the data centres of peers, and the links that have a backlog |
//! | `scans` | pages of summaries, and the rate of background scans |
//! | `task` | requests from one part to another |
//! | `timer` | timers and deadlines |
//! | `wake_ups` | telling nodes that a key has received an element for their blocked clients |

mod absences;
mod admission;
mod bookmarks;
mod calls;
mod clock_bound;
mod clock_leads;
mod clock_reports;
mod deadlines;
mod detours;
mod disk_room;
mod fetches;
#[cfg(any(test, debug_assertions))]
mod fixture;
mod gate;
mod late;
mod lease_gate;
mod limits;
mod locks;
pub mod long_work;
mod outbox;
mod paging;
mod patience;
mod prefetch;
mod read_latches;
mod regions;
mod request_deadline;
pub mod ring_waits;
mod scans;
mod slow_disk;
mod splits;
mod task;
mod time;
mod timer;
mod timestamps;
mod traffic;
pub mod voting;
pub mod wake_ups;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::{Hlc, HlcClock};
use moim_core::merkle::Place;
use moim_core::ring::{Partition, PartitionCount};
use moim_protocol::route::RouteCounts;
use moim_storage::Family;

use clock_leads::ClockLeads;
use deadlines::Deadlines;
pub use deadlines::{CheckResult, field_deadline_ms, key_deadline_ms};
use disk_room::FullDisks;
pub use disk_room::Purpose;
pub use gate::{KeptRecord, NOTHING};
pub use lease_gate::QuorumReply;
pub use limits::Victim;
pub use read_latches::expires_between;
pub use request_deadline::Deadline;
pub use task::{CreatedSibling, NewSibling, RemoteWrite, Task};
pub use timer::Timer;

use moim_protocol::api::{BatchId, DiskRoom, Effect, Now, ReadId, ReplicaError};
use moim_protocol::boot::{Boot, BootError};
use moim_protocol::membership::{ClusterRecord, FeatureLevel, MemberInfo};
use moim_protocol::message::{Message, OpId};
use moim_protocol::mutations::{Mutation, ProtocolRule};
use moim_protocol::options::Options;
use moim_protocol::rule::Safeguard;
use moim_protocol::status::{NodeStats, PeerState};
use moim_protocol::target::{Asker, Passage, Target};

use crate::completeness::{Completeness, DiskHistory, PeerDisks, Refill, RejoinCheck};
use crate::drain::Drain;
use crate::epochs::Epochs;
use crate::fence_tasks::FenceTask;
use crate::founding::Founding;
use crate::gossip::{Gossip, first_generation};
use crate::heat::Heat;
use crate::peers::{Peers, Recipients};
use crate::placement::Placement;
use crate::rate_limiter::RateLimiter;
use crate::read_latches::ReadLatches;
use crate::store::Store;
use crate::time::NodeTime;
use bookmarks::Bookmarks;
use clock_bound::ClockBound;
use clock_reports::ClockReports;
use gate::Gate;
use prefetch::Prefetcher;
use timer::Timers;

/// The state that all parts of a node share.
#[derive(Debug)]
pub struct NodeState {
    /// The node's time, which is the machine's unless the majority of machines disagrees.
    pub now: Now,
    started_mono_ms: u64,
    /// How long the oldest input of this turn had been waiting, in milliseconds.
    pub queued_ms: u32,
    pub options: Options,
    pub stats: NodeStats,
    pub routes: RouteCounts,

    /// This node's identity and addresses.
    pub info: MemberInfo,
    pub run: u64,
    /// The number of partitions to use if this node founds a cluster.
    pub partitions: PartitionCount,
    pub placement: Placement,
    /// Whether the cluster record is durable, so that the node serves requests.
    pub adopted: bool,
    pub founding: Option<Founding>,
    /// Whether this server has founded a cluster alone, but is meant to be in another one.
    pub is_in_wrong_cluster: bool,
    pub peers: Peers,
    clock_reports: ClockReports,
    detours: detours::Detours,
    absences: absences::Absences,
    /// When a member was last absent, or when this node began to watch for that.
    absence_seen: Option<Hlc>,
    pub regions: regions::Regions,
    small_writes: paging::SmallWrites,
    pub late: late::LatePeers,
    slow_disk: slow_disk::SlowDisk,
    pub gossip: Gossip,
    /// The batch that persists the generation.
    pub generation_batch: BatchId,
    pub drain: Drain,

    pub store: Store,
    pub deadlines: Deadlines,
    pub completeness: Completeness,
    pub bookmarks: Bookmarks,
    pub fetches: fetches::Fetches,
    /// The number of moving groups in which this node has yet to apply an entry of the current record.
    pub groups_moving: u64,
    /// The number of votes on fenced steps that must be settled before the ring change ends.
    pub votes_moving: u64,
    /// At this Unix millisecond, no version of the record was later than the adopted one.
    pub record_latest_ms: u64,
    /// When this node last adopted a record that began, continued or ended a ring change.
    pub ring_record_mono_ms: Option<u64>,
    pub read_latches: ReadLatches,
    pub epochs: Epochs,
    pub disk_room: DiskRoom,
    full_disks: FullDisks,
    /// Why the node has halted, if it has.
    pub halted: Option<String>,

    pub clock: HlcClock,
    /// The highest wall-clock time seen so far, in Unix milliseconds. The clock may have been set
    /// back since.
    latest_wall_ms: u64,
    pub time: NodeTime,
    time_sources: time::TimeSources,
    clock_leads: ClockLeads,
    /// The clock bounds that are still in use, in order.
    clock_bounds: Vec<ClockBound>,
    /// Whether the node has started with a bound on its clock, from a disk that needed no refill.
    had_clock_bound: bool,
    gate: Gate,
    pub timers: Timers,
    pub rate_limiter: RateLimiter,
    pub heat: Heat,
    pub limits: limits::Limits,
    prefetcher: Prefetcher,
    pub pins: crate::pins::Pins,
    /// The page reads in progress.
    listings: BTreeSet<ReadId>,
    /// The same for the pages of keys that clients list.
    key_pages: BTreeSet<ReadId>,
    /// The bytes that background scans owe to the rate limiter.
    unpaid_scan_bytes: u64,
    /// The last operation id that was issued.
    last_op: OpId,

    /// The tasks that parts have queued for each other.
    pub tasks: VecDeque<Task>,
    /// Messages to this node's own replica and coordinator.
    pub local: VecDeque<Message>,
    pub outbox: outbox::Outbox,
    /// The peers that this turn has sent messages to.
    pub addressed: Recipients,
    pub effects: Vec<Effect>,
}

/// The stored record. The node may have been restarted with other addresses than those in it.
fn record_with_own_addresses(boot: &Boot) -> Result<Option<ClusterRecord>, BootError> {
    let mut record = boot.record()?;
    for member in record.iter_mut().flat_map(|record| &mut record.members) {
        if member.member.node == boot.info.member.node {
            member.take_addresses(&boot.info);
        }
    }
    Ok(record)
}

impl NodeState {
    /// Creates the shared state from the persisted state.
    #[expect(clippy::too_many_lines, reason = "each field takes a line")]
    pub fn new(now: Now, mut boot: Boot) -> Result<Self, BootError> {
        boot.stored_trees.replay_journal().map_err(|error| {
            BootError(format!("the journal of the stored Merkle trees cannot be read: {error}"))
        })?;
        let (own, record) = (boot.info.member.node, record_with_own_addresses(&boot)?);
        let (bound_ms, stored_batch) = (boot.clock_bound_ms()?, boot.batch()?);
        let (last_generation, adopted) = (boot.generation()?, record.is_some());
        let mut history = DiskHistory::restore(&boot)?;
        let peer_disks = PeerDisks::restore(&boot)?;
        let generation =
            first_generation(last_generation.max(history.unlisted_generation()), now.wall_ms);
        let gossip = Gossip::new(boot.info.clone(), generation, boot.run, boot.seed, &boot.options)
            .with_durable(stored_batch);
        let rejoin_check = RejoinCheck::new(own, record.as_ref(), now.mono_ms);
        let placement = Placement::new(own, record, boot.namespaces);
        let founding = (!adopted && boot.founding_members > 0).then(|| {
            let (members, copies) = (boot.founding_members, placement.copies_max());
            Founding::new(boot.info.clone(), members, boot.partitions, copies)
                .with_one_slot(placement.configured().one_slot())
                .with_wait(boot.options.founding_wait_ms)
                .with_namespaces(placement.configured().clone(), boot.strict_databases)
        });
        let refill = Refill::stored(boot.stored_refill.as_ref());
        let had_clock_bound = bound_ms > 0 && refill.is_none();
        let mut completeness = Completeness::new(refill, rejoin_check, &placement);
        history.begin_run(gossip.own_mark());
        completeness.history = history;
        completeness.peer_disks = peer_disks;
        completeness.lost =
            moim_protocol::keyspace::decode_lost_places(boot.stored_refill.as_deref());
        completeness.resume(boot.stored_complete.as_ref(), &placement);
        let bookmarks = Bookmarks::resume(
            boot.stored_bookmarks,
            last_generation,
            &placement,
            &mut completeness,
        );
        Ok(Self {
            clock: HlcClock::starting_above(Hlc::from_millis(bound_ms)),
            latest_wall_ms: bound_ms,
            time: NodeTime::new(now, bound_ms),
            time_sources: time::TimeSources::default(),
            clock_leads: ClockLeads::new(),
            clock_bounds: vec![ClockBound::stored(bound_ms)],
            had_clock_bound,
            deadlines: Deadlines::new(&boot.stored_trees, &boot.options),
            store: Store::new(boot.seed, &boot.options, stored_batch)
                .with_origin(own, boot.run, std::sync::Arc::clone(&boot.pages), &boot.options)
                .with_limits(&boot.stored_trees.limits)
                .with_journal(&boot.stored_trees.journal, boot.options.keeps(Safeguard::LapRows))
                .with_trees(boot.stored_trees.into_trees()),
            gate: Gate::new(speaks_early(&boot.options), stored_batch),
            epochs: Epochs::new(boot.run),
            timers: Timers::default(),
            rate_limiter: RateLimiter::new(now.mono_ms, &boot.options),
            heat: Heat::default(),
            limits: limits::Limits::default(),
            prefetcher: Prefetcher::default(),
            pins: crate::pins::Pins::default(),
            listings: BTreeSet::new(),
            key_pages: BTreeSet::new(),
            unpaid_scan_bytes: 0,
            last_op: OpId(boot.run),
            started_mono_ms: now.mono_ms,
            queued_ms: 0,
            groups_moving: 0,
            votes_moving: 0,
            record_latest_ms: 0,
            ring_record_mono_ms: None,
            read_latches: ReadLatches::default(),
            stats: NodeStats::default(),
            routes: RouteCounts::default(),
            peers: Peers::default(),
            clock_reports: ClockReports::default(),
            detours: detours::Detours::default(),
            absences: absences::Absences::default(),
            absence_seen: None,
            regions: regions::Regions::default(),
            small_writes: paging::SmallWrites::default(),
            fetches: fetches::Fetches::default(),
            late: late::LatePeers::default(),
            slow_disk: slow_disk::SlowDisk::default(),
            drain: Drain::default(),
            generation_batch: BatchId::default(),
            disk_room: DiskRoom::Enough,
            full_disks: FullDisks::default(),
            halted: None,
            tasks: VecDeque::new(),
            local: VecDeque::new(),
            outbox: outbox::Outbox::default(),
            addressed: Recipients::default(),
            effects: Vec::new(),
            info: boot.info,
            run: boot.run,
            partitions: boot.partitions,
            options: boot.options,
            now,
            placement,
            adopted,
            founding,
            is_in_wrong_cluster: false,
            gossip,
            completeness,
            bookmarks,
        })
    }

    /// Milliseconds since this node started.
    #[inline]
    pub fn uptime_ms(&self) -> u64 {
        self.now.mono_ms - self.started_mono_ms
    }

    /// Whether a rule is in force. Only the simulator switches one off.
    #[inline]
    pub fn keeps(&self, rule: impl ProtocolRule) -> bool {
        self.options.keeps(rule)
    }

    /// Whether a deliberate bug is enabled. Only the simulator enables one.
    #[inline]
    pub fn has_bug(&self, bug: Mutation) -> bool {
        self.options.has_bug(bug)
    }

    pub fn queue_fence(&mut self, task: FenceTask) {
        self.tasks.push_back(Task::Fence(task));
    }

    /// This node's id.
    #[inline]
    pub fn own(&self) -> NodeId {
        self.info.member.node
    }

    /// The adopted cluster record.
    #[inline]
    pub fn record(&self) -> Option<&ClusterRecord> {
        self.placement.record().filter(|_| self.adopted)
    }

    /// The level at which this node runs. A retired level counts as the base level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.record().map_or(FeatureLevel::BASE, |record| record.level.max(FeatureLevel::BASE))
    }

    /// Whether this node has no cluster yet and is joining an existing one.
    pub fn joins(&self) -> bool {
        self.founding.is_none() && self.placement.record().is_none()
    }

    /// The number of partitions in the cluster record, or the configured one without a record.
    pub fn partitions_in_force(&self) -> PartitionCount {
        self.placement.record().map_or(self.partitions, |record| record.ring.partitions())
    }

    /// Replaces the tolerated clock difference with that of the cluster that this node joins.
    pub fn set_max_clock_skew(&mut self, skew_ms: u64) {
        self.options.max_clock_skew_ms = skew_ms;
    }

    /// Whether this node has been removed from the cluster.
    pub fn has_left(&self) -> bool {
        self.record().is_some_and(|record| record.is_outsider(self.own()))
    }

    /// Whether the server is stopping, so that the node accepts no new requests.
    pub fn is_stopping(&self) -> bool {
        self.drain.is_stopping()
    }

    /// Returns the time up to which replaced versions in a tree cannot come back (see `stability`).
    /// Nothing is forgotten while the tree moves, or while the cluster waits for its only copy to
    /// return.
    pub fn stable_until(&self, place: Place) -> Hlc {
        let is_open = self.placement.is_moving(place.partition) || self.placement.is_lost(place);
        if is_open { Hlc::ZERO } else { self.completeness.stable_until(place.partition) }
    }

    /// Issues an operation id.
    #[inline]
    pub fn next_op(&mut self) -> OpId {
        self.last_op = OpId(self.last_op.0.wrapping_add(1));
        self.last_op
    }

    /// The last operation id that was issued.
    #[inline]
    pub fn last_op(&self) -> OpId {
        self.last_op
    }

    /// Describes the sender of a request. Its deadline is the time in the message minus the time
    /// that the message was queued on this node.
    #[inline]
    pub fn asker(&self, node: NodeId, op: OpId, budget_ms: u32) -> Asker {
        let queued_ms = if node == self.own() { 0 } else { self.queued_ms };
        let left_ms = budget_ms.saturating_sub(queued_ms);
        let until_mono_ms = self.now.mono_ms + u64::from(left_ms);
        Asker { node, op, until_mono_ms, passage: Passage::Plain }
    }

    /// The milliseconds left until a deadline, to include in a request to a peer.
    #[inline]
    pub fn budget_ms(&self, deadline_mono_ms: u64) -> u32 {
        u32::try_from(deadline_mono_ms.saturating_sub(self.now.mono_ms)).unwrap_or(u32::MAX)
    }

    /// Whether `node` is this node or a reachable peer.
    #[inline]
    pub fn can_ask(&self, node: NodeId) -> bool {
        node == self.own() || self.peers.is_reachable(node)
    }

    /// Whether a peer can supply the elements of a large collection. A peer that is stopping or was removed can, because it
    /// still hands over its writes, and their stubs name it as the source.
    pub fn can_supply(&self, node: NodeId) -> bool {
        self.peers.state(node) == PeerState::Up
    }

    pub fn why_not(&self, node: NodeId) -> ReplicaError {
        match self.peers.state(node) {
            PeerState::Silent => ReplicaError::NoAnswer(self.options.silence_ms),
            PeerState::Skipped => ReplicaError::NoAnswer(self.options.request_timeout_ms),
            _ => ReplicaError::Unreachable,
        }
    }

    pub fn missed_deadline(&mut self, node: NodeId, waited_ms: u32) {
        if node != self.own() {
            self.peers.missed(node, waited_ms, self.now.mono_ms, &self.options);
        }
    }

    /// Whether another page read may start. Pages use memory until they are answered.
    pub fn may_list(&self) -> bool {
        self.listings.len() < self.options.listings_max
    }

    /// Starts reading a page of data.
    pub fn list(&mut self, (from, to): (Bytes, Bytes), limit: usize) -> ReadId {
        let id = self.begin_listing();
        self.effects.push(Effect::List { id, family: Family::Data, from, to, limit });
        id
    }

    /// Counts a page read as in progress, and returns its id.
    pub fn begin_listing(&mut self) -> ReadId {
        let id = self.store.next_read();
        let is_new = self.listings.insert(id);
        assert!(is_new, "a read id was used twice");
        id
    }

    /// Whether a page read that began before the read `id` is still in progress.
    pub fn is_listing_before(&self, id: ReadId) -> bool {
        self.listings.first().into_iter().chain(self.key_pages.first()).any(|&oldest| oldest < id)
    }

    /// Whether this node may list a tree's keys. In a consistent namespace, the group has been asked already.
    pub fn is_filled(&self, place: Place) -> bool {
        self.placement.is_consistent(place.namespace)
            || self.completeness.serves(place.partition, place.namespace)
    }

    /// Records that a page read has finished.
    pub fn listed(&mut self, id: ReadId) {
        self.listings.remove(&id);
        self.key_pages.remove(&id);
    }

    /// Persists the partitions that still need a refill and the lost places, if they have changed.
    pub fn keep_refill(&mut self) {
        self.clear_doubtful_trees();
        if let Some(refill) = &mut self.completeness.refill {
            refill.terms.accepts_loss |= self.options.is_volatile;
        }
        if self.options.is_volatile {
            self.completeness.keep_lost(|_| false);
        }
        let is_lost_changed = std::mem::take(&mut self.completeness.is_lost_changed);
        let pending = match self.completeness.refill.as_mut().and_then(Refill::take_change) {
            Some(pending) => pending,
            None if is_lost_changed => {
                self.completeness.refill.iter().flat_map(Refill::pending).collect()
            }
            None => return,
        };
        let terms = self.completeness.refill.as_ref().map_or_default(|refill| refill.terms);
        if pending.is_empty() {
            self.completeness.refill = None;
        }
        self.store.write(self.completeness.refill_write(pending, terms));
    }

    /// The partitions that wait for a forced recovery in some namespace, because too few other copies are intact.
    pub fn blocked_partitions(&self) -> BTreeSet<Partition> {
        self.completeness.blocked(|peer| self.gossip.is_refilling(peer))
    }

    /// Locates a key, using the prefetched result if there is one. Returns `None` if there is no
    /// ring.
    pub fn target(&mut self, namespace: moim_core::NamespaceId, key: &[u8]) -> Option<Target> {
        let prefetched = self.prefetcher.take(namespace, key);
        let is_right = |it: &Target| self.placement.locate(namespace, key).as_ref() == Some(it);
        debug_assert!(prefetched.as_ref().is_none_or(is_right), "prefetching has changed a key");
        prefetched.or_else(|| self.placement.locate(namespace, key))
    }

    /// Commits the current batch, so that later writes go into a new one.
    #[inline]
    pub fn end_batch(&mut self) {
        self.store.end_expiring_loans(self.now.wall_ms);
        self.store.pages.set_disk_room(self.disk_room);
        self.store.commit(self.now.mono_ms, &mut self.effects, &mut self.stats);
    }

    /// The highest durable batch.
    pub fn durable(&self) -> BatchId {
        self.gate.durable()
    }
}

/// Whether a deliberate bug that acknowledges data before it is durable is enabled.
fn speaks_early(options: &Options) -> bool {
    options.has_bug(Mutation::AckBeforeSync) || options.has_bug(Mutation::FsyncSkippedOnOneNode)
}
