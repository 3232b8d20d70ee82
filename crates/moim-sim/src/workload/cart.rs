//! A client that reads and writes keys with siblings. It writes with the context of its last read,
//! with that of its own last write, or without a context.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::object::Context;

use super::{Intention, PLACEHOLDER, View};
use crate::history::{Answer, Call, Key, Operation, Use, Value};
use crate::random::Random;

/// A key by its number.
pub(super) fn key(at: usize) -> String {
    format!("c{at}")
}

/// Works on a few carts, and remembers its last view of each.
#[derive(Debug)]
pub(super) struct Cart {
    keys: usize,
    /// For each key name: the key, the context of its last read or write, and the values that the
    /// context covers.
    known: BTreeMap<String, (Key, Context, BTreeSet<Value>)>,
}

impl Cart {
    /// Uses the first `keys` keys.
    pub(super) fn new(keys: usize) -> Self {
        Self { keys, known: BTreeMap::new() }
    }

    pub(super) fn next(&mut self, view: &View, random: &mut Random) -> Intention {
        let coordinator = *random.pick(&view.up);
        let key = key(random.index(self.keys));
        let known = self.known.get(&key).cloned();
        let expires_ms = if random.chance(80) {
            view.wall_ms[coordinator] + random.between(500, 4_000)
        } else {
            0
        };
        let blind = Call::Put { value: PLACEHOLDER, expires_ms, covers: None };
        let (call, context) = match (random.between(0, 99), known) {
            (0..=39, _) | (40..=87, None) => (Call::Read, None),
            (40..=79, Some((_, context, covers))) => {
                (Call::Put { value: PLACEHOLDER, expires_ms, covers: Some(covers) }, Some(context))
            }
            (80..=86, Some((_, context, covers))) => {
                (Call::Delete { covers: Some(covers) }, Some(context))
            }
            (87, Some(_)) => (Call::Delete { covers: None }, None),
            _ => (blind, None),
        };
        let made = self.known.get(&key).map_or(0, |(known, ..)| known.made);
        let key = Key { made, ..Key::strict(Use::Cart, key) };
        Intention { context, ..Intention::new(key, coordinator, call) }
    }

    pub(super) fn learns(&mut self, operation: &Operation) {
        let (context, covers) = match (&operation.call, &operation.answer) {
            (Call::Read, Answer::Read { seen, context, .. }) if !context.is_empty() => {
                (context, seen.iter().filter_map(|seen| seen.value).collect())
            }
            (Call::Put { value, covers, .. }, Answer::Written { context, .. }) => {
                let mut covers = covers.clone().unwrap_or_default();
                covers.insert(*value);
                (context, covers)
            }
            _ => return,
        };
        let (key, context) = (operation.key.clone(), Context::Siblings(context.clone()));
        self.known.insert(key.name.clone(), (key, context, covers));
    }
}
