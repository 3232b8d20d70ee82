//! A member's part in the [moments](moim_protocol::moment) of listings. It also carries the questions of this node's router.
//!
//! A hold ends by itself if its router's node falls silent, or does not renew its lease. A hold that is reserved for a
//! write first waits until that write can no longer take effect.
//!
//! A peer that connects during a hold may have restarted and forgotten it. That peer counts as down until the hold ends.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Effect, Input, Outcome, ReplicaError, Request, RequestId};
use moim_protocol::cut::CutMessage;
use moim_protocol::message::Message;
use moim_protocol::moment::{Answer, Ends, LEASE_MS, Question, SWITCH_MS, Step};
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::Safeguard;
use moim_state::node_state::{NodeState, Timer};

use super::Node;

/// A member answers `Busy` if a turn or a hold has not begun after this many milliseconds.
const BUSY_MS: u64 = 500;

/// A reachable member counts as silent if it has not answered after this many milliseconds.
const ANSWER_MS: u64 = 2_000;

/// The same for a member that is asked through another node, which may not know yet that the member is silent.
const RELAYED_ANSWER_MS: u64 = BUSY_MS + 200;

/// After a turn, the next one waits this many times as long. Listings share their turns, so they can afford a longer rest.
const SHARED_REST: u64 = 7;
const EXCLUSIVE_REST: u64 = 1;

/// A namespace that had no recent turns skips rests of this many milliseconds in total.
const REST_CREDIT_MS: u64 = 50;

/// The longest rest, in milliseconds.
const REST_MS_MAX: u64 = 1_000;

/// An absent member is disconnected if more messages wait.
const DEFERRED_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Moments {
    by_origin: BTreeMap<NamespaceId, Database>,
    /// The questions of this node's router, each with the node that it was sent to, and its deadline.
    asked: BTreeMap<RequestId, (NodeId, u64)>,
    /// The hellos and messages of absent members.
    deferred: Vec<(NodeId, Input)>,
}

#[derive(Debug, Default)]
struct Database {
    /// The moments, in the order of their turns.
    claims: Vec<Claim>,
    requests: Vec<Input>,
    absent: Vec<NodeId>,
    /// The absent members that have connected during the hold.
    returned: Vec<NodeId>,
    /// The unanswered requests that have begun while a hold waited for a switch.
    running: BTreeSet<RequestId>,
    /// The start of the current turn, and its factor of rest.
    turn: Option<(u64, u64)>,
    rests_until_mono_ms: u64,
}

/// A member's record of one moment: its router, its position in the changes, and its turn and hold.
#[derive(Debug)]
struct Claim {
    id: u64,
    router: NodeId,
    /// The node from which its last question has come.
    via: NodeId,
    namespace: NamespaceId,
    prefix: Bytes,
    /// The router has the changes before this position.
    since: u64,
    until_mono_ms: u64,
    /// The hold lasts until then even if the router is silent. It is 0 without a reservation.
    reserved_mono_ms: u64,
    is_exclusive: bool,
    turn: Grant,
    hold: Grant,
    /// The generation whose replacement the hold waits for.
    awaits_switch: Option<NamespaceId>,
    /// The unanswered question for a turn or a hold, and the time at which its answer is `Busy`.
    question: Option<(u64, u64)>,
}

impl Claim {
    fn new(
        (router, id): (NodeId, u64),
        via: NodeId,
        (namespace, prefix): (NamespaceId, Bytes),
        since: u64,
        now_ms: u64,
    ) -> Self {
        Self {
            id,
            router,
            via,
            namespace,
            prefix,
            since,
            until_mono_ms: now_ms + LEASE_MS,
            reserved_mono_ms: 0,
            is_exclusive: false,
            turn: Grant::None,
            hold: Grant::None,
            awaits_switch: None,
            question: None,
        }
    }

    fn is_holding(&self) -> bool {
        self.hold == Grant::Given && self.awaits_switch.is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grant {
    None,
    Wanted,
    Given,
}

/// The ends of a question, and the id of its request.
type Call = (Ends, u64);

fn answer_message((ends, op): Call, answer: Answer) -> Message {
    Message::Cut(op, Box::new(CutMessage::MomentAnswer(ends, answer)))
}

/// A silent member may have a hold, so it gets the questions that need no answer, such as the end.
fn send_question(to: NodeId, (ends, op): Call, question: Question, state: &mut NodeState) {
    if state.can_ask(to) || (!question.step.has_answer() && state.peers.is_connected(to)) {
        state.send_plain(to, Message::Cut(op, Box::new(CutMessage::Moment(ends, question))));
    }
}

/// The answer in place of a member that has given none.
fn absence_of(member: NodeId, state: &NodeState) -> Answer {
    let is_down = !state.can_ask(member) && state.why_not(member) == ReplicaError::Unreachable;
    if is_down { Answer::Down } else { Answer::Silent }
}

impl Moments {
    /// The number of requests that wait here.
    pub(super) fn requests(&self) -> usize {
        self.asked.len() + self.by_origin.values().map(|it| it.requests.len()).sum::<usize>()
    }

    /// Whether the requests of a namespace must wait.
    #[inline]
    pub(super) fn holds(&self, namespace: &Namespace) -> bool {
        // The origin is a hash of the name, which is too dear for each read.
        !self.by_origin.is_empty()
            && self.by_origin.get(&namespace.origin()).is_some_and(Database::makes_wait)
    }

    /// Sends a question of this node's router.
    pub(super) fn ask(&mut self, id: RequestId, asked: (NodeId, Question), state: &mut NodeState) {
        let (member, question) = asked;
        let (call, has_answer) =
            ((Ends { router: state.own(), member }, id.0), question.step.has_answer());
        let machine = |node| Some(state.record()?.member(node)?.member.machine);
        let may_relay = |&it: &NodeId| state.can_ask(it) && machine(it) != machine(state.own());
        let via = (!state.can_ask(member))
            .then(|| state.placement.other_members().into_iter().find(may_relay));
        let (to, wait_ms) =
            via.flatten().map_or((member, ANSWER_MS), |via| (via, RELAYED_ANSWER_MS));
        send_question(to, call, question, state);
        self.asked.insert(id, (to, state.now.mono_ms + wait_ms));
        if !has_answer {
            self.on_answer(call, Answer::Done, state);
        }
    }

    pub(super) fn on_answer(&mut self, call: Call, answer: Answer, state: &mut NodeState) {
        let (router, id) = (call.0.router, RequestId(call.1));
        if router == state.own() {
            let reply = |_| Effect::Reply(id, Outcome::Moment(Box::new(answer)));
            state.effects.extend(self.asked.remove(&id).map(reply));
        } else if state.can_ask(router) {
            state.send_plain(router, answer_message(call, answer));
        }
    }

    pub(super) fn on_peer_down(&mut self, peer: NodeId) {
        self.deferred.retain(|(from, _)| *from != peer);
        for database in self.by_origin.values_mut() {
            database.claims.retain(|it| it.via != peer || it.reserved_mono_ms > 0);
            for claim in database.claims.iter_mut().filter(|it| it.via == peer) {
                claim.until_mono_ms = 0;
            }
        }
    }

    /// Lets the store record the changes that some moment still needs.
    fn update_logs(&self, state: &mut NodeState) {
        let claims = || self.by_origin.values().flat_map(|it| &it.claims);
        state.store.key_changes.wall_ms = state.now.wall_ms;
        state.store.key_changes.by_namespace.retain(|&namespace, log| {
            let own = || claims().filter(|it| it.namespace == namespace);
            log.prefixes.retain(|prefix| own().any(|it| it.prefix == *prefix));
            own().map(|it| it.since).min().map(|since| log.forget_before(since)).is_some()
        });
    }
}

impl Database {
    fn is_held(&self) -> bool {
        self.claims.iter().any(Claim::is_holding)
    }

    fn makes_wait(&self) -> bool {
        self.is_held() || !self.requests.is_empty()
    }

    /// Queues a claim for a turn or a hold.
    fn want(&mut self, at: usize, (op, step): (u64, Step), origin: NamespaceId, state: &NodeState) {
        let (claims, now_ms) = (&mut self.claims, state.now.mono_ms);
        let (claim, is_turn) = (&mut claims[at], matches!(step, Step::Turn { .. }));
        claim.is_exclusive = !matches!(
            step,
            Step::Turn { is_exclusive: false } | Step::Hold { is_exclusive: false, .. }
        );
        claim.question = Some((op, now_ms + BUSY_MS));
        let current = state.placement.namespaces().by_origin(origin).map(Namespace::id);
        claim.awaits_switch = current.filter(|_| matches!(step, Step::Switch(_)));
        if matches!(step, Step::Switch(1..)) {
            claim.reserved_mono_ms = now_ms + SWITCH_MS;
        }
        if let Step::Hold { absent, .. } = step
            && state.options.keeps(Safeguard::AbsentMembersWait)
        {
            self.absent.extend(absent);
        }
        let grant = if is_turn { &mut claim.turn } else { &mut claim.hold };
        if *grant == Grant::None {
            *grant = Grant::Wanted;
            claims[at..].rotate_left(1);
        }
    }

    /// Starts the next turn after the rest. All waiting listings share one turn.
    fn advance_turns(&mut self, state: &mut NodeState) {
        let now_ms = state.now.mono_ms;
        if self.claims.iter().any(|it| it.turn == Grant::Given) {
            return;
        }
        if let Some((began_ms, rest)) = self.turn.take() {
            let from_ms = self.rests_until_mono_ms.max(began_ms.saturating_sub(REST_CREDIT_MS));
            let until_ms = from_ms + (1 + rest) * (now_ms - began_ms);
            self.rests_until_mono_ms = until_ms.min(now_ms + REST_MS_MAX);
            state.timers.set(self.rests_until_mono_ms.max(now_ms + 1), Timer::Updates);
        }
        let mut waiting = self.claims.iter_mut().filter(|it| it.turn == Grant::Wanted);
        if now_ms >= self.rests_until_mono_ms
            && let Some(first) = waiting.next()
        {
            let is_shared = !first.is_exclusive;
            self.turn = Some((now_ms, if is_shared { SHARED_REST } else { EXCLUSIVE_REST }));
            first.turn = Grant::Given;
            waiting
                .filter(|it| is_shared && !it.is_exclusive)
                .for_each(|it| it.turn = Grant::Given);
        }
    }

    /// Starts the holds that conflict with no other. Routers that reach different members may have a turn at the same time.
    fn advance_holds(&mut self) {
        for at in 0..self.claims.len() {
            let Claim { hold, is_exclusive, .. } = self.claims[at];
            let conflicts =
                |it: &Claim| it.hold == Grant::Given && (is_exclusive || it.is_exclusive);
            if hold == Grant::Wanted && !self.claims.iter().any(conflicts) {
                self.claims[at].hold = Grant::Given;
            }
        }
    }
}

impl Node {
    /// Returns an input unless it must wait for the end of a hold.
    #[inline]
    pub(super) fn unless_held_for_moment(&mut self, input: Input) -> Option<Input> {
        if self.moments.by_origin.is_empty() { Some(input) } else { self.hold_for_moment(input) }
    }

    /// The holder's own requests pass. They are silent, or carry its listings.
    #[cold]
    fn hold_for_moment(&mut self, input: Input) -> Option<Input> {
        let moments = &mut self.moments;
        let (id, request): (_, &Request) = match &input {
            Input::Request(id, request) => (*id, request),
            Input::TransferRequest(id, request) | Input::RequestAfter(id, request, _) => {
                (*id, request)
            }
            Input::Abandon(ids) => {
                for held in moments.by_origin.values_mut().filter(|it| !it.requests.is_empty()) {
                    held.requests.push(Input::Abandon(ids.clone()));
                }
                return Some(input);
            }
            Input::Peer(
                _,
                Message::Ping | Message::Pong | Message::Clock(_) | Message::Cut(..),
            ) => {
                return Some(input);
            }
            Input::Peer(from, _)
                if moments.by_origin.values().any(|it| it.absent.contains(from)) =>
            {
                let from = *from;
                moments.deferred.push((from, input));
                if moments.deferred.len() > DEFERRED_MAX {
                    let reason =
                        "too many of its messages wait for a command that holds a database";
                    self.state.effects.push(Effect::Disconnect(from, reason.to_owned()));
                    self.on_peer_down(from);
                }
                return None;
            }
            Input::PeerUp(hello) if self.state.keeps(Safeguard::ReturningMembersWait) => {
                let peer = hello.info.member.node;
                for database in moments.by_origin.values_mut().filter(|it| it.is_held()) {
                    database.absent.push(peer);
                    database.returned.push(peer);
                }
                if !moments.by_origin.values().any(|it| it.returned.contains(&peer)) {
                    return Some(input);
                }
                self.on_peer_down(peer);
                self.moments.deferred.push((peer, input));
                return None;
            }
            _ => return Some(input),
        };
        let origin = self.state.placement.policy(request.namespace).map(Namespace::origin);
        let database = origin.and_then(|it| moments.by_origin.get_mut(&it));
        if let Some(database) = database.filter(|_| request.action.is_of_key()) {
            if database.makes_wait() && !request.action.has_listings() {
                database.requests.push(input);
                return None;
            } else if database.claims.iter().any(|it| it.awaits_switch.is_some()) {
                database.running.insert(id);
            }
        }
        Some(input)
    }

    /// Starts the holds whose switch has happened in this turn. The router uses the new generation from the next turn on.
    #[inline]
    pub(super) fn follow_switches(&mut self) {
        let state = &mut self.state;
        self.undecided_switches.forget_decided(state);
        for (&origin, database) in &mut self.moments.by_origin {
            let current = state.placement.namespaces().by_origin(origin).map(Namespace::id);
            for claim in &mut database.claims {
                claim.awaits_switch.take_if(|it| Some(*it) != current);
            }
            if !database.running.is_empty() {
                for effect in &state.effects {
                    if let Effect::Reply(id, _) = effect {
                        database.running.remove(id);
                    }
                }
                state.timers.set(state.now.mono_ms + 1, Timer::Updates);
            }
        }
    }

    fn has_origin(&self, origin: NamespaceId) -> impl Fn(NamespaceId) -> bool {
        move |id| self.state.placement.policy(id).is_some_and(|it| it.origin() == origin)
    }

    /// Whether no step is open, and no other moment is halfway through its write.
    fn is_settled_for(&self, moment: (NodeId, u64), origin: NamespaceId) -> bool {
        let is_writing =
            |it: &Claim| it.is_exclusive && it.is_holding() && (it.router, it.id) != moment;
        !self.moments.by_origin.get(&origin).is_some_and(|it| it.claims.iter().any(is_writing))
            && !self.has_open_steps_in(self.has_origin(origin))
    }

    pub(super) fn on_moment_question(&mut self, via: NodeId, call: Call, question: Question) {
        let (Ends { router, member }, op) = call;
        if member != self.state.own() {
            if question.step.has_answer() && !self.state.can_ask(member) {
                self.moments.on_answer(call, absence_of(member, &self.state), &mut self.state);
            }
            return send_question(member, call, question, &mut self.state);
        }
        let Question { id, origin, step } = question;
        if let Step::Switch(token @ 1..) = step {
            self.undecided_switches.add(token, origin, via, &self.state);
        }
        let is_settled =
            matches!(step, Step::Changes { .. }) && self.is_settled_for((router, id), origin);
        let state = &mut self.state;
        let (now_ms, logs) = (state.now.mono_ms, &mut state.store.key_changes.by_namespace);
        let database = self.moments.by_origin.entry(origin).or_default();
        let claims = &mut database.claims;
        let known = claims.iter().position(|it| (it.router, it.id) == (router, id));
        if let Some(at) = known {
            (claims[at].via, claims[at].until_mono_ms) = (via, now_ms + LEASE_MS);
        }
        let reply = match (step, known) {
            (Step::Begin(namespace, prefix), _) => {
                let log = logs.entry(namespace).or_default();
                if !log.prefixes.contains(&prefix) {
                    log.prefixes.push(prefix.clone());
                }
                let since = log.next;
                claims.retain(|it| (it.router, it.id) != (router, id));
                claims.push(Claim::new((router, id), via, (namespace, prefix), since, now_ms));
                // Listings read the disk, so it must have all changes before the first recorded one.
                let start = Answer::Changes { keys: Vec::new(), until: since, is_settled };
                state.store.key_changes.wall_ms = state.now.wall_ms;
                return state.send(via, state.store.last_batch(), answer_message(call, start));
            }
            (Step::End, Some(at)) => return drop(claims.remove(at)),
            (Step::Keep | Step::End, _) => return,
            (_, None) => Answer::Lost,
            (step @ (Step::Turn { .. } | Step::Hold { .. } | Step::Switch(_)), Some(at)) => {
                return database.want(at, (op, step), origin, state);
            }
            (Step::Changes { is_held: true, .. } | Step::Reserve(_), Some(at))
                if claims[at].hold != Grant::Given =>
            {
                Answer::Lost
            }
            (Step::Reserve(lasts_ms), Some(at)) => {
                claims[at].reserved_mono_ms = now_ms + u64::from(lasts_ms);
                Answer::Done
            }
            (Step::Changes { since, ahead_ms, .. }, Some(at)) => {
                let claim = &mut claims[at];
                claim.since = since;
                let log = logs.entry(claim.namespace).or_default();
                log.expire(state.now.wall_ms);
                let expiring = log.expiring(state.now.wall_ms + u64::from(ahead_ms), &claim.prefix);
                let changes = |mut keys: Vec<_>| {
                    keys.extend(expiring);
                    Answer::Changes { keys, until: log.next, is_settled }
                };
                log.since(since, &claim.prefix).map_or(Answer::Lost, changes)
            }
            (Step::Release, Some(at)) => {
                let claim = &mut claims[at];
                let has_lasted = claim.hold == Grant::Given;
                (claim.turn, claim.hold, claim.question) = (Grant::None, Grant::None, None);
                claim.reserved_mono_ms = 0;
                if has_lasted { Answer::Done } else { Answer::Lost }
            }
        };
        state.send_plain(via, answer_message(call, reply));
    }

    /// Called when a turn has done its other work. Returns whether there is new work.
    #[inline]
    pub(super) fn advance_moments(&mut self) -> bool {
        !(self.moments.by_origin.is_empty() && self.moments.asked.is_empty())
            && self.review_moments()
    }

    #[cold]
    fn review_moments(&mut self) -> bool {
        let (now_ms, mut released) = (self.state.now.mono_ms, Vec::new());
        let (is_halted, mut moments) =
            (self.state.halted.is_some(), std::mem::take(&mut self.moments));
        for (&origin, database) in &mut moments.by_origin {
            let end_ms = |it: &Claim| it.until_mono_ms.max(it.reserved_mono_ms);
            database.claims.retain(|it| now_ms < end_ms(it) && !is_halted);
            for claim in &mut database.claims {
                if !self.state.can_ask(claim.via) && claim.reserved_mono_ms <= now_ms {
                    (claim.turn, claim.hold) = (Grant::None, Grant::None);
                }
            }
            if database.claims.iter().all(|it| it.hold == Grant::None) {
                database.absent.clear();
                database.returned.clear();
            }
            if !database.is_held() {
                released.append(&mut database.requests);
            }
            // The released requests must start before the next hold asks whether updates are running.
            if released.is_empty() {
                database.advance_turns(&mut self.state);
                database.advance_holds();
                self.answer_waiting(origin, database);
            }
        }
        // Later holds name a peer as absent until its hello has passed, so they must not delay that hello.
        let waits = |(peer, input): &mut (NodeId, Input)| {
            let is_hello = matches!(input, Input::PeerUp(_));
            let mut databases = moments.by_origin.values();
            databases.any(|it| if is_hello { &it.returned } else { &it.absent }.contains(peer))
        };
        let messages: Vec<_> = moments.deferred.extract_if(.., |it| !waits(it)).collect();
        moments.by_origin.retain(|_, it| {
            !it.claims.is_empty()
                || it.turn.is_some()
                || now_ms < it.rests_until_mono_ms + REST_CREDIT_MS
        });
        let state = &mut self.state;
        moments.update_logs(state);
        let is_over = |it: &mut (NodeId, u64)| it.1 <= now_ms || !state.can_ask(it.0) || is_halted;
        for (id, (member, _)) in
            moments.asked.extract_if(.., |_, it| is_over(it)).collect::<Vec<_>>()
        {
            state
                .effects
                .push(Effect::Reply(id, Outcome::Moment(Box::new(absence_of(member, state)))));
        }
        self.moments = moments;
        let has_work = !released.is_empty() || !messages.is_empty();
        for input in messages.into_iter().map(|it| it.1).chain(released) {
            self.dispatch(input);
            self.run_local();
        }
        has_work || !self.state.local.is_empty()
    }

    /// Answers the questions for turns and holds that have begun, or have waited long enough.
    fn answer_waiting(&mut self, origin: NamespaceId, database: &mut Database) {
        let mut is_drained = (!database.running.is_empty()).then_some(false);
        for claim in &mut database.claims {
            let Some((op, until_ms)) = claim.question else { continue };
            let is_done = match claim.hold {
                Grant::None => claim.turn == Grant::Given,
                Grant::Wanted => false,
                Grant::Given if claim.awaits_switch.is_some() => true,
                Grant::Given => *is_drained
                    .get_or_insert_with(|| !self.has_running_updates_in(self.has_origin(origin))),
            };
            if is_done || until_ms <= self.state.now.mono_ms {
                claim.question = None;
                let reply = if is_done { Answer::Done } else { Answer::Busy };
                let ends = Ends { router: claim.router, member: self.state.own() };
                self.state.send_plain(claim.via, answer_message((ends, op), reply));
            }
        }
    }
}
