//! Lets this node's copy of a plain write wait a few milliseconds for a sync that is due anyway.
//!
//! The coordinator stores its copy after the first answer (`failed_writes`). If the other owners are about equally fast, they
//! complete the write before that copy is durable, so its own sync gains nothing. If they are not, the client needs that
//! sync. So a copy waits only after many writes in a row that did not need it. A read of the key ends the wait.

use moim_state::node_state::NodeState;

use super::failed_writes::OwnCopy;
use super::write::WriteOp;

/// The number of writes in a row after which a copy may wait.
const STREAK_MIN: u8 = 32;

/// The other owners count as equally fast if they answer within this many milliseconds of each other.
const SPREAD_MS_MAX: u64 = 1;

/// The number of the latest writes that the other owners have completed quickly.
#[derive(Debug, Default)]
pub(super) struct SpareCopies {
    streak: u8,
}

impl SpareCopies {
    /// Whether the copy that the replica is about to store may wait.
    pub(super) fn may_wait(&self, op: &WriteOp) -> bool {
        self.streak >= STREAK_MIN
            && matches!(op.own_copy, OwnCopy::Released(_))
            && usize::from(op.votes.got()) + op.votes.awaited().count()
                > usize::from(op.votes.needed())
    }

    pub(super) fn note_acknowledged(&mut self, op: &WriteOp, state: &NodeState) {
        if let OwnCopy::Released(released_ms) = op.own_copy
            && op.admitted.owners.contains(&state.own())
        {
            let was_spare =
                op.waits_for(state.own()) && state.now.mono_ms <= released_ms + SPREAD_MS_MAX;
            self.streak = if was_spare { self.streak.saturating_add(1) } else { 0 };
        }
    }
}
