//! Writes an ordinary counter from its encoded form, without building [`Contents`] or a tree.
//!
//! The result has the same bytes as [`Contents::counter`] and [`Collection::revise_with_history`] give. Those handle all other
//! cases, such as floats, concurrent elements and expired keys.

use bytes::Bytes;

#[cfg(doc)]
use super::Contents;
use super::element::Body;
use super::sum::{MISSING, Sum};
use super::{Author, Collection, Element, Increments, Kind, Merge, Storage, encoding, revise};
use crate::clock::Hlc;
use crate::codec::Reader;
use crate::object::Object;

/// Integer increments of a missing key, or of an encoded counter that has one number and at most one deadline.
#[derive(Clone, Copy, Debug)]
pub struct Increment<'a> {
    held: Option<(&'a Collection, &'a Bytes)>,
    amount: i64,
}

impl<'a> Increment<'a> {
    /// Returns `None` unless the increments and the object are of this kind.
    pub fn of<V>(held: Option<&'a Object<V>>, increments: Increments) -> Option<Self> {
        let amount = increments.integer_only()?;
        match held {
            None => Some(Self { held: None, amount }),
            Some(Object::Collection(held)) if !increments.from_zero => {
                let Storage::Encoded(elements) = &held.0.storage else { return None };
                held.has_one_number().then_some(Self { held: Some((held, elements)), amount })
            }
            Some(_) => None,
        }
    }

    /// Returns the counter with this value and deadline, and its encoding.
    pub fn write(self, value: Bytes, expires_ms: u64, author: &Author) -> (Collection, Bytes) {
        let author = author.after(self.held.map_or(Hlc::ZERO, |(held, _)| held.written()));
        let (mut head, base) = match self.held {
            Some((held, _)) => (held.0.head.clone(), held.base()),
            None => revise::restart(None::<&Object>, Kind::Counter, &author),
        };
        let [old, mut deadline] = self.elements();
        let (mut sum, created_ms) = match old {
            Some(Element { sum: Some(sum), body: Body::Counter { created_ms, .. }, .. }) => {
                (sum, created_ms)
            }
            _ => (Box::new(Sum::new(MISSING)), author.wall_ms),
        };
        let (at, id) = author.begin_write(&mut head, base, None);
        sum.add_pending(self.amount, 0.0);
        sum.assign(id, head.writers[at].first, head.writers[at].complete);
        if expires_ms != self.held.map_or(0, |(held, _)| held.expires_ms()) {
            deadline =
                Some(Element { id, body: Body::Deadline { expires_ms, changed: None }, sum: None });
        }
        let body = Body::Counter { value, created_ms, expires_ms, merge: Merge::Sum };
        let counter = Element { id, body, sum: Some(sum) };
        Collection::encode_new(head, std::iter::once(&counter).chain(&deadline))
    }

    /// Decodes the stored number and deadline.
    fn elements(self) -> [Option<Element>; 2] {
        let Some((held, encoded)) = self.held else { return [None, None] };
        let mut reader = Reader::new(encoded.clone());
        let mut next = || encoding::element(&mut reader, &held.0.head).ok().map(|(_, it)| it);
        [next(), next()]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::laws::{Event, any_write, history, play};
    use super::super::testing::Write;
    use super::super::{Amount, Contents, History};
    use super::*;
    use crate::NodeId;
    use crate::clock::{Actor, Dot, Epoch};
    use crate::object::Stamp;

    fn decoded(state: &Object) -> Object {
        Object::decode(state.encode()).unwrap()
    }

    fn mostly_increments() -> impl Strategy<Value = Write> {
        prop_oneof![
            8 => (-9_i64..9).prop_map(Write::Incr),
            2 => prop_oneof![Just(0), 1_u64..6_000].prop_map(Write::Expire),
            2 => any_write(),
        ]
    }

    #[test]
    fn an_ordinary_counter_is_written_from_its_encoded_form() {
        let writes = [Write::Incr(1), Write::Expire(5_000), Write::Incr(2)];
        let increments = Increments::default().plus(Amount::Integer(1)).unwrap();
        for state in play(&writes.map(|write| Event::Write(0, write))).1 {
            assert!(Increment::of(Some(&decoded(&state)), increments).is_some());
        }
    }

    proptest! {
        #[test]
        fn both_ways_give_the_same_bytes(
            events in history(mostly_increments()),
            (amount, independent, kept, node) in (any::<i64>(), any::<bool>(), 0_usize..3, 1_u64..4),
            new_deadline in prop::option::of(prop_oneof![Just(0), 1_u64..6_000]),
            [wall_ms, complete_ms, stable_ms] in [1_u64..60, 0..60, 0..60],
        ) {
            let states: Vec<Object> = play(&events).1.iter().map(decoded).collect();
            for held in states.iter().map(Some).chain([None]) {
                let start = if held.is_some() { Increments::default() } else { Increments::from_zero() };
                let increments = start.plus(Amount::Integer(amount)).unwrap();
                let Some(increment) = Increment::of(held, increments) else { continue };
                let old = increment.held.map(|(old, _)| old);
                let complete = Hlc::from_millis(complete_ms);
                let author = Author {
                    time: Hlc::from_millis(wall_ms),
                    wall_ms,
                    complete,
                    floor: Stamp { written: complete, dot: Dot::LAST },
                    independent,
                    kept: old.and_then(|it| it.writers().nth(kept)).map(|(actor, _)| actor),
                    fresh: Actor { node: NodeId(node), epoch: Epoch { run: 2, serial: 1 } },
                    writers_max: None,
                };
                let value = Bytes::from(amount.to_string());
                let expires_ms = new_deadline.unwrap_or_else(|| old.map_or(0, Collection::expires_ms));
                let (counter, encoded) = increment.write(value.clone(), expires_ms, &author);

                let contents = Contents::counter(held, increments, (value, expires_ms), wall_ms).unwrap();
                let history = History { stable: Hlc::from_millis(stable_ms), marks_refreshes: true };
                let expected = Collection::revise_with_history(held, &contents, &author, Some(history));
                prop_assert_eq!(&encoded, &expected.encode());
                let stored = Object::decode(encoded).unwrap();
                prop_assert_eq!(format!("{:?}", <Object>::Collection(counter)), format!("{stored:?}"));
            }
        }
    }
}
