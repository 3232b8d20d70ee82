//! Checks the changes that watchers receive. A watcher asks any node for the changes after its position. It must get each
//! write once, under one stamp, and in order.

use std::collections::{BTreeMap, BTreeSet};

/// A write of a string: its stamp, its key and its value. A deletion has no value.
pub type Written = (u64, String, Option<u64>);

/// One answer to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Poll {
    /// The position that the watcher sent.
    pub after: u64,
    /// The position that it got.
    pub position: u64,
    /// The changes of registers.
    pub changes: Vec<Written>,
}

/// Checks the answers to all watchers of a group. `acknowledged` has the writes whose stamps clients have learned, and
/// `refused` the values that nodes said they had not written.
pub fn check_feed(
    polls: &[Poll],
    acknowledged: &BTreeSet<Written>,
    refused: &BTreeSet<u64>,
) -> Result<(), String> {
    let received = polls.iter().flat_map(|poll| &poll.changes);
    let all: BTreeSet<&Written> = received.chain(acknowledged).collect();
    let mut stamps = BTreeMap::new();
    for (stamp, key, value) in &all {
        let Some(value) = value else { continue };
        if refused.contains(value) {
            return Err(format!("a watcher got {key} = {value}, which was refused"));
        }
        if let Some(first) = stamps.insert((key, value), stamp) {
            return Err(format!("{key} = {value} was written at {first} and again at {stamp}"));
        }
    }
    for Poll { after, position, changes } in polls {
        let first = (after + 1, String::new(), None);
        let due = all.range::<&Written, _>(&first..).take_while(|it| it.0 <= *position);
        let due: Vec<&Written> = due.copied().collect();
        let mut got: Vec<&Written> = changes.iter().collect();
        let is_ordered = got.is_sorted_by_key(|change| change.0);
        got.sort();
        if position < after || !is_ordered || got != due {
            return Err(format!(
                "from {after} to {position}, a watcher got {changes:?}, not {due:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(stamp: u64, value: u64) -> Written {
        (stamp, "k".to_owned(), Some(value))
    }

    fn passes(changes: &[Written]) -> bool {
        let poll = Poll { after: 10, position: 30, changes: changes.to_vec() };
        let acknowledged = [written(10, 1), written(20, 2), written(40, 4)].into();
        check_feed(&[poll], &acknowledged, &[9].into()).is_ok()
    }

    #[test]
    fn a_watcher_gets_the_writes_between_its_positions() {
        assert!(passes(&[written(20, 2)]));
        assert!(passes(&[written(20, 2), written(30, 3)]), "a write may have had no reply");
    }

    #[test]
    fn missing_repeated_unordered_and_refused_writes_are_reported() {
        assert!(!passes(&[]));
        assert!(!passes(&[written(10, 1), written(20, 2)]));
        assert!(!passes(&[written(20, 2), written(30, 2)]));
        assert!(!passes(&[written(30, 3), written(20, 2)]));
        assert!(!passes(&[written(20, 2), written(30, 9)]));
    }
}
