//! A namespace's copies and default levels, and the definition of fenced steps.

use moim_core::quorum::Level;
use moim_core::ring::Copies;

use crate::namespace::{Conflict, Namespace};
use crate::voting::Voting;

/// A data centre needs this many copies for groups of its own. With fewer, one failure would leave
/// a group without a majority.
pub const REGION_COPIES_MIN: u8 = 3;

/// How a namespace replicates a key.
#[derive(Clone, Copy, Debug)]
pub struct Replication {
    /// How concurrent writes are resolved.
    pub conflict: Conflict,
    /// The number of owners. A small cluster has fewer than the namespace's `n`.
    pub copies: u8,
    /// Whether the namespace counts its copies by data centre.
    pub has_centres: bool,
    /// The copies in the coordinator's data centre, or 0 if it cannot have groups of its own.
    pub region_copies: u8,
    /// The default read level.
    pub r: Level,
    /// The default write level.
    pub w: Level,
}

impl Replication {
    /// The replication of a namespace whose keys have this many owners.
    #[inline]
    pub fn of(policy: &Namespace, copies: u8) -> Self {
        let has_centres = matches!(policy.n, Copies::Within(_));
        Self {
            conflict: policy.conflict,
            copies,
            has_centres,
            region_copies: 0,
            r: policy.r,
            w: policy.w,
        }
    }

    /// The same with all copies that the namespace asks for, as a node in `dc` sees it.
    pub fn configured_in(policy: &Namespace, dc: &str) -> Self {
        let mut replication = Self::of(policy, policy.n.total());
        if let Copies::Within(centres) = &policy.n
            && let Some(&copies) = centres.get(dc)
            && copies >= REGION_COPIES_MIN
        {
            replication.region_copies = copies;
        }
        replication
    }

    /// The voters of a request in an available namespace. A local level must not wait for other data
    /// centres. A higher level keeps the namespace's voters, so that all clients there share a queue.
    #[inline]
    pub fn voting(self, has_local_level: bool) -> Voting {
        if self.conflict != Conflict::Lww || self.is_weak(self.w) {
            Voting::Merging
        } else if self.is_local(self.w) {
            Voting::Regional
        } else if !(self.has_centres && has_local_level) || self.region_copies == self.copies {
            Voting::Global
        } else if self.region_copies > 0 {
            Voting::Regional
        } else {
            Voting::Merging
        }
    }

    /// Whether a majority of a group decides the steps at the namespace's levels.
    #[inline]
    pub fn has_fenced_steps(self) -> bool {
        self.voting(false) != Voting::Merging
    }

    /// Whether a level needs no majority of a group.
    #[inline]
    pub fn is_weak(self, level: Level) -> bool {
        let voters = self.voters_at(level);
        voters == 0 || self.needed(level) <= voters / 2
    }

    /// Whether a majority of a group can fall short of a level.
    pub(super) fn exceeds_majority(self, level: Level) -> bool {
        self.needed(level) > Level::Quorum.resolve(self.voters_at(level))
            || (self.has_centres && level == Level::EachQuorum)
    }

    #[inline]
    fn is_local(self, level: Level) -> bool {
        self.has_centres && level.is_local()
    }

    /// The size of the group that serves a level.
    #[inline]
    fn voters_at(self, level: Level) -> u8 {
        if self.is_local(level) || self.is_local(self.w) { self.region_copies } else { self.copies }
    }

    #[inline]
    fn needed(self, level: Level) -> u8 {
        level.resolve(if self.is_local(level) { self.region_copies } else { self.copies })
    }
}
