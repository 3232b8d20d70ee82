//! Writes the changes that a step has made.
//!
//! While two nodes serve the same slot, the other node's revision may supersede this step's write.
//! A step that writes one key then runs again on the current value. If a reader may have seen the
//! step's write, the current value may be based on it, so the step ends with an unknown outcome
//! instead. A step that writes several keys never runs again, because it would apply its other
//! writes twice. Its superseded write gets a later timestamp.

use bytes::Bytes;
use moim_commands::{Contents, Edit, NewValue};
use moim_core::clock::{Dot, Hlc};
use moim_core::merkle::Place;
use moim_core::object::paged::attempt;
use moim_core::object::{Content, Header, Object, Stamp, Version};
use moim_protocol::api::{Failure, Intent, Outcome, ReplicaError};
use moim_protocol::limits::is_eviction;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Conflict;
use moim_protocol::rule::Safeguard;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Origin, Quorums, seen_in};
use moim_state::admitted::{AdmittedRequest, NewVersion, unavailable};
use moim_state::locks::overwrite;
use moim_state::turn::{Task, Turn};

use super::step::{Part, Step};
use super::{Slots, collection};
use crate::runner::{adds_data, outcome_of_miss};

/// How often a step runs before it gives up. Each repetition means that another node's write came
/// first.
const ATTEMPTS_MAX: u32 = 16;

/// The write of a step that changes a single key and may therefore run again.
#[derive(Debug)]
pub(super) struct SingleWrite {
    pub(super) key: Bytes,
    dot: Dot,
    /// Whether a reader may have seen the write before it was superseded.
    pub(super) may_be_read: bool,
    /// The version itself, if the next attempt has found it again.
    own: Option<Version>,
}

impl SingleWrite {
    fn new(key: Bytes, dot: Dot) -> Self {
        Self { key, dot, may_be_read: false, own: None }
    }

    /// Records the object that the next attempt has read.
    pub(super) fn note_read(&mut self, stored: Option<&StoredObject>) {
        self.own = match stored.map(StoredObject::whole) {
            Some(Object::Lww(version)) if version.dot == self.dot => Some(version),
            Some(Object::Lww(_) | Object::Siblings(_) | Object::Collection(_)) | None => None,
        };
    }

    pub(super) fn take_own(&mut self) -> Option<Version> {
        self.own.take()
    }
}

impl Step {
    /// The outcome for all requests of the step, if the step cannot continue.
    pub(super) fn failure(&mut self, turn: &Turn) -> Option<Outcome> {
        let halted = turn.halted.as_ref().filter(|_| !self.is_writing);
        let stopped = || Some(Outcome::Failed(Failure::Stopped(halted?.clone())));
        match self.failed.take().or_else(stopped) {
            // These errors promise that nothing was written, but a replica may hold the write of an
            // earlier attempt.
            Some(Outcome::Failed(Failure::Overloaded { .. } | Failure::Stopped(_)))
                if self.attempts > 1 =>
            {
                Some(self.outranked(turn))
            }
            None if self.attempts > ATTEMPTS_MAX => Some(self.outranked(turn)),
            failed => failed,
        }
    }

    /// The outcome of a step that was superseded and does not run again.
    pub(super) fn outranked(&self, turn: &Turn) -> Outcome {
        let waited_ms = self.admitted.waited_ms(turn.now.mono_ms);
        Outcome::Failed(Failure::Outranked { node: turn.own(), waited_ms })
    }

    /// Whether the edits may use the margins of full disks. Even a write that only removes elements of a collection needs
    /// room. The executor of a wide step has checked the room for its writes.
    pub(super) fn frees_room(&self, edits: &[Edit], turn: &Turn) -> bool {
        turn.is_any_full()
            && (self.locks.has_parts || edits.iter().any(is_collection))
            && !self.needs_room(edits)
    }

    fn needs_room(&self, edits: &[Edit]) -> bool {
        self.locks.has_commands && edits.iter().any(adds_data)
    }

    pub(super) fn held(&self, key: &[u8]) -> Option<&Header> {
        self.part(key)?.held.as_ref()
    }

    /// Turns the edit of a string that was only incremented into the edit of a counter, which is a collection.
    fn as_counter(&self, mut edit: Edit, turn: &Turn) -> Edit {
        let held = self.held(&edit.key);
        // A step that never runs again writes an ordinary counter directly. Full disks need to know that it is a collection.
        if self.fencing.is_some()
            && !turn.is_any_full()
            && collection::increment(held, &edit, turn).is_some()
        {
            return edit;
        }
        if let Some(counter) = collection::counter(held, &edit, turn) {
            edit.value = NewValue::Collection(counter);
        }
        edit
    }

    /// Whether a wide step has replaced the key with a new collection, whose write needs no pages.
    fn is_replaced_by_wide_step(&self, edit: &Edit, contents: &Contents) -> bool {
        edit.independent
            && self.locks.overwritten.contains_key(&edit.key)
            && contents.is_new()
            && !contents.is_paged()
    }

    /// Makes the next states of the paged collections. Returns the failure if a page cannot be read.
    fn revise_paged(&mut self, edits: &[Edit], turn: &mut Turn) -> Option<Outcome> {
        for edit in edits {
            let NewValue::Collection(contents) = &edit.value else { continue };
            if self.is_replaced_by_wide_step(edit, contents) {
                continue;
            }
            let part = &mut self.parts[self.positions[&edit.key]];
            if contents.is_paged()
                || part
                    .held
                    .as_ref()
                    .and_then(Header::large)
                    .is_some_and(moim_core::object::Collection::is_paged)
            {
                match attempt(|| collection::revised(part, contents, edit.independent, turn)) {
                    Ok(revised) => part.revised = Some(revised),
                    Err(miss) => {
                        self.culprits.push(self.positions[&edit.key]);
                        return Some(outcome_of_miss(miss, turn.own(), &turn.options));
                    }
                }
            }
        }
        None
    }

    /// The failure for a revision of a version that is stamped too far ahead. The revision would
    /// need a later stamp, and this node's clock must not follow that far.
    fn ahead_of_clock(&mut self, edits: &[Edit], turn: &Turn) -> Option<Outcome> {
        let admitted = &self.admitted;
        let revised = edits.iter().filter(|edit| {
            admitted.conflict == Conflict::Lww
                && (admitted.is_fenced || !edit.independent || is_collection(edit))
        });
        let is_ahead =
            |part: &Part| part.held.as_ref().is_some_and(|it| !turn.is_plausible(it.written()));
        if !self.parts.iter().any(is_ahead) {
            return None;
        }
        let mut stamps =
            revised.filter_map(|edit| Some((&edit.key, self.held(&edit.key)?.written())));
        let (key, ahead) = stamps.find(|&(_, written)| !turn.is_plausible(written))?;
        self.culprits.push(self.positions[key]);
        let why = ReplicaError::ClockSkew(ahead.millis().saturating_sub(turn.now.wall_ms));
        let needed = admitted.w.resolve(admitted.sets.in_force);
        Some(unavailable(
            Intent::Write,
            admitted.w,
            (needed, 0),
            std::iter::once((turn.own(), why)),
        ))
    }

    fn job(&self, key: &[u8], runs_again: bool, turn: &Turn) -> Job {
        let origin = Origin::Step(self.part_at(0, runs_again));
        Job {
            origin,
            admitted: AdmittedRequest {
                target: self.target_of(key, turn),
                ..self.admitted.clone()
            },
        }
    }
}

impl Slots {
    /// Starts the writes of everything that the step's requests have changed.
    pub(super) fn commit(&mut self, step: &mut Step, quorums: &mut Quorums, turn: &mut Turn) {
        assert!(!step.is_writing, "a step commits once in each attempt");
        debug_assert!(!step.is_waiting(), "a step commits only after its reads have ended");
        let conflict = step.admitted.conflict;
        step.release_unchanged(turn);
        // In `siblings` a deletion covers the versions that were read, so deleting nothing writes
        // nothing.
        let is_stored = |edit: &Edit| edit.changed || conflict == Conflict::Lww;
        let edits = std::mem::take(&mut step.keys).into_edits().filter(is_stored);
        let edits: Vec<Edit> = edits.map(|edit| step.as_counter(edit, turn)).collect();
        step.is_writing = true;
        step.failed =
            Self::rejection(step, &edits, turn).or_else(|| step.revise_paged(&edits, turn));
        if step.failed.is_none() {
            self.wake_ups.note_keys(step.queue.0, &step.locks.awaited, turn);
            let filled = edits.iter().filter(|edit| edit.value != NewValue::Deleted);
            self.wake_ups.wake(step.queue.0, filled.map(|edit| &edit.key), turn);
        }
        if step.fencing.is_some() {
            self.propose(step, edits, quorums, turn);
        } else if step.failed.is_none() {
            Self::write_edits(step, edits, quorums, turn);
        }
    }

    /// Sends the edits of a merging step to the replicas.
    fn write_edits(step: &mut Step, edits: Vec<Edit>, quorums: &mut Quorums, turn: &mut Turn) {
        debug_assert!(!step.admitted.is_fenced, "a fenced step writes only after a vote");
        let is_atomic = edits.len() > 1 && !turn.has_bug(Mutation::StepsKeyByKey);
        let atomic = is_atomic.then(|| quorums.next_atomic_write());
        let frees_room = step.frees_room(&edits, turn);
        step.awaited = edits.len();
        let (is_alone, mut siblings) = (edits.len() == 1, Vec::new());
        for (at, edit) in edits.into_iter().enumerate() {
            let runs_again = is_alone && !edit.independent && !is_collection(&edit);
            let mut job = step.job(&edit.key, runs_again, turn);
            (job.admitted.atomic, job.admitted.counts_misses) = (atomic, at == 0);
            job.admitted.frees_room = frees_room;
            if step.admitted.conflict == Conflict::Lww {
                let dot = quorums.next_lww_dot(turn);
                step.written = runs_again.then(|| SingleWrite::new(edit.key.clone(), dot));
                let key = (&job.admitted.target, step.part(&edit.key));
                let stored = Self::lww_object(step, key, edit, quorums, turn);
                quorums.begin_write(job, stored, None, turn);
                continue;
            }
            let (held, new) = (step.held(&edit.key), version_of(edit.value));
            observe(held, turn);
            if is_atomic {
                siblings.push(quorums.want_sibling(job, new, seen_in(held), turn));
            } else {
                quorums.begin_sibling_write(job, new, held.map(Header::context), turn);
            }
        }
        if !siblings.is_empty() {
            turn.tasks.push_back(Task::MakeSiblings(siblings));
        }
    }

    /// Stamps the object that stores an edit in an `lww` namespace. `part` is the step's read of the key.
    pub(super) fn lww_object(
        step: &Step,
        (target, part): (&Target, Option<&Part>),
        edit: Edit,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> StoredObject {
        let author = edit.author;
        let stored = Self::stamp_edit(step, (target, part), edit, quorums, turn);
        if let Some(author) = author {
            turn.store.observed.note_author(author, &target.data_key, stored.header.digest());
        }
        stored
    }

    fn stamp_edit(
        step: &Step,
        (target, part): (&Target, Option<&Part>),
        edit: Edit,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> StoredObject {
        let held = part.and_then(|part| part.held.as_ref());
        observe(held, turn);
        if let Some(counter) = part.and_then(|part| collection::incremented(part, &edit, turn)) {
            return counter;
        }
        if let NewValue::Collection(contents) = &edit.value
            && !(contents.is_empty() && turn.has_bug(Mutation::EmptiedIsDeleted))
        {
            let part = part.expect("a collection is read before it is written");
            if step.is_replaced_by_wide_step(&edit, contents)
                && let Some(base) =
                    Self::wide_base(step, &edit, held.and_then(Header::base), quorums, turn)
            {
                // The collection follows a deletion with that base.
                let deletion =
                    NewVersion { base: Some(base), ..NewVersion::independent(Content::Deleted, 0) };
                let held = Some(Header::Lww(quorums.new_version(target, deletion, turn)));
                let part = Part { target: target.clone(), held, revised: None, ..*part };
                return collection::revised(&part, contents, false, turn);
            }
            return part
                .revised
                .clone()
                .unwrap_or_else(|| collection::revised(part, contents, edit.independent, turn));
        }
        let complete = part.map_or(Hlc::ZERO, |part| part.complete);
        turn.clock.observe(complete);
        let base = base_of(target.place(), &edit.key, held, complete, turn);
        let base = Self::wide_base(step, &edit, base, quorums, turn)
            .or_else(|| base.filter(|_| !edit.independent));
        let new = NewVersion {
            base,
            unchanged_since: (!edit.changed).then(|| unchanged_since(held)),
            ..version_of(edit.value)
        };
        let version = quorums.new_version(target, new, turn);
        debug_assert!(
            !step.admitted.is_fenced || held.is_none_or(|held| held.written() < version.written),
            "a fenced write is stamped later than the version that it replaces"
        );
        StoredObject::new(Object::Lww(version))
    }

    /// The base for a key that a wide step overwrites. It ranks at the time of that step.
    fn wide_base(
        step: &Step,
        edit: &Edit,
        replaced: Option<Stamp>,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) -> Option<Stamp> {
        let time = *step.locks.overwritten.get(&edit.key).filter(|_| edit.independent)?;
        Some(overwrite::base(time.min(turn.stamp()), replaced, quorums.next_lww_dot(turn)))
    }

    /// The failure for edits that cannot be written now.
    fn rejection(step: &mut Step, edits: &[Edit], turn: &mut Turn) -> Option<Outcome> {
        let adds = step.needs_room(edits);
        step.ahead_of_clock(edits, turn)
            .or_else(|| adds.then(|| Quorums::lack_of_room(&step.admitted, turn)).flatten())
    }

    /// Writes the previous attempt's version again with a new timestamp. It is the current version,
    /// but too few replicas stored it.
    pub(super) fn write_again(
        step: &mut Step,
        own: Version,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let Some(written) = &mut step.written else { return };
        written.dot = quorums.next_lww_dot(turn);
        let key = written.key.clone();
        let mut new = NewVersion::deletion();
        if own.is_live(turn.now.wall_ms) {
            (new.content, new.expires_ms, new.item) = (own.content, own.expires_ms, own.item);
        }
        new.base = own.base.map(|base| *base);
        (step.is_writing, step.awaited) = (true, 1);
        quorums.begin_lww(step.job(&key, true, turn), new, turn);
    }
}

/// The version that stores a string. Any other value is a deletion here.
fn version_of(value: NewValue) -> NewVersion {
    match value {
        NewValue::String(value) => {
            NewVersion { item: value.item, ..NewVersion::value(value.bytes, value.expires_ms) }
        }
        NewValue::Deleted | NewValue::Collection(_) => NewVersion::deletion(),
    }
}

/// Advances the clock past an object, unless its timestamp is implausible. The replicas will reject a deletion below it.
fn observe(held: Option<&Header>, turn: &mut Turn) {
    if let Some(held) = held.filter(|held| turn.is_plausible(held.written())) {
        turn.clock.observe(held.written());
    }
}

/// The blind write on which a revision of `held` is based. If the key was missing, the base is
/// above every forgotten deletion and below every write in progress.
fn base_of(
    place: Place,
    key: &[u8],
    held: Option<&Header>,
    complete: Hlc,
    turn: &Turn,
) -> Option<Stamp> {
    if turn.has_bug(Mutation::RevisionsAsWrites) {
        return None;
    }
    let may_be_outdated = |held: &Header| {
        is_eviction(held)
            || (Some(held.written()) < forgotten_early(place, key, turn)
                && held.created_ms(turn.now.wall_ms).is_none())
    };
    match held {
        None => floor_of(place, key, complete, turn),
        // Another owner may have a later eviction time, or may have forgotten a later deletion.
        Some(held) if may_be_outdated(held) => {
            held.base().max(floor_of(place, key, complete, turn))
        }
        Some(held) => held.base(),
    }
}

/// The base for a write to a missing key, whose read was `complete` up to this time. Returns `None`
/// if the write must be independent.
pub(super) fn floor_of(place: Place, key: &[u8], complete: Hlc, turn: &Turn) -> Option<Stamp> {
    // An evicting namespace forgets no deletion after its eviction time, and a read of a missing key returns that time.
    if turn.evicts(place.namespace) && !moim_core::hidden::is_hidden(key) {
        return Some(Stamp { written: Hlc::ZERO, dot: Dot::LAST });
    }
    let partition = place.partition;
    let written = if turn.has_bug(Mutation::RevisionsOfNothingFirst) {
        Hlc::ZERO
    } else {
        turn.copies.complete_until(partition).max(complete)
    };
    let written = written.max(forgotten_early(place, key, turn).unwrap_or_default());
    // A removed owner may still hand over older values. A base below them would let them replace
    // this write.
    let lost_ms = turn.record().and_then(|record| record.lost_since_ms(partition));
    let is_below = |lost_ms: u64| written.millis() <= lost_ms + turn.options.max_clock_skew_ms;
    (!lost_ms.is_some_and(is_below)).then_some(Stamp { written, dot: Dot::LAST })
}

/// A time up to which owners may have forgotten deletions that were not stable. They do so under
/// `max_ttl_ms`, and they did so if the namespace has stopped evicting.
fn forgotten_early(place: Place, key: &[u8], turn: &Turn) -> Option<Hlc> {
    let mut until = turn.limits.ended.get(&place.namespace).copied();
    if let Some(lifetime) = turn.record().and_then(|it| it.lifetimes.get(&place.namespace))
        && turn.keeps(Safeguard::FloorOfLimit)
    {
        until = until.max(Some(Hlc::from_millis(lifetime.forgotten_ms(turn.now.wall_ms))));
    }
    if until.is_some() && moim_core::hidden::is_hidden(key) { None } else { until }
}

/// The mark of a deletion that finds nothing: the time of the last write that changed the key.
fn unchanged_since(held: Option<&Header>) -> Hlc {
    held.map_or(Hlc::ZERO, Header::last_change)
}

fn is_collection(edit: &Edit) -> bool {
    matches!(edit.value, NewValue::Collection(_))
}

#[cfg(test)]
mod tests {
    use moim_core::ring::PartitionCount;
    use moim_state::completeness::Progress;

    use super::*;

    /// A lower base would lose against a deletion that this node has forgotten and another owner
    /// still holds.
    #[test]
    fn a_revision_of_a_missing_key_is_based_on_the_time_up_to_which_the_partition_is_complete() {
        let partition = PartitionCount::DEFAULT.partition(5).expect("a partition");
        let (mut turn, complete) = (Turn::first_of_three(), Hlc::from_millis(1_000));
        turn.copies.progress.insert(partition, Progress::complete_up_to(complete));
        let place = Place { partition, namespace: moim_core::NamespaceId(0) };
        let base = base_of(place, b"k", None, Hlc::ZERO, &turn);
        assert_eq!(base, Some(Stamp { written: complete, dot: Dot::LAST }));
        let of_another_owner = Hlc::from_millis(2_000);
        let base = base_of(place, b"k", None, of_another_owner, &turn);
        assert_eq!(base, Some(Stamp { written: of_another_owner, dot: Dot::LAST }));
    }
}
