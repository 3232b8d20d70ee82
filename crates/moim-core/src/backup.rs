//! Decides whether a backup skips, reuses or reads a range of partitions. `moim backup` and the simulator share these rules.
//!
//! A later backup may reuse the records of a range only if they are exactly the state that its fingerprint describes.
//!
//! Equal fingerprints before and after the read show that no key was changed or deleted meanwhile.
//! They do not reveal a key that was created, read and deleted again, because they ignore deletions.
//! Such a key would return in every later backup. It shows as one value too many. An expired value,
//! which the fingerprint still counts for a while, could make up for that, so the write times are
//! checked as well.

/// The owners' summary of a range. `F` is the type of a fingerprint.
#[derive(Clone, Copy, Debug)]
pub struct RangeSurvey<F> {
    /// The number of values.
    pub values: u64,
    /// A hash of their versions, if all owners agree and no node has a hint for the range.
    pub fingerprint: Option<F>,
}

/// The way in which a backup gets the records of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The range is empty.
    Skip,
    /// The saved records are still current.
    Reuse,
    /// The backup must read the range.
    Read,
}

impl<F: Copy + PartialEq> RangeSurvey<F> {
    /// Chooses for a range whose saved records have this fingerprint, if there are any.
    pub fn choose(self, saved: Option<F>) -> Choice {
        match self.fingerprint {
            Some(_) if self.fingerprint == saved => Choice::Reuse,
            Some(_) if self.values == 0 => Choice::Skip,
            _ => Choice::Read,
        }
    }
}

/// The state of a range before it is read, and a summary of the values that were read since.
#[derive(Clone, Copy, Debug)]
pub struct RangeRead<F> {
    /// The survey before the read.
    pub before: RangeSurvey<F>,
    /// When that survey was requested, in Unix milliseconds.
    pub began_ms: u64,
    /// The number of values that were read.
    pub values_read: u64,
    /// Whether one of them was written after the survey was requested.
    pub has_new_value: bool,
}

impl<F: Copy + PartialEq> RangeRead<F> {
    /// A read that has not found any value yet.
    pub fn new(before: RangeSurvey<F>, began_ms: u64) -> Self {
        Self { before, began_ms, values_read: 0, has_new_value: false }
    }

    /// Counts the values that were written at these times, in Unix milliseconds.
    pub fn add(&mut self, times_ms: impl IntoIterator<Item = u64>) {
        for written_ms in times_ms {
            self.values_read += 1;
            self.has_new_value |= written_ms >= self.began_ms;
        }
    }

    /// The fingerprint that describes the values so far, provided that the range still has it.
    pub fn fingerprint_so_far(self) -> Option<F> {
        self.before.fingerprint.filter(|_| !self.has_new_value)
    }

    /// The fingerprint that describes a complete read, provided that the range still has it.
    pub fn fingerprint(self) -> Option<F> {
        self.fingerprint_so_far().filter(|_| self.values_read == self.before.values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_read_unless_its_owners_agree_that_it_is_empty_or_unchanged() {
        for (values, fingerprint, saved, choice) in [
            (0, None, None, Choice::Read),
            (0, Some(1), Some(2), Choice::Skip),
            (3, Some(1), Some(1), Choice::Reuse),
            (3, Some(1), Some(2), Choice::Read),
            (3, Some(1), None, Choice::Read),
        ] {
            assert_eq!(RangeSurvey { values, fingerprint }.choose(saved), choice);
        }
    }

    #[test]
    fn a_read_with_a_new_or_extra_value_has_no_fingerprint() {
        for (times_ms, expected) in [(vec![9], Some(7)), (vec![10], None), (vec![8, 9], None)] {
            let mut read = RangeRead::new(RangeSurvey { values: 1, fingerprint: Some(7) }, 10);
            read.add(times_ms);
            assert_eq!(read.fingerprint(), expected);
        }
    }
}
