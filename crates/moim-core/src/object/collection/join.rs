//! Joins a collection with another collection, or with a string or deletion.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;

use super::contents::Elements;
use super::head::{Head, Rank, Writer};
use super::tree::{Changes, is_many};
use super::{Collection, Element, Outline, Storage};
use crate::object::{JoinError, JoinResult, Object, Version};

impl Collection {
    /// Joins `incoming` into `self`.
    pub(in crate::object) fn join(&self, incoming: &Self) -> Result<JoinResult, JoinError> {
        if self.is_remnant() || incoming.is_remnant() {
            if !self.0.head.writers.is_empty() && !incoming.0.head.writers.is_empty() {
                return self.join_shrunk(incoming);
            }
            let prevails = self.prevails_over(incoming);
            return Ok(if prevails { JoinResult::Unchanged } else { JoinResult::Incoming });
        }
        if self.digest() == incoming.digest() {
            return Ok(JoinResult::Unchanged);
        }
        let (ours, theirs) = (&self.0.head, &incoming.0.head);
        match (ours.covers(theirs), theirs.covers(ours)) {
            (true, false) => return Ok(JoinResult::Unchanged),
            (false, true) => return Ok(JoinResult::Incoming),
            _ if self.succeeds(incoming) => return Ok(JoinResult::Unchanged),
            _ if incoming.succeeds(self) => return Ok(JoinResult::Incoming),
            _ if self.is_resident() && incoming.is_resident() => {}
            (false, false) if theirs.replaces(ours) => return Ok(JoinResult::Incoming),
            (false, false) if ours.replaces(theirs) => return Ok(JoinResult::Unchanged),
            _ if self.has_elements() && incoming.has_elements() => {}
            _ => return Err(JoinError::NeedsElements),
        }
        let merged = match (self.is_paged(), incoming.is_paged()) {
            (true, _) => self.merge_paged(&Object::Collection(incoming.clone()))?,
            (false, true) => incoming.merge_paged(&Object::Collection(self.clone()))?,
            (false, false) => self.merge(incoming),
        };
        Ok(match merged.digest() {
            digest if digest == self.digest() => JoinResult::Unchanged,
            digest if digest == incoming.digest() => JoinResult::Incoming,
            _ => JoinResult::Merged(Object::Collection(merged)),
        })
    }

    /// Joins a version into `self`. The version removes the writes that it outranks, and becomes the mark.
    pub(in crate::object) fn join_version<V>(
        &self,
        version: &Version<V>,
    ) -> Result<JoinResult, JoinError> {
        let mark = Rank::of(version);
        let writers = &self.0.head.writers;
        Ok(if self.is_remnant() {
            if self.0.rank <= mark { JoinResult::Incoming } else { JoinResult::Unchanged }
        } else if Some(mark) <= self.0.head.mark {
            JoinResult::Unchanged
        } else if writers.iter().all(|writer| writer.rank() <= mark) {
            JoinResult::Incoming
        } else if version.is_eviction() && writers.iter().any(|writer| writer.rank() <= mark) {
            // Writers can have different bases. An eviction must not leave the elements of some of them.
            let written = self.written().max(self.base().written);
            let tombstone =
                Version { written, created_ms: written.millis(), ..version.with_value(Bytes::new) };
            JoinResult::Merged(Object::Lww(tombstone))
        } else if !self.has_elements() {
            return Err(JoinError::NeedsElements);
        } else if self.is_paged() {
            JoinResult::Merged(Object::Collection(
                self.merge_paged(&Object::Lww(version.header()))?,
            ))
        } else {
            let head = Head { mark: Some(mark), writers: writers.clone() };
            let marked = Self::normalized(head, self.elements().iter().cloned().collect());
            JoinResult::Merged(Object::Collection(marked))
        })
    }

    /// Whether this collection began after `other` had expired and had been forgotten under a maximum
    /// TTL. Its base is then above all of `other`, although it has not seen those writes. A state of
    /// `other` that was refreshed in time has a later deadline, and still merges.
    pub(super) fn succeeds(&self, other: &Self) -> bool {
        let head = &self.0.head;
        let is_later = |writer: &Writer| {
            writer.base.written >= other.written() && writer.first.millis() >= other.expires_ms()
        };
        other.expires_ms() != 0
            && head.writers.iter().all(is_later)
            && head.complete() < other.written()
            && head.mark < Some(other.0.rank)
    }

    /// Decides between two states of which at least one is a remnant. A remnant does not know which elements it had, so
    /// one of the two stays whole.
    fn prevails_over(&self, other: &Self) -> bool {
        let order = |it: &Self| {
            let Rank { base, own, .. } = it.0.rank;
            (own, it.is_remnant(), base, it.0.head.mark, it.expires_ms(), it.digest())
        };
        let is_outranked = |it: &Self, by: &Self| Some(it.0.rank) <= by.0.head.mark;
        is_outranked(other, self) || (!is_outranked(self, other) && order(self) >= order(other))
    }

    /// Merges two whole collections. An element stays if the other side holds it or has not seen it.
    pub(super) fn merge(&self, other: &Self) -> Self {
        self.merge_differences(other).unwrap_or_else(|| self.merge_all(other))
    }

    /// Merges by changing only the elements in which the two differ. Memory that they share is not visited, and the
    /// result shares it too. Returns `None` if their marks or many of their elements differ.
    pub(super) fn merge_differences(&self, other: &Self) -> Option<Self> {
        let (ours, theirs) = (&self.whole().0.head, &other.0.head);
        let has_same_base =
            |it: &Writer| theirs.writer(it.actor).is_none_or(|their| their.base == it.base);
        (ours.mark == theirs.mark && ours.writers.iter().all(has_same_base)).then_some(())?;
        let (old, new) = (self.elements(), other.elements());
        let Changes { removed, mut added } = old.changes_to(&new);
        let (we_saw, they_saw) = (ours.seen(), theirs.seen());
        added.retain(|element| !we_saw(element.id));
        if is_many(added.len(), old.len()) {
            return None;
        }
        let (mut head, mut elements) = (ours.union(theirs), old.clone());
        for writer in &mut head.writers {
            writer.elements = ours.writer(writer.actor).map_or(0, |own| own.elements);
        }
        let removed = old.ranked(&removed).filter(|(_, element)| they_saw(element.id));
        let ranks: Vec<usize> = removed.map(|(rank, _)| rank).collect();
        elements.remove_ranks(&ranks, |element| head.uncount(element.id.actor));
        for element in added {
            let at = head.position(element.id.actor).ok()?;
            head.writers[at].elements += 1;
            let rank = elements.partition_point(|other| other.storage_order(element).is_lt());
            elements.insert(rank, Arc::clone(element));
        }
        head.prune();
        Some(Self::new(head, Outline::of(&elements), Storage::Decoded(elements)))
    }

    /// Merges by visiting every element of both.
    pub(super) fn merge_all(&self, other: &Self) -> Self {
        let (ours, theirs) = (self.elements(), other.elements());
        let (we_saw, they_saw) = (self.0.head.seen(), other.0.head.seen());
        let (mut ours, mut theirs) = (ours.iter().peekable(), theirs.iter().peekable());
        let mut elements = Vec::with_capacity(ours.len().max(theirs.len()));
        loop {
            let order = match (ours.peek(), theirs.peek()) {
                (Some(our), Some(their)) => our.storage_order(their),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            let kept = match order {
                Ordering::Less => ours.next().filter(|element| !they_saw(element.id)),
                Ordering::Greater => theirs.next().filter(|element| !we_saw(element.id)),
                Ordering::Equal => {
                    theirs.next();
                    ours.next()
                }
            };
            elements.extend(kept.cloned());
        }
        Self::normalized(self.0.head.union(&other.0.head), elements)
    }

    /// Drops the writes that the mark outranks, and the writers that are no longer needed.
    pub(super) fn normalized(mut head: Head, mut elements: Vec<Arc<Element>>) -> Self {
        let mark = head.mark;
        head.writers.retain(|writer| Some(writer.rank()) > mark);
        head.clear_counts();
        elements.retain(|element| {
            let Ok(at) = head.position(element.id.actor) else { return false };
            let stays = head.writers[at].could_hold(element, mark);
            if stays {
                head.writers[at].elements += 1;
            }
            stays
        });
        head.prune();
        let elements = Elements::from(elements);
        Self::new(head, Outline::of(&elements), Storage::Decoded(elements))
    }
}
