//! Injects machine faults: nodes that crash, pause or restart.

use moim_protocol::Input;

use super::Sequel;
use crate::profile::Profile;
use crate::world::World;
use crate::world::server::{Doom, LongTurn};

/// The pauses per thousand that stop one shard instead of its whole server.
const ONE_SHARD_PAUSES: u32 = 300;

impl World {
    pub(in crate::world) fn start(&mut self, node: usize) {
        if !self.servers[node].is_startable() || self.broken.is_some() {
            return;
        }
        self.count("starts");
        self.turns += 1;
        match self.servers[node].start(self.now_us, &self.common) {
            Ok(()) => {
                if self.servers[node].node.as_ref().is_some_and(moim_node::Node::has_left) {
                    self.leaves(node);
                }
                self.subscribe_to_expiries(node);
                self.plan_turn(node);
            }
            Err(error) => self.broken = Some(format!("n{node} does not start: {error}")),
        }
    }

    pub(super) fn resume(&mut self, node: usize) {
        if std::mem::take(&mut self.servers[node].paused) {
            self.servers[node].turn_planned = false;
            self.plan_turn(node);
        }
    }

    pub(in crate::world) fn crash(&mut self, node: usize, lasts_us: u64) {
        let shards = self.running_shards(node);
        let vanish = !shards.is_empty() && self.chance.faults.chance(500);
        for shard in shards {
            self.crash_now(shard, vanish);
            self.plan_sequel(lasts_us, Sequel::Start(shard));
        }
    }

    /// Returns the running shards of a node's server.
    fn running_shards(&self, node: usize) -> Vec<usize> {
        self.shards_of(node).filter(|&shard| self.servers[shard].is_up()).collect()
    }

    /// Makes two nodes unavailable at once. Each one crashes, pauses or is cut off.
    pub(super) fn take_two_away(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("two nodes away");
        let nodes = self.servers.len();
        let distance = self.plan.shards
            + self.chance.faults.index(nodes.saturating_sub(2 * self.plan.shards) + 1);
        let other = (node + distance) % nodes;
        for away in [node, other] {
            match self.chance.faults.index(3) {
                0 => self.crash(away, lasts_us),
                1 => self.pause(away, lasts_us),
                _ => self.cut_off(away, lasts_us),
            }
        }
    }

    /// Often the disk is slowed before the crash, so that many batches are unsynced.
    pub(super) fn crash_soon(&mut self, node: usize, lasts_us: u64) {
        let fuse_us = if self.chance.faults.chance(500) { self.slow_fuse(node) } else { 0 };
        self.plan_sequel(fuse_us, Sequel::Crash(node, lasts_us));
    }

    /// Crashes all nodes at once, as in a power failure. Each restarts after its own random delay.
    pub(super) fn blackout(&mut self) {
        self.count_fault("blackouts");
        let slow = self.chance.faults.chance(700);
        let mut fuse_us = 0;
        for node in 0..self.servers.len() {
            if slow {
                fuse_us = self.slow_fuse(node);
            }
        }
        for node in 0..self.servers.len() {
            let lasts_us = self.chance.faults.between(10_000, 800_000);
            self.plan_sequel(fuse_us, Sequel::Crash(node, lasts_us));
        }
    }

    /// Makes the power fail at the moment a client's write is acknowledged, while the disks differ.
    /// A write that was acknowledged before it reached W disks is then lost, or a read soon misses
    /// it.
    pub(super) fn arm_power_cut(&mut self) {
        if self.power_cut_armed {
            return;
        }
        self.power_cut_armed = true;
        for server in &mut self.servers {
            let is_slow = self.chance.faults.chance(500);
            server.disk_slow_us =
                if is_slow { self.chance.faults.between(5_000, 400_000) } else { 0 };
        }
    }

    /// A client has heard that its write is acknowledged.
    pub(in crate::world) fn cut_power(&mut self) {
        if !std::mem::take(&mut self.power_cut_armed) {
            return;
        }
        self.count_fault("power cuts");
        let share = *self.chance.faults.pick(&[600, 1_000]);
        for node in 0..self.servers.len() {
            self.servers[node].disk_slow_us = 0;
            if self.chance.faults.chance(share) {
                let lasts_us = self.chance.faults.between(10_000, 800_000);
                self.plan_sequel(0, Sequel::Crash(node, lasts_us));
            }
        }
    }

    /// The machine is gone. Peers usually notice at once, sometimes only after a while.
    pub(in crate::world) fn crash_now(&mut self, node: usize, vanish: bool) {
        self.count_fault("crashes");
        self.turns += 1;
        self.save_routes(node);
        let lost = self.servers[node].crash();
        self.routers.crash(node);
        self.trace.line(self.now_us, format_args!("n{node} crashed: {lost} batches lost"));
        *self.tally.entry("batches lost").or_default() += lost as u64;
        for peer in 0..self.servers.len() {
            let slow = self.chance.faults.chance(200);
            let notice_us = if slow { (100_000, 3_000_000) } else { (100, 5_000) };
            self.close((node, peer), vanish, notice_us);
        }
        self.abandon(node);
    }

    pub(in crate::world) fn pause(&mut self, node: usize, lasts_us: u64) {
        let mut shards = self.running_shards(node);
        if shards.len() > 1 && self.chance.faults.chance(ONE_SHARD_PAUSES) {
            shards.retain(|&shard| shard == node);
        }
        for shard in shards {
            self.count_fault("pauses");
            self.servers[shard].paused = true;
            self.plan_sequel(lasts_us, Sequel::Resume(shard));
        }
    }

    /// Makes the next turn of a node take up to ten times `silence_ms`.
    pub(super) fn lengthen_turn(&mut self, node: usize) {
        let silence_us = u64::from(self.options().silence_ms) * 1_000;
        if self.servers[node].long_turn == LongTurn::None {
            self.servers[node].long_turn =
                LongTurn::Next(self.chance.faults.between(silence_us, 10 * silence_us));
        }
    }

    /// Cancels a long turn that has not begun.
    pub(super) fn shorten_turn(&mut self, node: usize) {
        if let LongTurn::Next(_) = self.servers[node].long_turn {
            self.servers[node].long_turn = LongTurn::None;
        }
    }

    /// Stops a server gracefully, as an operator does. In a run without other faults, all other nodes
    /// must be serving.
    pub(in crate::world) fn restart(&mut self, node: usize, lasts_us: u64) {
        if self.plan.profile == Profile::Restarts && !self.is_ready() {
            return;
        }
        for shard in self.running_shards(node) {
            self.count_fault("restarts");
            self.servers[shard].doom = Some(Doom::Stopping);
            self.hand(shard, Input::Stop);
            self.plan_sequel(lasts_us, Sequel::Replace(shard));
        }
    }
}
