//! The leader of a group: it takes over with a ballot, and then has one round of votes at a time.

use std::sync::Arc;

use moim_commands::program::ScriptEngine;
use moim_core::NodeId;
use moim_protocol::consensus::{Answer, Ballot, Entry, GroupMessage, Promise, Round};
use moim_protocol::membership::recoveries;
use moim_protocol::rule::Rule;
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::Owners;

use super::batch::{Batch, Conversion, Progress, Proposal};
use super::group::{Group, Wants};
use super::shared::{Context, DELAY_MS};
use super::voters::Voters;

/// A question that has no answer after this many milliseconds is repeated. The time doubles with each repetition.
const RESEND_MS: u64 = 100;

/// A leader gives up a round that has no quorum after this many milliseconds.
const ROUND_MS_MAX: u64 = 5_000;

/// A leader gives up a takeover that has no quorum after this many milliseconds.
const TAKEOVER_MS_MAX: u64 = 2_000;

/// How often a takeover starts again because an owner had promised a higher ballot.
const RETRIES_MAX: u8 = 2;

/// The state of a leader.
#[derive(Debug)]
pub(super) struct Lead {
    ballot: Ballot,
    voters: Voters,
    phase: Phase,
    round: u64,
    since_mono_ms: u64,
    resend_mono_ms: u64,
    heartbeat_mono_ms: u64,
    /// The owners that have voted in this round.
    votes: Owners,
    /// The last index that was chosen under this ballot, and whether the other owners have been told.
    chosen: (u64, bool),
    retries: u8,
    pub(super) conversion: Conversion,
}

#[derive(Debug)]
enum Phase {
    Preparing(Vec<(NodeId, Promise)>),
    /// The leader must apply the entries up to this index. It then proposes this entry again.
    CatchingUp(u64, Option<Arc<Entry>>),
    Idle,
    Running(Box<Batch>),
    Voting(Box<Proposal>),
}

impl Lead {
    pub(super) fn batch_mut(&mut self) -> Option<&mut Batch> {
        if let Phase::Running(batch) = &mut self.phase { Some(batch) } else { None }
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// The round that is being voted on, if it only confirms the ballot.
    pub(super) fn confirmation_mut(&mut self) -> Option<&mut Proposal> {
        match &mut self.phase {
            Phase::Voting(proposal) if proposal.entry.is_none() => Some(proposal),
            _ => None,
        }
    }

    fn is_in(&self, round: &Round) -> bool {
        (self.ballot, self.round) == (round.ballot, round.number)
    }
}

impl Group {
    /// Whether this owner could lead the group now.
    pub(super) fn can_lead(&self, state: &NodeState) -> bool {
        let has_majority = |voters: &Voters| voters.is_quorum(|node| state.can_ask(node));
        let has_majority = match &self.lead {
            Some(lead) => has_majority(&lead.voters),
            None => has_majority(&self.voters(state)),
        };
        let is_stalled = self.is_disk_behind(1, state)
            && state.store.sync_behind_ms(state.now.mono_ms)
                >= u64::from(state.options.request_timeout_ms / 2);
        let is_slow = is_stalled || self.is_far_behind(state);
        has_majority
            && self.has_keys()
            && state.admission().is_ok()
            && !self.abstains(state)
            && !is_slow
    }

    /// Takes the leader's next steps.
    pub(super) fn lead(&mut self, scripts: &mut dyn ScriptEngine, cx: &mut Context<'_>) {
        let has_work = !self.queue.is_empty() || self.wants != Wants::default();
        if has_work && self.lead.as_ref().is_none_or(|lead| lead.is_idle()) {
            if !self.can_lead(cx.state) {
                return self.resign(cx);
            }
            if self.waits_for_disk(1, cx) || self.archive.delays_batch(cx.state) {
                self.keep_ballot_alive(cx);
                self.restamp_old_requests(cx.state);
                return cx.wake_on_tick(self.place);
            }
            let Some(lead) = &mut self.lead else { return self.prepare(0, cx) };
            let mut batch = Batch::new(self.place, self.hard.applied, cx);
            if !self.parked.is_empty() {
                (batch.locks.has_parked, batch.locks.claimed) = (true, self.claimed.clone());
            }
            batch.take(&mut self.queue, cx);
            if let Some(key) = lead.conversion.key() {
                batch.want(key, cx);
            }
            batch.serve(std::mem::take(&mut self.wants), cx);
            (lead.phase, lead.since_mono_ms) =
                (Phase::Running(Box::new(batch)), cx.state.now.mono_ms);
        }
        let Some(lead) = &mut self.lead else { return };
        let Phase::Running(batch) = &mut lead.phase else { return };
        let now_ms = cx.state.now.wall_ms;
        let progress = batch.run((&self.log, &lead.voters), now_ms, scripts, cx);
        batch.take_lacks().into_iter().for_each(|lack| self.load(lack, cx));
        if progress == Progress::Computes {
            return cx.wake_on_tick(self.place);
        }
        let Some(lead) = self.lead.as_mut().filter(|_| progress != Progress::Waits) else {
            return cx.tick(self.place);
        };
        let Phase::Running(mut batch) = std::mem::replace(&mut lead.phase, Phase::Idle) else {
            return;
        };
        cx.shared.wake(self.place);
        if progress == Progress::Failed {
            return batch
                .into_waiters()
                .for_each(|waiter| waiter.refuse(Answer::Refused, cx.state));
        }
        batch.take_postponed().rev().for_each(|waiter| self.queue.push_front(waiter));
        self.take_parked(&mut batch, cx);
        for waiter in batch.take_watchers() {
            self.add_watcher(waiter, cx);
        }
        self.propose(*batch, cx);
    }

    /// Adds background work to a batch that has ended, and starts the vote on it.
    fn propose(&mut self, mut batch: Batch, cx: &mut Context<'_>) {
        let record = self.record_of_next_entry(cx.state);
        let Some(lead) = &mut self.lead else { return };
        batch.convert(&mut lead.conversion, cx);
        batch.collect_garbage(&mut self.garbage, cx.state);
        let makes_entry = batch.makes_entry();
        let Some(proposal) = batch.propose(record, cx) else {
            if makes_entry {
                lead.conversion = Conversion::default();
            }
            return;
        };
        self.wants.sweep |= proposal.has_more_expired;
        if proposal.entry.is_none() && !cx.state.keeps(Rule::ConfirmedReads) {
            return proposal.finish(cx);
        }
        self.enter(Phase::Voting(Box::new(proposal)), cx);
    }

    fn prepare(&mut self, retries: u8, cx: &mut Context<'_>) {
        self.round = self.round.max(self.hard.promised.round) + 1;
        let state = &cx.state;
        let (record, node, run) = (state.placement.version(), state.own(), state.run);
        let voters = self.voters(state);
        self.archive.begin_ballot(&voters, node);
        self.lead = Some(Box::new(Lead {
            ballot: Ballot { record, round: self.round, node, run },
            voters,
            phase: Phase::Idle,
            round: 0,
            since_mono_ms: 0,
            resend_mono_ms: 0,
            heartbeat_mono_ms: 0,
            votes: Owners::new(),
            chosen: (0, true),
            retries,
            conversion: Conversion::default(),
        }));
        self.enter(Phase::Preparing(Vec::new()), cx);
    }

    fn enter(&mut self, phase: Phase, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        (lead.phase, lead.round, lead.since_mono_ms) =
            (phase, lead.round + 1, cx.state.now.mono_ms);
        lead.votes.clear();
        if let Phase::Voting(proposal) = &lead.phase
            && let Some(entry) = &proposal.entry
        {
            self.archive.note_proposal(lead.round, entry, cx.state.now.mono_ms);
        }
        self.ask(cx);
        cx.tick(self.place);
    }

    /// Sends the question of this round to the owners that have not answered it.
    fn ask(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let now_ms = cx.state.now.mono_ms;
        lead.resend_mono_ms = now_ms + RESEND_MS + (now_ms - lead.since_mono_ms);
        let round = Round { ballot: lead.ballot, number: lead.round, sent_mono_ms: now_ms };
        let message = match &lead.phase {
            Phase::Preparing(_) => GroupMessage::Prepare(round),
            Phase::Voting(proposal) => {
                lead.chosen.1 = true;
                GroupMessage::Accept(round, lead.chosen.0, proposal.entry.clone())
            }
            Phase::CatchingUp(index, _) => {
                let (index, others) = (*index, lead.voters.reachable_others(cx.state));
                return others
                    .first()
                    .into_iter()
                    .for_each(|&it| self.note_ahead(it, index, true, cx));
            }
            Phase::Idle | Phase::Running(_) => return,
        };
        for owner in lead.voters.all().filter(|owner| !lead.votes.contains(owner)) {
            if cx.state.can_ask(owner) {
                cx.send(owner, self.place, message.clone());
            }
        }
    }

    /// Tells the owners that this leader is still at work, so that they go on relaying requests to it.
    pub(super) fn keep_ballot_alive(&mut self, cx: &mut Context<'_>) {
        let now_ms = cx.state.now.mono_ms;
        let is_due = |lead: &&mut Box<Lead>| {
            lead.heartbeat_mono_ms <= now_ms && !matches!(lead.phase, Phase::Preparing(_))
        };
        let Some(lead) = self.lead.as_mut().filter(is_due) else { return };
        lead.heartbeat_mono_ms = now_ms + u64::from(cx.state.options.silence_ms / 4);
        // Rounds are numbered from 1, so the answers count for none of them.
        let round = Round { ballot: lead.ballot, number: 0, sent_mono_ms: now_ms };
        for owner in lead.voters.all() {
            if cx.state.can_ask(owner) {
                cx.send(owner, self.place, GroupMessage::Accept(round, lead.chosen.0, None));
            }
        }
    }

    pub(super) fn on_promise(
        &mut self,
        from: NodeId,
        round: &Round,
        promise: Promise,
        cx: &mut Context<'_>,
    ) {
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.is_in(round)) else { return };
        let Phase::Preparing(promises) = &mut lead.phase else { return };
        if lead.votes.contains(&from) {
            return;
        }
        lead.votes.push(from);
        promises.push((from, promise));
        let made = cx.state.placement.policy(self.place.namespace).map_or(0, |policy| policy.made);
        let Some((holder, index, found)) = take_over(promises, &lead.voters, made, cx.state) else {
            return;
        };
        cx.state.stats.takeovers += 1;
        let index = if cx.state.keeps(Rule::CurrentLeader) { index } else { 0 };
        (lead.phase, lead.since_mono_ms) = (Phase::CatchingUp(index, found), cx.state.now.mono_ms);
        self.note_ahead(holder, index, true, cx);
        self.check_lead(cx);
    }

    /// Reacts to the entries that this owner has applied outside its own rounds.
    pub(super) fn check_lead(&mut self, cx: &mut Context<'_>) {
        let applied = self.hard.applied;
        let Some(lead) = &mut self.lead else { return };
        match &mut lead.phase {
            Phase::CatchingUp(index, found) if applied.index >= *index => {
                let found = found.take().filter(|entry| entry.state.index == applied.index + 1);
                lead.phase = Phase::Idle;
                cx.shared.wake(self.place);
                if let Some(entry) = found.filter(|_| cx.state.keeps(Rule::Recovery)) {
                    let proposal = Proposal::recovered(entry, self.place.namespace, cx.state);
                    self.enter(Phase::Voting(Box::new(proposal)), cx);
                }
            }
            Phase::Preparing(_) | Phase::CatchingUp(..) => {}
            Phase::Idle if lead.chosen.0 == applied.index => {}
            // Another leader has had an entry chosen, or has completed this one's.
            Phase::Idle | Phase::Running(_) | Phase::Voting(_) => self.start_over(cx),
        }
    }

    pub(super) fn on_accepted(&mut self, from: NodeId, round: &Round, cx: &mut Context<'_>) {
        if self.lead.as_ref().is_some_and(|lead| lead.ballot == round.ballot) {
            self.archive.note_vote(from, round);
        }
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.is_in(round)) else { return };
        let Phase::Voting(proposal) = &lead.phase else { return };
        if !lead.votes.contains(&from) {
            lead.votes.push(from);
        }
        let has_voted = |node| lead.votes.contains(&node);
        let is_before_move =
            proposal.entry.as_ref().is_some_and(|it| it.state.record < lead.ballot.record);
        let is_chosen = lead.voters.is_quorum(has_voted)
            || (is_before_move && lead.voters.is_current_majority(has_voted));
        if !is_chosen {
            return;
        }
        let Phase::Voting(proposal) = std::mem::replace(&mut lead.phase, Phase::Idle) else {
            return;
        };
        if let Some(entry) = &proposal.entry {
            lead.chosen = (entry.state.index, false);
            if cx.shared.unannounced.is_empty() {
                cx.state.timers.set(cx.state.now.mono_ms + DELAY_MS, Timer::Notices);
            }
            cx.shared.unannounced.insert(self.place);
            self.apply(entry, cx);
        }
        proposal.finish(cx);
        if !self.queue.is_empty() || self.wants != Wants::default() {
            cx.shared.wake(self.place);
        }
    }

    /// Tells the other owners that the last entry is chosen, unless a later round has done so.
    pub(super) fn announce_chosen(&mut self, cx: &mut Context<'_>) {
        let Some(lead) = self.lead.as_mut().filter(|lead| !lead.chosen.1) else { return };
        lead.chosen.1 = true;
        for owner in lead.voters.reachable_others(cx.state) {
            cx.send(owner, self.place, GroupMessage::Chosen(lead.ballot, lead.chosen.0));
        }
    }

    pub(super) fn on_reject(&mut self, ballot: Ballot, promised: Ballot, cx: &mut Context<'_>) {
        self.round = self.round.max(promised.round);
        let Some(lead) = self.lead.as_ref().filter(|lead| lead.ballot == ballot) else { return };
        let is_outranked = promised > ballot && promised.record == ballot.record;
        match lead.phase {
            Phase::Preparing(_) if is_outranked && lead.retries < RETRIES_MAX => {
                self.prepare(lead.retries + 1, cx);
            }
            Phase::Preparing(_) => self.resign(cx),
            _ => self.start_over(cx),
        }
    }

    /// Stops leading if another owner has a higher ballot.
    pub(super) fn step_down_for(&mut self, ballot: Ballot, cx: &mut Context<'_>) {
        if self.lead.as_ref().is_some_and(|lead| lead.ballot < ballot) {
            self.resign(cx);
        }
    }

    /// Repeats questions that have no answer, and gives up a round that takes too long.
    pub(super) fn watch_lead(&mut self, cx: &mut Context<'_>) {
        let now_ms = cx.state.now.mono_ms;
        let Some(lead) = self.lead.as_ref().filter(|lead| !lead.is_idle()) else { return };
        let limit_ms = match lead.phase {
            Phase::Preparing(_) | Phase::CatchingUp(..) => TAKEOVER_MS_MAX,
            Phase::Voting(_) => ROUND_MS_MAX,
            Phase::Idle | Phase::Running(_) => u64::MAX,
        };
        let has_majority = lead.voters.is_quorum(|node| cx.state.can_ask(node));
        if !has_majority || now_ms - lead.since_mono_ms > limit_ms {
            return self.resign(cx);
        }
        let is_slow = now_ms - lead.since_mono_ms >= RESEND_MS;
        let is_reading = matches!(lead.phase, Phase::Running(_));
        if now_ms >= lead.resend_mono_ms {
            self.ask(cx);
        }
        if is_slow && is_reading {
            self.keep_ballot_alive(cx);
        }
        if is_slow {
            self.drop_expired_requests(cx.state);
        }
        cx.tick(self.place);
    }

    /// Gives up the ballot, and keeps the requests for a new one.
    pub(super) fn start_over(&mut self, cx: &mut Context<'_>) {
        self.announce_chosen(cx);
        let waiters: Vec<_> = match self.lead.take().map(|lead| lead.phase) {
            Some(Phase::Running(batch)) => batch.into_waiters().collect(),
            Some(Phase::Voting(proposal)) => proposal.into_waiters().collect(),
            _ => Vec::new(),
        };
        waiters.into_iter().rev().for_each(|waiter| self.queue.push_front(waiter));
        if !self.queue.is_empty() {
            cx.shared.wake(self.place);
        }
    }

    /// Gives up the ballot, and leaves the requests to another owner.
    pub(super) fn resign(&mut self, cx: &mut Context<'_>) {
        self.start_over(cx);
        self.wants = Wants::default();
        for waiter in std::mem::take(&mut self.queue).into_iter().chain(self.parked.drain(..)) {
            waiter.refuse(Answer::Refused, cx.state);
        }
    }
}

/// Decides a takeover once there are enough promises. Returns the owner that has applied the most, its index, and the
/// entry that may have been chosen after it. `made` is the version of the record that created the namespace.
///
/// After a forced recovery, the survivors may not include a majority of the earlier votes. The first entry therefore needs
/// a promise from every survivor, and continues from the best of them.
fn take_over(
    promises: &[(NodeId, Promise)],
    voters: &Voters,
    made: u64,
    state: &NodeState,
) -> Option<(NodeId, u64, Option<Arc<Entry>>)> {
    let newest = promises.iter().map(|(_, promise)| promise.applied.record).fold(made, u64::max);
    let reopens = recoveries(newest) < recoveries(state.placement.version());
    let of = |node| promises.iter().find(|(from, _)| *from == node).map(|(_, promise)| promise);
    let is_enough = if reopens {
        voters.all().all(|node| of(node).is_some())
    } else {
        voters.is_quorum(|node| of(node).is_some_and(|promise| !promise.has_lost_votes))
    };
    let usable =
        promises.iter().filter(|(_, promise)| is_enough && !(reopens && promise.is_copying));
    let (holder, best) = usable.max_by_key(|(_, it)| (it.applied.progress(), !it.is_copying))?;
    let accepted = promises.iter().filter_map(|(_, promise)| promise.accepted.as_ref());
    let next = accepted.filter(|(_, entry)| {
        entry.state.index == best.applied.index + 1 && entry.before == best.applied.time
    });
    let found = if state.keeps(Rule::HighestBallot) {
        next.max_by_key(|(ballot, _)| *ballot)
    } else {
        next.min_by_key(|(ballot, _)| *ballot)
    };
    Some((*holder, best.applied.index, found.map(|(_, entry)| Arc::clone(entry))))
}
