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
use moim_protocol::status::PeerState;
use moim_state::turn::Turn;

use super::forced::Survey;

/// How long the leader waits for answers, in milliseconds.
const ATTEMPT_MS: u64 = 3_000;

/// How long a member stays at its version of the record for a leader, in milliseconds.
const HOLD_MS: u64 = 8_000;

const _: () = assert!(2 * ATTEMPT_MS < HOLD_MS, "the forced record arrives during the hold");

/// The most outcomes that are kept for callers to collect.
const OUTCOMES_MAX: usize = 16;

/// This node's part in recoveries.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    attempt: Option<Attempt>,
    hold: Option<Hold>,
    outcomes: VecDeque<(u64, RecoveryOutcome)>,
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
    op: OpId,
    survey: Survey,
    until_mono_ms: u64,
}

impl Recovery {
    /// Starts to lead a recovery.
    pub(crate) fn begin(&mut self, request: RecoveryRequest, turn: &mut Turn) {
        let own = turn.own();
        let is_member =
            |record: &&ClusterRecord| !record.is_outsider(own) && !record.gone.contains(&own);
        let Some(record) = turn.record().filter(is_member).filter(|_| turn.admission().is_ok())
        else {
            return self.end(request.id, Err(RecoveryRefused::NotMember));
        };
        if self.attempt.is_some() {
            return self.end(request.id, Err(RecoveryRefused::Busy(own)));
        }
        let members = record.members.iter().map(|info| info.member.node);
        let connected = members.filter(|&node| node == own || turn.peers.is_connected(node));
        let survey = Survey { awaited: connected.collect(), ..Survey::default() };
        let until_mono_ms = turn.now.mono_ms + ATTEMPT_MS;
        self.attempt = Some(Attempt { request, op: turn.next_op(), survey, until_mono_ms });
        self.ask_again(turn);
    }

    /// Asks the members that have not answered yet. Called on every tick, because a message may be
    /// lost.
    pub(crate) fn ask_again(&self, turn: &mut Turn) {
        let Some(Attempt { request, op, survey, .. }) = &self.attempt else { return };
        for &node in &survey.awaited {
            let ask = RecoveryMessage::Ask { op: *op, holds: !request.is_dry_run };
            turn.send_plain(node, Message::Membership(MembershipMessage::Recovery(Box::new(ask))));
        }
    }

    /// Answers a leader. `disk` names this node's disk, and `is_adopting` says whether a later
    /// record is on its way to that disk. `unmended` has the partitions whose groups an earlier
    /// recovery is still mending.
    pub(crate) fn on_ask(
        &mut self,
        leader: NodeId,
        op: OpId,
        holds: bool,
        (disk, is_adopting): (u64, bool),
        (mut without_vote, unmended): (BTreeSet<Place>, BTreeSet<Partition>),
        turn: &mut Turn,
    ) {
        let Some(record) = turn.record().filter(|record| !record.is_outsider(leader)) else {
            return;
        };
        let is_busy = is_adopting
            || turn.copies.is_rejoining()
            || turn.admission().is_err()
            || self.held_by(turn).is_some_and(|other| other != leader);
        if holds && !is_busy {
            self.hold = Some(Hold { leader, op, until_mono_ms: turn.now.mono_ms + HOLD_MS });
        }
        let in_contact = in_contact(record, turn);
        // The leader would otherwise report that those groups have no copy.
        let mending = (!unmended.is_empty())
            .then_some(BlockedRefill { partitions: unmended, is_salvaged: true });
        // Lost places are listed one by one, because their partitions are intact in other namespaces.
        without_vote.extend(&turn.copies.lost);
        let lost = (!turn.copies.lost.is_empty())
            .then(|| BlockedRefill { partitions: BTreeSet::new(), is_salvaged: false });
        let blocked_refill = blocked_refill(turn).or(mending).or(lost);
        let standing = Standing {
            version: record.version,
            disk,
            is_busy,
            in_contact,
            without_vote,
            blocked_refill,
        };
        turn.send_plain(
            leader,
            Message::Membership(MembershipMessage::Recovery(Box::new(RecoveryMessage::Answer {
                op,
                standing,
            }))),
        );
    }

    /// Records a member's answer.
    pub(crate) fn on_answer(&mut self, from: NodeId, op: OpId, standing: Standing, turn: &Turn) {
        // After the timeout, the holds of the members that answered first may be over.
        let is_current = |it: &&mut Attempt| it.op == op && turn.now.mono_ms < it.until_mono_ms;
        if let Some(Attempt { survey, .. }) = self.attempt.as_mut().filter(is_current)
            && survey.awaited.remove(&from)
        {
            survey.standings.insert(from, standing);
        }
    }

    /// Ends the attempt if all members have answered or its time is over. Returns the forced record
    /// if the node is to store it.
    pub(crate) fn decide(&mut self, turn: &mut Turn) -> Option<ClusterRecord> {
        let is_over =
            |it: &mut Attempt| it.survey.awaited.is_empty() || it.until_mono_ms <= turn.now.mono_ms;
        let Attempt { request, op, survey, .. } = self.attempt.take_if(is_over)?;
        let (record, namespaces) = (turn.record()?, turn.placement.namespaces());
        if let Err(refused) = survey.check(record, namespaces, request.lost.as_ref()) {
            let asked = survey.standings.keys().chain(&survey.awaited);
            for &node in asked.filter(|_| !request.is_dry_run) {
                let message =
                    MembershipMessage::Recovery(Box::new(RecoveryMessage::Release { op }));
                turn.send_plain(node, Message::Membership(message));
            }
            self.end(request.id, Err(refused));
            return None;
        }
        let random = moim_core::fingerprint(format!("{} {}", turn.own(), op.0).as_bytes());
        let version = recovered_version(record.version, random);
        self.end(request.id, Ok(survey.plan(record, namespaces, version)));
        (!request.is_dry_run).then(|| survey.forced(record, namespaces, version))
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
    pub(crate) fn held_by(&self, turn: &Turn) -> Option<NodeId> {
        self.hold.filter(|hold| turn.now.mono_ms < hold.until_mono_ms).map(|hold| hold.leader)
    }

    /// Ends the hold, because the node has adopted the forced record.
    pub(crate) fn record_changed(&mut self) {
        self.hold = None;
    }
}

fn blocked_refill(turn: &Turn) -> Option<BlockedRefill> {
    let refill = turn.copies.refill.as_ref().filter(|_| !turn.blocked_partitions().is_empty())?;
    Some(BlockedRefill {
        partitions: refill.pending().collect(),
        is_salvaged: refill.terms.is_salvaged,
    })
}

/// Returns the members that this node is connected to, or has missed for too short a time to call
/// them lost.
fn in_contact(record: &ClusterRecord, turn: &Turn) -> BTreeSet<NodeId> {
    let seen = turn.peers.iter().filter(|(node, peer)| {
        let is_lost = peer.state() == PeerState::Unreachable
            && turn.now.mono_ms >= peer.since_mono_ms + LOST_AFTER_MS;
        record.member(*node).is_some() && !is_lost
    });
    seen.map(|(node, _)| node).collect()
}
