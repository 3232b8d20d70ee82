//! Voting on the next version of the cluster record. Each version is one Paxos register, and its
//! acceptors are the voters of the version before ([`ClusterRecord::voters`]).
//!
//! A vote is durable before it is sent. A member whose disk was lost, or is an old copy, may have
//! forgotten its promises. It votes again only when a record names the disk that it has now.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::register::{Acceptor, Ballot, Proposer};
use moim_protocol::api::BatchId;
use moim_protocol::membership::{Change, ClusterRecord, FeatureLevel};
use moim_protocol::message::{MembershipMessage, Message, Vote};
use moim_protocol::rule::Safeguard;
use moim_protocol::{keyspace, wire};
use moim_state::node_state::{NOTHING, NodeState};
use moim_storage::{Family, Write};

use super::confirmation::QUERY_ROUND;
use super::{RingChange, level};

/// The timeout of an attempt, in milliseconds.
const ATTEMPT_MS: u64 = 2_000;

/// In a large cluster, the timeout grows by this many milliseconds for each member.
const MEMBER_MS: u64 = 40;

/// The longest pause after a failed attempt, in milliseconds. Each node waits for a different part
/// of it.
const BACK_OFF_MS: u64 = 1_000;

/// An attempt to have a record chosen.
#[derive(Debug)]
pub(super) struct Attempt {
    version: u64,
    proposer: Proposer<Bytes>,
    until_mono_ms: u64,
    /// Whether the attempt must complete a record that an acceptor has accepted before.
    is_bound: bool,
    /// The acceptors that have not answered the current phase.
    awaited: BTreeSet<NodeId>,
    /// Whether a majority has promised, so that the second phase has begun.
    is_accepting: bool,
    /// The acceptors that lacked the current record when they were asked, and so could not vote.
    late: Vec<NodeId>,
}

impl RingChange {
    /// Ends the attempt if it has timed out, and notes which members did not vote.
    pub(super) fn end_overdue_attempt(&mut self, mono_ms: u64) {
        if let Some(attempt) = self.attempt.take_if(|it| it.until_mono_ms <= mono_ms) {
            self.watch.missing_votes = attempt.awaited;
        }
    }

    /// Asks the late acceptors again once they have the record. Otherwise the attempt would time out,
    /// while requests wait for a joiner's disk to be named.
    pub(super) fn ask_late_voters(&mut self, state: &mut NodeState) {
        let Some(attempt) = self.attempt.as_mut().filter(|it| !it.is_accepting) else { return };
        let version = attempt.version;
        let ballot = attempt.proposer.ballot();
        for node in std::mem::take(&mut attempt.late) {
            if state.peers.record_of(node) + 1 < version {
                attempt.late.push(node);
            } else if attempt.awaited.contains(&node) && state.keeps(Safeguard::RingRetries) {
                let vote = Box::new(Vote::Prepare);
                let message = MembershipMessage::Vote { version, ballot, vote };
                state.send_plain(node, Message::Membership(message));
            }
        }
    }

    /// Proposes the record that comes after `current`.
    pub(super) fn propose(
        &mut self,
        next: &ClusterRecord,
        current: &ClusterRecord,
        state: &mut NodeState,
    ) {
        assert_eq!(next.version, current.version + 1, "versions must be decided in order");
        assert!(self.attempt.is_none(), "a node proposes one record at a time");
        self.round += 1;
        let ballot = Ballot { round: self.round, node: state.own(), run: state.run };
        let record = wire::encode_record(next);
        let read = || wire::decode_record(record.clone());
        debug_assert_eq!(read().as_ref(), Ok(next), "the record does not round-trip");
        let proposer = Proposer::new(ballot, current.voters(), record);
        let until_mono_ms = state.now.mono_ms + attempt_ms(state);
        self.free_mono_ms = until_mono_ms + back_off_ms(ballot);
        let version = next.version;
        say_to_all(&proposer, version, &Vote::Prepare, state);
        let is_late =
            |&it: &NodeId| it != state.own() && state.peers.record_of(it) < current.version;
        let late = proposer.acceptors().filter(is_late).collect();
        self.attempt = Some(Attempt {
            late,
            version,
            awaited: proposer.acceptors().collect(),
            proposer,
            until_mono_ms,
            is_bound: false,
            is_accepting: false,
        });
    }

    /// Handles a vote, or a request for one. Returns the next record if the vote decides it.
    pub(crate) fn on_vote(
        &mut self,
        from: NodeId,
        (version, ballot): (u64, Ballot),
        vote: Vote,
        state: &mut NodeState,
    ) -> Option<Bytes> {
        if ballot.round == QUERY_ROUND {
            self.on_query(from, (version, ballot), &vote, state);
            return None;
        }
        self.round = self.round.max(ballot.round);
        match vote {
            Vote::Prepare => {
                if version == state.placement.version() + 1 {
                    self.voting_until_mono_ms = state.now.mono_ms + attempt_ms(state);
                }
                let answer = self.vote_on(version, state, |acceptor| {
                    acceptor.prepare(ballot).map(Vote::Promise)
                });
                self.answer(from, version, ballot, answer, state);
            }
            Vote::Accept(record) => {
                let answer = self.vote_on(version, state, |acceptor| {
                    acceptor.accept(ballot, record).map(|()| Vote::Accepted)
                });
                self.voted_level = self.voted_level.max(accepted_level(&self.votes));
                self.answer(from, version, ballot, answer, state);
            }
            Vote::Promise(accepted) => {
                let attempt = self.attempt_of(version, ballot)?;
                attempt.is_bound |= accepted.is_some();
                if !attempt.is_accepting {
                    attempt.awaited.remove(&from);
                }
                let record = attempt.proposer.promised(from, accepted)?;
                attempt.is_accepting = true;
                attempt.awaited.extend(attempt.proposer.acceptors());
                let level = level_of(&record);
                if !attempt.is_bound
                    && level > state.feature_level()
                    && level::check(level, state).is_err()
                {
                    // A member has disconnected since the attempt began, and no acceptor has stored
                    // the raise yet.
                    self.attempt = None;
                    return None;
                }
                say_to_all(&attempt.proposer, version, &Vote::Accept(record), state);
            }
            Vote::Accepted => {
                let attempt = self.attempt_of(version, ballot)?;
                attempt.awaited.remove(&from);
                return attempt.proposer.accepted(from);
            }
            Vote::Refused(later) => {
                self.round = self.round.max(later.round);
                if self.attempt_of(version, ballot).is_some() {
                    self.attempt = None;
                    self.free_mono_ms = state.now.mono_ms + back_off_ms(ballot);
                }
            }
        }
        None
    }

    /// Handles the query of a confirmation, or its answer. A query changes no vote.
    fn on_query(
        &mut self,
        from: NodeId,
        (version, ballot): (u64, Ballot),
        vote: &Vote,
        state: &mut NodeState,
    ) {
        if *vote == Vote::Prepare {
            let promise = self.vote_on(version, state, |it| Ok(Vote::Promise(it.accepted.clone())));
            self.answer(from, version, ballot, promise, state);
        } else if version == state.placement.version() + 1 {
            self.confirmations.on_answer(from, ballot, vote, state);
        }
    }

    fn attempt_of(&mut self, version: u64, ballot: Ballot) -> Option<&mut Attempt> {
        let attempt = self.attempt.as_mut()?;
        (attempt.version == version && attempt.proposer.ballot() == ballot).then_some(attempt)
    }

    /// Whether this member votes on the next version: it is in the ring in force, and the record
    /// names its current disk.
    pub(crate) fn has_vote(&self, state: &NodeState) -> bool {
        let own = state.own();
        let is_voter =
            |record: &&ClusterRecord| record.is_in_force(own) && !record.is_excluded(own);
        state.record().filter(is_voter).is_some_and(|record| self.is_disk_named(record, own))
    }

    /// Whether this member has a vote, and has not used it to accept a next version.
    pub(super) fn blocks_next_version(&self, state: &NodeState) -> bool {
        let has_accepted = self.votes.version > state.placement.version()
            && self.votes.acceptor.accepted.is_some();
        self.has_vote(state) && !state.completeness.is_rejoining() && !has_accepted
    }

    /// Whether this node still has its vote for the record with which it has left.
    pub(crate) fn has_untold_leave(&self, state: &NodeState) -> bool {
        self.votes.acceptor.accepted.is_some()
            && self.votes.version == state.placement.version()
            && state.has_left()
            && state.keeps(Safeguard::ToldLeaves)
    }

    /// Discards that vote once a member has the record.
    pub(crate) fn forget_told_leave(&mut self, state: &mut NodeState) {
        let mut members = state.record().into_iter().flat_map(|it| &it.members);
        if self.has_untold_leave(state)
            && members.any(|it| state.peers.record_of(it.member.node) >= self.votes.version)
        {
            self.votes.acceptor.accepted = None;
            self.keep_votes(state);
        }
    }

    /// Returns the name of the disk that this node has now.
    pub(crate) fn disk(&self) -> u64 {
        self.votes.disk
    }

    /// Whether the record names the disk that this node has now.
    pub(crate) fn is_disk_named(&self, record: &ClusterRecord, own: NodeId) -> bool {
        record.disks.get(&own).copied().unwrap_or(0) == self.votes.disk
    }

    /// Returns this member's vote, if it has one. The caller must store the changed state before it
    /// sends the vote.
    fn vote_on(
        &mut self,
        version: u64,
        state: &NodeState,
        vote: impl FnOnce(&mut Acceptor<Bytes>) -> Result<Vote, Ballot>,
    ) -> Option<Vote> {
        state.record().filter(|record| record.version + 1 == version)?;
        if !self.has_vote(state) || state.completeness.is_rejoining() || state.halted.is_some() {
            return None;
        }
        if self.votes.version != version {
            debug_assert!(
                self.votes.version < version,
                "a vote was forgotten that may have counted"
            );
            (self.votes.version, self.votes.acceptor) = (version, Acceptor::default());
        }
        Some(vote(&mut self.votes.acceptor).unwrap_or_else(Vote::Refused))
    }

    fn answer(
        &mut self,
        to: NodeId,
        version: u64,
        ballot: Ballot,
        answer: Option<Vote>,
        state: &mut NodeState,
    ) {
        let Some(vote) = answer else {
            // One of the two nodes may have a later record.
            let version = state.placement.version();
            return state
                .send_plain(to, Message::Membership(MembershipMessage::Adopted { version }));
        };
        let is_unchanged = matches!(vote, Vote::Refused(_)) || ballot.round == QUERY_ROUND;
        let reveals = if is_unchanged { NOTHING } else { self.keep_votes(state) };
        let vote = Box::new(vote);
        let message = MembershipMessage::Vote { version, ballot, vote };
        state.send(to, reveals, Message::Membership(message));
    }

    fn keep_votes(&self, state: &mut NodeState) -> BatchId {
        let (family, key) = (Family::Meta, Bytes::from_static(keyspace::META_VOTES));
        state.store.write(Write::Put { family, key, value: self.votes.encode() })
    }

    /// Discards all votes and gives the disk a new name, because the disk was lost or is an old
    /// copy. If this run has already done so, its votes are intact and may have counted, so they stay.
    pub(crate) fn forget_votes(&mut self, state: &mut NodeState) {
        let disk = state.run.max(1);
        if self.votes.disk == disk {
            return;
        }
        self.votes = wire::StoredVotes { disk, ..wire::StoredVotes::default() };
        self.keep_votes(state);
        // A queued request names the previous disk, and would take the vote from the current one.
        self.asked.retain(|change| !matches!(change, Change::Disk(..)));
    }

    /// Asks for a record that names this node's current disk, if the record names another.
    pub(super) fn notice_lost_disk(&mut self, record: &ClusterRecord, state: &NodeState) {
        let (own, disk) = (state.own(), self.votes.disk);
        if !self.is_disk_named(record, own) {
            self.ask(Change::Disk(own, disk), state);
        }
    }
}

/// The feature level of the last record that these votes accepted.
pub(super) fn accepted_level(votes: &wire::StoredVotes) -> FeatureLevel {
    votes.acceptor.accepted.as_ref().map_or(FeatureLevel::BASE, |(_, record)| level_of(record))
}

fn level_of(record: &Bytes) -> FeatureLevel {
    wire::decode_record(record.clone()).map_or(FeatureLevel::BASE, |record| record.level)
}

fn attempt_ms(state: &NodeState) -> u64 {
    let members =
        state.record().filter(|_| state.peers.is_large()).map_or(0, |it| it.members.len());
    ATTEMPT_MS + MEMBER_MS * members as u64
}

/// Returns a pause that differs between nodes, so that two proposers do not collide again.
fn back_off_ms(ballot: Ballot) -> u64 {
    let text = format!("{} {}", ballot.node, ballot.round);
    moim_core::fingerprint(text.as_bytes()) % BACK_OFF_MS
}

fn say_to_all(proposer: &Proposer<Bytes>, version: u64, vote: &Vote, state: &mut NodeState) {
    let ballot = proposer.ballot();
    // An older version would store a record that it cannot read.
    let level = if let Vote::Accept(record) = vote { level_of(record) } else { FeatureLevel::BASE };
    for acceptor in proposer.acceptors().collect::<Vec<_>>() {
        if state.can_ask(acceptor) && state.peers.speaks(acceptor, level.protocol()) {
            let vote = Box::new(vote.clone());
            let message = MembershipMessage::Vote { version, ballot, vote };
            state.send_plain(acceptor, Message::Membership(message));
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;
    use moim_core::ring::Member;
    use moim_protocol::membership::MemberInfo;
    use moim_protocol::{Boot, Now};

    use super::*;

    #[test]
    fn votes_are_discarded_only_once_in_a_run() {
        let node = NodeId(1);
        let info = MemberInfo {
            member: Member {
                node,
                machine: MachineId(1),
                zone: "a".into(),
                dc: "a".into(),
                weight: 1,
            },
            peer_address: String::new(),
            redis_address: String::new(),
            cluster_address: String::new(),
            http_address: String::new(),
        };
        let mut state =
            NodeState::new(Now { mono_ms: 1, wall_ms: 1 }, Boot::on_empty_disk(info)).unwrap();
        let mut part = RingChange::new(wire::StoredVotes::default());
        let vote = Some((Ballot { round: 1, node, run: 1 }, Bytes::from("record")));
        for kept in [None, vote.clone()] {
            part.votes.acceptor.accepted.clone_from(&vote);
            part.forget_votes(&mut state);
            assert_eq!(part.votes.acceptor.accepted, kept);
        }
    }
}
