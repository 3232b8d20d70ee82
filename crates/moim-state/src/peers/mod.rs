//! Tracks which peers this node can reach right now. The view is local and reacts quickly. It only
//! decides which peers a request asks first and which it skips; it never moves data. The slower
//! view that all members agree on is in `gossip`.
//!
//! A peer is skipped when its connection closes, when a ping has gone unanswered for `silence_ms`,
//! or when several requests in a row have timed out. Any message from the peer makes it reachable
//! again. Quiet peers are pinged regularly, so that a live peer always has a reason to send one.
//!
//! | file | contents |
//! |---|---|
//! | `pings` | which peers are pinged, and how often |
//! | `lateness` | delays that are too short for a peer to be skipped |
//! | `rotation` | sending a message to all peers, a few at a time |

mod lateness;
mod pings;
mod rotation;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use smallvec::SmallVec;

pub(crate) use self::lateness::{Lateness, LongestDelay, Probe, Witness};
use self::pings::Pings;
pub use self::rotation::Rotation;
use moim_protocol::membership::{Hello, MemberInfo, SMALL_CLUSTER_NODES_MAX};
use moim_protocol::options::Options;
use moim_protocol::status::PeerState;

/// The interval at which a cluster record is resent to a peer that has not adopted it, in
/// milliseconds.
const RECORD_AGAIN_MS: u64 = 1_000;

/// How long a removed member may stay connected to finish its work, in milliseconds.
const PARTING_MS: u64 = 5_000;

/// This node's view of one peer.
#[derive(Debug)]
pub struct Peer {
    pub info: MemberInfo,
    /// The cluster that the peer reported in its hello.
    cluster: Option<u64>,
    /// The version of the cluster record that the peer has adopted.
    record: u64,
    /// The version of the newer record that was last sent to the peer, and when it was sent.
    record_sent: Option<(u64, u64)>,
    /// The protocol version of the peer's latest connection, if it has ever connected.
    protocol: Option<u16>,
    connected: bool,
    heard_mono_ms: u64,
    /// When the oldest unanswered ping was sent.
    pinged_mono_ms: Option<u64>,
    /// The peer has announced that it is busy, so its silence counts only from this time.
    pub(crate) excused_mono_ms: u64,
    /// When this node last exchanged a request or reply with the peer. Only a large cluster records it.
    used_mono_ms: Option<u64>,
    pub lateness: Lateness,
    missed: u32,
    /// Whether [`Peers::take_overdue`] has returned it since it was last heard.
    is_overdue: bool,
    /// When the peer has announced on this connection that it is draining.
    leaving_mono_ms: Option<u64>,
    /// When the peer was removed from the cluster.
    left_mono_ms: Option<u64>,
    state: PeerState,
    pub since_mono_ms: u64,
}

/// The peers that this node has sent messages to in the current turn. Only the first few are
/// recorded.
#[derive(Debug, Default)]
pub struct Recipients(SmallVec<NodeId, ADDRESSED_MAX>);

const ADDRESSED_MAX: usize = 16;

impl Recipients {
    pub fn note(&mut self, peer: NodeId) {
        if self.0.len() < ADDRESSED_MAX && !self.has(peer) {
            self.0.push(peer);
        }
    }

    pub fn has(&self, peer: NodeId) -> bool {
        self.0.contains(&peer)
    }

    #[inline]
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// All peers: the members of the cluster record or, before there is a record, the nodes that have
/// connected.
#[derive(Debug, Default)]
pub struct Peers {
    by_id: VecMap<NodeId, Peer>,
    pings: Pings,
    is_majority_briefly_silent: bool,
    /// The announced stalls, each with the time at which its announcement ends (`node_state/long_work`).
    stalls: Vec<(u64, u64)>,
}

impl Peers {
    /// Adds a member that has not connected yet.
    pub fn know(&mut self, info: &MemberInfo, mono_ms: u64) {
        self.by_id.entry(info.member.node).or_insert_with(|| Peer {
            info: info.clone(),
            cluster: None,
            record: 0,
            record_sent: None,
            protocol: None,
            connected: false,
            heard_mono_ms: mono_ms,
            pinged_mono_ms: None,
            excused_mono_ms: 0,
            used_mono_ms: None,
            lateness: Lateness::default(),
            missed: 0,
            is_overdue: false,
            leaving_mono_ms: None,
            left_mono_ms: None,
            state: PeerState::Unreachable,
            since_mono_ms: mono_ms,
        });
    }

    /// Records that a connection to a peer is open.
    pub fn up(&mut self, hello: &Hello, mono_ms: u64, options: &Options) {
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
            peer.leaving_mono_ms = None;
            peer.lateness = Lateness::default();
            peer.judge(mono_ms, 0, options);
        }
    }

    /// Records that a peer has adopted this version of the cluster record.
    pub fn has_adopted(&mut self, node: NodeId, version: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.record = version;
        }
    }

    /// The version of the cluster record that a peer has adopted, or 0 if it has none.
    pub fn record_of(&self, node: NodeId) -> u64 {
        self.by_id.get(&node).map_or(0, |peer| peer.record)
    }

    /// Whether to send a newer record to a peer now. Returns `false` if the same version was sent
    /// recently and may still be in flight.
    pub fn may_send_record(&mut self, node: NodeId, version: u64, mono_ms: u64) -> bool {
        let Some(peer) = self.by_id.get_mut(&node) else { return false };
        debug_assert!(peer.record < version, "the peer already has this record");
        let is_sent = peer
            .record_sent
            .is_some_and(|(sent, at)| sent == version && mono_ms < at + RECORD_AGAIN_MS);
        if !is_sent {
            peer.record_sent = Some((version, mono_ms));
        }
        !is_sent
    }

    /// Forgets the removed members that are not connected. Those that are connected get some time
    /// to finish their work.
    pub fn part_from_others(&mut self, is_member: impl Fn(NodeId) -> bool, mono_ms: u64) {
        self.by_id.retain(|&node, peer| {
            let left = (!is_member(node)).then(|| peer.left_mono_ms.unwrap_or(mono_ms));
            peer.left_mono_ms = left;
            left.is_none() || peer.connected
        });
    }

    /// Records that a peer was removed. It gets some time to hand over the data that it still holds
    /// for other nodes.
    pub fn has_left(&mut self, node: NodeId, mono_ms: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.left_mono_ms = Some(mono_ms);
        }
    }

    /// Forgets the removed members whose time is up, and returns them.
    pub fn part_for_good(&mut self, mono_ms: u64, stays: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let is_over = |peer: &Peer| peer.left_mono_ms.is_some_and(|at| mono_ms >= at + PARTING_MS);
        self.by_id
            .remove_if(|&node, peer| is_over(peer) && !stays(node))
            .map(|(node, _)| node)
            .collect()
    }

    /// Records that a peer is draining and accepts no more requests.
    pub fn leaves(&mut self, node: NodeId, mono_ms: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.leaving_mono_ms = Some(mono_ms);
        }
    }

    /// Records that the connection to a peer has closed.
    pub fn down(&mut self, node: NodeId, mono_ms: u64, options: &Options) {
        self.by_id.retain(|&known, peer| known != node || peer.left_mono_ms.is_none());
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.connected = false;
            peer.judge(mono_ms, 0, options);
        }
    }

    /// Records a message from a peer. Returns whether the peer was being skipped, and the version
    /// of the record that it has adopted.
    pub fn heard(&mut self, node: NodeId, mono_ms: u64, options: &Options) -> (bool, u64) {
        let Some(peer) = self.by_id.get_mut(&node) else { return (false, 0) };
        let skipped = matches!(peer.state, PeerState::Silent | PeerState::Skipped);
        peer.heard_mono_ms = mono_ms;
        peer.lateness.heard(peer.pinged_mono_ms.take(), mono_ms);
        peer.missed = 0;
        peer.judge(mono_ms, 0, options);
        let is_back = peer.state == PeerState::Up || !peer.connected;
        debug_assert!(is_back, "a peer is still skipped after it sent a message");
        (skipped, peer.record)
    }

    /// Records that a peer will be busy until this time.
    pub fn excuse(&mut self, node: NodeId, until_mono_ms: u64) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.excused_mono_ms = until_mono_ms;
        }
    }

    /// Allows every peer to stall for this long, until the given time.
    pub(crate) fn allow_stall(&mut self, stall_ms: u64, until_mono_ms: u64) {
        self.stalls.retain(|&(ms, until_ms)| ms > stall_ms || until_ms > until_mono_ms);
        self.stalls.push((stall_ms, until_mono_ms));
    }

    /// Whether such a stall is allowed until this time.
    pub(crate) fn allows_stall(&self, stall_ms: u64, until_mono_ms: u64) -> bool {
        self.stalls.iter().any(|&(ms, until_ms)| ms >= stall_ms && until_ms >= until_mono_ms)
    }

    /// The longest stall that is allowed now.
    #[inline]
    pub(crate) fn allowed_stall_ms(&self) -> u64 {
        self.stalls.iter().map(|it| it.0).max().unwrap_or(0)
    }

    /// Records that a request to a peer timed out after `waited_ms`. It does not count if the peer has returned meanwhile
    /// or has just sent a message, because an earlier outage has then lost it.
    pub(crate) fn missed(&mut self, node: NodeId, waited_ms: u32, mono_ms: u64, options: &Options) {
        if let Some(peer) = self.by_id.get_mut(&node)
            && (peer.state != PeerState::Up || peer.since_mono_ms + u64::from(waited_ms) <= mono_ms)
            && peer.heard_mono_ms + u64::from(options.ping_interval_ms) <= mono_ms
        {
            peer.missed = peer.missed.saturating_add(1);
            peer.judge(mono_ms, 0, options);
        }
    }

    /// Whether the cluster is so large that this node limits its background messages.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.by_id.len() >= SMALL_CLUSTER_NODES_MAX
    }

    /// The peers that have now been silent for a whole request timeout, each once per silence. Requests with the usual timeout
    /// have ended by then. Requests with a longer one wait for a slow disk, but should not wait for a node that is gone.
    pub fn take_overdue(&mut self, mono_ms: u64, options: &Options) -> Vec<NodeId> {
        let limit_ms = u64::from(options.silence_ms) + u64::from(options.request_timeout_ms);
        let newly_overdue = self.by_id.iter_mut().filter_map(|(&node, peer)| {
            let is_overdue = peer.state != PeerState::Up
                && peer.pinged_mono_ms.is_some_and(|at| mono_ms > at + limit_ms);
            let was_overdue = std::mem::replace(&mut peer.is_overdue, is_overdue);
            (is_overdue && !was_overdue).then_some(node)
        });
        newly_overdue.collect()
    }

    /// Checks whether this data centre lacks a majority of reachable nodes only because some peers
    /// have just fallen silent.
    pub fn judge_majority(&mut self, dc: &str) {
        let near = || self.by_id.values().filter(|peer| peer.info.member.dc == dc);
        let up = 1 + near().filter(|peer| peer.state == PeerState::Up).count();
        let silent = near().filter(|peer| peer.state == PeerState::Silent && !peer.is_overdue);
        let majority = near().count().div_ceil(2) + 1;
        self.is_majority_briefly_silent = up < majority && up + silent.count() >= majority;
    }

    /// The result of the last [`Self::judge_majority`].
    pub fn is_majority_briefly_silent(&self) -> bool {
        self.is_majority_briefly_silent
    }

    /// Excludes a pause of this node from the peers' silence, because it could not receive their
    /// answers during the pause.
    pub fn pause(&mut self, gap_ms: u64) {
        for peer in self.by_id.values_mut() {
            peer.pinged_mono_ms = peer.pinged_mono_ms.map(|pinged_ms| pinged_ms + gap_ms);
        }
    }

    /// Updates the addresses of a peer.
    pub fn moved(&mut self, info: &MemberInfo) {
        if let Some(peer) = self.by_id.get_mut(&info.member.node) {
            peer.info.take_addresses(info);
        }
    }

    /// The state of a peer. An unknown node is unreachable.
    pub fn state(&self, node: NodeId) -> PeerState {
        self.by_id.get(&node).map_or(PeerState::Unreachable, |peer| peer.state)
    }

    /// Looks up a peer.
    pub fn get(&self, node: NodeId) -> Option<&Peer> {
        self.by_id.get(&node)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.by_id.get_mut(&node)
    }

    /// The identity and addresses of a peer.
    pub fn info_of(&self, node: NodeId) -> Option<&MemberInfo> {
        self.by_id.get(&node).map(|peer| &peer.info)
    }

    /// Returns the description in a peer's hello, if the peer is connected.
    pub fn connected_info(&self, node: NodeId) -> Option<&MemberInfo> {
        self.by_id.get(&node).filter(|peer| peer.connected).map(|peer| &peer.info)
    }

    /// Whether a peer is up and not draining.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.state == PeerState::Up && !peer.is_leaving())
    }

    /// Whether a peer counts as up in status figures. Unlike [`Self::is_reachable`], this tolerates
    /// a short silence.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.by_id
            .get(&node)
            .is_some_and(|peer| peer.connected && !peer.is_overdue && !peer.is_leaving())
    }

    /// Whether a peer has sent nothing since this time on the monotonic clock.
    pub fn is_silent_since(&self, node: NodeId, mono_ms: u64) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.heard_mono_ms <= mono_ms)
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.connected)
    }

    /// Whether any peer has reported that it belongs to this cluster.
    pub fn has_member_of(&self, cluster: u64) -> bool {
        self.by_id.values().any(|peer| peer.cluster == Some(cluster))
    }

    /// Whether a node speaks at least this protocol version. True if its version is unknown, as it
    /// is for this node itself.
    pub fn speaks(&self, node: NodeId, protocol: u16) -> bool {
        let spoken = self.by_id.get(&node).and_then(|peer| peer.protocol);
        spoken.is_none_or(|spoken| spoken >= protocol)
    }

    /// Forgets the protocol version of peers that are older than this version. Returns the
    /// connected ones with their versions. Such peers are rejected from now on, so their next
    /// connection will have a newer version.
    pub fn forget_older(&mut self, protocol: u16) -> Vec<(NodeId, u16)> {
        let older = self.by_id.iter_mut().filter_map(|(&node, peer)| {
            let spoken = peer.protocol.take_if(|spoken| *spoken < protocol)?;
            peer.connected.then_some((node, spoken))
        });
        older.collect()
    }

    /// The connected peers.
    pub fn connected(&self) -> Vec<NodeId> {
        self.by_id.iter().filter(|(_, peer)| peer.connected).map(|(&node, _)| node).collect()
    }

    /// The peers for which [`Self::is_reachable`] does not hold, in order.
    pub fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        let lost = self.iter().filter(|(_, peer)| peer.state != PeerState::Up || peer.is_leaving());
        lost.map(|(node, _)| node)
    }

    /// When this node last heard from a peer that has failed, or stopped asking one that is draining. Zero if there is none.
    pub(crate) fn lost_heard_mono_ms(&self) -> u64 {
        let lost = self.by_id.values().filter(|it| it.state != PeerState::Up || it.is_leaving());
        lost.map(|it| it.leaving_mono_ms.unwrap_or(it.heard_mono_ms)).max().unwrap_or(0)
    }

    /// Whether a peer has announced on its latest connection that it is draining.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(Peer::is_leaving)
    }

    /// All known peers.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.by_id.iter().map(|(&node, peer)| (node, peer))
    }
}

impl Peer {
    pub fn state(&self) -> PeerState {
        self.state
    }

    fn is_leaving(&self) -> bool {
        self.leaving_mono_ms.is_some()
    }

    /// Whether this node has been connected to it since the start.
    pub fn was_met(&self) -> bool {
        self.protocol.is_some()
    }

    /// The peer's protocol version, if it is connected.
    pub fn connected_protocol(&self) -> Option<u16> {
        self.protocol.filter(|_| self.connected)
    }

    fn judge(&mut self, mono_ms: u64, allowed_stall_ms: u64, options: &Options) {
        let extra_ms = if self.state == PeerState::Up { allowed_stall_ms } else { 0 };
        let waited_ms = self.pinged_mono_ms.map_or(0, |at| mono_ms.saturating_sub(at));
        let state = match () {
            () if !self.connected => PeerState::Unreachable,
            () if self.missed >= options.missed_deadlines_max => PeerState::Skipped,
            () if waited_ms >= u64::from(options.silence_ms) + extra_ms => PeerState::Silent,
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

    #[test]
    fn the_requests_that_an_outage_has_lost_do_not_count_against_a_peer_that_has_returned() {
        let (options, node) = (Options::default(), NodeId(2));
        let mut peers = two_peers(&options);
        let miss_many = |peers: &mut Peers, mono_ms| {
            (0..options.missed_deadlines_max)
                .for_each(|_| peers.missed(node, 3_000, mono_ms, &options));
            peers.state(node)
        };
        assert_eq!(miss_many(&mut peers, 4_000), PeerState::Skipped);
        peers.heard(node, 4_100, &options);
        assert_eq!(miss_many(&mut peers, 5_000), PeerState::Up);
        peers.heard(node, 7_950, &options);
        assert_eq!(miss_many(&mut peers, 8_000), PeerState::Up);
        assert_eq!(miss_many(&mut peers, 9_000), PeerState::Skipped);
    }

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
            peers.tick(&[], mono_ms, options);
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
    fn the_silence_of_a_busy_peer_counts_from_the_end_of_its_excuse() {
        let options = Options::default();
        let mut peers = two_peers(&options);
        peers.excuse(NodeId(2), 1_000);
        let is_lost = |&mono_ms: &u64| {
            peers.tick(&[], mono_ms, &options);
            !peers.is_reachable(NodeId(2))
        };
        assert_eq!((100..3_000).step_by(100).find(is_lost), Some(1_300));
    }

    #[test]
    fn an_announced_stall_delays_the_silence_of_a_peer_only_once() {
        let options = Options::default();
        let mut peers = two_peers(&options);
        let mut is_lost = |&mono_ms: &u64| {
            peers.allow_stall(1_000, mono_ms + 3_000);
            peers.tick(&[], mono_ms, &options);
            !peers.is_reachable(NodeId(2))
        };
        assert_eq!((100..3_000).step_by(100).find(&mut is_lost), Some(1_400));
        assert!(is_lost(&1_500));
        peers.tick(&[], 4_500, &options);
        assert_eq!(peers.allowed_stall_ms(), 0);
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
