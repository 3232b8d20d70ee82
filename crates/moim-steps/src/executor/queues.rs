//! The queues of a node, and the requests that wait in them or beside them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use moim_commands::KeySet;
use moim_core::maps::SlabMap;
use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, Outcome, Request};
use moim_protocol::message::OpId;
use moim_protocol::route::Voting;
use moim_protocol::target::Target;
use moim_replication::quorums::{Lane, Origin, QueueId, Quorums, StepEvent, StepKeyId};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, Timer};

use super::budget::{Budget, Share};
use super::contested::Contested;
use super::expiries::Expiries;
use super::step::Step;
use super::waiter::Waiter;

/// The queues that have work.
#[derive(Debug, Default)]
pub struct Queues {
    pub(super) by_id: BTreeMap<QueueId, StepQueue>,
    pub(super) last_step: u32,
    /// The serial number of the last step that has latched its keys.
    pub(super) last_serial: u64,
    pub(super) contested: Contested,
    /// The requests that wait for the locks of wide steps.
    pub(super) parked: BTreeMap<(QueueId, Slot), Parked>,
    /// The steps that wait for their groups, or for a key on this node's disk.
    pub(super) awaited: SlabMap<OpId, StepKeyId>,
    pub(super) unsynced: VecDeque<Unsynced>,
    pub(super) gathering: Vec<Gathering>,
    /// Queues whose steps wait for a new budget.
    pub(super) paused: Vec<QueueId>,
    /// When a queue has a request that must stop waiting for a load.
    pub(super) aside_timers: BTreeSet<(u64, QueueId)>,
    pub(super) budget: Budget,
    /// The memory of the large collections that steps hold. Each step has a share of it.
    pub(super) memory: Share,
    pub(super) wake_ups: moim_state::node_state::wake_ups::WakeUps,
    /// Requests that are not answered yet, in all queues and steps, without this node's attempts.
    pub(super) requests: usize,
    /// Whether steps of the slots that this node owns may start (see `handover`).
    pub(super) released: bool,
}

#[derive(Debug, Default)]
pub(super) struct StepQueue {
    pub(super) waiting: VecDeque<Waiter>,
    pub(super) step: Option<Box<Step>>,
    /// The steps that wait for large collections.
    pub(super) aside: Vec<Aside>,
    /// The large collections that a single voter is syncing, and the requests that name them. Their
    /// read would wait for the disk, and hold up the queue.
    pub(super) syncing: BTreeMap<Bytes, Vec<Waiter>>,
    /// The time that the group's last round has taken, up to [`ROUND_MS_MAX`].
    pub(super) round_ms: u64,
    /// The average size of the values that the last step has read.
    pub(super) value_bytes: u64,
}

impl StepQueue {
    /// The number of requests that wait for a step or for a large collection.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.aside.iter().map(|it| it.step.pending.len()).sum::<usize>()
    }
}

/// A step that was set aside, with the key of the collection that it waits for. Without a key, it waits for copies.
#[derive(Debug)]
pub(super) struct Aside {
    pub(super) key: Option<Bytes>,
    pub(super) step: Box<Step>,
    /// The earliest time at which one of the step's requests stops waiting.
    pub(super) until_mono_ms: u64,
}

/// The requests that wait for the locks of one slot, and the keys that they need.
#[derive(Debug, Default)]
pub(super) struct Parked {
    pub(super) waiters: Vec<Waiter>,
    /// When the first of them must get more time or fail.
    pub(super) due_mono_ms: Option<u64>,
    pub(super) claimed: KeySet,
}

/// The requests of a step that has ended, and whose batch is not durable yet.
#[derive(Debug)]
pub(super) struct Unsynced {
    pub(super) queue: QueueId,
    pub(super) large_keys: Vec<Bytes>,
    pub(super) batch: BatchId,
    pub(super) waiters: Vec<Waiter>,
    /// The number of requests that ran before the step's first edit.
    pub(super) before_edits: usize,
    pub(super) expiries: Expiries,
    /// The cache cannot drop a large collection before its write is durable.
    pub(super) _memory: Share,
}

/// A queue whose next round cannot leave before a batch is durable.
#[derive(Debug)]
pub(super) struct Gathering {
    pub(super) queue: QueueId,
    pub(super) batch: BatchId,
    /// When the queue stops waiting, if a request waits.
    pub(super) until_mono_ms: Option<u64>,
}

/// The event that lets a queue continue.
pub(super) fn wake(id: QueueId) -> (StepKeyId, StepEvent) {
    (StepKeyId::new(id, 0, 0, false), StepEvent::Wake)
}

impl Queues {
    /// The number of requests that are waiting or running.
    pub(crate) fn len(&self) -> usize {
        self.requests
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty() && self.parked.is_empty() && self.unsynced.is_empty()
    }

    /// Whether the queue of any slot of a tree has work.
    pub fn has_any_in(&self, place: moim_core::merkle::Place, state: &NodeState) -> bool {
        let partitions = state.partitions_in_force();
        let slots = partitions.partition(place.partition.get()).map(|at| partitions.slots(at));
        slots.is_some_and(|(first, last)| self.has_any_between(place.namespace, first, last))
    }

    /// Whether a request of this namespace waits or runs.
    pub fn has_any_of(&self, namespace: NamespaceId) -> bool {
        self.by_id.keys().any(|id| id.0 == namespace)
            || self.unsynced.iter().any(|it| it.queue.0 == namespace)
    }

    /// Whether a request with such a namespace and such voters waits or runs.
    pub(crate) fn has_work_in(&self, is_such: impl Fn(NamespaceId, Voting) -> bool) -> bool {
        let mut queues = self.by_id.keys().chain(self.parked.keys().map(|(id, _)| id));
        queues.any(|id| {
            is_such(id.0, if let Lane::Group(_, it) = id.1 { it } else { Voting::Merging })
        })
    }

    pub(crate) fn has_any_between(&self, namespace: NamespaceId, first: Slot, last: Slot) -> bool {
        let [first, last] = [first, last].map(|slot| QueueId(namespace, Lane::Slot(slot)));
        self.by_id.range(first..=last).next().is_some()
    }

    pub(super) fn next_step_number(&mut self) -> u32 {
        self.last_step = self.last_step.wrapping_add(1);
        self.last_step
    }

    /// Lets `place` update the owners of every request and step.
    pub(crate) fn place_anew(
        &mut self,
        mut place: impl FnMut(&mut AdmittedRequest),
        quorums: &mut Quorums,
    ) {
        for (&id, queue) in &mut self.by_id {
            queue.waiting.iter_mut().for_each(|waiter| place(&mut waiter.admitted));
            let steps = queue.step.iter_mut().chain(queue.aside.iter_mut().map(|it| &mut it.step));
            steps.flat_map(|step| step.places()).for_each(&mut place);
            quorums.step_events().push_back(wake(id));
        }
    }

    /// Whether a request for this key's slot waits or runs.
    pub(crate) fn has(&self, target: &Target, state: &NodeState) -> bool {
        self.by_id.contains_key(&QueueId::of_slot(target, state))
    }

    /// Whether any slot whose owners match `is_such` has a waiting or running request.
    pub(crate) fn has_any(&self, is_such: impl Fn(&[NodeId]) -> bool) -> bool {
        let is_of_slot = |id: &QueueId| !matches!(id.1, Lane::Group(..));
        let parked = self.parked.iter().filter(|((id, _), _)| is_of_slot(id));
        parked.flat_map(|(_, it)| &it.waiters).any(|waiter| is_such(&waiter.admitted.owners))
            || self.by_id.iter().filter(|(id, _)| is_of_slot(id)).any(|(_, queue)| {
                let step = queue.step.as_ref().or_else(|| Some(&queue.aside.first()?.step));
                let running = step.map(|step| &step.admitted);
                let first = running.or_else(|| Some(&queue.waiting.front()?.admitted));
                first.is_some_and(|admitted| is_such(&admitted.owners))
            })
    }

    /// Promises a node the wake-ups that its request asks for.
    pub(crate) fn note_waiting(&mut self, node: NodeId, request: &Request, state: &NodeState) {
        for program in request.action.programs() {
            self.wake_ups.note_ahead((node, request.namespace), program, state);
        }
    }

    /// Makes the clients that wait for keys on this node ask again.
    pub(crate) fn wake_all(&mut self, state: &mut NodeState) {
        self.wake_ups.wake_all(state);
    }

    /// Steps of the slots that this node owns do not start until [`Self::release`].
    pub(crate) fn hold(&mut self) {
        self.released = false;
    }

    pub(crate) fn release(&mut self, quorums: &mut Quorums) {
        self.released = true;
        quorums.step_events().extend(self.by_id.keys().map(|&id| wake(id)));
    }

    /// Whether every queue waits for something that will happen: a read, a load, a write, a new budget or the handover.
    pub(crate) fn gets_on(&self) -> bool {
        self.by_id.iter().all(|(id, queue)| match &queue.step {
            Some(step) => step.is_waiting() || self.paused.contains(id),
            None => {
                !self.released
                    || !queue.aside.is_empty()
                    || !queue.syncing.is_empty()
                    || self.gathering.iter().any(|it| it.queue == *id)
            }
        })
    }

    /// Wakes a queue in the next millisecond.
    pub(super) fn pause(&mut self, id: QueueId, state: &mut NodeState) {
        if self.paused.is_empty() {
            state.timers.set(state.now.mono_ms + 1, Timer::Updates);
        }
        self.paused.push(id);
    }

    pub(super) fn answer_waiter(
        &mut self,
        waiter: Waiter,
        mut outcome: Outcome,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        debug_assert!(!matches!(waiter.origin, Origin::Step(_)), "steps are not nested");
        self.requests -= usize::from(!waiter.is_own_attempt(state));
        // The leader's `fence` knows whether a fenced request can still run again.
        if !matches!(waiter.origin, Origin::Fenced(_)) {
            state.publish_ticketed(&mut outcome);
        }
        quorums.finish(waiter.origin, outcome, state);
    }
}
