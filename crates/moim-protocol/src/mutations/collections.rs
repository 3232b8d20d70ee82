//! Wrong algorithms for writing and joining collections.

use moim_core::clock::{Dot, Hlc};
use moim_core::object::{
    Author, Collection, Content, Contents, Header, History, JoinResult, Kind, Object, Stamp,
    Version,
};

use crate::mutations::Mutation;
use crate::rule::EvictionRule;

/// Like [`Collection::revise`], but with a deliberate bug that the simulator must notice.
pub fn revised_wrongly(
    mutation: Mutation,
    held: Option<&Header>,
    contents: &Contents,
    mut author: Author,
    mut history: Option<History>,
) -> Collection {
    match (mutation, held) {
        (Mutation::CollectionsOutrank, _) => author.independent |= contents.is_new(),
        (Mutation::Evicting(EvictionRule::Mark), Some(Header::Lww(held))) if held.is_eviction() => {
            return Collection::revise_with_history(None::<&Header>, contents, &author, history);
        }
        (Mutation::HistoryUnrecorded, _) => history = None,
        (Mutation::CompleteUnrecorded, _) => author.complete = Hlc::ZERO,
        (Mutation::SharesUndated | Mutation::SharesAlwaysContinued, _) => {
            let first = if mutation == Mutation::SharesUndated { Hlc::ZERO } else { author.time };
            let mut contents = contents.clone();
            contents.continue_any_share(author.fresh.node, first, author.time);
            return Collection::revise_with_history(held, &contents, &author, history);
        }
        (Mutation::ExpiredElementsRemoved, Some(Header::Collection(_))) => author.wall_ms = 0,
        (Mutation::RestartStampedLate, Some(Header::Collection(held)))
            if held.summary().is_expired(author.wall_ms) =>
        {
            let deletion = Version {
                written: author.time,
                content: Content::Deleted,
                base: Some(held.base().into()),
                ..held.summary()
            };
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
                return Collection::revise_with_history(Some(&raised), contents, &author, history);
            }
        }
        _ => {}
    }
    Collection::revise_with_history(held, contents, &author, history)
}

/// The deliberate bug [`Mutation::ForgottenByElement`]. It joins a collection with an empty one that has seen all writes
/// up to `complete`.
pub fn without_elements_until(collection: &Collection, complete: Hlc) -> Object {
    let author = Author {
        time: collection.written().next(),
        wall_ms: 0,
        complete,
        floor: collection.base(),
        independent: false,
        kept: None,
        fresh: Dot::LAST.actor,
        writers_max: None,
    };
    let empty = Collection::revise(None::<&Header>, &Contents::new(Kind::Hash), &author);
    let (whole, empty) = (Object::Collection(collection.clone()), Object::Collection(empty));
    match whole.join(&empty) {
        Ok(JoinResult::Merged(rest)) => rest,
        Ok(JoinResult::Incoming) => empty,
        Ok(JoinResult::Unchanged) | Err(_) => whole,
    }
}
