//! Switches for the node features that the simulator relies on. If a switch is off, the simulator
//! neither exercises that feature nor checks its guarantees. All of them are on.

/// Stand-ins take writes for owners that cannot be reached, and hand them over (sloppy quorums, hinted handoff).
pub(crate) const STAND_INS: bool = true;

/// Owners compare what they hold, and repair it, without anybody reading (anti-entropy); an engine that was lost is
/// refilled, and is *not ready* until then.
pub(crate) const REPAIRS: bool = true;

/// A node notices that its engine is older than what its peers have heard of it, and treats it as lost.
pub(crate) const NOTICES_OLD_DISKS: bool = true;

/// Tombstones and headers of expired values go when everybody is known to have them.
pub(crate) const FORGETS: bool = true;

/// What depends on a value that was read gives way to later writes: each key is as if there were one copy of it, and no
/// acknowledged write gives way to an older one.
pub(crate) const REVISIONS: bool = true;
