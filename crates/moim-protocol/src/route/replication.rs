//! A namespace's copies and default levels, and the definition of fenced steps.

use moim_core::quorum::Level;
use moim_core::ring::Copies;

use crate::namespace::{Conflict, Namespace};

/// How a namespace replicates a key.
#[derive(Clone, Copy, Debug)]
pub struct Replication {
    /// How concurrent writes are resolved.
    pub conflict: Conflict,
    /// The number of owners. A small cluster has fewer than the namespace's `n`.
    pub copies: u8,
    /// Whether the namespace counts its copies by data centre.
    pub has_centres: bool,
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
        Self { conflict: policy.conflict, copies, has_centres, r: policy.r, w: policy.w }
    }

    /// Whether a majority of a group decides the steps of an available namespace.
    #[inline]
    pub fn has_fenced_steps(self) -> bool {
        self.conflict == Conflict::Lww && !self.is_weak(self.w)
    }

    /// The same for a request with this write level. A local level must not wait for other data
    /// centres.
    #[inline]
    pub fn has_fenced_steps_at(self, w: Level) -> bool {
        self.has_fenced_steps() && !self.is_local(w)
    }

    /// Whether a level needs no majority of all owners.
    #[inline]
    pub fn is_weak(self, level: Level) -> bool {
        level.resolve(self.copies) <= self.copies / 2 || self.is_local(level)
    }

    #[inline]
    pub(super) fn is_local(self, level: Level) -> bool {
        self.has_centres && level.is_local()
    }

    /// Whether a majority of the owners can fall short of a level.
    pub(super) fn exceeds_majority(self, level: Level) -> bool {
        level.resolve(self.copies) > Level::Quorum.resolve(self.copies)
            || (self.has_centres && level == Level::EachQuorum)
    }
}
