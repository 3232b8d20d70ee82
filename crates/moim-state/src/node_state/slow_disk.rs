//! Makes a node yield while its disk is much slower than the disks of its co-owners. Every fenced step waits for its
//! leader's disk, so that disk sets the latency of all clients.
//!
//! 1. A node times its commits. If they take more than a few milliseconds, it reports that time to its co-owners. A
//!    co-owner without a report counts as fast.
//! 2. A commit is *slow* if it takes several times as long as those of most co-owners. So no commit is slow if most disks are.
//! 3. A node *yields* when slow commits have outweighed the others for [`SLOW_MS`]. It tells all peers, so all nodes choose
//!    the same next owner.
//! 4. It leads again when its disk has kept up for some seconds. An idle node notices that too, because it
//!    stores its clock bound every second.
//!
//! Such a yield lasts longer than a stall (`late`), so it also applies to the groups that keep a stalled leader.

use moim_core::NodeId;
use moim_protocol::api::DiskRoom;
use moim_protocol::message::fence::{DiskReport, FenceMessage, LateMessage};
use moim_protocol::rule::Safeguard;
use moim_protocol::status::PeerState;

use super::NodeState;
use super::late::YIELD_MS;

/// A slow commit takes at least this many times as long as those of most co-owners.
const SLOW_FACTOR: u64 = 4;

/// A slow commit also takes at least this many times `late_ms`.
const LATE_FACTOR: u64 = 2;

/// A node yields when it has waited this many milliseconds more for slow commits than it has spent without them.
const SLOW_MS: u64 = 300;

/// The average commit time covers about this many milliseconds.
const AVERAGE_MS: u64 = 200;

/// A report is repeated at this interval, in milliseconds. It is valid for [`YIELD_MS`].
const REPORT_MS: u64 = 1_000;

/// A node leads again when its disk has kept up for this many milliseconds.
const RECOVERY_MS: u64 = 5_000;

/// That time doubles, up to this many milliseconds, if the disk becomes slow again within this time.
const RECOVERY_MS_MAX: u64 = 80_000;

/// The speed of this node's disk, and the state of its yield.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    /// When the last commit ended.
    committed_mono_ms: u64,
    /// The longest delay of a turn during the current commit, in milliseconds.
    turn_delay_ms: u64,
    /// The duration of recent commits, weighted by time, in microseconds.
    average_us: u64,
    /// The time spent in slow commits, less the other time. It is at most [`SLOW_MS`].
    slow_ms: u64,
    /// Whether this node yields.
    yields: bool,
    /// When the current or last yield ends. Zero before the first.
    return_mono_ms: u64,
    /// How long the disk must keep up before that yield ends, in milliseconds.
    recovery_ms: u64,
    reported: DiskReport,
    next_report_mono_ms: u64,
    /// No peer yields for its disk after this time.
    peers_yield_until_mono_ms: u64,
}

/// Timing the commits.
impl NodeState {
    /// Records how late this turn has begun. A busy node submits its commits late, and notices their end late.
    #[inline]
    pub fn note_turn_delay(&mut self, late_ms: u64) {
        self.late.own_delay.record(late_ms, self.now.mono_ms);
        let delay_ms = self.slow_disk.turn_delay_ms.max(late_ms).max(self.queued_ms.into());
        let is_committing = self.store.sync_behind_ms(self.now.mono_ms) > 0;
        self.slow_disk.turn_delay_ms = if is_committing { delay_ms } else { 0 };
    }

    /// How long the disk has worked on the current commit, in milliseconds.
    fn commit_ms(&self) -> u64 {
        let (now_ms, disk) = (self.now.mono_ms, &self.slow_disk);
        let waited_ms = self.store.sync_behind_ms(now_ms).min(now_ms - disk.committed_mono_ms);
        waited_ms.saturating_sub(2 * disk.turn_delay_ms)
    }

    /// Records the end of the current commit. The store must not know of it yet.
    pub(super) fn note_commit(&mut self) {
        let commit_ms = self.commit_ms();
        let is_slow = self.is_slow(commit_ms);
        let disk = &mut self.slow_disk;
        let passed_ms = self.now.mono_ms - disk.committed_mono_ms;
        let weight = passed_ms.min(AVERAGE_MS);
        disk.average_us =
            (disk.average_us * (AVERAGE_MS - weight) + commit_ms * 1_000 * weight) / AVERAGE_MS;
        disk.slow_ms = if is_slow {
            (disk.slow_ms + commit_ms).min(SLOW_MS)
        } else {
            disk.slow_ms.saturating_sub(passed_ms)
        };
        (disk.committed_mono_ms, disk.turn_delay_ms) = (self.now.mono_ms, 0);
    }

    fn slow_commit_ms_min(&self) -> u64 {
        LATE_FACTOR * u64::from(self.options.late_ms)
    }

    /// Whether a commit of this duration is slow. The limits are halved during a yield, so that a disk near them does not flap.
    fn is_slow(&self, commit_ms: u64) -> bool {
        let commit_ms = if self.slow_disk.yields { 2 * commit_ms } else { commit_ms };
        if commit_ms < self.slow_commit_ms_min() {
            return false;
        }
        let is_faster = |&peer: &NodeId| {
            SLOW_FACTOR * u64::from(self.disk_report_of(peer).commit_ms) <= commit_ms
                || !self.keeps(Safeguard::CompareDisks)
        };
        let linked = self.placement.co_owners().iter().copied().filter(|&it| self.is_linked(it));
        2 * linked.clone().filter(is_faster).count() > linked.count()
    }

    /// Like `slow_ms`, including the current commit.
    fn slow_disk_ms(&self) -> u64 {
        let commit_ms = self.commit_ms();
        self.slow_disk.slow_ms + if self.is_slow(commit_ms) { commit_ms } else { 0 }
    }

    /// Whether the current or the last commit is much slower than those of the co-owners.
    #[inline]
    pub fn has_slow_commit(&self) -> bool {
        self.slow_disk_ms() > 0
    }

    /// Whether the latest commits have been much slower than those of the co-owners.
    pub fn has_slow_disk(&self) -> bool {
        self.slow_disk_ms() >= SLOW_MS / 2
    }
}

/// Yielding.
impl NodeState {
    /// Begins or ends this node's yield, and sends the reports that are due. Called on every tick.
    pub(super) fn review_disk(&mut self) {
        if self.admission().is_err() {
            return;
        }
        let now_ms = self.now.mono_ms;
        // The wait for free space says nothing about the disk's speed.
        if self.disk_room == DiskRoom::Exhausted {
            self.slow_disk.committed_mono_ms = now_ms;
        }
        let begins = self.slow_disk_ms() >= SLOW_MS && self.keeps(Safeguard::SlowDiskYields);
        let (is_slow, backs_off) = (self.has_slow_disk(), self.keeps(Safeguard::LongerRecovery));
        let disk = &mut self.slow_disk;
        if begins && !disk.yields {
            let is_relapse = backs_off && now_ms < disk.return_mono_ms + RECOVERY_MS_MAX;
            let doubled_ms = if is_relapse { 2 * disk.recovery_ms } else { 0 };
            (disk.yields, disk.recovery_ms) =
                (true, doubled_ms.clamp(RECOVERY_MS, RECOVERY_MS_MAX));
        }
        if disk.yields && is_slow {
            disk.return_mono_ms = now_ms + disk.recovery_ms;
        }
        disk.yields &= now_ms < disk.return_mono_ms;
        self.report_disk();
    }

    /// Reports a large change at once, and otherwise repeats the report. A fast disk needs none.
    fn report_disk(&mut self) {
        let (disk, fast_ms) = (&self.slow_disk, self.slow_commit_ms_min() / SLOW_FACTOR);
        let commit_ms = self.commit_ms().max(disk.average_us / 1_000);
        let (new_ms, old_ms) =
            (commit_ms.max(fast_ms), fast_ms.max(disk.reported.commit_ms.into()));
        let commit_ms = if commit_ms > fast_ms { commit_ms } else { 0 };
        let commit_ms = u32::try_from(commit_ms).unwrap_or(u32::MAX);
        let report = DiskReport { commit_ms, yields: disk.yields };
        let is_due = self.now.mono_ms >= disk.next_report_mono_ms;
        let has_turned = report.yields != disk.reported.yields;
        let receivers = if has_turned || (is_due && report.yields) {
            self.peers.connected()
        } else if (is_due && commit_ms > 0) || 2 * new_ms > 3 * old_ms || 2 * new_ms < old_ms {
            self.placement.co_owners().to_vec()
        } else {
            return;
        };
        self.slow_disk.reported = report;
        if is_due {
            self.slow_disk.next_report_mono_ms = self.now.mono_ms + REPORT_MS;
        }
        if has_turned {
            self.late.note_other_leaders();
        }
        for peer in receivers {
            self.send_disk_report(peer);
        }
    }

    /// Sends the last report to a peer.
    pub(super) fn send_disk_report(&mut self, peer: NodeId) {
        let message = LateMessage::Disk(self.slow_disk.reported);
        if self.peers.is_connected(peer) {
            self.send_fence(peer, FenceMessage::Late(message));
        }
    }

    pub(super) fn on_disk_report(&mut self, from: NodeId, report: DiskReport) {
        let until_ms = self.now.mono_ms + u64::from(YIELD_MS);
        let Some(peer) = self.peers.get_mut(from) else { return };
        let has_turned = peer.lateness.disk_report(self.now.mono_ms).yields != report.yields;
        peer.lateness.disk = (report, until_ms);
        if report.yields {
            self.slow_disk.peers_yield_until_mono_ms = until_ms;
            self.stats.leaders_bypassed += u64::from(has_turned);
        }
        if has_turned {
            self.late.note_other_leaders();
        }
    }

    fn disk_report_of(&self, peer: NodeId) -> DiskReport {
        self.peers.get(peer).map_or_default(|it| it.lateness.disk_report(self.now.mono_ms))
    }

    /// Whether this node or a peer yields because its disk is slow.
    #[inline]
    pub fn yields_for_disk(&self, node: NodeId) -> bool {
        if node == self.own() {
            return self.slow_disk.yields;
        }
        self.now.mono_ms < self.slow_disk.peers_yield_until_mono_ms
            && self.disk_report_of(node).yields
    }

    /// Whether a node is silent, or its disk alone takes half a request timeout for a commit.
    pub fn is_stuck(&self, node: NodeId) -> bool {
        let disk =
            if node == self.own() { self.slow_disk.reported } else { self.disk_report_of(node) };
        matches!(self.peers.state(node), PeerState::Silent | PeerState::Skipped)
            || (disk.yields && disk.commit_ms >= self.options.request_timeout_ms / 2)
    }

    /// Whether a group leaves its owners that have slow disks. Some owner must lead.
    pub(super) fn may_leave_slow_disks(&self, owners: &[NodeId]) -> bool {
        !owners.iter().all(|&it| self.yields_for_disk(it))
    }

    /// The owner that examines a key when its deadline is due.
    pub fn deadline_examiner(&self, owners: &[NodeId]) -> Option<NodeId> {
        let reachable = owners.iter().copied().filter(|&it| self.can_ask(it));
        reachable.min_by_key(|&it| self.yields_for_disk(it))
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_protocol::api::{Effect, Now};
    use moim_protocol::message::Message;
    use moim_storage::{Family, Write};

    use super::*;

    fn pass(state: &mut NodeState, ms: u64, late_ms: u64) {
        state.begin_at(Now { mono_ms: state.now.mono_ms + ms, ..state.now });
        state.note_turn_delay(late_ms);
    }

    /// Makes ten commits. The node notices the end of each after `ms`, in a turn that is `late_ms` late.
    fn commit(state: &mut NodeState, ms: u64, late_ms: u64) {
        for _ in 0..10 {
            let key = bytes::Bytes::from_static(b"k");
            let batch = state.store.write(Write::Delete { family: Family::Data, key });
            state.end_batch();
            pass(state, ms, late_ms);
            state.on_durable(batch);
            state.review_disk();
        }
    }

    fn sent_to(state: &NodeState, peer: u64) -> Vec<LateMessage> {
        let sent = state.effects.iter().filter_map(|effect| match effect {
            Effect::Send(to, Message::Fence(message)) if to.0 == peer => match **message {
                FenceMessage::Late(message) => Some(message),
                _ => None,
            },
            _ => None,
        });
        sent.collect()
    }

    #[test]
    fn a_fast_disk_sends_no_report() {
        let mut state = NodeState::first_of_three();
        commit(&mut state, 3, 0);
        assert_eq!(sent_to(&state, 2), []);
    }

    #[test]
    fn a_node_is_stuck_only_if_its_disk_alone_takes_half_a_timeout() {
        let mut state = NodeState::first_of_three();
        let stuck = [(200, true), (600, false), (600, true)].map(|(commit_ms, yields)| {
            state.on_disk_report(NodeId(2), DiskReport { commit_ms, yields });
            state.is_stuck(NodeId(2))
        });
        assert_eq!(stuck, [false, false, true]);
        assert!(!state.is_stuck(NodeId(1)));
    }

    #[test]
    fn long_turns_do_not_count_against_the_disk() {
        let mut state = NodeState::first_of_three();
        commit(&mut state, 100, 50);
        assert!(!state.yields_for_disk(NodeId(1)));
        commit(&mut state, 100, 5);
        assert!(state.yields_for_disk(NodeId(1)));
    }

    #[test]
    fn a_yield_is_reported_and_moves_the_deadlines_to_the_next_owner() {
        let (mut state, owners) = (NodeState::first_of_three(), [1, 2, 3].map(NodeId));
        commit(&mut state, 100, 0);
        assert_eq!(state.deadline_examiner(&owners), Some(NodeId(2)));

        state.effects.clear();
        commit(&mut state, 100, 0);
        assert!(matches!(sent_to(&state, 2)[..], [LateMessage::Disk(it)] if it.yields));
        assert!(state.is_bypassed_in(NamespaceId(0), &owners, NodeId(1)));
    }
}
