//! The messages with which nodes compare their clocks.

/// A message about the time. `moim_state::time` has the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockMessage {
    /// Asks for the receiver's clocks.
    Question(ClockQuestion),
    /// Returns the question with the sender's clocks.
    Answer(ClockQuestion, ClockReport),
}

/// The state of a node when it asks for a peer's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockQuestion {
    /// Its monotonic clock, in milliseconds. The asker computes the round trip from it.
    pub mono_ms: u64,
    /// The number of jumps of its wall clock since its start.
    pub jumps: u64,
}

/// The clocks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReport {
    /// The machine's wall clock, in Unix milliseconds.
    pub machine_ms: u64,
    /// The time that the node uses, in Unix milliseconds.
    pub node_ms: u64,
    /// The evidence for `node_ms`.
    pub trust: Trust,
}

/// The evidence for a node's time, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trust {
    /// The node has just started, and its clock is behind the timestamps on its disk.
    Doubtful,
    /// The node has not compared its clock since its start.
    Unconfirmed,
    /// The node has compared its clock, and uses another time.
    Corrected,
    /// The node has compared its clock, and uses it.
    Confirmed,
}
