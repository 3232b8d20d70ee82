//! Writes: turns the contents that commands have changed into the next state of the collection.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use super::contents::{Delta, Elements, find};
use super::element::{Body, Key, WriteId};
use super::head::{Head, Rank, Writer};
use super::tree::is_many;
use super::{Collection, Contents, Element, Kind, Outline, Storage};
use crate::clock::{Actor, Dot, Hlc};
use crate::object::{Object, Stamp};

/// The node that writes a collection, and what it knows about the key's history.
#[derive(Clone, Copy, Debug)]
pub struct Author {
    /// The timestamp of the write. It should be later than the object that was read and than `complete`, and is raised
    /// otherwise.
    pub time: Hlc,
    /// The time at which expiry is judged, in Unix milliseconds.
    pub wall_ms: u64,
    /// The object that was read includes every write to the key up to this time. The collection records that, so that a
    /// replica which still holds an earlier life of the key cannot bring back its elements.
    pub complete: Hlc,
    /// The lowest base for a key that is missing, empty or expired. It must outrank every deletion that this node may
    /// have forgotten.
    pub floor: Stamp,
    /// Whether the key was deleted or overwritten before the elements were added. The write then acts like a `DEL`
    /// followed by a revision.
    pub independent: bool,
    /// An actor that this node may continue. The object that was read must include that actor's latest write to the
    /// key, even if that write failed.
    pub kept: Option<Actor>,
    /// An actor that has never written to the key. It is used if `kept` cannot be continued.
    pub fresh: Actor,
}

impl Collection {
    /// Returns the collection that results from writing `contents`, which were read from `held` or started empty. This
    /// takes O(log n) for each changed element.
    pub fn revise<V>(held: Option<&Object<V>>, contents: &Contents, author: &Author) -> Self {
        let newest = held.map_or(Hlc::ZERO, Object::written).max(author.complete);
        let author = Author { time: author.time.max(newest.next()), ..*author };
        let (mut revision, delta) = match (held, &contents.delta) {
            (Some(Object::Collection(held)), Some(delta)) if !held.is_remnant() => {
                let start = (held.0.head.clone(), held.base());
                (Revision::new(start, delta.stored.clone(), &author), Some(delta))
            }
            _ => (
                Revision::new(
                    restart(held, contents.kind(), &author),
                    Elements::default(),
                    &author,
                ),
                None,
            ),
        };
        match delta {
            Some(delta) => revision.apply(delta, contents),
            None => contents.elements.iter().for_each(|element| revision.add(element)),
        }
        let expires_ms = contents.expires_ms();
        if delta.map_or(expires_ms != 0, |delta| delta.sets_deadline) {
            revision.remove(revision.ranks_with(Key::Deadline));
            revision.add(&Element::pending(Body::Deadline { expires_ms }));
        }
        let Revision { mut head, elements, id, .. } = revision;
        head.prune();
        let kind = (!contents.is_empty()).then_some((id, contents.kind()));
        let fields = contents.field_deadlines();
        Self::new(head, Outline { kind, expires_ms, fields }, Storage::Decoded(elements))
    }
}

/// Returns the head and the base for contents that replace everything in `held`.
fn restart<V>(held: Option<&Object<V>>, kind: Kind, author: &Author) -> (Head, Stamp) {
    let marked = |mark| Head { mark, writers: Vec::new() };
    let held_base = held.and_then(Object::base);
    if author.independent {
        let own = Stamp { written: author.time, dot: Dot { actor: author.fresh, counter: 1 } };
        let base = held_base.map_or(own, |base| base.max(own));
        return (marked(Some(Rank { base, own })), base);
    }
    let head = match held {
        // A counter goes on from a live string, so it keeps the string's base like any revision.
        Some(Object::Lww(version)) if kind == Kind::Counter && version.is_live(author.wall_ms) => {
            return (marked(Some(Rank::of(version))), version.base());
        }
        None | Some(Object::Siblings(_)) => marked(None),
        Some(Object::Lww(version)) => marked(Some(Rank::of(version))),
        // The key is deleted as of its deadline. Two nodes that restart it concurrently make the same mark, so neither
        // removes the other's new elements.
        Some(Object::Collection(held)) if held.has_expired(author.wall_ms) => {
            let deadline = Hlc::from_millis(held.0.outline.expires_ms).min(author.time);
            let written = Hlc::from_u64(deadline.as_u64().saturating_sub(1)).max(held.written());
            marked(Some(Rank { base: held.base(), own: Stamp { written, dot: Dot::LAST } }))
        }
        Some(Object::Collection(held)) => {
            let mut head = held.0.head.clone();
            head.clear_counts();
            head
        }
    };
    (head, held_base.map_or(author.floor, |base| base.max(author.floor)))
}

/// A write in progress.
struct Revision {
    head: Head,
    elements: Elements,
    id: WriteId,
    /// The position of the write's writer in the head.
    writer: usize,
}

impl Revision {
    fn new((mut head, base): (Head, Stamp), elements: Elements, author: &Author) -> Self {
        let Author { time, complete, .. } = *author;
        let kept =
            author.kept.and_then(|actor| head.writer(actor)).filter(|kept| kept.base == base);
        let writer = match kept {
            Some(kept) => Writer { newest: time, complete: complete.max(kept.complete), ..*kept },
            None => Writer {
                actor: author.fresh,
                base,
                first: time,
                newest: time,
                complete,
                elements: 0,
            },
        };
        let id = WriteId { time, actor: writer.actor };
        let writer = match head.position(id.actor) {
            Ok(at) => {
                head.writers[at] = Writer { elements: head.writers[at].elements, ..writer };
                at
            }
            Err(at) => {
                head.writers.insert(at, writer);
                at
            }
        };
        Self { head, elements, id, writer }
    }

    fn apply(&mut self, delta: &Delta, contents: &Contents) {
        // Concurrent writes may have left hidden elements of other kinds. They must not reappear.
        let kind = contents.kind();
        let rank_of = |is_before: &dyn Fn(Kind) -> bool| {
            self.elements.partition_point(|element| element.kind().is_some_and(is_before))
        };
        let (start, end) = (rank_of(&|other| other < kind), rank_of(&|other| other <= kind));
        self.remove(end..rank_of(&|_| true));
        self.remove(0..start);
        self.remove_ranks(&self.ranks_of(&delta.touched));
        for touched in delta.touched.iter().filter(|touched| touched.is_pending()) {
            if let (_, Some(element)) = find(&contents.elements, touched.key()) {
                self.add(element);
            }
        }
    }

    /// Returns the ranks of all elements that have the key of one of these.
    fn ranks_of(&self, touched: &Elements) -> Vec<usize> {
        if !is_many(touched.len(), self.elements.len()) {
            return touched.iter().flat_map(|it| self.ranks_with(it.key())).collect();
        }
        let (mut touched, mut ranks) = (touched.iter().peekable(), Vec::new());
        for (rank, element) in self.elements.iter().enumerate() {
            while let Some(next) = touched.peek() {
                let order = if Arc::ptr_eq(next, element) {
                    Ordering::Equal
                } else {
                    next.key().cmp(&element.key())
                };
                if order.is_ge() {
                    ranks.extend(order.is_eq().then_some(rank));
                    break;
                }
                touched.next();
            }
        }
        ranks
    }

    fn ranks_with(&self, key: Key<'_>) -> Range<usize> {
        find(&self.elements, key).0..self.elements.partition_point(|element| element.key() <= key)
    }

    fn remove(&mut self, ranks: Range<usize>) {
        self.remove_ranks(&ranks.collect::<Vec<_>>());
    }

    fn remove_ranks(&mut self, ranks: &[usize]) {
        self.elements.remove_ranks(ranks, |element| self.head.uncount(element.id.actor));
    }

    fn add(&mut self, element: &Element) {
        let writer = &mut self.head.writers[self.writer];
        let mut element = Element { id: self.id, ..element.clone() };
        if let Body::Item { place, .. } = &mut element.body {
            place.assign(self.id.tiebreak());
        }
        if let Some(sum) = &mut element.sum {
            sum.assign(self.id, writer.first, writer.complete);
        }
        writer.elements += 1;
        let rank = self.elements.partition_point(|other| other.storage_order(&element).is_lt());
        self.elements.insert(rank, Arc::new(element));
    }
}
