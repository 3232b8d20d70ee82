//! Turns a step's edits into the objects that the replicas store.

use moim_commands::{Contents, Edit, NewValue};
use moim_core::clock::Hlc;
use moim_core::object::paged::attempt;
use moim_core::object::{Ancestors, Content, Header, Kind, Object, Stamp};
use moim_protocol::api::Outcome;
use moim_protocol::mutations::Mutation;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_replication::quorums::Quorums;
use moim_state::admitted::NewVersion;
use moim_state::locks::overwrite;
use moim_state::node_state::NodeState;

use super::collection;
use super::queues::Queues;
use super::ranks::{base_of, marks_refreshes, raised_for_creation};
use super::step::{Step, StepKey};
use crate::runner::{adds_data, outcome_of_miss};

impl Step {
    /// Whether the edits may use the margins of full disks. Even a write that only removes elements of a collection needs
    /// room. The transaction coordinator has checked the room for its writes.
    pub(super) fn frees_room(&self, edits: &[Edit], state: &NodeState) -> bool {
        state.is_any_full()
            && (self.locks.has_parts || edits.iter().any(is_collection))
            && !self.needs_room(edits)
    }

    pub(super) fn needs_room(&self, edits: &[Edit]) -> bool {
        self.locks.has_commands && edits.iter().any(adds_data)
    }

    /// Turns the edit of a string that was only incremented into the edit of a counter, which is a collection.
    pub(super) fn as_counter(&self, mut edit: Edit, state: &NodeState) -> Edit {
        let held = self.held(&edit.key);
        // A step that never runs again writes an ordinary counter directly. Full disks need to know that it is a collection.
        if self.kind.is_fenced()
            && !state.is_any_full()
            && collection::increment(held, &edit, state).is_some()
        {
            return edit;
        }
        if let Some(counter) = collection::counter(held, &edit, state) {
            edit.value = NewValue::Collection(counter);
        }
        edit
    }

    /// Turns the deletion or replacement of a lasting collection into a removal of the elements
    /// that the step has read. Concurrent additions then stay.
    ///
    /// The deletion of a key with a deadline still wins over them. One `HSET` on the other side of
    /// a split would otherwise bring back an ended session.
    pub(super) fn as_removal(&mut self, mut edit: Edit, state: &NodeState) -> Edit {
        let drops_elements = match &edit.value {
            NewValue::Deleted => true,
            NewValue::Collection(new) => edit.independent && new.kind() <= Kind::Stream,
            NewValue::String(_) => false,
        };
        if drops_elements
            && let Some(&at) = self.positions.get(&edit.key)
            && let Some(Header::Collection(held)) = &mut self.key_reads[at].held
            && state.keeps_elements(self.queue.0)
            && collection::is_lasting(held)
            && !moim_core::hidden::is_unlisted(&edit.key)
        {
            if let Some(location) = held.location() {
                // A stub is emptied in constant time, but that records no removed counts. A concurrent
                // increment would bring such a count back, so a blind deletion still wins over it.
                if edit.independent && matches!(held.kind(), Some(Kind::Hash | Kind::SortedSet)) {
                    return edit;
                }
                *held = held.to_stub(location);
            }
            if edit.value == NewValue::Deleted {
                edit.value = NewValue::Collection(Contents::new(Kind::Hash));
            }
            edit.independent = false;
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
    pub(super) fn revise_paged(
        &mut self,
        edits: &[Edit],
        state: &mut NodeState,
    ) -> Option<Outcome> {
        for edit in edits {
            let NewValue::Collection(contents) = &edit.value else { continue };
            if self.is_replaced_by_wide_step(edit, contents) {
                continue;
            }
            let step_key = &mut self.key_reads[self.positions[&edit.key]];
            if contents.is_paged()
                || step_key
                    .held
                    .as_ref()
                    .and_then(Header::large)
                    .is_some_and(moim_core::object::Collection::is_paged)
            {
                match attempt(|| collection::revised(step_key, contents, edit.independent, state)) {
                    Ok(revised) => step_key.revised = Some(revised),
                    Err(miss) => {
                        self.culprits.push(self.positions[&edit.key]);
                        return Some(outcome_of_miss(miss, state.own(), &state.options));
                    }
                }
            }
        }
        None
    }
}

impl Queues {
    /// Stamps the object that stores an edit in an `lww` namespace. `step_key` is the step's read
    /// of the key.
    pub(super) fn lww_object(
        step: &Step,
        (target, step_key): (&Target, Option<&StepKey>),
        edit: Edit,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> StoredObject {
        let author = edit.author;
        let stored = Self::stamp_edit(step, (target, step_key), edit, quorums, state);
        if let Some(author) = author {
            state.store.observed.note_author(author, &target.data_key, stored.header.digest());
        }
        stored
    }

    fn stamp_edit(
        step: &Step,
        (target, step_key): (&Target, Option<&StepKey>),
        edit: Edit,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> StoredObject {
        let held = step_key.and_then(|it| it.held.as_ref());
        observe(held, state);
        if let Some(counter) = step_key.and_then(|it| collection::incremented(it, &edit, state)) {
            return counter;
        }
        if let NewValue::Collection(contents) = &edit.value
            && !(contents.is_empty() && state.has_bug(Mutation::EmptiedIsDeleted))
        {
            let step_key = step_key.expect("a collection is read before it is written");
            if step.is_replaced_by_wide_step(&edit, contents)
                && let Some(base) =
                    Self::wide_base(step, &edit, held.and_then(Header::base), quorums, state)
            {
                // The collection follows a deletion with that base.
                let deletion = NewVersion {
                    base: Some(Ancestors { base, changed: None }),
                    ..NewVersion::independent(Content::Deleted, 0)
                };
                let held = Some(Header::Lww(quorums.new_version(target, deletion, state)));
                let step_key = StepKey { target: target.clone(), held, revised: None, ..*step_key };
                return collection::revised(&step_key, contents, false, state);
            }
            return step_key.revised.clone().unwrap_or_else(|| {
                collection::revised(step_key, contents, edit.independent, state)
            });
        }
        let complete = step_key.map_or(Hlc::ZERO, |it| it.complete);
        state.clock.observe(complete);
        let mut base = base_of(target.place(), &edit.key, held, complete, state);
        if edit.independent {
            base = Self::wide_base(step, &edit, base, quorums, state);
        } else if let (NewValue::String(_), Some(step_key)) = (&edit.value, step_key)
            && !edit.is_refresh()
        {
            base = base.map(|it| raised_for_creation(it, step_key, state));
        }
        let is_refresh = edit.is_refresh() && marks_refreshes(state);
        let changed = if is_refresh { held.and_then(Header::changed) } else { None };
        let new = NewVersion {
            base: base.map(|base| Ancestors { base, changed }),
            unchanged_since: (!edit.changed).then(|| unchanged_since(held)),
            ..version_of(edit.value)
        };
        let version = quorums.new_version(target, new, state);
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
        state: &mut NodeState,
    ) -> Option<Stamp> {
        let time = *step.locks.overwritten.get(&edit.key).filter(|_| edit.independent)?;
        Some(overwrite::base(time.min(state.stamp()), replaced, quorums.next_lww_dot(state)))
    }
}

/// The version that stores a string. Any other value is a deletion here.
pub(super) fn version_of(value: NewValue) -> NewVersion {
    match value {
        NewValue::String(value) => {
            NewVersion { item: value.item, ..NewVersion::value(value.bytes, value.expires_ms) }
        }
        NewValue::Deleted | NewValue::Collection(_) => NewVersion::deletion(),
    }
}

/// Advances the clock past an object, unless its timestamp is implausible. The replicas will reject a deletion below it.
pub(super) fn observe(held: Option<&Header>, state: &mut NodeState) {
    if let Some(held) = held.filter(|held| state.is_plausible(held.written())) {
        state.clock.observe(held.written());
    }
}

pub(super) fn is_collection(edit: &Edit) -> bool {
    matches!(edit.value, NewValue::Collection(_))
}

/// The mark of a deletion that finds nothing: the time of the last write that changed the key.
fn unchanged_since(held: Option<&Header>) -> Hlc {
    held.map_or(Hlc::ZERO, Header::last_change)
}
