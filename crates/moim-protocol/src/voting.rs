//! The owners that vote on a step: all, those of one region, or none.

use moim_core::quorum::Level;

/// The owners that vote on the steps of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Voting {
    /// All owners.
    Global,
    /// The owners in the coordinator's data centre.
    Regional,
    /// None. The steps merge.
    Merging,
}

impl Voting {
    /// The level that names a majority of the voters.
    pub fn majority(self) -> Level {
        if self == Self::Regional { Level::LocalQuorum } else { Level::Quorum }
    }
}

/// Whether a majority of a region with so many copies can fall short of a level.
pub fn needs_other_regions(level: Level, copies: u8) -> bool {
    !level.is_local()
        && !matches!(level, Level::Count(count) if count <= Level::Quorum.resolve(copies))
}
