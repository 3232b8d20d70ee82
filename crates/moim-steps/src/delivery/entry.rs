//! Admits a request, and chooses its route.

use moim_core::hidden::is_hidden;
use moim_core::quorum::Level;
use moim_protocol::api::{
    Action, Failure, Intent, NotReady, Outcome, Queue, ReplicaError, Request, RequestId,
};
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::program::{GROUP_KEYS_MAX, Program};
use moim_protocol::route::{Refusal, Route, Voting, choose};
use moim_protocol::rule::RegionRule;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Origin, QueueId, Referral, check_limit};
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::fence_tasks::Admitted;
use moim_state::locks::voting_of;
use moim_state::node_state::NodeState;

use super::Delivery;
use super::forward::ForwardOp;
use crate::executor::{Task, use_majority};
use crate::route_facts;

impl Delivery {
    /// Handles a client's request.
    pub fn on_request(&mut self, id: RequestId, request: Request, state: &mut NodeState) {
        if matches!(request.action, Action::Heat) {
            return self.quorums.begin_heat(Origin::Client(id), request.timeout_ms, state);
        }
        if self.quorums.sheds() {
            let limit = u64::from(state.options.turn_delay_target_ms);
            let failure = Failure::Overloaded { queue: Queue::TurnDelay, limit };
            return self.quorums.finish(Origin::Client(id), Outcome::Failed(failure), state);
        }
        self.coordinate_for_client(id, request, state);
    }

    /// Serves a request here, or forwards it to the node that must serve it. `allowed_bytes` is the forwarding node's limit
    /// for key and value, or 0 if this node's limit applies.
    pub(crate) fn coordinate(
        &mut self,
        origin: Origin,
        request: Request,
        allowed_bytes: u64,
        state: &mut NodeState,
    ) {
        // A stopping node rejects a forwarded request only after the requests that it accepted
        // earlier.
        let is_in_order = |failure: &Failure| {
            matches!(failure, Failure::NotReady(NotReady::Stopping))
                && (matches!(origin, Origin::Forwarded(..))
                    || (matches!(origin, Origin::Wide(_)) && state.is_stopping()))
        };
        let refused = state.admission().err().filter(|failure| !is_in_order(failure));
        let admitted = refused.map_or_else(|| self.admit(&request, allowed_bytes, state), Err);
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err(failure) => return self.quorums.finish(origin, Outcome::Failed(failure), state),
        };
        debug_assert!(admitted.sets.in_force > 0, "the request has no owner");
        let job = Job { origin, admitted };
        if let Action::GetEach(..) = request.action {
            self.get_each(job, request, state);
        } else if super::remote_reads::are_needed(&job, &request) {
            self.begin_remote_reads(job, request, state);
        } else {
            self.route(job, request, state);
        }
    }

    /// Chooses the route of an admitted request, and starts it there.
    #[inline]
    pub(super) fn route(&mut self, job: Job, mut request: Request, state: &mut NodeState) {
        let Job { origin, admitted } = job;
        let route = if origin.is_of_client() && request.action.is_of_key() {
            let route = route_for_client(&mut request, &admitted, state);
            state.count_request(&request, &admitted.target);
            if let Err(failure) = check_limit(&request, state) {
                return self.quorums.finish(origin, Outcome::Failed(failure), state);
            }
            let Some(route) = route else {
                let referral = Referral::Wide(Job { origin, admitted }, request, None);
                return self.quorums.refer(referral, state);
            };
            state.routes.add(route, 1);
            route
        } else {
            route_in_slot(&origin, &request, &admitted, state)
        };
        if state.avoids_stamps() && !request.action.is_read() && admitted.needs_w() > 1 {
            return self.quorums.finish(origin, without_peers(&admitted, state), state);
        }
        let job = Job { origin, admitted };
        if route == Route::Log && request.action.needs_leader() {
            // Only a node with another policy forwards such a request, and it could not decode the outcome.
            if let Origin::Forwarded(..) = job.origin {
                return self.quorums.finish(
                    job.origin,
                    Outcome::Failed(Failure::NoSuchNamespace),
                    state,
                );
            }
            return self.submit(job, request, state);
        }
        if let Action::Consistent(_) = request.action {
            return self.serve(job, request.action, state);
        }
        if request.action.is_read() {
            if !request.action.is_serialised() {
                return self.serve(job, request.action, state);
            }
        } else {
            self.quorums.begin_reads_before(&job.admitted.target, state);
        }
        if route == Route::Group {
            return match self.snapshot_peer(&job, &request, state) {
                Some(peer) => self.begin_snapshot(job, request, peer, state),
                None => self.begin_attempts(job, request, state),
            };
        }
        self.serve_or_forward(job, request, state);
    }

    /// Coordinates a plain write or a merging step here, or forwards it to the node that must do so.
    pub(crate) fn serve_or_forward(&mut self, job: Job, request: Request, state: &mut NodeState) {
        if let Origin::Forwarded(..) = job.origin
            && let Some(failure) = self.refusal(&job.admitted, &request.action, state)
        {
            return self.quorums.finish(job.origin, Outcome::Failed(failure), state);
        }
        match self.next_coordinator(&job, &request.action, &[], state) {
            Some(node) if node != state.own() => {
                self.forward(ForwardOp::new(job, node, request, state), state);
            }
            _ => self.serve(job, request.action, state),
        }
    }

    /// Coordinates a request on this node, or fails it if this node cannot.
    pub(crate) fn serve(&mut self, job: Job, action: Action, state: &mut NodeState) {
        debug_assert!(
            job.admitted.record <= state.placement.version(),
            "the request refers to an unknown ring"
        );
        if !state.has_room_for(&job.admitted, &action) {
            let failure = state.disk_full();
            return self.quorums.finish(job.origin, Outcome::Failed(failure), state);
        }
        if !Self::may_serve(&job.admitted, &action, state) {
            let own = std::iter::once((state.own(), ReplicaError::NotReady));
            let (w, needed) = (job.admitted.w, job.admitted.needs_w());
            let outcome = unavailable(Intent::Write, w, (needed, 0), own);
            return self.quorums.finish(job.origin, outcome, state);
        }
        if matches!(action, Action::Put { .. } | Action::Delete { .. })
            && let Some(outcome) = lack_of_owners(&job.admitted, state)
        {
            return self.quorums.finish(job.origin, outcome, state);
        }
        match action {
            Action::Get => self.quorums.read_or_share(job, state),
            Action::Peek | Action::Fetch => self.quorums.begin_read(job, state),
            Action::GetEach(..) => self.decline_each(job, state),
            Action::Idle => self.quorums.begin_idle(job, state),
            Action::Put { value, expiry, context } => {
                self.quorums.begin_put(job, value, expiry, context, state);
            }
            Action::Delete { context } => self.quorums.begin_delete(job, context, state),
            Action::Update(update) => {
                self.queues.queue_update(job, Task::Update(update), &mut self.quorums, state);
            }
            Action::Run(program) => {
                self.queues.queue_update(job, Task::of_program(program), &mut self.quorums, state);
            }
            Action::Pipeline(programs) => {
                self.queues.queue_update(job, Task::Pipeline(programs), &mut self.quorums, state);
            }
            Action::Inspect => self.quorums.begin_inspect(job, state),
            Action::Keys(range) => self.quorums.begin_listing(job, *range, state),
            Action::Count { from } => self.quorums.begin_counting(job, from, state),
            Action::Objects { query, cut, allow_incomplete } => {
                self.quorums.begin_objects(job, (query, cut), allow_incomplete, state);
            }
            Action::Moment(_) => unreachable!("the node carries the questions of moments"),
            Action::Heat => self.quorums.begin_heat(job.origin, None, state),
            Action::Consistent(_) => {
                self.quorums.finish(job.origin, Outcome::Failed(Failure::NotConsistent), state);
            }
        }
    }

    /// Queues a request that this node has admitted as the leader.
    pub fn run_fenced(&mut self, it: Admitted, state: &mut NodeState) {
        let Admitted { ticket, request, pair_bytes_max } = it;
        let origin = Origin::Fenced(Box::new(ticket));
        // This node's own attempt has passed the limit of operations already.
        let is_own = ticket.id.origin.0 == state.own();
        let others = if is_own { 0 } else { self.operations.len() + self.queues.len() };
        match self.quorums.admit(&request, pair_bytes_max, others, state) {
            Ok(mut admitted) => {
                use_majority(&mut admitted, ticket.group.voting(), state);
                admitted.is_use = !ticket.checks_expiry;
                self.queues.drop_deposed_step(
                    QueueId::of(&origin, &admitted.target, state),
                    ticket.ballot,
                    &mut self.quorums,
                    state,
                );
                self.serve(Job { origin, admitted }, request.action, state);
            }
            Err(failure) => self.quorums.finish(origin, Outcome::Failed(failure), state),
        }
    }

    /// Reads a key that a lost peer has written here, so that the read repairs the other owners.
    pub fn repair_orphan(&mut self, target: &Target, state: &mut NodeState) {
        let namespace = target.namespace;
        let key = target.shared_key();
        let voting =
            if is_hidden(&key) { voting_of(&key) } else { state.placement.usual_voting(namespace) };
        let r = Some(super::recovery::own_voters(voting, state).majority());
        let request =
            Request { namespace, key, action: Action::Peek, r, w: None, timeout_ms: None };
        if state.admission().is_ok()
            && let Ok(mut admitted) = self.admit(&request, PAIR_BYTES_MAX, state)
            && admitted.has_fenced_steps()
            && admitted
                .sets
                .voters()
                .is_reached(Level::Quorum, &admitted.owners, |it| state.can_ask(it))
        {
            (admitted.sloppy, admitted.counts_misses) = (false, false);
            self.quorums.begin_read_at(
                Job { origin: Origin::Nobody, admitted },
                Some(state.own()),
                state,
            );
        }
    }
}

/// The outcome of a plain write in a strict namespace, if this node knows that it reaches too few owners. The write is
/// not sent, because it would appear when the split heals.
#[inline]
fn lack_of_owners(admitted: &AdmittedRequest, state: &NodeState) -> Option<Outcome> {
    let AdmittedRequest { sloppy, owners, sets, centres, w, .. } = admitted;
    let can_ask = |owner| state.can_ask(owner);
    if *sloppy
        || owners.iter().copied().all(can_ask)
        || sets.is_reached(*w, centres, owners, can_ask)
    {
        return None;
    }
    let away = || owners.iter().copied().filter(|&owner| !can_ask(owner));
    let reached = u8::try_from(owners.len() - away().count()).unwrap_or(u8::MAX);
    let missing = away().map(|owner| (owner, state.why_not(owner)));
    Some(unavailable(Intent::Read, *w, (admitted.needs_w(), reached), missing))
}

/// The outcome of a write on a node that has had no answer from another machine since its start.
fn without_peers(admitted: &AdmittedRequest, state: &NodeState) -> Outcome {
    let others = admitted.owners.iter().copied().filter(|&owner| owner != state.own());
    let missing = others.map(|owner| (owner, state.why_not(owner)));
    unavailable(Intent::Read, admitted.w, (admitted.needs_w(), 0), missing)
}

/// Chooses the route of a forwarded or internal request, which never takes a wide step.
#[inline]
pub(super) fn route_in_slot(
    origin: &Origin,
    request: &Request,
    admitted: &AdmittedRequest,
    state: &NodeState,
) -> Route {
    let mut facts = route_facts::within_slot(request, admitted, state);
    // A node forwards an update only if it has found no leader. But the steps may merge in its
    // older ring, and a region without copies seeks no leader.
    if let Origin::Forwarded(from, _) = *origin
        && request.action.is_serialised()
        && state.peers.record_of(from) >= state.regions.regrouped_in
        && (admitted.voting != Voting::Regional
            || state.is_near(from)
            || !state.keeps(RegionRule::ForwardedSteps))
        && state.placement.is_known_at(state.peers.record_of(from), admitted.target.partition)
        && (admitted.sets.in_force > 1 || admitted.owners[0] != state.own())
    {
        facts.refusal = Some(Refusal::NoMajority);
    }
    choose(&facts)
}

/// Chooses the route of a client's request, and shortens a pipeline if that avoids a wide step.
/// Returns `None` if the wide steps choose the route. They also reject a request for a hidden key.
#[inline]
fn route_for_client(
    request: &mut Request,
    admitted: &AdmittedRequest,
    state: &NodeState,
) -> Option<Route> {
    if request.action.programs().is_empty() {
        if is_hidden(&request.key) {
            return None;
        }
    } else if may_need_wide_step(request, state) {
        let route =
            |request: &Request| choose(&route_facts::across_slots(request, admitted, state));
        if route(request) == Route::Group && !has_only_small_reads(request) {
            return Some(Route::Group);
        }
        if !super::pipelines::shorten(request, admitted, state) {
            return None;
        }
        if may_need_wide_step(request, state) {
            return (route(request) == Route::Group).then_some(Route::Group);
        }
    }
    Some(choose(&route_facts::within_slot(request, admitted, state)))
}

/// Whether a request is a pipeline of reads that each have one key. Reading those keys is cheaper than a step of their leader.
fn has_only_small_reads(request: &Request) -> bool {
    let is_small_read = |it: &Program| it.keys.len() == 1 && !it.has_script();
    request.action.is_read()
        && matches!(&request.action, Action::Pipeline(all) if all.iter().all(is_small_read))
}

/// Whether a request has keys in several slots, or so many keys that it should commit in parts.
#[inline]
fn may_need_wide_step(request: &Request, state: &NodeState) -> bool {
    let has_many_keys = |it: &Program| it.keys.len() > GROUP_KEYS_MAX && it.code.may_span;
    state.placement.spans_slots(request)
        || (request.action.programs().iter().any(has_many_keys)
            && !state.placement.is_consistent(request.namespace))
}
