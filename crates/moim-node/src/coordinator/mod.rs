//! The coordinator serves a client's request by sending it to the replicas of the key and counting
//! their answers ([`moim_core::quorum::Verdict`]). Any node can coordinate any key, and it treats
//! its own replica like the others.
//!
//! Invariants:
//!
//! - An operation replies to its origin exactly once.
//! - An operation ends when all replicas have answered or its deadline passes. An owner that still
//!   lacks the write then gets a write retry.
//! - Every round of a write has its own id, so a late answer to an earlier round is ignored.
//!
//! | file | contents |
//! |---|---|
//! | `admission` | checking limits, and resolving levels and owners |
//! | `write` | sending a write to all owners and acknowledging it at W |
//! | `restamp` | resending a write that was superseded or whose owners changed |
//! | `failed_writes` | keeping a write that has failed from taking effect much later |
//! | `votes` | counting the votes on a write |
//! | `fallback` | asking fallbacks in place of unreachable owners |
//! | `owners_first` | keeping a write away from fallbacks while most owners may be healthy |
//! | `full_disks` | keeping keys readable while owners have full disks |
//! | `relay` | sending a write to another data centre only once |
//! | `read` | quorum reads, write-back and read repair |
//! | `batched_reads` | the short path of reads whose two copies are cached and equal |
//! | `holders` | the replies to a read, and the choice of its next step |
//! | `elements` | letting a read wait for the elements of a large collection |
//! | `owner_loads` | letting the owners load a large collection before a step changes it |
//! | `operations` | the table of operations in progress |
//! | `sharing` | concurrent reads of one key share a quorum read |
//! | `hedge` | when a slow read asks another replica |
//! | `staleness` | sampling reads to measure how stale they are |
//! | `sibling_write` | writes in `siblings` namespaces |
//! | `update` | read-modify-write requests, with one queue for each slot |
//! | `attempts` | taking such requests to the leader that fences their steps |
//! | `submission` | taking requests in consistent namespaces to the leader of their group |
//! | `wide` | programs across slots |
//! | `notifying` | keyspace notifications for writes that are not programs |
//! | `heat` | collecting the load reports of all members |
//! | `idle` | the time since a key was last read |
//! | `listing` | listing keys, and inspecting every copy of a key |
//! | `counting` | counting the values in each partition |
//! | `objects` | reading a namespace for a backup |

mod admission;
mod attempts;
mod batched_reads;
mod counting;
mod elements;
mod failed_writes;
mod fallback;
mod full_disks;
mod heat;
mod hedge;
mod holders;
mod idle;
mod listing;
mod notifying;
mod objects;
mod operations;
mod owner_loads;
mod owners_first;
mod read;
mod relay;
mod restamp;
mod sharing;
mod sibling_write;
mod staleness;
mod submission;
mod update;
mod votes;
mod wide;
mod write;

pub(crate) use admission::seen_by;
pub(crate) use batched_reads::CachedCopy;
pub(crate) use staleness::Staleness;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;

use crate::admitted::{AdmittedRequest, OwnWrite, unavailable};
use crate::api::{
    Action, Effect, Failure, Found, Intent, NotReady, Outcome, Queue, ReplicaError, Request,
    RequestId,
};
use crate::fenced::{Answer, FenceTask, Ticket};
use crate::message::{Message, OpId, ReadResult, WriteResult};
use crate::overload::Shedding;
use crate::rule::FenceRule;
use crate::status::StalenessView;
use crate::stored::StoredObject;
use crate::target::Target;
use crate::turn::Timer;
use crate::turn::Turn;
use hedge::Hedging;
use notifying::Notifying;
use operations::{Operation, Operations};
use sharing::{Reader, Sharing};
use update::{Event, ForwardOp, Handover, Outbox, RecentForwards, StepPart, Task, Updates};

/// The state of all requests that this node coordinates.
#[derive(Debug)]
pub(crate) struct Coordinator {
    operations: Operations,
    updates: Updates,
    outbox: Outbox,
    wide: wide::Wide,
    /// The origins of the writes whose sibling the local replica is creating, by sibling number.
    siblings: BTreeMap<u64, Origin>,
    last_sibling: u64,
    handover: Handover,
    forwarded: RecentForwards,
    hedging: Hedging,
    sharing: Sharing,
    batched: batched_reads::BatchedReads,
    staleness: Staleness,
    shedding: Shedding,
    lww_counter: u64,
    /// The number of the last request that went to a leader.
    last_submission: u64,
    /// The stamp of the token that came with the request that is being admitted.
    fresh_after: Option<Hlc>,
}

/// The receiver of an operation's outcome.
#[derive(Debug)]
pub(crate) enum Origin {
    /// A client of this node.
    Client(RequestId),
    /// A node that forwarded its client's request.
    Forwarded(NodeId, OpId),
    /// This node's `fence`, which leads the request's group.
    Fenced(Box<Ticket>),
    /// A step of a slot's queue.
    Step(StepPart),
    /// A deletion that first has to read the versions that it deletes.
    DeleteOfRead(Box<Job>),
    /// Several reads that share one quorum read.
    Readers(Vec<Reader>),
    /// A request that is handled in a special way for the sake of keyspace notifications.
    Notifying(Box<Notifying>),
    /// A wide step, or a request that waits for one.
    Wide(Box<wide::Receiver>),
    /// No receiver. Used for read repair.
    Nobody,
}

impl Origin {
    /// Whether the request is the one that a client of this node has sent.
    fn is_of_client(&self) -> bool {
        matches!(self, Self::Client(_)) || matches!(self, Self::Notifying(it) if it.is_of_client())
    }

    /// Whether the outcome goes directly to clients, rather than to a write that depends on it.
    pub(crate) fn is_asked(&self) -> bool {
        matches!(self, Self::Client(_) | Self::Forwarded(..) | Self::Readers(_))
    }
}

/// An admitted request and the receiver of its outcome.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) origin: Origin,
    pub(crate) admitted: AdmittedRequest,
}

impl Coordinator {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            operations: Operations::new(seed),
            updates: Updates::default(),
            outbox: Outbox::default(),
            wide: wide::Wide::default(),
            siblings: BTreeMap::new(),
            last_sibling: 0,
            handover: Handover::default(),
            forwarded: RecentForwards::default(),
            hedging: Hedging::default(),
            sharing: Sharing::default(),
            batched: batched_reads::BatchedReads::default(),
            staleness: Staleness::new(seed),
            shedding: Shedding::default(),
            lww_counter: 0,
            last_submission: 0,
            fresh_after: None,
        }
    }

    /// The start time of the oldest request that may still send objects.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.operations.oldest().into_iter().chain(self.batched.oldest()).min()
    }

    /// The number of requests in progress.
    pub(crate) fn load(&self) -> usize {
        self.operations.len() + self.sharing.readers() + self.batched.len()
    }

    /// The share of requests currently rejected by load shedding, in thousandths.
    pub(crate) fn shed_per_mille(&self) -> u32 {
        self.shedding.share()
    }

    /// The results of the staleness checks.
    pub(crate) fn staleness(&self) -> StalenessView {
        self.staleness.view
    }

    /// Whether any updates are queued or running on this node.
    pub(crate) fn has_updates(&self) -> bool {
        !self.updates.is_empty() || self.wide.is_busy()
    }

    /// Whether any updates of one namespace are queued or running.
    pub(crate) fn has_updates_of(&self, namespace: moim_core::NamespaceId) -> bool {
        self.updates.has_any_of(namespace)
    }

    /// Whether any updates of one tree are queued or running.
    pub(crate) fn has_updates_in(&self, place: moim_core::merkle::Place, turn: &Turn) -> bool {
        let partitions = turn.partitions_in_force();
        let slots = partitions.partition(place.partition.get()).map(|at| partitions.slots(at));
        slots
            .is_some_and(|(first, last)| self.updates.has_any_between(place.namespace, first, last))
    }

    /// Loads an operation into the CPU cache before its reply is handled.
    pub(crate) fn prefetch(&self, id: OpId) -> usize {
        self.operations.prefetch(id)
    }

    /// The decoded object of a write operation, if `encoded` is the same buffer. This saves the
    /// local replica from decoding it again.
    pub(crate) fn written(&self, id: OpId, encoded: &Bytes) -> Option<OwnWrite> {
        let Some(Operation::Write(op)) = self.operations.get(id) else { return None };
        let is_same = std::ptr::eq(op.stored.encoded.as_ref(), encoded.as_ref());
        is_same.then(|| OwnWrite {
            target: op.admitted.target.clone(),
            stored: op.stored.clone(),
            is_admitted: op.intent == Intent::Write,
        })
    }

    /// The target of a read operation.
    pub(crate) fn read_target(&self, id: OpId) -> Option<Target> {
        self.operations.get(id)?.read().cloned()
    }
}

impl Coordinator {
    /// Called when a turn begins.
    pub(crate) fn begin_turn(&mut self, turn: &mut Turn) {
        self.sharing.begin_turn(turn.last_op());
        self.open_read_batches(turn);
        turn.heat.advance(turn.now.mono_ms, turn.stats.replica_requests);
        self.shedding.observe(turn.now.mono_ms, turn.queued_ms, &turn.options);
        self.advance_handover(turn);
    }

    /// Handles a client's request.
    pub(crate) fn on_request(&mut self, id: RequestId, request: Request, turn: &mut Turn) {
        if matches!(request.action, Action::Heat) {
            return self.begin_heat(Origin::Client(id), request.timeout_ms, turn);
        }
        if self.shedding.refuses() {
            let limit = u64::from(turn.options.turn_delay_target_ms);
            let failure = Failure::Overloaded { queue: Queue::TurnDelay, limit };
            return self.finish(Origin::Client(id), Outcome::Failed(failure), turn);
        }
        self.coordinate_for_client(id, request, turn);
    }

    /// Serves a request here, or forwards it to the node that must serve it. `allowed_bytes` is the forwarding node's limit
    /// for key and value, or 0 if this node's limit applies.
    pub(crate) fn coordinate(
        &mut self,
        origin: Origin,
        request: Request,
        allowed_bytes: u64,
        turn: &mut Turn,
    ) {
        // A stopping node rejects a forwarded request only after the requests that it accepted
        // earlier.
        let is_in_order = |failure: &Failure| {
            matches!(failure, Failure::NotReady(NotReady::Stopping))
                && (matches!(origin, Origin::Forwarded(..))
                    || (matches!(origin, Origin::Wide(_)) && turn.is_stopping()))
        };
        let refused = turn.admission().err().filter(|failure| !is_in_order(failure));
        let admitted = refused.map_or_else(|| self.admit(&request, allowed_bytes, turn), Err);
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err(failure) => return self.finish(origin, Outcome::Failed(failure), turn),
        };
        debug_assert!(admitted.sets.in_force > 0, "the request has no owner");
        if origin.is_of_client() && request.action.is_of_key() {
            turn.heat.count(&admitted.target);
            if let Err(failure) = admission::check_limit(&request, turn) {
                return self.finish(origin, Outcome::Failed(failure), turn);
            }
            if wide::is_special(&request, turn) {
                return self.begin_wide(Job { origin, admitted }, request, turn);
            }
        }
        let job = Job { origin, admitted };
        if turn.placement.is_consistent(request.namespace) && request.action.needs_leader() {
            // Only a node with another policy forwards such a request, and it could not decode the outcome.
            if let Origin::Forwarded(..) = job.origin {
                return self.finish(job.origin, Outcome::Failed(Failure::NoSuchNamespace), turn);
            }
            return self.submit(job, request, turn);
        }
        if let Action::Consistent(_) = request.action {
            return self.serve(job, request.action, turn);
        }
        if request.action.is_read() {
            turn.stats.reads += 1;
            if !request.action.is_serialised() {
                return self.serve(job, request.action, turn);
            }
        } else {
            turn.stats.writes += 1;
            self.begin_reads_before(&job.admitted.target, turn);
        }
        if Self::needs_fence(&job, &request.action, turn) {
            return self.begin_attempts(job, request, turn);
        }
        self.serve_or_forward(job, request, turn);
    }

    /// Whether a request goes to the leader of a fenced group. A node forwards only those that it has found no leader for.
    fn needs_fence(job: &Job, action: &Action, turn: &Turn) -> bool {
        let admitted = &job.admitted;
        action.is_serialised()
            && turn.fences()
            && admitted.has_fenced_steps()
            && !(action.is_read() && admitted.r.is_local() && !admitted.centres.is_empty())
            && !matches!(job.origin, Origin::Forwarded(..))
            && turn.keeps(FenceRule::Fence)
    }

    /// Coordinates a plain write or a merging step here, or forwards it to the node that must do so.
    fn serve_or_forward(&mut self, job: Job, request: Request, turn: &mut Turn) {
        if let Origin::Forwarded(..) = job.origin
            && let Some(failure) = self.refusal(&job.admitted, &request.action, turn)
        {
            return self.finish(job.origin, Outcome::Failed(failure), turn);
        }
        match self.next_coordinator(&job, &request.action, &[], turn) {
            Some(node) if node != turn.own() => {
                self.forward(ForwardOp::new(job, node, request, turn), turn);
            }
            _ => self.serve(job, request.action, turn),
        }
    }

    /// Coordinates a request on this node, or fails it if this node cannot.
    fn serve(&mut self, job: Job, action: Action, turn: &mut Turn) {
        debug_assert!(
            job.admitted.record <= turn.placement.version(),
            "the request refers to an unknown ring"
        );
        if !turn.has_room_for(&job.admitted, &action) {
            let failure = turn.disk_full();
            return self.finish(job.origin, Outcome::Failed(failure), turn);
        }
        if !Self::may_serve(&job.admitted, &action, turn) {
            let own = std::iter::once((turn.own(), ReplicaError::NotReady));
            let (w, needed) = (job.admitted.w, job.admitted.needs_w());
            let outcome = unavailable(Intent::Write, w, (needed, 0), own);
            return self.finish(job.origin, outcome, turn);
        }
        match action {
            Action::Get => self.read_or_share(job, turn),
            Action::Peek | Action::Fetch => self.begin_read(job, turn),
            Action::Idle => self.begin_idle(job, turn),
            Action::Put { value, expiry, context } => {
                self.begin_put(job, value, expiry, context, turn);
            }
            Action::Delete { context } => self.begin_delete(job, context, turn),
            Action::Update(update) => self.queue_update(job, Task::Update(update), turn),
            Action::Run(program) => self.queue_update(job, Task::Program(program), turn),
            Action::Pipeline(programs) => self.queue_update(job, Task::Pipeline(programs), turn),
            Action::Inspect => self.begin_inspect(job, turn),
            Action::Keys { from_hash, limit, .. } => {
                self.begin_listing(job, from_hash, limit, turn);
            }
            Action::Count { from } => self.begin_counting(job, from, turn),
            Action::Objects { query, allow_incomplete } => {
                self.begin_objects(job, query, allow_incomplete, turn);
            }
            Action::Heat => self.begin_heat(job.origin, None, turn),
            Action::Consistent(_) => {
                self.finish(job.origin, Outcome::Failed(Failure::NotConsistent), turn);
            }
        }
    }

    /// Delivers an outcome to its origin.
    pub(crate) fn finish(&mut self, origin: Origin, outcome: Outcome, turn: &mut Turn) {
        if let Origin::Readers(readers) = origin {
            return self.finish_readers(readers, &outcome, turn);
        }
        match &outcome {
            // The client's node counts the failure.
            _ if matches!(origin, Origin::Fenced(_) | Origin::Wide(_)) => {}
            Outcome::Failed(Failure::Unavailable { .. }) => turn.stats.unavailable += 1,
            Outcome::Failed(
                Failure::Timeout { .. } | Failure::Outranked { .. } | Failure::Undecided { .. },
            ) => {
                turn.stats.timeouts += 1;
            }
            Outcome::Failed(Failure::NoQuorum { .. }) => turn.stats.no_quorum += 1,
            Outcome::Failed(Failure::Overloaded { .. }) => turn.stats.overloaded += 1,
            _ => {}
        }
        if origin.is_of_client() {
            turn.limits.count_rejections(&outcome);
        }
        match origin {
            Origin::Client(id) => {
                let mut outcome = outcome;
                crate::program::detach_publications(&mut outcome, &mut |publication| {
                    turn.tasks.push_back(crate::turn::Task::Publish(publication));
                });
                turn.effects.push(Effect::Reply(id, outcome));
            }
            Origin::Forwarded(node, op) => {
                turn.send_plain(node, Message::ForwardReply { op, outcome });
            }
            Origin::Fenced(ticket) => turn.queue_fence(FenceTask::Ended(*ticket, outcome)),
            Origin::Step(part) => self.updates.note(part, Event::Ended(outcome)),
            Origin::DeleteOfRead(job) => self.finish(job.origin, outcome, turn),
            Origin::Notifying(notifying) => self.finish_notifying(*notifying, outcome, turn),
            Origin::Wide(receiver) => self.wide.note(*receiver, wide::Event::Ended(outcome)),
            Origin::Readers(_) | Origin::Nobody => {}
        }
    }

    /// Delivers the result of a read. Origins that continue with a write get the whole object.
    pub(crate) fn finish_read(
        &mut self,
        origin: Origin,
        object: Option<&StoredObject>,
        from_disk: bool,
        turn: &mut Turn,
    ) {
        match origin {
            Origin::Step(part) => {
                self.updates.note(part, Event::Read(object.cloned(), part.complete));
            }
            Origin::DeleteOfRead(job) => self.delete_what_was_read(*job, object, turn),
            Origin::Wide(receiver) => self.wide.note(*receiver, wide::Event::Read(object.cloned())),
            Origin::Readers(readers) => {
                self.sharing.answered(readers.len());
                for reader in readers {
                    self.finish_read(reader.origin, object, from_disk, turn);
                }
            }
            origin => {
                let found = Found { from_disk, ..turn.store.found(object, turn.now.wall_ms) };
                self.finish(origin, Outcome::Found(found), turn);
            }
        }
    }

    /// Reports the latency of a finished request to the rate limiter for background work. Read
    /// repairs are not reported, because no client waits for them.
    pub(crate) fn observe_latency(origin: &Origin, started_mono_ms: u64, turn: &mut Turn) {
        let mut observe = |started_mono_ms| {
            let latency_ms = turn.now.mono_ms.saturating_sub(started_mono_ms);
            turn.rate_limiter.observe(turn.now.mono_ms, latency_ms);
        };
        match origin {
            Origin::Nobody => {}
            Origin::Readers(readers) => {
                for reader in readers {
                    observe(reader.started_mono_ms);
                }
            }
            _ => observe(started_mono_ms),
        }
    }

    /// Ends an operation whose deadline has passed. Returns whether it belongs to the coordinator.
    pub(crate) fn on_deadline(&mut self, id: OpId, turn: &mut Turn) -> bool {
        match self.operations.remove(id) {
            Some(Operation::Write(write)) => self.write_deadline(write, turn),
            Some(Operation::Read(read)) => self.read_deadline(id, *read, turn),
            Some(Operation::Forward(forward)) => self.forward_deadline(*forward, turn),
            Some(Operation::Listing(listing)) => self.listing_deadline(*listing, turn),
            Some(Operation::Inspect(inspect)) => self.inspect_deadline(*inspect, turn),
            Some(Operation::Counting(counting)) => self.counting_deadline(*counting, turn),
            Some(Operation::Objects(objects)) => self.objects_deadline(*objects, turn),
            Some(Operation::Heat(heat)) => self.heat_deadline(*heat, turn),
            Some(Operation::Idle(idle)) => self.end_idle(*idle, turn),
            Some(Operation::Staleness(check)) => self.end_staleness(&check),
            Some(Operation::Submission(op)) => self.submission_deadline(*op, turn),
            Some(Operation::Attempt(op)) => self.attempts_deadline(*op, turn),
            Some(Operation::Load(op)) => self.load_deadline(*op),
            None => return false,
        }
        true
    }

    /// Ends all operations, because the node has halted.
    pub(crate) fn end_all(&mut self, turn: &mut Turn) {
        loop {
            self.dissolve_read_batches(turn);
            for id in self.operations.ids() {
                self.on_deadline(id, turn);
            }
            // A request that waits for a lock ends through an event. An earlier event can start another operation.
            if !self.deliver_wide_events(turn) {
                return;
            }
        }
    }

    /// Stops all operations from waiting for `node`, which will send no more replies.
    pub(crate) fn give_up_on(&mut self, node: NodeId, turn: &mut Turn) {
        self.dissolve_read_batches(turn);
        for id in self.operations.ids() {
            let waits = match self.operations.get(id) {
                Some(Operation::Write(write)) => write.waits_for(node),
                Some(Operation::Read(read)) => read.waits_for(node),
                Some(Operation::Forward(forward)) => forward.node == node,
                Some(Operation::Listing(listing)) => listing.waits_for(node),
                Some(Operation::Inspect(inspect)) => inspect.waits_for(node),
                Some(Operation::Counting(counting)) => counting.waits_for(node),
                Some(Operation::Objects(objects)) => objects.waits_for(node),
                Some(Operation::Heat(heat)) => heat.waits_for(node),
                Some(Operation::Idle(idle)) => idle.waits_for(node),
                Some(Operation::Staleness(check)) => check.waits_for(node),
                Some(Operation::Submission(op)) => op.waits_for(node),
                Some(Operation::Attempt(op)) => op.waits_for(node),
                Some(Operation::Load(op)) => op.waits_for(node),
                None => false,
            };
            if waits {
                self.refused(id, node, ReplicaError::Unreachable, turn);
            }
        }
    }

    /// Records that `node` failed its part of an operation. Returns whether the operation belongs
    /// to the coordinator.
    pub(crate) fn refused(
        &mut self,
        id: OpId,
        node: NodeId,
        why: ReplicaError,
        turn: &mut Turn,
    ) -> bool {
        match self.operations.get(id) {
            Some(Operation::Write(_)) => self.write_refused(id, node, why, turn),
            Some(Operation::Read(_)) => self.read_refused(id, node, why, turn),
            Some(Operation::Forward(_)) => self.forward_lost(id, turn),
            Some(Operation::Listing(_)) => self.on_keys_reply(node, id, Err(why), turn),
            Some(Operation::Inspect(_)) => self.inspect_refused(id, node, why, turn),
            Some(Operation::Counting(_)) => self.on_count_reply(node, id, Err(why), turn),
            Some(Operation::Objects(_)) => self.on_objects_reply(node, id, Err(why), turn),
            Some(Operation::Heat(_)) => self.on_heat_reply(node, id, Err(why), turn),
            Some(Operation::Idle(_)) => self.idle_reply(node, id, &ReadResult::Refused(why), turn),
            Some(Operation::Staleness(_)) => self.staleness_refused(id, node),
            Some(Operation::Submission(_)) => self.submission_lost(id, turn),
            Some(Operation::Attempt(_)) => self.on_attempt_answer(id, Answer::Unknown, turn),
            Some(Operation::Load(_)) => {
                self.on_load_reply(node, id, WriteResult::Refused(why), turn);
            }
            None => return false,
        }
        true
    }

    /// Registers an operation and sets the timer for its deadline.
    pub(crate) fn register(
        &mut self,
        deadline_mono_ms: u64,
        operation: Operation,
        turn: &mut Turn,
    ) -> OpId {
        let id = turn.next_op();
        self.operations.insert(id, operation);
        turn.timers.set(deadline_mono_ms, Timer::Deadline(id));
        id
    }
}

#[cfg(test)]
mod tests;
