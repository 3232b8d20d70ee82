//! Switches for the node features that the simulator relies on. If a switch is off, the simulator
//! neither exercises that feature nor checks its guarantees. All of them are on.

/// Fallbacks accept writes for unreachable owners, and deliver them later (sloppy quorums and
/// hinted handoff).
pub(crate) const STAND_INS: bool = true;

/// Owners compare and repair their copies without client reads (anti-entropy). A lost engine is
/// refilled, and is *not ready* until then.
pub(crate) const REPAIRS: bool = true;

/// A node notices that its engine is older than its peers remember, and treats it as lost.
pub(crate) const NOTICES_OLD_DISKS: bool = true;

/// Tombstones and the headers of expired values are removed once all owners are known to have them.
pub(crate) const FORGETS: bool = true;

/// A write that depends on a read yields to later writes. Each key behaves like a single copy, and
/// no acknowledged write yields to an older one.
pub(crate) const REVISIONS: bool = true;
