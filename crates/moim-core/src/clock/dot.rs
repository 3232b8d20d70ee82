//! Dots: identifiers that name each write uniquely, even across crashes and lost disks.

use std::fmt;

use crate::NodeId;

/// A scope for write counters that has never been used before. It consists of 64 random bits drawn when the node
/// started, and a serial number that increases whenever that run starts counting from 1 again.
///
/// A node continues a counter only if all of the following hold (INV-3). Otherwise it starts a new epoch.
///
/// - The epoch was created in the current run.
/// - The node has not forgotten any write of the epoch.
/// - The object being written contains the epoch.
/// - The writer has seen every write of the epoch.
///
/// A plain counter could give two writes the same dot, and `join` would then drop one of them. That could happen after
/// a lost disk, a restored backup, a copy sent before the local sync, a hint that was delivered and deleted, or a
/// forgotten write that a client's old context partly brings back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    /// A random number, drawn each time the node starts.
    pub run: u64,
    /// The number of this epoch within the run.
    pub serial: u32,
}

/// The issuer of a sequence of dots: one node in one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Actor {
    /// The coordinating node.
    pub node: NodeId,
    /// The epoch in which the node counts.
    pub epoch: Epoch,
}

/// Identifies one write of one key by its actor and that actor's counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The node and epoch that issued the dot.
    pub actor: Actor,
    /// The position among the actor's writes, starting at 1.
    pub counter: u64,
}

impl Dot {
    /// Sorts after every real dot. Combined with a time, it marks the end of that instant.
    pub const LAST: Self = {
        let epoch = Epoch { run: u64::MAX, serial: u32::MAX };
        Self { actor: Actor { node: NodeId(u64::MAX), epoch }, counter: Self::COUNTER_MAX }
    };
    /// No node issues this many dots, so a larger counter is corrupt or forged.
    pub const COUNTER_MAX: u64 = 1 << 53;
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { actor: Actor { node, epoch }, counter } = self;
        write!(f, "{node}-{:x}.{}-{counter}", epoch.run, epoch.serial)
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
