//! Spreads the cluster record. A node announces each version that it adopts.
//!
//! In a small cluster, every node sends its record to each peer that has an older one. In a large cluster a slow node would
//! get hundreds of copies. There a node *fetches* the record from one peer, by repeating its own version to that peer.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::message::{MembershipMessage, Message};
use moim_state::peers::Rotation;

use super::Node;

/// A node asks another peer if the record has not arrived after this many milliseconds.
const FETCH_AGAIN_MS: u64 = 200;

/// A peer gets the record unasked when it has been behind for this many milliseconds. It may have missed the announcements.
const UNASKED_MS: u64 = 5_000;

/// Every peer sends a copy then, so a smaller cluster waits only this long for each peer.
const UNASKED_MS_PER_PEER: u64 = 125;

/// The same after this node has rejected one of its requests.
const REJECTED_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct RecordFetch {
    /// The highest version that this node has asked for, and when it last asked.
    asked: (u64, u64),
    sources: Rotation,
    /// For each reachable peer with an older record, when it gets this node's record unasked.
    behind: VecMap<NodeId, u64>,
}

impl Node {
    pub(super) fn tell_version(&mut self) {
        let version = self.state.placement.version();
        self.record_fetch.behind.clear();
        for peer in self.state.peers.connected() {
            self.state
                .send_plain(peer, Message::Membership(MembershipMessage::Adopted { version }));
        }
    }

    /// Whether this node leaves it to its peers to fetch its record.
    pub(super) fn waits_for_fetches(&self) -> bool {
        self.state.peers.is_large() && self.kept_record > 0
    }

    /// Notes the version of the record that a peer has adopted.
    pub(super) fn on_adopted(&mut self, from: NodeId, version: u64) {
        let is_fetch = self.state.peers.record_of(from) == version;
        self.state.peers.has_adopted(from, version);
        if is_fetch {
            self.offer_record(from);
        }
        self.compare_records(from);
    }

    /// Compares records with a peer that has just connected.
    pub(super) fn compare_records_with_new(&mut self, peer: NodeId) {
        let version = self.own_record();
        // This node may have adopted a record since it sent its hello.
        if self.waits_for_fetches() && version >= self.state.peers.record_of(peer).max(1) {
            self.state
                .send_plain(peer, Message::Membership(MembershipMessage::Adopted { version }));
        }
        self.compare_records(peer);
    }

    /// Sends this node's record to a peer with an older one, or asks a peer for its newer one.
    pub(super) fn compare_records(&mut self, peer: NodeId) {
        let (own, theirs) = (self.state.placement.version(), self.state.peers.record_of(peer));
        if theirs <= own {
            if !self.waits_for_fetches() {
                self.offer_record(peer);
            }
        } else if self.state.peers.is_large() {
            if theirs > self.kept_record.max(self.record_fetch.asked.0) {
                self.fetch_record(peer);
            }
        } else if self.state.founding.is_none() {
            let message = MembershipMessage::Adopted { version: own };
            self.state.send_plain(peer, Message::Membership(message));
        }
    }

    /// Handles a peer whose request was rejected for its older record. If only its announcement was
    /// lost, the peer has no reason to fetch a record.
    pub(super) fn on_outdated_request(&mut self, peer: NodeId) {
        self.compare_records(peer);
        if let Some(due_ms) = self.record_fetch.behind.get_mut(&peer) {
            *due_ms = (*due_ms).min(self.state.now.mono_ms + REJECTED_MS);
        }
    }

    /// Repeats the fetches and offers that have had no effect.
    pub(super) fn compare_all_records(&mut self) {
        let mut peers = self.state.peers.connected();
        for &peer in &peers {
            self.compare_records(peer);
        }
        if !self.state.peers.is_large() {
            return;
        }
        peers.retain(|&peer| self.state.can_supply(peer));
        self.offer_to_laggards(&peers);
        peers.retain(|&peer| self.state.peers.record_of(peer) > self.kept_record);
        if self.state.now.mono_ms >= self.record_fetch.asked.1 + FETCH_AGAIN_MS {
            for peer in self.record_fetch.sources.next(&peers, 1, self.state.own()) {
                self.fetch_record(peer);
            }
        }
    }

    fn offer_to_laggards(&mut self, peers: &[NodeId]) {
        let (before, now_ms) =
            (std::mem::take(&mut self.record_fetch.behind), self.state.now.mono_ms);
        let wait_ms = UNASKED_MS.min(UNASKED_MS_PER_PEER * self.state.peers.iter().count() as u64);
        for &peer in peers {
            if self.state.peers.record_of(peer) < self.own_record() {
                match before.get(&peer).copied().unwrap_or(now_ms + wait_ms) {
                    due_ms if due_ms <= now_ms => self.offer_record(peer),
                    due_ms => drop(self.record_fetch.behind.insert(peer, due_ms)),
                }
            }
        }
    }

    fn fetch_record(&mut self, peer: NodeId) {
        let wanted = self.record_fetch.asked.0.max(self.state.peers.record_of(peer));
        self.record_fetch.asked = (wanted, self.state.now.mono_ms);
        let version = self.own_record();
        self.state.send_plain(peer, Message::Membership(MembershipMessage::Adopted { version }));
    }

    /// Sends the record to a peer with an older one, unless it may still be in flight.
    fn offer_record(&mut self, peer: NodeId) {
        let own = self.state.placement.version();
        if self.state.peers.record_of(peer) < own
            && self.state.peers.may_send_record(peer, own, self.state.now.mono_ms)
        {
            self.send_record(peer);
        }
    }
}
