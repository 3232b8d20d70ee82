//! Turns a step's change of a hash, set, sorted set or list into the collection that the replicas join.
//!
//! A replica stores a collection whatever it holds, because collections merge and never outrank each other. The write is
//! therefore never restamped, and its step never runs again because of it.

use moim_core::clock::{Actor, Dot, Hlc};
use moim_core::object::{Author, Collection, Contents, Header, Object, Stamp};

use super::commit::floor_of;
use super::step::Part;
use crate::stored::StoredObject;
use crate::turn::Turn;

/// Returns the next state of the key that `part` has read. An `independent` write replaces the key as `DEL` would.
pub(super) fn revised(
    part: &Part,
    contents: &Contents,
    independent: bool,
    turn: &mut Turn,
) -> StoredObject {
    let (key, held, node) = (&part.target.data_key, part.held.as_ref(), turn.own());
    turn.clock.observe(held.map_or(Hlc::ZERO, Header::written).max(part.complete));
    let floor = floor_of(part.target.partition, part.complete, turn);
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
    let collection = Collection::revise(held, contents, &author);
    turn.epochs.note_write((key, node), &collection);
    StoredObject::new(Object::Collection(collection))
}
