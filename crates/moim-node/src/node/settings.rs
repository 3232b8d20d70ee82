//! Compares this node's cluster settings with those of its peers, and adopts the cluster's
//! settings when this node joins.
//!
//! A hello carries hashes of the settings. If they differ, the next step depends on the two nodes:
//!
//! - A member sends its settings to a joiner, ahead of the first cluster record. The joiner adopts
//!   the first settings that it receives.
//! - Two nodes of which neither is joining send each other their settings. Both then disconnect
//!   with a message that names the differences.
//!
//! Invariant: a node accepts its first cluster record only from a peer with the same settings.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::{VecMap, VecSet};
use moim_protocol::api::Effect;
use moim_protocol::keyspace;
use moim_protocol::membership::{Difference, Hello, HelloRejection, Settings};
use moim_protocol::message::{MembershipMessage, Message};
use moim_state::placement::Placement;
use moim_storage::{Family, Write};

use super::Node;

/// What this node knows about the settings of its connected peers.
#[derive(Debug, Default)]
pub(super) struct PeerSettings {
    /// Joiners that have not been sent a record yet, with the two settings hashes of their hellos.
    joiners: VecMap<NodeId, (Option<u64>, u64)>,
    /// Peers whose settings may differ from this node's. Their records are ignored.
    unverified: VecSet<NodeId>,
    /// Whether this node's settings are known to be those of the cluster that it joins.
    is_confirmed: bool,
}

impl PeerSettings {
    /// Forgets a peer whose connection has closed.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.joiners.remove(&peer);
        self.unverified.remove(&peer);
    }
}

impl Node {
    /// Returns the cluster settings that this node was configured with or has adopted.
    pub fn settings(&self) -> Settings {
        Settings {
            partitions: self.state.partitions_in_force(),
            max_clock_skew_ms: self.state.options.max_clock_skew_ms,
            namespaces: self.state.placement.configured().clone(),
        }
    }

    /// Whether a peer may connect as far as its settings are concerned. A joiner may have other
    /// settings, because it will adopt the cluster's.
    pub(super) fn accepts_settings_of(&self, hello: &Hello) -> bool {
        let one_joins = hello.joins || self.state.joins();
        self.agrees_with(hello) || one_joins
    }

    /// Records the settings hashes of a peer that has connected.
    pub(super) fn note_settings_of(&mut self, hello: &Hello) {
        let peer = hello.info.member.node;
        self.peer_settings.forget(peer);
        if hello.joins {
            self.peer_settings.joiners.insert(peer, (hello.agreed, hello.settings));
        }
        if !self.agrees_with(hello) {
            self.peer_settings.unverified.insert(peer);
        }
    }

    /// Sends this node's settings to a peer.
    pub(super) fn send_settings(&mut self, peer: NodeId) {
        let settings = Box::new(self.settings());
        self.state.send_plain(peer, Message::Membership(MembershipMessage::Settings(settings)));
    }

    /// Sends the adopted record to a peer. A joiner with other settings gets the cluster's first.
    pub(super) fn send_record(&mut self, peer: NodeId) {
        let Some(record) = self.record().cloned() else { return };
        // A refilling node may have had no record when it greeted the peer. A founder that has lost
        // its disk too would then assume that the cluster is new, and serve without a refill.
        if record.version == 1
            && record.is_in_force(peer)
            && self.state.completeness.refill.is_some()
        {
            return;
        }
        let theirs = self.peer_settings.joiners.remove(&peer);
        if theirs.is_some_and(|theirs| theirs != (Some(self.agreed_hash()), self.full_hash())) {
            self.send_settings(peer);
        }
        let message = MembershipMessage::Record(Box::new(record));
        self.state.send_plain(peer, Message::Membership(message));
    }

    /// Whether this node, which has no record yet, may use a record from this peer. If so, its
    /// settings are the cluster's and no longer change.
    pub(super) fn confirm_settings_by(&mut self, peer: NodeId) -> bool {
        let is_verified = !self.peer_settings.unverified.contains(&peer);
        self.peer_settings.is_confirmed |= is_verified;
        is_verified
    }

    /// Handles the settings of a peer.
    pub(super) fn on_settings(&mut self, from: NodeId, theirs: Settings) {
        let ours = self.settings();
        let mut differences = ours.differences(&theirs);
        differences.retain(Difference::is_conflict);
        if self.state.joins() && !self.peer_settings.is_confirmed {
            self.adopt_settings(theirs.with_local_values(&ours.namespaces));
            self.state.effects.push(Effect::Learned(Box::new(theirs)));
        } else if !differences.is_empty() {
            let reason = HelloRejection::Settings(differences).to_string();
            self.state.effects.push(Effect::Disconnect(from, reason));
            self.on_peer_down(from);
            self.peer_settings.unverified.insert(from);
            return;
        }
        self.peer_settings.unverified.remove(&from);
    }

    fn adopt_settings(&mut self, settings: Settings) {
        assert!(self.state.placement.record().is_none(), "a member's settings do not change");
        let before = self.agreed_hash();
        self.peer_settings.is_confirmed = true;
        self.state.partitions = settings.partitions;
        self.state.set_max_clock_skew(settings.max_clock_skew_ms);
        self.state.placement = Placement::new(self.state.own(), None, settings.namespaces);
        if self.agreed_hash() != before {
            self.peer_settings.unverified.extend(self.state.peers.connected());
        }
        // At startup the server stored the configured replica counts, which no longer apply.
        let key = Bytes::from_static(keyspace::META_COPIES);
        self.state.store.write(Write::Delete { family: Family::Meta, key });
    }

    fn agrees_with(&self, hello: &Hello) -> bool {
        hello.agreed == Some(self.agreed_hash())
    }

    /// Returns the hash of the settings that must be equal on all members.
    pub(super) fn agreed_hash(&self) -> u64 {
        self.hash_with(self.state.placement.namespaces().fingerprint_without_limits())
    }

    /// Returns the hash of all settings, including the size limits.
    pub(super) fn full_hash(&self) -> u64 {
        self.hash_with(self.state.placement.namespaces().fingerprint())
    }

    fn hash_with(&self, namespaces: u64) -> u64 {
        let partitions = self.state.partitions_in_force().get();
        let skew_ms = self.state.options.max_clock_skew_ms;
        moim_core::fingerprint(format!("{partitions} {skew_ms} {namespaces:x}").as_bytes())
    }
}
