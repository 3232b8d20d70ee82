//! The completeness that a node takes over from the owners that fill one of its partitions.
//!
//! A node that has received everything from an owner is as complete as that owner was. Without this knowledge a refilled
//! or new owner would report zero until its own first comparisons count. A write to a missing key would then be based on
//! zero, and would lose against an old deletion that the sources had forgotten and another owner still holds.

use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::ring::Partition;

/// For each partition, the lowest completeness that any of its sources has reported.
#[derive(Debug, Default)]
pub(crate) struct Inherited(SlabMap<Partition, Hlc>);

impl Inherited {
    /// Records a source's report. A source that reports zero does not know its own completeness yet.
    pub(super) fn note(&mut self, partition: Partition, complete: Hlc) {
        if complete > Hlc::ZERO {
            let least = self.0.entry(partition).or_insert(complete);
            *least = complete.min(*least);
        }
    }

    pub(super) fn of(&self, partition: Partition) -> Hlc {
        self.0.get(&partition).copied().unwrap_or(Hlc::ZERO)
    }

    /// Drops the partitions for which `is_owned` returns false.
    pub(super) fn keep(&mut self, is_owned: impl Fn(Partition) -> bool) {
        self.0.retain(|&partition, _| is_owned(partition));
    }
}
