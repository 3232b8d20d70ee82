//! The rounds and the attempts of the node that takes a cut.

use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{
    Action, Effect, Failure, Intent, Outcome, ReplicaError, Request, RequestId,
};
use moim_protocol::cut::{CutMessage, Stage};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::Namespace;
use moim_protocol::objects::{Objects, Query};
use moim_state::admitted::unavailable;
use moim_state::node_state::{NodeState, Timer};

use super::{Node, send};

/// The limit of the first holds within one data centre, and across several, in milliseconds.
const NEAR_HOLD_MS: u32 = 80;
const FAR_HOLD_MS: u32 = 1_000;

/// The limit grows up to this many times.
const NEAR_GROWTH_MAX: u32 = 8;
const FAR_GROWTH_MAX: u32 = 2;

/// After this many late attempts the limit doubles with each one. A single machine that was late in all is then left out.
const SHORT_ATTEMPTS: u32 = 3;

/// The most attempts, including those that another cut has prevented.
const ATTEMPTS_MAX: u32 = 10;

/// How long the leader waits for the disks after the release, in milliseconds.
const FILL_MS: u32 = 3_000;

/// A request for a cut.
#[derive(Debug)]
pub(super) struct Taking {
    request: RequestId,
    only: Option<NamespaceId>,
    attempts: u32,
    late_attempts: u32,
    /// The members that were late in each of those.
    always_late: Vec<NodeId>,
    /// The current round, or `None` between two attempts.
    stage: Option<Stage>,
    due_mono_ms: u64,
    id: u64,
    wall_ms: u64,
    members: Vec<NodeId>,
    awaited: Vec<NodeId>,
    is_refused: bool,
}

fn all_members(state: &NodeState) -> Vec<NodeId> {
    [state.placement.other_members(), vec![state.own()]].concat()
}

/// Whether one machine can acknowledge a write of a namespace.
fn has_single_copies(namespace: &Namespace) -> bool {
    let copies = match &namespace.n {
        Copies::Within(centres) if namespace.w.is_local() => centres.values().copied().min(),
        all => Some(all.total()),
    };
    copies.is_some_and(|it| namespace.w.resolve(it) == 1)
}

fn reply(request: RequestId, outcome: Outcome, state: &mut NodeState) {
    state.effects.push(Effect::Reply(request, outcome));
}

/// The first limit of a hold in milliseconds, and the most times that it grows.
fn limits(state: &NodeState) -> (u32, u32) {
    let is_far = state.record().is_some_and(ClusterRecord::spans_data_centres);
    if is_far { (FAR_HOLD_MS, FAR_GROWTH_MAX) } else { (NEAR_HOLD_MS, NEAR_GROWTH_MAX) }
}

impl Taking {
    fn limit_ms(&self, state: &NodeState) -> u32 {
        let (first_ms, growth_max) = limits(state);
        first_ms * growth_max.min(1 << self.late_attempts.saturating_sub(SHORT_ATTEMPTS))
    }

    fn wait(&mut self, stage: Option<Stage>, wait_ms: u32, state: &mut NodeState) {
        (self.stage, self.due_mono_ms) = (stage, state.now.mono_ms + u64::from(wait_ms));
        state.timers.set(self.due_mono_ms, Timer::Updates);
    }

    /// Members outside the cut hold their requests too, so that the others come to rest.
    fn broadcast(&mut self, message: &CutMessage, state: &mut NodeState) {
        self.awaited.clone_from(&self.members);
        for node in all_members(state) {
            send(node, self.id, message.clone(), state);
        }
    }

    fn begin_attempt(&mut self, state: &mut NodeState) {
        let machine = |node| Some(state.record()?.member(node)?.member.machine);
        let is_in_cut =
            |it: &&Namespace| self.only.map_or_else(|| !it.is_cache(), |id| id == it.origin());
        let needs_all = state.placement.namespaces().all().filter(is_in_cut).any(has_single_copies);
        // A machine that may have the only copy of a write must first miss the longest limit too.
        let more_attempts = if needs_all { limits(state).1.ilog2() + 1 } else { 0 };
        let is_left_out = |node: NodeId| {
            self.late_attempts >= SHORT_ATTEMPTS + more_attempts
                && machine(node) != machine(state.own())
                && self.always_late.contains(&node)
                && self.always_late.iter().all(|&it| machine(it) == machine(node))
        };
        let mut members = all_members(state);
        members.retain(|&it| state.can_ask(it) && !is_left_out(it));
        (self.members, self.is_refused, self.attempts) = (members, false, self.attempts + 1);
        let parts = [state.own().0, state.run, state.now.mono_ms, self.request.0];
        self.id = moim_core::fingerprint(parts.map(u64::to_be_bytes).as_flattened());
        let limit_ms = self.limit_ms(state);
        self.broadcast(&CutMessage::Hold { only: self.only, limit_ms }, state);
        self.wait(Some(Stage::Hold), limit_ms, state);
    }

    fn end_attempt(&mut self, state: &mut NodeState) -> Option<Outcome> {
        let late = std::mem::take(&mut self.awaited);
        self.broadcast(&CutMessage::Release(Vec::new()), state);
        self.broadcast(&CutMessage::Keep(0), state);
        let limit_ms = self.limit_ms(state);
        if !self.is_refused {
            let is_first = self.late_attempts == 0;
            self.always_late = late
                .iter()
                .copied()
                .filter(|it| is_first || self.always_late.contains(it))
                .collect();
            self.late_attempts += 1;
        }
        // Two leaders must not keep meeting each other.
        let jitter_ms = u32::try_from(self.id % u64::from(limit_ms)).unwrap_or(0);
        self.wait(None, 2 * limit_ms + jitter_ms, state);
        let why =
            if self.is_refused { ReplicaError::NotReady } else { ReplicaError::NoAnswer(limit_ms) };
        let missing = late.into_iter().map(|node| (node, why.clone()));
        (self.attempts >= ATTEMPTS_MAX)
            .then(|| unavailable(Intent::Read, Level::All, (1, 0), missing))
    }

    /// Starts the next round or attempt if that is due. Returns the outcome at the end.
    fn advance(&mut self, state: &mut NodeState) -> Option<Outcome> {
        if let Err(failure) = state.readiness() {
            self.end_attempt(state);
            return Some(Outcome::Failed(failure));
        }
        let is_due = self.due_mono_ms <= state.now.mono_ms;
        match self.stage {
            None if is_due => self.begin_attempt(state),
            None => {}
            Some(_) if !self.members.contains(&state.own()) => {
                (self.attempts, self.awaited, self.is_refused) =
                    (ATTEMPTS_MAX, vec![state.own()], true);
                return self.end_attempt(state);
            }
            Some(_) if self.is_refused || (is_due && !self.awaited.is_empty()) => {
                return self.end_attempt(state);
            }
            Some(_) if !self.awaited.is_empty() => {}
            Some(Stage::Hold) => {
                (self.stage, self.wall_ms) = (Some(Stage::Pin), state.now.wall_ms);
                let record = state.placement.version();
                self.broadcast(&CutMessage::Pin { wall_ms: self.wall_ms, record }, state);
            }
            Some(Stage::Pin) => {
                self.broadcast(&CutMessage::Release(self.members.clone()), state);
                self.wait(Some(Stage::Release), FILL_MS, state);
            }
            Some(Stage::Release) => {
                let cut = Objects::Cut { id: self.id, wall_ms: self.wall_ms };
                return Some(Outcome::Objects(Box::new(cut)));
            }
        }
        None
    }
}

impl Node {
    pub(in crate::node) fn on_cut_request(&mut self, request: RequestId, asked: &Request) {
        let state = &mut self.state;
        let origin = state.placement.policy(asked.namespace).map(Namespace::origin);
        match asked.action {
            Action::Objects { query: Query::Cut { is_whole }, .. }
                if is_whole || origin.is_some() =>
            {
                self.cuts.led.push(Taking {
                    request,
                    only: origin.filter(|_| !is_whole),
                    attempts: 0,
                    late_attempts: 0,
                    always_late: Vec::new(),
                    stage: None,
                    due_mono_ms: 0,
                    id: 0,
                    wall_ms: 0,
                    members: Vec::new(),
                    awaited: Vec::new(),
                    is_refused: false,
                });
            }
            Action::Objects { query: Query::Keep(lasts_ms), cut: Some(id), .. } => {
                for node in all_members(state) {
                    send(node, id, CutMessage::Keep(lasts_ms), state);
                }
                let wall_ms = state.pins.by_id.get(&id).map_or(0, |pin| pin.wall_ms);
                reply(request, Outcome::Objects(Box::new(Objects::Cut { id, wall_ms })), state);
            }
            _ => reply(request, Outcome::Failed(Failure::NoSuchNamespace), state),
        }
    }

    pub(super) fn on_cut_answer(&mut self, from: NodeId, id: u64, answer: &CutMessage) {
        let is_asking = |it: &&mut Taking| it.id == id && it.awaited.contains(&from);
        let Some(taking) = self.cuts.led.iter_mut().find(is_asking) else { return };
        match (answer, taking.stage) {
            (CutMessage::Busy, _) => (taking.is_refused, taking.awaited) = (true, vec![from]),
            (CutMessage::Abstains, Some(Stage::Hold)) => {
                taking.members.retain(|&it| it != from);
                taking.awaited.retain(|&it| it != from);
            }
            (CutMessage::Done(done), Some(stage)) if *done == stage && !taking.is_refused => {
                taking.awaited.retain(|&it| it != from);
            }
            _ => {}
        }
    }

    pub(super) fn advance_takings(&mut self) {
        let state = &mut self.state;
        self.cuts.led.retain_mut(|taking| {
            let Some(outcome) = taking.advance(state) else { return true };
            reply(taking.request, outcome, state);
            false
        });
    }
}
