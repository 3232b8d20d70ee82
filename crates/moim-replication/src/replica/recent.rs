//! Remembers the versions that this replica accepted recently, and the version that each one
//! replaced.
//!
//! A write that meets a later version gets a new timestamp, unless a client may already have read
//! it. In that case it has its place in the order, and writing it again would make it visible
//! twice. This module gives the coordinator two facts to tell the cases apart:
//!
//! - whether the replica once held a version that it has since replaced;
//! - for a version that it never held, how long it has held a later one.
//!
//! Versions need to be remembered only while their coordinators may still be waiting for replies.

use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use moim_core::NodeId;
use moim_core::clock::Dot;
use moim_core::object::{Stamp, Version};
use moim_protocol::message::fence::ReadRank;
use moim_protocol::message::{HELD_SINCE_EVICTION, LONG_HELD, MISSED_BY_STEP};

/// The maximum number of remembered versions. They take about 4 MB and cover about a second of
/// writes on a busy node. The replica tells a coordinator if it may have forgotten its write.
const VERSIONS_MAX: usize = 65_536;

/// At this length the list is allocated in full, because repeated doubling would leave as much
/// memory again with the allocator.
const VERSIONS_FEW: usize = 1_024;

/// The number of hash chains. Every write is recorded and very few are looked up, so recording
/// touches only two memory locations and a lookup walks a chain. The chains are few enough for
/// their heads to stay in the CPU cache.
const CHAINS: usize = 1_024;

const _: () = assert!(CHAINS.is_power_of_two(), "the upper bits of a hash select the chain");

/// How many versions of one key are followed back to find out how long a later version has been
/// held.
const STEPS_MAX: usize = 16;

/// The recently accepted versions of all keys.
#[derive(Debug, Default)]
pub(crate) struct RecentVersions {
    /// A ring buffer in arrival order. A new entry replaces the oldest.
    entries: Vec<RecentVersion>,
    /// The number of the latest entry of each chain.
    latest: Vec<u64>,
    /// The number of entries ever recorded. Entries are numbered from 1.
    noted: u64,
}

#[derive(Debug)]
struct RecentVersion {
    stamp: ShortStamp,
    /// The version that this one replaced, or the smallest stamp if there was none.
    replaced: ShortStamp,
    taken_mono_ms: u64,
    /// The number of the previous entry in the same chain.
    before: u64,
}

const _: () = assert!(size_of::<RecentVersion>() == 56, "entries must stay small");

/// A stamp compressed to half its size. The time and the node are exact and decide the order,
/// because a node's clock never repeats a time within a run. A hash of the remaining fields
/// distinguishes it from a write of another run at the same time.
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

    /// The stamp under which the read of this version's step is recorded.
    fn of_step(self) -> Self {
        Self { rest: !self.rest, ..self }
    }

    /// Compares two stamps. Returns `None` if only their hashes differ.
    fn is_later_than(self, other: Self) -> Option<bool> {
        let order = (self.written, self.node).cmp(&(other.written, other.node));
        (order.is_ne() || self == other).then_some(order.is_gt())
    }
}

impl RecentVersions {
    /// Records that a version was accepted now, replacing another version if there was one.
    pub(crate) fn note(
        &mut self,
        (stamp, base): (Stamp, Stamp),
        replaced: Option<Stamp>,
        now_mono_ms: u64,
    ) {
        let replaced = replaced.map_or_default(ShortStamp::of);
        // The base of a revision counts as having been here too.
        if base != stamp {
            self.push(ShortStamp::of(base), replaced, now_mono_ms);
        }
        self.push(ShortStamp::of(stamp), replaced, now_mono_ms);
    }

    /// Records that a step has written the version `stamp`, after it has read the version `read`.
    /// Unless `is_certain`, the step may have read a later version on other owners.
    pub(crate) fn note_step(&mut self, stamp: Stamp, (written, node): ReadRank, is_certain: bool) {
        let read = ShortStamp { written: written.as_u64(), node: node.0, rest: is_certain.into() };
        let latest = self.noted.checked_sub(1).map(|it| &self.entries[place(it)]);
        self.push(ShortStamp::of(stamp).of_step(), read, latest.map_or(0, |it| it.taken_mono_ms));
    }

    /// The `held_ms` of `later` if a step has written it, and may have read neither `version` nor a later one.
    fn missed(&self, later: ShortStamp, version: ShortStamp) -> Option<u32> {
        let read = self.find(later.of_step(), u64::MAX)?.1.replaced;
        let held_ms = if read.rest == 0 { LONG_HELD } else { MISSED_BY_STEP };
        version.is_later_than(read)?.then_some(held_ms)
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
        debug_assert!(self.entries.len() <= VERSIONS_MAX, "the ring buffer is too long");
    }

    /// Whether this replica accepted the version recently.
    pub(crate) fn has<V>(&self, version: &Version<V>) -> bool {
        self.find(ShortStamp::of(version.stamp()), u64::MAX).is_some()
    }

    /// Whether this replica has recently replaced the version, which it may have accepted before its start.
    pub(crate) fn has_replaced(&self, version: Stamp, held: Stamp) -> bool {
        let (version, mut later, mut number) =
            (ShortStamp::of(version), ShortStamp::of(held), u64::MAX);
        for _ in 0..STEPS_MAX {
            let Some((found, entry)) = self.find(later, number) else { return false };
            if entry.replaced.is_later_than(version) != Some(true) {
                return entry.replaced == version;
            }
            (later, number) = (entry.replaced, found);
        }
        false
    }

    /// When the oldest entry arrived, if earlier ones have been overwritten.
    pub(crate) fn complete_since_mono_ms(&self) -> Option<u64> {
        let oldest = self.entries.get(place(self.noted))?;
        Some(oldest.taken_mono_ms)
    }

    /// An upper bound on how long this replica has held a version later than `version`, given that
    /// it now holds `held`. Returns `None` if that is unknown, [`MISSED_BY_STEP`] if a step has missed
    /// `version`, and [`HELD_SINCE_EVICTION`] if one of the later versions is an eviction.
    pub(crate) fn outranked_ms(
        &self,
        (version, held): (Stamp, Stamp),
        now_mono_ms: u64,
    ) -> Option<u32> {
        let (version, mut later, mut number) =
            (ShortStamp::of(version), ShortStamp::of(held), u64::MAX);
        for _ in 0..STEPS_MAX {
            if NodeId(later.node) == Dot::LAST.actor.node {
                return Some(HELD_SINCE_EVICTION);
            }
            if let Some(held_ms) = self.missed(later, version) {
                return Some(held_ms);
            }
            let (found, entry) = self.find(later, number)?;
            if !entry.replaced.is_later_than(version)? {
                return u32::try_from(now_mono_ms - entry.taken_mono_ms).ok();
            }
            (later, number) = (entry.replaced, found);
        }
        None
    }

    /// The latest entry for `stamp` whose number is less than `below`.
    fn find(&self, stamp: ShortStamp, below: u64) -> Option<(u64, &RecentVersion)> {
        let mut number = self.latest.get(chain(stamp)).copied().unwrap_or(0);
        // Older entries have been overwritten.
        while number > self.noted.saturating_sub(VERSIONS_MAX as u64) {
            let entry = &self.entries[place(number - 1)];
            if entry.stamp == stamp && number < below {
                return Some((number, entry));
            }
            debug_assert!(entry.before < number, "a chain has a cycle");
            number = entry.before;
        }
        None
    }
}

/// The position in the ring buffer of the entry whose number is `index + 1`.
fn place(index: u64) -> usize {
    usize::try_from(index % VERSIONS_MAX as u64).expect("the remainder is small")
}

fn chain(stamp: ShortStamp) -> usize {
    // Hybrid time has milliseconds above a counter. The multiplication spreads both over the upper
    // bits.
    let mixed = stamp.written.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    usize::try_from(mixed >> (u64::BITS - CHAINS.ilog2())).expect("the chain index is small")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::clock::{Actor, Epoch, Hlc};

    use super::*;

    fn version(counter: u64) -> Version {
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
        Version::of_value(Hlc::from_millis(counter), Dot { actor, counter }, Bytes::new())
    }

    fn stamp(counter: u64) -> Stamp {
        version(counter).stamp()
    }

    fn revision(base: u64, counter: u64) -> Version {
        Version { base: Some(stamp(base).into()), ..version(counter) }
    }

    fn stamps<V>(version: &Version<V>) -> (Stamp, Stamp) {
        (version.stamp(), version.base())
    }

    #[test]
    fn accepted_versions_are_remembered() {
        let mut recent = RecentVersions::default();
        recent.note(stamps(&revision(1, 2)), None, 20);
        assert_eq!([1, 2, 3].map(|counter| recent.has(&version(counter))), [true, true, false]);
    }

    #[test]
    fn the_held_time_starts_at_the_first_later_version() {
        let mut recent = RecentVersions::default();
        recent.note(stamps(&version(1)), None, 10);
        recent.note(stamps(&version(5)), Some(stamp(1)), 20);
        recent.note(stamps(&version(9)), Some(stamp(5)), 30);
        let since = |recent: &RecentVersions, version: u64, held: u64| {
            recent.outranked_ms((stamp(version), stamp(held)), 100).map(|ms| 100 - ms)
        };
        assert_eq!(since(&recent, 7, 9), Some(30));
        assert_eq!(since(&recent, 3, 9), Some(20));
        assert_eq!(since(&recent, 0, 9), Some(10), "there was nothing before");
        assert_eq!(since(&recent, 3, 8), None, "the held version was not recorded");
        // A version that is revised repeatedly may have been here all along.
        recent.note(stamps(&revision(9, 11)), Some(stamp(9)), 40);
        recent.note(stamps(&revision(9, 12)), Some(stamp(11)), 50);
        assert_eq!(since(&recent, 10, 12), Some(40));
        assert_eq!(since(&recent, 7, 12), Some(30));
        let mut old = RecentVersions::default();
        old.note(stamps(&version(9)), Some(stamp(5)), 30);
        assert_eq!((since(&old, 7, 9), since(&old, 3, 9)), (Some(30), None));
    }

    #[test]
    fn a_write_cannot_come_before_a_step_that_has_missed_it() {
        let mut recent = RecentVersions::default();
        recent.note_step(stamp(9), (Hlc::from_millis(5), NodeId(1)), true);
        recent.note(stamps(&version(9)), Some(stamp(1)), 30);
        let held_ms = [3, 5, 7].map(|it| recent.outranked_ms((stamp(it), stamp(9)), 100));
        assert_eq!(held_ms, [Some(70), Some(70), Some(MISSED_BY_STEP)]);
        recent.note_step(stamp(9), (Hlc::from_millis(5), NodeId(1)), false);
        assert_eq!(recent.outranked_ms((stamp(7), stamp(9)), 100), Some(LONG_HELD));
    }

    #[test]
    fn versions_with_the_same_timestamp_are_distinguished() {
        let by = |node, run| {
            let mut version = version(5);
            version.dot.actor = Actor { node: NodeId(node), epoch: Epoch { run, serial: 0 } };
            version
        };
        let mut recent = RecentVersions::default();
        recent.note(stamps(&by(2, 1)), None, 10);
        recent.note(stamps(&version(9)), Some(by(2, 1).stamp()), 30);
        assert_eq!(
            [by(2, 1), by(2, 2), by(3, 1)].map(|one| recent.has(&one)),
            [true, false, false]
        );
        let held_ms = |one: Version| recent.outranked_ms((one.stamp(), stamp(9)), 100);
        assert_eq!([by(1, 1), by(2, 1), by(3, 1)].map(held_ms), [Some(90), Some(70), Some(70)]);
        assert_eq!(held_ms(by(2, 2)), None, "the order of the runs is unknown");
    }

    #[test]
    fn the_number_of_remembered_versions_is_bounded() {
        let mut recent = RecentVersions::default();
        let count = VERSIONS_MAX as u64 + 9;
        (1..=count).for_each(|counter| recent.note(stamps(&version(counter)), None, 2));
        assert_eq!(recent.entries.len(), VERSIONS_MAX);
        for counter in 1..=count {
            assert_eq!(recent.has(&version(counter)), counter > 9, "{counter}");
        }
    }
}
