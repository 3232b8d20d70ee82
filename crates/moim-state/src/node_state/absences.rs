//! Tracks since when each absent member has received no writes.
//!
//! A member is *absent* once this node and all its reachable peers have lost it. It may be down, or
//! cut off and still serving. The times are not persisted, so an absence begins again at a restart.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_protocol::message::gossip::Heartbeat;

use super::NodeState;

/// A member's last heartbeat reaches all nodes within this many milliseconds. A heartbeat that
/// arrives later shows that some node has had contact with the member.
const LAST_HEARTBEAT_MS: u64 = 10_000;

pub(super) type Absences = VecMap<NodeId, Absence>;

#[derive(Debug)]
pub(super) struct Absence {
    since: Hlc,
    since_mono_ms: u64,
    heartbeat: Option<Heartbeat>,
}

impl Absence {
    fn is_recent(&self, mono_ms: u64) -> bool {
        mono_ms < self.since_mono_ms + LAST_HEARTBEAT_MS
    }
}

impl NodeState {
    /// Whether neither this node nor any of its peers reaches a member.
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.absences.contains_key(&node)
    }

    /// The monotonic time since which a member has been absent.
    pub fn absent_mono_ms(&self, node: NodeId) -> Option<u64> {
        self.absences.get(&node).map(|absence| absence.since_mono_ms)
    }

    /// Returns a time after which no write has gone to an absent member, if there is such a member.
    pub fn absent_since(&self) -> Option<Hlc> {
        self.absences.values().map(|absence| absence.since).max()
    }

    /// Returns a time since which no member has been absent, if none is now.
    pub fn all_present_since(&self) -> Option<Hlc> {
        self.absence_seen.filter(|_| self.absences.is_empty())
    }

    fn current_time(&self) -> Hlc {
        self.clock.last().max(Hlc::from_millis(self.now.wall_ms))
    }

    /// Ends the absences of all members except those that this node or a peer has `lost`.
    pub(super) fn end_absences_except(&mut self, lost: &[NodeId]) {
        if !self.absences.is_empty() || self.absence_seen.is_none() {
            self.absence_seen = Some(self.current_time());
        }
        let is_lost = |node: &NodeId| lost.binary_search(node).is_ok();
        if !self.absences.keys().all(is_lost) {
            // The returned member may have reached the others. Their heartbeats do not show that yet.
            let now_ms = self.now.mono_ms;
            self.absences.retain(|node, absence| is_lost(node) && !absence.is_recent(now_ms));
        }
    }

    /// Begins and ends absences, given the peers that this node has `lost`.
    pub(super) fn update_absences(&mut self, lost: &[NodeId]) {
        self.end_absences_except(lost);
        let mut known = std::mem::take(&mut self.absences);
        let now_ms = self.now.mono_ms;
        for &node in lost {
            let heartbeat = self.gossip.heartbeat_of(node);
            let continues = |it: &Absence| it.heartbeat == heartbeat || it.is_recent(now_ms);
            let absence = match known.remove(&node) {
                Some(absence) if continues(&absence) => Absence { heartbeat, ..absence },
                _ if self.is_lost_by_all_peers(node) => {
                    Absence { since: self.current_time(), since_mono_ms: now_ms, heartbeat }
                }
                _ => continue,
            };
            self.absences.insert(node, absence);
        }
    }

    fn is_lost_by_all_peers(&self, node: NodeId) -> bool {
        let is_member = |it| self.record().is_some_and(|record| record.member(it).is_some());
        let reaches = |it| self.peer_reaches(it, node) && self.can_ask(it) && is_member(it);
        !self.peers.iter().any(|(peer, _)| reaches(peer)) && is_member(node)
    }
}
