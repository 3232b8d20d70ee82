//! Injects disk faults: disks that are slow, full, unreadable, failed, lost, or replaced by an old
//! copy.

use moim_core::NodeId;
use moim_node::Node;
use moim_protocol::Input;

use super::Sequel;
use crate::world::World;
use crate::world::server::{Doom, Server};

/// Reads of a thousand that fail while a disk has read errors.
const READ_ERRORS: u32 = 200;

/// The old disks per thousand that are put back after all servers have stopped.
const AFTER_OUTAGE: u32 = 700;

impl World {
    /// Slows a disk down. Returns the delay until the crash, in microseconds.
    pub(super) fn slow_fuse(&mut self, node: usize) -> u64 {
        let fuse_us = self.chance.faults.between(1_000, 200_000);
        self.servers[node].disk_slow_us = self.chance.faults.between(2_000, 400_000);
        self.plan_sequel(fuse_us + 1, Sequel::DiskQuicken(node));
        fuse_us
    }

    pub(super) fn slow_disk(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("slow disks");
        self.servers[node].disk_slow_us = self.chance.faults.between(2_000, 400_000);
        self.plan_sequel(lasts_us, Sequel::DiskQuicken(node));
    }

    /// Makes the pages of one disk slow, or those of all disks.
    pub(super) fn slow_loads(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("slow loads");
        let are_all = self.chance.faults.chance(500);
        let nodes: Vec<usize> =
            (0..self.servers.len()).filter(|&at| are_all || at == node).collect();
        for &at in &nodes {
            self.servers[at].page_slow_us = self.chance.faults.between(30_000, 700_000);
        }
        self.plan_sequel(lasts_us, Sequel::PagesQuicken(nodes));
    }

    /// No batch becomes durable until the disk has room again. Often the disk is first reported as
    /// low, and sometimes it never fills up.
    pub(super) fn fill_disk(&mut self, node: usize, lasts_us: u64) {
        // Replicas hold about the same, so their disks often fill together.
        let together = self.chance.rooms.chance(300);
        for other in 0..self.servers.len() {
            if other == node || (together && self.chance.rooms.chance(700)) {
                self.fill_one_disk(other, lasts_us);
            }
        }
    }

    fn fill_one_disk(&mut self, node: usize, lasts_us: u64) {
        self.plan_sequel(lasts_us, Sequel::DiskRoom(node));
        let noticed = self.chance.rooms.chance(600);
        if noticed {
            self.count_fault("disks low on room");
            self.servers[node].room.low = true;
        }
        if !noticed {
            self.exhaust_disk(node);
        } else if self.chance.rooms.chance(600) {
            let fuse_us = self.chance.rooms.between(0, lasts_us / 2);
            self.plan_sequel(fuse_us, Sequel::DiskExhausted(node));
        }
        self.tell_room(node);
    }

    /// Makes a disk low on space until further notice, or ends that.
    pub(super) fn keep_disk_low(&mut self, node: usize, is_low: bool) {
        if is_low && self.latest_record().is_some_and(|record| record.next.is_some()) {
            self.count_fault("disks low during a ring change");
        }
        self.servers[node].room.stays_low = is_low;
        self.tell_room(node);
    }

    /// Makes the disks of all founders low and gives all others room. A spare node joins, if there is one.
    pub(crate) fn begin_rescue(&mut self) {
        for node in 0..self.servers.len() {
            self.keep_disk_low(node, node < self.plan.nodes);
        }
        self.join();
    }

    pub(crate) fn count_rescue(&mut self) {
        self.count_fault("rescues of full disks");
    }

    pub(crate) fn end_rescue(&mut self) {
        for node in 0..self.servers.len() {
            self.keep_disk_low(node, false);
        }
        self.stirred_us = self.now_us;
    }

    /// Whether the running ring change has to store data on a founder: a founder gets a partition without giving more
    /// away, the number of copies falls, or a leaving node holds hints.
    pub(crate) fn change_needs_founders_room(&self) -> bool {
        let is_latest = |node: &&Node| node.record() == self.latest_record();
        let Some(node) = self.nodes().find(is_latest) else { return false };
        let Some((ring, next)) = node.record().and_then(|it| Some((&it.ring, it.next.as_ref()?)))
        else {
            return false;
        };
        let owners = |partition| {
            node.namespaces().all().map(move |policy| {
                let next_n = policy.next_n.as_ref().unwrap_or(&policy.n);
                let before: Vec<NodeId> = ring.holders_of(partition, &policy.n).collect();
                (before, next.holders_of(partition, next_n).collect::<Vec<_>>())
            })
        };
        let moves: Vec<Vec<_>> = ring.partitions().all().map(|at| owners(at).collect()).collect();
        let grows = |founder: &Server| {
            let id = founder.id();
            let gains = |of: &&Vec<(Vec<NodeId>, Vec<NodeId>)>| {
                of.iter().any(|(before, after)| after.contains(&id) && !before.contains(&id))
            };
            let loses = |of: &&Vec<(Vec<NodeId>, Vec<NodeId>)>| {
                of.iter().any(|(before, _)| before.contains(&id))
                    && of.iter().all(|(_, after)| !after.contains(&id))
            };
            let gained = moves.iter().filter(gains).count();
            gained > 0 && gained >= moves.iter().filter(loses).count()
        };
        let leaves_with_hints = |server: &Server| {
            let has_hints = server.node.as_ref().is_some_and(|node| node.stats().hints > 0);
            has_hints && next.member(server.id()).is_none()
        };
        self.servers[..self.plan.nodes].iter().any(grows)
            || moves.iter().flatten().any(|(before, after)| after.len() < before.len())
            || self.servers.iter().any(leaves_with_hints)
    }

    pub(super) fn exhaust_disk(&mut self, node: usize) {
        self.count_fault("full disks");
        self.servers[node].room.full = true;
        self.tell_room(node);
    }

    pub(super) fn make_room(&mut self, node: usize) {
        self.servers[node].room.low = false;
        let was_full = std::mem::take(&mut self.servers[node].room.full);
        self.tell_room(node);
        if was_full && self.servers[node].is_up() {
            self.begin_sync(node);
        }
    }

    /// Tells the node when the disk's room changes, as the server does.
    pub(in crate::world) fn tell_room(&mut self, node: usize) {
        let room = self.servers[node].room_now();
        if self.servers[node].is_up() && self.servers[node].room.told != room {
            self.servers[node].room.told = room;
            self.hand(node, Input::DiskRoom(room));
        }
    }

    pub(super) fn fail_reads(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("disks with read errors");
        self.servers[node].read_errors = READ_ERRORS;
        self.plan_sequel(lasts_us, Sequel::DiskReads(node));
    }

    /// Makes the disk report an error. The node must stop serving, and is restarted later.
    pub(super) fn fail_disk(&mut self, node: usize, lasts_us: u64) {
        if self.servers[node].is_up() {
            self.count_fault("disk failures");
            self.servers[node].doom = Some(Doom::DiskFailed);
            self.hand(node, Input::DiskFailed("simulated".to_owned()));
            self.plan_sequel(lasts_us, Sequel::Replace(node));
        }
    }

    /// Destroys a disk and crashes its node. The node restarts with only its identity, or with a
    /// snapshot that its peers know to be old. Does nothing if acknowledged writes could not survive the loss.
    pub(super) fn lose_disk(&mut self, node: usize, lasts_us: u64, by_old: bool) {
        if !self.may_lose_disk(node) {
            return;
        }
        if self.servers[node].is_up() {
            self.crash_now(node, true);
        }
        let by_old = by_old && self.has_known_snapshot(node);
        self.count_fault(if by_old { "old disks restored" } else { "disks lost" });
        self.note_lost_keys(node);
        self.replace_disk(node, by_old);
        self.disk_lost_us = Some(self.now_us);
        self.plan_sequel(lasts_us, Sequel::Start(node));
    }

    /// Puts the snapshots of a server back. Usually another server fails first, and misses the last
    /// writes. Then all servers stop, and those two return first.
    pub(super) fn restore_snapshots(&mut self, node: usize, lasts_us: u64) {
        let is_outage = self.has_known_snapshot(node)
            && self.chance.faults.chance(AFTER_OUTAGE)
            && self.may_lose_disk(node);
        if !is_outage {
            return self.shards_of(node).for_each(|shard| self.lose_disk(shard, lasts_us, true));
        }
        let distance = self.plan.shards * (1 + self.chance.faults.index(2));
        let stale = (node + distance) % self.servers.len();
        let fuse_us = self.chance.faults.between(100_000, 1_000_000);
        let down_us = self.chance.faults.between(10_000, 300_000);
        self.crash(stale, fuse_us + down_us);
        self.plan_sequel(fuse_us, Sequel::Outage(node, lasts_us));
    }

    /// Stops all servers, and starts one on its snapshots. The others return after up to `lasts_us`
    /// and the time for which that server waits for them.
    pub(super) fn restore_after_outage(&mut self, node: usize, lasts_us: u64) {
        self.count_fault("outages before a restore");
        let down_us = self.chance.faults.between(10_000, 300_000);
        self.shards_of(node).for_each(|shard| self.lose_disk(shard, down_us, true));
        for first in (0..self.servers.len()).step_by(self.plan.shards) {
            let down_us = self.chance.faults.between(10_000, lasts_us + 2_000_000);
            self.crash(first, down_us);
        }
    }

    /// Whether the acknowledged writes can survive the loss of this disk too. If so, the disk
    /// counts as lost from now on.
    pub(super) fn may_lose_disk(&mut self, node: usize) -> bool {
        let is_back = |of: usize| self.servers[of].is_whole() && !self.has_unnoticed_disk(of);
        let mut failed = self.failed_copies.clone();
        failed.retain(|&failed| !is_back(failed));
        failed.insert(node);
        let is_borne = self.count_servers(&failed) <= self.disks_lost_max();
        if !is_borne {
            failed.remove(&node);
        }
        self.failed_copies = failed;
        is_borne
    }

    /// A majority of the members must keep its votes if the ring, the level or a cache's policy changes. The same holds before the final disaster,
    /// which starts from a cluster that can still decide.
    fn disks_lost_max(&self) -> usize {
        let tolerated = usize::from(self.plan.disks_lost_max());
        // A group must keep a majority of its votes, even if it has only three owners.
        let tolerated = if self.plan.groups.is_some() { tolerated.min(1) } else { tolerated };
        let needs_votes = self.plan.spares > 0
            || self.plan.ends_in_recovery
            || self.plan.groups.is_some()
            || self.plan.level.is_upgrade();
        if needs_votes { tolerated.min((self.plan.servers() - 1) / 2) } else { tolerated }
    }

    /// Copies a disk now and then, to have an old copy of it.
    pub(in crate::world) fn back_up(&mut self, node: usize) {
        let is_due = self.chance.disks.chance(200);
        if is_due {
            self.servers[node].backup = self.servers[node].disk.copy();
        }
        self.take_snapshots(is_due.then_some(node));
    }
}
