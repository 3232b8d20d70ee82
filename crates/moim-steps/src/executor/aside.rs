//! Sets a step aside while it waits for a large collection.
//!
//! A load must not hold up the other keys of its queue. A step that waits long for one is *set aside* with the requests that
//! name its key, and the queue goes on with the others. Later requests for the key join that step. Each request is rejected
//! when its own time becomes too short. When the load has ended, the others return to the front of the queue, and a new
//! step reads their keys again. A step of a group is also set aside if it waits long for pages.

use std::collections::VecDeque;
use std::sync::Arc;

use moim_core::object::Collection;
use moim_replication::quorums::{QueueId, Quorums, SLOW_MS, StepEvent, StepKeyId};
use moim_state::node_state::{NodeState, Timer};

use super::kind::Phase;
use super::queues::{Aside, Queues, wake};
use super::step::Step;
use super::waiter::Waiter;

/// A step of a group may wait for pages for this many milliseconds while other requests wait for it.
const DEFERRED_MS: u64 = 5;

/// A request that has been set aside this often stays in its step.
const SET_ASIDE_MAX: u8 = 4;

impl Aside {
    pub(super) fn completing(mut step: Box<Step>) -> Self {
        step.loads.deferred_mono_ms = None;
        Self { key: None, step, until_mono_ms: u64::MAX }
    }
}

impl Queues {
    /// Handles a slow load of the key at position `at`. Returns the step unless it was set aside.
    pub(super) fn set_aside(
        &mut self,
        mut step: Box<Step>,
        at: usize,
        state: &mut NodeState,
    ) -> Option<Box<Step>> {
        let is_worn = |waiter: &Waiter| waiter.loads.times_set_aside >= SET_ASIDE_MAX;
        if step.kind.superseded() > 0
            || (!step.has_results && step.pending.front().is_none_or(is_worn))
        {
            return Some(step);
        }
        if step.has_results {
            // The request that needs the collection starts the next step, which can be set aside.
            (step.number, step.awaited) = (self.next_step_number(), 0);
            step.enter(Phase::CutShort);
            return Some(step);
        }
        step.loads.deferred_mono_ms = None;
        self.put_aside(step, at, state);
        None
    }

    /// Handles a step that has paused. Returns the step unless it was set aside, because it waits for pages and other
    /// requests of its group wait for it.
    pub(super) fn set_deferred_aside(
        &mut self,
        step: Box<Step>,
        state: &mut NodeState,
    ) -> Option<Box<Step>> {
        let is_slow = |since_ms| since_ms + DEFERRED_MS <= state.now.mono_ms;
        let has_others = || step.pending.len() > 1 || !self.by_id[&step.queue].waiting.is_empty();
        if !step.kind.is_fenced()
            || step.has_results
            || !step.loads.deferred_mono_ms.is_some_and(is_slow)
            || !has_others()
        {
            return Some(step);
        }
        let is_needed = |&&at: &&usize| {
            step.pending.front().is_some_and(|it| it.names(step.key_reads[at].target.key()))
        };
        let large = &step.loads.large;
        let at = large.iter().find(is_needed).or_else(|| large.last()).copied().unwrap_or(0);
        self.put_aside(step, at, state);
        None
    }

    fn put_aside(&mut self, mut step: Box<Step>, at: usize, state: &mut NodeState) {
        let key = step.target_at(at).shared_key();
        let queue = self.by_id.get_mut(&step.queue).expect("a step has a queue");
        let has_begun = step.rounds > 0 || step.loads.deferred_mono_ms.is_some();
        let finder = step.pending.pop_front_if(|it| has_begun || !it.wanted.is_empty());
        let (mut staying, others): (VecDeque<_>, VecDeque<_>) =
            step.pending.drain(..).partition(|waiter| waiter.names(&key));
        if let Some(finder) = finder {
            staying.push_front(finder);
        }
        others.into_iter().rev().for_each(|waiter| queue.waiting.push_front(waiter));
        step.pending = staying;
        step.abandon(state);
        queue.aside.push(Aside { key: Some(key), step, until_mono_ms: 0 });
    }

    /// Returns the requests that were set aside for pages to their queue, unless the pages are still being computed.
    /// They run after the step that has started meanwhile.
    pub(super) fn resume_deferred(
        &mut self,
        id: QueueId,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let Some(queue) = self.by_id.get_mut(&id) else { return };
        let pager = &state.store.pages.pager;
        let is_deferred = |aside: &Aside| aside.step.loads.deferred_mono_ms.is_some();
        let is_ready = |aside: &mut Aside| {
            let awaited = aside.step.pending.front().map(|it| it.wanted.awaited_computations);
            is_deferred(aside) && awaited.is_none_or(|it| pager.has_computed(it))
        };
        let ready: Vec<Aside> = queue.aside.extract_if(.., is_ready).collect();
        if queue.aside.iter().any(is_deferred) && !self.paused.contains(&id) {
            self.pause(id, state);
        }
        for aside in ready {
            self.end_aside(id, *aside.step, quorums, state);
            quorums.step_events().push_back(wake(id));
        }
    }

    /// Rejects the requests of a queue that cannot wait any longer for their loads, and sets the timer for the next one.
    pub(super) fn watch_aside(
        &mut self,
        id: QueueId,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let Some(queue) = self.by_id.get_mut(&id) else { return };
        let (now_ms, mut late) = (state.now.mono_ms, Vec::new());
        for aside in queue.aside.iter_mut().filter(|aside| aside.until_mono_ms <= now_ms) {
            let is_slow = state.has_slow_fetch(aside.step.admitted.target.place());
            let pending = &mut aside.step.pending;
            for waiter in std::mem::take(pending) {
                if waiter.latest_start_mono_ms() <= now_ms || (is_slow && waiter.may_pass_on()) {
                    late.push(waiter);
                } else {
                    pending.push_back(waiter);
                }
            }
            let starts = pending.iter().map(Waiter::latest_start_mono_ms);
            let next_look = pending.iter().any(Waiter::may_pass_on).then_some(now_ms + SLOW_MS);
            aside.until_mono_ms = starts.chain(next_look).min().unwrap_or(u64::MAX);
        }
        let next_ms = queue.aside.iter().map(|aside| aside.until_mono_ms).min();
        if let Some(at_ms) = next_ms.filter(|&at_ms| at_ms < u64::MAX)
            && self.aside_timers.insert((at_ms, id))
        {
            state.timers.set(at_ms, Timer::Updates);
        }
        for waiter in late {
            let failed = waiter.still_loading(state);
            self.answer_waiter(waiter, failed, quorums, state);
        }
    }

    /// Passes an event to a step that was set aside, and ends that step after its last one.
    pub(super) fn take_aside_event(
        &mut self,
        key_id: StepKeyId,
        event: StepEvent,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let Some(queue) = self.by_id.get_mut(&key_id.queue) else { return };
        let Some(at) = queue.aside.iter().position(|it| it.step.number == key_id.step) else {
            return;
        };
        queue.aside[at].step.take_event(key_id.at, event, &self.budget, state);
        if !queue.aside[at].step.is_waiting() {
            let step = queue.aside.remove(at).step;
            self.end_aside(key_id.queue, *step, quorums, state);
        }
    }

    /// Returns the requests of a step to its queue. If the step has failed, so do those that it began with.
    fn end_aside(
        &mut self,
        id: QueueId,
        mut step: Step,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        if step.phase().is_writing() {
            return self.answer_written(&mut step, quorums, state);
        }
        let large = step.loads.large.iter().filter_map(|&at| step.large_at(at));
        let kept: Arc<[Collection]> = large.cloned().collect();
        while let Some(mut waiter) = step.pending.pop_back() {
            let is_in_time = waiter.admitted.deadline_mono_ms <= step.admitted.deadline_mono_ms;
            if let Some(failed) = step.failed.clone().filter(|_| is_in_time) {
                self.answer_waiter(waiter, failed, quorums, state);
                continue;
            }
            waiter.loads.times_set_aside = waiter.loads.times_set_aside.saturating_add(1);
            waiter.loads.kept = Some(Arc::clone(&kept));
            let queue = self.by_id.get_mut(&id).expect("a step has a queue");
            queue.waiting.push_front(waiter);
        }
    }
}
