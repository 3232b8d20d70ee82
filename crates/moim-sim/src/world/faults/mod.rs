//! Injects faults and schedules their recovery. Operator actions, such as adding a node, are
//! injected in the same way.
//!
//! Faults may overlap at random, but each one heals after a while. A run therefore sees many
//! faults, and the cluster makes progress between them.
//!
//! | module | injects |
//! |---|---|
//! | `links` | cut, slow and unreliable links |
//! | `machines` | crashes, pauses, long turns and restarts |
//! | `disks` | slow, full, failed and lost disks |
//! | `damage` | damaged disks, of which the undamaged records are salvaged |
//! | `clocks` | clock jumps and drift |
//! | `ring` | nodes that join, leave or change their weight |
//! | `namespaces` | namespaces that are created, deleted or changed |
//! | `repairs` | repairs on demand |
//! | `founding` | crashes while the cluster is founded |

mod clocks;
pub(super) mod damage;
mod disks;
mod founding;
mod links;
mod machines;
mod namespaces;
mod repairs;
mod ring;

use std::ops::Range;

use super::network::Link;
use super::{Event, World};
use crate::nemesis::Fault;

/// An event that follows a fault, usually its repair.
#[derive(Clone, Debug)]
pub(super) enum Sequel {
    /// A machine starts.
    Start(usize),
    /// A paused node resumes.
    Resume(usize),
    /// Links work again.
    Heal(Vec<Link>),
    /// Links are quick again.
    Quicken(Vec<Link>),
    /// Messages are no longer lost, repeated or overtaken more than usual.
    Quiet,
    /// The filter with this number no longer drops messages.
    Unfilter(u64),
    /// A disk is quick again.
    DiskQuicken(usize),
    /// These disks read pages quickly again.
    PagesQuicken(Vec<usize>),
    /// A disk is full.
    DiskExhausted(usize),
    /// A disk has room again.
    DiskRoom(usize),
    /// A disk reads again.
    DiskReads(usize),
    /// A clock is set back to within the tolerated skew.
    ClockRight(usize),
    /// A clock loses the error that the nodes had to hide.
    ClockCorrected(usize),
    /// A clock goes at its usual speed again.
    ClockSteady(usize),
    /// A machine crashes, and restarts after this many microseconds.
    Crash(usize, u64),
    /// All machines crash, and this one gets an old disk. The others stay down for about this long.
    Outage(usize, u64),
    /// A node that no longer serves is stopped and restarted.
    Replace(usize),
    /// A permanently lost node is removed, if it is a member.
    Remove(usize),
    /// A node that has left is told to stop.
    Part(usize),
    /// A machine's node has left.
    Left(usize),
    /// The namespace with this name is to get one slot.
    OneSlot(&'static str),
}

impl World {
    /// Starts injecting faults.
    pub(crate) fn begin_faults(&mut self) {
        self.faults_on = true;
        self.plan_fault();
        self.plan_upgrade();
    }

    /// Lets a node, its clock or one of its links fail. Returns the nodes whose clients may get errors.
    pub(super) fn fail_node_or_link(&mut self, node: usize, lasts_us: u64) -> Range<usize> {
        let kind = self.chance.faults.index(if self.corrects_clocks() { 8 } else { 7 });
        self.trace.line(self.now_us, format_args!("fault: kind {kind} n{node} for {lasts_us} us"));
        match kind {
            0 => self.duel(node, lasts_us),
            1 => self.one_way(node, lasts_us),
            2 => self.crash(node, lasts_us),
            3 => self.pause(node, lasts_us),
            4 => self.cut_off(node, lasts_us),
            5 => self.restart(node, lasts_us),
            7 => {
                self.wrong_clock = None;
                self.set_clock_hour_off(self.shards_of(node).start, lasts_us);
                self.share_clocks();
            }
            _ => self.shards_of(node).for_each(|shard| self.lose_disk(shard, lasts_us, false)),
        }
        match (self.plan.servers(), kind) {
            // Each request needs both servers.
            (2, _) => 0..self.servers.len(),
            (_, 0 | 7) | (1, 1 | 4) => 0..0,
            _ => self.shards_of(node),
        }
    }

    fn plan_fault(&mut self) {
        if self.plan.nemesis.faults.is_empty() {
            return;
        }
        let (least_ms, most_ms) = self.plan.nemesis.pace.gap_ms;
        let gap_us = self.chance.faults.between(least_ms * 1_000, most_ms * 1_000);
        self.queue.plan(self.now_us + gap_us, Event::Fault);
    }

    pub(super) fn fault(&mut self) {
        if !self.faults_on {
            return;
        }
        self.plan_fault();
        let fault = self.chance.faults.weighted(&self.plan.nemesis.faults);
        let node = self.chance.faults.index(self.servers.len());
        let (least_ms, most_ms) = self.plan.nemesis.pace.lasts_ms;
        let lasts_us = self.chance.faults.between(least_ms * 1_000, most_ms * 1_000);
        self.trace.line(self.now_us, format_args!("fault: {fault:?} n{node} for {lasts_us} us"));
        for target in self.targets_of(fault, node) {
            self.inject(fault, target, lasts_us);
        }
        self.share_clocks();
    }

    fn inject(&mut self, fault: Fault, node: usize, lasts_us: u64) {
        match fault {
            Fault::Split => self.split(lasts_us),
            Fault::Bridge => self.bridge(node, lasts_us),
            Fault::OneWay => self.one_way(node, lasts_us),
            Fault::CentresApart => self.cut_centres_apart(lasts_us),
            Fault::TwoAway => self.take_two_away(node, lasts_us),
            Fault::Noise => self.noise(lasts_us),
            Fault::Duel => self.duel(node, lasts_us),
            Fault::PickyLinks => self.make_links_picky(node, lasts_us),
            Fault::SlowLink => self.slow_links(node, lasts_us),
            Fault::Crash => self.crash_soon(node, lasts_us),
            Fault::Blackout => self.blackout(),
            Fault::PowerCut => self.arm_power_cut(),
            Fault::Pause => self.pause(node, lasts_us),
            Fault::Restart => self.restart(node, lasts_us),
            Fault::SlowDisk => self.slow_disk(node, lasts_us),
            Fault::SlowLoads => self.slow_loads(node, lasts_us),
            Fault::LongTurn => self.lengthen_turn(node),
            Fault::FullDisk => self.fill_disk(node, lasts_us),
            Fault::LowDisk => self.keep_disk_low(node, !self.servers[node].room.stays_low),
            Fault::ReadErrors => self.fail_reads(node, lasts_us),
            Fault::DiskFailure => self.fail_disk(node, lasts_us),
            Fault::LostDisk => self.lose_disk(node, lasts_us, false),
            Fault::OldDisk => self.restore_snapshots(node, lasts_us),
            Fault::DamagedDisks => self.damage_disks(node, lasts_us),
            Fault::ClockSet => self.set_clock(node, self.plan.shape.clock_reach_ms),
            Fault::ClockFarOff => self.set_clock_far_off(node, lasts_us),
            Fault::ClockDrift => self.let_clock_drift(node, lasts_us),
            Fault::Join => self.join(),
            Fault::Leave => self.ask_to_leave(),
            Fault::Remove => self.lose_joiner(),
            Fault::Weight => self.weigh(node),
            Fault::Cancel => self.cancel_changes(node),
            Fault::Copies => self.change_copies(),
            Fault::Namespace => self.change_namespace(),
            Fault::ClockHourOff => self.set_clock_hour_off(node, lasts_us),
            Fault::Repair => self.ask_for_repair(node),
        }
    }

    pub(super) fn plan_sequel(&mut self, lasts_us: u64, sequel: Sequel) {
        self.queue.plan(self.now_us + lasts_us, Event::Sequel(sequel));
    }

    pub(super) fn sequel(&mut self, sequel: Sequel) {
        self.trace.line(self.now_us, format_args!("then: {sequel:?}"));
        match sequel {
            Sequel::Start(node) => self.start(node),
            Sequel::Resume(node) => self.resume(node),
            Sequel::Heal(links) => links.into_iter().for_each(|link| self.heal(link)),
            Sequel::Quicken(links) => links.into_iter().for_each(|link| self.network.slow(link, 0)),
            Sequel::Unfilter(filter) => self.network.unfilter(filter),
            Sequel::Quiet => self.network.quiet(),
            Sequel::DiskQuicken(node) => self.servers[node].disk_slow_us = 0,
            Sequel::PagesQuicken(nodes) => {
                for node in nodes {
                    self.servers[node].page_slow_us = 0;
                }
            }
            Sequel::DiskExhausted(node) if self.servers[node].room.low => self.exhaust_disk(node),
            Sequel::DiskRoom(node) => self.make_room(node),
            Sequel::DiskReads(node) => self.servers[node].read_errors = 0,
            Sequel::ClockCorrected(node) => self.servers[node].clock.error_ms = 0,
            Sequel::ClockRight(node) => self.set_clock(node, self.plan.shape.clock_reach_ms),
            Sequel::ClockSteady(node) => self.steady_clock(node),
            Sequel::Crash(node, lasts_us) if self.faults_on => self.crash(node, lasts_us),
            Sequel::Outage(node, lasts_us) if self.faults_on => {
                self.restore_after_outage(node, lasts_us);
            }
            // These events are outdated, because all faults have healed or the disk has space again.
            Sequel::Crash(..) | Sequel::Outage(..) | Sequel::DiskExhausted(_) => {}
            Sequel::Replace(node) => {
                if self.servers[node].doom.is_some() {
                    self.crash_now(node, false);
                }
                self.start(node);
            }
            Sequel::Remove(node) => self.ask_to_remove(node),
            Sequel::Part(node) => self.part(node),
            Sequel::Left(node) => self.left(node),
            Sequel::OneSlot(name) => self.switch_to_one_slot(name),
        }
        self.share_clocks();
    }

    /// Ends all faults and their consequences.
    pub(crate) fn heal_all(&mut self) {
        self.faults_on = false;
        self.power_cut_armed = false;
        self.network.calm();
        for link in self.network.cuts() {
            self.heal(link);
        }
        for node in 0..self.servers.len() {
            self.servers[node].disk_slow_us = 0;
            self.servers[node].page_slow_us = 0;
            self.shorten_turn(node);
            self.servers[node].read_errors = 0;
            self.make_room(node);
            if self.servers[node].doom.is_some() {
                self.crash_now(node, false);
            }
            self.resume(node);
            self.start(node);
            self.steady_clock(node);
            self.set_clock_near(node);
        }
        self.share_clocks();
        self.plan.sync_us = (150, 2_000);
        self.plan.shape.read_errors = 0;
    }
}
