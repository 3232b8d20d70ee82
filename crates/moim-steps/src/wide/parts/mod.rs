//! Commits a wide step in all its groups at once ([`moim_state::locks::parts`]).
//!
//! The coordinator reads without locks and runs the programs. Each group then *prepares* its part,
//! if its keys are unchanged. The step is committed when all parts are prepared, and the clients
//! get their replies before the parts are finished.

pub(super) mod bulk;
mod calls;
mod conflicts;
mod deciding;
mod divided;
pub(super) mod hot_keys;
mod preparing;
pub(super) mod state;
mod watching;
