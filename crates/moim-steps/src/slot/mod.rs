//! Serialises read-modify-write requests. Each fenced group has one queue on its leader. Merging steps have one queue for
//! each hash slot, on its first reachable owner.
//!
//! The owner works through a queue in *steps*. A step takes the waiting requests, reads their keys
//! once at R, runs the requests in order, and writes the changes at W. A replica stores all keys of
//! a step in one batch, or none of them. A *fenced* step first gets the votes of a majority
//! (`fence`). A *merging* step writes at once, and merges with the steps of other nodes.
//!
//! A write that depends on the value that was read is a *revision* of that value. Any later blind
//! write supersedes a revision, so an acknowledged `SET` is never undone by a command that did not
//! see it.
//!
//! A finished read or write only queues a [`StepEvent`]. [`Slots::advance_updates`] handles the
//! events after the turn has processed all its inputs. One step therefore takes all requests of a
//! turn, and no step starts inside another.
//!
//! | file | contents |
//! |---|---|
//! | `moved` | passing on a step whose slot has moved to other nodes |
//! | `unsynced` | the replies that wait for the disk of a single voter |
//! | `waiter` | a request in a queue or a step |
//! | `step` | the state of one step, and reading its keys |
//! | `running` | running its requests |
//! | `checking` | reading this node's copies, which the other owners confirm |
//! | `high_levels` | reading at a write level above a majority |
//! | `culprits` | failing only the requests that a bad key concerns |
//! | `memory` | loading the large collections that a step needs, within a limit for all steps |
//! | `loading` | waiting for large collections, while the queue serves other keys |
//! | `locks` | the requests of wide steps, and the requests that wait for their locks |
//! | `parts` | preparing and finishing the parts of wide steps |
//! | `stream_ids` | unique ids for a stream whose own copy a step has not read |
//! | `watch` | checking whether a watched key has changed |
//! | `expiry` | announcing expired keys, and removing the expired fields of hashes |
//! | `commit` | writing the changes of a step |
//! | `proposal` | proposing them to the group instead, if the step is fenced |
//! | `collection` | making the next state of a hash, set, sorted set or list |

mod checking;
mod collection;
mod commit;
mod culprits;
mod expiry;
mod high_levels;
mod loading;
mod locks;
mod memory;
mod moved;
mod parts;
mod proposal;
mod running;
mod step;
mod stream_ids;
mod unsynced;
mod waiter;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use moim_commands::program::ScriptEngine;
use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Failure, NotReady, Outcome, Queue};
use moim_protocol::message::OpId;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Lane, Origin, QueueId, Quorums, StepEvent, StepPart};
use moim_state::admitted::AdmittedRequest;
use moim_state::turn::{Timer, Turn};

use loading::Aside;
pub(crate) use proposal::use_majority;
use step::{Progress, Step};
pub(crate) use waiter::Task;
use waiter::Waiter;
pub(crate) use watch::is_unchanged;

/// The work that steps may do in one millisecond of the node's clock, in nanoseconds. Steps beyond it wait for the next
/// turn, so that the node keeps answering its peers and other clients.
const TURN_WORK_NS_MAX: u64 = 5_000_000;

/// A longer round than this many milliseconds does not make a group's steps grow any further.
const ROUND_MS_MAX: u64 = 60;

/// The event that lets a queue continue.
fn wake(id: QueueId) -> (StepPart, StepEvent) {
    (StepPart::new(id, 0, 0, false), StepEvent::Wake)
}

#[derive(Debug, Default)]
struct SlotQueue {
    waiting: VecDeque<Waiter>,
    step: Option<Box<Step>>,
    /// The steps that wait for large collections.
    aside: Vec<Aside>,
    /// The time that the group's last round has taken, up to [`ROUND_MS_MAX`].
    round_ms: u64,
    /// The average size of the values that the last step has read.
    value_bytes: u64,
}

impl SlotQueue {
    /// The number of requests that wait for a step or for a large collection.
    fn len(&self) -> usize {
        self.waiting.len() + self.aside.iter().map(|it| it.step.pending.len()).sum::<usize>()
    }
}

/// The work that steps have done in one millisecond. Scripts count separately, so that they cannot starve commands.
#[derive(Debug, Default)]
struct Budget {
    mono_ms: u64,
    command_ns: u64,
    script_ns: u64,
    /// Whether a step has found no memory for its collections. Paused steps run first, so later ones must not take any.
    is_memory_awaited: bool,
}

impl Budget {
    fn spent_ns(&mut self, is_script: bool) -> &mut u64 {
        if is_script { &mut self.script_ns } else { &mut self.command_ns }
    }

    fn is_spent(&mut self, is_script: bool) -> bool {
        *self.spent_ns(is_script) >= TURN_WORK_NS_MAX
    }
}

/// The queues that have work.
#[derive(Debug, Default)]
pub struct Slots {
    queues: BTreeMap<QueueId, SlotQueue>,
    last_step: u32,
    /// The serial number of the last step that has marked its keys.
    last_serial: u64,
    contested: checking::Contested,
    /// The requests that wait for the locks of wide steps.
    parked: BTreeMap<(QueueId, Slot), locks::Parked>,
    /// The steps that wait for their groups, or for a key on this node's disk.
    awaited: BTreeMap<OpId, StepPart>,
    unsynced: VecDeque<unsynced::Unsynced>,
    /// Queues whose steps wait for a new budget.
    paused: Vec<QueueId>,
    /// When a queue has a request that must stop waiting for a load.
    aside_timers: BTreeSet<(u64, QueueId)>,
    budget: Budget,
    /// The memory of the large collections that steps hold. Each step has a share of it.
    memory: memory::Share,
    wake_ups: moim_state::turn::wake_ups::WakeUps,
    /// Requests that are not answered yet, in all queues and steps.
    requests: usize,
    /// Whether steps of the slots that this node owns may start (see `handover`).
    released: bool,
}

impl Slots {
    /// The number of requests that are waiting or running.
    pub(super) fn len(&self) -> usize {
        self.requests
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.parked.is_empty() && self.unsynced.is_empty()
    }

    /// Whether the queue of any slot of a tree has work.
    pub fn has_any_in(&self, place: moim_core::merkle::Place, turn: &Turn) -> bool {
        let partitions = turn.partitions_in_force();
        let slots = partitions.partition(place.partition.get()).map(|at| partitions.slots(at));
        slots.is_some_and(|(first, last)| self.has_any_between(place.namespace, first, last))
    }

    /// Whether a request of this namespace waits or runs.
    pub fn has_any_of(&self, namespace: NamespaceId) -> bool {
        self.queues.keys().any(|id| id.0 == namespace)
            || self.unsynced.iter().any(|it| it.namespace == namespace)
    }

    pub(super) fn has_any_between(&self, namespace: NamespaceId, first: Slot, last: Slot) -> bool {
        let [first, last] = [first, last].map(|slot| QueueId(namespace, Lane::Slot(slot)));
        self.queues.range(first..=last).next().is_some()
    }

    fn next_step_number(&mut self) -> u32 {
        self.last_step = self.last_step.wrapping_add(1);
        self.last_step
    }

    /// Lets `place` update the owners of every request and step.
    pub(super) fn place_anew(
        &mut self,
        mut place: impl FnMut(&mut AdmittedRequest),
        quorums: &mut Quorums,
    ) {
        for (&id, queue) in &mut self.queues {
            queue.waiting.iter_mut().for_each(|waiter| place(&mut waiter.admitted));
            let steps = queue.step.iter_mut().chain(queue.aside.iter_mut().map(|it| &mut it.step));
            steps.flat_map(|step| step.places()).for_each(&mut place);
            quorums.step_events().push_back(wake(id));
        }
    }

    /// Whether a request for this key's slot waits or runs.
    pub(crate) fn has(&self, target: &Target, turn: &Turn) -> bool {
        self.queues.contains_key(&QueueId::of_slot(target, turn))
    }

    /// Whether any slot whose owners match `is_such` has a waiting or running request.
    pub(crate) fn has_any(&self, is_such: impl Fn(&[NodeId]) -> bool) -> bool {
        let is_of_slot = |id: &QueueId| !matches!(id.1, Lane::Group(_));
        let parked = self.parked.iter().filter(|((id, _), _)| is_of_slot(id));
        parked.flat_map(|(_, it)| &it.waiters).any(|waiter| is_such(&waiter.admitted.owners))
            || self.queues.iter().filter(|(id, _)| is_of_slot(id)).any(|(_, queue)| {
                let step = queue.step.as_ref().or_else(|| Some(&queue.aside.first()?.step));
                let running = step.map(|step| &step.admitted);
                let first = running.or_else(|| Some(&queue.waiting.front()?.admitted));
                first.is_some_and(|admitted| is_such(&admitted.owners))
            })
    }

    /// Makes the clients that wait for keys on this node ask again.
    pub(crate) fn wake_all(&mut self, turn: &mut Turn) {
        self.wake_ups.wake_all(turn);
    }

    /// Steps of the slots that this node owns do not start until [`Self::release`].
    pub(crate) fn hold(&mut self) {
        self.released = false;
    }

    pub(crate) fn release(&mut self, quorums: &mut Quorums) {
        self.released = true;
        quorums.step_events().extend(self.queues.keys().map(|&id| wake(id)));
    }

    /// Whether every queue waits for something that will happen: a read, a load, a write, a new budget or the handover.
    pub(crate) fn gets_on(&self) -> bool {
        self.queues.iter().all(|(id, queue)| match &queue.step {
            Some(step) => step.is_waiting() || self.paused.contains(id),
            None => !self.released || !queue.aside.is_empty(),
        })
    }
}

impl Slots {
    /// Appends a request to its queue.
    pub(super) fn queue_update(
        &mut self,
        job: Job,
        mut task: Task,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let Job { origin, admitted } = job;
        if let Task::Pipeline(programs) = &mut task {
            programs.truncate(self.wake_ups.runnable(admitted.target.namespace, programs, turn));
        }
        let id = QueueId::of(&origin, &admitted.target, turn);
        let limit = turn.options.updates_per_slot_max;
        // The leader limits the requests of a group.
        if !matches!(id.1, Lane::Group(_))
            && self.queues.get(&id).map_or(0, SlotQueue::len) >= limit
        {
            let failure = Failure::Overloaded { queue: Queue::UpdatesPerSlot, limit: limit as u64 };
            return quorums.finish(origin, Outcome::Failed(failure), turn);
        }
        let queue = self.queues.entry(id).or_default();
        if queue.step.is_none() && queue.waiting.is_empty() {
            quorums.step_events().push_back(wake(id));
        }
        queue.waiting.push_back(Waiter::new(origin, admitted, task, turn));
        self.requests += 1;
    }

    /// Starts, runs and ends steps as far as their events allow. Returns whether anything happened, in which case there
    /// may be messages for this node's own replica.
    pub(crate) fn advance_updates(
        &mut self,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> bool {
        let Self { budget, paused, aside_timers, .. } = self;
        let events = quorums.step_events();
        if budget.mono_ms != turn.now.mono_ms {
            *budget = Budget { mono_ms: turn.now.mono_ms, ..Budget::default() };
            paused.drain(..).rev().for_each(|id| events.push_front(wake(id)));
            while let Some(&(_, id)) = aside_timers.first().filter(|it| it.0 <= turn.now.mono_ms) {
                aside_timers.pop_first();
                events.push_back(wake(id));
            }
        }
        let has_work = self.answer_synced(quorums, turn)
            || !quorums.step_events().is_empty()
            || quorums.has_unsent_writes();
        while let Some((part, event)) = quorums.step_events().pop_front() {
            let Some(queue) = self.queues.get_mut(&part.queue) else { continue };
            let mut step = queue.step.take();
            if let (Some(step), StepEvent::Finished(_)) = (&step, &event)
                && let Some(checking) = &step.checking
            {
                queue.round_ms = ROUND_MS_MAX.min(turn.now.mono_ms - checking.proposed_mono_ms);
            }
            match (step.as_mut().filter(|step| step.number == part.step), event) {
                (_, StepEvent::Wake) => {
                    if let Some(step) = &mut step {
                        self.watch_own_loads(step, quorums, turn);
                    }
                }
                (Some(_), StepEvent::Slow) => {
                    step = step.and_then(|it| self.set_aside(it, part.at, turn));
                }
                (Some(step), StepEvent::Differs(keys)) => self.run_again(step, &keys, turn),
                (Some(step), event) => {
                    step.note_reported_locks(part, turn);
                    step.take_event(part.at, event, &self.budget, turn);
                }
                (None, event) => self.take_aside_event(part, event, quorums, turn),
            }
            self.advance_queue(part.queue, step, scripts, quorums, turn);
            self.watch_aside(part.queue, quorums, turn);
            self.resume_deferred(part.queue, quorums, turn);
        }
        quorums.send_atomic_writes(turn);
        has_work
    }

    /// Advances a queue until it has to wait.
    fn advance_queue(
        &mut self,
        id: QueueId,
        mut running: Option<Box<Step>>,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        while let Some(mut step) = running.take().or_else(|| self.next_step(id, quorums, turn)) {
            let progress = self.advance_step(&mut step, scripts, quorums, turn);
            let queue = self.queues.get_mut(&id).expect("a step has a queue");
            queue.value_bytes = step.memory.kept_bytes / step.parts.len().max(1) as u64;
            step.take_postponed().rev().for_each(|waiter| queue.waiting.push_front(waiter));
            match progress {
                Progress::Ended => {
                    step.abandon(turn);
                    self.unpark_after(&step, turn);
                }
                Progress::Completes => {
                    self.unpark_after(&step, turn);
                    let queue = self.queues.get_mut(&id).expect("a step has a queue");
                    queue.aside.push(Aside::completing(step));
                }
                Progress::Waits => return queue.step = Some(step),
                Progress::Paused => {
                    self.pause(id, turn);
                    if let Some(step) = self.set_deferred_aside(step, turn) {
                        self.queues.get_mut(&id).expect("a step has a queue").step = Some(step);
                        return;
                    }
                }
            }
        }
    }

    /// Wakes a queue in the next millisecond.
    fn pause(&mut self, id: QueueId, turn: &mut Turn) {
        if self.paused.is_empty() {
            turn.timers.set(turn.now.mono_ms + 1, Timer::Updates);
        }
        self.paused.push(id);
    }

    /// Takes the requests of the next step from a queue. Removes the queue if it is empty.
    fn next_step(
        &mut self,
        id: QueueId,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> Option<Box<Step>> {
        let number = self.next_step_number();
        loop {
            let queue = self.queues.get_mut(&id)?;
            let Some(first) = queue.waiting.front() else {
                if queue.aside.is_empty() {
                    self.queues.remove(&id);
                }
                return None;
            };
            if first.has_gained_group() {
                let waiter = queue.waiting.pop_front()?;
                self.pass_on(waiter, quorums, turn);
                continue;
            }
            // A group's ballot keeps two leaders apart, so it needs no handover.
            let is_held = !self.released
                && !matches!(id.1, Lane::Group(_))
                && first.admitted.owners.contains(&turn.own());
            if is_held || (first.is_late && !queue.aside.is_empty()) {
                return None;
            }
            // A stopping node rejects late requests only now, when the earlier ones are done.
            // Otherwise the next owner would serve the slot while this node still does.
            let refusal = match &turn.halted {
                _ if first.is_late || first.has_lost_group(turn) => {
                    Some(Failure::NotReady(NotReady::Stopping))
                }
                Some(reason) => Some(Failure::Stopped(reason.clone())),
                None => first.timeout(turn),
            };
            let Some(refusal) = refusal else {
                let share = self.memory.another();
                self.last_serial += 1;
                let step = Step::take(id, (number, self.last_serial), queue, share, turn);
                if step.pending.is_empty() {
                    continue;
                }
                return Some(Box::new(step));
            };
            let waiter = queue.waiting.pop_front()?;
            self.answer_waiter(waiter, Outcome::Failed(refusal), quorums, turn);
        }
    }

    fn answer_waiter(
        &mut self,
        waiter: Waiter,
        mut outcome: Outcome,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        debug_assert!(!matches!(waiter.origin, Origin::Step(_)), "steps are not nested");
        self.requests -= 1;
        // The leader's `fence` knows whether a fenced request can still run again.
        if !matches!(waiter.origin, Origin::Fenced(_)) {
            turn.publish_ticketed(&mut outcome);
        }
        quorums.finish(waiter.origin, outcome, turn);
    }
}
