//! Queues requests, and advances the queues whose steps have events.

use moim_commands::program::ScriptEngine;
use moim_protocol::api::{Failure, NotReady, Outcome, Queue};
use moim_protocol::consensus::Ballot;
use moim_replication::quorums::{Job, Lane, QueueId, Quorums, StepEvent};
use moim_state::node_state::NodeState;

use super::budget::Budget;
use super::kind::Phase;
use super::progress::Progress;
use super::queues::{Aside, Queues, StepQueue, wake};
use super::step::Step;
use super::waiter::{Task, Waiter};

/// A longer round than this many milliseconds does not make a group's steps grow any further.
const ROUND_MS_MAX: u64 = 60;

impl Queues {
    /// Appends a request to its queue.
    pub(crate) fn queue_update(
        &mut self,
        job: Job,
        mut task: Task,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let Job { origin, admitted } = job;
        if let Task::Pipeline(programs) = &mut task {
            programs.truncate(self.wake_ups.runnable(admitted.target.namespace, programs, state));
        }
        let id = QueueId::of(&origin, &admitted.target, state);
        let limit = state.options.updates_per_slot_max;
        // The leader limits the requests of a group.
        if !matches!(id.1, Lane::Group(..))
            && self.by_id.get(&id).map_or(0, StepQueue::len) >= limit
        {
            let failure = Failure::Overloaded { queue: Queue::UpdatesPerSlot, limit: limit as u64 };
            return quorums.finish(origin, Outcome::Failed(failure), state);
        }
        let queue = self.by_id.entry(id).or_default();
        if queue.step.is_none() && queue.waiting.is_empty() {
            quorums.step_events().push_back(wake(id));
        }
        let waiter = Waiter::new(origin, admitted, task, state);
        self.requests += usize::from(!waiter.is_own_attempt(state));
        queue.waiting.push_back(waiter);
    }

    /// Starts, runs and ends steps as far as their events allow. Returns whether anything happened, in which case there
    /// may be messages for this node's own replica.
    pub(crate) fn advance_steps(
        &mut self,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> bool {
        let Self { budget, paused, aside_timers, .. } = self;
        let events = quorums.step_events();
        if budget.mono_ms != state.now.mono_ms {
            *budget = Budget { mono_ms: state.now.mono_ms, ..Budget::default() };
            paused.drain(..).rev().for_each(|id| events.push_front(wake(id)));
            while let Some(&(_, id)) = aside_timers.first().filter(|it| it.0 <= state.now.mono_ms) {
                aside_timers.pop_first();
                events.push_back(wake(id));
            }
        }
        self.end_gathering(quorums, state);
        let has_work = self.answer_synced(quorums, state)
            || !quorums.step_events().is_empty()
            || quorums.has_unsent_writes();
        while let Some((key_id, event)) = quorums.step_events().pop_front() {
            let Some(queue) = self.by_id.get_mut(&key_id.queue) else { continue };
            let mut step = queue.step.take();
            if let (Some(step), StepEvent::Finished(_)) = (&step, &event)
                && let Phase::Proposed { mono_ms } = *step.phase()
            {
                queue.round_ms = ROUND_MS_MAX.min(state.now.mono_ms - mono_ms);
            }
            match (step.as_mut().filter(|step| step.number == key_id.step), event) {
                (_, StepEvent::Wake) => {
                    if let Some(step) = &mut step {
                        self.watch_own_loads(step, quorums, state);
                    }
                }
                (Some(_), StepEvent::Slow) => {
                    step = step.and_then(|it| self.set_aside(it, key_id.at, state));
                }
                (Some(step), StepEvent::Differs(keys)) => self.run_again(step, &keys, state),
                (Some(step), event) => {
                    step.note_reported_locks(key_id, state);
                    step.take_event(key_id.at, event, &self.budget, state);
                }
                (None, event) => self.take_aside_event(key_id, event, quorums, state),
            }
            self.advance_queue(key_id.queue, step, scripts, quorums, state);
            self.watch_aside(key_id.queue, quorums, state);
            self.resume_deferred(key_id.queue, quorums, state);
        }
        quorums.send_atomic_writes(state);
        has_work
    }

    /// Advances a queue until it has to wait.
    fn advance_queue(
        &mut self,
        id: QueueId,
        mut running: Option<Box<Step>>,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        while let Some(mut step) = running.take().or_else(|| self.next_step(id, quorums, state)) {
            let progress = self.advance_step(&mut step, scripts, quorums, state);
            let queue = self.by_id.get_mut(&id).expect("a step has a queue");
            queue.value_bytes = step.memory.kept_bytes / step.key_reads.len().max(1) as u64;
            step.take_postponed().rev().for_each(|waiter| queue.waiting.push_front(waiter));
            match progress {
                Progress::Ended => {
                    step.abandon(state);
                    self.unpark_after(&step, state);
                }
                Progress::Completes => {
                    self.unpark_after(&step, state);
                    let queue = self.by_id.get_mut(&id).expect("a step has a queue");
                    queue.aside.push(Aside::completing(step));
                }
                Progress::Waits => return queue.step = Some(step),
                Progress::Paused => {
                    self.pause(id, state);
                    if let Some(step) = self.set_deferred_aside(step, state) {
                        self.by_id.get_mut(&id).expect("a step has a queue").step = Some(step);
                        return;
                    }
                }
            }
        }
    }

    /// Takes the requests of the next step from a queue. Removes the queue if it is empty.
    fn next_step(
        &mut self,
        id: QueueId,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> Option<Box<Step>> {
        if self.keeps_gathering(id, state) {
            return None;
        }
        let number = self.next_step_number();
        loop {
            let queue = self.by_id.get_mut(&id)?;
            let Some(first) = queue.waiting.front() else {
                if queue.aside.is_empty() && queue.syncing.is_empty() {
                    self.by_id.remove(&id);
                }
                return None;
            };
            if first.has_gained_group() {
                let waiter = queue.waiting.pop_front()?;
                self.pass_on(waiter, quorums, state);
                continue;
            }
            // A group's ballot keeps two leaders apart, so it needs no handover.
            let is_held = !self.released
                && !matches!(id.1, Lane::Group(..))
                && first.admitted.owners.contains(&state.own());
            if is_held || (first.is_late && !queue.aside.is_empty()) {
                return None;
            }
            // A stopping node rejects late requests only now, when the earlier ones are done.
            // Otherwise the next owner would serve the slot while this node still does.
            let refusal = match &state.halted {
                _ if first.is_late || first.has_lost_group(state) => {
                    Some(Failure::NotReady(NotReady::Stopping))
                }
                Some(reason) => Some(Failure::Stopped(reason.clone())),
                None => first.timeout(state),
            };
            let Some(refusal) = refusal else {
                let share = self.memory.another();
                self.last_serial += 1;
                let step = Step::take(id, (number, self.last_serial), queue, share, state);
                if step.pending.is_empty() {
                    continue;
                }
                return Some(Box::new(step));
            };
            let waiter = queue.waiting.pop_front()?;
            self.answer_waiter(waiter, Outcome::Failed(refusal), quorums, state);
        }
    }

    /// Ends the waiting requests of earlier ballots, and their step if it is still reading. They can no longer take effect,
    /// and an outage may have lost the step's messages. The requests of the new ballot must not wait for them.
    pub(crate) fn drop_deposed_step(
        &mut self,
        id: QueueId,
        ballot: Ballot,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let is_deposed = |step: &mut Box<Step>| {
            step.is_waiting()
                && !step.phase().is_writing()
                && step.kind.fenced().is_some_and(|it| it.step.ballot < ballot)
        };
        let Some(queue) = self.by_id.get_mut(&id) else { return };
        let mut deposed = Vec::new();
        if let Some(mut step) = queue.step.take_if(is_deposed) {
            deposed.extend(step.ran.drain(..).chain(step.pending.drain(..)));
            step.abandon(state);
            quorums.step_events().push_back(wake(id));
        }
        let is_outdated = |waiter: &mut Waiter| waiter.ballot().is_some_and(|it| it < ballot);
        deposed.extend(std::iter::from_fn(|| queue.waiting.pop_front_if(is_outdated)));
        for waiter in deposed {
            let failure = Failure::NotReady(NotReady::Stopping);
            self.answer_waiter(waiter, Outcome::Failed(failure), quorums, state);
        }
    }
}
