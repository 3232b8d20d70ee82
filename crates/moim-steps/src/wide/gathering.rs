//! Lets the short pipelines of one shard share a step, in a cluster of one server.
//!
//! A step costs each shard two syncs and a part, however few keys it has. So short pipelines wait until the previous step of
//! such pipelines has ended. With several servers, that wait would include round trips over the network.

use moim_state::node_state::NodeState;

use super::parts::state::PartsPhase;
use super::step::{Protocol, Step};
use super::transaction::Phase;
use super::work::{Mode, Work};

/// A step or a pipeline with this many keys gains little from further keys.
const ENOUGH_KEYS: usize = 256;

/// Pipelines do not wait for a step that is older than this many milliseconds.
const STEP_MS_MAX: u64 = 250;

impl Work {
    /// Whether the request is a short pipeline that has not competed for a key. Others could take that key meanwhile.
    pub(super) fn may_gather(&self, state: &NodeState) -> bool {
        self.mode() == Mode::Parts
            && self.keys.len() < ENOUGH_KEYS
            && self.conflicts == 0
            && !self.was_blocked
            && self.step_works_max == usize::MAX
            && state.placement.has_one_server()
    }
}

impl Step {
    /// Whether short pipelines should wait for this step. They do not if it waits for a lock or a large collection.
    pub(super) fn delays_pipelines(&self, state: &NodeState) -> bool {
        let ends_soon = match (&self.txn.phase, &self.protocol) {
            (Phase::Reading, Protocol::Parts { awaited, .. }) if !awaited.is_empty() => false,
            (Phase::Reading, _) => self.runs == 0,
            (Phase::Parts(parts), _) => {
                matches!(parts.phase, PartsPhase::Preparing | PartsPhase::Concluding)
            }
            _ => false,
        };
        ends_soon
            && self.named.len() < ENOUGH_KEYS
            && state.now.mono_ms < self.txn.started_mono_ms + STEP_MS_MAX
    }
}
