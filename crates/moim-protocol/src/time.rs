//! The time that a node is given for each turn.

/// The time of a turn, supplied by the server or the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds on a monotonic clock with an arbitrary zero. Used for deadlines.
    pub mono_ms: u64,
    /// Unix milliseconds by the machine's clock, which may jump. Used for timestamps and expiry.
    pub wall_ms: u64,
}
