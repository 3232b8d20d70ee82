//! Counters: strings that `INCR` and its relatives have written, stored so that concurrent increments add up.
//!
//! A counter is a collection with a single element, which has a [`Sum`]. Readers see it as the version of a string. Any
//! other write of the string replaces the collection with a version again.
//!
//! A small bitmap or `HyperLogLog` is stored in the same way. Its [`Merge`] is a union instead of a sum.
//!
//! Every write of a counter replaces its element, even one that only changes the deadline. The element also carries a
//! copy of the deadline. So if a concurrent version outranks the earlier writes, a later increment is still a whole
//! string.

use std::sync::Arc;

use bytes::Bytes;

use super::element::Body;
use super::sum::{self, Sum};
use super::union;
use super::{Amount, Collection, Contents, Element, Kind};
use crate::NodeId;
use crate::clock::Hlc;
use crate::codec::{DecodeError, Put, Reader};
use crate::object::{Object, Version};

/// The largest bitmap that merges. One object must hold the bitmaps of all sides of a split.
const BITMAP_BYTES_MAX: usize = 1 << 20;

/// How concurrent changes of a string combine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The increments of a number add up.
    Sum,
    /// Every bit that was set stays set.
    Bitmap,
    /// Each register of a `HyperLogLog` keeps its highest rank.
    Sketch,
}

impl Merge {
    /// Recognises a number or a sketch. Any string can be a bitmap, so a bitmap is not recognised.
    fn of(value: &[u8]) -> Option<Self> {
        sum::number(value)
            .map(|_| Self::Sum)
            .or_else(|| union::registers(value).map(|_| Self::Sketch))
    }
}

/// The increments that lead from a stored string to its next value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Increments {
    /// Whether the key had no value, so that counting began at zero.
    pub from_zero: bool,
    /// It is `None` if only the deadline has changed.
    merge: Option<Merge>,
    /// The total of the integers. It wraps around, as in a share.
    integer: i64,
    /// The bits of the total of the floats, which is finite.
    float_bits: u64,
}

impl Increments {
    /// Returns no increments of a key that had no value.
    pub fn from_zero() -> Self {
        Self { from_zero: true, ..Self::default() }
    }

    /// Returns the increments with one more. Returns `None` if the total of the floats is no longer finite.
    #[must_use]
    pub fn plus(mut self, amount: Amount) -> Option<Self> {
        match amount {
            Amount::Integer(integer) => self.integer = self.integer.wrapping_add(integer),
            Amount::Float(float) => self.float_bits = (self.float() + float).to_bits(),
        }
        self.merging(Merge::Sum).filter(|it| it.float().is_finite())
    }

    /// Returns the increments after a change that merges in this way. Returns `None` if an earlier one merges differently.
    #[must_use]
    pub fn merging(self, merge: Merge) -> Option<Self> {
        self.merge
            .is_none_or(|earlier| earlier == merge)
            .then_some(Self { merge: Some(merge), ..self })
    }

    /// Whether a number was added.
    pub fn is_sum(self) -> bool {
        self.merge == Some(Merge::Sum)
    }

    /// Returns the increments that subtract this number.
    pub fn subtracting(number: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(number).ok()?;
        Self::default().plus(match text.parse::<i64>() {
            Ok(integer) => Amount::Integer(integer.checked_neg()?),
            Err(_) => Amount::Float(-text.parse::<f64>().ok()?),
        })
    }

    /// Applies the increments to another string than the one that was read. `result` is the string that they gave at first.
    /// Returns `None` if they do not apply to the other string.
    pub fn applied_to(self, other: &Bytes, result: &Bytes) -> Option<Bytes> {
        match self.merge {
            None => Some(other.clone()),
            Some(Merge::Bitmap) => Some(union::of_bitmaps([other, result].into_iter())),
            Some(Merge::Sketch) => union::of_sketches([other, result].into_iter()),
            Some(Merge::Sum) => {
                let mut gain = sum::Share::new(sum::MISSING);
                gain.add(self.integer, self.float());
                sum::add_to_text(other, &gain)
            }
        }
    }

    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.from_zero.into(), self.merge.map_or(0, |merge| merge as u8 + 1)]);
        out.put_varint(self.integer.cast_unsigned());
        out.put_varint(self.float_bits);
    }

    /// Reads increments that another node has sent.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let merges = [None, Some(Merge::Sum), Some(Merge::Bitmap), Some(Merge::Sketch)];
        let increments = Self {
            from_zero: reader.count("start of increments", 1)? == 1,
            merge: merges[reader.count("kind of increments", merges.len() - 1)?],
            integer: reader.varint("integer increments")?.cast_signed(),
            float_bits: reader.varint("float increments")?,
        };
        Some(increments)
            .filter(|it| it.float().is_finite())
            .ok_or(DecodeError::Invalid("increments"))
    }

    /// Returns the total, if only integers were added.
    pub(super) fn integer_only(self) -> Option<i64> {
        (self.is_sum() && self.float_bits == 0).then_some(self.integer)
    }

    fn float(self) -> f64 {
        f64::from_bits(self.float_bits)
    }
}

impl Collection {
    /// Whether this is a counter, which clients see as a string.
    pub fn is_counter(&self) -> bool {
        self.kind() == Some(Kind::Counter)
    }

    /// Whether this is a counter whose number increments have changed.
    pub fn has_counted(&self) -> bool {
        let has_counted = |sum: &Sum| {
            sum.folded != Hlc::ZERO
                || sum.shares.iter().any(|it| it.integer != 0 || it.float.0 != 0.0)
        };
        self.is_counter()
            && self
                .contents()
                .at(0)
                .is_some_and(|it| it.is_incremented() && it.sum.as_deref().is_some_and(has_counted))
    }

    /// Returns the string that a counter stands for, with the identity of its [summary](Self::summary).
    pub fn as_string(&self) -> Option<Version> {
        self.is_counter().then_some(())?;
        let (value, created_ms) =
            self.sole_counter().or_else(|| match &self.contents().at(0)?.body {
                Body::Counter { value, created_ms, .. } => Some((value.clone(), *created_ms)),
                _ => None,
            })?;
        let base = Some(Box::new(self.ancestors()));
        Some(Version { created_ms, base, ..self.summary_without_base().with_value(|| value) })
    }

    /// Returns the creation time that clients see, in Unix milliseconds.
    pub(in crate::object) fn created_ms(&self) -> u64 {
        let of_counter = self.sole_counter().map(|(_, created_ms)| created_ms);
        let of_counter = of_counter.or_else(|| Some(self.as_string()?.created_ms));
        of_counter.unwrap_or_else(|| self.summary_without_base().created_ms)
    }
}

impl Contents {
    /// Returns the counter that results from applying `increments` to the object `held`. The caller has computed its
    /// value and deadline. Returns `None` if the result must be stored as a plain string.
    pub fn counter<V>(
        held: Option<&Object<V>>,
        increments: Increments,
        (value, expires_ms): (Bytes, u64),
        wall_ms: u64,
    ) -> Option<Self> {
        let start = held.filter(|_| !increments.from_zero);
        let mut contents = match start {
            Some(Object::Collection(held)) if held.is_counter() => held.contents(),
            _ => Self::new(Kind::Counter),
        };
        let stored = contents.at(0).map(Element::merge);
        let merge =
            increments.merge.or(stored).or_else(|| start.and_then(|_| Merge::of(&value)))?;
        if stored.is_some_and(|stored| stored != merge) || value.len() > BITMAP_BYTES_MAX {
            return None;
        }
        let created_ms = match (start, contents.at(0).map(|element| &element.body)) {
            (_, Some(Body::Counter { created_ms, .. })) => *created_ms,
            (Some(Object::Lww(string)), _) => string.created_ms,
            _ => wall_ms,
        };
        if contents.expires_ms() != expires_ms {
            contents.set_expires_ms(expires_ms);
        }
        let float = (increments.float_bits != 0).then(|| Amount::Float(increments.float()));
        for amount in std::iter::once(Amount::Integer(increments.integer)).chain(float) {
            contents.put(
                Body::Counter { value: value.clone(), created_ms, expires_ms, merge },
                Some(amount),
            );
        }
        // Nodes that turn the same string into a counter give it the same origin, so their increments add up.
        if let Some(Object::Lww(string)) = start {
            contents.change_sum(|sum| sum.origin = string.changed().moment());
        }
        Some(contents)
    }

    /// Marks the result of [`Self::counter`] as a change of only the deadline. Otherwise the write counts as an increment by zero.
    pub fn mark_counter_refreshed(&mut self) {
        self.change_sum(|sum| _ = sum.take_pending());
    }

    /// A deliberate bug for the simulator. It credits a counter's new increments to the latest share of `node`, even if
    /// the node has lost a write of that share. If there is no such share, it starts one at the time `first`.
    pub fn continue_any_share(&mut self, node: NodeId, first: Hlc, time: Hlc) {
        if self.kind() == Kind::Counter {
            self.change_sum(|sum| sum.credit((first, node), time, Hlc::ZERO));
        }
    }

    fn change_sum(&mut self, change: impl FnOnce(&mut Sum)) {
        let mut element = Element::clone(self.at(0).expect("a counter has one element"));
        change(element.sum.as_mut().expect("a counter has a sum"));
        self.elements.replace(0, Arc::new(element));
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Cluster;
    use super::super::testing::Write::{self, Assign, Del, Expire, HSet, Incr, Set};
    use super::super::tests::{cluster_after, split};

    #[test]
    fn increments_of_both_sides_add_up() {
        assert_eq!(split(&[], &[Incr(1), Incr(2)], &[Incr(4)]), "7");
        assert_eq!(split(&[Set], &[Incr(1)], &[Incr(2), Incr(-8)]), "95");
        assert_eq!(split(&[Set, Incr(1)], &[Incr(2)], &[Incr(4)]), "107");
        assert_eq!(split(&[Incr(1), Del], &[Incr(2)], &[Incr(4)]), "6");
        assert_eq!(split(&[], &[Incr(1), Expire(99)], &[Incr(2), Expire(98)]), "3");
        assert_eq!(split(&[Incr(1)], &[Incr(2)], &[Expire(99)]), "3");
    }

    #[test]
    fn both_sides_start_an_expired_counter_from_zero() {
        let mut cluster = cluster_after(&[Set, Incr(1), Expire(20)]);
        cluster.now_ms = 30;
        cluster.write(0, Incr(2));
        cluster.write(1, Incr(4));
        assert_eq!(cluster.healed(), "6");
        assert_eq!(deadline(&cluster), 0);
    }

    #[test]
    fn a_write_that_sets_the_value_discards_concurrent_increments() {
        assert_eq!(split(&[Incr(1)], &[Set], &[Incr(2)]), "100");
        assert_eq!(split(&[Incr(1)], &[Del], &[Incr(2)]), "");
        assert_eq!(split(&[Incr(1)], &[Del, Incr(4)], &[Incr(2)]), "4");
        assert_eq!(split(&[Incr(1)], &[Assign, Incr(4)], &[Incr(2)]), "54");
        assert_eq!(split(&[Incr(1)], &[Incr(2)], &[Assign]), "50");
    }

    fn deadline(cluster: &Cluster) -> u64 {
        let object = cluster.replicas[0].object.as_ref().unwrap();
        object.version_headers().next().unwrap().expires_ms
    }

    #[test]
    fn a_write_that_outlives_a_concurrent_revision_keeps_its_value_and_deadline() {
        let after = |later: Write| {
            let mut cluster = cluster_after(&[Incr(1), Expire(90)]);
            cluster.marks_refreshes = false;
            cluster.write(0, Assign);
            cluster.write(1, later);
            (cluster.healed(), deadline(&cluster))
        };
        assert_eq!(after(Incr(2)), ("3".to_owned(), 90));
        assert_eq!(after(Expire(99)), ("1".to_owned(), 99));
    }

    #[test]
    fn of_a_counter_and_a_hash_the_later_one_is_seen() {
        assert_eq!(split(&[], &[Incr(1)], &[HSet("a", "1")]), "a=1");
        assert_eq!(split(&[], &[HSet("a", "1")], &[Incr(1)]), "1");
    }
}
