//! Takes a group over with a new ballot, and decides which entry the new leader must finish first.

use std::sync::Arc;

use moim_core::NodeId;
use moim_protocol::api::ReplicaError;
use moim_protocol::consensus::Ballot;
use moim_protocol::message::fence::{Entry, Promise, RoundId};
use moim_protocol::rule::FenceRule;
use moim_state::node_state::NodeState;

use super::Context;
use super::group::FencedGroup;
use super::leader::Lead;
use super::lost_votes::SETTLED;
use super::round::Phase;
use super::voters::Voters;

/// A leader waits this many milliseconds for the other promises before it finishes an entry that may not be chosen.
const ALL_PROMISES_MS: u64 = 100;

impl FencedGroup {
    /// Returns this owner's lead, and starts a takeover if it has none.
    pub(super) fn lead_or_take_over(&mut self, cx: &mut Context<'_>) -> &mut Lead {
        if self.lead.is_none() {
            let round = cx.shared.highest_round.max(self.highest_promise(cx).round) + 1;
            cx.shared.highest_round = round;
            let (record, node, run) = (cx.state.placement.version(), cx.state.own(), cx.state.run);
            self.lead = Some(Lead::new(Ballot { record, round, node, run }));
            self.enter(Phase::Preparing(Vec::new()), cx);
        }
        self.lead.as_mut().expect("a takeover does not end before its first answer")
    }

    pub(super) fn on_promise(
        &mut self,
        from: NodeId,
        round: RoundId,
        promise: Promise,
        cx: &mut Context<'_>,
    ) {
        if let Some(lead) = &mut self.lead
            && lead.round.id == round
            && let Phase::Preparing(promises) = &mut lead.phase
            && lead.round.agree(from)
        {
            promises.push((from, promise));
            self.judge_round(cx);
        }
    }

    /// Continues a takeover that has the promises of a majority.
    pub(super) fn judge_promises(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = &self.lead else { return };
        let Phase::Preparing(promises) = &lead.phase else { return };
        debug_assert!(
            self.voters.is_majority(|owner| promises.iter().any(|it| it.0 == owner)),
            "a takeover needs the promises of a majority"
        );
        let state = &mut *cx.state;
        let may_wait = state.now.mono_ms < lead.round.since_mono_ms + ALL_PROMISES_MS
            && self.voters.all().any(|it| lead.round.awaits(it, state) && !state.has_stalled(it));
        let is_unused =
            promises.iter().all(|(_, it)| it.voted == RoundId::default() && it.lost_before == 0);
        let unfinished = match find_unfinished(promises, &self.voters, may_wait, state) {
            Found::TooFewPromises => return,
            Found::Entry(entry) => state.keeps(FenceRule::Recover).then_some(entry),
            Found::Nothing if may_be_forgotten(lead, promises, &self.voters, state) => {
                // Without the unreachable owners, the group has no majority that remembers.
                if !self.voters.all().any(|it| state.is_linked(it) && may_promise(lead, it)) {
                    self.judge_refusals(cx);
                }
                return;
            }
            Found::Nothing => None,
        };
        state.stats.fence_takeovers += 1;
        match unfinished {
            Some(entry) => self.propose_again(entry, cx),
            // No request has run in this group, so an attempt of any age is fresh.
            None if is_unused => self.begin_to_serve(0, cx),
            None => self.begin_to_serve(cx.state.now.mono_ms, cx),
        }
    }

    /// Completes the takeover, and admits the attempts that have waited for it.
    pub(super) fn begin_to_serve(&mut self, since_mono_ms: u64, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        assert!(lead.since_mono_ms.is_none(), "a ballot has only one takeover");
        (lead.phase, lead.since_mono_ms) = (Phase::Idle, Some(since_mono_ms));
        cx.shared.ready.push(self.id);
        let (ballot, waiting) = (lead.ballot(), std::mem::take(&mut lead.waiting));
        // A majority may have promised without this owner. Its restart must still know that it has
        // lost latches.
        self.promise(ballot, cx.state);
        for attempt in waiting {
            self.admit(attempt, cx);
        }
    }
}

/// Whether an owner that is still to answer may have the only vote for an acknowledged entry, because the other voter has
/// lost its disk since.
fn may_be_forgotten(
    lead: &Lead,
    promises: &[(NodeId, Promise)],
    voters: &Voters,
    state: &NodeState,
) -> bool {
    let record = promises.iter().map(|it| it.1.voted.ballot.record).fold(SETTLED, u64::max);
    let remembers = |owner| promises.iter().any(|it| it.0 == owner && it.1.lost_before <= record);
    let awaits_absent = state.keeps(FenceRule::AbsentVoters);
    let may_answer = |owner| {
        may_promise(lead, owner)
            && (state.is_linked(owner) || (awaits_absent && !state.placement.is_gone(owner)))
    };
    state.keeps(FenceRule::Forgetful)
        && !voters.is_majority(remembers)
        && voters.all().any(may_answer)
}

/// Whether an owner has not promised yet, and could.
fn may_promise(lead: &Lead, owner: NodeId) -> bool {
    !lead.round.agreed.contains(&owner)
        && lead.round.refusal_of(owner) != Some(&ReplicaError::DiskFull)
}

enum Found {
    TooFewPromises,
    Nothing,
    Entry(Arc<Entry>),
}

/// Finds the entry that may be chosen and unfinished. It is that of the latest vote in a majority of the promises. Any
/// majority will do, so one without an open vote is preferred: the clients of that entry have probably been told of a failure.
fn find_unfinished(
    promises: &[(NodeId, Promise)],
    voters: &Voters,
    may_wait: bool,
    state: &NodeState,
) -> Found {
    let mut left: Vec<&(NodeId, Promise)> = promises.iter().collect();
    loop {
        // An owner that knows a round to be finished has dropped its entry.
        let latest = left.iter().map(|it| &it.1).max_by_key(|it| (it.voted, it.entry.is_none()));
        let Some(Promise { voted, entry: Some(entry), .. }) = latest else { return Found::Nothing };
        let is_majority = |counts: &dyn Fn(&Promise) -> bool| {
            voters.is_majority(|owner| left.iter().any(|it| it.0 == owner && counts(&it.1)))
        };
        let remembers = |it: &Promise| it.lost_before <= voted.ballot.record || it.voted == *voted;
        if state.keeps(FenceRule::Unchosen)
            && is_majority(&|it| it.voted != *voted && remembers(it))
        {
            left.retain(|it| it.1.voted != *voted);
            continue;
        }
        // An owner with a new disk may have forgotten the vote that replaced this one.
        let has_promised = |owner| promises.iter().any(|it| it.0 == owner);
        let is_latest = is_majority(&remembers)
            || voters.all().all(|owner| has_promised(owner) || state.placement.is_gone(owner));
        let waits = !is_latest || (may_wait && !is_majority(&|it| it.voted == *voted));
        return if waits { Found::TooFewPromises } else { Found::Entry(Arc::clone(entry)) };
    }
}
