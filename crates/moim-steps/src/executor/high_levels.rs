//! Steps whose write level needs more owners than a majority.
//!
//! Such a write must outrank every earlier write on those owners, even one that was acknowledged at a low level. A fenced
//! write is never restamped, so the step reads at its write level. The whole group waits for that read. If an owner fails or
//! is slow, the step therefore reads again at its own read level.

use moim_protocol::api::{Failure, Outcome, ReplicaError};
use moim_protocol::rule::Safeguard;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::step::{HighRead, Step};

/// The read at the write level may take this part of the step's remaining time, or of the default timeout if that is shorter.
const READ_TIME_PART: u32 = 4;

impl Step {
    /// Whether the key at this position must be read at the step's write level.
    pub(super) fn needs_high_read(&self, at: usize, state: &NodeState) -> bool {
        let AdmittedRequest { owners, sets, centres, r, w, is_fenced, .. } = &self.admitted;
        *is_fenced
            && !sets.majority_reaches(*w, centres)
            && r != w
            && r.resolve(sets.in_force) <= w.resolve(sets.in_force)
            && self.loads.may_write
            && self.key_reads[at].high_read == HighRead::Untried
            && sets.is_reached(*w, centres, owners, |it| state.is_linked(it))
            && state.keeps(Safeguard::HighReads)
    }

    /// Raises the level of the read for the key at this position.
    pub(super) fn begin_high_read(
        &mut self,
        at: usize,
        read: &mut AdmittedRequest,
        state: &NodeState,
    ) {
        let left_ms = state.budget_ms(read.deadline_mono_ms).min(state.options.request_timeout_ms);
        read.deadline_mono_ms = state.now.mono_ms + u64::from(left_ms.div_ceil(READ_TIME_PART));
        (read.r, read.counts_misses) = (read.w, false);
        self.key_reads[at].high_read = HighRead::Running;
    }

    /// Whether a failed read is repeated at the read level. A version from a clock that is far ahead would replace the
    /// step's write, so the step fails instead.
    pub(super) fn may_read_again(&self, at: usize, failed: &Outcome) -> bool {
        let is_ahead = matches!(failed, Outcome::Failed(Failure::Unavailable { missing, .. })
            if missing.iter().any(|(_, why)| matches!(why, ReplicaError::ClockSkew(_))));
        !self.phase().is_writing() && self.key_reads[at].high_read == HighRead::Running && !is_ahead
    }
}
