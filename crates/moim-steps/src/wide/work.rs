//! A request across slots, and its route.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::transfer::copy::StagedCopy;
use moim_core::NodeId;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Failure, Outcome, Request};
use moim_protocol::message::OpId;
use moim_protocol::program::Program;
use moim_protocol::route::{Facts, Kind, Reason, Refusal, Route, Voting, choose};
use moim_protocol::rule::WideRule;
use moim_replication::quorums::Origin;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{Deadline, NodeState};

use super::parts::bulk::needs_bulk_step;
use super::probes::owners_of;
use super::requests::Terms;
use crate::route_facts;

/// A request fails when its steps have failed this often. Timeouts do not count.
pub(super) const FAILURES_MAX: u8 = 2;

/// How often one request is delegated.
const DELEGATIONS_MAX: u8 = 3;

/// Each part leaves a tombstone, which stays while an owner is down. A step that locks this few keys leaves none, so it is
/// preferred after this many milliseconds.
const FEW_KEYS: usize = 4;
const DOWN_MS: u64 = 60_000;

/// How a wide step keeps its programs apart from other requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The programs only read. The step takes no locks, and reads its keys twice.
    Optimistic,
    /// The step reads without locks, and its groups check the reads when they prepare their parts.
    Parts,
    /// The step locks first. A majority decides each request of the step.
    LockFirst,
    /// The step's requests may run in merging steps.
    Merging,
}

/// The sender of a request.
#[derive(Debug)]
pub(super) enum Sender {
    Client(Origin),
    /// A client's node that has delegated the request.
    Node(NodeId, OpId),
}

/// A request across slots.
#[derive(Debug)]
pub(crate) struct Work {
    pub(super) sender: Sender,
    pub(super) request: Request,
    pub(super) pair_bytes_max: u64,
    /// The keys that its step locks first. They are the named ones, and those that an earlier step could not lock.
    pub(super) keys: Vec<Bytes>,
    /// The key that stores its outcome, if two coordinators may run it.
    pub(super) receipt: Option<Bytes>,
    /// When it began, in Unix milliseconds. A retry keeps this time, so that the request cannot starve.
    pub(super) age_ms: u64,
    pub(super) started_mono_ms: u64,
    pub(super) deadline_mono_ms: u64,
    /// The deadline moves while the request waits or runs, until it has had this many more failures.
    pub(super) patience: u8,
    pub(super) facts: Facts,
    /// The route that follows from the facts.
    pub(super) route: Route,
    /// Whether its step runs only its first program, because a larger step has met a limit or the program has a staged copy.
    pub(super) is_alone: bool,
    /// The keys that a bulk step locks before it reads, because other requests keep changing them.
    pub(super) hot_keys: BTreeSet<Bytes>,
    /// Whether it has waited for a key of another step of this node.
    pub(super) was_blocked: bool,
    /// Whether it only reads, and has waited for a lock while it read its keys again.
    pub(super) has_awaited_lock: bool,
    /// How often it may still be delegated.
    pub(super) delegations_left: u8,
    pub(super) failures: u8,
    /// How often a group has refused one of its keys, and the most requests with which it commits in parts.
    pub(super) conflicts: u8,
    pub(super) step_works_max: usize,
    /// Its outcome, once its step has run it for the last time.
    pub(super) outcome: Option<Outcome>,
}

impl Work {
    /// `refused` says why the request's group has not run it, if it was sent there.
    pub(super) fn new(
        sender: Sender,
        request: Request,
        admitted: &AdmittedRequest,
        refused: Option<Reason>,
        state: &NodeState,
    ) -> Self {
        let programs = request.action.programs();
        let mut known = BTreeSet::new();
        let keys = programs
            .iter()
            .flat_map(|it| &it.keys)
            .filter(|&key| known.insert(key))
            .cloned()
            .collect();
        let mut facts = route_facts::across_slots(&request, admitted, state);
        facts.is_bulk = matches!(programs, [only] if needs_bulk_step(only));
        // A blocking command usually writes nothing.
        facts.has_unfit_owner = facts.kind == Kind::Update
            && !facts.is_consistent
            && !programs.iter().any(|it| it.code.wants_wake_up)
            && !are_groups_fit(&request, admitted.voting, facts.total.keys, state);
        facts.refusal = Some(match (&sender, facts.kind) {
            // A read is delegated only when it needs locks.
            (Sender::Node(..), Kind::Read) => Refusal::NeedsLocks(Reason::Conflict),
            (_, Kind::Update | Kind::BlockingRead)
                if state.options.locks_at_set_levels && request.w.is_some() =>
            {
                Refusal::NeedsLocks(Reason::Level)
            }
            // A request never returns to its group, even if the owners have just changed.
            _ => Refusal::Group(refused.unwrap_or(Reason::Owners)),
        });
        let deadline_mono_ms = admitted.deadline(state).for_wide_step(&request);
        Self {
            sender,
            was_blocked: false,
            has_awaited_lock: false,
            patience: if request.timeout_ms.is_none() && state.keeps(WideRule::Patience) {
                FAILURES_MAX
            } else {
                0
            },
            request,
            pair_bytes_max: admitted.pair_bytes_max,
            keys,
            receipt: None,
            age_ms: state.clock.last().millis().max(state.now.wall_ms),
            started_mono_ms: admitted.started_mono_ms,
            deadline_mono_ms,
            facts,
            route: choose(&facts),
            is_alone: facts.has_staged_copy || facts.is_bulk,
            hot_keys: BTreeSet::new(),
            delegations_left: DELEGATIONS_MAX,
            failures: 0,
            conflicts: 0,
            step_works_max: usize::MAX,
            outcome: None,
        }
    }

    /// The mode of its next step.
    pub(super) fn mode(&self) -> Mode {
        match self.route {
            Route::Reread => Mode::Optimistic,
            Route::Parts => Mode::Parts,
            Route::Locks(_) => Mode::LockFirst,
            Route::Merging(_) => Mode::Merging,
            Route::Plain | Route::Log | Route::Group | Route::Divided(_) => {
                unreachable!("no wide step serves the route {}", self.route)
            }
        }
    }

    /// Adds a refusal to the facts, and chooses the route again.
    pub(super) fn reroute(&mut self, refusal: Refusal, state: &NodeState) {
        self.facts.refusal = Some(refusal);
        let previous = std::mem::replace(&mut self.route, choose(&self.facts));
        if self.route != previous {
            state.routes.add(self.route, 1);
        }
    }

    /// Moves the deadline of a patient request, at most to `limit_mono_ms`. Each call of its step has a timeout of its own.
    pub(super) fn extend(&mut self, limit_mono_ms: u64, state: &NodeState) {
        if self.patience > 0 {
            self.deadline_mono_ms = self.deadline(state).with_patience(limit_mono_ms);
        }
    }

    pub(super) fn deadline(&self, state: &NodeState) -> Deadline {
        Deadline::new(self.started_mono_ms, self.deadline_mono_ms, state)
    }

    pub(super) fn programs(&self) -> &[Program] {
        let programs = self.request.action.programs();
        if self.is_alone { &programs[..1] } else { programs }
    }

    /// The staged copy that its program gives to this key. That is its first key, so the write goes to the home.
    pub(super) fn staged_copy_for(&self, key: &Bytes) -> Option<StagedCopy> {
        StagedCopy::of_code(&self.programs()[0].code).filter(|_| self.keys[0] == key)
    }

    /// The bytes of its commands.
    pub(super) fn weight(&self) -> usize {
        self.programs().iter().map(|it| it.code.weight()).sum()
    }

    /// The terms of its step's requests. A short timeout must not keep the step from unlocking its keys.
    pub(super) fn terms(&self, state: &NodeState) -> Terms {
        let Request { namespace, r, w, timeout_ms, .. } = self.request;
        Terms {
            namespace,
            voting: self.facts.voting(),
            r,
            w,
            timeout_ms: timeout_ms.filter(|&it| it > state.options.request_timeout_ms),
        }
    }

    pub(super) fn key_hash(&self, key: &[u8]) -> u64 {
        moim_core::fingerprint(key) ^ u64::from(self.request.namespace.0)
    }

    pub(super) fn client_node(&self, state: &NodeState) -> NodeId {
        if let Sender::Node(node, _) = self.sender { node } else { state.own() }
    }

    /// Whether this is a client's request that another coordinator may have run.
    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(self.sender, Sender::Client(_)) && self.receipt.is_some()
    }

    /// Whether such a request may have run although it finds no receipt. In a split of a sloppy namespace, the lock that
    /// holds the receipt can be suspended. A split cuts off at least two machines.
    pub(super) fn may_miss_receipt(&self, state: &NodeState) -> bool {
        let is_voter = |node| self.facts.voting() != Voting::Regional || state.is_near(node);
        // A suspended lock outlasts its split.
        let was_lost = |node| {
            !state.is_linked(node) || state.link_changed_mono_ms(node) >= Some(self.started_mono_ms)
        };
        let lost = state.peers.iter().filter(|&(node, _)| is_voter(node) && was_lost(node));
        let mut machines = lost.map(|(_, peer)| peer.info.member.machine);
        self.is_in_doubt()
            && state.placement.policy(self.request.namespace).is_some_and(|it| it.sloppy)
            && machines.next().is_some_and(|first| machines.any(|it| it != first))
    }

    pub(super) fn timeout(&self, state: &NodeState) -> Outcome {
        let waited_ms = u32::try_from(state.now.mono_ms - self.started_mono_ms).unwrap_or(u32::MAX);
        Outcome::Failed(Failure::Timeout { node: state.own(), waited_ms })
    }

    /// Combines the outcomes of its first programs.
    pub(super) fn outcome_of(&self, mut results: Vec<Outcome>) -> Option<Outcome> {
        match self.request.action {
            Action::Pipeline(_) if !results.is_empty() => Some(Outcome::Pipeline(results)),
            _ => results.pop(),
        }
    }
}

/// Whether the groups of a request with this many keys should get parts now.
fn are_groups_fit(request: &Request, voting: Voting, keys: usize, state: &NodeState) -> bool {
    let is_down = |&owner: &NodeId| {
        !state.is_linked(owner)
            && state.link_changed_mono_ms(owner).unwrap_or(0) + DOWN_MS <= state.now.mono_ms
    };
    let is_fit = |slot: Slot| {
        !state.placement.is_moving(state.partitions_in_force().of(slot))
            && (keys > FEW_KEYS
                || !owners_of(request.namespace, voting, slot, state).iter().any(is_down))
    };
    let mut named = request.action.programs().iter().flat_map(|it| &it.keys);
    // Only its owner can store the abort record of a single copy, so a lost shard would keep the
    // other parts locked.
    let lacks_shard = state.placement.has_one_server()
        && !state.placement.other_shards().iter().all(|&it| state.can_ask(it));
    !state.is_any_full() && !lacks_shard && named.all(|key| is_fit(Slot::of_key(key)))
}
