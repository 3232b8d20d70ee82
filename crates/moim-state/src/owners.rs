//! The owners of a key, and the subsets of them in which a request must reach its consistency level.

use moim_core::NodeId;
use moim_core::quorum::{COPIES_MAX, Level};
use smallvec::SmallVec;

/// The owners of a key in order of preference. For most namespaces they fit inline, without an allocation.
pub type Owners = SmallVec<NodeId, 4>;

/// For each data centre, a bit mask that selects its owners from the list of all owners. This node's data centre comes
/// first, even if it has no owners. The list is empty if the namespace does not set its copies per data centre.
pub type Centres = SmallVec<u32, 2>;

const _: () =
    assert!(2 * COPIES_MAX as u32 <= u32::BITS, "every current and next owner needs a bit");

/// A key's current owners and, during a ring change, its future owners. A request must reach its level in both sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnerSets {
    /// The number of current owners, which come first in the list of all owners.
    pub in_force: u8,
    /// A bit mask of the future owners, or 0 if the key is not moving.
    pub next: u32,
}

impl OwnerSets {
    /// Returns the sets for a key that is not moving.
    pub fn at_rest(owners: usize) -> Self {
        Self { in_force: u8::try_from(owners).expect("owners are at most COPIES_MAX"), next: 0 }
    }

    #[inline]
    pub fn is_moving(self) -> bool {
        self.next != 0
    }

    /// Whether the key is not moving, and any two of its owners are a majority.
    #[inline]
    pub fn are_few(self) -> bool {
        !self.is_moving() && majority(self.in_force) == 2
    }

    /// Whether there is one owner, and no next one.
    #[inline]
    pub fn is_single(self) -> bool {
        self.in_force == 1 && !self.is_moving()
    }

    /// Whether the owner at this index is a current owner.
    pub(crate) fn has_in_force(self, at: usize) -> bool {
        at < usize::from(self.in_force)
    }

    /// Whether the owner at this index will be an owner after any pending move.
    pub(crate) fn has_next(self, at: usize) -> bool {
        if self.is_moving() { self.next >> at & 1 == 1 } else { self.has_in_force(at) }
    }

    /// Returns all owners as one group of voters.
    pub fn voters(self) -> Voters {
        Voters { in_force: (1 << self.in_force) - 1, next: self.next }
    }

    /// Whether the `owners` for which `counts` holds reach a level.
    pub fn is_reached(
        self,
        level: Level,
        centres: &Centres,
        owners: &[NodeId],
        counts: impl Fn(NodeId) -> bool,
    ) -> bool {
        self.voters_for(level, centres).iter().all(|it| it.is_reached(level, owners, &counts))
    }

    /// Whether every majority of the owners reaches a level.
    pub fn majority_reaches(self, level: Level, centres: &Centres) -> bool {
        let is_enough = |copies: u8| copies == 0 || level.resolve(copies) <= majority(copies);
        (centres.is_empty() || level != Level::EachQuorum)
            && is_enough(self.in_force)
            && is_enough(count(self.next))
    }

    /// Returns the groups in which a level must be reached separately. A local level uses the owners in this node's
    /// data centre, and `EACH_QUORUM` uses one group per data centre. Other levels, or a data centre without owners,
    /// use all owners.
    pub fn voters_for(self, level: Level, centres: &Centres) -> SmallVec<Voters, 1> {
        let all = self.voters();
        let among =
            |&centre: &u32| Voters { in_force: all.in_force & centre, next: all.next & centre };
        let by_centre = centres.iter().map(among).filter(|voters| voters.in_force != 0);
        match level {
            Level::LocalOne | Level::LocalQuorum => {
                let own = centres.first().map(among).filter(|voters| voters.in_force != 0);
                SmallVec::from_iter([own.unwrap_or(all)])
            }
            Level::EachQuorum if !centres.is_empty() => by_centre.collect(),
            _ => SmallVec::from_iter([all]),
        }
    }
}

/// Reorders the owners so that those in the bit mask `centre` come first, among both the current and the incoming
/// owners.
pub(crate) fn nearest_first(
    (owners, sets): (Owners, OwnerSets),
    centre: u32,
) -> (Owners, OwnerSets) {
    let is_next = |at: usize| sets.next >> at & 1;
    let mut order: SmallVec<usize, 4> = (0..owners.len()).collect();
    order.sort_by_key(|&at| (at >= usize::from(sets.in_force), centre >> at & 1 == 0));
    let next: u32 = order.iter().enumerate().map(|(place, &at)| is_next(at) << place).sum();
    debug_assert_eq!(count(next), count(sets.next), "reordering changed the next owners");
    (order.iter().map(|&at| owners[at]).collect(), OwnerSets { next, ..sets })
}

/// A group of owners in which a level must be reached, as bit masks over the list of all owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voters {
    pub in_force: u32,
    /// The future owners, or 0 if the key is not moving.
    pub next: u32,
}

impl Voters {
    /// Returns the number of current owners in the group.
    #[inline]
    pub fn count(self) -> u8 {
        count(self.in_force)
    }

    /// Returns the number of future owners in the group.
    pub fn count_next(self) -> u8 {
        count(self.next)
    }

    /// Whether the owner at this index belongs to the group.
    pub fn has(self, at: usize) -> bool {
        (self.in_force | self.next) >> at & 1 == 1
    }

    /// Whether the `owners` for which `counts` holds reach a level among the current owners and among the future ones.
    pub fn is_reached(
        self,
        level: Level,
        owners: &[NodeId],
        counts: impl Fn(NodeId) -> bool,
    ) -> bool {
        let counted = owners.iter().enumerate().filter(|&(_, &owner)| counts(owner));
        let counted: u32 = counted.map(|(at, _)| 1 << at).sum();
        let is_enough = |set: u32| set == 0 || count(counted & set) >= level.resolve(count(set));
        counted != 0 && is_enough(self.in_force) && is_enough(self.next)
    }

    /// Returns how many replies from the whole group guarantee enough from both the current and the future owners.
    /// `needed` gives the replies required from a set of a given size.
    pub fn threshold(self, needed: impl Fn(u8) -> u8) -> u8 {
        self.threshold_without(0, needed)
    }

    /// Like [`Self::threshold`], if the owners in the bit mask `failed` will not reply.
    pub fn threshold_without(self, failed: u32, needed: impl Fn(u8) -> u8) -> u8 {
        let of =
            |set: u32| count((self.in_force | self.next) & !set & !failed) + needed(count(set));
        if self.next == 0 { of(self.in_force) } else { of(self.in_force).max(of(self.next)) }
    }

    /// Returns the current and the future owners as separate groups.
    pub fn each_set(self) -> impl Iterator<Item = Self> {
        let sets = [self.in_force, self.next].into_iter().filter(|&set| set != 0);
        sets.map(|in_force| Self { in_force, next: 0 })
    }

    /// Returns the number of current owners that must hold a version before a read can have returned it, if reads ask
    /// only one data centre.
    pub fn shown(self) -> u8 {
        majority(self.count())
    }
}

/// Returns the smallest number that is more than half of `copies`.
#[inline]
pub fn majority(copies: u8) -> u8 {
    copies / 2 + 1
}

/// Returns the fewest of `copies` that overlap with every majority of them.
pub fn meets_every_majority(copies: usize) -> usize {
    copies.div_ceil(2)
}

#[inline]
fn count(owners: u32) -> u8 {
    // Usually the set is a prefix of the list. A prefix can be counted with one instruction,
    // whereas not every CPU has one for counting arbitrary bits.
    let are_first = owners & owners.wrapping_add(1) == 0;
    let count = if are_first { owners.trailing_ones() } else { owners.count_ones() };
    u8::try_from(count).expect("at most 32")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_by_data_centre_count_its_owners() {
        // Owners 0 to 2 are in this data centre. Owners 3 and 4 are in another, where 5 is a next
        // owner.
        let sets = OwnerSets { in_force: 5, next: 0b10_1111 };
        let centres = Centres::from(&[0b00_0111, 0b11_1000]);
        let groups = |level: Level| {
            let needed = |voters: Voters| voters.threshold(|copies| level.resolve(copies));
            let voters = sets.voters_for(level, &centres).into_iter();
            voters.map(|voters| (voters.count(), needed(voters))).collect::<Vec<_>>()
        };
        assert_eq!(groups(Level::LocalQuorum), [(3, 2)]);
        assert_eq!(groups(Level::EachQuorum), [(3, 2), (2, 3)], "two of each pair");
        assert_eq!(groups(Level::Quorum), [(5, 4)]);
        let nowhere = Centres::from(&[0, 0b1_1111]);
        let voters = OwnerSets::at_rest(5).voters_for(Level::LocalOne, &nowhere);
        assert_eq!(voters[0].count(), 5, "without local owners, all owners count");
    }

    #[test]
    fn the_owners_that_stay_suffice_once_the_others_have_failed() {
        // Owner 3 replaces owner 2.
        let voters = OwnerSets { in_force: 3, next: 0b1011 }.voters();
        let needed = [0b0000, 0b0001, 0b0100, 0b1000, 0b1100, 0b0011]
            .map(|failed| voters.threshold_without(failed, majority));
        assert_eq!(needed, [3, 3, 3, 3, 2, 3]);
    }

    #[test]
    fn local_owners_come_first_and_stay_in_their_sets() {
        let owners = Owners::from_iter([1, 2, 3, 4, 5].map(NodeId));
        let sets = OwnerSets { in_force: 4, next: 0b11001 };
        let (order, moved) = nearest_first((owners, sets), 0b01100);
        assert_eq!(order.to_vec(), [3, 4, 1, 2, 5].map(NodeId));
        assert_eq!((moved.in_force, moved.next), (4, 0b10110));
    }
}
