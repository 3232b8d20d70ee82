//! One step: the requests that it took from a queue, the keys that it reads, and its progress.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::Keys;
use moim_commands::program::{Access, ScriptEngine};
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::message::fence::StepId;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Conflict;
use moim_protocol::program::Program;
use moim_protocol::rule::FenceRule;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Lane, Origin, QueueId, Quorums, StepEvent, StepPart};
use moim_state::admitted::AdmittedRequest;
use moim_state::locks::parts::PartRequest;
use moim_state::turn::{Turn, field_deadline_ms};

use super::checking::Checking;
use super::commit::SingleWrite;
use super::expiry::Expiries;
use super::high_levels::HighRead;
use super::loading::{Aside, StepLoads};
use super::locks::StepLocks;
use super::memory::{Memory, Share};
use super::proposal::Fencing;
use super::running::Stop;
use super::waiter::{Task, Waiter};
use super::{Budget, SlotQueue, Slots};
use crate::read_limits::keys_at_once;
use crate::runner;

/// A step takes no further request once it has this many keys or requests. It also reads at most so many keys at once.
const STEP_KEYS: usize = 1_024;

/// A step of a group may take that many again for each this many milliseconds that the last round has taken.
const KEYS_MS: u64 = 4;

/// A step takes no further request once its values probably have this many bytes. It would postpone that request after
/// reading its keys, and each following step would read them again.
const READ_BYTES: u64 = 8 << 20;

/// A key that a step reads.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) target: Target,
    pub(super) held: Option<Header>,
    /// The time up to which `held` includes every write of the key.
    pub(super) complete: Hlc,
    /// Whether the step has reserved memory for the elements of the key's large collection.
    pub(super) is_reserved: bool,
    /// Whether the step must read the key from a majority, even if it reads other keys from this node.
    pub(super) needs_quorum: bool,
    pub(super) high_read: HighRead,
    /// The next state of a paged collection. It is made before the step's first write, because that can fail.
    pub(super) revised: Option<StoredObject>,
}

/// Why [`Slots::advance_step`] returned.
pub(super) enum Progress {
    /// The step waits for reads or writes.
    Waits,
    /// The step waits for the next turn's budget.
    Paused,
    /// The step has taken effect, and only waits for the further copies that its level needs.
    Completes,
    /// All of its requests are answered or postponed.
    Ended,
}

/// A batch of requests from one queue, which share one round of reads and one round of
/// writes.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) queue: QueueId,
    /// Identifies the step in its events.
    pub(super) number: u32,
    /// The owners and levels of its requests, and the latest of their deadlines.
    pub(super) admitted: AdmittedRequest,
    /// Requests that have not run yet.
    pub(super) pending: VecDeque<Waiter>,
    /// Requests that have run and wait for the step's writes.
    pub(super) ran: Vec<Waiter>,
    /// Requests that go back to the front of the queue.
    pub(super) postponed: VecDeque<Waiter>,
    pub(super) fencing: Option<Box<Fencing>>,
    pub(super) checking: Option<Box<Checking>>,
    pub(super) keys: Keys,
    pub(super) expiries: Expiries,
    pub(super) loads: StepLoads,
    pub(super) locks: StepLocks,
    pub(super) parts: Vec<Part>,
    pub(super) positions: BTreeMap<Bytes, usize>,
    /// The number of parts whose reads have started.
    asked: usize,
    /// Reads or writes that have not ended.
    pub(super) awaited: usize,
    pub(super) memory: Memory,
    pub(super) reply_bytes: u64,
    /// Whether any program has finished.
    pub(super) has_results: bool,
    /// How often the current program has been undone for unread keys.
    pub(super) rounds: u32,
    /// Until this time, the step waits for a new budget instead of postponing its requests.
    pub(super) until_mono_ms: u64,
    pub(super) is_writing: bool,
    /// The write of the last attempt, if the step writes one key and runs again when that write is
    /// superseded.
    pub(super) written: Option<SingleWrite>,
    pub(super) attempts: u32,
    /// The outcome of the first read or write that failed.
    pub(super) failed: Option<Outcome>,
    /// The positions of the keys that have made the step fail before it could have any effect.
    pub(super) culprits: Vec<usize>,
}

impl Step {
    /// Takes requests from the front of a queue, which must not be empty. Those that need a collection which is being
    /// loaded join the step that waits for it.
    pub(super) fn take(
        id: QueueId,
        (number, serial): (u32, u64),
        queue: &mut SlotQueue,
        share: Share,
        turn: &Turn,
    ) -> Self {
        let SlotQueue { waiting, aside, round_ms, value_bytes, .. } = queue;
        let first = waiting.front().expect("a step starts with a request");
        let mut step = Self::new(id, number, first.admitted.clone(), share, turn);
        step.memory.is_exclusive = !first.wanted.is_empty() || first.needs_all_memory;
        if let Origin::Fenced(ticket) = &first.origin {
            let id = StepId { ballot: ticket.ballot, number: serial };
            let checking = Some(Checking::new(ticket.group, id, &first.admitted, turn));
            step.fence(Fencing::new(ticket.group, ticket.ballot), checking, turn);
        }
        // A full disk rejects a whole step that adds data. The other requests of a group must still be able to free space.
        let is_of_group = step.checking.is_some();
        let is_alone =
            step.memory.is_exclusive || (is_of_group && Quorums::lacks_room(&step.admitted, turn));
        // A group has one step for each round, so its steps grow with the time that a round takes.
        let keys_max = STEP_KEYS * usize::try_from(*round_ms / KEYS_MS + 1).unwrap_or(1);
        step.until_mono_ms = turn.now.mono_ms + *round_ms / 2;
        let requests_max = if is_alone { 1 } else { keys_max };
        let fitting_keys = usize::try_from(READ_BYTES / (*value_bytes).max(1)).unwrap_or(keys_max);
        let keys_max = keys_max.min(fitting_keys.max(2));
        // A command that is rejected for lack of room must not make a lock request fail.
        let terms = |it: &Waiter| {
            (it.admitted.r, it.admitted.w, it.ballot(), it.is_lock_request() && turn.is_any_full())
        };
        let first_terms = terms(first);
        let mut skipped = Vec::new();
        let expected = waiting.len().min(requests_max);
        step.pending.reserve_exact(expected);
        step.ran.reserve_exact(expected);
        step.parts.reserve(expected);
        while step.pending.len() < requests_max
            && step.parts.len() < keys_max
            && skipped.len() < if is_of_group { STEP_KEYS } else { 1 }
            && let Some(waiter) = waiting.pop_front_if(|it| !it.is_late && !it.has_gained_group())
        {
            if terms(&waiter) != first_terms {
                skipped.push(waiter);
                continue;
            }
            let Some(waiter) = Aside::add(aside, waiter) else { continue };
            let deadline = &mut step.admitted.deadline_mono_ms;
            *deadline = waiter.admitted.deadline_mono_ms.max(*deadline);
            step.add(waiter, turn);
        }
        skipped.into_iter().rev().for_each(|waiter| waiting.push_front(waiter));
        step.memory.has_several = step.pending.len() > 1;
        if let Lane::Slot(slot) = id.1
            && turn.store.locks.has_locks(id.0, slot)
        {
            step.want_locks(slot, turn);
        }
        step
    }

    /// Makes this a fenced step of a request's group.
    fn fence(&mut self, fencing: Fencing, checking: Option<Box<Checking>>, turn: &Turn) {
        self.fencing = Some(Box::new(fencing));
        // A fenced write is never restamped, so it must see the version that it replaces.
        if turn.keeps(FenceRule::Undeclared) {
            self.keys.read_before_writes();
        }
        let has_slots =
            turn.placement.policy(self.queue.0).is_some_and(|it| it.only_slot().is_none());
        if let Some(checking) = checking.as_ref().filter(|_| has_slots) {
            self.keys
                .serve_group(turn.partitions_in_force(), Arc::clone(checking.scope.partitions()));
        }
        self.checking = checking;
    }

    fn new(
        queue: QueueId,
        number: u32,
        admitted: AdmittedRequest,
        share: Share,
        turn: &Turn,
    ) -> Self {
        let is_first = turn.placement.is_first_leader(admitted.target.place())
            || turn.has_bug(Mutation::IdsShareLane);
        let keys = runner::new_keys((queue.0, admitted.target.key()), is_first, |it| it, turn);
        Self {
            queue,
            number,
            admitted,
            pending: VecDeque::new(),
            ran: Vec::new(),
            postponed: VecDeque::new(),
            fencing: None,
            checking: None,
            keys,
            expiries: Expiries::default(),
            loads: StepLoads::default(),
            locks: StepLocks::default(),
            parts: Vec::new(),
            positions: BTreeMap::new(),
            asked: 0,
            awaited: 0,
            memory: Memory::new(share),
            reply_bytes: 0,
            has_results: false,
            rounds: 0,
            until_mono_ms: 0,
            is_writing: false,
            written: None,
            attempts: 1,
            failed: None,
            culprits: Vec::new(),
        }
    }

    /// Starts the step again with the same requests. They keep their results until they run again.
    pub(super) fn restart(&mut self, turn: &Turn) {
        let fresh = Self::new(
            self.queue,
            self.number,
            self.admitted.clone(),
            self.memory.share.another(),
            turn,
        );
        let old = std::mem::replace(self, fresh);
        (self.written, self.attempts) = (old.written, old.attempts);
        self.memory.has_several = old.memory.has_several;
        if let Some(fencing) = old.fencing {
            self.fence(Fencing::new(fencing.group, fencing.ballot), old.checking, turn);
        }
        old.ran.into_iter().for_each(|waiter| self.add(waiter, turn));
        if let Some(key) = self.written.as_ref().map(|written| written.key.clone()) {
            self.want(&key, turn);
        }
    }

    fn add(&mut self, mut waiter: Waiter, turn: &Turn) {
        self.cut_at_other_slot(&mut waiter);
        if let Task::Update(_) = waiter.task {
            self.want(&waiter.admitted.target.shared_key(), turn);
        }
        let needs_reads = self.fencing.is_some()
            || self.admitted.conflict != Conflict::Lww
            || self.keys.events_need_reads();
        self.expiries.removes_fields |= waiter.origin.is_deadline();
        for program in waiter.task.programs() {
            self.expiries.removes_fields |= program.access() != Access::Read;
            if needs_reads || program.access() != Access::Overwrite {
                for key in &program.keys {
                    self.want(key, turn);
                }
            }
        }
        waiter.wanted.keys().for_each(|key| self.want(key, turn));
        self.loads.may_write |= waiter.may_write();
        if waiter.programs().first().is_some_and(PartRequest::is_in) {
            self.locks.has_parts = true;
        } else if waiter.is_lock_request() {
            self.want_locks(self.slot_of(waiter.admitted.target.key()), turn);
        } else {
            self.locks.has_commands = true;
        }
        self.pending.push_back(waiter);
    }

    /// Ends a pipeline in a slot's queue before its first other slot. The router sends the rest again.
    fn cut_at_other_slot(&self, waiter: &mut Waiter) {
        if let (Lane::Slot(own), Task::Pipeline(programs)) = (self.queue.1, &mut waiter.task) {
            let is_inside = |it: &&Program| !it.code.may_span || Slot::of_key(&it.keys[0]) == own;
            let later = programs.iter().skip(1).take_while(is_inside).count();
            programs.truncate(1 + later);
        }
    }

    /// Identifies the read or write of the key at this position.
    pub(super) fn part_at(&self, at: usize, runs_again: bool) -> StepPart {
        StepPart::new(self.queue, self.number, at, runs_again)
    }

    /// Adds a key to the step's reads. A key outside the step's slot or group is skipped, and the program that uses it is
    /// rejected.
    pub(super) fn want(&mut self, key: &Bytes, turn: &Turn) {
        if self.positions.contains_key(key) || (self.checking.is_none() && !self.keys.allows(key)) {
            return;
        }
        let first = &self.admitted.target;
        let target = match &self.checking {
            _ if first.key() == key => first.clone(),
            None => Target::new(first.namespace, key, first.partition),
            Some(checking) => match turn.placement.locate(first.namespace, key) {
                Some(target) if checking.scope.contains(target.partition) => target,
                _ => return,
            },
        };
        self.positions.insert(key.clone(), self.parts.len());
        self.parts.push(Part {
            target,
            held: None,
            complete: Hlc::ZERO,
            is_reserved: false,
            needs_quorum: false,
            high_read: HighRead::Untried,
            revised: None,
        });
    }

    /// Locates a key that the step writes.
    pub(super) fn target_of(&self, key: &[u8], turn: &Turn) -> Target {
        if let Some(part) = self.part(key) {
            return part.target.clone();
        }
        let first = &self.admitted.target;
        let partition =
            turn.placement.partition_of(first.namespace, key).filter(|_| self.checking.is_some());
        Target::new(first.namespace, key, partition.unwrap_or(first.partition))
    }

    /// The slot of a key of this step.
    pub(super) fn slot_of(&self, key: &[u8]) -> Slot {
        if let Lane::Slot(slot) = self.queue.1 { slot } else { Slot::of_key(key) }
    }

    /// The key with this position among the step's reads.
    pub(super) fn target_at(&self, at: usize) -> Target {
        self.parts[at].target.clone()
    }

    pub(super) fn serves_clients(&self) -> bool {
        self.pending.iter().any(|waiter| !waiter.origin.is_deadline())
    }

    /// The part of a key, if the step has read it.
    pub(super) fn part(&self, key: &[u8]) -> Option<&Part> {
        self.parts.get(*self.positions.get(key)?)
    }

    /// The step's own placement, and those of its requests.
    pub(super) fn places(&mut self) -> impl Iterator<Item = &mut AdmittedRequest> {
        let waiters = self.pending.iter_mut().chain(&mut self.ran);
        waiters.map(|waiter| &mut waiter.admitted).chain([&mut self.admitted])
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.awaited > 0
    }

    pub(super) fn take_postponed(&mut self) -> impl DoubleEndedIterator<Item = Waiter> + use<> {
        std::mem::take(&mut self.postponed).into_iter()
    }

    /// Records the end of one read or write.
    pub(super) fn take_event(
        &mut self,
        at: usize,
        event: StepEvent,
        budget: &Budget,
        turn: &mut Turn,
    ) {
        match event {
            StepEvent::Wake | StepEvent::Slow | StepEvent::Differs(_) => return,
            StepEvent::Own(copy) => self.take_own_copy(at, copy, budget, turn),
            StepEvent::Read(stored, complete) => {
                self.parts[at].complete = complete;
                self.parts[at].high_read = HighRead::Ended;
                self.load(at, stored, budget, turn);
                self.avoid_unread_ids(at, turn);
            }
            StepEvent::Loaded | StepEvent::Ended(Outcome::Written { .. }) => {}
            StepEvent::Finished(holders) => {
                if let Some(fencing) = &mut self.fencing {
                    fencing.holders = holders;
                }
            }
            StepEvent::Unsynced(batch) => {
                if let Some(fencing) = &mut self.fencing {
                    fencing.unsynced = batch;
                }
            }
            StepEvent::Ended(failed) if self.may_read_again(at, &failed) => {
                self.parts[at].high_read = HighRead::Ended;
                self.memory.rereads.push(at);
            }
            StepEvent::Ended(failed) => {
                self.failed.get_or_insert(failed);
                self.culprits.extend((!self.is_writing).then_some(at));
            }
            StepEvent::Outranked { may_be_read } => {
                self.written.iter_mut().for_each(|written| written.may_be_read |= may_be_read);
                self.attempts += 1;
                return self.restart(turn);
            }
        }
        self.awaited -= 1;
    }

    pub(super) fn load(
        &mut self,
        at: usize,
        mut stored: Option<StoredObject>,
        budget: &Budget,
        turn: &mut Turn,
    ) {
        self.memory.window.note(stored.as_ref().map_or(0, |it| it.encoded.len()));
        if self.parts[at].is_reserved {
            self.expiries.forget(at);
        }
        if let Some(StoredObject { header: Header::Collection(it), .. }) = &mut stored {
            let was_indexed = it.is_indexed();
            self.keep_or_drop_elements(at, it, budget, turn);
            self.note_large(at, it, was_indexed, turn);
        }
        let key = self.parts[at].target.shared_key();
        let kept_bytes_max = turn.options.kept_bytes_max_of(&key);
        // A wide step may write a key that has expired since its programs ran.
        let mut wall_ms =
            if self.locks.has_parts || self.reads_locks_of(&key) { 0 } else { turn.now.wall_ms };
        if let Some(StoredObject { header, .. }) = &stored {
            self.expiries.note(at, header, self.keys.events_need_reads());
            // A hash whose fields have all expired is loaded too, so that they can be removed. Commands do not see it.
            let has_room = self.memory.kept_bytes <= kept_bytes_max;
            wall_ms = if has_room && field_deadline_ms(header).is_some() { 0 } else { wall_ms };
        }
        let held =
            turn.store.held(stored.as_ref(), wall_ms, &mut self.memory.kept_bytes, kept_bytes_max);
        if let Some(written) = self.written.as_mut().filter(|written| written.key == key) {
            written.note_read(stored.as_ref());
        }
        self.parts[at].held = stored.map(|stored| stored.header);
        self.keys.load(key, held);
    }
}

impl Slots {
    /// Reads, runs and writes until the step has to wait or has ended.
    pub(super) fn advance_step(
        &mut self,
        step: &mut Step,
        scripts: &mut dyn ScriptEngine,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> Progress {
        loop {
            if step.is_waiting() {
                return Progress::Waits;
            }
            if let Some(failed) = step.failure(turn) {
                step.spare_others();
                let unanswered = step.ran.drain(..).chain(step.pending.drain(..));
                unanswered
                    .for_each(|waiter| self.answer_waiter(waiter, failed.clone(), quorums, turn));
                return Progress::Ended;
            }
            if step.is_writing {
                if self.hold_replies(step, turn) {
                    return Progress::Ended;
                }
                let leaves_queue = step.may_leave_queue();
                if !Self::complete_level(step, quorums, turn) {
                    self.answer_written(step, quorums, turn);
                    return Progress::Ended;
                }
                if leaves_queue {
                    step.expiries.publish(turn);
                    return Progress::Completes;
                }
                continue;
            }
            if step.loads.is_cut_short {
                step.ran.extend(step.pending.pop_front_if(|waiter| !waiter.results.is_empty()));
                step.postponed = std::mem::take(&mut step.pending);
                if self.pass_on_edits(step, quorums, turn) {
                    return Progress::Ended;
                }
                self.commit(step, quorums, turn);
            } else if step.asked < step.parts.len() || !step.memory.rereads.is_empty() {
                self.read_parts(step, quorums, turn);
            } else if let Some(version) = step.written.as_mut().and_then(SingleWrite::take_own) {
                step.ran.extend(step.pending.drain(..));
                Self::write_again(step, version, quorums, turn);
            } else if let Some(written) = step.written.take() {
                step.pending.iter_mut().for_each(|waiter| waiter.results.clear());
                step.failed = written.may_be_read.then(|| step.outranked(turn));
            } else if Self::load_what_was_read(step, quorums, turn) {
                return Progress::Waits;
            } else if step.has_stale_clock(turn) {
                return Progress::Paused;
            } else {
                match self.run_pending(step, scripts, quorums, turn) {
                    Some(Stop::Read) => {}
                    Some(Stop::Pause) => return Progress::Paused,
                    Some(Stop::Full) | None if self.pass_on_edits(step, quorums, turn) => {
                        return Progress::Ended;
                    }
                    Some(Stop::Full) | None if step.announces_long_commit(turn) => {
                        return Progress::Paused;
                    }
                    Some(Stop::Full) | None => self.commit(step, quorums, turn),
                }
            }
        }
    }

    /// Answers the requests of a step whose writes have ended.
    pub(super) fn answer_written(
        &mut self,
        step: &mut Step,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let failed = step.failure(turn);
        step.expiries.publish(turn);
        for mut waiter in step.ran.drain(..) {
            let outcome = failed.clone().unwrap_or_else(|| waiter.take_outcome());
            self.answer_waiter(waiter, outcome, quorums, turn);
        }
    }

    fn read_parts(&mut self, step: &mut Step, quorums: &mut Quorums, turn: &mut Turn) {
        if let Some(rejection) = step.early_rejection(turn) {
            step.failed = Some(rejection);
            return;
        }
        let keys_max = STEP_KEYS.min(keys_at_once(&step.memory.window, 1, turn));
        step.want_known_locks(step.asked, turn);
        let end = step.parts.len().min(step.asked + keys_max);
        let unread = std::mem::replace(&mut step.asked, end)..end;
        let rereads = step.memory.rereads.len().min(keys_max - unread.len());
        let rereads: Vec<usize> = step.memory.rereads.drain(..rereads).collect();
        let mut is_first = true;
        for at in unread.chain(rereads) {
            let is_high = step.needs_high_read(at, turn);
            if !is_high && self.read_own_copy(step, at, turn) {
                continue;
            }
            let origin = Origin::Step(step.part_at(at, false));
            step.awaited += 1;
            step.parts[at].needs_quorum = true;
            let mut admitted = AdmittedRequest {
                target: step.target_at(at),
                counts_misses: std::mem::take(&mut is_first),
                wants_elements: step.parts[at].is_reserved,
                pass: step.checking.as_mut().map(|checking| checking.pass()),
                ..step.admitted.clone()
            };
            if is_high {
                step.begin_high_read(at, &mut admitted, turn);
            }
            quorums.begin_read(Job { origin, admitted }, turn);
            // A failed load could not be told from a failed read.
            if !is_high {
                Self::load_ahead(step, at, quorums, turn);
            }
        }
    }
}
