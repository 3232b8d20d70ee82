//! Random picks, for `SPOP`, `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`.

use std::collections::BTreeMap;

use crate::{Arguments, Keys, Reply, range, syntax_error};

/// The most elements that a negative count may ask for. Such a count repeats elements, so the collection does not bound it.
const REPEATED_PICKS_MAX: u64 = 1_000_000;

/// The work of picking one element and putting it into a reply, in nanoseconds.
const PICK_NS: u64 = 150;

/// Picking at least this part of a collection shuffles a list of all positions.
const SHUFFLED_PART: usize = 32;

/// Parses `count [word]` at position 2, where `word` is `WITHVALUES` or `WITHSCORES`. Returns the count and whether the
/// word is there.
pub(crate) fn count_with(arguments: Arguments<'_>, word: &str) -> Result<(i64, bool), Reply> {
    let count = range::signed_count(arguments, 2)?;
    match arguments.len() {
        3 => Ok((count, false)),
        4 if !arguments.is(3, word) => Err(syntax_error()),
        4 if count.unsigned_abs() > i64::MAX.unsigned_abs() / 2 => {
            Err(Reply::error("ERR value is out of range"))
        }
        4 => Ok((count, true)),
        _ => Err(syntax_error()),
    }
}

/// Random positions in a collection of `length` elements, and charges for them.
///
/// A positive count gives distinct positions; if it covers the collection, they are in order. A negative count gives
/// exactly that many positions, which may repeat. An empty collection gives none.
pub(crate) fn picks(keys: &mut Keys, length: usize, count: i64) -> Result<Vec<usize>, Reply> {
    let wanted = count.unsigned_abs();
    if count >= 0 || length == 0 {
        let count = usize::try_from(wanted).unwrap_or(usize::MAX);
        keys.spend(count.min(length) as u64 * PICK_NS)?;
        return Ok(distinct(keys, length, count));
    }
    if wanted > REPEATED_PICKS_MAX {
        return Err(Reply::error(format!(
            "ERR value is out of range: a negative count may ask for at most {REPEATED_PICKS_MAX} elements. Send \
             several commands with smaller counts"
        )));
    }
    keys.spend(wanted * PICK_NS)?;
    Ok((0..wanted).map(|_| below(keys, length)).collect())
}

/// Up to `count` distinct random positions in a collection of `length` elements.
pub(crate) fn distinct(keys: &mut Keys, length: usize, count: usize) -> Vec<usize> {
    if count >= length {
        return (0..length).collect();
    }
    // These are the first steps of a Fisher-Yates shuffle.
    if count >= length / SHUFFLED_PART {
        let mut all = (0..length).collect::<Vec<_>>();
        (0..count).for_each(|at| all.swap(at, at + below(keys, length - at)));
        all.truncate(count);
        return all;
    }
    // The map holds only the positions whose content has been swapped.
    let mut swapped = BTreeMap::new();
    let pick = |at: usize| {
        let other = at + below(keys, length - at);
        let displaced = swapped.remove(&at).unwrap_or(at);
        if other == at { displaced } else { swapped.insert(other, displaced).unwrap_or(other) }
    };
    (0..count).map(pick).collect()
}

fn below(keys: &mut Keys, bound: usize) -> usize {
    usize::try_from(keys.draw() % bound as u64).expect("a remainder is below its divisor")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn seeded(seed: u64) -> Keys {
        let mut keys = Keys::default();
        keys.supply(None, seed);
        keys
    }

    #[test]
    fn a_positive_count_picks_distinct_positions_evenly() {
        let mut hits = [0_u32; 10];
        for seed in 0..5_000 {
            let picked = picks(&mut seeded(seed), hits.len(), 4).unwrap();
            assert_eq!(picked.iter().collect::<BTreeSet<_>>().len(), 4, "{picked:?}");
            for at in picked {
                hits[at] += 1;
            }
        }
        assert!(hits.iter().all(|count| (1_850..2_150).contains(count)), "{hits:?}");
        assert_eq!(picks(&mut seeded(0), 3, i64::MAX), Ok(vec![0, 1, 2]));
    }

    #[test]
    fn a_negative_count_repeats_positions_up_to_a_limit() {
        assert_eq!(picks(&mut seeded(0), 1, -3), Ok(vec![0, 0, 0]));
        assert_eq!(picks(&mut seeded(0), 0, -i64::MAX), Ok(vec![]));
        assert!(picks(&mut seeded(0), 1, -i64::MAX).is_err());
    }
}
