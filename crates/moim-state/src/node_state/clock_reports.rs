//! Sends and remembers *clock reports*, in which a node tells its peers its monotonic time and the
//! members that it cannot reach.
//!
//! The time lets a sender state a deadline on the receiver's clock. A write that has waited in a socket or behind a cut
//! link is then dropped instead of taking effect late. The lost members let a node find a way round a failed link.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{ClockReading, FenceMessage};
use moim_protocol::rule::{FenceRule, Safeguard};

use super::NodeState;
use crate::peers::Rotation;

/// The interval between clock reports while no peer is lost or found, in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// A node of a large cluster sends clock reports to a few peers at this interval, in milliseconds.
const ROUND_MS: u64 = 100;

/// It reaches all peers in at most this many rounds.
const ROUNDS_MAX: usize = 64;

/// The number of clock reports in a round while some peers have not heard of a change.
const ROUND_REPORTS_AFTER_CHANGE: usize = 32;

/// The reading with the shortest delay is used for this many milliseconds. A peer's clock can stand still while its
/// machine is suspended, so it must not be used for ever.
const BEST_READING_MS: u64 = 3_000;

/// A reading that is this many milliseconds behind the best one may have waited while this node was paused. It is used only
/// if the readings stay behind for twice as long.
const BEHIND_MS: u64 = 250;

/// Two monotonic clocks drift apart by at most one part in so many.
const DRIFT_PART: u64 = 512;

/// A budget with this bit is a deadline. Its other bits are the low bits of a time on the receiver's clock.
const ABSOLUTE: u32 = 1 << 31;

/// The clock reports of the peers, and the last one that this node has sent.
#[derive(Debug, Default)]
pub(super) struct ClockReports {
    peers: VecMap<NodeId, PeerReport>,
    told_lost: Vec<NodeId>,
    next_mono_ms: u64,
    rotation: Rotation,
    /// The number of clock reports that the rotation has sent since `told_lost` changed.
    told: usize,
    has_failed_link: bool,
}

#[derive(Debug, Default)]
struct PeerReport {
    latest: ClockReading,
    /// The reading that arrived with the shortest delay, and the time of its arrival.
    best: (u64, u64),
    /// When the readings began to be far behind the best one.
    behind_since_mono_ms: Option<u64>,
    lost: Vec<NodeId>,
    /// The peer's time in the clock report that listed `lost`.
    lost_mono_ms: u64,
    /// The peer has heard from none of `lost` since this time on this node's clock.
    unheard_since_mono_ms: u64,
    /// When the peer has connected, or has last reported that it lost or found this node.
    link_mono_ms: u64,
}

impl PeerReport {
    /// A lower bound of the peer's clock.
    fn mono_ms(&self, now_ms: u64) -> u64 {
        let elapsed_ms = now_ms - self.best.1;
        self.best.0 + elapsed_ms - elapsed_ms / DRIFT_PART
    }
}

impl NodeState {
    pub fn clock_reading(&self) -> ClockReading {
        ClockReading { run: self.run, mono_ms: self.now.mono_ms }
    }

    /// Sends the clock reports that are due. Returns whether this node has lost or found a peer
    /// since the last one.
    pub fn send_clock_reports(&mut self) -> bool {
        if !self.adopted || self.halted.is_some() {
            return false;
        }
        let lost: Vec<NodeId> = self.peers.unreachable().collect();
        let is_changed = lost != self.clock_reports.told_lost;
        if is_changed || self.now.mono_ms >= self.clock_reports.next_mono_ms {
            let peers = if self.peers.is_large() {
                self.next_few_receivers(&lost)
            } else {
                self.clock_reports.next_mono_ms = self.now.mono_ms + INTERVAL_MS;
                self.peers.connected()
            };
            if is_changed || !self.peers.is_large() {
                self.clock_reports.peers.retain(|&peer, _| self.peers.get(peer).is_some());
            }
            let report = self.clock_report(lost.clone());
            for peer in peers {
                self.send_fence(peer, report.clone());
            }
            self.update_absences(&lost);
            let reports = &mut self.clock_reports;
            reports.has_failed_link =
                !lost.is_empty() || reports.peers.values().any(|peer| !peer.lost.is_empty());
            reports.told_lost = lost;
        }
        is_changed
    }

    /// Chooses the receivers of a clock report in a large cluster. Only the co-owners and the peers
    /// concerned hear of a change at once. Otherwise the failure of a server would make every node
    /// send to every other, once for each shard.
    fn next_few_receivers(&mut self, lost: &[NodeId]) -> Vec<NodeId> {
        let (own, connected, reports) =
            (self.own(), self.peers.connected(), &mut self.clock_reports);
        let mut receivers = Vec::new();
        if lost != reports.told_lost {
            reports.told = 0;
            receivers.extend(connected.iter().filter(|peer| {
                lost.binary_search(peer).is_ok() != reports.told_lost.binary_search(peer).is_ok()
                    || self.placement.co_owners().contains(peer)
            }));
        }
        if self.now.mono_ms >= reports.next_mono_ms {
            let least = if reports.told < connected.len() { ROUND_REPORTS_AFTER_CHANGE } else { 0 };
            let count = connected.len().div_ceil(ROUNDS_MAX).max(least);
            receivers.extend(reports.rotation.next(&connected, count, own));
            reports.told = reports.told.saturating_add(count);
            reports.next_mono_ms = self.now.mono_ms + ROUND_MS;
        }
        receivers
    }

    /// Sends a clock report to a peer that this node has just found.
    pub fn send_clock_report_to(&mut self, peer: NodeId) {
        if self.adopted {
            self.send_fence(peer, self.clock_report(self.peers.unreachable().collect()));
        }
    }

    fn clock_report(&self, lost: Vec<NodeId>) -> FenceMessage {
        let has_silence = !lost.is_empty() && self.feature_level() >= FeatureLevel::SEVEN;
        let silent_ms = has_silence.then(|| {
            u32::try_from(self.now.mono_ms - self.peers.lost_heard_mono_ms()).unwrap_or(u32::MAX)
        });
        FenceMessage::Pulse(self.clock_reading(), lost, silent_ms)
    }

    /// Forgets the clock reports of a peer that has connected again.
    pub fn forget_clock_reports_of(&mut self, peer: NodeId) {
        self.clock_reports.peers.remove(&peer);
    }

    /// Handles a peer's clock report. Returns whether the peer has lost or found a member.
    pub fn on_clock_report(
        &mut self,
        from: NodeId,
        clock: ClockReading,
        lost: &[NodeId],
        silent_ms: Option<u32>,
    ) -> bool {
        self.hear_clock(from, clock);
        let own = self.own();
        let is_news = |known: &&mut PeerReport| known.lost_mono_ms <= clock.mono_ms;
        let Some(known) = self.clock_reports.peers.get_mut(&from).filter(is_news) else {
            return false;
        };
        known.lost_mono_ms = clock.mono_ms;
        if known.lost.contains(&own) != lost.contains(&own) {
            known.link_mono_ms = self.now.mono_ms;
        }
        for &node in lost.iter().filter(|node| known.lost.binary_search(node).is_err()) {
            self.peers.watch(node, self.now.mono_ms);
        }
        let is_changed = known.lost != lost;
        if is_changed || silent_ms.is_some() {
            known.unheard_since_mono_ms =
                self.now.mono_ms.saturating_sub(silent_ms.unwrap_or(0).into());
        }
        lost.clone_into(&mut known.lost);
        self.end_absences_except(lost);
        for &node in lost.iter().filter(|_| is_changed) {
            self.relay_end_of_yield(node, from);
        }
        if is_changed && !self.peers.is_large() {
            self.update_absences(&self.peers.unreachable().collect::<Vec<_>>());
        }
        is_changed
    }

    /// Records a time that a peer has sent.
    pub fn hear_clock(&mut self, from: NodeId, clock: ClockReading) {
        if from == self.own() {
            return;
        }
        let now_ms = self.now.mono_ms;
        let first = || PeerReport {
            latest: clock,
            best: (clock.mono_ms, now_ms),
            link_mono_ms: now_ms,
            ..PeerReport::default()
        };
        let known = self.clock_reports.peers.entry(from).or_insert_with(first);
        if known.latest.run != clock.run {
            *known = first();
        }
        known.latest.mono_ms = known.latest.mono_ms.max(clock.mono_ms);
        let behind_ms = known.mono_ms(now_ms).saturating_sub(clock.mono_ms);
        known.behind_since_mono_ms =
            (behind_ms >= BEHIND_MS).then(|| known.behind_since_mono_ms.unwrap_or(now_ms));
        let is_credible = known.behind_since_mono_ms.is_none_or(|it| now_ms >= it + 2 * BEHIND_MS);
        if behind_ms == 0
            || ((is_credible || !self.options.keeps(Safeguard::CrediblePulses))
                && now_ms >= known.best.1 + BEST_READING_MS)
        {
            known.best = (clock.mono_ms, now_ms);
        }
    }

    /// The latest time that a node has sent, and a lower bound of its current time. Both are zero if it has sent none.
    pub fn clock_of(&self, node: NodeId) -> (ClockReading, u64) {
        if node == self.own() {
            return (self.clock_reading(), self.now.mono_ms);
        }
        let known = self.clock_reports.peers.get(&node);
        known.map_or_default(|it| (it.latest, it.mono_ms(self.now.mono_ms)))
    }

    /// Whether `peer` has not reported that it cannot reach `other`.
    pub fn peer_reaches(&self, peer: NodeId, other: NodeId) -> bool {
        self.clock_reports.peers.get(&peer).is_none_or(|it| it.lost.binary_search(&other).is_err())
    }

    /// Whether `node` cannot reach `other`, and has heard from no member that it cannot reach since this time. `node` is
    /// this node or a peer.
    pub fn has_lost_since(&self, node: NodeId, other: NodeId, mono_ms: u64) -> bool {
        if node == self.own() {
            return !self.can_ask(other) && self.peers.lost_heard_mono_ms() < mono_ms;
        }
        let report = self.clock_reports.peers.get(&node);
        !self.peer_reaches(node, other)
            && report.is_some_and(|it| it.unheard_since_mono_ms < mono_ms)
    }

    /// Whether this node or a peer has lost a member, as of this node's last clock report.
    pub fn has_failed_link(&self) -> bool {
        self.clock_reports.has_failed_link
    }

    /// Whether a member that is linked to this node has not reported that it has lost `node`.
    pub fn is_reached_by_a_peer(&self, node: NodeId) -> bool {
        let mut members = self.record().into_iter().flat_map(|record| &record.members);
        members.any(|info| {
            let peer = info.member.node;
            peer != self.own() && self.is_linked(peer) && self.peer_reaches(peer, node)
        })
    }

    /// When the link with a peer last failed or recovered, in either direction. A new connection counts too.
    pub fn link_changed_mono_ms(&self, peer: NodeId) -> Option<u64> {
        let reported_ms = match self.clock_reports.peers.get(&peer) {
            Some(known) => known.link_mono_ms,
            None if self.can_ask(peer) => self.now.mono_ms,
            None => 0,
        };
        let reported_ms = if self.keeps(Safeguard::ReportedCuts) { reported_ms } else { 0 };
        Some(self.peers.get(peer)?.since_mono_ms.max(reported_ms))
    }

    /// Whether a peer seems to exchange messages with another node. That node's report counts only while it is current.
    pub fn are_linked(&self, peer: NodeId, other: NodeId) -> bool {
        self.peer_reaches(peer, other) && (!self.can_ask(other) || self.peer_reaches(other, peer))
    }

    /// Whether messages seem to pass between this node and another, in both directions.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.can_ask(node) && (self.peer_reaches(node, self.own()) || self.is_stopping())
    }

    /// Whether a peer is linked to this node, and would not lose a link together with it. The shards of one machine share
    /// their links.
    pub fn is_witness(&self, peer: NodeId) -> bool {
        let machine = self.peers.info_of(peer).map(|info| info.member.machine);
        machine.is_some_and(|it| it != self.info.member.machine) && self.is_linked(peer)
    }

    /// Whether this node of a large cluster and a co-owner have both lost a member. The peers that do not watch the
    /// member take over a second to agree.
    pub fn is_lost_with_witness(&self, node: NodeId) -> bool {
        let agrees = |peer| peer != node && self.is_linked(peer) && !self.peer_reaches(peer, node);
        self.peers.is_large()
            && !self.is_linked(node)
            && self.placement.co_owners().iter().copied().any(agrees)
    }

    /// Replaces the budget of an outgoing write by its deadline on the receiver's clock, if that clock is known.
    pub(super) fn date_deadline(&self, to: NodeId, message: &mut Message) {
        // Below level 7, the receiver of a submission expects a budget.
        if matches!(message, Message::Consensus(_))
            && (self.feature_level() < FeatureLevel::SEVEN || !self.keeps(Safeguard::HeldDeadlines))
        {
            return;
        }
        if let Some(budget_ms) = message.write_budget_ms_mut()
            && let Some(known) = self.clock_reports.peers.get(&to)
            && self.keeps(FenceRule::Deadline)
        {
            *budget_ms = to_deadline(*budget_ms, known.mono_ms(self.now.mono_ms));
        }
    }

    /// Turns the deadline of an incoming write back into a budget, which counts from the arrival of the turn's inputs.
    #[inline]
    pub fn restore_budget(&self, message: &mut Message) {
        if let Some(budget_ms) = message.write_budget_ms_mut() {
            let arrived_ms = self.now.mono_ms.saturating_sub(self.queued_ms.into());
            *budget_ms = to_budget(*budget_ms, arrived_ms);
        }
    }
}

fn low_bits(mono_ms: u64) -> u32 {
    u32::try_from(mono_ms % u64::from(ABSOLUTE)).expect("the remainder has 31 bits")
}

fn to_deadline(budget_ms: u32, mono_ms: u64) -> u32 {
    ABSOLUTE | low_bits(mono_ms + u64::from(budget_ms.min(ABSOLUTE / 4)))
}

fn to_budget(received: u32, mono_ms: u64) -> u32 {
    if received < ABSOLUTE {
        return received;
    }
    let left_ms = received.wrapping_sub(low_bits(mono_ms)) % ABSOLUTE;
    if left_ms < ABSOLUTE / 2 { left_ms } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_deducts_the_time_in_transit_even_when_its_bits_wrap() {
        for sent_ms in [0, 5_000, (1 << 31) - 300, (1 << 32) - 300, 1 << 40] {
            let left = |transit_ms| to_budget(to_deadline(1_000, sent_ms), sent_ms + transit_ms);
            assert_eq!([0, 400, 1_000, 86_400_000].map(left), [1_000, 600, 0, 0], "{sent_ms}");
        }
    }

    #[test]
    fn the_budget_of_an_older_peer_stays_as_it_is() {
        assert_eq!(to_budget(1_000, 123_456), 1_000);
    }
}
