//! Changes that depend on what they read, one after the other per key: updates of one key, and programs of several.
//!
//! Each reads at R, decides, and writes at W. What it writes is a *revision* of what it read: any later independent write
//! outranks it, whatever their stamps, and then it is as if it had been done just before. So no acknowledged put gives way
//! to what was decided without having seen it. Where somebody else's revision went through first, because two nodes
//! serialise the key for a while, it is decided anew from what stands now; but if that may have been made of what this one
//! wrote, nobody can tell whether it was done.
//!
//! On a node that stops, changes that it has taken are done; those that peers forward after that are refused once they are,
//! so that at no time two nodes serialise one key.

mod decide;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Dot;
use moim_core::object::Object;
use smallvec::{SmallVec, smallvec};

use super::{Coordinator, Job, Origin};
use crate::admitted::Admitted;
use crate::api::{Failure, NotReady, Outcome, Queue};
use crate::program::Program;
use crate::stored::Stored;
use crate::target::Target;
use crate::turn::Turn;
use crate::update::Update;

/// Attempts of one change before it gives up: each failure means that somebody else's write went through.
const ATTEMPTS_MAX: u32 = 16;

/// Names a change from when it is taken until it is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SerialId(u64);

/// What is to be done with the keys.
#[derive(Clone, Debug)]
pub(crate) enum Command {
    Update(Update),
    Program(Box<Program>),
}

impl Command {
    /// Whether it is decided by what is read. A deletion is not, although it says what it has deleted.
    fn depends_on_read(&self) -> bool {
        !matches!(self, Self::Update(Update::Delete))
    }
}

/// One of the keys of a change.
#[derive(Debug)]
struct Part {
    target: Target,
    /// What was read of it.
    held: Option<Object>,
    /// The version that the last attempt wrote: found again, it is written anew, not built upon.
    written: Option<Dot>,
    /// Others may have read what an attempt wrote before it was outranked: what stands now may have been made of it.
    is_read: bool,
}

/// A change that runs or waits.
#[derive(Debug)]
struct Pending {
    origin: Origin,
    /// Of the first key. The others have the same owners.
    admitted: Admitted,
    task: Command,
    parts: SmallVec<[Part; 1]>,
    attempts: u32,
    /// Came when this node was stopping already.
    late: bool,
    /// Reads or writes that have not ended.
    awaited: usize,
    /// Those are writes.
    writing: bool,
    /// What to answer when they are done, as last decided.
    reply: Option<Outcome>,
    /// How the first of them ended that failed.
    failed: Option<Outcome>,
}

/// Changes by their keys. One runs when it is the first of all its keys.
#[derive(Debug, Default)]
pub(crate) struct Serial {
    by_id: BTreeMap<SerialId, Pending>,
    by_key: BTreeMap<Bytes, VecDeque<SerialId>>,
    last: SerialId,
    running: usize,
    /// Those of keys that this node owns may begin ([`super::handover`]).
    released: bool,
}

impl Serial {
    /// Changes that wait, for others or for their keys: those that run are operations.
    pub(crate) fn waiting(&self) -> usize {
        self.by_id.len() - self.running
    }

    /// Whether a change of this persisted key runs or waits.
    pub(crate) fn has(&self, key: &Bytes) -> bool {
        self.by_key.contains_key(key)
    }

    /// Whether one of a key with such owners runs or waits.
    pub(super) fn has_any(&self, of: impl Fn(&[NodeId]) -> bool) -> bool {
        let firsts = self.by_key.values().filter_map(|queue| self.by_id.get(queue.front()?));
        { firsts }.any(|pending| of(&pending.admitted.owners))
    }

    /// Changes of keys that this node owns do not begin for now.
    pub(super) fn hold(&mut self) {
        self.released = false;
    }

    /// Lets `place` look at where each change is.
    pub(super) fn place_anew(&mut self, mut place: impl FnMut(&mut Admitted)) {
        self.by_id.values_mut().for_each(|pending| place(&mut pending.admitted));
    }

    /// Whether there is none.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Whether each change waits for something that will end: its reads or writes, whoever works a program out, those before it, or
    /// the handover, after which all begin; also those of keys that this node had when they came, and has no more.
    pub(super) fn gets_on(&self) -> bool {
        self.by_id.iter().all(|(&id, pending)| match &pending.task {
            _ if pending.attempts == 0 => !self.released || !self.is_first(id, pending),
            Command::Update(_) => pending.awaited > 0,
            Command::Program(_) => true,
        })
    }

    fn is_first(&self, id: SerialId, pending: &Pending) -> bool {
        let first = |part: &Part| self.by_key.get(&part.target.data_key).and_then(VecDeque::front);
        pending.parts.iter().all(|part| first(part) == Some(&id))
    }

    /// Takes a change away, and returns it with those that are the first of its keys now.
    fn remove(&mut self, id: SerialId) -> Option<(Pending, SmallVec<[SerialId; 1]>)> {
        let pending = self.by_id.remove(&id)?;
        self.running -= usize::from(pending.attempts > 0);
        let mut next: SmallVec<[SerialId; 1]> = SmallVec::new();
        for part in &pending.parts {
            let key = &part.target.data_key;
            let Some(queue) = self.by_key.get_mut(key) else { continue };
            queue.retain(|&queued| queued != id);
            match queue.front() {
                Some(&first) if !next.contains(&first) => next.push(first),
                Some(_) => {}
                None => {
                    self.by_key.remove(key);
                }
            }
        }
        let is_empty = self.by_id.is_empty();
        debug_assert_eq!(
            self.by_key.is_empty(),
            is_empty,
            "a key waits for a change that has ended"
        );
        Some((pending, next))
    }
}

fn parts_of(admitted: &Admitted, task: &Command) -> SmallVec<[Part; 1]> {
    let part = |target: Target| Part { target, held: None, written: None, is_read: false };
    let (first, partition) = (&admitted.target, admitted.target.partition);
    match task {
        Command::Update(_) => smallvec![part(first.clone())],
        Command::Program(program) => {
            let is_first = program.keys.first().is_some_and(|key| key == first.key());
            debug_assert!(is_first, "a program runs where its first key lies");
            let target = |key: &Bytes| Target::new(first.namespace, key, partition);
            program.keys.iter().map(target).map(part).collect()
        }
    }
}

impl Coordinator {
    /// Queues a change behind those of the same keys.
    pub(super) fn begin_serial(&mut self, job: Job, task: Command, turn: &mut Turn) {
        let Job { origin, admitted } = job;
        let late = turn.is_stopping();
        let parts = parts_of(&admitted, &task);
        let queued =
            |part: &Part| self.serial.by_key.get(&part.target.data_key).map_or(0, VecDeque::len);
        if parts.iter().map(queued).max().unwrap_or(0) >= turn.options.updates_per_key_max {
            let limit = turn.options.updates_per_key_max as u64;
            let failure = Failure::Overloaded { queue: Queue::UpdatesPerKey, limit };
            return self.finish(origin, Outcome::Failed(failure), turn);
        }
        self.serial.last.0 += 1;
        let id = self.serial.last;
        for part in &parts {
            self.serial.by_key.entry(part.target.data_key.clone()).or_default().push_back(id);
        }
        let pending = Pending {
            origin,
            admitted,
            task,
            parts,
            attempts: 0,
            late,
            awaited: 0,
            writing: false,
            reply: None,
            failed: None,
        };
        self.serial.by_id.insert(id, pending);
        self.run_serial(id, turn);
    }

    /// From now on changes of this node's own keys begin when it is their turn, and those that have waited for that now.
    pub(super) fn release_updates(&mut self, turn: &mut Turn) {
        debug_assert!(!self.serial.released, "what waits is let go once for each handover");
        self.serial.released = true;
        let waiting = self.serial.by_id.iter().filter(|(_, pending)| pending.attempts == 0);
        let waiting: Vec<SerialId> = waiting.map(|(&id, _)| id).collect();
        for id in waiting {
            // One that ends at once lets the next of its key begin.
            if self.serial.by_id.get(&id).is_some_and(|pending| pending.attempts == 0) {
                self.run_serial(id, turn);
            }
        }
    }

    /// Begins (again) with a change, if it is its turn.
    fn run_serial(&mut self, id: SerialId, turn: &mut Turn) {
        let (own, released) = (turn.own(), self.serial.released);
        let Some(pending) = self.serial.by_id.get(&id) else { return };
        let is_new = pending.attempts == 0;
        let waits = is_new && !released && pending.admitted.owners.contains(&own);
        if waits || !self.serial.is_first(id, pending) {
            return;
        }
        if pending.late {
            let refusal = Failure::NotReady(NotReady::Stopping);
            return self.end_serial(id, Outcome::Failed(refusal), turn);
        }
        // Whoever hears that this node's disk failed has others serialise the key: nothing may be begun here then.
        if let Some(reason) = turn.halted.clone().filter(|_| is_new) {
            return self.end_serial(id, Outcome::Failed(Failure::Stopped(reason)), turn);
        }
        // Its turn may come after its time: an operation that cannot end is not begun.
        if pending.admitted.deadline_mono_ms <= turn.now.mono_ms {
            turn.stats.expired += 1;
            let waited_ms = pending.admitted.waited_ms(turn.now.mono_ms);
            let failure = Failure::Timeout { node: own, waited_ms };
            return self.end_serial(id, Outcome::Failed(failure), turn);
        }
        if pending.attempts >= ATTEMPTS_MAX {
            return self.give_up_serial(id, turn);
        }
        self.read_parts(id, turn);
    }

    fn read_parts(&mut self, id: SerialId, turn: &mut Turn) {
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        assert!(pending.awaited == 0, "a change begins while its reads or writes still run");
        self.serial.running += usize::from(pending.attempts == 0);
        pending.attempts += 1;
        (pending.awaited, pending.writing) = (pending.parts.len(), false);
        for at in 0..pending.awaited {
            if let Some(job) = self.job_of(id, at) {
                self.begin_read(job, turn);
            }
        }
    }

    /// A read or write of one of its keys.
    fn job_of(&self, id: SerialId, at: usize) -> Option<Job> {
        let pending = self.serial.by_id.get(&id)?;
        let target = pending.parts.get(at)?.target.clone();
        let admitted = Admitted { target, ..pending.admitted.clone() };
        Some(Job { origin: Origin::Serial(id, at), admitted })
    }

    /// The value at hand of one key is known. When all are: decide and write.
    pub(super) fn serial_read(
        &mut self,
        id: SerialId,
        at: usize,
        object: Option<&Stored>,
        turn: &mut Turn,
    ) {
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        debug_assert!(!pending.writing, "a change was decided before all was read");
        pending.parts[at].held = object.map(Stored::whole);
        self.one_ended(id, turn);
    }

    /// A read or write of one of its keys has ended, and not by a read's result.
    pub(super) fn serial_ended(
        &mut self,
        id: SerialId,
        _at: usize,
        outcome: Outcome,
        turn: &mut Turn,
    ) {
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        if !matches!(outcome, Outcome::Written { .. }) {
            pending.failed.get_or_insert(outcome);
        }
        self.one_ended(id, turn);
    }

    fn one_ended(&mut self, id: SerialId, turn: &mut Turn) {
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        pending.awaited -= 1;
        if pending.awaited > 0 {
            return;
        }
        let is_decided = !pending.writing || pending.reply.is_some();
        debug_assert!(is_decided, "what has been written would be decided again");
        let reply = if pending.writing { pending.reply.clone() } else { None };
        match pending.failed.take() {
            // An earlier attempt may be held somewhere: nobody knows whether it was done.
            Some(Outcome::Failed(Failure::Overloaded { .. })) if pending.attempts > 1 => {
                self.give_up_serial(id, turn);
            }
            Some(failed) => self.end_serial(id, failed, turn),
            None => match reply {
                Some(reply) => self.end_serial(id, reply, turn),
                None => self.decide(id, turn),
            },
        }
    }

    /// Whether a change is decided anew when somebody else's went through first. One of several keys is not: what it has
    /// written of the others would be done twice.
    pub(super) fn decides_again(&self, id: SerialId) -> bool {
        let pending = self.serial.by_id.get(&id);
        pending.is_some_and(|pending| pending.parts.len() == 1 && pending.task.depends_on_read())
    }

    /// Somebody else's write went through first: begin again from what stands now.
    pub(super) fn serial_outranked(
        &mut self,
        (id, at): (SerialId, usize),
        is_read: bool,
        turn: &mut Turn,
    ) {
        let Some(pending) = self.serial.by_id.get_mut(&id) else { return };
        debug_assert!(pending.writing, "only what is written is outranked");
        pending.awaited -= 1;
        pending.parts[at].is_read |= is_read;
        self.run_serial(id, turn);
    }

    /// Ends a change that was outranked and is not tried again.
    fn give_up_serial(&mut self, id: SerialId, turn: &mut Turn) {
        let Some(pending) = self.serial.by_id.get(&id) else { return };
        let (node, waited_ms) = (turn.own(), pending.admitted.waited_ms(turn.now.mono_ms));
        self.end_serial(id, Outcome::Failed(Failure::Outranked { node, waited_ms }), turn);
    }

    /// Answers a change and begins with those that waited for it.
    fn end_serial(&mut self, id: SerialId, outcome: Outcome, turn: &mut Turn) {
        let Some((pending, next)) = self.serial.remove(id) else { return };
        self.finish(pending.origin, outcome, turn);
        for next in next {
            self.run_serial(next, turn);
        }
    }
}
