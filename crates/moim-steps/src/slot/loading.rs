//! Steps that wait for large collections.
//!
//! A step that may change a large collection runs only when W owners have it in memory (`quorums/owner_loads`). A
//! request runs only if enough of its time is left for the write. So a slow load fails a request without any effect.
//!
//! A load must not hold up the other keys of its queue. A step that waits long for one is *set aside* with the requests that
//! name its key, and the queue goes on with the others. Later requests for the key join that step. Each request is rejected
//! when its own time becomes too short. When the load has ended, the others return to the front of the queue, and a new
//! step reads their keys again. A step of a group is also set aside if it waits long for pages.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::object::{Collection, Header};
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::message::OpId;
use moim_protocol::mutations::Mutation;
use moim_replication::quorums::{Origin, QueueId, Quorums, SLOW_MS, StepEvent, StepPart};
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::turn::{Timer, Turn};

use super::Slots;
use super::step::Step;
use super::waiter::Waiter;

/// A request that may write a large collection needs this part of its timeout for the write.
const WRITE_TIME_PART: u64 = 3;

/// It never needs more than this many milliseconds.
const WRITE_MS_MAX: u64 = 2_000;

/// Loading and indexing a collection of this many elements may have made the turn's clock stale.
const SLOW_ELEMENTS: u64 = 10_000;

/// A step of a group may wait for pages for this many milliseconds while other requests wait for it.
const DEFERRED_MS: u64 = 5;

/// A request that has been set aside this often stays in its step.
const SET_ASIDE_MAX: u8 = 4;

/// A step's state concerning large collections.
#[derive(Debug, Default)]
pub(super) struct StepLoads {
    /// Whether one of the step's requests may write.
    pub(super) may_write: bool,
    /// The positions of the large collections whose elements the step has.
    large: BTreeSet<usize>,
    /// The states that the owners were asked to load: the position, the digest and the operation.
    asked: Vec<(usize, u128, OpId)>,
    /// The step does not run in the turns of this millisecond.
    stale_mono_ms: Option<u64>,
    /// Whether a request was rejected for lack of time. Its client will probably retry.
    has_rejected: bool,
    /// Whether the step has stopped waiting for a load, and only writes what it has run.
    pub(super) is_cut_short: bool,
    /// Since when the step's first request has waited for pages.
    pub(super) deferred_mono_ms: Option<u64>,
}

/// A request's state concerning large collections.
#[derive(Debug, Default)]
pub(super) struct WaiterLoads {
    times_set_aside: u8,
    /// The collections that were loaded for the request. They stay in memory until it ends.
    kept: Option<Arc<[Collection]>>,
}

/// A step that was set aside, with the key of the collection that it waits for. Without a key, it waits for copies.
#[derive(Debug)]
pub(super) struct Aside {
    key: Option<Bytes>,
    pub(super) step: Box<Step>,
    /// The earliest time at which one of the step's requests stops waiting.
    until_mono_ms: u64,
}

impl Waiter {
    /// The time after which too little of the request's timeout is left to run it on a large collection.
    fn latest_start_mono_ms(&self) -> u64 {
        let AdmittedRequest { started_mono_ms, deadline_mono_ms, .. } = self.admitted;
        let timeout_ms = deadline_mono_ms.saturating_sub(started_mono_ms);
        let needed_ms_max = if self.may_write() { WRITE_MS_MAX } else { SLOW_MS };
        deadline_mono_ms - (timeout_ms / WRITE_TIME_PART).min(needed_ms_max)
    }

    /// Whether the request goes to the next owner if this node's fetch turns out to be slow.
    fn may_pass_on(&self) -> bool {
        matches!(&self.origin, Origin::Fenced(ticket) if ticket.may_pass_on)
    }

    /// The failure of a request that has not run because of a load.
    fn still_loading(&self, turn: &Turn) -> Outcome {
        let missing = std::iter::once((turn.own(), ReplicaError::CatchUp));
        unavailable(Intent::Read, self.admitted.w, (self.admitted.needs_w(), 0), missing)
    }
}

impl Aside {
    pub(super) fn completing(mut step: Box<Step>) -> Self {
        step.loads.deferred_mono_ms = None;
        Self { key: None, step, until_mono_ms: u64::MAX }
    }

    /// Adds a request to the step that waits for one of its keys. Returns the request if there is no such step.
    pub(super) fn add(all: &mut [Self], waiter: Waiter) -> Option<Waiter> {
        let Some(aside) =
            all.iter_mut().find(|aside| aside.key.as_ref().is_some_and(|key| waiter.names(key)))
        else {
            return Some(waiter);
        };
        aside.until_mono_ms = aside.until_mono_ms.min(waiter.latest_start_mono_ms());
        aside.step.pending.push_back(waiter);
        None
    }
}

impl Step {
    /// Records the collection at this position, if it is large and the step has its elements.
    pub(super) fn note_large(
        &mut self,
        at: usize,
        it: &Collection,
        was_indexed: bool,
        turn: &Turn,
    ) {
        if !it.is_large() || !it.has_elements() {
            return;
        }
        self.loads.large.insert(at);
        if !was_indexed && !it.is_paged() && it.size().elements >= SLOW_ELEMENTS {
            self.loads.stale_mono_ms = Some(turn.now.mono_ms);
        }
    }

    /// Whether the step must wait for the next turn to learn how much time its requests have left.
    pub(super) fn has_stale_clock(&self, turn: &Turn) -> bool {
        self.loads.stale_mono_ms == Some(turn.now.mono_ms)
    }

    /// The failure for a request whose write could outlast its deadline.
    pub(super) fn lack_of_time(&self, waiter: &Waiter, turn: &Turn) -> Option<Outcome> {
        // After an earlier attempt, no failure may say that nothing was written.
        if self.loads.asked.is_empty() || self.attempts > 1 || !waiter.may_write() {
            return None;
        }
        (turn.now.mono_ms > waiter.latest_start_mono_ms()).then(|| waiter.still_loading(turn))
    }

    pub(super) fn note_rejection(&mut self) {
        self.loads.has_rejected = true;
    }

    /// Lets the owners drop the collections that the step's requests have not changed.
    pub(super) fn release_unchanged(&self, turn: &mut Turn) {
        for &(at, _, op) in &self.loads.asked {
            let target = self.target_at(at);
            if !self.keys.is_changed(target.key()) && !self.loads.has_rejected {
                let admitted = AdmittedRequest { target, ..self.admitted.clone() };
                Quorums::release_owner_loads(op, &admitted, turn);
            }
        }
    }

    fn large_at(&self, at: usize) -> Option<&Collection> {
        self.part(self.target_at(at).key())?.held.as_ref().and_then(Header::large)
    }
}

impl Slots {
    /// Asks the owners to load this node's copy of a large collection whose elements the step is about to get. The read
    /// usually finds that state, so the step need not ask afterwards.
    pub(super) fn load_ahead(step: &mut Step, at: usize, quorums: &mut Quorums, turn: &mut Turn) {
        if !step.loads.may_write {
            return;
        }
        let target = step.target_at(at);
        let held = turn.store.peek_header(&target.data_key);
        let Some(own) = held.as_ref().and_then(Header::large) else { return };
        // An exclusive step keeps only the collections that it has reserved.
        let is_in_use = !step.memory.is_exclusive
            && turn
                .store
                .large
                .find(own.digest())
                .is_some_and(|it| it.is_indexed() || it.is_paged());
        if (step.parts[at].is_reserved || is_in_use) && turn.placement.owns(&target) {
            Self::load_at_owners(step, at, own, quorums, turn);
        }
    }

    /// Asks the owners to load the large collections that the step has read. Returns whether the step must wait.
    pub(super) fn load_what_was_read(
        step: &mut Step,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> bool {
        if !step.loads.may_write {
            return false;
        }
        for at in step.loads.large.clone() {
            let Some(read) = step.large_at(at).filter(|it| it.has_elements()).cloned() else {
                continue;
            };
            Self::load_at_owners(step, at, &read, quorums, turn);
        }
        step.is_waiting()
    }

    fn load_at_owners(
        step: &mut Step,
        at: usize,
        wanted: &Collection,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let is_asked = step.loads.asked.iter().any(|it| (it.0, it.1) == (at, wanted.digest()));
        if is_asked || turn.has_bug(Mutation::OwnersLoadLate) {
            return;
        }
        let admitted = AdmittedRequest { target: step.target_at(at), ..step.admitted.clone() };
        let expects_load =
            step.pending.front().is_none_or(|first| first.loads.times_set_aside == 0);
        let op = quorums.begin_owner_loads(
            step.part_at(at, false),
            admitted,
            wanted,
            expects_load,
            turn,
        );
        step.awaited += 1;
        step.loads.asked.push((at, wanted.digest(), op));
    }

    /// Handles a slow load of the key at position `at`. Returns the step unless it was set aside.
    pub(super) fn set_aside(
        &mut self,
        mut step: Box<Step>,
        at: usize,
        turn: &mut Turn,
    ) -> Option<Box<Step>> {
        let is_worn = |waiter: &Waiter| waiter.loads.times_set_aside >= SET_ASIDE_MAX;
        if step.attempts > 1 || (!step.has_results && step.pending.front().is_none_or(is_worn)) {
            return Some(step);
        }
        if step.has_results {
            // The request that needs the collection starts the next step, which can be set aside.
            (step.number, step.awaited) = (self.next_step_number(), 0);
            step.loads.is_cut_short = true;
            return Some(step);
        }
        step.loads.deferred_mono_ms = None;
        self.put_aside(step, at, turn);
        None
    }

    /// Handles a step that has paused. Returns the step unless it was set aside, because it waits for pages and other
    /// requests of its group wait for it.
    pub(super) fn set_deferred_aside(
        &mut self,
        step: Box<Step>,
        turn: &mut Turn,
    ) -> Option<Box<Step>> {
        let is_slow = |since_ms| since_ms + DEFERRED_MS <= turn.now.mono_ms;
        let has_others = || step.pending.len() > 1 || !self.queues[&step.queue].waiting.is_empty();
        if step.checking.is_none()
            || step.has_results
            || !step.loads.deferred_mono_ms.is_some_and(is_slow)
            || !has_others()
        {
            return Some(step);
        }
        let is_needed = |&&at: &&usize| {
            step.pending.front().is_some_and(|it| it.names(step.parts[at].target.key()))
        };
        let large = &step.loads.large;
        let at = large.iter().find(is_needed).or_else(|| large.last()).copied().unwrap_or(0);
        self.put_aside(step, at, turn);
        None
    }

    fn put_aside(&mut self, mut step: Box<Step>, at: usize, turn: &mut Turn) {
        let key = step.target_at(at).shared_key();
        let queue = self.queues.get_mut(&step.queue).expect("a step has a queue");
        let has_begun = step.rounds > 0 || step.loads.deferred_mono_ms.is_some();
        let finder = step.pending.pop_front_if(|it| has_begun || !it.wanted.is_empty());
        let (mut staying, others): (VecDeque<_>, VecDeque<_>) =
            step.pending.drain(..).partition(|waiter| waiter.names(&key));
        if let Some(finder) = finder {
            staying.push_front(finder);
        }
        others.into_iter().rev().for_each(|waiter| queue.waiting.push_front(waiter));
        step.pending = staying;
        step.abandon(turn);
        queue.aside.push(Aside { key: Some(key), step, until_mono_ms: 0 });
    }

    /// Returns the requests that were set aside for pages to their queue, unless the pages are still being computed.
    /// They run after the step that has started meanwhile.
    pub(super) fn resume_deferred(&mut self, id: QueueId, quorums: &mut Quorums, turn: &mut Turn) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let pager = &turn.store.pages.pager;
        let is_deferred = |aside: &Aside| aside.step.loads.deferred_mono_ms.is_some();
        let is_ready = |aside: &mut Aside| {
            let awaited = aside.step.pending.front().map(|it| it.wanted.awaited_computations);
            is_deferred(aside) && awaited.is_none_or(|it| pager.has_computed(it))
        };
        let ready: Vec<Aside> = queue.aside.extract_if(.., is_ready).collect();
        if queue.aside.iter().any(is_deferred) && !self.paused.contains(&id) {
            self.pause(id, turn);
        }
        for aside in ready {
            self.end_aside(id, *aside.step, quorums, turn);
            quorums.step_events().push_back(super::wake(id));
        }
    }

    /// Rejects the requests of a queue that cannot wait any longer for their loads, and sets the timer for the next one.
    pub(super) fn watch_aside(&mut self, id: QueueId, quorums: &mut Quorums, turn: &mut Turn) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let (now_ms, mut late) = (turn.now.mono_ms, Vec::new());
        for aside in queue.aside.iter_mut().filter(|aside| aside.until_mono_ms <= now_ms) {
            let is_slow = turn.has_slow_fetch(aside.step.admitted.target.place());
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
            turn.timers.set(at_ms, Timer::Updates);
        }
        for waiter in late {
            let failed = waiter.still_loading(turn);
            self.answer_waiter(waiter, failed, quorums, turn);
        }
    }

    /// Passes an event to a step that was set aside, and ends that step after its last one.
    pub(super) fn take_aside_event(
        &mut self,
        part: StepPart,
        event: StepEvent,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let Some(queue) = self.queues.get_mut(&part.queue) else { return };
        let Some(at) = queue.aside.iter().position(|it| it.step.number == part.step) else {
            return;
        };
        queue.aside[at].step.take_event(part.at, event, &self.budget, turn);
        if !queue.aside[at].step.is_waiting() {
            let step = queue.aside.remove(at).step;
            self.end_aside(part.queue, *step, quorums, turn);
        }
    }

    /// Returns the requests of a step to its queue. If the step has failed, so do those that it began with.
    fn end_aside(&mut self, id: QueueId, mut step: Step, quorums: &mut Quorums, turn: &mut Turn) {
        if step.is_writing {
            return self.answer_written(&mut step, quorums, turn);
        }
        let large = step.loads.large.iter().filter_map(|&at| step.large_at(at));
        let kept: Arc<[Collection]> = large.cloned().collect();
        while let Some(mut waiter) = step.pending.pop_back() {
            let is_in_time = waiter.admitted.deadline_mono_ms <= step.admitted.deadline_mono_ms;
            if let Some(failed) = step.failed.clone().filter(|_| is_in_time) {
                self.answer_waiter(waiter, failed, quorums, turn);
                continue;
            }
            waiter.loads.times_set_aside = waiter.loads.times_set_aside.saturating_add(1);
            waiter.loads.kept = Some(Arc::clone(&kept));
            let queue = self.queues.get_mut(&id).expect("a step has a queue");
            queue.waiting.push_front(waiter);
        }
    }
}
