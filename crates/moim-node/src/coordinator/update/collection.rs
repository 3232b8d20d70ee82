//! Turns a step's change of a hash, set, sorted set, list, stream or counter into the collection that the replicas join.
//!
//! A replica stores a collection whatever it holds, because collections merge and never outrank each other. The write is
//! therefore never restamped, and its step never runs again because of it.

use moim_commands::{Edit, NewValue};
use moim_core::clock::{Actor, Dot, Hlc};
use moim_core::object::{
    Amount, Author, Collection, Content, Contents, Header, Increments, ItemMeta, JoinResult, Kind,
    Object, Stamp, Version,
};

use super::commit::floor_of;
use super::step::Part;
use crate::membership::FeatureLevel;
use crate::options::Mutation;
use crate::rule::EvictionRule;
use crate::stored::StoredObject;
use crate::turn::Turn;

/// Returns the counter that stores the edit of a string, if the edit can merge with concurrent ones.
pub(super) fn counter(held: Option<&Header>, edit: &Edit, turn: &Turn) -> Option<Contents> {
    let (wall_ms, has_level_3) = (turn.now.wall_ms, turn.feature_level() >= FeatureLevel::LEVEL_3);
    let live = held.and_then(|held| held.collection(wall_ms));
    // `GETDEL` and `GETSET key 0` take the count that they have read, and leave concurrent increments.
    let takes_count =
        || has_level_3 && !edit.independent && live.is_some_and(Collection::has_counted);
    let value = match &edit.value {
        NewValue::String(value) => value,
        NewValue::Deleted => return takes_count().then(|| Contents::new(Kind::Counter)),
        NewValue::Collection(_) => return None,
    };
    let increments = match edit.increments {
        Some(increments)
            if has_level_3 || increments.is_sum() || (live.is_some() && !increments.from_zero) =>
        {
            increments
        }
        None if value.bytes == "0" && value.item == ItemMeta::NONE && takes_count() => {
            Increments::from_zero().plus(Amount::Integer(0))?
        }
        _ => return None,
    };
    Contents::counter(held, increments, (value.bytes.clone(), value.expires_ms), wall_ms)
}

/// Returns the next state of the key that `part` has read. An `independent` write replaces the key as `DEL` would.
pub(super) fn revised(
    part: &Part,
    contents: &Contents,
    independent: bool,
    turn: &mut Turn,
) -> StoredObject {
    let (key, held, node) = (&part.target.data_key, part.held.as_ref(), turn.own());
    turn.clock.observe(held.map_or(Hlc::ZERO, Header::written).max(part.complete));
    let floor = floor_of(part.target.place(), part.target.key(), part.complete, turn);
    let own_copy = turn.store.peek_header(key).filter(|_| turn.placement.owns(&part.target));
    let kept = turn.epochs.continued((key, node), held, own_copy.as_ref());
    let author = Author {
        time: turn.stamp(),
        wall_ms: turn.now.wall_ms,
        complete: part.complete,
        floor: floor.unwrap_or(Stamp { written: Hlc::ZERO, dot: Dot::LAST }),
        independent: independent || (held.is_none() && floor.is_none()),
        kept: kept.map(|epoch| Actor { node, epoch }),
        fresh: Actor { node, epoch: turn.epochs.unused() },
    };
    let stable = (turn.feature_level() >= FeatureLevel::LEVEL_3)
        .then(|| turn.stable_until(part.target.place()));
    let collection = match turn.options.mutation {
        None => Collection::revise_with_history(held, contents, &author, stable),
        Some(mutation) => revised_wrongly(mutation, held, contents, author, stable),
    };
    turn.epochs.note_write((key, node), &collection);
    if turn.options.mutation == Some(Mutation::OwnCopyAssumed) {
        turn.epochs.confirm((key, node), &collection);
    }
    // Hidden elements count too. Their size takes O(n), so it is computed only if the visible elements are few.
    let is_large = |bytes| turn.store.large.is_large(bytes, held);
    if collection.can_be_large()
        && !crate::keyspace::is_hidden(key)
        && (collection.is_paged()
            || is_large(contents.bytes())
            || is_large(collection.size().bytes))
    {
        let before = held.and_then(Header::large).filter(|_| !contents.is_new());
        return turn.store.large.encode_write(
            key,
            &collection.indexed_after(contents.clone()),
            before,
        );
    }
    if let Some(Header::Collection(read)) = held {
        turn.store.indexed.note_write(read, &collection, contents.clone());
    }
    StoredObject::new(Object::Collection(collection))
}

/// Like [`Collection::revise`], but with a deliberate bug that the simulator must notice.
fn revised_wrongly(
    mutation: Mutation,
    held: Option<&Header>,
    contents: &Contents,
    mut author: Author,
    mut stable: Option<Hlc>,
) -> Collection {
    match (mutation, held) {
        (Mutation::CollectionsOutrank, _) => author.independent |= contents.is_new(),
        (Mutation::Evicting(EvictionRule::Mark), Some(Header::Lww(held))) if held.is_eviction() => {
            return Collection::revise_with_history(None::<&Header>, contents, &author, stable);
        }
        (Mutation::HistoryUnrecorded, _) => stable = None,
        (Mutation::CompleteUnrecorded, _) => author.complete = Hlc::ZERO,
        (Mutation::SharesUndated | Mutation::SharesAlwaysContinued, _) => {
            let first = if mutation == Mutation::SharesUndated { Hlc::ZERO } else { author.time };
            let mut contents = contents.clone();
            contents.continue_any_share(author.fresh.node, first, author.time);
            return Collection::revise_with_history(held, &contents, &author, stable);
        }
        (Mutation::ExpiredElementsRemoved, Some(Header::Collection(_))) => author.wall_ms = 0,
        (Mutation::RestartStampedLate, Some(Header::Collection(held)))
            if held.summary().is_expired(author.wall_ms) =>
        {
            let deletion =
                Version { written: author.time, content: Content::Deleted, ..held.summary() };
            return Collection::revise(Some(&Header::Lww(deletion)), contents, &author);
        }
        (Mutation::EpochAlwaysContinued, Some(Header::Collection(held))) => {
            let own = held.writers().filter(|(actor, _)| actor.node == author.fresh.node);
            author.kept = own.max_by_key(|&(_, newest)| newest).map(|(actor, _)| actor);
        }
        (Mutation::ElementsRankedByTime, Some(held)) => {
            // A write without elements raises the base to the present, and the real write inherits that base.
            let floor = Stamp { written: author.time, dot: Dot::LAST };
            let raise = Author { floor, complete: Hlc::ZERO, independent: false, ..author };
            let empty =
                Collection::revise(None::<&Header>, &Contents::new(contents.kind()), &raise);
            if let Ok(JoinResult::Merged(raised)) = held.join(&Header::Collection(empty)) {
                return Collection::revise_with_history(Some(&raised), contents, &author, stable);
            }
        }
        _ => {}
    }
    Collection::revise_with_history(held, contents, &author, stable)
}
