//! The limits of a script, and the error that a client gets when a script exceeds one.

use std::fmt;
use std::time::Duration;

/// The deepest nesting of tables that is decoded, encoded or returned. Each level uses a frame of
/// the native stack.
pub(super) const NESTED_MAX: u32 = 128;

/// Processor time allowed per step. A Lua instruction takes about a third of this.
pub(super) const NANOSECONDS_PER_STEP: u64 = 8;

/// The resources that one script may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Lua instructions, plus the steps that library functions charge for their work.
    pub steps_max: u64,
    /// Live data: Lua's values, the buffers of library functions, and the values written to keys.
    /// Garbage does not count.
    pub memory_bytes_max: usize,
    /// The size of the reply.
    pub reply_bytes_max: usize,
    /// Processor time. It stops scripts whose steps are slow, such as comparisons of long strings.
    pub time_max: Duration,
}

impl Limits {
    /// The default of `node.script_steps_max`. Redis needs about 300 ms for this many instructions.
    ///
    /// The time limit that follows is 800 ms. The client therefore gets the error before the
    /// default request timeout, and the node is back long before gossip suspects it.
    pub const STEPS_DEFAULT: u32 = 100_000_000;

    /// The limits for a value of `node.script_steps_max`. Above the default, the time limit grows
    /// with the steps, so that raising the setting helps every slow script.
    pub fn with_steps(steps_max: u64) -> Self {
        let timed_steps = steps_max.max(Self::STEPS_DEFAULT.into());
        Self {
            steps_max,
            memory_bytes_max: 64 << 20,
            reply_bytes_max: 16 << 20,
            time_max: Duration::from_nanos(timed_steps.saturating_mul(NANOSECONDS_PER_STEP)),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::with_steps(Self::STEPS_DEFAULT.into())
    }
}

/// The reason why a script was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Steps(u64),
    Memory(usize),
    Reply(usize),
    Time(Duration),
    /// A command refused the script's program. That refusal is what the client sees.
    Refused,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ERR the script was stopped and has changed nothing: it ")?;
        match self {
            Self::Steps(max) => write!(
                f,
                "takes more than {max} steps (node.script_steps_max); split the work or raise that \
                 setting"
            ),
            Self::Memory(max) => {
                write!(f, "takes more than {max} bytes of memory; process less data per call")
            }
            Self::Reply(max) => {
                write!(f, "answers with more than {max} bytes; return less data per call")
            }
            Self::Time(max) => write!(
                f,
                "keeps the node busy for more than {} ms; split the work or raise \
                 node.script_steps_max above {}",
                max.as_millis(),
                max.as_nanos() / u128::from(NANOSECONDS_PER_STEP)
            ),
            Self::Refused => f.write_str("called a command that was refused"),
        }
    }
}
