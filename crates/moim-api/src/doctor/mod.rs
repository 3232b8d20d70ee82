//! The checks that `moim doctor` and the dashboard share.
//!
//! The caller asks all servers and builds a [`Survey`]. [`check`] then applies the rules, which are
//! pure functions from the survey to findings.

mod rules;
mod survey;

pub use self::rules::{COMPACTION_WAIT_PERCENT_MAX, check, no_node_answers};
pub use self::survey::{Answer, ClockOffset, ClosedAddress, Server, Silence, Source, Survey};
