//! Faults that change the ring: nodes join, leave, are lost or get another weight, and operators
//! cancel those changes. Founders never leave, so that the final checks always have members to ask.

use moim_core::NodeId;
use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::keyspace::META_FORMER_RECORD;
use moim_protocol::membership::Change;
use moim_storage::Family;

use super::Sequel;
use crate::world::World;
use crate::world::server::{Doom, Part, Server};

/// How long a node keeps running after it has left. The operator notices, tells it to stop, and
/// lets it finish.
const PARTS_US: u64 = 1_000_000;
const ENDS_US: u64 = 1_200_000;

/// How long the operator takes to notice that a member is lost, or to check on it again.
const NOTICED_US: u64 = 700_000;

impl World {
    /// A server is started with an empty disk and the addresses of the others.
    pub(in crate::world) fn join(&mut self) {
        let is_spare = |server: &Server| server.part == Part::Spare;
        let Some(spare) = self.servers.iter().position(is_spare) else { return };
        self.count_fault("joins");
        for shard in self.shards_of(spare) {
            if !is_spare(&self.servers[shard]) {
                continue;
            }
            self.share_machine(shard);
            self.servers[shard].part = Part::Joiner;
            self.start(shard);
            if self.now_us < self.first_start_us[shard] {
                self.begin_dialling(shard, self.now_us);
            }
        }
    }

    /// An operator asks for a server that has joined to leave.
    pub(super) fn ask_to_leave(&mut self) {
        if let Some(leaver) = self.pick_joiner() {
            self.ask_for_shards("leaves", leaver, Change::Leave);
        }
    }

    /// Picks a member that is not a founder.
    fn pick_joiner(&mut self) -> Option<usize> {
        let joiner = |&node: &usize| {
            self.servers[node].part == Part::Joiner && self.servers[node].is_member()
        };
        let joiners: Vec<_> = (0..self.servers.len()).filter(joiner).collect();
        if joiners.is_empty() { None } else { Some(*self.chance.faults.pick(&joiners)) }
    }

    /// Permanently destroys the machine of a member that has joined.
    pub(super) fn lose_joiner(&mut self) {
        let Some(lost) = self.pick_joiner().filter(|&lost| self.may_lose_disk(lost)) else {
            return;
        };
        self.count_fault("members lost");
        self.disk_lost_us = Some(self.now_us);
        for shard in self.shards_of(lost) {
            if self.servers[shard].part == Part::Joiner && self.may_lose_disk(shard) {
                self.crash_now(shard, true);
                self.note_lost_keys(shard);
                self.servers[shard].part = Part::Lost;
                self.plan_sequel(NOTICED_US, Sequel::Remove(shard));
            }
        }
    }

    /// An operator removes a lost member, and repeats the request until it is done.
    pub(in crate::world) fn ask_to_remove(&mut self, lost: usize) {
        let id = self.servers[lost].id();
        let latest = self.latest_record();
        if latest.is_some_and(|record| record.member(id).is_none()) {
            return self.left(lost);
        }
        self.ask_for_change("removals", Change::Remove(id));
        self.plan_sequel(NOTICED_US, Sequel::Remove(lost));
    }

    /// An operator changes a server's weight.
    pub(in crate::world) fn weigh(&mut self, node: usize) {
        let weight = *self.chance.faults.pick(&[50, 100, 200]);
        self.ask_for_shards("weights", node, |id| Change::Weight(id, weight));
    }

    /// An operator asks a member to cancel the running change and all queued ones.
    pub(super) fn cancel_changes(&mut self, asked: usize) {
        let Some(node) = &self.servers[asked].node else { return };
        let Some(version) = node.record().map(|record| record.version) else { return };
        let (is_running, is_queued) =
            (node.has_cancellable_change(), !node.changes_asked().is_empty());
        if is_running {
            self.count_fault("running changes cancelled");
        }
        if is_queued {
            self.count_fault("queued changes cancelled");
        }
        self.hand(asked, Input::ChangeRing(Change::Cancel(version)));
    }

    /// A node halts when its join is cancelled before it began. The operator restarts it later, and
    /// it joins again.
    pub(in crate::world) fn restart_cancelled_joiner(&mut self, node: usize) {
        let server = &mut self.servers[node];
        if server.part == Part::Joiner && server.doom.is_none() {
            server.doom = Some(Doom::Stopping);
            self.plan_sequel(NOTICED_US, Sequel::Replace(node));
        }
    }

    pub(super) fn ask_for_change(&mut self, kind: &'static str, change: Change) {
        let asked = self.chance.faults.index(self.servers.len());
        self.ask_node(asked, kind, change);
    }

    /// Asks one node for the same change of each shard of a server.
    fn ask_for_shards(
        &mut self,
        kind: &'static str,
        node: usize,
        change: impl Fn(NodeId) -> Change,
    ) {
        let asked = self.chance.faults.index(self.servers.len());
        for shard in self.shards_of(node) {
            self.ask_node(asked, kind, change(self.servers[shard].id()));
        }
    }

    fn ask_node(&mut self, asked: usize, kind: &'static str, change: Change) {
        let Some(node) = &self.servers[asked].node else { return };
        if node.check_change(&change).is_ok() {
            self.count_fault(kind);
            self.hand(asked, Input::ChangeRing(change));
        }
    }

    /// Plans the shutdown of a node that is no longer a member.
    pub(in crate::world) fn leaves(&mut self, node: usize) {
        if self.servers[node].part != Part::Leaver {
            self.servers[node].part = Part::Leaver;
            self.plan_sequel(PARTS_US, Sequel::Part(node));
        }
    }

    pub(super) fn part(&mut self, node: usize) {
        if self.servers[node].node.as_ref().is_some_and(Node::has_untold_leave) {
            return self.plan_sequel(PARTS_US, Sequel::Part(node));
        }
        if self.servers[node].is_up() {
            self.hand(node, Input::Stop);
        }
        self.plan_sequel(ENDS_US, Sequel::Left(node));
    }

    pub(super) fn left(&mut self, node: usize) {
        // The node first hands over the hints that it accepted before it learned that it had left.
        let is_needed = |node: &Node| {
            node.stats().hints > 0
                || node.has_untold_leave()
                || node.removal().is_some_and(|it| !it.is_done)
        };
        let server = &self.servers[node];
        // A leaver's lost disk counts as a lost vote until every member knows of the leave.
        let counts_it = |member: &Server| {
            let record = member.node.as_ref().and_then(Node::record);
            member.is_member() && record.is_none_or(|it| it.member(server.id()).is_some())
        };
        let may_be_untold = self.servers.iter().filter(|it| it.is_member()).all(counts_it);
        let was_handing_over = || {
            server.is_startable()
                && (may_be_untold || server.disk.get(Family::Meta, META_FORMER_RECORD).is_some())
        };
        let is_lost_voter = server.part == Part::Leaver
            && self.failed_copies.contains(&node)
            && self.servers.iter().any(counts_it);
        if is_lost_voter || server.node.as_ref().map_or_else(was_handing_over, is_needed) {
            return self.plan_sequel(ENDS_US, Sequel::Left(node));
        }
        if self.servers[node].is_up() {
            self.crash_now(node, false);
        }
        self.servers[node].become_spare(node);
        self.forget_disk(node);
        self.failed_copies.remove(&node);
    }
}
