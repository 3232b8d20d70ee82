//! Checks that transactions on append-only keys are strictly serializable (as in Elle; Kingsbury and Alvaro, 2020).
//!
//! The final value of a key lists its writers in order, and each reply gives a key's length. So every dependency between
//! two transactions is known, and a history is right if those dependencies and real time form no cycle.

use std::collections::BTreeSet;

/// How a transaction ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// It may have taken effect.
    #[default]
    Unknown,
    /// It got a reply.
    Done,
    /// It has had no effect.
    Refused,
}

/// A transaction. Its id is its position in the history.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// The keys to which it appends its id.
    pub appends: Vec<usize>,
    /// The keys that it has seen, each with its length before the transaction's own append.
    pub saw: Vec<(usize, usize)>,
    /// When it was sent, in microseconds.
    pub start_us: u64,
    /// The time by which it has taken effect if it ever does, in microseconds.
    pub end_us: Option<u64>,
    /// How it ended.
    pub end: End,
}

/// Checks that each transaction has written all its keys once, or none. Returns the transactions that have written.
pub fn check_whole(
    history: &[Transaction],
    writers: &[Vec<usize>],
) -> Result<BTreeSet<usize>, String> {
    let applied: BTreeSet<usize> = writers.iter().flatten().copied().collect();
    for (id, transaction) in history.iter().enumerate() {
        let expected = match transaction.end {
            End::Unknown => applied.contains(&id),
            end => end == End::Done,
        };
        for &key in &transaction.appends {
            let count = writers[key].iter().filter(|&&it| it == id).count();
            if count != usize::from(expected) {
                return Err(format!("key {key} has {count} writes of #{id}: {transaction:?}"));
            }
        }
    }
    Ok(applied)
}

/// Checks that one order of the transactions agrees with their replies, the final values and real time.
pub fn check_order(history: &[Transaction], writers: &[Vec<usize>]) -> Result<(), String> {
    let mut earlier: Vec<BTreeSet<usize>> = vec![BTreeSet::new(); history.len()];
    for pair in writers.iter().flat_map(|it| it.windows(2)) {
        earlier[pair[1]].insert(pair[0]);
    }
    for (id, transaction) in history.iter().enumerate() {
        let has_ended =
            |&other: &usize| history[other].end_us.is_some_and(|it| it < transaction.start_us);
        earlier[id].extend((0..id).filter(has_ended));
        for &(key, length) in &transaction.saw {
            let seen = writers[key]
                .get(..length)
                .ok_or_else(|| format!("#{id} saw a write that is gone: {transaction:?}"))?;
            earlier[id].extend(seen.last());
            if let Some(&next) = writers[key].get(length).filter(|&&next| next != id) {
                earlier[next].insert(id);
            }
        }
    }
    let mut open: BTreeSet<usize> = (0..history.len()).collect();
    while let Some(&id) = open.iter().find(|&&id| earlier[id].is_disjoint(&open)) {
        open.remove(&id);
    }
    // Every open transaction has an open predecessor, so following them leads into a cycle.
    let mut path = Vec::new();
    for id in std::iter::successors(open.first().copied(), |&id| {
        earlier[id].intersection(&open).next().copied()
    }) {
        if let Some(start) = path.iter().position(|&it| it == id) {
            let cycle: Vec<_> =
                path[start..].iter().rev().map(|&id: &usize| (id, &history[id])).collect();
            return Err(format!(
                "each of these must precede the next, and the last the first: {cycle:?}; writers: {writers:?}"
            ));
        }
        path.push(id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(appends: &[usize], saw: &[(usize, usize)], start_us: u64, end_us: u64) -> Transaction {
        Transaction {
            appends: appends.into(),
            saw: saw.into(),
            start_us,
            end_us: Some(end_us),
            end: End::Done,
        }
    }

    #[test]
    fn a_part_of_a_transaction_is_noticed() {
        let (write, writers) = (done(&[0, 1], &[], 0, 9), [vec![0], vec![0]]);
        let reads =
            |second| [write.clone(), done(&[], &[(0, 1)], 1, 2), done(&[], &[(1, second)], 3, 4)];
        assert_eq!(check_order(&reads(1), &writers), Ok(()));
        assert!(check_order(&reads(0), &writers).is_err());
        assert!(
            check_whole(&[Transaction { end: End::Unknown, ..write }], &[vec![0], vec![]]).is_err()
        );
    }
}
