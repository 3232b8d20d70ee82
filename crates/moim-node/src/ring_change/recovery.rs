//! Forced recovery: the members that are left after a majority is lost make themselves a cluster
//! again. The majority may be that of the cluster, or that of a consistent group. A recovery also ends
//! refills that are blocked because several owners have lost data.
//!
//! No vote is possible, so the survivors must be unanimous instead.
//!
//! 1. The node that the operator asked leads the recovery. It asks every connected member for its
//!    [`Standing`].
//! 2. A member that answers is *held* for [`HOLD_MS`]. It does not vote, adopts no ordinary record,
//!    and is busy for any other leader. The leader holds itself too, so of two recoveries that
//!    share a survivor at most one goes on.
//! 3. If the answers allow it ([`super::forced`]), the leader stores the forced record. The others
//!    get it like any later record.
//!
//! A hold is kept in memory. It ends when the leader gives up, or by itself, so a refused recovery
//! leaves no trace. A dry run holds no member. [`moim_protocol::membership::recoveries`] explains how the
//! forced record excludes the lost members.
//!
//! A *merge* is a recovery without an operator. It lets a cluster continue whose servers were restored
//! from copies of different moments, or have been refilled and lack only a majority for their votes.
//! Every member must answer, and none may lack data because its disk was empty or damaged. So a merge
//! excludes no member, and uses every copy that exists.

use std::collections::{BTreeSet, VecDeque};

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::membership::{ClusterRecord, recovered_version};
use moim_protocol::message::{MembershipMessage, Message, OpId};
use moim_protocol::recovery::{
    BlockedRefill, LOST_AFTER_MS, RecoveryMessage, RecoveryOutcome, RecoveryRefused,
    RecoveryRequest, Standing,
};
use moim_protocol::rule::Safeguard;
use moim_protocol::status::PeerState;
use moim_state::node_state::NodeState;

use super::forced::Survey;

/// How long the leader waits for answers, in milliseconds.
const ATTEMPT_MS: u64 = 3_000;

/// How long a member stays at its version of the record for a leader, in milliseconds.
const HOLD_MS: u64 = 8_000;

const _: () = assert!(2 * ATTEMPT_MS < HOLD_MS, "the forced record arrives during the hold");

/// The shortest pause between two proposals of a merge, in milliseconds. Each pause is up to twice
/// as long, so that two leaders do not collide again.
const MERGE_PAUSE_MS: u64 = 1_000;

/// The most outcomes that are kept for callers to collect.
const OUTCOMES_MAX: usize = 16;

/// This node's part in recoveries.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    attempt: Option<Attempt>,
    hold: Option<Hold>,
    outcomes: VecDeque<(u64, RecoveryOutcome)>,
    /// When this node may propose a merge again.
    merge_mono_ms: u64,
}

/// A leader's claim that this node stays at its version of the record.
#[derive(Clone, Copy, Debug)]
struct Hold {
    leader: NodeId,
    op: OpId,
    until_mono_ms: u64,
}

/// A recovery that this node leads.
#[derive(Debug)]
struct Attempt {
    request: RecoveryRequest,
    /// Whether this node has begun it by itself. No caller then waits for the outcome.
    is_merge: bool,
    op: OpId,
    survey: Survey,
    until_mono_ms: u64,
}

impl Recovery {
    /// Starts to lead a recovery.
    pub(crate) fn begin(&mut self, request: RecoveryRequest, state: &mut NodeState) {
        let own = state.own();
        let is_member =
            |record: &ClusterRecord| !record.is_outsider(own) && !record.gone.contains(&own);
        if !state.record().is_some_and(is_member) || state.admission().is_err() {
            return self.end(request.id, Err(RecoveryRefused::NotMember));
        }
        self.attempt.take_if(|it| it.is_merge && it.request.is_dry_run);
        if self.attempt.is_some() {
            return self.end(request.id, Err(RecoveryRefused::Busy(own)));
        }
        self.start(request, false, state);
    }

    /// Checks whether the members need a merge and may make it, if all of them are reachable. The
    /// check is a dry run, because a hold would delay the ordinary vote on a new disk.
    pub(crate) fn propose_merge(&mut self, state: &mut NodeState) {
        let Some(record) = state.record() else { return };
        let mut members = record.members.iter().map(|info| info.member.node);
        let is_due = self.attempt.is_none()
            && state.now.mono_ms >= self.merge_mono_ms
            && state.keeps(Safeguard::MergeCopies)
            && record.member(state.own()).is_some()
            && members.all(|node| state.can_ask(node) || record.gone.contains(&node));
        if is_due {
            let request = RecoveryRequest { id: 0, is_dry_run: true, lost: Some(BTreeSet::new()) };
            self.start(request, true, state);
            let random = random_of(state.last_op(), state);
            self.merge_mono_ms = state.now.mono_ms + MERGE_PAUSE_MS + random % MERGE_PAUSE_MS;
        }
    }

    fn start(&mut self, request: RecoveryRequest, is_merge: bool, state: &mut NodeState) {
        let members = state.record().into_iter().flat_map(|record| &record.members);
        let members = members.map(|info| info.member.node);
        let connected =
            members.filter(|&node| node == state.own() || state.peers.is_connected(node));
        let survey = Survey { awaited: connected.collect(), ..Survey::default() };
        let until_mono_ms = state.now.mono_ms + ATTEMPT_MS;
        self.attempt =
            Some(Attempt { request, is_merge, op: state.next_op(), survey, until_mono_ms });
        self.ask_again(state);
    }

    /// Asks the members that have not answered yet. Called on every tick, because a message may be
    /// lost.
    pub(crate) fn ask_again(&self, state: &mut NodeState) {
        let Some(Attempt { request, op, survey, .. }) = &self.attempt else { return };
        for &node in &survey.awaited {
            let ask = RecoveryMessage::Ask { op: *op, holds: !request.is_dry_run };
            state.send_plain(node, Message::Membership(MembershipMessage::Recovery(Box::new(ask))));
        }
    }

    /// Answers a leader. `disk` names this node's disk, and `is_adopting` says whether a later
    /// record is on its way to that disk. `unmerged` has the partitions whose groups an earlier
    /// recovery is still merging.
    pub(crate) fn on_ask(
        &mut self,
        leader: NodeId,
        op: OpId,
        holds: bool,
        (disk, is_adopting): (u64, bool),
        (mut without_vote, unmerged): (BTreeSet<Place>, BTreeSet<Partition>),
        state: &mut NodeState,
    ) {
        let Some(record) = state.record().filter(|record| !record.is_outsider(leader)) else {
            return;
        };
        let is_busy = is_adopting
            || state.completeness.is_rejoining()
            || state.admission().is_err()
            || self.held_by(state).is_some_and(|other| other != leader);
        if holds && !is_busy {
            self.hold = Some(Hold { leader, op, until_mono_ms: state.now.mono_ms + HOLD_MS });
        }
        let in_contact = in_contact(record, state);
        // The leader would otherwise report that those groups have no copy.
        let has_unmerged = !unmerged.is_empty();
        let salvage_merge =
            has_unmerged.then_some(BlockedRefill { partitions: unmerged, is_salvaged: true });
        // Lost places are listed one by one, because their partitions are intact in other namespaces.
        without_vote.extend(&state.completeness.lost);
        let lost = (!state.completeness.lost.is_empty())
            .then(|| BlockedRefill { partitions: BTreeSet::new(), is_salvaged: false });
        let blocked_refill = blocked_refill(state).or(salvage_merge).or(lost);
        let may_merge = !has_unmerged && may_merge(without_vote.is_empty(), state);
        let standing = Standing {
            version: record.version,
            disk,
            is_busy,
            in_contact,
            without_vote,
            blocked_refill,
            may_merge,
        };
        state.send_plain(
            leader,
            Message::Membership(MembershipMessage::Recovery(Box::new(RecoveryMessage::Answer {
                op,
                standing,
            }))),
        );
    }

    /// Records a member's answer.
    pub(crate) fn on_answer(
        &mut self,
        from: NodeId,
        op: OpId,
        standing: Standing,
        state: &NodeState,
    ) {
        // After the timeout, the holds of the members that answered first may be over.
        let is_current = |it: &&mut Attempt| it.op == op && state.now.mono_ms < it.until_mono_ms;
        if let Some(Attempt { survey, .. }) = self.attempt.as_mut().filter(is_current)
            && survey.awaited.remove(&from)
        {
            survey.standings.insert(from, standing);
        }
    }

    /// Ends the attempt if all members have answered or its time is over. Returns the forced record
    /// if the node is to store it.
    pub(crate) fn decide(&mut self, state: &mut NodeState) -> Option<ClusterRecord> {
        let is_over = |it: &mut Attempt| {
            it.survey.awaited.is_empty() || it.until_mono_ms <= state.now.mono_ms
        };
        let Attempt { request, is_merge, op, survey, .. } = self.attempt.take_if(is_over)?;
        let (record, namespaces) = (state.record()?, state.placement.namespaces());
        let objector = survey.standings.iter().find(|(_, standing)| !standing.may_merge);
        let checked = match objector {
            Some((&node, _)) if is_merge => Err(RecoveryRefused::Busy(node)),
            _ => survey.check(record, namespaces, request.lost.as_ref()),
        };
        if let Err(refused) = checked {
            let asked = survey.standings.keys().chain(&survey.awaited);
            for &node in asked.filter(|_| !request.is_dry_run) {
                let message =
                    MembershipMessage::Recovery(Box::new(RecoveryMessage::Release { op }));
                state.send_plain(node, Message::Membership(message));
            }
            if !is_merge {
                self.end(request.id, Err(refused));
            }
            return None;
        }
        if is_merge && request.is_dry_run {
            self.start(RecoveryRequest { is_dry_run: false, ..request }, true, state);
            return None;
        }
        let version = recovered_version(record.version, random_of(op, state));
        let plan = survey.plan(record, namespaces, version);
        let forced = (!request.is_dry_run).then(|| survey.forced(record, namespaces, version));
        if !is_merge {
            self.end(request.id, Ok(plan));
        } else if state.completeness.history.is_restored() {
            let may_lose =
                plan.namespaces.iter().any(|it| it.without_copy + it.may_lack_writes > 0);
            state.stats.old_disk_merges += u64::from(may_lose);
        }
        forced
    }

    /// Ends the hold of a refused attempt, so that another survivor can lead the next one.
    pub(crate) fn on_release(&mut self, leader: NodeId, op: OpId) {
        self.hold.take_if(|hold| (hold.leader, hold.op) == (leader, op));
    }

    fn end(&mut self, id: u64, outcome: RecoveryOutcome) {
        if self.outcomes.len() >= OUTCOMES_MAX {
            self.outcomes.pop_front();
        }
        self.outcomes.push_back((id, outcome));
    }

    pub(crate) fn outcome(&self, id: u64) -> Option<&RecoveryOutcome> {
        self.outcomes.iter().find(|(known, _)| *known == id).map(|(_, outcome)| outcome)
    }

    /// Returns the leader for which this node stays at its version of the record.
    pub(crate) fn held_by(&self, state: &NodeState) -> Option<NodeId> {
        self.hold.filter(|hold| state.now.mono_ms < hold.until_mono_ms).map(|hold| hold.leader)
    }

    /// Ends the hold, because the node has adopted the forced record.
    pub(crate) fn record_changed(&mut self) {
        self.hold = None;
    }
}

/// Returns a number that differs between nodes and between attempts.
fn random_of(op: OpId, state: &NodeState) -> u64 {
    moim_core::fingerprint(format!("{} {}", state.own(), op.0).as_bytes())
}

/// Whether this node agrees to a merge. `has_places` says whether it has all its consistent
/// groups, and has lost no only copy.
fn may_merge(has_places: bool, state: &NodeState) -> bool {
    let terms = state.completeness.refill.as_ref().map(|refill| refill.terms);
    let is_current = has_places && terms.is_none_or(|it| it.accepts_loss);
    let is_intact = terms.is_none_or(|it| !it.is_salvaged)
        && (is_current || state.completeness.history.is_restored());
    // A merge under an outdated record would exclude the members that have joined since.
    let is_outdated =
        state.completeness.history.has_heard_of_record_after(state.placement.version());
    !is_outdated && (is_intact || !state.keeps(Safeguard::MergeOnlyCopies))
}

fn blocked_refill(state: &NodeState) -> Option<BlockedRefill> {
    let refill =
        state.completeness.refill.as_ref().filter(|_| !state.blocked_partitions().is_empty())?;
    Some(BlockedRefill {
        partitions: refill.pending().collect(),
        is_salvaged: refill.terms.is_salvaged,
    })
}

/// Returns the members that this node is connected to, or has missed for too short a time to call
/// them lost.
fn in_contact(record: &ClusterRecord, state: &NodeState) -> BTreeSet<NodeId> {
    let seen = state.peers.iter().filter(|(node, peer)| {
        let is_lost = peer.state() == PeerState::Unreachable
            && state.now.mono_ms >= peer.since_mono_ms + LOST_AFTER_MS;
        record.member(*node).is_some() && !is_lost
    });
    seen.map(|(node, _)| node).collect()
}
