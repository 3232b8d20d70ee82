//! Computes up to what time a partition is *complete* and *stable*. `stability` defines these terms and supplies the
//! inputs.

use std::collections::VecDeque;

use moim_core::clock::Hlc;

/// The most points that a [`Track`] keeps. At one per second, they cover two minutes. A longer comparison uses an older
/// point, which is always safe.
const POINTS_MAX: usize = 128;

/// The history of a growing timestamp: each value with the time at which it became known. Both are hybrid times from
/// the same clock, or safely below it.
#[derive(Debug, Default)]
pub struct Track {
    /// Pairs of (time known, value), both increasing.
    points: VecDeque<(Hlc, Hlc)>,
}

impl Track {
    /// Records that the timestamp had reached `value` at time `at`. Returns false if `value` is lower than the last
    /// one.
    pub fn grow(&mut self, at: Hlc, value: Hlc) -> bool {
        let last = self.last();
        if value <= last {
            return value == last;
        }
        if self.points.len() >= POINTS_MAX {
            // Drop every second point of the older half, so that a long comparison still finds a
            // point that is not too far back.
            let mut index = 0;
            self.points.retain(|_| {
                index += 1;
                index > POINTS_MAX / 2 || index % 2 == 0
            });
        }
        let is_later = self.points.back().is_none_or(|&(before, _)| before <= at);
        debug_assert!(is_later, "the points of a track must be in time order");
        self.points.push_back((at, value));
        debug_assert!(self.points.len() <= POINTS_MAX, "a track has too many points");
        true
    }

    /// Returns the latest value.
    pub fn last(&self) -> Hlc {
        self.points.back().map_or(Hlc::ZERO, |&(_, reached)| reached)
    }

    /// Returns the value that was known strictly before `moment`. The bound is strict because events within one clock
    /// tick are not ordered.
    pub fn before(&self, moment: Hlc) -> Hlc {
        let after = self.points.partition_point(|&(at, _)| at < moment);
        after.checked_sub(1).map_or(Hlc::ZERO, |last| self.points[last].1)
    }
}

/// The progress of one partition towards stability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// This node has every version up to this time that was live at any owner.
    pub complete: Hlc,
    /// All owners have been complete up to this time. The disk has the lowest of all partitions.
    pub shared: Hlc,
    /// The value of `complete` that has been written to disk.
    kept: Hlc,
    /// The first time becomes stable once every low watermark has passed the second.
    candidate: Option<(Hlc, Hlc)>,
    /// No version that was replaced up to this time can come back.
    pub stable: Hlc,
}

impl Progress {
    /// Returns the initial state of a node whose disk says that it was complete up to `until`.
    pub fn complete_up_to(until: Hlc) -> Self {
        Self { complete: until, kept: until, ..Self::default() }
    }

    /// Whether the current value of `complete` has been written to disk.
    pub fn is_kept(&self) -> bool {
        self.kept == self.complete
    }

    /// Marks the current value of `complete` as written to disk, and returns it.
    pub fn keep(&mut self) -> Hlc {
        self.kept = self.complete;
        self.kept
    }

    /// Advances the state, given the current time and the lowest low watermark of all members.
    ///
    /// The other two arguments describe the moment when the oldest of the latest comparisons with the other owners
    /// began. `watermark_compared` is the low watermark at that moment, and `everywhere_compared` is how far all other
    /// owners were known to be complete.
    pub fn advance(
        &mut self,
        (now, low_watermark): (Hlc, Hlc),
        watermark_compared: Hlc,
        everywhere_compared: Hlc,
    ) {
        if let Some((until, compared)) = self.candidate
            && low_watermark >= compared
        {
            self.stable = self.stable.max(until);
            self.candidate = None;
        }
        self.complete = self.complete.max(watermark_compared);
        let until = everywhere_compared.min(self.kept);
        if self.candidate.is_none() && until > self.stable {
            self.candidate = Some((until, now));
        }
        assert!(self.stable <= self.kept, "stable but not complete");
        assert!(self.kept <= self.complete, "the persisted time is ahead of the complete time");
    }

    /// Discards the candidate, because an owner may have forgotten how far it was complete.
    pub fn begin_again(&mut self) {
        self.candidate = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Hlc {
        Hlc::from_millis(ms)
    }

    #[test]
    fn a_track_returns_the_last_value_before_a_time() {
        let mut track = Track::default();
        assert_eq!(track.before(at(9)), Hlc::ZERO);
        track.grow(at(10), at(5));
        track.grow(at(20), at(5));
        track.grow(at(30), at(25));
        assert_eq!(track.before(at(10)), Hlc::ZERO, "a point at the same time does not count");
        assert_eq!(track.before(at(25)), at(5));
        assert_eq!(track.before(at(31)), at(25));
    }

    #[test]
    fn a_track_is_bounded_and_never_overestimates() {
        let mut track = Track::default();
        for ms in 1..10_000 {
            track.grow(at(ms), at(ms));
        }
        assert!(track.points.len() <= POINTS_MAX);
        for ms in 1..10_000 {
            assert!(track.before(at(ms)) < at(ms));
        }
        assert_eq!(track.before(at(10_000)), at(9_999));
    }

    #[test]
    fn each_step_waits_for_the_one_before() {
        let mut progress = Progress::default();
        progress.advance((at(10), at(8)), at(5), Hlc::ZERO);
        assert_eq!(
            (progress.complete, progress.stable),
            (at(5), Hlc::ZERO),
            "the other owners are not complete"
        );
        progress.keep();
        progress.advance((at(20), at(18)), at(15), at(4));
        assert_eq!(progress.stable, Hlc::ZERO, "objects read before 20 may be in flight");
        progress.advance((at(30), at(19)), at(15), at(4));
        assert_eq!(progress.stable, Hlc::ZERO, "one may still be in flight");
        progress.advance((at(31), at(20)), at(15), at(4));
        assert_eq!(progress.stable, at(4));
    }

    #[test]
    fn stability_requires_local_completeness() {
        let mut progress = Progress::default();
        progress.advance((at(9), at(8)), at(3), at(7));
        progress.keep();
        progress.advance((at(10), at(9)), at(3), at(7));
        progress.advance((at(20), at(19)), at(3), at(7));
        assert_eq!(progress.stable, at(3));
    }

    /// If completeness counted while it was only in memory, the node could accept forgotten versions again after a
    /// crash.
    #[test]
    fn stability_requires_persisted_completeness() {
        let mut progress = Progress::default();
        for ms in [10, 20, 30] {
            progress.advance((at(ms), at(ms - 1)), at(5), at(5));
        }
        assert_eq!((progress.complete, progress.stable), (at(5), Hlc::ZERO));
        progress.keep();
        for ms in [40, 50] {
            progress.advance((at(ms), at(ms - 1)), at(5), at(5));
        }
        assert_eq!(progress.stable, at(5));
    }

    #[test]
    fn an_owners_restart_cancels_pending_stability() {
        let mut progress = Progress::default();
        progress.advance((at(9), at(8)), at(5), at(5));
        progress.keep();
        progress.advance((at(10), at(9)), at(5), at(5));
        progress.begin_again();
        progress.advance((at(20), at(19)), at(5), Hlc::ZERO);
        assert_eq!(progress.stable, Hlc::ZERO);
    }
}
