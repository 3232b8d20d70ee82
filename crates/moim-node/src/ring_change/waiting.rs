//! Explains why a queued or running change makes no progress, and what the operator can do about
//! it.
//!
//! Every node derives this from its own connections and from the progress that members report.
//! Nothing here affects the change itself.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::membership::{Change, ClusterRecord, MemberInfo};
use moim_protocol::status::changes::{Obstacle, Waiting};
use moim_protocol::status::{MemberState, MoveProgress, PeerState, STALLED_MS};
use moim_state::node_state::NodeState;

use super::join::Room;
use super::{RingChange, plan};

/// A member that has not been heard from since this node started counts as down after being
/// unreachable for this long.
const UNKNOWN_MS: u64 = 10_000;

/// A member is named as an obstacle when it has not answered, or has finished no partition, for
/// this long.
const NOTICE_MS: u64 = 5_000;

/// The alarm is raised when a change has been blocked for this long.
const ALARM_MS: u64 = 10_000;

/// Returns the members that gossip reports as down, and those that have been unreachable since this
/// node started.
pub(crate) fn down_members(state: &NodeState) -> BTreeSet<NodeId> {
    let mono_ms = state.now.mono_ms;
    let was_never_reached = |node| {
        state.peers.get(node).is_some_and(|peer| {
            peer.state() == PeerState::Unreachable && mono_ms >= peer.since_mono_ms + UNKNOWN_MS
        })
    };
    let views = state.gossip.views(mono_ms).into_iter();
    let down = views.filter(|view| match view.state {
        MemberState::Unknown => was_never_reached(view.info.member.node),
        other => other == MemberState::Down,
    });
    down.map(|view| view.info.member.node).collect()
}

/// Whether this node is connected to a majority of the voters.
pub(super) fn can_vote(state: &NodeState) -> bool {
    let is_away = |node| node != state.own() && !state.peers.is_connected(node);
    state.record().is_some_and(|record| no_majority(record, is_away).is_none())
}

/// Returns the obstacle if the voters that are not missing are no majority.
pub(super) fn no_majority(
    record: &ClusterRecord,
    is_missing: impl Fn(NodeId) -> bool,
) -> Option<Obstacle> {
    let all = record.voters();
    let (voters, missing) = (all.len(), all.into_iter().filter(|&node| is_missing(node)));
    let missing: Vec<_> = missing.filter_map(|node| record.member(node).cloned()).collect();
    (voters - missing.len() <= voters / 2).then_some(Obstacle::NoMajority { voters, missing })
}

/// The times at which a pending change last made progress.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The version of the record that the other fields refer to.
    version: u64,
    /// When the change appeared, or any member last reported progress. `None` while no change is
    /// pending.
    progressed_mono_ms: Option<u64>,
    /// Each member's last report, and when its number of unfinished partitions last changed.
    members: VecMap<NodeId, (MoveProgress, u64)>,
    /// When each member last reported a full disk. A disk at its limit has room again for moments.
    full_mono_ms: VecMap<NodeId, u64>,
    /// Since when there has been an obstacle that needs an operator.
    blocked_mono_ms: Option<u64>,
    /// The members that did not vote in this node's last attempt that timed out.
    pub(super) missing_votes: BTreeSet<NodeId>,
}

impl RingChange {
    /// Returns the reasons that the pending change waits, if there is one.
    pub(crate) fn waiting(&self, state: &NodeState) -> Waiting {
        let obstacles = self.obstacles(state);
        let is_old = |since: u64| state.now.mono_ms >= since + ALARM_MS;
        let is_stalled = !obstacles.is_empty() && self.watch.blocked_mono_ms.is_some_and(is_old);
        Waiting { obstacles, is_stalled }
    }

    /// Notes which members have made progress since the last tick.
    pub(super) fn watch_progress(&mut self, state: &NodeState) {
        let (mono_ms, version) = (state.now.mono_ms, state.placement.version());
        let is_pending = self.pending_record(state).is_some();
        if !is_pending || self.watch.version != version {
            self.watch = Watch { version, ..Watch::default() };
        }
        if !is_pending {
            return;
        }
        let watch = &mut self.watch;
        let progressed_ms = watch.progressed_mono_ms.get_or_insert(mono_ms);
        for (&node, &now) in &self.progress {
            let (before, finished_ms) = watch.members.entry(node).or_insert((now, mono_ms));
            if now.left != before.left {
                *finished_ms = mono_ms;
            }
            if now.left < before.left || now.bytes > before.bytes {
                *progressed_ms = mono_ms;
            }
            if now.is_disk_full {
                watch.full_mono_ms.insert(node, mono_ms);
            }
            *before = now;
        }
        // A refill ends by itself, and has an alarm of its own.
        let is_blocked =
            self.obstacles(state).iter().any(|it| !matches!(it, Obstacle::Refilling(_)));
        self.watch.blocked_mono_ms =
            is_blocked.then(|| self.watch.blocked_mono_ms.unwrap_or(mono_ms));
    }

    /// Returns the record that a queued or running change applies to. A joiner uses the one that it
    /// was sent.
    fn pending_record<'a>(&'a self, state: &'a NodeState) -> Option<&'a ClusterRecord> {
        if state.halted.is_some() || state.has_left() {
            return None;
        }
        let Some(record) = state.record() else {
            return self.joining.as_ref().map(|joining| &*joining.record);
        };
        (record.next.is_some() || self.has_queued()).then_some(record)
    }

    fn has_queued(&self) -> bool {
        self.asked.iter().any(|change| !matches!(change, Change::Disk(..)))
    }

    fn obstacles(&self, state: &NodeState) -> Vec<Obstacle> {
        let Some(record) = self.pending_record(state) else { return Vec::new() };
        let mono_ms = state.now.mono_ms;
        if let Some(Room::Lacking(figures, _)) =
            self.joining.as_ref().filter(|_| state.joins()).map(|it| &it.room)
        {
            return vec![Obstacle::NoRoomToJoin(figures.clone())];
        }
        let down = down_members(state);
        let is_away = |node: NodeId| match state.peers.get(node) {
            _ if node == state.own() => false,
            Some(peer) => {
                let is_silent = peer.state() != PeerState::Up;
                down.contains(&node) || (is_silent && mono_ms >= peer.since_mono_ms + NOTICE_MS)
            }
            None => self.joining.as_ref().is_some_and(|it| mono_ms >= it.since_mono_ms + NOTICE_MS),
        };
        if let Some(obstacle) = no_majority(record, is_away) {
            return vec![obstacle];
        }
        let mut obstacles = Vec::new();
        let is_running = record.next.is_some() && state.record().is_some();
        let awaited = plan::awaited(record).into_iter().filter(|_| is_running);
        let awaited: Vec<_> = awaited.filter_map(|node| record.member(node)).collect();
        for &info in &awaited {
            if is_away(info.member.node) {
                obstacles.push(Obstacle::Down(info.clone()));
            } else {
                obstacles.extend(self.reported_obstacle(info, record, mono_ms));
            }
        }
        let idle_ms = self.watch.progressed_mono_ms.map_or(0, |since| mono_ms - since);
        let missing = &self.watch.missing_votes;
        let undecided = || {
            Obstacle::Undecided(
                missing.iter().filter_map(|&it| record.member(it).cloned()).collect(),
            )
        };
        if obstacles.is_empty() && is_running && idle_ms >= STALLED_MS {
            let is_done = |node| self.progress.get(&node).is_some_and(|it| it.left == 0);
            let unfinished = awaited.into_iter().filter(|info| !is_done(info.member.node));
            let unfinished: Vec<_> = unfinished.cloned().collect();
            let awaits_votes = unfinished.is_empty() && !missing.is_empty();
            obstacles.push(if awaits_votes {
                undecided()
            } else {
                Obstacle::NoProgress(unfinished)
            });
        } else if obstacles.is_empty() && !is_running && idle_ms >= ALARM_MS {
            obstacles.push(undecided());
        }
        obstacles
    }

    /// Returns the obstacle that a live member's progress reports show.
    fn reported_obstacle(
        &self,
        info: &MemberInfo,
        record: &ClusterRecord,
        mono_ms: u64,
    ) -> Option<Obstacle> {
        let is_stuck = |(progress, finished_ms): &(MoveProgress, u64)| {
            progress.left > 0 && mono_ms >= finished_ms + NOTICE_MS
        };
        let stays = |node: NodeId| record.next.as_ref().is_some_and(|it| it.member(node).is_some());
        let reported = self.watch.members.get(&info.member.node)?;
        // A leaving member cannot hand its hints to an owner whose disk is full.
        let is_leaver_stuck =
            || self.watch.members.iter().any(|(&node, it)| !stays(node) && is_stuck(it));
        let full_ms = self.watch.full_mono_ms.get(&info.member.node);
        if full_ms.is_some_and(|full_ms| mono_ms < full_ms + NOTICE_MS)
            && stays(info.member.node)
            && (is_stuck(reported) || is_leaver_stuck())
        {
            return Some(Obstacle::DiskFull(info.clone()));
        }
        (reported.0.is_refilling && is_stuck(reported)).then(|| Obstacle::Refilling(info.clone()))
    }
}
