//! Who can be reached, as seen from here. Local and quick; nothing moves because of it, it only decides whom to ask
//! first and whom to skip. What members agree on, more slowly, is the business of `gossip`.
//!
//! A peer is skipped when its connection closes, when a ping has gone unanswered for `silence_ms`, or when several
//! requests in a row had no answer; whatever it says brings it back, and a ping asks for a word whenever it is silent.

use std::collections::BTreeMap;

use moim_core::NodeId;
use smallvec::SmallVec;

use crate::membership::{Hello, MemberInfo};
use crate::options::Options;
use crate::status::PeerState;

/// A record that was sent is sent again after so long, in milliseconds, while its receiver does not act by it.
const RECORD_AGAIN_MS: u64 = 1_000;

/// A node that is no member any more, and still connected, may end for so long what it has begun, in milliseconds.
const PARTING_MS: u64 = 5_000;

/// One peer as seen from here.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) info: MemberInfo,
    /// The cluster that it has said it belongs to.
    cluster: Option<u64>,
    /// The version of the cluster record by which it acts.
    record: u64,
    /// The later one that it was sent, and when.
    record_sent: Option<(u64, u64)>,
    /// The version of the protocol that it spoke last, if it was met.
    protocol: Option<u16>,
    connected: bool,
    heard_mono_ms: u64,
    /// When the first ping went out that has not been answered.
    pinged_mono_ms: Option<u64>,
    missed: u32,
    /// Whether [`Peers::take_overdue`] has returned it since it was last heard.
    is_overdue: bool,
    /// It has said on this connection that it drains.
    leaving: bool,
    /// Since when it is no member any more.
    left_mono_ms: Option<u64>,
    state: PeerState,
    pub(crate) since_mono_ms: u64,
}

/// Peers that something is said to in one turn, as many as it takes to be worth knowing.
#[derive(Debug, Default)]
pub(crate) struct Addressed(SmallVec<[NodeId; ADDRESSED_MAX]>);

const ADDRESSED_MAX: usize = 16;

impl Addressed {
    pub(crate) fn note(&mut self, peer: NodeId) {
        if self.0.len() < ADDRESSED_MAX && !self.has(peer) {
            self.0.push(peer);
        }
    }

    pub(crate) fn has(&self, peer: NodeId) -> bool {
        self.0.contains(&peer)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

/// All peers: members of the record, and before there is one, whoever was met.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    by_id: BTreeMap<NodeId, Peer>,
    is_majority_briefly_silent: bool,
}

impl Peers {
    /// Learns of a member without having met it.
    pub(crate) fn know(&mut self, info: &MemberInfo, mono_ms: u64) {
        self.by_id.entry(info.member.node).or_insert_with(|| Peer {
            info: info.clone(),
            cluster: None,
            record: 0,
            record_sent: None,
            protocol: None,
            connected: false,
            heard_mono_ms: mono_ms,
            pinged_mono_ms: None,
            missed: 0,
            is_overdue: false,
            leaving: false,
            left_mono_ms: None,
            state: PeerState::Unreachable,
            since_mono_ms: mono_ms,
        });
    }

    /// A connection stands.
    pub(crate) fn up(&mut self, hello: &Hello, mono_ms: u64, options: &Options) {
        let info = &hello.info;
        self.know(info, mono_ms);
        if let Some(peer) = self.by_id.get_mut(&info.member.node) {
            peer.info = info.clone();
            peer.cluster = hello.cluster.or(peer.cluster);
            (peer.record, peer.record_sent) = (hello.record, None);
            peer.protocol = Some(hello.protocol);
            peer.connected = true;
            peer.heard_mono_ms = mono_ms;
            peer.pinged_mono_ms = None;
            peer.missed = 0;
            peer.leaving = false;
            peer.judge(mono_ms, options);
        }
    }

    /// It acts by this version of the cluster record from now on.
    pub(crate) fn has_adopted(&mut self, node: NodeId, version: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.record = version;
        }
    }

    /// The version of the cluster record by which a peer acts; 0 if it has none.
    pub(crate) fn record_of(&self, node: NodeId) -> u64 {
        self.by_id.get(&node).map_or(0, |peer| peer.record)
    }

    /// Whether to send a peer a later record than it has: it may be on its way already.
    pub(crate) fn may_send_record(&mut self, node: NodeId, version: u64, mono_ms: u64) -> bool {
        let Some(peer) = self.by_id.get_mut(&node) else { return false };
        debug_assert!(peer.record < version, "records are sent to those that act by older ones");
        let is_sent = peer
            .record_sent
            .is_some_and(|(sent, at)| sent == version && mono_ms < at + RECORD_AGAIN_MS);
        if !is_sent {
            peer.record_sent = Some((version, mono_ms));
        }
        !is_sent
    }

    /// Those that are no members any more are forgotten, if they are not connected. The others have a while to end what they have
    /// begun.
    pub(crate) fn part_from_others(&mut self, is_member: impl Fn(NodeId) -> bool, mono_ms: u64) {
        self.by_id.retain(|&node, peer| {
            let left = (!is_member(node)).then(|| peer.left_mono_ms.unwrap_or(mono_ms));
            peer.left_mono_ms = left;
            left.is_none() || peer.connected
        });
    }

    /// It is no member any more, and has a while to hand over what it still keeps for others.
    pub(crate) fn has_left(&mut self, node: NodeId, mono_ms: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.left_mono_ms = Some(mono_ms);
        }
    }

    /// Forgets those that have been no members for long enough. Returns them.
    pub(crate) fn part_for_good(&mut self, mono_ms: u64) -> Vec<NodeId> {
        let is_over = |peer: &Peer| peer.left_mono_ms.is_some_and(|at| mono_ms >= at + PARTING_MS);
        self.by_id.extract_if(.., |_, peer| is_over(peer)).map(|(node, _)| node).collect()
    }

    /// It stops, and takes nothing more.
    pub(crate) fn leaves(&mut self, node: NodeId) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.leaving = true;
        }
    }

    /// The connection is gone.
    pub(crate) fn down(&mut self, node: NodeId, mono_ms: u64, options: &Options) {
        self.by_id.retain(|&known, peer| known != node || peer.left_mono_ms.is_none());
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.connected = false;
            peer.judge(mono_ms, options);
        }
    }

    /// It said something. Returns whether it had been skipped until now, and the version of the record by which it acts.
    pub(crate) fn heard(&mut self, node: NodeId, mono_ms: u64, options: &Options) -> (bool, u64) {
        let Some(peer) = self.by_id.get_mut(&node) else { return (false, 0) };
        let skipped = matches!(peer.state, PeerState::Silent | PeerState::Skipped);
        peer.heard_mono_ms = mono_ms;
        peer.pinged_mono_ms = None;
        peer.missed = 0;
        peer.judge(mono_ms, options);
        let is_back = peer.state == PeerState::Up || !peer.connected;
        debug_assert!(is_back, "whatever a peer says brings it back");
        (skipped, peer.record)
    }

    /// A request to it had no answer in time.
    pub(crate) fn missed(&mut self, node: NodeId, mono_ms: u64, options: &Options) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.missed = peer.missed.saturating_add(1);
            peer.judge(mono_ms, options);
        }
    }

    /// Judges everybody's silence anew and returns the connected peers to ping.
    pub(crate) fn tick(&mut self, mono_ms: u64, options: &Options) -> Vec<NodeId> {
        let connected = self.by_id.values().filter(|peer| peer.connected).count() as u64;
        let least_ms = connected * 1_000 / u64::from(options.pings_per_second_max.max(1));
        let interval_ms = u64::from(options.ping_interval_ms).max(least_ms);
        let mut silent = Vec::new();
        for (&node, peer) in &mut self.by_id {
            let quiet_ms = mono_ms.saturating_sub(peer.heard_mono_ms);
            if peer.connected && quiet_ms >= interval_ms {
                peer.pinged_mono_ms.get_or_insert(mono_ms);
                silent.push(node);
            }
            peer.judge(mono_ms, options);
        }
        silent
    }

    /// The peers that have now been silent for a whole request timeout, each once per silence. Requests with the usual timeout
    /// have ended by then. Requests with a longer one wait for a slow disk, but should not wait for a node that is gone.
    pub(crate) fn take_overdue(&mut self, mono_ms: u64, options: &Options) -> Vec<NodeId> {
        let limit_ms = u64::from(options.silence_ms) + u64::from(options.request_timeout_ms);
        let newly_overdue = self.by_id.iter_mut().filter_map(|(&node, peer)| {
            let is_overdue = peer.pinged_mono_ms.is_some_and(|at| mono_ms > at + limit_ms);
            let was_overdue = std::mem::replace(&mut peer.is_overdue, is_overdue);
            (is_overdue && !was_overdue).then_some(node)
        });
        newly_overdue.collect()
    }

    /// Checks whether a majority of this data centre is missing, and would be there with the peers that have just fallen silent.
    pub(crate) fn judge_majority(&mut self, dc: &str) {
        let near = || self.by_id.values().filter(|peer| peer.info.member.dc == dc);
        let up = 1 + near().filter(|peer| peer.state == PeerState::Up).count();
        let silent = near().filter(|peer| peer.state == PeerState::Silent && !peer.is_overdue);
        let majority = near().count().div_ceil(2) + 1;
        self.is_majority_briefly_silent = up < majority && up + silent.count() >= majority;
    }

    /// The result of the last [`Self::judge_majority`].
    pub(crate) fn is_majority_briefly_silent(&self) -> bool {
        self.is_majority_briefly_silent
    }

    /// This node stood still: answers to its pings could not be heard.
    pub(crate) fn pause(&mut self, gap_ms: u64) {
        for peer in self.by_id.values_mut() {
            peer.pinged_mono_ms = peer.pinged_mono_ms.map(|pinged_ms| pinged_ms + gap_ms);
        }
    }

    /// It is at other addresses than before.
    pub(crate) fn moved(&mut self, info: &MemberInfo) {
        if let Some(peer) = self.by_id.get_mut(&info.member.node) {
            peer.info.take_addresses(info);
        }
    }

    /// How it looks from here. Strangers are unreachable.
    pub(crate) fn state(&self, node: NodeId) -> PeerState {
        self.by_id.get(&node).map_or(PeerState::Unreachable, |peer| peer.state)
    }

    /// What is known of a peer.
    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.by_id.get(&node)
    }

    /// Who a peer is, and where it listens.
    pub(crate) fn info_of(&self, node: NodeId) -> Option<&MemberInfo> {
        self.by_id.get(&node).map(|peer| &peer.info)
    }

    /// Whether messages to it are worth sending.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.state == PeerState::Up && !peer.leaving)
    }

    /// Whether a peer has said nothing since this moment of the monotonic clock.
    pub(crate) fn is_silent_since(&self, node: NodeId, mono_ms: u64) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.heard_mono_ms <= mono_ms)
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.connected)
    }

    /// Whether anybody has said that it belongs to this cluster.
    pub(crate) fn has_member_of(&self, cluster: u64) -> bool {
        self.by_id.values().any(|peer| peer.cluster == Some(cluster))
    }

    /// Whether a peer speaks this version of the protocol or a later one. Of this node itself there is no doubt.
    pub(crate) fn speaks(&self, node: NodeId, protocol: u16) -> bool {
        let spoken = self.by_id.get(&node).and_then(|peer| peer.protocol);
        spoken.is_none_or(|spoken| spoken >= protocol)
    }

    /// Whether nobody is known to speak an older version of the protocol than this. Who has not been met since this node
    /// started is taken to have been upgraded as well: a member that is away for long must not keep the others from what is new.
    pub(crate) fn speak_since(&self, protocol: u16) -> bool {
        self.by_id.values().all(|peer| peer.protocol.is_none_or(|spoken| spoken >= protocol))
    }

    /// Forgets the protocol of peers that are older than this version, and returns those that are connected, with their protocol.
    /// They are refused from now on, so the next connection is with a later version.
    pub(crate) fn forget_older(&mut self, protocol: u16) -> Vec<(NodeId, u16)> {
        let older = self.by_id.iter_mut().filter_map(|(&node, peer)| {
            let spoken = peer.protocol.take_if(|spoken| *spoken < protocol)?;
            peer.connected.then_some((node, spoken))
        });
        older.collect()
    }

    /// Everybody connected.
    pub(crate) fn connected(&self) -> Vec<NodeId> {
        self.by_id.iter().filter(|(_, peer)| peer.connected).map(|(&node, _)| node).collect()
    }

    /// Everybody known.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.by_id.iter().map(|(&node, peer)| (node, peer))
    }
}

impl Peer {
    pub(crate) fn state(&self) -> PeerState {
        self.state
    }

    /// The version of the protocol that it speaks, if it is connected.
    pub(crate) fn connected_protocol(&self) -> Option<u16> {
        self.protocol.filter(|_| self.connected)
    }

    fn judge(&mut self, mono_ms: u64, options: &Options) {
        let waited_ms = self.pinged_mono_ms.map_or(0, |at| mono_ms.saturating_sub(at));
        let state = match () {
            () if !self.connected => PeerState::Unreachable,
            () if self.missed >= options.missed_deadlines_max => PeerState::Skipped,
            () if waited_ms >= u64::from(options.silence_ms) => PeerState::Silent,
            () => PeerState::Up,
        };
        if state != self.state {
            self.state = state;
            self.since_mono_ms = mono_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;
    use moim_core::ring::Member;

    use super::*;

    /// Nodes 2 and 3, connected at time 0.
    fn two_peers(options: &Options) -> Peers {
        let mut peers = Peers::default();
        for number in [2, 3] {
            let (node, machine) = (NodeId(number), MachineId(number));
            let info = MemberInfo {
                member: Member { node, machine, zone: "z".into(), dc: "d".into(), weight: 1 },
                peer_address: String::new(),
                redis_address: String::new(),
                cluster_address: String::new(),
                http_address: String::new(),
            };
            peers.know(&info, 0);
            peers.by_id.get_mut(&node).unwrap().connected = true;
            peers.heard(node, 0, options);
        }
        peers
    }

    /// The times, in ticks of 100 ms up to 3 s, at which the majority counts as briefly silent.
    fn briefly_silent(mut peers: Peers, talking: Option<NodeId>, options: &Options) -> Vec<u64> {
        let is_silent = |&mono_ms: &u64| {
            if let Some(node) = talking {
                peers.heard(node, mono_ms, options);
            }
            peers.tick(mono_ms, options);
            peers.take_overdue(mono_ms, options);
            peers.judge_majority("d");
            peers.is_majority_briefly_silent()
        };
        (100..3_000).step_by(100).filter(is_silent).collect()
    }

    #[test]
    fn a_majority_is_briefly_silent_for_one_request_timeout() {
        let options = Options::default();
        let times = briefly_silent(two_peers(&options), None, &options);
        assert_eq!(times, (400..=1_400).step_by(100).collect::<Vec<_>>());
    }

    #[test]
    fn one_silent_peer_or_closed_connections_are_no_reason_to_wait() {
        let options = Options::default();
        assert!(briefly_silent(two_peers(&options), Some(NodeId(2)), &options).is_empty());
        let mut peers = two_peers(&options);
        peers.down(NodeId(2), 0, &options);
        peers.down(NodeId(3), 0, &options);
        assert!(briefly_silent(peers, None, &options).is_empty());
    }
}
