//! One simulated machine, with its disk, its clock and, while it is running, a real node.

use std::collections::BTreeMap;

use moim_core::ring::{Member, PartitionCount};
use moim_core::{MachineId, NodeId};
use moim_node::Node;
use moim_protocol::api::{DiskRoom, Failure, NotReady};
use moim_protocol::keyspace::{
    META_BATCH, META_BOOKMARKS, META_CLOCK_BOUND, META_COMPLETE, META_FORMER_RECORD,
    META_GENERATION, META_LEFTOVERS, META_RECORD, META_REFILL, META_VOTES, StoredTrees,
};
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespaces;
use moim_protocol::options::Options;
use moim_protocol::{Boot, BootError, Input, Now};
use moim_storage::Family;

use super::clock::{Clock, Corrected};
use super::disk::Disk;
use super::fallbacks::FallbackCount;
use super::network::Connection;
use crate::random::Random;

/// A machine.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) info: MemberInfo,
    pub(crate) clock: Clock,
    pub(crate) corrected: Option<Corrected>,
    /// How far the node's time was ahead of true time in its last turn, in milliseconds.
    pub(crate) time_offset_ms: Option<i64>,
    /// When the node's time last jumped, in microseconds of true time.
    pub(crate) time_moved_us: Option<u64>,
    /// When a leader last rejected one of its requests because of a full queue.
    pub(crate) overloaded_us: Option<u64>,
    pub(crate) disk: Disk,
    /// `None` while it is down.
    pub(crate) node: Option<Node>,
    /// Counts the starts, so that events of an earlier run are not applied to this one.
    pub(crate) starts: u32,
    /// The inputs that wait for the node's next turn.
    pub(crate) inbox: Vec<Input>,
    /// Whether a turn is planned.
    pub(crate) turn_planned: bool,
    /// The earliest planned wake-up, in microseconds of true time.
    pub(crate) wake_us: Option<u64>,
    /// Whether the node is paused, as by SIGSTOP. It handles no input, and its peers notice only silence.
    pub(crate) paused: bool,
    /// The disk takes this much longer for everything, in microseconds.
    pub(crate) disk_slow_us: u64,
    /// Each read takes this much longer, in microseconds.
    pub(crate) read_slow_us: u64,
    /// A page of a large collection's rows, or of a group's keys, takes this much longer, in microseconds.
    pub(crate) page_slow_us: u64,
    pub(crate) long_turn: LongTurn,
    /// The extra time that reading a page of keys takes, in microseconds.
    pub(crate) list_slow_us: u64,
    /// The disk's free space.
    pub(crate) room: Room,
    /// The disk reads per thousand that currently fail.
    pub(crate) read_errors: u32,
    /// A copy of the disk from earlier.
    pub(crate) backup: Disk,
    /// The version of the cluster record under which the node produced the current effects.
    pub(crate) record_version: u64,
    /// When the node adopted that record, in microseconds of true time.
    pub(crate) adopted_us: u64,
    /// This machine's role in the cluster.
    pub(crate) part: Part,
    /// The reason why the node has stopped serving and must be restarted.
    pub(crate) doom: Option<Doom>,
    /// How often the node has counted fallbacks towards a quorum.
    pub(crate) fallback_count: FallbackCount,
    /// The current connection to each peer, as this node sees it.
    pub(crate) peers: BTreeMap<usize, Connection>,
    /// The monotonic clock at the start of this run.
    mono_zero_ms: u64,
    pub(crate) started_us: u64,
    /// The speed of the monotonic clock, in percent.
    mono_percent: u64,
    run: u64,
    random: Random,
}

/// A turn that takes a long time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongTurn {
    None,
    /// The next turn with inputs takes this many microseconds.
    Next(u64),
    Running,
}

/// A machine's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Its node was there from the beginning, and stays.
    Founder,
    /// Its node joins, or has joined.
    Joiner,
    /// Its node is no longer a member, and will stop soon.
    Leaver,
    /// Its node is a member and never comes back.
    Lost,
    /// The machine has no node.
    Spare,
}

/// A disk's free space, and the state that was last reported to its node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    /// Nothing becomes durable.
    pub(crate) full: bool,
    /// Little is left.
    pub(crate) low: bool,
    /// Little is left, and healing does not change that.
    pub(crate) stays_low: bool,
    pub(crate) told: DiskRoom,
}

/// The reason why a node must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doom {
    /// The node was told to stop.
    Stopping,
    /// Its disk failed: nothing becomes durable any more.
    DiskFailed,
}

/// The boot parameters that all nodes share.
#[derive(Clone, Debug)]
pub(crate) struct Common {
    pub(crate) nodes: usize,
    /// The number of partitions, if a scenario sets it.
    pub(crate) partitions: Option<PartitionCount>,
    pub(crate) namespaces: Namespaces,
    pub(crate) options: Options,
    pub(crate) background_removals_min: usize,
    /// The lowest id.
    pub(crate) lowest: NodeId,
}

impl Common {
    /// Whether the cluster has more nodes than any random run.
    pub(crate) fn is_large(&self) -> bool {
        self.nodes > 32
    }

    /// A small ring is quick to make, so clusters have as few partitions as give every node several.
    fn partitions(&self) -> PartitionCount {
        let count = if self.is_large() { 1_024 } else { 256 };
        let few = PartitionCount::new(count).expect("a power of two within bounds");
        self.partitions.unwrap_or(few)
    }

    /// Returns a node's options. A mutation for a single node applies to the one with the lowest
    /// id.
    fn options_of(&self, node: NodeId) -> Options {
        let is_spared = node != self.lowest;
        let mutation = self
            .options
            .mutation
            .filter(|&mutation| !(is_spared && mutation == Mutation::FsyncSkippedOnOneNode));
        Options { mutation, ..self.options.clone() }
    }
}

/// Generates the identity of a new node.
fn identity(index: usize, random: &mut Random) -> MemberInfo {
    let member = Member {
        node: NodeId(random.bits()),
        machine: MachineId(random.bits()),
        zone: "z".to_owned(),
        dc: "dc".to_owned(),
        weight: 100,
    };
    MemberInfo {
        member,
        peer_address: format!("n{index}:7946"),
        redis_address: format!("n{index}:6379"),
        cluster_address: format!("n{index}:7379"),
        http_address: format!("n{index}:8080"),
    }
}

impl Server {
    /// A machine with an empty disk that is not running.
    pub(crate) fn new(index: usize, part: Part, clock: Clock, mut random: Random) -> Self {
        Self {
            info: identity(index, &mut random),
            record_version: 0,
            adopted_us: 0,
            part,
            clock,
            corrected: None,
            time_offset_ms: None,
            time_moved_us: None,
            overloaded_us: None,
            disk: Disk::default(),
            node: None,
            starts: 0,
            inbox: Vec::new(),
            turn_planned: false,
            wake_us: None,
            paused: false,
            disk_slow_us: 0,
            read_slow_us: 0,
            page_slow_us: 0,
            long_turn: LongTurn::None,
            list_slow_us: 0,
            room: Room::default(),
            read_errors: 0,
            backup: Disk::default(),
            doom: None,
            fallback_count: FallbackCount::default(),
            peers: BTreeMap::new(),
            mono_zero_ms: 0,
            started_us: 0,
            mono_percent: 100,
            run: random.bits(),
            random,
        }
    }

    /// Whether it has a node now, running or not.
    pub(crate) fn is_used(&self) -> bool {
        !matches!(self.part, Part::Lost | Part::Spare)
    }

    /// Whether the node is restarted when it is down. A node that has left still delivers the
    /// writes that it accepted too late. It must not join again if its disk has forgotten that it
    /// left.
    pub(crate) fn is_startable(&self) -> bool {
        let has_record = || self.disk.get(Family::Meta, META_RECORD).is_some();
        self.is_used() && !self.is_up() && (self.part != Part::Leaver || has_record())
    }

    /// Whether it has a node that has joined, or founded, the cluster.
    pub(crate) fn is_member(&self) -> bool {
        let belongs = |node: &Node| node.record().is_some() && !node.has_left();
        self.part == Part::Founder || self.node.as_ref().is_some_and(belongs)
    }

    /// Its node has left, and another one may join from it.
    pub(crate) fn become_spare(&mut self, index: usize) {
        self.part = Part::Spare;
        let dc = std::mem::take(&mut self.info.member.dc);
        self.info = identity(index, &mut self.random);
        self.info.member.dc = dc;
        self.disk.replace(Disk::default());
        self.backup = Disk::default();
    }

    /// Returns the node's id.
    pub(crate) fn id(&self) -> NodeId {
        self.info.member.node
    }

    /// Whether the node accepts input.
    pub(crate) fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Whether the node serves at least the partitions that it considers filled.
    pub(crate) fn serves(&self) -> bool {
        let serves = |node: &Node| {
            matches!(node.readiness(), Ok(()) | Err(Failure::NotReady(NotReady::Refilling { .. })))
        };
        self.node.as_ref().is_some_and(serves)
    }

    /// Whether it serves everything that it owns.
    pub(crate) fn is_whole(&self) -> bool {
        // A node that is still joining is not a voter, so it needs no vote.
        let is_voter = |record: &ClusterRecord| record.ring.member(self.id()).is_some();
        let votes = |node: &Node| node.has_vote() || !node.record().is_some_and(is_voter);
        let whole = |node: &Node| {
            let is_filled = node.stats().unfilled_partitions == 0;
            node.readiness().is_ok() && is_filled && votes(node) && node.groups().without_vote == 0
        };
        self.node.as_ref().is_some_and(whole)
    }

    /// Returns the disk's room as a server would report it. A full disk is noticed only when a
    /// write does not fit.
    pub(crate) fn room_now(&self) -> DiskRoom {
        match (self.room.full && self.disk.has_unsynced(), self.room.low || self.room.stays_low) {
            (true, _) => DiskRoom::Exhausted,
            (false, true) => DiskRoom::Low,
            (false, false) => DiskRoom::Enough,
        }
    }

    /// Whether the disk has failed.
    pub(crate) fn has_failed_disk(&self) -> bool {
        self.doom == Some(Doom::DiskFailed)
    }

    /// The time as this node knows it.
    pub(crate) fn now(&self, now_us: u64) -> Now {
        let mono_ms = self.mono_zero_ms + (now_us - self.started_us) * self.mono_percent / 100_000;
        Now { mono_ms, wall_ms: self.clock.read_ms(now_us) }
    }

    /// True time at which the monotonic clock shows `mono_ms`.
    pub(crate) fn true_us(&self, mono_ms: u64) -> u64 {
        self.started_us
            + (mono_ms.saturating_sub(self.mono_zero_ms) * 100_000).div_ceil(self.mono_percent)
    }

    /// Changes the speed of the monotonic clock.
    pub(crate) fn set_mono_speed(&mut self, now_us: u64, percent: u64) {
        (self.mono_zero_ms, self.started_us) = (self.now(now_us).mono_ms, now_us);
        self.mono_percent = percent;
    }

    /// Starts the node from its disk.
    pub(crate) fn start(&mut self, now_us: u64, common: &Common) -> Result<(), BootError> {
        assert!(self.node.is_none(), "a running node was started");
        self.starts += 1;
        self.started_us = now_us;
        self.mono_zero_ms = self.random.between(0, 1_000_000);
        let fresh = self.random.bits();
        if common.options.mutation != Some(Mutation::ReuseEpoch) {
            self.run = fresh;
        }
        let mut stored_trees = StoredTrees::default();
        let trees: Vec<_> = self.disk.all(Family::Trees).collect();
        stored_trees.add(&trees).map_err(|error| BootError(format!("stored trees: {error}")))?;
        let boot = Boot {
            strict_databases: [].into(),
            info: self.info.clone(),
            run: self.run,
            seed: self.random.bits(),
            stored_record: self.disk.get(Family::Meta, META_RECORD),
            stored_founding: self.disk.get(Family::Meta, moim_protocol::keyspace::META_FOUNDING),
            stored_clock_bound: self.disk.get(Family::Meta, META_CLOCK_BOUND),
            stored_refill: self.disk.get(Family::Meta, META_REFILL),
            stored_complete: self.disk.get(Family::Meta, META_COMPLETE),
            stored_trees,
            stored_generation: self.disk.get(Family::Meta, META_GENERATION),
            stored_runs: self.disk.get(Family::Meta, moim_protocol::keyspace::META_RUNS),
            stored_seen_runs: self.disk.get(Family::Meta, moim_protocol::keyspace::META_SEEN_RUNS),
            stored_batch: self.disk.get(Family::Meta, META_BATCH),
            stored_votes: self.disk.get(Family::Meta, META_VOTES),
            stored_bookmarks: self.disk.get(Family::Meta, META_BOOKMARKS),
            pages: self.disk.serve_pages(self.random.fork("pages"), common.background_removals_min),
            stored_fences: self.disk.fences(),
            stored_leftovers: self.disk.get(Family::Meta, META_LEFTOVERS),
            stored_former_record: self.disk.get(Family::Meta, META_FORMER_RECORD),
            founding_members: if self.part == Part::Founder { common.nodes } else { 0 },
            partitions: common.partitions(),
            namespaces: common.namespaces.clone(),
            options: common.options_of(self.id()),
        };
        let node = Node::new(self.now(now_us), boot)?;
        self.record_version = node.record().map_or(0, |record| record.version);
        self.adopted_us = now_us;
        self.node = Some(node);
        Ok(())
    }

    /// Crashes the node, which loses unsynced batches. Returns their number.
    pub(crate) fn crash(&mut self) -> usize {
        self.node = None;
        self.time_offset_ms = None;
        self.inbox.clear();
        self.turn_planned = false;
        self.wake_us = None;
        self.paused = false;
        self.long_turn = LongTurn::None;
        self.room.told = DiskRoom::Enough;
        self.doom = None;
        self.peers.clear();
        self.disk.crash(&mut self.random)
    }
}
