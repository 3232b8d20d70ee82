//! Whether a node can serve, and how many copies of the data are live.

use std::fmt;

/// The number of unreachable addresses that a message names.
const ADDRESSES_SHOWN: usize = 3;

/// The reason why a node that has started and has its data cannot serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The node has left the cluster, or was removed from it.
    Removed,
    /// The node reaches too few members for the namespaces' levels.
    TooFewMembers {
        /// The members that it reaches, including itself.
        reached: usize,
        /// All members.
        members: usize,
        /// The peer addresses of the members that it does not reach.
        unreachable: Vec<String>,
    },
    /// The node's clock is ahead of most members' clocks by more than the allowed skew.
    ClockAhead {
        /// The difference in milliseconds.
        by_ms: u64,
    },
    /// The node's clock is behind most members' clocks by more than the allowed skew.
    ClockBehind {
        /// The difference in milliseconds.
        by_ms: u64,
    },
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (by_ms, direction) = match self {
            Self::Removed => {
                return f.write_str("this node has left the cluster or was removed from it");
            }
            Self::TooFewMembers { reached, members, unreachable } => {
                let shown = unreachable.len().min(ADDRESSES_SHOWN);
                write!(
                    f,
                    "this node reaches only {reached} of {members} members, including itself, \
                     which is too few for reads and writes; no answer from {}",
                    unreachable[..shown].join(", ")
                )?;
                return match unreachable.len() - shown {
                    0 => Ok(()),
                    more => write!(f, " and {more} more"),
                };
            }
            Self::ClockAhead { by_ms } => (by_ms, "ahead of"),
            Self::ClockBehind { by_ms } => (by_ms, "behind"),
        };
        write!(
            f,
            "this node's clock is {}.{} s {direction} the clocks of most members, which is more \
             than cluster.max_clock_skew_ms allows; correct the clock",
            by_ms / 1_000,
            by_ms % 1_000 / 100
        )
    }
}

/// The live copies of the partitions of one or more namespaces that have the same owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyCounts {
    /// The names of the namespaces, in the order of their ids.
    pub namespaces: Vec<String>,
    /// The copies that each partition should have: the namespaces' `n`.
    pub wanted: u8,
    /// The copies that each partition has when all members are up. This is less than `wanted` if
    /// there are too few machines.
    pub possible: u8,
    /// The element at index `i` is the number of partitions with `i` live copies. The last index is
    /// `wanted`.
    pub by_copies: Vec<u32>,
}

impl CopyCounts {
    /// The number of partitions. A namespace with one slot has one.
    pub fn partitions(&self) -> u32 {
        self.by_copies.iter().sum()
    }

    /// The number of partitions that have all wanted copies.
    pub fn complete(&self) -> u32 {
        self.by_copies.last().copied().unwrap_or(0)
    }

    /// The number of partitions that have at least one live copy, but fewer than wanted.
    pub fn lacking(&self) -> u32 {
        self.partitions() - self.complete() - self.without_copy()
    }

    /// The number of partitions that have no live copy.
    pub fn without_copy(&self) -> u32 {
        self.by_copies.first().copied().unwrap_or(0)
    }

    /// The live copies of the partition that has the fewest.
    pub fn fewest(&self) -> usize {
        self.by_copies.iter().position(|&partitions| partitions > 0).unwrap_or(0)
    }
}
