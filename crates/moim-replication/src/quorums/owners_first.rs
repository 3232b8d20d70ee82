//! Keeps a plain write away from fallbacks while a majority of its owners may be healthy.
//!
//! A node that is cut off or paused sees all owners fail. When its outage ends, fallbacks could acknowledge its write, and
//! reads from the owners would miss it. So the coordinator first needs evidence that the owners themselves have failed.
//! Until then, it sends the write to them again. This applies to namespaces whose steps are fenced.

use moim_core::NodeId;
use moim_core::quorum::Level;
use moim_protocol::message::OpId;
use moim_protocol::rule::FenceRule;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::{Owners, majority};

use super::fallback::is_settled;
use super::votes::Vote;
use super::write::{REPEAT_BYTES_PER_MS, WriteOp};
use super::{Operation, Origin, Quorums};

/// The repeats within one round of a write.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    is_timer_set: bool,
    /// The time from the start of the round to the last repeat, in milliseconds.
    last_after_ms: u32,
    /// Whether a repeat got no answer although a failed link would have been noticed before it.
    are_owners_stalled: bool,
    /// Whether a superseded write has found an awaited owner silent at its last check.
    was_silent: bool,
    /// How often a superseded write has been repeated.
    pub(super) superseded: u32,
    /// No detour of the write begins before this time.
    pub(super) next_detour_mono_ms: u64,
}

/// The reachable peers on other machines.
fn witnesses(admitted: &AdmittedRequest, state: &NodeState) -> impl Iterator<Item = NodeId> {
    state.peers.iter().map(|(peer, _)| peer).filter(|&peer| is_witness(peer, admitted, state))
}

impl WriteOp {
    /// Whether the write is not on a majority of its owners yet, and may still get there.
    pub(super) fn needs_owners_first(&self, state: &NodeState) -> bool {
        let admitted = &self.admitted;
        let (copies, voters, owners) =
            (admitted.sets.in_force, admitted.sets.voters(), &admitted.owners);
        let applies = admitted.asks_voters()
            && !matches!(self.origin, Some(Origin::Step(_)))
            // With two copies, one failure already leaves no majority.
            && copies > majority(copies)
            && admitted.w.resolve(copies) >= majority(copies)
            && state.keeps(FenceRule::OwnersFirst);
        let has_stored = |owner| self.votes.of_owner(owner) == Some(&Vote::Stored);
        applies
            && !voters.is_reached(Level::Quorum, owners, has_stored)
            && voters.is_reached(Level::Quorum, owners, |owner| !self.has_failed(owner, state))
    }

    /// Whether an owner has failed in a way that an outage of this node cannot explain.
    fn has_failed(&self, owner: NodeId, state: &NodeState) -> bool {
        match self.votes.of_owner(owner) {
            Some(vote) if *vote == Vote::Waiting || vote.is_away() => {}
            vote => return matches!(vote, Some(Vote::Failed(_))),
        }
        let is_lost = !state.is_linked(owner);
        let is_confirmed_by = |witness| {
            (is_lost && !state.peer_reaches(witness, owner))
                || (is_settled(witness, state) && is_settled(owner, state))
        };
        (is_lost || self.repeats.are_owners_stalled)
            && witnesses(&self.admitted, state).any(is_confirmed_by)
    }

    /// Schedules another try of the owners. Returns whether it is worth waiting for, which it is not on an isolated node.
    pub(super) fn await_owners(&mut self, id: OpId, state: &mut NodeState) -> bool {
        if !std::mem::replace(&mut self.repeats.is_timer_set, true) {
            state.timers.set(state.now.mono_ms + 1, Timer::WriteAgain(id));
        }
        witnesses(&self.admitted, state).next().is_some()
    }

    /// Sends a superseded write again if a short outage may have lost it: when its awaited owners return, and at intervals.
    pub(super) fn repeat_after_outage(&mut self, id: OpId, state: &mut NodeState) {
        let own = state.own();
        let peers = || self.votes.awaited().filter(move |&owner| owner != own);
        let since_ms =
            state.now.mono_ms.saturating_sub(2 * u64::from(state.options.ping_interval_ms));
        let is_silent = peers().any(|owner| state.peers.is_silent_since(owner, since_ms));
        // An owner that can send but not receive is never silent.
        let intervals = u64::from(self.repeats.superseded) + 1;
        let interval_ms = u64::from(state.options.silence_ms)
            + (self.stored.encoded.len() / REPEAT_BYTES_PER_MS) as u64;
        let is_overdue = self.asked_mono_ms + intervals * interval_ms < state.now.mono_ms;
        if (self.repeats.was_silent || is_overdue)
            && !is_silent
            && !self.uses_margin
            && self.admitted.atomic.is_none()
        {
            for owner in peers() {
                self.send_again(id, owner, state);
            }
            self.repeats.superseded += 1;
        }
        self.repeats.was_silent = is_silent;
    }

    /// Returns whether a repeat to the silent owners is due, and records it. A large object may still be on its way.
    fn begin_repeat(&mut self, state: &NodeState) -> bool {
        let silence_ms = u64::from(state.options.silence_ms);
        let interval_ms =
            silence_ms * 2 / 3 + (self.stored.encoded.len() / REPEAT_BYTES_PER_MS) as u64;
        let (waited_ms, last_ms) =
            (state.now.mono_ms - self.asked_mono_ms, u64::from(self.repeats.last_after_ms));
        if waited_ms < last_ms + interval_ms {
            return false;
        }
        let noticed_ms = silence_ms + 2 * u64::from(state.options.ping_interval_ms);
        self.repeats.are_owners_stalled = last_ms >= noticed_ms;
        self.repeats.last_after_ms = u32::try_from(waited_ms).unwrap_or(u32::MAX);
        true
    }
}

impl Quorums {
    /// Sends a write to the owners that have returned or are silent, and checks whether it may use fallbacks now.
    pub fn on_write_again(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Write(op)) = self.operations.get_mut(id) else { return };
        if !op.is_open() {
            return;
        }
        let next_ms = state.now.mono_ms + u64::from(state.options.read_retry_ms.max(1));
        state.timers.set(next_ms, Timer::WriteAgain(id));
        if op.needs_owners_first(state) {
            let is_due = op.begin_repeat(state);
            let is_peer = |owner| owner != state.own() && state.is_linked(owner);
            let mut owners: Owners =
                op.votes.awaited().filter(|&owner| is_due && is_peer(owner)).collect();
            owners.extend(op.votes.await_returned(is_peer));
            for owner in owners {
                op.send_again(id, owner, state);
            }
        }
        self.judge_write(id, state);
    }
}

/// Whether a peer is reachable, and would not be cut off together with this node. A request with
/// a narrow list of owners must not depend on another region.
pub fn is_witness(peer: NodeId, admitted: &AdmittedRequest, state: &NodeState) -> bool {
    state.is_witness(peer) && (!admitted.placing.is_narrow || state.is_near(peer))
}
