//! Checks that a listing, a count and a page of a backup include the writes of every acknowledged step.
//!
//! One step creates two new keys, and a second one deletes them. The readers start at the moment of each
//! acknowledgement, when some owners may not have stored the step yet.

use std::collections::BTreeMap;

use moim_core::ring::Partition;
use moim_protocol::Outcome;
use moim_protocol::api::Action;
use moim_protocol::objects::{Objects, Query};

use super::{Sender, code_of};
use crate::world::World;

/// A page of this many keys holds three whole partitions.
const PAGE_KEYS: u16 = 1_000;

/// Two keys, and their last step.
#[derive(Debug)]
struct Pair {
    keys: [String; 2],
    spans_slots: bool,
    is_deleted: bool,
    /// The number of readers that have not ended.
    readers: usize,
}

/// The state in which a reader must find a partition.
#[derive(Clone, Debug)]
struct Expected {
    partition: Partition,
    /// The keys of the pair that belong to this partition.
    keys: Vec<String>,
    exist: bool,
}

#[derive(Debug, Default)]
pub(super) struct Listings {
    pairs: Vec<Pair>,
    /// The pair of each request that has not ended. Only a reader has an expectation.
    open: BTreeMap<u64, (usize, Option<Expected>)>,
    /// The first wrong result.
    pub(super) violation: Option<String>,
}

impl Listings {
    /// Starts the step that creates a new pair.
    pub(super) fn begin(&mut self, world: &mut World, sender: &mut Sender, spans_slots: bool) {
        let pair = self.pairs.len();
        let prefix = if spans_slots { format!("pair{pair}") } else { format!("{{pair{pair}}}") };
        let keys = ["string", "list"].map(|name| format!("{prefix}:{name}"));
        self.pairs.push(Pair { keys, spans_slots, is_deleted: false, readers: 0 });
        self.send_step(world, sender, pair);
    }

    fn send_step(&mut self, world: &mut World, sender: &mut Sender, pair: usize) {
        let Some(node) = sender.pick_node(world) else { return };
        let Pair { keys: [string, list], spans_slots, is_deleted, .. } = &self.pairs[pair];
        let lines = if *is_deleted {
            vec![format!("del {string} {list}")]
        } else {
            vec![format!("set {string} value"), format!("rpush {list} item")]
        };
        let look = sender.send_code(world, node, code_of(&lines, *spans_slots));
        self.open.insert(look, (pair, None));
    }

    fn send_readers(&mut self, world: &mut World, sender: &mut Sender, pair: usize) {
        let Pair { keys, is_deleted, readers, .. } = &mut self.pairs[pair];
        let Some(record) = world.latest_record() else { return };
        let partition_of = |key: &String| record.partition_of(sender.namespace, key.as_bytes());
        let partition = partition_of(&keys[sender.random.index(keys.len())]);
        let keys = keys.iter().filter(|it| partition_of(it) == partition).cloned().collect();
        let expected = Expected { partition, keys, exist: !*is_deleted };
        let query = Query::Chunk { partition, from_hash: 0, limit: PAGE_KEYS };
        let mut actions = vec![
            Action::Keys(Box::new(world.range_around(partition, PAGE_KEYS))),
            Action::Objects { query, cut: None, allow_incomplete: false },
        ];
        // Other keys may share the partition, so a count proves nothing about a deletion.
        actions.extend(expected.exist.then_some(Action::Count { from: partition }));
        for action in actions {
            let Some(node) = sender.pick_node(world) else { return };
            self.open.insert(sender.send(world, node, b"", action), (pair, Some(expected.clone())));
            *readers += 1;
        }
    }

    pub(super) fn awaits(&self, look: u64) -> bool {
        self.open.contains_key(&look)
    }

    /// Judges an outcome, and sends the requests that follow it.
    pub(super) fn record(
        &mut self,
        world: &mut World,
        sender: &mut Sender,
        look: u64,
        outcome: &Outcome,
    ) {
        let Some((pair, expected)) = self.open.remove(&look) else { return };
        let Some(expected) = expected else {
            if outcome.reply().is_some_and(|it| !it.is_error()) {
                self.send_readers(world, sender, pair);
            }
            return;
        };
        match expected.is_met_by(outcome) {
            Some(true) => world.count("listings after a step"),
            Some(false) if self.violation.is_none() => {
                let at_us = world.now_us;
                self.violation = Some(format!("at {at_us} us, {expected:?} but {outcome:?}"));
            }
            _ => {}
        }
        let it = &mut self.pairs[pair];
        it.readers -= 1;
        if it.readers == 0 && !std::mem::replace(&mut it.is_deleted, true) {
            self.send_step(world, sender, pair);
        }
    }
}

impl Expected {
    /// Returns `None` if the outcome is a failure, a part of the partition, or a count that is marked as approximate.
    fn is_met_by(&self, outcome: &Outcome) -> Option<bool> {
        let listed: Vec<&[u8]> = match outcome {
            Outcome::Keys(page) if page.next.is_none() => {
                page.keys.iter().map(|key| &**key).collect()
            }
            Outcome::Objects(objects) => match &**objects {
                Objects::Chunk(chunk) if chunk.next_hash.is_none() => {
                    chunk.entries.iter().map(|(key, _)| &**key).collect()
                }
                _ => return None,
            },
            Outcome::Counts(page) => {
                let Some(values) = page.partitions.iter().find(|it| it.partition == self.partition)
                else {
                    return Some(false);
                };
                let count: u64 = values.slices.iter().map(|it| it.1).sum();
                return values.agreed.then_some(count >= self.keys.len() as u64);
            }
            _ => return None,
        };
        Some(self.keys.iter().all(|key| listed.contains(&key.as_bytes()) == self.exist))
    }
}

#[cfg(test)]
mod tests {
    use moim_core::ring::PartitionCount;
    use moim_protocol::api::CountsPage;
    use moim_protocol::listing::KeysPage;

    use super::*;

    #[test]
    fn a_listing_or_count_that_misses_a_step_is_noticed() {
        let partition = PartitionCount::DEFAULT.partition(0).unwrap();
        let created = Expected { partition, keys: vec!["key".to_owned()], exist: true };
        let deleted = Expected { exist: false, ..created.clone() };
        let listing = |key: &'static str| {
            Outcome::Keys(KeysPage { keys: vec![key.into()], ..KeysPage::default() })
        };
        assert_eq!(created.is_met_by(&listing("key")), Some(true));
        assert_eq!(created.is_met_by(&listing("other")), Some(false));
        assert_eq!(deleted.is_met_by(&listing("key")), Some(false));
        assert_eq!(created.is_met_by(&Outcome::Counts(CountsPage::default())), Some(false));
    }
}
