//! Checks a stream, a list with blocking pops and a counter, once all faults have healed.
//!
//! Every entry, item and increment is a number that only one request adds. The clients note their
//! requests and replies in a [`Ledger`]. At the end they read everything that is left.

use std::collections::{BTreeMap, BTreeSet};

use super::Property;

/// The numbers that clients have added to one key, and those that they got back.
#[derive(Clone, Debug, Default)]
pub struct Numbers {
    /// How many were sent. They count from 0.
    pub sent: u64,
    /// The ones that were acknowledged.
    pub acknowledged: BTreeSet<u64>,
    /// The ones that a client has popped, or has read at the end.
    pub received: BTreeSet<u64>,
}

impl Numbers {
    /// Returns the next number to send.
    pub fn issue(&mut self) -> u64 {
        self.sent += 1;
        self.sent - 1
    }

    fn missing_from(&self, received: &BTreeSet<u64>) -> Vec<u64> {
        self.acknowledged.difference(received).copied().collect()
    }
}

/// The record of the clients' requests and replies.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The entries of the stream.
    pub entries: Numbers,
    /// The id that each acknowledged entry was given.
    pub ids: Vec<(String, u64)>,
    /// The entries that each group has delivered.
    pub delivered: BTreeMap<&'static str, BTreeSet<u64>>,
    /// The items of the list.
    pub items: Numbers,
    /// Each of these pops may have taken one item.
    /// `docs/collections.md` says: "A pop can lose its element if the client disconnects during the
    /// pop"
    pub unanswered_pops: usize,
    /// The increments of the counter. Each adds another power of two, so one that counts twice clears its bit.
    pub increments: Numbers,
}

impl Ledger {
    /// Returns the first promise that was broken.
    pub fn judge(&self) -> Result<(), (Property, String)> {
        let mut by_id = BTreeMap::new();
        for (id, entry) in &self.ids {
            if let Some(other) = by_id.insert(id, entry) {
                let what = format!("the entries {other} and {entry} both got the id {id}");
                return Err((Property::IdsAreUnique, what));
            }
        }
        for (name, numbers, lost_max, property) in [
            ("entries", &self.entries, 0, Property::ElementsAreKept),
            ("items", &self.items, self.unanswered_pops, Property::ElementsAreKept),
            ("increments", &self.increments, 0, Property::SumsAreRight),
        ] {
            let missing = numbers.missing_from(&numbers.received);
            if missing.len() > lost_max {
                return Err((property, format!("the {name} {missing:?} are missing")));
            }
            if let Some(number) = numbers.received.range(numbers.sent..).next() {
                let what = format!("the {name} include {number}, which no client has added");
                return Err((Property::OnlyWrittenValues, what));
            }
        }
        for (group, delivered) in &self.delivered {
            let missing = self.entries.missing_from(delivered);
            if !missing.is_empty() {
                let what = format!("the group {group} never got the entries {missing:?}");
                return Err((Property::GroupsGetEveryEntry, what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(change: impl FnOnce(&mut Ledger)) -> Option<Property> {
        let numbers = Numbers { sent: 3, acknowledged: [0, 1].into(), received: [0, 1, 2].into() };
        let mut ledger = Ledger {
            entries: numbers.clone(),
            ids: vec![("5-0".to_owned(), 0), ("5-1".to_owned(), 1)],
            delivered: [("g", [0, 1].into())].into(),
            items: numbers.clone(),
            unanswered_pops: 1,
            increments: numbers,
        };
        change(&mut ledger);
        ledger.judge().err().map(|(property, _)| property)
    }

    #[test]
    fn each_promise_is_checked() {
        assert_eq!(broken(|it| it.items.received = [0].into()), None);
        assert_eq!(broken(|it| it.items.received.clear()), Some(Property::ElementsAreKept));
        assert_eq!(broken(|it| it.entries.received = [0].into()), Some(Property::ElementsAreKept));
        assert_eq!(broken(|it| it.increments.received = [0].into()), Some(Property::SumsAreRight));
        assert_eq!(broken(|it| it.increments.sent = 2), Some(Property::OnlyWrittenValues));
        assert_eq!(broken(|it| it.ids[1].0 = "5-0".to_owned()), Some(Property::IdsAreUnique));
        let skips = |it: &mut Ledger| it.delivered = [("g", [1].into())].into();
        assert_eq!(broken(skips), Some(Property::GroupsGetEveryEntry));
    }
}
