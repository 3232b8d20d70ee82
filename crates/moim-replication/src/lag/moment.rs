//! Times on this node's monotonic clock, which may lie before its start.
//!
//! A peer reports the age of an event. It measured that age after the question had left, and
//! before the answer arrived. So the event has bounds that hold for any delay and any wall clock.

use moim_protocol::message::fence::ClockReading;
use moim_state::node_state::NodeState;

/// Two monotonic clocks drift apart by at most one part in so many.
const DRIFT_PART: u64 = 512;

/// The error of two clocks that count whole milliseconds.
const ROUNDING_MS: u64 = 2;

/// A time in milliseconds. The default is [`Moment::NEVER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment(Option<i64>);

impl Moment {
    /// A time before all others.
    pub(super) const NEVER: Self = Self(None);

    pub(super) fn at(mono_ms: u64) -> Self {
        Self(i64::try_from(mono_ms).ok())
    }

    pub(super) fn now(state: &NodeState) -> Self {
        Self::at(state.now.mono_ms)
    }

    /// The time of a question, if this run has asked it.
    pub(super) fn of_question(asked: ClockReading, state: &NodeState) -> Option<Self> {
        let is_own = asked.run == state.run && asked.mono_ms <= state.now.mono_ms;
        is_own.then(|| Self::at(asked.mono_ms))
    }

    pub(super) fn minus(self, ms: u64) -> Self {
        Self(self.0.and_then(|at_ms| at_ms.checked_sub_unsigned(ms)))
    }

    /// The earliest time of an event with this age in the answer to a question at `self`.
    pub(super) fn earliest(self, age_ms: Option<u64>) -> Self {
        age_ms.map_or(Self::NEVER, |ms| self.minus(ms).minus(ms / DRIFT_PART + ROUNDING_MS))
    }

    /// The latest time of an event with this age in an answer that has arrived at `self`.
    pub(super) fn latest(self, age_ms: Option<u64>) -> Self {
        age_ms
            .map_or(Self::NEVER, |ms| self.minus(ms.saturating_sub(ms / DRIFT_PART + ROUNDING_MS)))
    }

    pub(super) fn age_ms(self, state: &NodeState) -> Option<u64> {
        Some(Self::now(state).0?.abs_diff(self.0?))
    }
}
