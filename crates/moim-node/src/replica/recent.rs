//! What this replica took a moment ago, and what was here before that.
//!
//! A write that meets something later is stamped anew above it, unless somebody may have read it: then it has taken its
//! place already, and coming again it would be seen twice. An owner tells that in two ways, for as long as anybody may wait
//! for the answer: it remembers that it had a version which it has replaced since, and for how long it has held something later
//! than one that it never had.

use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use moim_core::object::{Stamp, Version};

/// Versions remembered at the most, some 4 MB: as many as one node takes in a second. Who is forgotten sooner is said to be
/// outranked, as if it had never been here, and by something that has always been here.
const VERSIONS_MAX: usize = 65_536;

/// Beyond so many the list gets all its room at once: by doubling it would leave as much again with the allocator.
const VERSIONS_FEW: usize = 1_024;

/// Every write is noted, and hardly any is asked for. So noting touches two places in memory, and asking follows one of so
/// many chains: few enough that their ends stay near the processor.
const CHAINS: usize = 1_024;

const _: () = assert!(CHAINS.is_power_of_two(), "a chain is the upper bits of a hash");

/// How many versions of one key are followed back to find since when there has been something later.
const STEPS_MAX: usize = 16;

/// Versions that were taken lately, of all keys.
#[derive(Debug, Default)]
pub(crate) struct RecentVersions {
    /// In the order in which they came; a new one takes the place of the oldest.
    entries: Vec<RecentVersion>,
    /// The number of the latest entry of each chain.
    latest: Vec<u64>,
    /// How many there ever were. They are numbered from 1.
    noted: u64,
}

#[derive(Debug)]
struct RecentVersion {
    stamp: ShortStamp,
    /// What it replaced; the least of stamps if there was nothing.
    replaced: ShortStamp,
    taken_mono_ms: u64,
    /// The number of the one before it in its chain.
    before: u64,
}

const _: () = assert!(size_of::<RecentVersion>() == 56, "there are many");

/// A stamp in half the room. Its time and node are exact, and decide its order: within a run, a node's clock never says the same
/// twice. A hash of the rest tells it from what another run may have written at that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(Rust, packed(4))]
struct ShortStamp {
    written: u64,
    node: u64,
    rest: u32,
}

impl ShortStamp {
    fn of(Stamp { written, dot }: Stamp) -> Self {
        let hash = FixedState::with_seed(0).hash_one((dot.actor.epoch, dot.counter));
        let [a, b, c, d, ..] = hash.to_be_bytes();
        let rest = u32::from_be_bytes([a, b, c, d]);
        Self { written: written.as_u64(), node: dot.actor.node.0, rest }
    }

    /// `None` where only the hashes differ.
    fn is_later_than(self, other: Self) -> Option<bool> {
        let order = (self.written, self.node).cmp(&(other.written, other.node));
        (order.is_ne() || self == other).then_some(order.is_gt())
    }
}

impl RecentVersions {
    /// `version` is taken now, in the place of another if there was one.
    pub(crate) fn note<V>(
        &mut self,
        version: &Version<V>,
        replaced: Option<Stamp>,
        now_mono_ms: u64,
    ) {
        let (stamp, base) = (version.stamp(), version.base());
        let replaced = replaced.map(ShortStamp::of).unwrap_or_default();
        // What a revision goes back to was here as well, or is as good as that.
        if base != stamp {
            self.push(ShortStamp::of(base), replaced, now_mono_ms);
        }
        self.push(ShortStamp::of(stamp), replaced, now_mono_ms);
    }

    fn push(&mut self, stamp: ShortStamp, replaced: ShortStamp, taken_mono_ms: u64) {
        if self.latest.is_empty() {
            self.latest = vec![0; CHAINS];
        }
        let at = place(self.noted);
        self.noted += 1;
        let before = std::mem::replace(&mut self.latest[chain(stamp)], self.noted);
        let entry = RecentVersion { stamp, replaced, taken_mono_ms, before };
        if at == self.entries.len() {
            if at == VERSIONS_FEW {
                self.entries.reserve_exact(VERSIONS_MAX - at);
            }
            self.entries.push(entry);
        } else {
            self.entries[at] = entry;
        }
        debug_assert!(self.entries.len() <= VERSIONS_MAX, "the oldest version keeps its place");
    }

    /// Whether it was here a moment ago.
    pub(crate) fn has<V>(&self, version: &Version<V>) -> bool {
        self.find(ShortStamp::of(version.stamp()), u64::MAX).is_some()
    }

    /// For how long there has been something later than `version` here, at the most, where `held` is. `None` if that is not known.
    pub(crate) fn outranked_ms(
        &self,
        (version, held): (Stamp, Stamp),
        now_mono_ms: u64,
    ) -> Option<u32> {
        let (version, mut later, mut number) =
            (ShortStamp::of(version), ShortStamp::of(held), u64::MAX);
        for _ in 0..STEPS_MAX {
            let (found, entry) = self.find(later, number)?;
            if !entry.replaced.is_later_than(version)? {
                return u32::try_from(now_mono_ms - entry.taken_mono_ms).ok();
            }
            (later, number) = (entry.replaced, found);
        }
        None
    }

    /// The latest entry of a version with a number below this one.
    fn find(&self, stamp: ShortStamp, below: u64) -> Option<(u64, &RecentVersion)> {
        let mut number = self.latest.get(chain(stamp)).copied().unwrap_or(0);
        // Whoever is older has lost its place to another.
        while number > self.noted.saturating_sub(VERSIONS_MAX as u64) {
            let entry = &self.entries[place(number - 1)];
            if entry.stamp == stamp && number < below {
                return Some((number, entry));
            }
            debug_assert!(entry.before < number, "a chain leads back to where it began");
            number = entry.before;
        }
        None
    }
}

/// Where the entry with this number less one is.
fn place(index: u64) -> usize {
    usize::try_from(index % VERSIONS_MAX as u64).expect("it is below the bound")
}

fn chain(stamp: ShortStamp) -> usize {
    // Hybrid time has milliseconds above a counter: a multiplication spreads both over the upper bits.
    let mixed = stamp.written.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    usize::try_from(mixed >> (u64::BITS - CHAINS.ilog2())).expect("there are fewer chains")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc};

    use super::*;

    fn version(counter: u64) -> Version {
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
        Version::of_value(Hlc::from_millis(counter), Dot { actor, counter }, Bytes::new())
    }

    fn stamp(counter: u64) -> Stamp {
        version(counter).stamp()
    }

    fn revision(base: u64, counter: u64) -> Version {
        Version { base: Some(Box::new(stamp(base))), ..version(counter) }
    }

    #[test]
    fn what_was_taken_is_known() {
        let mut recent = RecentVersions::default();
        recent.note(&revision(1, 2), None, 20);
        assert_eq!([1, 2, 3].map(|counter| recent.has(&version(counter))), [true, true, false]);
    }

    #[test]
    fn something_later_is_here_since_the_first_of_it_came() {
        let mut recent = RecentVersions::default();
        recent.note(&version(1), None, 10);
        recent.note(&version(5), Some(stamp(1)), 20);
        recent.note(&version(9), Some(stamp(5)), 30);
        let since = |recent: &RecentVersions, version: u64, held: u64| {
            recent.outranked_ms((stamp(version), stamp(held)), 100).map(|ms| 100 - ms)
        };
        assert_eq!(since(&recent, 7, 9), Some(30));
        assert_eq!(since(&recent, 3, 9), Some(20));
        assert_eq!(since(&recent, 0, 9), Some(10), "there was nothing before");
        assert_eq!(since(&recent, 3, 8), None, "it came in another way, or long ago");
        // What is revised again and again may have been here all the time.
        recent.note(&revision(9, 11), Some(stamp(9)), 40);
        recent.note(&revision(9, 12), Some(stamp(11)), 50);
        assert_eq!(since(&recent, 10, 12), Some(40));
        assert_eq!(since(&recent, 7, 12), Some(30));
        let mut old = RecentVersions::default();
        old.note(&version(9), Some(stamp(5)), 30);
        assert_eq!((since(&old, 7, 9), since(&old, 3, 9)), (Some(30), None));
    }

    #[test]
    fn versions_of_one_moment_are_told_apart() {
        let by = |node, run| {
            let mut version = version(5);
            version.dot.actor = Actor { node: NodeId(node), epoch: Epoch { run, serial: 0 } };
            version
        };
        let mut recent = RecentVersions::default();
        recent.note(&by(2, 1), None, 10);
        recent.note(&version(9), Some(by(2, 1).stamp()), 30);
        assert_eq!(
            [by(2, 1), by(2, 2), by(3, 1)].map(|one| recent.has(&one)),
            [true, false, false]
        );
        let held_ms = |one: Version| recent.outranked_ms((one.stamp(), stamp(9)), 100);
        assert_eq!([by(1, 1), by(2, 1), by(3, 1)].map(held_ms), [Some(90), Some(70), Some(70)]);
        assert_eq!(held_ms(by(2, 2)), None, "which run is the later is not known");
    }

    #[test]
    fn it_is_bounded() {
        let mut recent = RecentVersions::default();
        let count = VERSIONS_MAX as u64 + 9;
        (1..=count).for_each(|counter| recent.note(&version(counter), None, 2));
        assert_eq!(recent.entries.len(), VERSIONS_MAX);
        for counter in 1..=count {
            assert_eq!(recent.has(&version(counter)), counter > 9, "{counter}");
        }
    }
}
