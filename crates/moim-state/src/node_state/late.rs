//! Finds peers that have stalled, long before they count as silent, so that requests can go round them.
//!
//! 1. A request that waits for a quiet peer *probes* it with a ping. A slow disk does not delay the answer.
//! 2. The peer is *late* if it sends nothing for `late_ms`. On a busy machine or network the limit is longer. Reads then
//!    ask other replicas first.
//! 3. A late leader is *bypassed* only if a *witness*, which is an owner on another machine, finds it late too. So a slow
//!    link or a stall of this node moves no leader.
//! 4. The bypassed node is told so. When it runs again, it *yields* for a few seconds and tells all peers. All nodes then
//!    choose the same leader, even if the node goes on stalling. A node with a slow disk yields too (`slow_disk`).
//!
//! Lateness changes only the order in which owners are asked. A late peer still counts towards every majority, so it never
//! makes a step merge or a request use a fallback. Peers in other data centres are never late.

use moim_core::quorum::Level;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, LateMessage};
use moim_protocol::rule::Safeguard;

use super::{NodeState, Timer};
use crate::owners::OwnerSets;
use crate::peers::{LongestDelay, Probe, Witness};

/// A peer is late only after this many times the longest delay that is usual here.
const DELAY_FACTOR: u64 = 3;

/// How long a node yields, in milliseconds.
pub(super) const YIELD_MS: u32 = 5_000;

/// A relay reports a yield for a slow disk as one of this many milliseconds, because it does not report the end.
const RELAYED_YIELD_MS: u32 = 1_000;

/// A bypass ends after this many times `silence_ms`. By then all nodes know whether they reach the peer.
const BYPASS_SILENCES: u64 = 3;

/// The part of the state that belongs to no single peer.
#[derive(Debug, Default)]
pub struct LatePeers {
    /// How late this node's own turns have begun.
    pub(super) own_delay: LongestDelay,
    /// The median of the co-owners' longest delays, in milliseconds.
    usual_delay_ms: u64,
    yields_until_mono_ms: u64,
    /// No node is bypassed after this time.
    bypasses_until_mono_ms: u64,
    /// How many of this node and its co-owners were bypassed at the last tick.
    bypassed: usize,
    /// Whether leaders have changed since the last tick in a way that `bypassed` may not show.
    has_other_leaders: bool,
    /// Whether this turn has had news after which waiting requests may take another route.
    pub is_changed: bool,
}

impl LatePeers {
    pub(super) fn note_other_leaders(&mut self) {
        (self.has_other_leaders, self.is_changed) = (true, true);
    }
}

impl NodeState {
    /// How long a request waits for a quiet peer before it probes the peer.
    pub fn probe_after_ms(&self) -> u64 {
        self.late_after_ms().div_ceil(3)
    }

    fn late_after_ms(&self) -> u64 {
        let delay_ms = self.late.usual_delay_ms.max(self.late.own_delay.ms(self.now.mono_ms));
        u64::from(self.options.late_ms).max(DELAY_FACTOR * delay_ms) + self.peers.allowed_stall_ms()
    }

    /// Whether a peer is in this node's data centre.
    pub fn is_near(&self, peer: NodeId) -> bool {
        self.peers.info_of(peer).is_some_and(|info| info.member.dc == self.info.member.dc)
    }

    /// Whether a peer has left a probe unanswered for too long.
    pub fn is_late(&self, node: NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.lateness.is_late())
    }

    /// Whether a peer is late, has just been late, or yields.
    pub fn has_stalled(&self, node: NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.lateness.is_lagging(self.now.mono_ms))
    }

    /// Whether the other owners should lead a group instead of this node or peer.
    #[inline]
    pub fn is_bypassed_in(&self, namespace: NamespaceId, owners: &[NodeId], node: NodeId) -> bool {
        (self.is_bypassed(node) && self.may_bypass_in(namespace, owners))
            || (self.yields_for_disk(node) && self.may_leave_slow_disks(owners))
    }

    /// A change of the leader could lose or repeat an `expired` event, and a short stall must not cause that. Across data
    /// centres, a takeover takes longer than most stalls.
    fn may_bypass_in(&self, namespace: NamespaceId, owners: &[NodeId]) -> bool {
        let centre = |node| &self.peers.info_of(node).unwrap_or(&self.info).member.dc;
        !self.announces_expiry_in(namespace)
            && owners.windows(2).all(|pair| centre(pair[0]) == centre(pair[1]))
    }

    /// The owner that must agree before a group's `leader` is bypassed. `None` if the group must keep its leader.
    pub fn witness_against(
        &self,
        leader: NodeId,
        namespace: NamespaceId,
        owners: &[NodeId],
        sets: OwnerSets,
    ) -> Option<NodeId> {
        let is_other = |it: NodeId| it != leader && self.is_linked(it);
        let may_bypass = self.may_bypass_in(namespace, owners)
            && !owners.iter().any(|&it| self.is_bypassed(it))
            && sets.voters().is_reached(Level::Quorum, owners, is_other);
        let is_apart = |it| self.is_witness(it) || !self.keeps(Safeguard::OtherMachine);
        owners
            .iter()
            .copied()
            .find(|&it| may_bypass && is_other(it) && self.is_near(it) && is_apart(it))
    }

    #[inline]
    fn is_bypassed(&self, node: NodeId) -> bool {
        let now_ms = self.now.mono_ms;
        if node == self.own() {
            return now_ms < self.late.yields_until_mono_ms;
        }
        now_ms < self.late.bypasses_until_mono_ms
            && self.peers.get(node).is_some_and(|peer| peer.lateness.is_bypassed(now_ms))
    }

    /// Updates the usual delay, and judges the disk. Returns whether a bypass has begun or ended in this node's groups since
    /// the last call.
    pub fn review_delays(&mut self) -> bool {
        self.review_disk();
        // A peer that got the first announcement late would go on choosing another leader.
        if (1..=self.now.mono_ms).contains(&self.late.yields_until_mono_ms) {
            self.late.yields_until_mono_ms = 0;
            if self.keeps(Safeguard::EndOfYield) {
                self.announce_yield(0);
            }
        }
        let co_owners = self.placement.co_owners().iter().copied();
        let near = co_owners.clone().filter(|&it| self.is_near(it));
        let mut delays: Vec<u64> = near
            .filter_map(|it| Some(self.peers.get(it)?.lateness.longest_wait.ms(self.now.mono_ms)))
            .collect();
        delays.sort_unstable();
        let bypassed = co_owners.chain([self.own()]).filter(|&it| self.is_bypassed(it)).count();
        self.late.usual_delay_ms =
            delays.get(delays.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        let has_other_leaders = std::mem::take(&mut self.late.has_other_leaders);
        std::mem::replace(&mut self.late.bypassed, bypassed) != bypassed || has_other_leaders
    }

    /// Probes a peer, unless a probe is under way. With a `witness`, the peer is bypassed if both nodes find it late.
    pub fn probe(&mut self, node: NodeId, witness: Option<NodeId>) {
        if !self.peers.is_reachable(node) || !self.is_near(node) {
            return;
        }
        let Some(peer) = self.peers.get_mut(node) else { return };
        let is_new = peer.lateness.probe.is_none();
        let sent_mono_ms = self.now.mono_ms.max(peer.excused_mono_ms);
        let new = || Box::new(Probe { sent_mono_ms, ..Probe::default() });
        let probe = peer.lateness.probe.get_or_insert_with(new);
        if let (Some(witness), Witness::NotNeeded) = (witness, probe.witness) {
            probe.witness = Witness::Chosen(witness);
        }
        if is_new {
            self.send_plain(node, Message::Ping);
        }
        self.advance_probe(node);
    }

    fn probe_of(&mut self, node: NodeId) -> Option<&mut Probe> {
        self.peers.get_mut(node)?.lateness.probe.as_deref_mut()
    }

    /// Takes the steps of a probe that are due.
    pub fn advance_probe(&mut self, node: NodeId) {
        let (now_ms, limit_ms) = (self.now.mono_ms, self.late_after_ms());
        let Some(probe) = self.probe_of(node) else { return };
        // The witness is asked early, because it needs time for a probe of its own.
        let (ask_ms, late_ms) = (probe.sent_mono_ms + limit_ms / 3, probe.sent_mono_ms + limit_ms);
        let mut messages = Vec::new();
        if let Witness::Chosen(witness) = probe.witness
            && now_ms >= ask_ms
        {
            probe.witness = Witness::Asked;
            messages.push((witness, LateMessage::Suspect(node)));
        }
        if probe.is_late || now_ms >= late_ms {
            let was_late = std::mem::replace(&mut probe.is_late, true);
            messages.extend(probe.askers.drain(..).map(|it| (it, LateMessage::Confirm(node))));
            if probe.witness == Witness::Agrees {
                probe.witness = Witness::Done;
                messages.push((node, LateMessage::Bypassed));
                self.bypass(node);
            }
            self.late.is_changed |= !was_late;
        } else if now_ms >= probe.check_mono_ms {
            let check_ms = if now_ms < ask_ms { ask_ms } else { late_ms };
            probe.check_mono_ms = check_ms;
            self.timers.set(check_ms, Timer::Probe(node));
        }
        for (to, message) in messages {
            self.send_fence(to, FenceMessage::Late(message));
        }
    }

    fn bypass(&mut self, node: NodeId) {
        let until_ms = self.now.mono_ms + BYPASS_SILENCES * u64::from(self.options.silence_ms);
        if let Some(peer) = self.peers.get_mut(node) {
            peer.lateness.bypassed_until_mono_ms = until_ms;
            self.stats.leaders_bypassed += 1;
            self.note_bypass(until_ms);
        }
    }

    fn note_bypass(&mut self, until_mono_ms: u64) {
        self.late.bypasses_until_mono_ms = self.late.bypasses_until_mono_ms.max(until_mono_ms);
        self.late.is_changed = true;
    }

    pub fn on_late_message(&mut self, from: NodeId, message: LateMessage) {
        match message {
            LateMessage::Suspect(node) if !self.can_ask(node) => {
                self.send_fence(from, FenceMessage::Late(LateMessage::Confirm(node)));
            }
            LateMessage::Suspect(node) => {
                self.probe(node, None);
                if let Some(probe) = self.probe_of(node).filter(|it| !it.askers.contains(&from)) {
                    probe.askers.push(from);
                    self.advance_probe(node);
                }
            }
            LateMessage::Confirm(node) => {
                if let Some(probe) = self.probe_of(node).filter(|it| it.witness == Witness::Asked) {
                    probe.witness = Witness::Agrees;
                    self.advance_probe(node);
                }
            }
            LateMessage::Bypassed => self.begin_to_yield(),
            LateMessage::Yields(ms) => {
                self.note_yield(from, ms);
                for peer in self.peers.connected() {
                    self.relay_end_of_yield(from, peer);
                }
            }
            LateMessage::OtherYields(node, ms) => self.note_yield(node, ms),
            LateMessage::Disk(report) => self.on_disk_report(from, report),
        }
    }

    fn note_yield(&mut self, node: NodeId, ms: u32) {
        let until_ms = self.now.mono_ms + u64::from(ms.min(YIELD_MS));
        // This node may have missed the beginning of a yield that ends.
        self.late.has_other_leaders |= ms == 0;
        if let Some(peer) = self.peers.get_mut(node) {
            peer.lateness.yields_until_mono_ms = until_ms;
            self.note_bypass(until_ms);
        }
    }

    /// Tells a peer that has no link to `leader` if that node yields. The peer's requests would otherwise keep deposing the
    /// owner that all other nodes have chosen.
    pub fn relay_yield(&mut self, leader: NodeId, peer: NodeId) {
        let until_ms = self.peers.get(leader).map_or(0, |it| it.lateness.yields_until_mono_ms);
        let least_ms = if self.yields_for_disk(leader) { RELAYED_YIELD_MS } else { 0 };
        let left_ms = self.budget_ms(until_ms).max(least_ms);
        if left_ms > 0 && self.keeps(Safeguard::RelayYield) {
            self.send_fence(peer, FenceMessage::Late(LateMessage::OtherYields(leader, left_ms)));
        }
    }

    /// Tells a peer that has no link to `leader` that a yield of that node has just ended. The peer may have heard of its
    /// beginning seconds late, and would then keep another owner leading.
    pub(super) fn relay_end_of_yield(&mut self, leader: NodeId, peer: NodeId) {
        let ended_ms = self.peers.get(leader).map_or(0, |it| it.lateness.yields_until_mono_ms);
        let has_just_ended = ended_ms > 0
            && (ended_ms..ended_ms + u64::from(YIELD_MS)).contains(&self.now.mono_ms)
            && !self.yields_for_disk(leader);
        if has_just_ended && self.is_linked(leader) && !self.peer_reaches(peer, leader) {
            self.send_fence(peer, FenceMessage::Late(LateMessage::OtherYields(leader, 0)));
        }
    }

    /// Yields, unless a co-owner does. Work that stalls each leader in turn must finish somewhere.
    fn begin_to_yield(&mut self) {
        let mut owners = self.placement.co_owners().iter().copied().chain([self.own()]);
        if owners.any(|owner| self.is_bypassed(owner)) {
            return;
        }
        self.late.yields_until_mono_ms = self.now.mono_ms + u64::from(YIELD_MS);
        self.announce_yield(YIELD_MS);
    }

    /// Tells a peer again that this node yields. The first announcement is lost if the link closes.
    pub fn remind_of_yield(&mut self, peer: NodeId) {
        if peer == self.own() || !self.can_ask(peer) || !self.keeps(Safeguard::RemindOfYield) {
            return;
        }
        if self.yields_for_disk(self.own()) {
            self.send_disk_report(peer);
        } else {
            self.send_fence(peer, FenceMessage::Late(LateMessage::Yields(self.yield_left_ms())));
        }
    }

    /// How long this node still yields after a stall, in milliseconds.
    fn yield_left_ms(&self) -> u32 {
        self.budget_ms(self.late.yields_until_mono_ms)
    }

    fn announce_yield(&mut self, ms: u32) {
        for peer in self.peers.connected() {
            self.send_fence(peer, FenceMessage::Late(LateMessage::Yields(ms)));
        }
    }
}
