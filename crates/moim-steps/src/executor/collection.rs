//! Turns a step's change of a hash, set, sorted set, list, stream or counter into the collection that the replicas join.
//!
//! A replica stores a collection whatever it holds, because collections merge and never outrank each other. The write is
//! therefore never restamped, and its step never runs again because of it.

use moim_commands::{Edit, NewValue};
use moim_core::clock::{Actor, Dot, Hlc};
use moim_core::object::{
    Amount, Author, Collection, Contents, Header, History, Increment, Increments, ItemMeta, Kind,
    Object, Stamp,
};
use moim_protocol::mutations::Mutation;
use moim_protocol::mutations::collections::revised_wrongly;
use moim_protocol::stored::StoredObject;
use moim_state::node_state::NodeState;

use super::ranks::{floor_of, marks_refreshes, raised_for_creation};
use super::step::StepKey;

/// Returns the counter that stores the edit of a string, if the edit can merge with concurrent ones.
pub(super) fn counter(held: Option<&Header>, edit: &Edit, state: &NodeState) -> Option<Contents> {
    let wall_ms = state.now.wall_ms;
    let live = held.and_then(|held| held.collection(wall_ms));
    // `GETDEL` and `GETSET key 0` take the count that they have read, and leave concurrent increments.
    let takes_count = || !edit.independent && live.is_some_and(Collection::has_counted);
    let value = match &edit.value {
        NewValue::String(value) => value,
        NewValue::Deleted => return takes_count().then(|| Contents::new(Kind::Counter)),
        NewValue::Collection(_) => return None,
    };
    let increments = match edit.increments {
        Some(increments) => increments,
        None if value.bytes == "0" && value.item == ItemMeta::NONE && takes_count() => {
            Increments::from_zero().plus(Amount::Integer(0))?
        }
        _ => return None,
    };
    let mut counter =
        Contents::counter(held, increments, (value.bytes.clone(), value.expires_ms), wall_ms)?;
    if edit.is_refresh() && marks_refreshes(state) {
        counter.mark_counter_refreshed();
    }
    Some(counter)
}

/// Whether this is a hash, set, sorted set, list or stream that never expires, or an emptied collection.
pub(super) fn is_lasting(collection: &Collection) -> bool {
    // The latest time stands for a field without a deadline.
    let has_lasting_element = |kind| kind <= Kind::Stream && collection.is_live(u64::MAX - 1);
    !collection.is_remnant() && collection.kind().is_none_or(has_lasting_element)
}

/// Returns the increment of an ordinary counter that the edit makes, which needs no [`counter`].
pub(super) fn increment<'a>(
    held: Option<&'a Header>,
    edit: &Edit,
    state: &NodeState,
) -> Option<Increment<'a>> {
    // Deliberate bugs are only in the general path. An independent edit may have to rank at the time of a wide step.
    if edit.independent || state.options.bugs().enabled().is_some() {
        return None;
    }
    Increment::of(held, edit.increments?)
}

/// Returns the next state of a key's counter, if the edit is an [`increment`].
pub(super) fn incremented(
    step_key: &StepKey,
    edit: &Edit,
    state: &mut NodeState,
) -> Option<StoredObject> {
    let NewValue::String(value) = &edit.value else { return None };
    let increment = increment(step_key.held.as_ref(), edit, state)?;
    let (counter, encoded) =
        increment.write(value.bytes.clone(), value.expires_ms, &author(step_key, false, state));
    state.epochs.note_write((&step_key.target.data_key, state.own()), &counter);
    Some(StoredObject { header: Header::Collection(counter), encoded })
}

/// Returns the complete time that a write records. A collection that was created during an absence
/// keeps its first one. With a later one it would look older, and `replica/shrink` would keep it.
fn recorded_complete(step_key: &StepKey, state: &NodeState) -> Hlc {
    if let Some(since) = state.absent_since()
        && let Some(Header::Collection(held)) = &step_key.held
        && held.first_written() > since
        && held.lists_all_writes()
    {
        return step_key.complete.min(held.base().written);
    }
    step_key.complete
}

/// Stamps the write of a key that the step has read, and chooses its epoch.
fn author(step_key: &StepKey, independent: bool, state: &mut NodeState) -> Author {
    let (key, held, node) = (&step_key.target.data_key, step_key.held.as_ref(), state.own());
    state.clock.observe(held.map_or(Hlc::ZERO, Header::written).max(step_key.complete));
    let floor = floor_of(step_key.target.place(), step_key.target.key(), step_key.complete, state);
    let floor = floor.map(|it| raised_for_creation(it, step_key, state));
    let own_copy = state.store.peek_header(key).filter(|_| state.placement.owns(&step_key.target));
    let kept = state.epochs.continued(key, node, held, own_copy.as_ref());
    let may_pool = state.is_clock_above_earlier_runs();
    Author {
        time: state.stamp(),
        wall_ms: state.now.wall_ms,
        complete: recorded_complete(step_key, state),
        floor: floor.unwrap_or(Stamp { written: Hlc::ZERO, dot: Dot::LAST }),
        independent: independent || (held.is_none() && floor.is_none()),
        kept: kept.map(|epoch| Actor { node, epoch }),
        fresh: Actor { node, epoch: state.epochs.unused() },
        writers_max: may_pool.then_some(state.options.collection_writers_max),
    }
}

/// Returns the next state of a key that the step has read. An `independent` write replaces the key
/// as `DEL` would.
pub(super) fn revised(
    step_key: &StepKey,
    contents: &Contents,
    independent: bool,
    state: &mut NodeState,
) -> StoredObject {
    let (key, held, node) = (&step_key.target.data_key, step_key.held.as_ref(), state.own());
    let author = author(step_key, independent, state);
    let stable = state.stable_until(step_key.target.place());
    let history = Some(History { stable, marks_refreshes: marks_refreshes(state) });
    let collection = match state.options.bugs().enabled() {
        None => Collection::revise_with_history(held, contents, &author, history),
        Some(mutation) => revised_wrongly(mutation, held, contents, author, history),
    };
    state.epochs.note_write((key, node), &collection);
    if state.has_bug(Mutation::OwnCopyAssumed) {
        state.epochs.confirm(key, node, &collection);
    }
    // Hidden elements count too. Their size takes O(n), so it is computed only if the visible elements are few.
    let becomes_large = |state: &mut NodeState| {
        let mut bytes = contents.bytes();
        if !state.is_large(contents, bytes, held) {
            bytes = collection.size().bytes;
        }
        state.becomes_large(key, contents, bytes, held)
    };
    if collection.can_be_large()
        && !moim_protocol::keyspace::is_hidden(key)
        && ((collection.is_paged() && state.options.pages.is_paged(collection.size(), true))
            || becomes_large(state))
    {
        let before = held.and_then(Header::large).filter(|_| !contents.is_new());
        let is_mergeable = state.placement.merges_across_centres(step_key.target.namespace);
        return state.store.large.encode_write(
            key,
            &collection.indexed_after(contents.clone()),
            before,
            is_mergeable,
        );
    }
    let collection = collection.resident();
    if let Some(Header::Collection(read)) = held {
        state.store.indexed.note_write(read, &collection, contents.clone());
    }
    StoredObject::new(Object::Collection(collection))
}
