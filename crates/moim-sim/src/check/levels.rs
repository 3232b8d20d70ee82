//! Decides which guarantees hold between two requests, given their read and write levels and the
//! faults of the run. For example, a read must see an earlier write only if their quorums overlap.

use crate::history::{Answer, CENTRES, Needed, Operation};

/// The minimum lifetime of a deletion or a clock entry, in microseconds. All clocks must pass it by
/// the tolerated skew, and the owners must then be compared twice.
pub(super) const FORGOTTEN_AFTER_US: u64 = 6_000_000;

/// The promises between requests, which depend on their levels and on the faults.
///
/// A read must see a write if they share an owner. In a sloppy namespace, a request that counted
/// fallbacks promises nothing until all faults have healed and the hints are delivered. An
/// acknowledged write survives the loss of fewer disks than the copies that it required. A
/// request that asks only one replica may get an old disk that has met no peer yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// Copies.
    pub n: u8,
    /// Replicas that the namespace's reads need.
    pub r: u8,
    /// Replicas that the namespace's writes need.
    pub w: u8,
    /// Whether fallbacks may count.
    pub sloppy: bool,
    /// The first request after all faults have healed and all owners agree.
    pub healed_from: u64,
    /// The largest number of disks that were lost at the same time.
    pub disks_lost: u8,
    /// Whether nodes forget deletions that all owners know.
    pub forgets: bool,
    /// Copies in each data centre, where levels may count them.
    pub by_centre: [u8; CENTRES],
    /// Whether the ring changes during the run.
    pub ring_changes: bool,
}

impl Levels {
    /// Returns the levels of a strict namespace, in a run that loses or forgets no data.
    pub const fn strict(n: u8, r: u8, w: u8) -> Self {
        Self {
            n,
            r,
            w,
            sloppy: false,
            healed_from: u64::MAX,
            disks_lost: 0,
            forgets: false,
            by_centre: [0; CENTRES],
            ring_changes: false,
        }
    }

    /// Whether the namespace may let both sides of a split update a key.
    pub fn merges(self) -> bool {
        self.sloppy || self.is_low() || self.by_centre != [0; CENTRES]
    }

    /// Whether the namespace's writes need no majority.
    fn is_low(self) -> bool {
        2 * self.w <= self.n
    }

    /// Whether a request that finds its key missing may create it above a write that it has not seen.
    /// `docs/reference/merge-rules.md` says: "It wins over the other side's earlier `DEL` or `SET`."
    pub fn may_create_above(self, creation: &Operation, write: &Operation) -> bool {
        // Below a majority, no latch orders a concurrent write after the step.
        // A request without an answer may have run in a merging step, which has no latches either.
        let lacks_latches = self.is_low() || (self.sloppy && creation.end.is_none());
        let is_unordered = lacks_latches && !write.before(creation);
        // A later write that does not meet the creation is ordered by the clocks, as after a blind write.
        let is_older = creation.before(write) && self.meets(write, creation);
        self.merges() && !is_older && (is_unordered || !self.reads(creation, write))
    }

    /// Whether the result of `earlier` is old enough to be forgotten when `later` runs.
    pub fn may_forget(self, later: &Operation, earlier: &Operation) -> bool {
        let age_us = earlier.end.map(|end| later.start.at_us.saturating_sub(end.at_us));
        self.forgets && age_us.is_some_and(|age_us| age_us >= FORGOTTEN_AFTER_US)
    }

    /// Whether a request like `later`, which asks `asked` replicas, reaches one of the `copies`
    /// replicas that held `earlier`. They may overlap among all owners or within a data centre.
    fn meet(self, later: &Operation, asked: Needed, earlier: &Operation, copies: Needed) -> bool {
        // `docs/guarantees.md` says: "If most copies of a key are destroyed, any namespace can lose
        // acknowledged writes."
        let left = copies.all > self.disks_lost;
        // `docs/reference/namespaces.md` says: "A server that is cut off serves requests at `ONE` from
        // its own copy, even if that is an old copy of its disk."
        let may_be_old = later.may_meet_old_disk && asked.all <= 1;
        let meet_in = |centre: usize| {
            let (asked, copies) = (self.share(asked, centre), self.share(copies, centre));
            asked + copies > self.by_centre[centre]
        };
        // `docs/reference/namespaces.md` says: "A request below a majority can miss other requests, and
        // they can miss it."
        let meet = asked.all + copies.all > self.n || (0..CENTRES).any(meet_in);
        // `docs/reference/merge-rules.md` says: "Fallbacks acknowledge a plain `SET`, because
        // several owners have failed or stalled." "Updates can miss it until the owners have it."
        let among_owners = !self.sloppy || !(later.by_fallbacks || earlier.by_fallbacks);
        let has_spread = later.id >= self.healed_from && !self.may_be_dropped(earlier);
        left && ((among_owners && meet && !may_be_old) || has_spread)
    }

    /// Whether a ring change may discard the versions that a request has returned.
    ///
    /// A read in which a fallback counted does not write its result back to a quorum. It can return
    /// a write that failed and is stored on one owner only. If that owner gives the partition away
    /// before anti-entropy reaches it, the write disappears, as a failed write may. Acknowledged
    /// writes are not excused, because each is checked against later reads by itself.
    /// `docs/reference/merge-rules.md` says: "The write may disappear when its key moves to other
    /// owners."
    fn may_be_dropped(self, request: &Operation) -> bool {
        self.ring_changes && request.by_fallbacks && matches!(request.answer, Answer::Read { .. })
    }

    /// Returns how many of these owners are certain to be in a data centre.
    fn share(self, of: Needed, centre: usize) -> u8 {
        let elsewhere = self.n - self.by_centre[centre];
        of.by_centre[centre].max(of.all.saturating_sub(elsewhere).min(self.by_centre[centre]))
    }

    /// Whether every read like `read` asks owners in each data centre that the write counts.
    /// Otherwise such a data centre may have acknowledged a later version, which the write must
    /// outrank even if it was already read.
    /// `docs/reference/namespaces.md` says: "A read at `QUORUM` can see an unfinished write at a local
    /// level both before and after a concurrent write."
    pub fn asks_all_of(self, read: &Operation, write: &Operation) -> bool {
        let counts = |centre: &usize| write.w.by_centre[*centre] > 0;
        (0..CENTRES).filter(counts).all(|centre| self.share(read.r, centre) > 0)
    }

    /// Whether every read like `read` shares a replica with every acknowledged write like `write`
    /// (R + W > N).
    pub fn reads(self, read: &Operation, write: &Operation) -> bool {
        self.meet(read, read.r, write, write.w)
    }

    /// Whether every write like `write` shares a replica with every acknowledged write like
    /// `earlier` (W + W > N).
    pub fn meets(self, write: &Operation, earlier: &Operation) -> bool {
        self.meet(write, self.settled_by(write), earlier, earlier.w)
    }

    /// Returns how many owners a write asks before its order is fixed. With strong reads, that
    /// happens once a read may have returned it, even if its level needs more owners. An older
    /// write at a lower level on another owner may then outrank it.
    /// `docs/reference/namespaces.md` says: "If the clocks differ, a write at `ONE` or `LOCAL_ONE` can
    /// outrank a later write, even one at `ALL`."
    fn settled_by(self, write: &Operation) -> Needed {
        if self.r + self.w <= self.n {
            return write.w;
        }
        let lasting = self.n + 1 - self.r.min(write.r.all).max(1);
        Needed { all: write.w.all.min(lasting.max(self.n / 2 + 1)), ..write.w }
    }

    /// Whether every read like `read` reaches a replica that holds the result of `earlier`.
    pub fn rereads(self, read: &Operation, earlier: &Operation) -> bool {
        self.meet(read, read.r, earlier, self.left_by(earlier))
    }

    /// Whether every write like `write` reaches a replica that holds the result of `read`.
    pub fn outranks(self, write: &Operation, read: &Operation) -> bool {
        self.meet(write, write.w, read, self.left_by(read))
    }

    /// Returns how many replicas certainly hold a read's result: those that agreed, or else those
    /// of its write-back. If the levels promise strong reads, every later read reaches one of them.
    /// A level that counts data centres has a number for each.
    /// `docs/reference/namespaces.md` says: "If the namespace has R + W ≤ N, a read can return an older
    /// value than an earlier read"
    fn left_by(self, read: &Operation) -> Needed {
        if read.r.by_centre != [0; CENTRES] {
            return read.r;
        }
        let is_brought = self.r + self.w > self.n && !read.by_fallbacks;
        let written_back = if is_brought { self.n - self.r + 1 } else { 1 };
        read.r.all.min(written_back).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::register::{check, check_values};
    use crate::check::tests::Story;
    use crate::check::{Findings, Property};

    #[test]
    fn a_sloppy_namespace_promises_the_same_until_fallbacks_count() {
        let judged = |by_fallbacks: [bool; 3]| {
            let mut story = Story::default();
            story.put((0, 1), 1, 10).by_fallbacks = by_fallbacks[0];
            story.put((2, 3), 2, 20).by_fallbacks = by_fallbacks[1];
            story.read((4, 5), 1, 10).by_fallbacks = by_fallbacks[2];
            let check = |operations: &[&Operation], levels, findings: &mut Findings| {
                check(operations, Levels { sloppy: true, ..levels }, findings);
            };
            story.judge(check).0.len()
        };
        assert_eq!(judged([false; 3]), 2);
        assert_eq!(
            judged([true, false, false]),
            1,
            "by version, although clocks may say otherwise"
        );
        assert_eq!(judged([false, true, false]), 0);
        assert_eq!(judged([false, false, true]), 0);
    }

    #[test]
    fn a_ring_change_may_drop_only_what_a_sloppy_read_alone_has_shown() {
        // Returns whether a read after healing must see what the earlier request wrote or read.
        let is_promised = |is_read: bool, by_fallbacks, ring_changes| {
            let mut story = Story::default();
            let earlier =
                if is_read { story.read((0, 1), 1, 10) } else { story.put((0, 1), 1, 10) };
            earlier.by_fallbacks = by_fallbacks;
            let earlier = earlier.clone();
            let later = story.read((2, 3), 1, 10).clone();
            let (sloppy, healed_from) = (true, later.id);
            let levels = Levels { sloppy, healed_from, ring_changes, ..Levels::strict(3, 2, 2) };
            if is_read { levels.rereads(&later, &earlier) } else { levels.reads(&later, &earlier) }
        };
        assert!(!is_promised(true, true, true));
        assert!(is_promised(true, true, false), "in a fixed ring every copy reaches the owners");
        assert!(is_promised(true, false, true), "a read among owners has written back");
        assert!(is_promised(false, true, true), "an acknowledged write is never dropped");
    }

    #[test]
    fn local_levels_promise_only_their_data_centres_writes() {
        let within = |[a, b]: [u8; 2]| Needed { all: a + b, by_centre: [a, b, 0] };
        let is_promised = |w, r| {
            let mut story = Story::default();
            story.put((0, 1), 1, 10);
            story.put((2, 3), 2, 20).w = within(w);
            story.read((4, 5), 1, 10).r = within(r);
            let check = |operations: &[&Operation], levels, findings: &mut Findings| {
                check(operations, Levels { by_centre: [2, 1, 0], ..levels }, findings);
            };
            !story.judge(check).0.is_empty()
        };
        assert!(is_promised([2, 0], [2, 0]) && is_promised([0, 1], [0, 1]));
        assert!(!is_promised([2, 0], [0, 1]) && !is_promised([0, 1], [2, 0]));
        assert!(!is_promised([1, 0], [1, 0]), "one of two is not enough");
        assert!(is_promised([2, 1], [0, 1]), "a majority of each");
    }

    #[test]
    fn an_unnoticed_old_disk_excuses_only_a_request_that_asks_one_replica() {
        let judged = |may_meet_old_disk: bool, r: u8| {
            let mut story = Story::default();
            story.put((0, 1), 1, 10).w = 3.into();
            story.put((2, 3), 2, 20).w = 3.into();
            let read = story.read((4, 5), 1, 10);
            read.may_meet_old_disk = may_meet_old_disk;
            read.r = r.into();
            story.judge(check)
        };
        let stale = Property::ReadsSeeWrites;
        assert_eq!(judged(false, 1), (vec![stale; 2], vec![]));
        assert_eq!(judged(true, 1), (vec![], vec![stale]));
        assert_eq!(judged(true, 2), (vec![stale; 2], vec![]));
    }

    #[test]
    fn a_write_that_skipped_a_data_centre_may_be_restamped() {
        let is_final = |w: [u8; 2], r: Needed| {
            let mut story = Story::default();
            story.put((0, 9), 1, 30).w = Needed { all: 3, by_centre: [w[0], w[1], 0] };
            story.read((2, 3), 1, 10).r = r;
            let check = |operations: &[&Operation], levels, findings: &mut Findings| {
                check_values(operations, Levels { by_centre: [2, 1, 0], ..levels }, findings);
            };
            !story.judge(check).0.is_empty()
        };
        assert!(is_final([0, 0], 2.into()) && is_final([2, 1], 3.into()));
        assert!(!is_final([2, 1], 2.into()), "both may be in the first");
        assert!(is_final([2, 0], 2.into()));
    }

    #[test]
    fn levels_that_do_not_meet_promise_nothing_and_are_counted() {
        let mut story = Story::default();
        story.put((0, 1), 1, 10).w = 1.into();
        story.put((2, 3), 2, 20).w = 1.into();
        story.read((4, 5), 1, 10).r = 2.into();
        assert_eq!(story.judge(check), (vec![], vec![Property::ReadsSeeWrites]));
        story.read((6, 7), 1, 10).r = 3.into();
        assert_eq!(
            story.judge(check).0,
            [Property::ReadsSeeWrites],
            "a read of all copies meets any write"
        );
    }
}
