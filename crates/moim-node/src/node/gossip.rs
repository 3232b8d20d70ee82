//! Connects `gossip` to the rest of the node. It sends heartbeats on a timer, persists the node's
//! generation, and acts on incoming news such as a changed address or a duplicate node id.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::VecSet;
use moim_protocol::keyspace;
use moim_protocol::membership::{Duplicate, MemberInfo};
use moim_protocol::message::Message;
use moim_protocol::message::gossip::GossipEntry;
use moim_protocol::status::{MemberState, MemberView, PeerState};
use moim_state::gossip::{GossipMessage, OwnState, Reach};
use moim_state::node_state::{NodeState, Timer};
use moim_storage::{Family, Write};

use super::Node;

impl Node {
    /// Increments the heartbeat and sends it to a few peers.
    pub(crate) fn on_gossip_tick(&mut self) {
        let next = self.state.now.mono_ms + u64::from(self.state.options.gossip_period_ms);
        self.state.timers.set(next, Timer::Gossip);
        self.beat();
    }

    fn beat(&mut self) {
        if !self.speaks() {
            return;
        }
        let (own, now) = (self.own_state(), self.state.now.mono_ms);
        let NodeState { gossip, peers, options, .. } = &mut self.state;
        let messages = gossip.beat(own, now, |node| reach(peers.state(node)), options);
        self.post(messages);
    }

    /// Suspects the members that have been silent for too long, and reports new suspicions at once.
    pub(crate) fn judge_members(&mut self) {
        if !self.speaks() {
            return;
        }
        let NodeState { gossip, peers, now, .. } = &mut self.state;
        let lost = peers.iter().filter(|(_, peer)| reach(peer.state()) == Reach::Lost);
        let begun = gossip.judge(now.mono_ms, lost.map(|(node, _)| node));
        if begun > 0 {
            self.state.stats.suspicions += begun as u64;
            // The same tick may have given up on a peer. The low watermark must see the write retries that follow.
            self.run_tasks();
            let own = self.own_state();
            let NodeState { gossip, peers, options, .. } = &mut self.state;
            let messages = gossip.report(own, |node| reach(peers.state(node)), options);
            self.post(messages);
        }
    }

    /// Handles a gossip list from a peer.
    pub(crate) fn on_gossip(&mut self, from: NodeId, mut entries: Vec<GossipEntry>) {
        if self.record().is_none() {
            // A node with an empty disk skips its lost batch numbers now. After a restart they would start a second refill.
            for entry in &entries {
                self.state.gossip.hear_own_durable(entry);
            }
        }
        let known = self.record().is_some_and(|record| record.member(from).is_some());
        if !known {
            return;
        }
        self.state.stats.gossip_received += 1;
        for entry in entries.iter_mut().filter(|entry| entry.profile.is_some()) {
            // A connected member's hello is current. Other addresses are stale, or a copy's.
            let Some(known) = self.state.peers.connected_info(entry.member) else { continue };
            entry.profile.take_if(|profile| profile.take_addresses(known));
        }
        self.hear_of_disks(from, &entries);
        let news = self.state.gossip.hear(&entries, self.state.now.mono_ms);
        if news.raised {
            self.state.stats.rival_words += 1;
            self.keep_generation();
        }
        if let Some(check) = &mut self.state.completeness.rejoin_check {
            check.answered(from);
        }
        if !news.moved.is_empty() {
            self.members_moved(&news.moved);
        }
        if let Some(duplicate) = news.duplicate {
            self.give_way_to(duplicate);
        }
    }

    /// Stops serving, because a peer is connected to an earlier process with this node's id.
    pub(super) fn on_duplicate(&mut self, peer_address: String) {
        self.give_way_to(Duplicate { node: self.state.own(), peer_address: Some(peer_address) });
    }

    fn give_way_to(&mut self, duplicate: Duplicate) {
        self.halt(duplicate.to_string());
        self.duplicate = Some(duplicate);
    }

    /// Corrects the addresses in a record that came from another node, which may have had stale
    /// ones for this node or for its connected peers.
    pub(super) fn restore_known_addresses(&mut self) {
        let peers = &self.state.peers;
        let connected = peers.iter().filter_map(|(node, _)| peers.connected_info(node));
        let known: Vec<_> = connected.chain([&self.state.info]).cloned().collect();
        self.members_moved(&known);
    }

    /// Updates a newly connected member's addresses and sends it a gossip list.
    pub(crate) fn greet(&mut self, info: &MemberInfo) {
        if self.state.gossip.meet(info) {
            self.members_moved(std::slice::from_ref(info));
        }
        if self.speaks() {
            let messages = self.state.gossip.greet(info.member.node, &self.state.options);
            self.post(messages);
        }
    }

    /// Tells peers at once, so that they neither list this node nor redirect clients to a port that refuses them.
    pub(crate) fn on_closed_to_clients(&mut self) {
        self.state.drain.announce();
        self.beat();
    }

    /// Starts draining and sends a heartbeat, so that peers learn of the shutdown without waiting
    /// for a timeout.
    pub(crate) fn on_stop(&mut self) {
        self.state.drain.begin();
        self.state.completeness.peer_disks.hurry();
        self.beat();
    }

    /// Records that this node itself was paused for `gap_ms`.
    pub(crate) fn paused(&mut self, gap_ms: u64) {
        self.state.stats.pauses += 1;
        self.state.peers.pause(gap_ms);
        self.state.store.pause(gap_ms);
        self.state.gossip.pause(gap_ms, self.state.now.mono_ms);
    }

    /// Persists the generation. Heartbeats are held back until it is durable, because a restart
    /// could otherwise reuse it.
    pub(crate) fn keep_generation(&mut self) {
        let generation = self.state.gossip.heartbeat().generation;
        let key = Bytes::from_static(keyspace::META_GENERATION);
        let value = Bytes::copy_from_slice(&generation.to_be_bytes());
        self.state.generation_batch =
            self.state.store.write(Write::Put { family: Family::Meta, key, value });
        // Bookmarks are valid only for the generation that wrote them.
        self.state.bookmarks.is_changed = true;
    }

    /// The gossip state of all members, including this node.
    pub fn members(&self) -> Vec<MemberView> {
        self.state.gossip.views(self.state.now.mono_ms)
    }

    /// The nodes that clients may be redirected to: this node first, then the members that are
    /// neither down nor stopping. A member without any heartbeat yet is included if it is
    /// reachable. If this node is cut off, the members that it considers down are included too,
    /// because they can probably serve the requests that it cannot.
    pub fn present(&self) -> Vec<NodeId> {
        let own = self.state.own();
        let is_cut_off = self.is_cut_off();
        let is_present = |&node: &NodeId| match self.state.gossip.state(node) {
            MemberState::Down => is_cut_off,
            MemberState::Stopping => false,
            _ => !self.is_away(node),
        };
        let others = self.state.peers.iter().map(|(node, _)| node).filter(is_present);
        std::iter::once(own).chain(others).collect()
    }

    fn is_away(&self, node: NodeId) -> bool {
        match self.state.gossip.state(node) {
            MemberState::Alive | MemberState::Suspect | MemberState::Stopping => false,
            MemberState::Unknown => !self.state.peers.is_reachable(node),
            MemberState::Down => true,
        }
    }

    /// Whether this node and the members that it sees alive run on fewer than half of all machines.
    /// In that case the others may be a live majority, and this node may be the one that is
    /// isolated.
    fn is_cut_off(&self) -> bool {
        let Some(record) = self.record() else { return false };
        let own = self.state.own();
        let near = record.members.iter().map(|info| &info.member);
        let near = near.filter(|member| member.node == own || !self.is_away(member.node));
        let machines: VecSet<_> = near.map(|member| member.machine).collect();
        machines.len() * 2 < record.ring.machines()
    }

    /// The state of a member as agreed by gossip.
    pub fn member_state(&self, node: NodeId) -> MemberState {
        self.state.gossip.state(node)
    }

    /// Whether this node sends heartbeats. It does once it belongs to a cluster. A halted node
    /// stops, so that its peers detect the failure.
    fn speaks(&self) -> bool {
        self.state.adopted && self.state.halted.is_none()
    }

    fn own_state(&self) -> OwnState {
        // Peers take a node that returns without this batch for one with an old disk, and it loses its votes.
        let durable = if self.state.options.syncs_every_batch {
            self.state.durable()
        } else {
            self.state.store.synced_for_certain()
        };
        OwnState {
            low_watermark: self.low_watermark(),
            durable,
            load: u32::try_from(self.operations()).unwrap_or(u32::MAX),
            stopping: self.state.drain.is_announced(),
            refilling: self.state.completeness.refill.is_some(),
        }
    }

    fn post(&mut self, messages: Vec<GossipMessage>) {
        for GossipMessage { to, entries } in messages {
            debug_assert_ne!(to, self.state.own(), "a node sent gossip to itself");
            self.state.stats.gossip_sent += 1;
            self.state.send(to, self.state.generation_batch, Message::Gossip(entries));
        }
    }
}

fn reach(state: PeerState) -> Reach {
    match state {
        PeerState::Up => Reach::Talking,
        PeerState::Silent | PeerState::Skipped => Reach::Doubtful,
        PeerState::Unreachable => Reach::Lost,
    }
}
