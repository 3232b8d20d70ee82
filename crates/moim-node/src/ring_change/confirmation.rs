//! Confirms that this node's cluster record is the latest one.
//!
//! A request for a setting that the record already has needs no vote. But a node that is cut off
//! may have an outdated record, so the request succeeds only after this confirmation.
//!
//! The node sends the voters a `Prepare` with round 0 for the next version. That round is below
//! every real ballot, so it disturbs no proposer and needs no sync. The record is the latest one if
//! so many voters have accepted no successor that the others are no majority. A voter with a later
//! record sends that instead, and the confirmation begins again.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::register::Ballot;
use moim_protocol::api::{Effect, Failure};
use moim_protocol::message::{MembershipMessage, Message, Vote};
use moim_protocol::rule::Safeguard;
use moim_protocol::{Outcome, RequestId};
use moim_state::node_state::NodeState;

/// The round of a ballot that only asks for a voter's state.
pub(super) const QUERY_ROUND: u64 = 0;

/// The timeout of a confirmation, in milliseconds.
const TIMEOUT_MS: u32 = 9_000;

/// The time that another proposer gets to finish an open vote, in milliseconds.
const OPEN_VOTE_MS: u64 = 500;

/// The confirmations in progress. Each has a client's connection, which bounds their number.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    open: Vec<Confirmation>,
    serial: u64,
}

#[derive(Debug)]
struct Confirmation {
    id: RequestId,
    /// Identifies the answers that were given after the request arrived.
    ballot: Ballot,
    began_mono_ms: u64,
    /// The voters that have accepted no successor of the current record.
    agreeing: BTreeSet<NodeId>,
    /// When a voter first reported an open vote on the successor.
    disputed_mono_ms: Option<u64>,
}

impl Confirmations {
    /// Begins a confirmation. Its outcome is `Confirmed` or a timeout.
    pub(super) fn begin(&mut self, id: RequestId, state: &mut NodeState) {
        if !state.keeps(Safeguard::ConfirmedRecord) {
            return state.effects.push(Effect::Reply(id, Outcome::Confirmed));
        }
        self.serial += 1;
        let run = state.run.wrapping_add(self.serial);
        let confirmation = Confirmation {
            id,
            ballot: Ballot { round: QUERY_ROUND, node: state.own(), run },
            began_mono_ms: state.now.mono_ms,
            agreeing: BTreeSet::new(),
            disputed_mono_ms: None,
        };
        confirmation.ask(state);
        self.open.push(confirmation);
    }

    /// Handles a voter's answer about the version after the current one.
    pub(super) fn on_answer(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        vote: &Vote,
        state: &mut NodeState,
    ) {
        let Some(at) = self.open.iter().position(|it| it.ballot == ballot) else { return };
        let confirmation = &mut self.open[at];
        let has_accepted_nothing = match vote {
            Vote::Promise(accepted) => accepted.is_none() || !state.keeps(Safeguard::OpenVotes),
            Vote::Refused(promised) => promised.round == QUERY_ROUND,
            Vote::Prepare | Vote::Accept(_) | Vote::Accepted => return,
        };
        if !has_accepted_nothing {
            confirmation.disputed_mono_ms.get_or_insert(state.now.mono_ms);
            return;
        }
        confirmation.agreeing.insert(from);
        let Some(record) = state.record() else { return };
        let voters = record.voters();
        let agreeing = voters.iter().filter(|it| confirmation.agreeing.contains(it)).count();
        if 2 * agreeing >= voters.len() {
            let id = self.open.swap_remove(at).id;
            state.effects.push(Effect::Reply(id, Outcome::Confirmed));
        }
    }

    /// Fails the overdue confirmations, and repeats the queries of the others.
    pub(super) fn on_tick(&mut self, state: &mut NodeState) {
        let mono_ms = state.now.mono_ms;
        let is_overdue =
            |it: &mut Confirmation| mono_ms >= it.began_mono_ms + u64::from(TIMEOUT_MS);
        for Confirmation { id, .. } in self.open.extract_if(.., is_overdue) {
            let failure = Failure::Timeout { node: state.own(), waited_ms: TIMEOUT_MS };
            state.effects.push(Effect::Reply(id, Outcome::Failed(failure)));
        }
        self.ask_again(state);
    }

    /// Asks the voters that have not agreed yet.
    fn ask_again(&self, state: &mut NodeState) {
        for confirmation in &self.open {
            confirmation.ask(state);
        }
    }

    /// Forgets the answers about an earlier record, and asks about the new one.
    pub(super) fn record_changed(&mut self, state: &mut NodeState) {
        for confirmation in &mut self.open {
            confirmation.agreeing.clear();
            confirmation.disputed_mono_ms = None;
        }
        self.ask_again(state);
    }

    /// Whether a confirmation waits for a vote that its proposer has left open.
    pub(super) fn awaits_open_vote(&self, mono_ms: u64) -> bool {
        let mut disputes = self.open.iter().filter_map(|it| it.disputed_mono_ms);
        disputes.any(|since_ms| mono_ms >= since_ms + OPEN_VOTE_MS)
    }
}

impl Confirmation {
    fn ask(&self, state: &mut NodeState) {
        let Some(record) = state.record() else { return };
        let version = record.version + 1;
        for voter in record.voters() {
            if state.can_ask(voter) && !self.agreeing.contains(&voter) {
                let vote = Box::new(Vote::Prepare);
                let message = MembershipMessage::Vote { version, ballot: self.ballot, vote };
                state.send_plain(voter, Message::Membership(message));
            }
        }
    }
}
